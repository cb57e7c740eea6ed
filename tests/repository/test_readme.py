"""The README's examples print what it shows."""

import doctest
import re

from tests.support.docs import DOCS

README = (DOCS.parent / "README.md").read_text()


def test_the_tracked_training(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path}/store")
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    (session,) = re.findall(r"```pycon\n(.*?)```", README, re.DOTALL)
    report = []
    test = doctest.DocTestParser().get_doctest(session, {}, "README.md", None, 0)
    assert doctest.DocTestRunner().run(test, out=report.append) == (0, 6), "".join(report)


def prose_words(text):
    """Count the words outside code blocks, comments and the addresses of links."""
    return len(re.findall(r"\w\S*", re.sub(r"```.*?```|<!--.*?-->|\]\(.*?\)", " ", text, flags=re.DOTALL)))


def test_the_readme_stays_short():
    assert prose_words("[a link](to/a/page.md) | - two ```code```") == 3
    assert prose_words(README) <= 600
