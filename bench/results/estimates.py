"""Means and ratios over repetitions, with their confidence intervals."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from functools import lru_cache
from statistics import fmean, variance
from typing import Final

import msgspec

from bench.results.records import RunResult, Scalar

CONFIDENCE: Final = 0.95
"""Confidence level of all reported intervals."""

_LOG_HALF_WIDTH_MAX: Final = 20
"""A wider interval is unbounded. One degree of freedom at a level that is corrected for many targets would overflow."""


class Estimate(msgspec.Struct, frozen=True, kw_only=True):
    """A mean over repetitions. ``low`` and ``high`` are None with fewer than two repetitions."""

    mean: float
    low: float | None
    high: float | None
    count: int
    confidence: float = CONFIDENCE


def estimate(values: Sequence[float], confidence: float = CONFIDENCE) -> Estimate | None:
    """Return the mean with its Student's t interval, or None if there are no values."""
    if not values:
        return None
    mean = math.fsum(values) / len(values)
    if len(values) < 2:
        return Estimate(mean=mean, low=None, high=None, count=len(values), confidence=confidence)
    half = _half_width(values, mean, confidence)
    return Estimate(mean=mean, low=mean - half, high=mean + half, count=len(values), confidence=confidence)


def ratio(pairs: Sequence[tuple[float, float]], confidence: float = CONFIDENCE) -> Estimate | None:
    """Return the geometric mean of first / second over paired runs, with a t interval on the logarithms.

    Returns None if no pair has two positive values.
    """
    logarithms = [math.log(one / other) for one, other in pairs if one > 0 and other > 0]
    return _exponentiate(estimate(logarithms, confidence))


def unpaired_ratio(
    numerators: Sequence[float], denominators: Sequence[float], confidence: float = CONFIDENCE
) -> Estimate | None:
    """Return the ratio of two geometric means, with Welch's interval if each side has at least two values."""
    above = [math.log(value) for value in numerators if value > 0]
    below = [math.log(value) for value in denominators if value > 0]
    return _exponentiate(unpaired_difference(above, below, confidence))


def unpaired_difference(
    one: Sequence[float], other: Sequence[float], confidence: float = CONFIDENCE
) -> Estimate | None:
    """Return the first mean less the second, with Welch's interval if each side has at least two values."""
    if not one or not other:
        return None
    difference, count = fmean(one) - fmean(other), min(len(one), len(other))
    if count < 2:
        return Estimate(mean=difference, low=None, high=None, count=count, confidence=confidence)
    first, second = variance(one) / len(one), variance(other) / len(other)
    half = 0.0
    if first + second:
        freedom = (first + second) ** 2 / (first**2 / (len(one) - 1) + second**2 / (len(other) - 1))
        half = t_quantile(confidence, freedom) * math.sqrt(first + second)
    return Estimate(mean=difference, low=difference - half, high=difference + half, count=count, confidence=confidence)


def _exponentiate(result: Estimate | None) -> Estimate | None:
    if result is None:
        return None
    return Estimate(
        mean=math.exp(result.mean),
        low=None if result.low is None else math.exp(result.low),
        high=None if result.high is None else math.exp(result.high),
        count=result.count,
        confidence=result.confidence,
    )


def ratio_of_means(pairs: Sequence[tuple[float, float]], confidence: float = CONFIDENCE) -> Estimate | None:
    """Return the mean of the first values over the mean of the second, or None unless both are positive.

    Unlike `ratio`, this is the quotient of the two means that a table prints. Its interval is a t interval on the
    logarithm, by the delta method, so that noise which meets both runs of a pair cancels.
    """
    above, below = math.fsum(one for one, _ in pairs), math.fsum(other for _, other in pairs)
    if above <= 0 or below <= 0:
        return None
    count, quotient = len(pairs), above / below
    if count < 2:
        return Estimate(mean=quotient, low=None, high=None, count=count, confidence=confidence)
    residuals = [count * (one / above - other / below) for one, other in pairs]
    factor = math.exp(_half_width(residuals, 0.0, confidence))
    return Estimate(mean=quotient, low=quotient / factor, high=quotient * factor, count=count, confidence=confidence)


def unpaired_ratio_of_means(
    numerators: Sequence[float], denominators: Sequence[float], confidence: float = CONFIDENCE
) -> Estimate:
    """Return the quotient of two positive means, with Welch's interval on its logarithm, by the delta method."""
    above, below = fmean(numerators), fmean(denominators)
    error = unpaired_difference(
        [value / above for value in numerators], [value / below for value in denominators], confidence
    )
    assert error is not None
    quotient = above / below
    if error.high is None:
        return msgspec.structs.replace(error, mean=quotient)
    factor = math.exp(error.high) if error.high < _LOG_HALF_WIDTH_MAX else math.inf
    return msgspec.structs.replace(error, mean=quotient, low=quotient / factor, high=quotient * factor)


@lru_cache(maxsize=256)
def t_quantile(confidence: float, degrees_of_freedom: float) -> float:
    """Return the critical value of Student's t distribution for a two-sided interval."""
    from scipy.special import stdtrit  # slow to import, and scipy.stats takes a second more

    return float(stdtrit(degrees_of_freedom, (1 + confidence) / 2))


def _half_width(values: Sequence[float], mean: float, confidence: float) -> float:
    deviation = math.sqrt(math.fsum((value - mean) ** 2 for value in values) / (len(values) - 1))
    return t_quantile(confidence, len(values) - 1) * deviation / math.sqrt(len(values))


def points_of(runs: Iterable[RunResult]) -> dict[tuple[str, str, Scalar], list[RunResult]]:
    """Group runs by experiment, label and axis value, so that each group holds the repetitions of a point."""
    result: dict[tuple[str, str, Scalar], list[RunResult]] = {}
    for run in runs:
        result.setdefault((run.experiment, run.deployment.label, run.point.value), []).append(run)
    return result
