"""The examples in the metadata guide produce the output shown."""

import doctest

from tests.support.docs import DOCS
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture
from tests.support.trainings import stop_local_replica

TUTORIAL = DOCS / "how-to/metadata.md"


def test_the_examples_of_the_tutorial_run(tmp_path, monkeypatch, request):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.delenv("SYNOD_ENDPOINTS", raising=False)
    request.addfinalizer(lambda: stop_local_replica(tmp_path / "store"))
    # Markdown's fences would be taken for output.
    lines = [line for line in TUTORIAL.read_text(encoding="utf-8").splitlines() if line[:3] != "```"]
    tutorial = doctest.DocTestParser().get_doctest("\n".join(lines), {}, TUTORIAL.name, str(TUTORIAL), 0)
    assert len(tutorial.examples) > 40
    report: list[str] = []
    results = doctest.DocTestRunner().run(tutorial, out=report.append)
    assert results.failed == 0, "".join(report)
