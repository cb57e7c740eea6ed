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
"""Values with fewer rows in both samples together are rare."""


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

    Rare categories are compared as one, and also each on its own, because many of them may have replaced each other.
    Those of a single row cannot be told from free text, whose values never repeat, so they always count as one.
    """
    totals = before + after
    is_rare = totals < CATEGORY_ROWS_MIN
    is_repeated = is_rare & (totals > 1)
    sizes = int(before.sum()), int(after.sum())
    if not is_repeated.any():
        return _pooled_gap(before, after, is_rare, sizes, level)
    level /= 4  # for the four bounds below
    pooled = _pooled_gap(before, after, is_rare, sizes, level)
    rest = _pooled_gap(before[~is_repeated], after[~is_repeated], is_rare[~is_repeated], sizes, level)
    candidates = [pooled]
    for only_replaced in (False, True):
        rare = _rare_gap(before[is_repeated], after[is_repeated], sizes, level, only_replaced=only_replaced)
        if rare.value > rare.noise:
            candidates.append(Distance(rest.value + rare.value, rest.noise + rare.noise))
    return max((each for each in candidates if each.value > each.noise), default=pooled)


def _pooled_gap(
    before: NDArray[np.int64],
    after: NDArray[np.int64],
    is_rare: NDArray[np.bool_],
    sizes: tuple[int, int],
    level: float,
) -> Distance:
    """Return what some categories add to the distance, with the rare ones as one.

    The noise bounds the expected value by the standard deviations of the shares, and the excess over that by
    McDiarmid's inequality.
    """
    before, after = (np.append(each[~is_rare], each[is_rare].sum()) for each in (before, after))
    spread, pooled = 1 / sizes[0] + 1 / sizes[1], (before + after) / sum(sizes)
    expected = np.sqrt(pooled * (1 - pooled) * spread).sum() / 2
    gap = np.abs(before / sizes[0] - after / sizes[1]).sum() / 2
    return Distance(float(gap), float(expected) + math.sqrt(math.log(1 / level) / 2 * spread))


def _rare_gap(
    before: NDArray[np.int64], after: NDArray[np.int64], sizes: tuple[int, int], level: float, *, only_replaced: bool
) -> Distance:
    """Return what rare categories add to the distance. ``only_replaced`` counts only those that one sample lacks.

    Chance alone gives them a large gap: it puts both rows of every second pair into one sample. So the gap is rescaled
    such that its expected value becomes 0, and a complete replacement keeps its share. If each row falls into a sample
    at random, a category's counts are binomial, and the noise is Chernoff's bound on the sum of their gaps.
    """
    old, new = np.indices((CATEGORY_ROWS_MIN, CATEGORY_ROWS_MIN))
    gaps = np.abs(old / sizes[0] - new / sizes[1]) / 2 * ((old * new == 0) | (not only_replaced))
    share = sizes[0] / sum(sizes)
    chances = np.vectorize(math.comb)(old + new, old) * share**old * (1 - share) ** new
    slopes = np.geomspace(0.1, 50, 100) / gaps.max()
    expected, cumulants = 0.0, np.zeros(len(slopes))
    for rows, categories in zip(*np.unique(before + after, return_counts=True), strict=True):
        own_gaps, own_chances = gaps[old + new == rows], chances[old + new == rows]
        expected += categories * (own_gaps @ own_chances)
        cumulants += categories * np.log(np.exp(np.outer(slopes, own_gaps)) @ own_chances)
    bound = ((cumulants + math.log(1 / level)) / slopes).min()
    mass = (before.sum() + after.sum()) / sum(sizes)
    if bound >= mass:  # even a complete replacement could be chance
        return Distance(0.0, 1.0)
    scale = mass / (mass - expected)
    gap = min((gaps[before, after].sum() - expected) * scale, (before.sum() / sizes[0] + after.sum() / sizes[1]) / 2)
    return Distance(float(gap), float((bound - expected) * scale))
