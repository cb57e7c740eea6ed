"""The examples of the README do what it says."""

import doctest

from tests.support.docs import DOCS

README = DOCS / "how-to/error-detection.md"


def test_the_examples_of_the_readme_run():
    # Markdown's fences would be taken for output.
    lines = [line for line in README.read_text(encoding="utf-8").splitlines() if line[:3] != "```"]
    examples = doctest.DocTestParser().get_doctest("\n".join(lines), {}, README.name, str(README), 0)
    assert len(examples.examples) > 8
    report: list[str] = []
    results = doctest.DocTestRunner().run(examples, out=report.append)
    assert results.failed == 0, "".join(report)
