"""Ranks the targets of an experiment by one metric, and decides which of them cannot be told from the best.

A target is ranked only against those with the same guarantees and conditions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from bench.report.formatting import percent_text
from bench.report.significance import MEAN_LATENCY, Doubt, Metric, find_doubt, mean_of
from bench.report.views import PointView, leader_mismatch

FAILED_SHARE_MAX: Final = 0.05
"""A target is not ranked by its latency if more of its operations failed."""


class Entry(NamedTuple):
    """A point, with the mean of the metric over its repetitions."""

    point: PointView
    value: float


class Standings(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of one comparison."""

    metric: Metric
    leaders: list[Entry]
    """The best, and those that cannot be told from it. Empty only if nothing can be ranked."""
    others: list[Entry]
    """The rest, best first."""
    unranked: dict[str, str]
    """The reason for each target that is left out, by its label."""
    doubt: Doubt | None = None
    """Why there are several leaders; None if there are not."""


def rank_points(points: Sequence[PointView], metric: Metric) -> Standings:
    """Rank one point of each target."""
    unranked = {point.label: reason for point in points if (reason := find_disqualification(point, metric))}
    valid = [point for point in points if point.label not in unranked]
    unranked |= _unlike_the_rest(valid)
    entries = [Entry(point, mean_of(point, metric)) for point in valid if point.label not in unranked]
    entries.sort(key=lambda entry: entry.value, reverse=metric.higher_is_better)
    doubts = {entry.point.label: find_doubt(entry.point, entries[0].point, metric) for entry in entries[1:]}
    leaders = entries[:1] + [entry for entry in entries[1:] if doubts[entry.point.label]]
    return Standings(
        metric=metric,
        leaders=leaders,
        others=[entry for entry in entries if entry not in leaders],
        unranked=unranked,
        doubt=next((doubt for doubt in Doubt if doubt in doubts.values()), None),
    )


def find_disqualification(point: PointView, metric: Metric) -> str:
    """Return why a point cannot be ranked against any other; "" if it can."""
    if not point.usable:
        return "no measurements"
    if point.mark == "violation":
        return "it violated consistency"
    if any(fault.error for run in point.usable for fault in run.faults):
        return "a fault failed"
    return _missing_load(point) if metric == MEAN_LATENCY else ""


def _missing_load(point: PointView) -> str:
    """Name the load that a point's latency leaves out, if any. A latency covers only the operations that completed."""
    for run in point.usable:
        served = {entry.region for entry in run.latencies}
        if starved := [region for region in run.client_shares if region not in served]:
            return f"no operation completed in {', '.join(starved)}"
    failed = sum(run.summary.unsuccessful for run in point.usable)
    share = failed / (failed + sum(run.summary.operations for run in point.usable))
    return f"{percent_text(share)} of its operations failed" if share > FAILED_SHARE_MAX else ""


def _conditions(point: PointView) -> dict[str, object]:
    """Return what ranked targets must share, by the phrase that names a difference in it."""
    deployment = point.deployment
    return {
        "simulated" if deployment.simulated else "not simulated": None,
        "other durability": deployment.durability,
        "other read consistency": deployment.consistency,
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
