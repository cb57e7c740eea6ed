"""Confidence intervals for the ratio of two targets' means, when several targets are compared at once.

Interleaved repetitions are a randomized block design, so noise that slows a whole repetition cancels. Errors are on the
log scale, by the delta method. An interval is the wider of two t intervals:

- the pair's own, which assumes nothing about the noise of other targets;
- one with Bonferroni's correction, from the residual variance of all targets. Pooling keeps the correction affordable:
  five targets with three repetitions have eight degrees of freedom, and a pair has two.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from itertools import combinations
from statistics import fmean, median
from typing import Final, TypeAlias

from bench.results.estimates import Estimate, t_quantile, unpaired_ratio, unpaired_ratio_of_means

Sample: TypeAlias = Mapping[int, float]
"""A target's figures, by repetition."""

OUTLYING_VARIANCE: Final = 25
"""A third target is not pooled if its variance is this many times the median. It would hide all other differences."""


def adjusted_confidence(confidence: float, comparisons: int) -> float:
    """Return the level that each of several intervals needs, for all of them to hold with ``confidence``."""
    return 1 - (1 - confidence) / comparisons


def simultaneous_ratio(
    one: Sample, other: Sample, rest: Sequence[Sample], *, confidence: float, comparisons: int
) -> Estimate:
    """Return the ratio of two means. Each needs two or more positive figures; ``rest`` are the other targets.

    Samples whose repetitions differ get Welch's interval. With none in common, the means are geometric, as in the
    table that compares two directories.
    """
    level, common = adjusted_confidence(confidence, comparisons), sorted(one.keys() & other.keys())
    if not (count := len(common)):
        unpaired = unpaired_ratio([*one.values()], [*other.values()], level)
        assert unpaired is not None
        return unpaired
    if one.keys() != other.keys():
        return unpaired_ratio_of_means([*one.values()], [*other.values()], level)
    pair = [_deviations(sample, common) for sample in (one, other)]
    thirds = [_deviations(sample, common) for sample in rest if all(map(sample.get, common))]
    variance_max = OUTLYING_VARIANCE * median(map(_variance, pair + thirds))
    pooled = pair + [deviations for deviations in thirds if _variance(deviations) <= variance_max]
    factor = math.exp(max(_half_width(pair, confidence), _half_width(pooled, level)))
    quotient = fmean(one.values()) / fmean(other.values())
    return Estimate(mean=quotient, low=quotient / factor, high=quotient * factor, count=count, confidence=confidence)


def _deviations(sample: Sample, repetitions: Sequence[int]) -> list[float]:
    mean = fmean(sample[repetition] for repetition in repetitions)
    return [sample[repetition] / mean - 1 for repetition in repetitions]


def _variance(deviations: Sequence[float]) -> float:
    return math.hypot(*deviations) ** 2 / (len(deviations) - 1)


def _half_width(targets: Sequence[Sequence[float]], confidence: float) -> float:
    """The mean variance of the pairs' differences is twice the residual mean square of a two-way ANOVA."""
    count = len(targets[0])
    variance = fmean(math.dist(*pair) ** 2 for pair in combinations(targets, 2)) / (count - 1)
    return t_quantile(confidence, (len(targets) - 1) * (count - 1)) * math.sqrt(variance / count)
