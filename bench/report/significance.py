"""Decides whether one point is better than another, equal to it, or undecided. Every such claim comes from here.

Both a lead and an equality need a confidence interval over repetitions. One run shows neither, because nothing within
it reveals what shifted all of it, such as a busy machine or the outcome of an election.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from enum import Enum
from functools import partial
from typing import Final, Literal, NamedTuple

from bench.report.impacts import affected_share, longest_wait_ms
from bench.report.views import PointView
from bench.results import Estimate, RunResult, estimate
from bench.results.contrasts import Sample, adjusted_confidence, simultaneous_ratio
from bench.results.estimates import CONFIDENCE, unpaired_difference
from bench.results.sittings import shared_blocks

TIE_SHARE: Final = 0.05
"""The equivalence margin: a smaller difference is no lead, however precise it is."""

EQUIVALENCE_CONFIDENCE: Final = 2 * CONFIDENCE - 1
"""An interval at this level lies within the margin if two one-sided tests pass at `CONFIDENCE` (TOST)."""


class Metric(NamedTuple):
    """A figure of a run by which targets are ranked."""

    of: Callable[[RunResult], float]
    higher_is_better: bool = False


THROUGHPUT: Final = Metric(lambda run: run.summary.throughput, higher_is_better=True)
MEAN_LATENCY: Final = Metric(lambda run: run.summary.mean_ms)
AFFECTED_SHARE: Final = Metric(affected_share)
LONGEST_WAIT: Final = Metric(longest_wait_ms)

# These need runs with clients both in a lost region and elsewhere; see `bench.report.impacts.lost_regions`.
SURVIVING_SHARE: Final = Metric(partial(affected_share, clients="surviving"))
SURVIVING_WAIT: Final = Metric(partial(longest_wait_ms, clients="surviving"))
LOST_SHARE: Final = Metric(partial(affected_share, clients="lost"))
LOST_WAIT: Final = Metric(partial(longest_wait_ms, clients="lost"))

WAIT_OF_SHARE: Final = {AFFECTED_SHARE: LONGEST_WAIT, SURVIVING_SHARE: SURVIVING_WAIT, LOST_SHARE: LOST_WAIT}
"""For each share of the load, the longest wait of the same clients."""


class Doubt(Enum):
    """Why neither of two points leads, in the words of a report. A report names the first that applies."""

    MISSING_CALLS = "undecided without longer runs (some calls have no samples)"
    CLIENT_BOUND = "undecided, because the load generator was the limit"
    FAILED_OPERATIONS = "undecided, because operations failed"
    SKIPPED_KNEE = "undecided without more rates near the knee"
    OTHER_SITTING = "undecided without more repetitions (they never ran side by side)"
    SINGLE_RUN = "undecided without repetitions"
    NOISE = "undecided within the noise of the repetitions"
    EQUAL = f"equal within {TIE_SHARE:.0%}"


class Contrast(NamedTuple):
    """What the data show about one point relative to another."""

    outcome: Literal["better", "worse", "equal", "undecided"]
    doubt: Doubt | None
    """None if one of them leads."""
    ratio: Estimate | None = None
    """The first over the second, with the interval behind the outcome. None if there is no such interval."""
    is_as_good: bool = False
    """True if the first is shown to be at most `TIE_SHARE` worse (non-inferiority)."""


def mean_of(point: PointView, metric: Metric) -> float:
    """Return the figure that tables print for the metric; 0 without measurements."""
    values = [metric.of(run) for run in point.usable]
    return math.fsum(values) / max(1, len(values))


def is_tie(one: float, other: float) -> bool:
    """Return True if two figures differ too little for a lead, however precise they are."""
    return abs(one - other) <= TIE_SHARE * max(one, other)


def find_doubt(one: PointView, other: PointView, metric: Metric, *, among: Sequence[PointView] = ()) -> Doubt | None:
    """Return None if the point with the better figure leads."""
    return contrast(one, other, metric, among=among).doubt


def contrast(
    one: PointView, other: PointView, metric: Metric, *, among: Sequence[PointView] = (), paired: bool = True
) -> Contrast:
    """Compare two points, allowing for all comparisons ``among`` the points that are ranked with them.

    Repetitions are ``paired`` if they were interleaved.
    """
    if metric == MEAN_LATENCY and (one.lacks_calls or other.lacks_calls):
        return Contrast("undecided", Doubt.MISSING_CALLS)
    runs = shared_blocks(one.usable, other.usable) if paired else (one.usable, other.usable)
    if one.usable and other.usable and not runs[0]:
        return Contrast("undecided", Doubt.OTHER_SITTING)
    own, others = _sample(runs[0], metric), _sample(runs[1], metric)
    if min(len(own), len(others)) < 2:
        return Contrast("undecided", Doubt.SINGLE_RUN)
    if not paired:
        others = {-1 - repetition: value for repetition, value in others.items()}
    rest = [_sample(point.usable, metric) for point in among if point is not one and point is not other]
    result = _contrast_samples(own, others, rest, higher_is_better=metric.higher_is_better)
    # A client-bound target is at least as fast as measured, so it can only win.
    not_ahead = {"better": [other], "worse": [one]}.get(result.outcome, [one, other])
    if metric in {THROUGHPUT, MEAN_LATENCY} and any(point.harness_limited for point in not_ahead):
        return Contrast("undecided", Doubt.CLIENT_BOUND)
    return result


def _sample(runs: Sequence[RunResult], metric: Metric) -> Sample:
    return {run.repetition: metric.of(run) for run in runs}


def _contrast_samples(own: Sample, others: Sample, rest: Sequence[Sample], *, higher_is_better: bool) -> Contrast:
    figures, pairs = [*own.values(), *others.values()], math.comb(len(rest) + 2, 2)
    if not any(figures):
        return Contrast("equal", Doubt.EQUAL, is_as_good=True)
    if all(figures):
        ratio = simultaneous_ratio(own, others, rest, confidence=CONFIDENCE, comparisons=pairs)
        side = 0 if is_tie(ratio.mean, 1) else _side(ratio, 1)
    else:  # a fault may have no effect at all, which leaves no ratio
        ratio, side = None, _side(_difference(own, others, adjusted_confidence(CONFIDENCE, pairs)), 0)
    if side:
        is_better = (side > 0) == higher_is_better
        return Contrast("better" if is_better else "worse", None, ratio, is_as_good=is_better)
    if ratio is None:
        return Contrast("undecided", Doubt.NOISE)
    # Each target but the best can be called as good by mistake, and only by passing its test against the best.
    bounds = simultaneous_ratio(own, others, rest, confidence=EQUIVALENCE_CONFIDENCE, comparisons=len(rest) + 1)
    is_not_lower, is_not_higher = _side(bounds, 1 / (1 + TIE_SHARE)) > 0, _side(bounds, 1 + TIE_SHARE) < 0
    if is_not_lower and is_not_higher:
        return Contrast("equal", Doubt.EQUAL, bounds, is_as_good=True)
    return Contrast("undecided", Doubt.NOISE, ratio, is_as_good=is_not_lower if higher_is_better else is_not_higher)


def _difference(own: Sample, others: Sample, confidence: float) -> Estimate | None:
    if own.keys() == others.keys():
        return estimate([own[repetition] - others[repetition] for repetition in own], confidence)
    return unpaired_difference([*own.values()], [*others.values()], confidence)


def _side(interval: Estimate | None, value: float) -> int:
    """Return 1 if all of the interval lies above the value, -1 if below, and otherwise 0."""
    if interval is None or interval.low is None or interval.high is None:
        return 0
    return (interval.low > value) - (interval.high < value)
