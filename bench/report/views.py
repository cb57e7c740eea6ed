"""Aggregates benchmark runs into the points and experiments that tables and plots display.

A *point* holds the repetitions of one target at one value of the swept parameter (the *axis*). Its metrics are their
means with confidence intervals, and its verdict is their worst.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import PurePath
from typing import Final, Literal, Protocol, TypeAlias

import msgspec

from bench.model.papers import describe_deviations
from bench.results import (
    Deployment,
    Estimate,
    Resources,
    ResultSet,
    RunResult,
    Scalar,
    estimate,
    points_of,
)
from bench.results.blocks import find_drift
from bench.results.estimates import ratio_of_means, unpaired_ratio_of_means
from bench.results.records import STALL_MARGIN_MS
from bench.results.sittings import choose_baseline, shared_blocks
from bench.results.weighting import mixture, supports, weigh, weighted_latencies
from bench.workloads.config import WRITING
from replica.text.plurals import counted

Mark: TypeAlias = Literal["checked", "violation", "unknown", "not applicable", "failed"]
"""A point's verdict."""

BACKGROUND_CORES_MIN: Final = 0.5
"""Background load, in cores, from which a run is flagged."""

KNEE_SLOPE: Final = 0.5
"""Past the knee, throughput grows more slowly than the load to this power."""

SERVED_SHARE_MIN: Final = 0.95
"""A target that completes this share of an open loop's operations is not saturated."""

SHEDDING_ERRORS: Final = ("Overloaded", "OverloadTimeout")
"""The client errors by which a target itself reports an overload."""

LOAD_AXES: Final = frozenset({"load.in_flight", "load.rate", "in_flight", "rate"})
"""Axes that are plotted as a latency-throughput curve."""


class Prediction(msgspec.Struct, frozen=True, kw_only=True):
    """A predicted series, drawn dashed next to the measurements.

    For latency-throughput curves, ``x`` is operations per second and ``y`` latency in ms; otherwise ``x`` is the axis
    value. ``regions`` holds latencies by region instead.
    """

    experiment: str
    label: str
    """The label of the predicted target, whose colour it shares."""
    quantity: Literal["latency", "throughput"] = "latency"
    x: tuple[float, ...] = ()
    y: tuple[float, ...] = ()
    region: str = ""
    """The client region of ``y``; empty for all regions."""
    regions: dict[str, float] = {}
    name: str = "model"
    """The legend entry."""


MODEL_ERROR_MAX: Final = 0.2
"""The relative error above which a prediction is flagged."""


class PredictionRow(msgspec.Struct, frozen=True, kw_only=True):
    """The predicted and measured values of one point. Rates are operations per second over all regions.

    Measured values are medians over the repetitions, so one noisy run does not affect them.
    """

    experiment: str = ""
    label: str
    value: Scalar
    region: str = ""
    """Empty for all regions together."""
    measured_rate: float
    predicted_rate: float
    measured_ms: float
    predicted_ms: float
    measured_ms_range: tuple[float, float] | None = None
    """The range of the repetitions' mean latencies, if there are several."""
    limit: str

    @property
    def rate_error(self) -> float:
        """The relative error of the predicted throughput."""
        return self.predicted_rate / self.measured_rate - 1

    @property
    def latency_error(self) -> float:
        """The relative error of the predicted mean latency."""
        return self.predicted_ms / self.measured_ms - 1

    @property
    def error(self) -> float:
        """The larger of the two absolute errors."""
        return max(abs(self.rate_error), abs(self.latency_error))

    @property
    def good(self) -> bool:
        """True if both errors are within `MODEL_ERROR_MAX`."""
        return self.error <= MODEL_ERROR_MAX

    @property
    def within_noise(self) -> bool:
        """True if the predicted latency is within the range of the repetitions."""
        low, high = self.measured_ms_range or (math.inf, -math.inf)
        return low <= self.predicted_ms <= high


class Predictor(Protocol):
    """A model that predicts the results of experiments."""

    def __call__(self, experiment: ExperimentView, /) -> Sequence[Prediction]:
        """Return the predicted series of an experiment, if the model covers it."""

    def compared(self, experiment: ExperimentView, /) -> Sequence[PredictionRow]:
        """Return predicted and measured values for each covered point."""

    def notes(self) -> Sequence[str]:
        """Return the origin of the model's constants, and any warnings about them."""


class LatencyView(msgspec.Struct, frozen=True, kw_only=True):
    """Latencies in ms over a point's repetitions. A figure is None if there are too few samples for it."""

    mean: Estimate | None
    p50: float | None
    p90: float | None
    p99: float | None
    samples: int


class PointView(msgspec.Struct, kw_only=True):
    """One target at one value of the axis."""

    label: str
    value: Scalar
    runs: list[RunResult]

    @property
    def deployment(self) -> Deployment:
        """The system under test."""
        return self.runs[0].deployment

    @property
    def usable(self) -> list[RunResult]:
        """The runs that have measurements."""
        return [run for run in self.runs if run.usable]

    def figure(self, of: Callable[[RunResult], float]) -> Estimate | None:
        """Return the mean of a metric over the usable runs."""
        values = [of(run) for run in self.usable]
        result = estimate(values)
        return without_interval(result) if result is not None and self.simulated and all_equal(values) else result

    @property
    def throughput(self) -> Estimate | None:
        """Operations per second."""
        return self.figure(lambda run: run.summary.throughput)

    @property
    def p50(self) -> Estimate | None:
        """Median latency in ms."""
        return self.figure(lambda run: run.summary.p50_ms)

    @property
    def p99(self) -> Estimate | None:
        """99th percentile latency in ms; None if a run has too few samples for it."""
        if not all(supports(run.summary.samples or run.summary.operations, 99) for run in self.usable):
            return None
        return self.figure(lambda run: run.summary.p99_ms)

    @property
    def mean(self) -> Estimate | None:
        """Mean latency in ms."""
        return self.figure(lambda run: run.summary.mean_ms)

    def median(self, of: Callable[[RunResult], float]) -> float:
        """Return the median of a metric over the usable runs, or 0 if there are none."""
        return statistics.median([of(run) for run in self.usable] or [0.0])

    def cpu_us(self, *, generator: bool) -> float:
        """Median CPU time per operation of all replicas together, or of the load generators."""

        def per_operation(run: RunResult) -> float:
            used_s = sum(each.cpu_user_s + each.cpu_system_s for each in _processes(run, generator=generator))
            return 1e6 * used_s / max(1, run.summary.operations)

        return self.median(per_operation)

    @property
    def memory_mb(self) -> float:
        """Median resident memory of the largest replica at the end of a run, mapped files included."""
        return self.median(
            lambda run: max((each.memory_bytes for each in _processes(run, generator=False)), default=0) / 1e6
        )

    def latency(self, *, region: str | None = None, kind: str | None = None) -> LatencyView:
        """Return the weighted latencies, optionally of one client region or one kind of operation."""
        by_run = [weighted_latencies(run, region=region, kind=kind) for run in self.usable]
        means = [distribution.mean_ms for distribution in by_run if distribution.samples]
        mean = estimate(means)
        together = mixture((distribution, 1.0) for distribution in by_run)
        return LatencyView(
            mean=without_interval(mean) if mean is not None and self.simulated and all_equal(means) else mean,
            p50=together.percentile_ms(50),
            p90=together.percentile_ms(90),
            p99=together.percentile_ms(99),
            samples=round(together.samples),
        )

    def by_region(self) -> dict[str, tuple[Estimate, float]]:
        """Return each client region's mean latency and 99th percentile in ms; NaN if it has too few samples."""
        regions = sorted({entry.region for run in self.usable for entry in run.latencies})
        latencies = {region: self.latency(region=region) for region in regions}
        return {region: (view.mean, view.p99 or math.nan) for region, view in latencies.items() if view.mean}

    def stages(self) -> dict[str, float]:
        """Return the mean ms per stage over the replicas that served writes; empty if not measured.

        A replica counts by its share of the clients, or else by its traced commands, as successive leaders do.
        The extra stage ``way`` is the rest of the client-observed latency: the client and its round trip.
        """
        sums: dict[str, float] = {}
        weight = 0.0
        for run in self.usable:
            totals = [stage for stage in run.stages if stage.name == "total"]
            if not totals or run.call_shares:  # a metadata call is several requests
                continue
            shares = {stage.replica: stage.client_share for stage in totals}
            if not any(shares.values()):
                traced = sum(stage.count for stage in totals)
                shares = {stage.replica: stage.count / traced for stage in totals}
            own: dict[str, float] = {}
            for stage in run.stages:
                own[stage.name] = own.get(stage.name, 0.0) + stage.mean_ms * shares.get(stage.replica, 0.0)
            total = own.pop("total")
            seen = _mean_write_ms(run)
            own["way"] = max(0.0, seen - total) if seen is not None else 0.0
            for name, mean_ms in own.items():
                sums[name] = sums.get(name, 0.0) + mean_ms
            weight += 1
        return {name: value / weight for name, value in sums.items()} if weight else {}

    @property
    def slow_paths(self) -> Estimate | None:
        """The fraction of commands on the slow path, for protocols that count fast and slow paths."""
        shares = []
        for run in self.usable:
            taken = run.counters.get("fast", 0) + run.counters.get("slow", 0)
            if taken:
                shares.append(run.counters.get("slow", 0) / taken)
        return estimate(shares)

    @property
    def mark(self) -> Mark:
        """The worst of the runs' verdicts."""
        if not self.usable:
            return "failed"
        answers = {run.verdict.answer for run in self.usable}
        if any(run.verdict.bad for run in self.runs):
            return "violation"
        if "unknown" in answers:
            return "unknown"
        return "not applicable" if "not applicable" in answers else "checked"

    @property
    def sampled(self) -> float:
        """The mean fraction of operations that was checked."""
        shares = [run.verdict.sampled for run in self.usable]
        return math.fsum(shares) / len(shares) if shares else 0.0

    @property
    def checked(self) -> int:
        """The number of operations that were checked, over all repetitions."""
        return sum(run.verdict.checked for run in self.usable)

    @property
    def reasons(self) -> list[str]:
        """The explanations of failed runs and of verdicts other than "ok"."""
        result: dict[str, None] = {}
        for run in self.runs:
            if run.failure is not None:
                result[f"{run.id}: {run.failure.reason}"] = None
            elif run.verdict.bad:
                result[f"{run.id}: {run.verdict.said}"] = None
            elif run.verdict.answer != "ok":
                result[run.verdict.reason] = None
        return list(result)

    @property
    def harness_limited(self) -> bool:
        """True if any run was client-bound, in which case no ratio is reported."""
        return any(run.harness_limited for run in self.usable)

    @property
    def simulated(self) -> bool:
        """True if the point was simulated in virtual time."""
        return self.deployment.simulated

    @property
    def on_busy_machine(self) -> bool:
        """True if other programs competed with any run."""
        return any(run.cores_of_others >= BACKGROUND_CORES_MIN for run in self.usable)

    @property
    def sittings(self) -> list[int]:
        """The sittings that have usable runs, in order (`bench.results.sittings`)."""
        return sorted({run.sitting for run in self.usable})

    @property
    def has_added_runs(self) -> bool:
        """True if runs were added after the results had been seen."""
        return any(run.sitting for run in self.usable)

    @property
    def network_differs(self) -> bool:
        """True if the measured round trips deviated from the topology in any run."""
        return any(run.network is not None and not run.network.as_declared for run in self.usable)

    @property
    def drift(self) -> str:
        """``falling`` or ``rising`` if the latency was still drifting during the measurement; otherwise empty."""
        return find_drift(self.usable)

    @property
    def lacks_calls(self) -> bool:
        """True if a run has no sample of some call in some region, so that its latency is that of another mix."""
        return any(run.call_shares and _unmeasured(run) for run in self.usable)

    @property
    def offered(self) -> float:
        """The mean offered load in operations per second; 0 for a closed loop."""
        return statistics.fmean([run.summary.offered for run in self.usable] or [0.0])

    @property
    def served_share(self) -> float:
        """The fraction of an open loop's offered load that was completed; 1 for a closed loop."""
        return statistics.fmean(run.summary.throughput for run in self.usable) / self.offered if self.offered else 1.0

    @property
    def falls_behind(self) -> bool:
        """True if the target did not keep up with an open loop, by more than a short run misses by chance."""
        return self._has_shortfall(excused=0) and not all(map(_keeps_up_with_trace, self.usable))

    def _has_shortfall(self, *, excused: float) -> bool:
        due = sum(run.summary.offered * (run.measured_s[1] - run.measured_s[0]) for run in self.usable)
        missing = (1 - self.served_share) * due - excused
        return missing > max((1 - SERVED_SHARE_MIN) * due, math.sqrt(due))

    @property
    def keeps_up(self) -> bool:
        """True if the target served an open loop's load, so that its throughput is only the offered rate."""
        return bool(self.offered) and not self.falls_behind

    @property
    def fails_load(self) -> bool:
        """True if failed operations explain why the target fell behind, as when its storage is full."""
        return self.falls_behind and not self._has_shortfall(excused=sum(map(_failures_not_shed, self.usable)))

    @property
    def p99_bound_ms(self) -> float:
        """The bound of its search for saturation on the 99th percentile; 0 without one."""
        return float((self.runs[0].load.get("saturation") or {}).get("p99_ms", 0.0))

    @property
    def breaks_bound(self) -> bool:
        """True if any repetition exceeded `p99_bound_ms`."""
        return any(0 < self.p99_bound_ms < run.summary.p99_ms for run in self.usable)

    @property
    def is_overloaded(self) -> bool:
        """True if the target fell behind, and neither errors, a fault nor the load generator can be the cause."""
        has_faults = any(run.faults for run in self.usable)
        return self.falls_behind and not (self.fails_load or has_faults or self.harness_limited)

    @property
    def overload(self) -> str:
        """The caveat of a point that falls behind, for whatever cause; otherwise empty."""
        if not self.falls_behind:
            return ""
        cause = "overloaded: " if self.is_overloaded else ""
        return f"{cause}served {self.served_share:.0%} of the offered load"

    def flags(self) -> list[str]:
        """Return the caveats to show next to the measurements."""
        runs, client_bound = self.usable, self.harness_limited
        unmeasured = dict.fromkeys(name for run in runs for name in _unmeasured(run))
        failed = sum(run.summary.failed + run.summary.unknown for run in runs)
        unfinished = sum(run.summary.unfinished or 0 for run in runs)
        ends = [run.verdict.until_s for run in runs if run.verdict.until_s is not None]
        others = max((run.cores_of_others for run in runs), default=0.0)
        networks = [run.network for run in runs if run.network is not None]
        caveats = {
            "simulated": self.simulated,
            self.overload: self.falls_behind,
            "client-bound": client_bound,
            "near unreplicated bound": not client_bound and any(run.near_null for run in runs),
            f"no samples of {', '.join(unmeasured)}": unmeasured,
            "no steady state": self.drift,
            f"{failed} calls failed": failed,
            f"{unfinished} operations never ended": unfinished,
            "the swept load was not applied": any(map(_ignores_axis, runs)),
            "number of runs not fixed beforehand": self.has_added_runs,
            "partial trace": any(run.partial_trace for run in runs),
            "a fault failed": any(fault.error for run in runs for fault in run.faults),
            "fault behind schedule": any(fault.is_late for run in runs for fault in run.faults),
            "fault during warm-up": any(run.early_faults for run in runs),
            "fault after measurement": any(run.late_faults for run in runs),
            "stalled at end of run": any(run.stood_still for run in runs),
            f"checked up to {min(ends, default=0):.2g} s": ends,
            "leader outside requested region": any(run.leader_astray for run in runs),
            "sequencer's region left to the election": any(map(_has_unplaced_sequencer, runs)),
            "few operations checked": any(run.verdict.thin for run in runs),
            "check incomplete": any(run.verdict.caveat for run in runs),
            "no netem": any(network.fallback for network in networks),
            "loss of messages, not packets": any(network.message_loss for network in networks),
            "relay fell behind": any(network.relay_lag for network in networks),
            "RTT deviates from topology": self.network_differs,
            f"background load {others:.1f} cores": self.on_busy_machine,
            "not durable": self.deployment.durability == "none",
            "stale reads": self.deployment.consistency == "stale",
            f"{len(self.runs) - len(runs)} of {counted(len(self.runs), 'run')} failed": len(runs) < len(self.runs),
        }
        return [text for text, applies in caveats.items() if applies]


def _failures_not_shed(run: RunResult) -> float:
    """Estimate the failed operations other than by load shedding. Errors are counted by type only for a whole run."""
    shed_share = sum(run.errors.get(name, 0) for name in SHEDDING_ERRORS) / max(1, sum(run.errors.values()))
    return (run.summary.failed + run.summary.unknown) * (1 - shed_share)


def _ignores_axis(run: RunResult) -> bool:
    """Return True if the sweep varied the setting of the other kind of loop, so that all points had the same load."""
    if run.load.get("loop") == "open":
        return run.point.axis == "load.in_flight" and not run.call_shares
    return run.point.axis == "load.rate" and run.load.get("loop") == "closed"


def _number_points(view: ExperimentView) -> None:
    """Replace the values of the axis with 1, 2 and so on, so that no table or plot names a load that never ran."""
    values = view.values
    view.axis = view.axis_title = "point"
    for point in view.points:
        point.value = values.index(point.value) + 1


def _has_unplaced_sequencer(run: RunResult) -> bool:
    """Return True for SDPaxos across regions. Its latencies depend on the sequencer's region, which is not set."""
    return bool(run.deployment.topology) and any(each.role == "sequencer" for each in run.resources)


def _unmeasured(run: RunResult) -> list[str]:
    """Return the regions and calls that have a share but no samples, so that overall latencies leave them out."""
    measured = {(entry.region, entry.kind) for entry in run.latencies}
    regions = {region for region, _ in measured}
    calls = [call for call in run.call_shares if any((region, call) not in measured for region in regions)]
    return [*(region for region in run.client_shares if region not in regions), *calls]


def _processes(run: RunResult, *, generator: bool) -> list[Resources]:
    return [each for each in run.resources if each.name != "machine" and (each.role == "generator") == generator]


class ExperimentView(msgspec.Struct, kw_only=True):
    """One experiment: its points in the order in which they were planned."""

    name: str
    title: str
    axis: str
    axis_title: str
    plot: str
    points: list[PointView]
    predictions: list[Prediction] = []
    against: str = ""
    """The suite's baseline target, as a label or label prefix."""
    is_ad_hoc: bool = False
    """True for the experiment of ``synod bench run``, whose title is derived from its settings."""

    @property
    def labels(self) -> list[str]:
        """The targets, in the order in which they were planned."""
        return list(dict.fromkeys(point.label for point in self.points))

    @property
    def values(self) -> list[Scalar]:
        """The values of the axis, in order."""
        values = list(dict.fromkeys(point.value for point in self.points))
        if all(isinstance(value, int | float) for value in values):
            return sorted(values, key=float)
        return values

    @property
    def numeric(self) -> bool:
        """True if the axis is numeric and has several values."""
        values = self.values
        return len(values) > 1 and all(isinstance(value, int | float) for value in values)

    @property
    def runs(self) -> list[RunResult]:
        """All runs."""
        return [run for point in self.points for run in point.runs]

    def of(self, label: str) -> list[PointView]:
        """Return the points of one target, in axis order."""
        order = {value: position for position, value in enumerate(self.values)}
        return sorted((point for point in self.points if point.label == label), key=lambda point: order[point.value])

    def at(self, label: str, value: Scalar) -> PointView | None:
        """Return the point of a target at an axis value, if any."""
        return next((point for point in self.points if (point.label, point.value) == (label, value)), None)

    @property
    def latencies_from(self) -> str:
        """A phrase that says where latencies start; closed loops have no intended start."""
        loops = {run.load.get("loop", "closed") for run in self.runs}
        if loops == {"open"}:
            return "from intended start time"
        if "open" in loops:
            return "from send time in closed loops, and from intended start time in open loops"
        return "from send time"

    @property
    def has_slow_paths(self) -> bool:
        """True if any command took a slow path."""
        return any(result.mean > 0 for point in self.points if (result := point.slow_paths) is not None)

    @property
    def unsaturated(self) -> list[str]:
        """The targets whose latency-throughput curve ends before its knee: the last step still gained much."""
        result = []
        for label in self.labels if self.axis in LOAD_AXES and self.numeric else []:
            curve = [(float(point.value), point.throughput.mean) for point in self.of(label) if point.throughput]
            if len(curve) > 1 and not self.of(label)[-1].falls_behind:
                (load, rate), (last_load, last_rate) = curve[-2:]
                if last_rate / rate > (last_load / load) ** KNEE_SLOPE:
                    result.append(label)
        return result

    @property
    def region_names(self) -> list[str]:
        """The client regions in topology order; empty without a topology."""
        return list(dict.fromkeys(name for run in self.runs for name in run.regions))

    @property
    def wide_area(self) -> bool:
        """True if the clients are in several regions."""
        return len(self.region_names) > 1

    @property
    def calls(self) -> list[str]:
        """The calls of the experiment's metadata mixes."""
        return list(dict.fromkeys(call for run in self.runs for call in run.call_shares))

    @property
    def ranked_by(self) -> Literal["throughput", "mean latency"]:
        """What decides the experiment. Throughput over regions is mostly the nearest one's, and a mix's users pause.

        Nor can throughput tell apart the targets that keep up with an open loop.
        """
        by_value = [[point for point in self.points if point.value == value and point.usable] for value in self.values]
        keeps_up = any(by_value) and all(
            sum(point.keeps_up for point in points) >= min(2, len(points)) for points in by_value
        )
        return "mean latency" if self.wide_area or self.calls or keeps_up else "throughput"

    @property
    def compared_by(self) -> list[str]:
        """The figures that get a ratio in tables. An open loop beyond saturation needs both.

        Its throughputs are equal at the light loads of the same table, and its latencies measure a growing queue.
        """
        open_loops = [run for run in self.runs if run.usable and run.summary.offered]
        return [self.ranked_by] if all(map(_keeps_up, open_loops)) else ["throughput", "mean latency"]

    @property
    def baseline(self) -> str:
        """The target that ratios refer to: the suite's, else a system other than Synod, else the first."""
        first_sitting = min(run.sitting for run in self.runs)
        return choose_baseline([run.deployment for run in self.runs if run.sitting == first_sitting], self.against)

    @property
    def sittings_differ(self) -> bool:
        """True if some targets ran in sittings in which others did not, so that their means are not comparable."""
        return len({tuple(point.sittings) for point in self.points if point.usable}) > 1

    def ratio_to_baseline(self, point: PointView, of: str = "throughput") -> Estimate | None:
        """Return the paired ratio of throughput or mean latency to the baseline's, or None if not comparable."""
        other = self.at(self.baseline, point.value)
        if other is None or point.label == self.baseline or point.harness_limited or other.harness_limited:
            return None
        if point.simulated != other.simulated or point.deployment.durability != other.deployment.durability:
            return None
        if leader_mismatch(point, other) or "violation" in {point.mark, other.mark}:
            return None
        if of != "throughput" and (point.lacks_calls or other.lacks_calls):
            return None
        return paired_ratio(
            point, other, lambda run: run.summary.throughput if of == "throughput" else run.summary.mean_ms
        )


def _keeps_up(run: RunResult) -> bool:
    return 0 < SERVED_SHARE_MIN * run.summary.offered <= run.summary.throughput or _keeps_up_with_trace(run)


def _keeps_up_with_trace(run: RunResult) -> bool:
    """A trace may end in a burst, with many of its calls in flight. So its backlog is measured in time."""
    if "trace" not in run.workload or run.summary.unsuccessful:
        return False
    allowed_s = max(STALL_MARGIN_MS / 1e3, (1 - SERVED_SHARE_MIN) * (run.measured_s[1] - run.measured_s[0]))
    return (run.summary.waiting_s or 0.0) <= allowed_s


def leader_mismatch(one: PointView, other: PointView) -> str:
    """Name the leader regions of two points if they differ, else return "".

    A ratio would then reflect the distance to the leader rather than the protocol.
    """
    if not one.deployment.topology:
        return ""
    here, there = ({run.leader for run in point.usable if run.leader} for point in (one, other))
    if not here or not there or here == there:
        return ""
    return f"{', '.join(sorted(here))} vs {', '.join(sorted(there))}"


def paired_ratio(one: PointView, other: PointView, of: Callable[[RunResult], float]) -> Estimate | None:
    """Return the ratio ``one`` / ``other`` of a metric's means.

    The interval is paired by repetition. It is Welch's if only one side completed some repetition.
    """
    own, others = ({run.repetition: of(run) for run in runs} for runs in shared_blocks(one.usable, other.usable))
    result = ratio_of_means([(own[repetition], others[repetition]) for repetition in own if repetition in others])
    if result is None:
        return None
    above, below = [*own.values()], [*others.values()]
    if own.keys() != others.keys():
        result = unpaired_ratio_of_means(above, below)
    is_deterministic = one.simulated and other.simulated and all_equal(above) and all_equal(below)
    return without_interval(result) if is_deterministic else result


def all_equal(values: Sequence[float]) -> bool:
    """Return True if the values differ only by rounding, as virtual times with different origins do."""
    return all(math.isclose(value, values[0]) for value in values)


def without_interval(result: Estimate) -> Estimate:
    """Drop the interval: identical simulation results are not independent samples."""
    return msgspec.structs.replace(result, low=None, high=None)


def _mean_write_ms(run: RunResult) -> float | None:
    writes = [entry for entry in run.latencies if entry.origin == "sent" and entry.kind in WRITING]
    return weigh(writes, run.client_shares, {}).mean_ms or None


def experiments_of(folder: ResultSet, predictor: Predictor | None = None) -> list[ExperimentView]:
    """Group a result set into experiments, in run order, with the predictions of ``predictor``."""
    declared = _experiment_configs(folder.manifest.suite)
    views: dict[str, ExperimentView] = {}
    for (experiment, label, value), runs in points_of(folder.runs).items():
        view = views.get(experiment)
        if view is None:
            known = declared.get(experiment, {})
            axis = next((run.point.axis for run in runs if run.point.axis), "")
            sweep = known.get("sweep")
            title = sweep.get("title", "") if isinstance(sweep, Mapping) else ""
            is_ad_hoc = experiment == "run" and not known.get("title")
            view = views[experiment] = ExperimentView(
                name=experiment,
                title=_describe_run(runs[0]) if is_ad_hoc else str(known.get("title") or experiment),
                is_ad_hoc=is_ad_hoc,
                axis=axis,
                axis_title=str(title)
                or ("users" if axis == "load.in_flight" and runs[0].call_shares else axis_title(axis)),
                plot=str(known.get("plot") or ""),
                points=[],
                against=str(folder.manifest.suite.get("baseline") or ""),
            )
        view.points.append(PointView(label=label, value=value, runs=sorted(runs, key=lambda run: run.repetition)))
    result = list(views.values())
    for view in result:
        if all(map(_ignores_axis, view.runs)):
            _number_points(view)
        if predictor is not None:
            view.predictions = list(predictor(view))
    return result


def _describe_run(run: RunResult) -> str:
    """Name a run's workload, network and faults."""
    title = f"Workload {run.workload.get('name') or 'without a name'}"
    if run.deployment.topology:
        title += f" on {PurePath(run.deployment.topology).name}"
    if kinds := list(dict.fromkeys(fault.kind for fault in run.faults if fault.kind != "heal")):
        title += f", with faults ({', '.join(kinds)})"
    return title


def _experiment_configs(suite: Mapping[str, object]) -> dict[str, Mapping[str, object]]:
    entries = suite.get("experiments")
    result: dict[str, Mapping[str, object]] = {}
    for entry in entries if isinstance(entries, Iterable) and not isinstance(entries, str) else ():
        if isinstance(entry, Mapping) and isinstance(entry.get("name"), str):
            result[str(entry["name"])] = entry
    return result


_AXES: Final = {
    "load.in_flight": "operations at a time",
    "load.rate": "offered load, operations/s",
    "cluster.replicas": "replicas",
    "workload.conflict.percent": "conflicting operations, %",
    "workload.writes": "fraction of writes",
    "workload.value.bytes": "value size, bytes",
    "cluster.batch_max": "maximum operations per command",
    "cluster.durability": "durability",
    "workload.locality.deviation": "standard deviation of a region's keys, fraction of key space",
    "cluster.leader": "leader's region",
    "workload.keys": "keys",
}


def axis_title(axis: str) -> str:
    """Return the display label of a sweep axis, with its unit, or else its path as the suite has it."""
    if "options." in axis:
        return f"option {axis.rpartition('.')[2]}"
    return _AXES.get(axis, axis)


def deviations_of(runs: Iterable[RunResult]) -> list[str]:
    """Describe how the built-in protocols of these runs deviate from their papers."""
    return describe_deviations(
        (run.deployment.protocol, run.deployment.options) for run in runs if run.deployment.target != "etcd"
    )
