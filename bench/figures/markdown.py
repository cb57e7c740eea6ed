"""Markdown tables, verdicts, and the marked regions that hold them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from bench.report.formatting import number, ratio_text, verdict_text
from bench.report.views import PointView
from bench.results import Estimate

CONTROL_TOLERANCE: Final = 0.1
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


def is_precise(control: Estimate | None) -> bool:
    """Return True if the whole interval of a system's ratio to itself is within the tolerance of 1."""
    if control is None or control.low is None or control.high is None:
        return False
    return control.low >= 1 - CONTROL_TOLERANCE and control.high <= 1 + CONTROL_TOLERANCE


def control_text(control: Estimate | None) -> str:
    """Format the ratio of a system to itself."""
    if control is None or control.low is None:
        return "**failed**: too few runs"
    return f"{'passed' if is_precise(control) else '**failed**'}: {ratio_text(control)}"


def verdict(*points: PointView) -> str:
    """Return the worst verdict of the points' runs, with the harness's caveats."""
    together = PointView(label="", value="", runs=[run for point in points for run in point.runs])
    verdicts = [run.verdict for run in together.runs]
    states_only = all(each.digests == "agree" and not (each.operations or each.metadata) for each in verdicts)
    text = "replicas agree" if states_only and together.mark != "violation" else verdict_text(together)
    return "; ".join([text, *caveats(*points)])


def caveats(*points: PointView) -> list[str]:
    """Return the harness's caveats on any of the points."""
    return list(dict.fromkeys(flag for point in points for flag in point.flags()))
