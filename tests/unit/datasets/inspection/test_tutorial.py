"""Runs the examples of the how-to guide as doctests."""

import doctest

from tests.unit.datasets.inspection.tutorial_support import GUIDE


def test_the_examples_of_the_guide_run():
    # Markdown's fences would be taken for output.
    lines = [line for line in GUIDE.read_text(encoding="utf-8").splitlines() if line[:3] != "```"]
    examples = doctest.DocTestParser().get_doctest("\n".join(lines), {}, GUIDE.name, str(GUIDE), 0)
    assert len(examples.examples) > 8
    report: list[str] = []
    results = doctest.DocTestRunner().run(examples, out=report.append)
    assert results.failed == 0, "".join(report)
