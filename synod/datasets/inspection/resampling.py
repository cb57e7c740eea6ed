"""Confidence intervals and multiple-testing corrections for inspection scores.

Records are independent, but the symbols within one are not. Statistics are therefore summed in buckets of whole
records, and intervals come from the delete-a-group jackknife (Quenouille, Tukey). This is valid for any smooth score,
whatever the dependence within a record.

Early stopping examines an interval several times. The number of interim analyses is known in advance, and the error
rate is split among them (Bonferroni), so that *all* intervals of a score hold jointly at the stated confidence,
whichever is the last.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import numpy as np
from scipy import special, stats

from synod.datasets.inspection.records import Array

BUCKETS: Final = 64
"""Jackknife groups: enough to estimate the variance, few enough to keep a sum per unit and hypothesis in each."""

RECORDS_MIN: Final = 30
"""With fewer positive or negative records, the interval is the score's whole range."""


@dataclass(frozen=True, slots=True)
class AnalysisSchedule:
    """The block counts after which scores are computed, and the overall confidence level."""

    block_counts: tuple[int, ...]
    confidence: float

    @classmethod
    def doubling(cls, blocks: int, first: int, confidence: float) -> AnalysisSchedule:
        """Schedule analyses after ``first`` blocks, at every doubling, and at the end."""
        block_counts = []
        count = first
        while count < blocks:
            block_counts.append(count)
            count *= 2
        return cls((*block_counts, blocks), confidence)

    @property
    def error(self) -> float:
        """The significance level of one analysis."""
        return (1 - self.confidence) / len(self.block_counts)


def bucket_edges(lengths: Array, buckets: int = BUCKETS) -> Array:
    """Return the row offsets that split whole records evenly into buckets."""
    records = np.arange(buckets + 1) * len(lengths) // buckets
    borders: Array = np.concatenate([[0], np.cumsum(lengths)])[records]
    return borders


@dataclass(frozen=True, slots=True)
class Estimate:
    """Scores with their jackknife standard error and bias."""

    score: Array
    error: Array
    bias: Array
    degrees_of_freedom: int

    def critical_value(self, alpha: float) -> float:
        """Return the two-sided critical value of Student's t distribution."""
        return float(special.stdtrit(self.degrees_of_freedom, 1 - alpha / 2))

    def half_width(self, alpha: float) -> Array:
        """Return the half-width of the confidence interval."""
        return self.critical_value(alpha) * self.error

    def p_value(self) -> Array:
        """Return the two-sided p-value for the hypothesis that the true score is zero."""
        with np.errstate(divide="ignore", invalid="ignore"):
            distance = np.abs(self.score) / self.error
        # 0 / 0 is no evidence against the null hypothesis.
        distance = np.where(np.isnan(distance), 0.0, distance)
        p_value: Array = 2 * special.stdtr(self.degrees_of_freedom, -distance)
        return p_value


def jackknife(score: Callable[..., Array], filled: Array, *sums: Array) -> Estimate:
    """Estimate a score with its standard error and bias, by leaving out one bucket at a time.

    Args:
        score: A function of the sums that broadcasts over leading dimensions.
        filled: Boolean mask of the non-empty buckets.
        sums: Arrays whose first dimension is the buckets.
    """
    count = int(filled.sum())
    whole = score(*(each.sum(axis=0) for each in sums))
    if count < 2:
        return Estimate(whole, np.full(whole.shape, np.inf), np.zeros(whole.shape), 1)
    nonempty = (each[filled] for each in sums)
    parts = score(*(each.sum(axis=0) - each for each in nonempty))
    mean = parts.mean(axis=0)
    error = np.sqrt((count - 1) / count * ((parts - mean) ** 2).sum(axis=0))
    return Estimate(whole, error, (count - 1) * (mean - whole), count - 1)


def discoveries(p_values: Array, rate: float) -> Array:
    """Return which p-values are significant at a false discovery rate of ``rate``.

    Uses Benjamini and Yekutieli (2001), which is valid under any dependence, as between the scores of one network.
    """
    found = np.zeros(p_values.shape, np.bool_)
    known = ~np.isnan(p_values)
    if known.any():
        found[known] = stats.false_discovery_control(np.clip(p_values[known], 0, 1), method="by") <= rate
    return found


def too_rare_to_wait_for(records: Array, read: int, total: int, error: float) -> Array:
    """Return which labels are unlikely to reach `RECORDS_MIN` in the whole data, by a Poisson upper bound."""
    most: Array = special.chdtri(2 * (records + 1), error) / 2
    found: Array = (records < RECORDS_MIN) & (most * total / read < RECORDS_MIN)
    return found
