"""The distance between two samples of values, and how large it can be by chance.

Both measures are the largest difference in the share of some values, so they lie between 0 and 1. For ordered values,
those are all below some threshold (the Kolmogorov-Smirnov distance). For categories, they are any set (the total
variation distance). ``level`` is the probability with which two samples of one distribution may exceed the noise.
"""

from __future__ import annotations

import math
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

CATEGORY_ROWS_MIN: Final = 10
"""Rarer values count as one category, or the noise would grow with their number."""


class Distance(NamedTuple):
    """A distance, and the bound on what chance explains."""

    value: float
    noise: float


def kolmogorov_smirnov(before: NDArray[Any], after: NDArray[Any], level: float) -> Distance:
    """Compare two sorted arrays. The noise is the test's critical value, which ties only make more cautious."""
    gap = max(
        np.abs(
            np.searchsorted(before, at, "right") / len(before) - np.searchsorted(after, at, "right") / len(after)
        ).max()
        for at in (before, after)
    )
    return Distance(float(gap), math.sqrt(math.log(2 / level) / 2 * (1 / len(before) + 1 / len(after))))


def total_variation(before: NDArray[np.int64], after: NDArray[np.int64], level: float) -> Distance:
    """Compare the counts of the same categories.

    The noise bounds the distance's expected value by the standard deviations of the shares, and its excess over that by
    McDiarmid's inequality.
    """
    is_rare = before + after < CATEGORY_ROWS_MIN
    before, after = (np.append(each[~is_rare], each[is_rare].sum()) for each in (before, after))
    spread, pooled = 1 / before.sum() + 1 / after.sum(), (before + after) / (before.sum() + after.sum())
    expected = np.sqrt(pooled * (1 - pooled) * spread).sum() / 2
    gap = np.abs(before / before.sum() - after / after.sum()).sum() / 2
    return Distance(float(gap), float(expected) + math.sqrt(math.log(1 / level) / 2 * spread))
