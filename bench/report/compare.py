"""Two sets of runs, held against each other: ratios with confidence intervals, and what may not be compared.

What is compared is the same experiment at the same value of its axis. Two runs that differ in what they promise
(durability, the way of reading, transactions that one side cannot do), in what they were asked (the workload, the loop)
or in where they ran (replicas, network, simulated or not) are not compared: `incomparable` names the difference, and no
ratio is formed. Neither is one for a figure that the harness limited, or of a side that was shown to be wrong.

Within one folder repetitions are interleaved, so ratios are formed in pairs. Between two folders nothing pairs them:
the interval is Welch's, on the logarithms, with the degrees of freedom of Welch and Satterthwaite.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from bench.report.views import (
    ExperimentView,
    PointView,
    all_equal,
    experiments_of,
    leader_mismatch,
    paired_ratio,
    without_interval,
)
from bench.results import CONFIDENCE, Estimate, ResultSet, RunResult, Scalar
from bench.workloads.config import Workload

__all__ = ["Comparison", "Side", "compare", "incomparable", "unpaired_ratio"]

_METRICS: Final[dict[str, Callable[[RunResult], float]]] = {
    "throughput": lambda run: run.summary.throughput,
    "p50": lambda run: run.summary.p50_ms,
    "p99": lambda run: run.summary.p99_ms,
}


class Side(msgspec.Struct, frozen=True, kw_only=True):
    """One side of a comparison: a folder, and one target of it unless each is compared with its namesake."""

    folder: ResultSet
    label: str = ""


class Comparison(msgspec.Struct, frozen=True, kw_only=True):
    """One point of both sides. A ratio is the second's figure over the first's; None where it may not be said."""

    experiment: str
    axis: str
    value: Scalar
    first: PointView
    second: PointView
    differences: list[str]
    """Why the two may not be compared; empty when they may."""
    throughput: Estimate | None = None
    p50: Estimate | None = None
    p99: Estimate | None = None

    @property
    def verdict(self) -> str:
        """Of both sides."""
        return self.first.mark if self.first.mark == self.second.mark else f"{self.first.mark} / {self.second.mark}"


def incomparable(one: RunResult, other: RunResult) -> list[str]:
    """What two runs differ in that makes a ratio of theirs meaningless; empty when nothing does."""
    here, there = one.deployment, other.deployment
    result = []
    for name, text in (
        ("durability", "durability"),
        ("consistency", "reads"),
        ("replicas", "replicas"),
        ("topology", "network"),
        ("leader", "the leader's region"),
    ):
        own, others = getattr(here, name), getattr(there, name)
        if name == "leader" and not (own and others):
            continue  # one of them has no single leader, or leaves it where it is
        if own != others:
            result.append(f"{text}: {own or 'none'} against {others or 'none'}")
    if here.simulated != there.simulated:
        result.append("one is simulated, the other measured")
    requested, other_asked = _normalized_workload(one), _normalized_workload(other)
    if requested != other_asked:
        result.append("the workload differs" + _differing_fields(requested, other_asked))
    start, other_begun = (run.load.get("preload_at", "leader") for run in (one, other))
    if start != other_begun and requested.get("preload"):
        result.append(f"where keys were written before the run: {start} against {other_begun}")
    if one.load.get("loop") != other.load.get("loop"):
        result.append(f"loop: {one.load.get('loop')} against {other.load.get('loop')}")
    can = {kind for entry in one.latencies for kind in [entry.kind]}
    could = {kind for entry in other.latencies for kind in [entry.kind]}
    if can != could and one.usable and other.usable:
        result.append(
            f"kinds of operations that were done: {', '.join(sorted(can))} against {', '.join(sorted(could))}"
        )
    return result


def _normalized_workload(run: RunResult) -> dict[str, object]:
    """The workload, with the defaults of what it could not say yet when it was stored."""
    try:
        result: dict[str, object] = msgspec.to_builtins(msgspec.convert(run.workload, Workload))
    except msgspec.ValidationError:
        return run.workload
    return result


def _differing_fields(one: dict[str, object], other: dict[str, object]) -> str:
    names = sorted(name for name in {*one, *other} if one.get(name) != other.get(name))
    return f" ({', '.join(names)})" if names else ""


def compare(first: Side, second: Side) -> list[Comparison]:
    """Every point that both sides have, in the first side's order."""
    same_folder = first.folder.path.resolve() == second.folder.path.resolve()
    others = {view.name: view for view in experiments_of(second.folder)}
    result = []
    for view in experiments_of(first.folder):
        other = others.get(view.name)
        if other is None:
            continue
        for point in _chosen(view, first.label):
            label = second.label or point.label
            against = other.at(label, point.value)
            if against is not None and not (same_folder and label == point.label):
                result.append(_compare_points(view, point, against, paired=same_folder))
    return result


def _chosen(view: ExperimentView, label: str) -> Sequence[PointView]:
    return [point for point in view.points if label in {"", point.label}]


def _compare_points(view: ExperimentView, first: PointView, second: PointView, *, paired: bool) -> Comparison:
    differences = incomparable(first.runs[0], second.runs[0])
    stood = leader_mismatch(first, second)
    if stood and not any(each.startswith("the leader's region") for each in differences):
        differences.append(f"the leader's region: {stood}")
    for point in (first, second):
        if point.usable and point.harness_limited:
            differences.append(f"{point.label}: limited by the harness")
        if not point.usable:
            differences.append(f"{point.label}: there are no figures")
        elif point.mark == "violation":
            differences.append(f"{point.label}: shown to be wrong")
    ratios: dict[str, Estimate | None] = {}
    if not differences:
        for name, of in _METRICS.items():
            if paired:
                ratios[name] = paired_ratio(second, first, of)
            else:
                above, below = ([of(run) for run in point.usable] for point in (second, first))
                result = unpaired_ratio(above, below)
                alike = first.simulated and all_equal(above) and all_equal(below)
                ratios[name] = without_interval(result) if result is not None and alike else result
    return Comparison(
        experiment=view.title,
        axis=view.axis_title,
        value=first.value,
        first=first,
        second=second,
        differences=differences,
        **ratios,
    )


def unpaired_ratio(
    numerators: Sequence[float], denominators: Sequence[float], confidence: float = CONFIDENCE
) -> Estimate | None:
    """The ratio of two means of logarithms, with Welch's interval; open with fewer than two values on a side."""
    above = [math.log(value) for value in numerators if value > 0]
    below = [math.log(value) for value in denominators if value > 0]
    if not above or not below:
        return None
    difference = math.fsum(above) / len(above) - math.fsum(below) / len(below)
    count = min(len(above), len(below))
    if count < 2:
        return Estimate(mean=math.exp(difference), low=None, high=None, count=count, confidence=confidence)
    errors = [_variance(values) / len(values) for values in (above, below)]
    error = math.sqrt(sum(errors))
    if error == 0:
        half = 0.0
    else:
        from scipy.stats import t

        freedom = sum(errors) ** 2 / sum(
            part**2 / (len(values) - 1) for part, values in zip(errors, (above, below), strict=True)
        )
        half = float(t.ppf((1 + confidence) / 2, freedom)) * error
    return Estimate(
        mean=math.exp(difference),
        low=math.exp(difference - half),
        high=math.exp(difference + half),
        count=count,
        confidence=confidence,
    )


def _variance(values: Sequence[float]) -> float:
    mean = math.fsum(values) / len(values)
    return math.fsum((value - mean) ** 2 for value in values) / (len(values) - 1)
