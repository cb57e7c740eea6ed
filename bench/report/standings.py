"""Ranks the targets of an experiment by one metric, and decides which of them are tied for the lead.

A target is ranked only against those with the same guarantees and conditions. No lead is claimed that the repetitions
do not show, or that the load generator may have caused.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

import msgspec

from bench.report.formatting import percent_text
from bench.report.impacts import affected_share, longest_wait_ms
from bench.report.views import PointView, leader_mismatch, paired_ratio
from bench.results import RunResult

TIE_SHARE: Final = 0.05
"""Figures that differ by less than this are tied."""

SINGLE_RUN_TIE_SHARE: Final = 0.1
"""The same for one run of real processes, whose noise is unknown."""

FAILED_SHARE_MAX: Final = 0.05
"""A target is not ranked by its latency if more of its operations failed."""


class Metric(NamedTuple):
    """A figure of a run by which targets are ranked."""

    of: Callable[[RunResult], float]
    higher_is_better: bool = False


THROUGHPUT: Final = Metric(lambda run: run.summary.throughput, higher_is_better=True)
MEAN_LATENCY: Final = Metric(lambda run: run.summary.mean_ms)
AFFECTED_SHARE: Final = Metric(affected_share)
LONGEST_WAIT: Final = Metric(longest_wait_ms)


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
    within_noise: bool = False
    """True if a leader is tied only because the repetitions vary too much."""


def rank_points(points: Sequence[PointView], metric: Metric) -> Standings:
    """Rank one point of each target."""
    unranked = {point.label: reason for point in points if (reason := _disqualification(point, metric))}
    valid = [point for point in points if point.label not in unranked]
    unranked |= _unlike_the_rest(valid)
    entries = [Entry(point, mean_of(point, metric)) for point in valid if point.label not in unranked]
    entries.sort(key=lambda entry: entry.value, reverse=metric.higher_is_better)
    close = [entry for entry in entries if _is_close(entry, entries[0])]
    leaders = [entry for entry in entries if entry in close or _is_noise(entry, entries[0], metric)]
    return Standings(
        metric=metric,
        leaders=leaders,
        others=[entry for entry in entries if entry not in leaders],
        unranked=unranked,
        within_noise=len(leaders) > len(close),
    )


def mean_of(point: PointView, metric: Metric) -> float:
    """Return the figure that tables print for the metric; 0 without measurements."""
    figure = point.figure(metric.of)
    return figure.mean if figure else 0.0


def _disqualification(point: PointView, metric: Metric) -> str:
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
    failed = sum(run.summary.failed + run.summary.unknown for run in point.usable)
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


def _is_close(entry: Entry, best: Entry) -> bool:
    is_single_run = not entry.point.simulated and min(len(entry.point.usable), len(best.point.usable)) < 2
    share = SINGLE_RUN_TIE_SHARE if is_single_run else TIE_SHARE
    return abs(entry.value - best.value) <= share * max(entry.value, best.value)


def _is_noise(entry: Entry, best: Entry, metric: Metric) -> bool:
    ratio = paired_ratio(entry.point, best.point, metric.of)
    return ratio is not None and ratio.low is not None and ratio.high is not None and ratio.low <= 1 <= ratio.high
