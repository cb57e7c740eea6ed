"""Ranks the targets of an experiment by one metric, and decides what the data show about each.

A target is ranked only against those with the same guarantees and conditions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final, Literal, NamedTuple, TypeAlias

import msgspec

from bench.report.formatting import percent_text
from bench.report.impacts import hides_waits
from bench.report.significance import MEAN_LATENCY, THROUGHPUT, Contrast, Doubt, Metric, contrast, mean_of
from bench.report.views import PointView, leader_mismatch
from bench.results import Estimate, Scalar

FAILED_SHARE_MAX: Final = 0.05
"""A target is not ranked by its latency if more of its operations failed."""

Standing: TypeAlias = Literal["best", "equal", "undecided", "worse"]
"""A target is *worse* if another leads it, and *best* if all others are worse. It is *equal*, that is as good as the
best, if no other can be more than 5 % better. Even the target with the best figure may be *undecided*.
"""


class Entry(NamedTuple):
    """A point, with the mean of the metric over its repetitions."""

    point: PointView
    value: float
    standing: Standing
    ratio: Estimate | None
    """Its `Contrast.ratio` to the entry with the best figure; None for that entry."""


class Standings(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of one comparison."""

    metric: Metric
    entries: list[Entry]
    """The ranked targets, best figure first."""
    unranked: dict[str, str]
    """The reason for each target that is left out, by its label."""
    doubt: Doubt | None = None
    """Why there are several leaders; None if there are not."""
    value: Scalar = ""
    """The value of the axis at which all targets were compared; empty if there is no such value."""

    @property
    def leaders(self) -> list[Entry]:
        """The targets that may be the best. That does not make them equal."""
        return [entry for entry in self.entries if entry.standing != "worse"]

    @property
    def others(self) -> list[Entry]:
        """The targets that are worse than some other."""
        return [entry for entry in self.entries if entry.standing == "worse"]


def rank_points(
    points: Sequence[PointView],
    metric: Metric,
    *,
    qualify: Callable[[PointView, PointView, Contrast], Contrast] = lambda _one, _other, found: found,
) -> Standings:
    """Rank one point of each target. ``qualify`` may weaken the outcome of each pair."""
    unranked = {point.label: reason for point in points if (reason := find_disqualification(point, metric))}
    unranked |= _unlike_the_rest([point for point in points if point.label not in unranked])
    ranked = [point for point in points if point.label not in unranked]
    if metric == MEAN_LATENCY and any(point.keeps_up for point in ranked):
        # The latency of a growing queue depends on the length of the run.
        unranked |= {point.label: point.overload for point in ranked if point.is_overloaded}
        ranked = [point for point in ranked if point.label not in unranked]
    ranked.sort(key=lambda point: mean_of(point, metric), reverse=metric.higher_is_better)
    contrasts = {
        one.label: {
            other.label: qualify(one, other, contrast(one, other, metric, among=ranked))
            for other in ranked
            if other is not one
        }
        for one in ranked
    }
    leaders = [label for label, row in contrasts.items() if all(each.outcome != "worse" for each in row.values())]

    def entry_of(point: PointView) -> Entry:
        row = contrasts[point.label]
        standing: Standing = "best" if point.label in leaders else "worse"
        if standing == "best" and len(leaders) > 1:
            standing = "equal" if all(each.is_as_good for each in row.values()) else "undecided"
        return Entry(
            point, mean_of(point, metric), standing, None if point is ranked[0] else row[ranked[0].label].ratio
        )

    doubts = {
        each.doubt
        for one in leaders
        for other, each in contrasts[one].items()
        if other in leaders or not each.is_as_good
    }
    doubt = next((doubt for doubt in Doubt if doubt in doubts and len(leaders) > 1), None)
    value = points[0].value if len({point.value for point in points}) == 1 else ""
    return Standings(metric=metric, entries=[*map(entry_of, ranked)], unranked=unranked, doubt=doubt, value=value)


def find_disqualification(point: PointView, metric: Metric) -> str:
    """Return why a point cannot be ranked against any other; "" if it can."""
    if not point.usable:
        return "no measurements"
    if point.mark == "violation":
        return "it violated consistency"
    if any(fault.error for run in point.usable for fault in run.faults):
        return "a fault failed"
    if metric == THROUGHPUT and point.breaks_bound:
        return "it broke the bound on latency at every load"
    return _missing_load(point) if metric == MEAN_LATENCY else ""


def _missing_load(point: PointView) -> str:
    """Name the load that a point's latency leaves out, if any. A latency covers only the operations that completed."""
    for run in point.usable:
        served = {entry.region for entry in run.latencies}
        if starved := [region for region in run.client_shares if region not in served]:
            return f"no operation completed in {', '.join(starved)}"
        if hides_waits(run):
            return "its longest waits failed or outlasted the measurement"
    failed = sum(run.summary.unsuccessful for run in point.usable)
    share = failed / (failed + sum(run.summary.operations for run in point.usable))
    return f"{percent_text(share)} of its operations failed" if share > FAILED_SHARE_MAX else ""


def _conditions(point: PointView) -> dict[str, object]:
    """Return what ranked targets must share, by the phrase that names a difference in it."""
    deployment = point.deployment
    return {
        "simulated" if deployment.simulated else "not simulated": None,
        "other durability": deployment.durability,
        "other read consistency": deployment.consistency == "stale",  # every other read mode is linearizable
        "another number of replicas": deployment.replicas,
        "another network": deployment.topology,
        "not checked for consistency" if point.mark == "not applicable" else "checked for consistency": None,
    }


def _unlike_the_rest(points: Sequence[PointView]) -> dict[str, str]:
    """Return the targets whose conditions differ from the most common ones, each with the difference."""
    if not points:
        return {}
    conditions = {point.label: tuple(_conditions(point).items()) for point in points}
    [(usual, _)] = Counter(conditions.values()).most_common(1)
    unlike = {
        label: ", ".join(name for name, value in own if (name, value) not in usual)
        for label, own in conditions.items()
        if own != usual
    }
    alike = [point for point in points if point.label not in unlike]
    led = next((point for point in alike if any(run.leader for run in point.usable)), alike[0])
    return unlike | {point.label: "its leader was in another region" for point in alike if leader_mismatch(point, led)}
