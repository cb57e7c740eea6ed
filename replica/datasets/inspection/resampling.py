"""How sure a score is, when symbols depend on each other and somebody looks again and again.

Symbols of a record are no independent observations: records are. So what is summed is summed in buckets of whole
records, and the interval of any score of such sums comes from leaving out one bucket after the other (the jackknife of
Quenouille and Tukey, with groups deleted). It holds for every smooth score, whatever the dependence within a record.

An inspection that ends as soon as an interval is narrow looks at it several times, and each look is a chance to be
wrong. How many there can be is known beforehand, and each gets its share of the permitted error (Bonferroni), so that
with the stated confidence *all* intervals of a score hold, the last one whichever look that was.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

import numpy as np
from scipy import special, stats

from replica.datasets.inspection.records import Array

BUCKETS: Final = 64
"""Parts that records are summed in: enough to know how much they differ, few enough to hold a sum a pair of each."""

RECORDS_MIN: Final = 30
"""Of fewer records with a label, or without it, no interval is told: it is everything that is possible."""


@dataclass(frozen=True, slots=True)
class AnalysisSchedule:
    """After how many blocks the scores are looked at, and how sure each look has to be."""

    after: tuple[int, ...]
    confidence: float

    @classmethod
    def doubling(cls, blocks: int, first: int, confidence: float) -> AnalysisSchedule:
        """After ``first`` blocks, twice as many, and so on until all."""
        after = []
        count = first
        while count < blocks:
            after.append(count)
            count *= 2
        return cls((*after, blocks), confidence)

    @property
    def error(self) -> float:
        """How often an interval of one look may be wrong."""
        return (1 - self.confidence) / len(self.after)


def bucket_edges(lengths: Array, buckets: int = BUCKETS) -> Array:
    """Where the rows of each bucket begin, and where the last ones end: whole records, as evenly as they go."""
    records = np.arange(buckets + 1) * len(lengths) // buckets
    borders: Array = np.concatenate([[0], np.cumsum(lengths)])[records]
    return borders


def without_each(sums: Array) -> Array:
    """The sum over all buckets but one, for each that holds anything."""
    rest: Array = sums.sum(axis=0) - sums
    return rest


@dataclass(frozen=True, slots=True)
class Estimate:
    """Scores with what is known about them: ``error`` is the standard error, and ``freedom`` how well that is known."""

    score: Array
    error: Array
    bias: Array
    freedom: int

    def reach(self, error_allowed: float) -> float:
        """How many standard errors an interval reaches to either side that is wrong so often."""
        return float(special.stdtrit(self.freedom, 1 - error_allowed / 2))

    def half(self, error_allowed: float) -> Array:
        """The same as half the width of the interval."""
        return self.reach(error_allowed) * self.error

    def chance(self, of: float = 0.0) -> Array:
        """How probable a score this far from a value, on either side, would be if that were the truth."""
        with np.errstate(divide="ignore", invalid="ignore"):
            distance = np.abs(self.score - of) / self.error
        # No difference and no error: nothing speaks against that value.
        distance = np.where(np.isnan(distance), 0.0, distance)
        chance: Array = 2 * special.stdtr(self.freedom, -distance)
        return chance


def jackknife(score: Callable[..., Array], filled: Array, *sums: Array) -> Estimate:
    """The score of the whole sums, and how much it moves when a bucket is left out.

    Args:
        score: of sums, with any dimensions before those of a score.
        filled: which buckets hold anything.
        sums: arrays whose first dimension is the buckets.
    """
    count = int(filled.sum())
    whole = score(*(each.sum(axis=0) for each in sums))
    if count < 2:
        return Estimate(whole, np.full(whole.shape, np.inf), np.zeros(whole.shape), 1)
    parts = score(*(without_each(each[filled]) for each in sums))
    mean = parts.mean(axis=0)
    error = np.sqrt((count - 1) / count * ((parts - mean) ** 2).sum(axis=0))
    return Estimate(whole, error, (count - 1) * (mean - whole), count - 1)


def discoveries(chances: Array, rate: float) -> Array:
    """Which of many findings to believe, so that of those no more than ``rate`` are false on average.

    That of Benjamini and Yekutieli (2001), which holds however scores depend on each other: those of one network do.
    """
    found = np.zeros(chances.shape, np.bool_)
    known = ~np.isnan(chances)
    if known.any():
        found[known] = stats.false_discovery_control(np.clip(chances[known], 0, 1), method="by") <= rate
    return found


def too_rare_to_wait_for(records: Array, read: int, all_: int, error: float) -> Array:
    """Of what was seen in so few records that all of them will hardly have `RECORDS_MIN`: waiting for it is in vain.

    How many there may be is the upper bound of Poisson's distribution for how many there were.
    """
    most: Array = special.chdtri(2 * (records + 1), error) / 2
    found: Array = (records < RECORDS_MIN) & (most * all_ / read < RECORDS_MIN)
    return found
