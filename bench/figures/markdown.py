"""Markdown tables, verdicts, and the marked regions that hold them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from bench.report.formatting import number, verdict_text
from bench.report.views import PointView

REGION: Final = re.compile(r"(<!-- figures: ([a-z0-9-]+) -->\n)(?:(?!<!-- figures:).)*?(<!-- /figures -->)", re.DOTALL)


def fill_regions(page: str, contents: Mapping[str, str]) -> str:
    """Replace the regions that ``contents`` names, and leave all other text as it is."""
    return REGION.sub(lambda at: f"{at[1]}\n{contents[at[2]]}\n\n{at[3]}" if at[2] in contents else at[0], page)


def numbers(*values: float | None) -> str:
    """Format the values of one cell, with a dash for a missing one."""
    return ", ".join("–" if value is None else number(value) for value in values)


def table(header: Sequence[str], rows: Iterable[Sequence[str | float | None]]) -> str:
    """Format a table."""
    return "\n".join(
        "| " + " | ".join(cell if isinstance(cell, str) else numbers(cell) for cell in row) + " |"
        for row in (header, ["---"] * len(header), *rows)
    )


def verdict(*points: PointView) -> str:
    """Return the worst verdict of the points' runs, with the harness's caveats."""
    together = PointView(label="", value="", runs=[run for point in points for run in point.runs])
    states_only = all(run.verdict.digests == "agree" and not run.verdict.operations for run in together.runs)
    text = "replicas agree" if states_only and together.mark != "violation" else verdict_text(together)
    return "; ".join([text, *together.flags()])
