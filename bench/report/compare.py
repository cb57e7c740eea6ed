"""Compares two sets of benchmark runs: throughput and latency ratios with confidence intervals.

Points are matched by experiment and axis value. No ratio is computed if two runs differ in guarantees (durability, read
consistency, supported operations), in load (workload, rate, faults) or in environment (replicas, network, simulation);
`incomparable` names the difference. Nor is one computed if the generator was the bottleneck or consistency failed.

Within one results directory the repetitions are interleaved, so ratios are paired. Across directories they are
unpaired, and use Welch's interval on the logarithms with Welch–Satterthwaite degrees of freedom.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from bench.report.formatting import ratio_text
from bench.report.headlines import metric_of, ranking_metrics
from bench.report.method_changes import describe_method_changes
from bench.report.significance import MEAN_LATENCY, THROUGHPUT, Metric, contrast
from bench.report.standings import find_disqualification
from bench.report.views import (
    ExperimentView,
    PointView,
    all_equal,
    experiments_of,
    leader_mismatch,
    paired_ratio,
    without_interval,
)
from bench.results import Estimate, Network, ResultSet, RunResult, Scalar
from bench.results.error_reasons import describe_errors
from bench.results.estimates import unpaired_ratio
from bench.results.inputs import declared_round_trips
from bench.results.sittings import shared_blocks
from bench.suites.config import Load
from bench.workloads.config import workload_fields

_METRICS: Final[dict[str, Callable[[RunResult], float]]] = {
    "throughput": lambda run: run.summary.throughput,
    "mean": lambda run: run.summary.mean_ms,
    "p50": lambda run: run.summary.p50_ms,
    "p99": lambda run: run.summary.p99_ms,
}


class Side(msgspec.Struct, frozen=True, kw_only=True):
    """One side of a comparison: a result set and optionally one target. Otherwise targets are matched by label."""

    folder: ResultSet
    label: str = ""


class Comparison(msgspec.Struct, frozen=True, kw_only=True):
    """One point on both sides. Each ratio is second / first, or None if they are not comparable."""

    experiment: str
    axis: str
    value: Scalar
    first: PointView
    second: PointView
    differences: list[str]
    """The reasons why the sides are not comparable; empty if they are."""
    throughput: Estimate | None = None
    p50: Estimate | None = None
    p99: Estimate | None = None
    mean: Estimate | None = None
    outcome: str = ""
    """Which side leads, by the rules of a headline; empty if they are not comparable."""
    ranking: tuple[Metric, bool] | None = None
    """The metric behind ``outcome``, and whether the repetitions are paired."""

    def describe_outcome(self, first: str, second: str) -> str:
        """Return ``outcome`` with these names in place of "the first" and "the second"."""
        if self.ranking is None or self.differences:
            return self.outcome
        metric, paired = self.ranking
        return _describe_outcome(self.first, self.second, metric, paired=paired, names=(first, second))

    @property
    def verdict(self) -> str:
        """The verdict of both sides, or "first / second" if they differ."""
        return self.first.mark if self.first.mark == self.second.mark else f"{self.first.mark} / {self.second.mark}"


def incomparable(one: RunResult, other: RunResult) -> list[str]:
    """Return the differences that make a ratio between two runs meaningless."""
    here, there = one.deployment, other.deployment
    result = []
    for name, text in (
        ("durability", "durability"),
        ("consistency", "reads"),
        ("replicas", "replicas"),
        ("leader", "leader region"),
    ):
        own, others = getattr(here, name), getattr(there, name)
        if name == "leader" and not (own and others):
            continue  # one has no single leader, or requested no region
        if own != others:
            result.append(f"{text}: {own or 'none'} vs {others or 'none'}")
    network = _network_difference(one, other)
    if network:
        result.append(network)
    if here.simulated != there.simulated:
        result.append("one is simulated, the other measured")
    requested, other_asked = workload_fields(one.workload), workload_fields(other.workload)
    if requested != other_asked:
        result.append("the workload differs" + _differing_fields(requested, other_asked))
    start, other_begun = (run.load.get("preload_at", "leader") for run in (one, other))
    if start != other_begun and requested.get("preload"):
        result.append(f"preload region: {start} vs {other_begun}")
    if not network and one.usable and other.usable and _shares_text(one) != _shares_text(other):
        result.append(f"clients: {_shares_text(one)} vs {_shares_text(other)}")
    result += _load_differences(one, other)
    kinds = {kind for entry in one.latencies for kind in [entry.kind]}
    other_kinds = {kind for entry in other.latencies for kind in [entry.kind]}
    if kinds != other_kinds and one.usable and other.usable:
        result.append(f"operation kinds: {', '.join(sorted(kinds))} vs {', '.join(sorted(other_kinds))}")
    return result


def _shares_text(run: RunResult) -> str:
    return ", ".join(f"{region} {run.client_shares.get(region, 1):.0%}" for region in run.regions)


def _digests_differ(one: RunResult, other: RunResult, name: str) -> bool:
    return bool(one.inputs and other.inputs) and one.inputs.get(name) != other.inputs.get(name)


def _network_difference(one: RunResult, other: RunResult) -> str:
    name, other_name = one.deployment.topology or "none", other.deployment.topology or "none"
    if one.inputs and other.inputs:
        differs = _digests_differ(one, other, "topology")
    else:
        trips, other_trips = declared_round_trips(one), declared_round_trips(other)
        differs = name != other_name or any(trips[pair] != other_trips[pair] for pair in trips.keys() & other_trips)
    if differs:
        return f"network: two versions of {name}" if name == other_name else f"network: {name} vs {other_name}"
    if one.network and other.network and _shaping_differs(one.network, other.network):
        return f"shaping: {one.network.method} vs {other.network.method}"
    return ""


def _shaping_differs(one: Network, other: Network) -> bool:
    """Return True if the links behave differently. All methods agree on delays, but not on what loss does."""
    if one.congestion_control and other.congestion_control:
        return one.congestion_control != other.congestion_control
    if one.congestion_control or other.congestion_control:
        return bool(one.message_loss or other.message_loss) or "none" in {one.shaper, other.shaper}
    return (one.shaper == "none") != (other.shaper == "none")


def _load_differences(one: RunResult, other: RunResult) -> list[str]:
    load, other_load = (Load().settings() | run.load for run in (one, other))
    if load["loop"] != other_load["loop"]:
        return [f"loop: {load['loop']} vs {other_load['loop']}"]
    fields = ["processes", "request", "pinned"]
    if load["loop"] == "closed" or one.call_shares:
        fields.append("in_flight")
    if load["loop"] == "open":
        fields += ["rate", "arrivals"]
    if one.faults:  # an outage weighs more in a shorter run
        fields += ["seconds", "warm_up_s", "timeout_s"]
    result = [
        f"load.{name}: {load[name]!r} vs {other_load[name]!r}" for name in fields if load[name] != other_load[name]
    ]
    injected, other_injected = ([fault.kind for fault in run.faults if not fault.error] for run in (one, other))
    if injected != other_injected or _digests_differ(one, other, "faults"):
        result.append("the faults differ" + _fault_kinds_text(injected, other_injected))
    elif any({a.address, b.address} == {"refused", "silent"} for a, b in zip(one.faults, other.faults, strict=False)):
        result.append("the faults differ: the address refused connections in one, and fell silent in the other")
    return result


def _fault_kinds_text(kinds: Sequence[str], others: Sequence[str]) -> str:
    if {*kinds} ^ {*others} == {"kill", "power-off"}:  # the demo and the advisor of 0.8.0 killed a region
        return ": a killed process refuses connections, and a lost machine is silent"
    return ""


def _differing_fields(one: dict[str, object], other: dict[str, object]) -> str:
    names = sorted(name for name in {*one, *other} if one.get(name) != other.get(name))
    return f" ({', '.join(names)})" if names else ""


def compare(first: Side, second: Side) -> list[Comparison]:
    """Compare every point that both sides have, in the first side's order.

    If the first side names a target, the second side need not name its only one.
    """
    same_directory = first.folder.path.resolve() == second.folder.path.resolve()
    others = {view.name: view for view in experiments_of(second.folder)}
    labels = {point.label for view in others.values() for point in view.points}
    chosen = second.label or (labels.pop() if first.label and len(labels) == 1 else "")
    result = []
    for view in experiments_of(first.folder):
        other = others.get(view.name)
        if other is None:
            continue
        for point in _chosen(view, first.label):
            label = chosen or point.label
            against = other.at(label, point.value)
            if against is not None and not (same_directory and label == point.label):
                result.append(_compare_points(view, point, against, paired=same_directory))
    return result


def _chosen(view: ExperimentView, label: str) -> Sequence[PointView]:
    return [point for point in view.points if label in {"", point.label}]


def _point_differences(first: PointView, second: PointView, *, paired: bool) -> list[str]:
    """Return the reasons why two points get no ratio."""
    one, other = ((point.usable or point.runs)[0] for point in (first, second))
    differences = incomparable(one, other)
    if not paired and first.simulated and second.simulated and _digests_differ(one, other, "costs"):
        differences.append("the simulated costs differ")
    if paired and first.usable and second.usable and not shared_blocks(first.usable, second.usable)[0]:
        differences.append("they never ran side by side: add repetitions")
    mismatch = leader_mismatch(first, second)
    if mismatch and not any(each.startswith("leader region") for each in differences):
        differences.append(f"leader region: {mismatch}")
    for point in (first, second):
        if point.usable and point.harness_limited:
            differences.append(f"{point.label}: client-bound")
        if not point.usable:
            differences.append(f"{point.label}: no measurements")
        elif point.mark == "violation":
            differences.append(f"{point.label}: consistency violation")
    return differences


def _compare_points(view: ExperimentView, first: PointView, second: PointView, *, paired: bool) -> Comparison:
    differences = _point_differences(first, second, paired=paired)
    ratios: dict[str, Estimate | None] = {}
    if not differences:
        for name, of in _METRICS.items():
            if name == "p99" and not (first.p99 and second.p99):
                continue
            if paired:
                ratios[name] = paired_ratio(second, first, of)
            else:
                above, below = ([of(run) for run in point.usable] for point in (second, first))
                result = unpaired_ratio(above, below)
                alike = first.simulated and all_equal(above) and all_equal(below)
                ratios[name] = without_interval(result) if result is not None and alike else result
    metric = metric_of(msgspec.structs.replace(view, points=[first, second]))
    return Comparison(
        experiment=view.name if view.is_ad_hoc else view.title,
        axis=view.axis_title,
        value=first.value,
        first=first,
        second=second,
        differences=differences,
        outcome="" if differences else _describe_outcome(first, second, metric, paired=paired),
        ranking=(metric, paired),
        **ratios,
    )


def _describe_outcome(
    first: PointView,
    second: PointView,
    metric: Metric,
    *,
    paired: bool,
    names: tuple[str, str] = ("the first", "the second"),
) -> str:
    pairs = zip(first.usable, second.usable, strict=False)
    if changes := dict.fromkeys(change for pair in pairs for change in describe_method_changes(*pair)):
        return f"not ranked ({'; '.join(changes)})"
    sides = dict(zip(names, (first, second), strict=True))
    for side, point in sides.items():
        if reason := find_disqualification(point, metric):
            return f"{side} is not ranked ({reason})"
    unchecked = [side for side, point in sides.items() if point.mark == "not applicable"]
    if len(unchecked) == 1:
        return f"{unchecked[0]} is not ranked (not checked for consistency)"
    clauses = [
        clients + _describe_contrast(first, second, each, paired=paired, names=names)
        for clients, each in ranking_metrics([first, second], metric)
        if each == metric or each != MEAN_LATENCY or _leads_in_latency(first, second, paired=paired)
    ]
    clauses += [f"{side} had no steady state" for side, point in sides.items() if point.drift]
    clauses += [
        f"{side} served only {point.served_share:.0%} of the offered load"
        for side, point in sides.items()
        if point.falls_behind
    ]
    clauses += [
        f"{side} had client errors: {errors}"
        for side, point in sides.items()
        if (errors := describe_errors(*point.runs))
    ]
    return "; ".join(clauses)


def _leads_in_latency(first: PointView, second: PointView, *, paired: bool) -> bool:
    is_ranked = not any(find_disqualification(point, MEAN_LATENCY) for point in (first, second))
    return is_ranked and contrast(second, first, MEAN_LATENCY, paired=paired).doubt is None


def _describe_contrast(
    first: PointView, second: PointView, metric: Metric, *, paired: bool, names: tuple[str, str]
) -> str:
    found = contrast(second, first, metric, paired=paired)
    name = {THROUGHPUT: "throughput", MEAN_LATENCY: "mean latency"}.get(metric)
    if found.doubt is None:
        claim = f"leads in {name}" if name else "is disrupted less"
        return f"{names[1] if found.outcome == 'better' else names[0]} {claim}"
    if found.outcome == "undecided" and found.ratio is not None:
        return f"{found.doubt.value}, at {ratio_text(found.ratio)} the {name or 'disruption'}"
    return found.doubt.value
