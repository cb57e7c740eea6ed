"""Finds amounts that contradict the other numbers of their row: in another unit, or taken from another row."""

from __future__ import annotations

from typing import Final

import numpy as np

from synod.datasets.detection.amounts import OUTER_SHARE, TENFOLD, Amounts, Fit, are_distinct_integers
from synod.datasets.detection.attribution import attribute
from synod.datasets.detection.discrepancies import (
    CLEAR_SCORE,
    CLEAR_SHARE_MAX,
    DOUBTFUL_SCORE,
    POWER_LAW,
    STEEP,
    score_discrepancies,
)
from synod.datasets.detection.outliers import CODE_DIGITS_MIN
from synod.datasets.detection.table import Bits, Floats

CLEAR_EVIDENCE: Final = 0.5
DOUBTFUL_EVIDENCE: Final = 0.15
"""A suspect with the first share of its row's evidence keeps its score. With the second it is still flagged."""

CLUSTER_MARGIN_MAX: Final = 0.2
"""The errors of one factor form a narrow cluster. A margin below the factor makes all of them clear."""
LOOSE_SHARE_MAX: Final = 0.07
"""If more residuals of a loose fit are clear, the column mixes two kinds of number, such as old and new ids."""
POWERS_SHARE_MIN: Final = 0.8
"""Any number of clear residuals are errors if this share of them are powers of ten, as in a batch in cents."""
SUBGROUP_ROWS_MIN: Final = 20
MINORITY_SHARE_MIN: Final = 0.15
"""So many residuals are one-sided if less than this share of them have the rarer sign."""
SKEW_DEVIATIONS: Final = 2.5
"""A band of residuals is one-sided if it exceeds its mirror image by this many standard deviations."""

EXACT_SHARE: Final = 0.75
"""The shares of distinct numbers in a key, and of exact predictions in a column that its row determines."""
TIME_SHARE: Final = 0.98
MINUTES_MIN: Final = 12
"""A column holds times such as 2359 if this share of its numbers are valid ones, with so many different minutes."""


def score_amounts(amounts: Amounts) -> tuple[Floats, Bits]:
    """Return each cell's score, and whether it may have caused an unusual residual, as (rows, columns)."""
    scores, is_unusual = np.zeros(amounts.logs.shape), np.zeros(amounts.logs.shape, dtype=bool)
    related = amounts.related
    for k, fit in amounts.fits.items():
        if _may_be_codes(amounts, k) or _are_times_of_day(amounts.numbers[:, k]):
            continue
        is_unusual[:, k] = np.abs(fit.residuals) > fit.ordinary
        if not _may_be_keys(amounts, k):
            scores[:, k] = _score_column(amounts, k)
        if scores[:, k].any():  # in a column with errors, an amount that could not be checked is not cleared
            is_unusual[:, k] |= np.isnan(fit.predicted) & ~np.isnan(amounts.numbers[:, k])
    is_suspect, is_clear = np.asarray(scores.any(axis=1)), scores >= CLEAR_SCORE
    if is_suspect.any():
        shares = attribute(amounts, is_suspect, related)
        limits = np.interp(shares, [0, DOUBTFUL_EVIDENCE, CLEAR_EVIDENCE], [0, DOUBTFUL_SCORE, CLEAR_SCORE])
        scores[is_suspect] = np.minimum(scores[is_suspect], limits)
    # A row may have two errors, so a clear residual stays unusual even if another cell is blamed for it.
    return scores, is_clear | is_unusual & ((scores >= DOUBTFUL_SCORE) @ related == 0)


def _score_column(amounts: Amounts, k: int) -> Floats:
    """Score a column's residuals against those of the smallest errors that stand out in it.

    Only a close fit shows an amount from another row. A loose one still shows a factor of 10, 100 or 1,000.
    """
    fit, logs, sample = amounts.fits[k], amounts.logs[:, k], amounts.sample
    sizes = np.abs(fit.residuals)
    yardsticks = [(sizes, amounts.shuffled_residuals(k), POWER_LAW)]
    scalable = np.where(logs == 0, np.nan, sizes)  # no factor gives 0
    unscaled = fit.residuals[sample] - min(fit.ordinary, CLUSTER_MARGIN_MAX)
    yardsticks += [(scalable, unscaled + decades * TENFOLD, POWER_LAW) for decades in (1, 2, 3)]
    yardsticks += [(scalable, unscaled + decades * TENFOLD, STEEP) for decades in (2, 3)]
    for discrepancies, of_errors, tail in yardsticks:
        scores = score_discrepancies(discrepancies, np.abs(of_errors), tail=tail, ordinary=fit.ordinary)
        is_clear = scores >= CLEAR_SCORE
        if not is_clear.any() or _is_subgroup(fit, is_clear):
            continue
        scores[_find_skewed_tail(fit, sizes[is_clear].min())] = 0
        if not (is_clear := scores >= CLEAR_SCORE).any():
            continue
        if is_clear[~np.isnan(sizes)].mean() <= (CLEAR_SHARE_MAX if fit.is_close else LOOSE_SHARE_MAX):
            # Powers of ten are no sign that smaller residuals are amounts from other rows.
            are_powers = discrepancies is sizes and fit.is_power_of_ten[is_clear].mean() > 0.5
            return scores * (is_clear | fit.is_power_of_ten) if are_powers else scores
        if fit.is_close and fit.is_power_of_ten[is_clear].mean() >= POWERS_SHARE_MIN:
            return np.asarray(scores * fit.is_power_of_ten)
    return np.zeros(len(logs))


def _is_subgroup(fit: Fit, is_clear: Bits) -> bool:
    """Return True if the clear residuals seem to be of rows with another relation, such as loans that were paid early.

    Amounts from other rows miss in both directions, and those in another unit miss by a power of ten.
    """
    others = fit.residuals[is_clear & ~fit.is_power_of_ten]
    if len(others) < max(SUBGROUP_ROWS_MIN, is_clear.sum() / 2):
        return False
    return bool(min(np.mean(others > 0), np.mean(others < 0)) < MINORITY_SHARE_MIN)


def _find_skewed_tail(fit: Fit, clear: float) -> Bits:
    """Return the cells in a tail that the correct residuals have on one side only, as acceptance rates have.

    Amounts from other rows fill both sides alike. Those in another unit fill one side, but stand apart from the rest.
    So the tail goes on for as long as each doubling of the residual is one-sided, and has a full band below it.
    """
    others, is_tail = np.where(fit.is_power_of_ten, np.nan, fit.residuals), np.zeros(len(fit.residuals), dtype=bool)
    for side in (others, -others):
        end = clear
        while True:
            mirrored, _, below, within = np.histogram(side, [-2 * end, -end, end / 2, end, 2 * end])[0]
            if within - mirrored <= SKEW_DEVIATIONS * np.sqrt(within + mirrored) or 2 * below < within:
                break
            end *= 2
            is_tail |= (side > 0) & (side < end)
    return is_tail


def _may_be_keys(amounts: Amounts, k: int) -> bool:
    """Return True for integers that all differ, and that no other column predicts. Their size may mean nothing."""
    return not len(amounts.fits[k].model.predictors) and are_distinct_integers(amounts.numbers[:, k])


def _may_be_codes(amounts: Amounts, k: int) -> bool:
    """Return True for integers that look like postcodes or district numbers, unless the row predicts them."""
    fit, cells = amounts.fits[k], amounts.numbers[:, k]
    low, high = np.nanquantile(cells, [OUTER_SHARE, 1 - OUTER_SHARE])
    inner = np.unique(cells[(cells >= low) & (cells <= high)])
    if (inner % 1).any():
        return False
    misses = np.abs(fit.residuals) * np.hypot(cells, amounts.units[k])
    is_exact = np.mean(misses[~np.isnan(misses)] <= 0.5) >= EXACT_SHARE
    if _have_code_width(cells[~np.isnan(cells)]):
        copies = (amounts.numbers[:, fit.model.predictors] == cells[:, None]).sum(axis=0)
        # A delivery postcode that mostly equals the home postcode is predicted exactly too.
        return not is_exact or bool((2 * copies > np.count_nonzero(~np.isnan(misses))).any())
    return bool(2 * len(inner) > high - low) and not (is_exact or fit.is_close)


def _are_times_of_day(cells: Floats) -> bool:
    """Return True for times that are written as integers. They start again at midnight, so their size misleads."""
    hours, minutes = np.divmod(cells[~np.isnan(cells)], 100)
    is_time = (hours >= 0) & (hours <= 24) & (minutes < 60) & (minutes % 1 == 0)
    if is_time.mean() < TIME_SHARE:
        return False
    # Amounts below 60, or years, are valid times too, but lie within an hour or two.
    first, last = np.quantile(hours, [0.25, 0.75])
    return bool(last - first > 1 and len(np.unique(minutes[is_time])) >= MINUTES_MIN)


def _have_code_width(cells: Floats) -> bool:
    """Return True for positive integers that all have the same number of digits, and at least those of a postcode."""
    if cells.min() <= 0 or (cells % 1).any():
        return False
    return len(str(int(cells.min()))) == len(str(int(cells.max()))) >= CODE_DIGITS_MIN
