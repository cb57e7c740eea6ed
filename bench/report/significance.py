"""Decides whether the measurements of two points show that one is better. Every claim of a lead comes from here.

A lead must be large enough to matter, and its confidence interval must exclude a tie. The interval is over the
repetitions if both points have some. Otherwise it is over the blocks of the runs, where those can show the noise.
Other programs can slow a whole run alike, so on a busy machine the network's delays must also explain the lead.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import Final, NamedTuple

from bench.report.impacts import affected_share, longest_wait_ms
from bench.report.views import PointView, paired_ratio
from bench.results import Estimate, RunResult, estimate
from bench.results.blocks import latency_blocks, throughput_blocks
from bench.results.estimates import unpaired_difference, unpaired_ratio
from bench.results.weighting import latency_floor_ms

TIE_SHARE: Final = 0.05
"""Figures that differ by less than this are too close to call, however precise they are."""

SINGLE_RUN_TIE_SHARE: Final = 0.1
"""The same for one run of real processes, whose blocks do not show how the machine varies between runs."""

FLOOR_GAP_MS: Final = 5.0
FLOOR_GAP_SHARE: Final = 0.2
"""Two latency floors differ by a network delay if they differ by both of these. A busy machine moves them less."""


class Metric(NamedTuple):
    """A figure of a run by which targets are ranked."""

    of: Callable[[RunResult], float]
    higher_is_better: bool = False


THROUGHPUT: Final = Metric(lambda run: run.summary.throughput, higher_is_better=True)
MEAN_LATENCY: Final = Metric(lambda run: run.summary.mean_ms)
AFFECTED_SHARE: Final = Metric(affected_share)
LONGEST_WAIT: Final = Metric(longest_wait_ms)


class Doubt(Enum):
    """Why two points cannot be told apart, in the words of a report. A report names the first that applies."""

    MISSING_CALLS = "too close to call without longer runs (some calls have no samples)"
    BUSY = "too close to call from one run on a busy machine"
    SINGLE_RUN = "too close to call without repetitions"
    NOISE = "too close to call within the noise of the repetitions"
    SMALL = "too close to call"


def mean_of(point: PointView, metric: Metric) -> float:
    """Return the figure that tables print for the metric; 0 without measurements."""
    figure = point.figure(metric.of)
    return figure.mean if figure else 0.0


def find_doubt(one: PointView, other: PointView, metric: Metric, *, paired: bool = True) -> Doubt | None:
    """Return None if the point with the better figure leads. Repetitions are ``paired`` if they were interleaved."""
    if metric == MEAN_LATENCY and (one.lacks_calls or other.lacks_calls):
        return Doubt.MISSING_CALLS
    low, high = sorted(mean_of(point, metric) for point in (one, other))
    if is_tie(low, high):
        return Doubt.SMALL
    if min(len(one.usable), len(other.usable)) > 1:
        return None if _repetitions_differ(one, other, metric, paired=paired) else Doubt.NOISE
    if not one.simulated and high - low <= SINGLE_RUN_TIE_SHARE * high:
        return Doubt.SINGLE_RUN
    if not _excludes(unpaired_difference(_samples(one, metric), _samples(other, metric)), 0):
        return Doubt.SINGLE_RUN
    if (one.on_busy_machine or other.on_busy_machine) and not _network_explains(one, other):
        return Doubt.BUSY
    return None


def is_tie(one: float, other: float) -> bool:
    """Return True if two figures are too close to call, however precise they are."""
    return abs(one - other) <= TIE_SHARE * max(one, other)


def _network_explains(one: PointView, other: PointView) -> bool:
    """Return True if the slower point's operations wait for more of the network's delays.

    Other programs delay some operations much, and others hardly at all. A round trip delays them all. So it shows in
    the *floor*, the latency of the fastest operations of each kind in each region.
    """
    faster, slower = sorted((one, other), key=lambda point: mean_of(point, MEAN_LATENCY))
    network = slower.usable[0].network
    if network is None or network.shaper == "none" or all(link.declared_ms < FLOOR_GAP_MS for link in network.links):
        return False
    low_ms, high_ms = (mean_of(point, Metric(latency_floor_ms)) for point in (faster, slower))
    return high_ms - low_ms >= max(FLOOR_GAP_MS, FLOOR_GAP_SHARE * high_ms)


def _repetitions_differ(one: PointView, other: PointView, metric: Metric, *, paired: bool) -> bool:
    own, others = ({run.repetition: metric.of(run) for run in point.usable} for point in (one, other))
    common = sorted(own.keys() & others.keys()) if paired else []
    if metric not in {THROUGHPUT, MEAN_LATENCY}:  # a fault may have no effect at all, which leaves no ratio
        if len(common) > 1:
            return _excludes(estimate([own[repetition] - others[repetition] for repetition in common]), 0)
        return _excludes(unpaired_difference([*own.values()], [*others.values()]), 0)
    # These are the intervals that the tables print.
    if len(common) < 2:
        return _excludes(unpaired_ratio([*own.values()], [*others.values()]), 1)
    ratio = paired_ratio(one, other, metric.of)
    is_exact = ratio is not None and ratio.low is None  # a simulation that no seed changes
    return is_exact or _excludes(ratio, 1)


def _samples(point: PointView, metric: Metric) -> list[float]:
    """Return independent values whose mean is the point's figure; none if only repetitions could give them."""
    if len(point.usable) > 1:
        return [metric.of(run) for run in point.usable]
    [run] = point.usable
    if metric == THROUGHPUT:  # that of real processes follows the machine's speed, which differs between runs
        return throughput_blocks(run) if point.simulated else []
    if metric == MEAN_LATENCY and not _mirrors_real_throughput(run):
        return latency_blocks(run)
    return []  # a fault happens once in a run, and its effect depends on random timeouts


def _mirrors_real_throughput(run: RunResult) -> bool:
    """Return True for a closed loop that waits only for the machine: its latency is the inverse of its throughput."""
    return not (run.deployment.simulated or run.deployment.topology or run.call_shares or run.summary.offered)


def _excludes(interval: Estimate | None, tie: float) -> bool:
    if interval is None or interval.low is None or interval.high is None:
        return False
    return not interval.low <= tie <= interval.high
