"""Runs the examples of the data sets guide as doctests."""

import doctest

import pytest

from tests.support.docs import DOCS


@pytest.mark.parametrize("name", ["datasets", "check-data", "explore-data"])
def test_the_examples_of_the_guide_run(name, monkeypatch, tmp_path):
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path}/store")
    guide = DOCS / f"how-to/{name}.md"
    # Markdown's fences would be taken for output.
    lines = [line for line in guide.read_text(encoding="utf-8").splitlines() if line[:3] != "```"]
    examples = doctest.DocTestParser().get_doctest("\n".join(lines), {}, guide.name, str(guide), 0)
    assert len(examples.examples) >= 5
    report: list[str] = []
    results = doctest.DocTestRunner().run(examples, out=report.append)
    assert results.failed == 0, "".join(report)
