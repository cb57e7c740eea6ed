"""The table of throughput, latency and elections before, during and after each fault."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from statistics import fmean
from typing import Final

from bench.report.formatting import number
from bench.report.views import ExperimentView, PointView
from bench.results.records import Phase

PHASE_TITLES: Final = ("target", "phase", "seconds", "operations/s", "mean ms", "elections")
PHASE_NOTE: Final = "Means of the repetitions. An operation's latency counts in the phase in which it began."


def phase_rows(view: ExperimentView) -> list[tuple[str, ...]]:
    """Return the `PHASE_TITLES` of each point's phases; none without faults."""
    return [
        (
            f"{point.label} at {point.value}" if len(view.values) > 1 else point.label,
            phases[0].name,
            f"{fmean(each.from_s for each in phases):.1f}–{fmean(each.to_s for each in phases):.1f}",
            _mean_text(each.throughput for each in phases),
            _mean_text(each.mean_ms for each in phases),
            _mean_text((each.elections for each in phases), digits=1),
        )
        for point in view.points
        for phases in _matched_phases(point)
    ]


def _matched_phases(point: PointView) -> list[list[Phase]]:
    """Group the phases of all repetitions by their name and its occurrence. A late fault can add one to a run."""
    groups: dict[tuple[str, int], list[Phase]] = {}
    for run in point.usable:
        seen = Counter[str]()
        for phase in run.phases:
            seen[phase.name] += 1
            groups.setdefault((phase.name, seen[phase.name]), []).append(phase)
    return sorted(groups.values(), key=lambda phases: fmean(each.from_s for each in phases))


def _mean_text(values: Iterable[float | None], digits: int | None = None) -> str:
    known = [value for value in values if value is not None]
    if not known:
        return "–"
    return number(fmean(known)) if digits is None else f"{round(fmean(known), digits):g}"
