"""Decides which number of a row is wrong, when several contradict each other.

A wrong number also spoils the predictions that use it: if a total is wrong, its parts look wrong too. By Bayes' rule,
a number is the likelier error the more ordinary its row would be without it, and the likelier an error is to have its
value.
"""

from __future__ import annotations

from typing import Final

import numpy as np

from synod.datasets.detection.amounts import ROWS_MIN, Amounts, Fit
from synod.datasets.detection.table import Bits, Floats, Ints

TAIL_DEGREES: Final = 8.0
"""The degrees of freedom of the multivariate t distribution of ordinary rows."""
RIDGE: Final = 1e-3
"""Keeps the correlation matrix invertible, if one column is a function of others."""
POWER_LIKELIHOOD: Final = 0.04
"""That an error is a certain power of ten."""
ROUNDS: Final = 3


def attribute(amounts: Amounts, is_suspect: Bits, related: Floats) -> Floats:
    """Return the share of the evidence that each cell of the suspect rows has.

    ``related`` is 1 for each pair of columns of which one predicts the other, and on the diagonal.
    """
    rows, density = np.flatnonzero(is_suspect), _RowDensity(amounts.logs[amounts.sample], ~is_suspect[amounts.sample])
    evidence = np.full((len(rows), len(related)), -np.inf)
    misfit_before = _misfit(amounts, amounts.logs[rows])
    for k, fit in amounts.fits.items():
        candidates = np.flatnonzero(np.abs(fit.residuals[rows]) > fit.ordinary)
        corrected = amounts.logs[rows[candidates]]
        corrected[:, k] = fit.predicted[rows[candidates]]
        # The joint density is too coarse for a sum, so the regressions count too. They also clear a number whose
        # correction would make its row fit worse, such as a small part of a total that adds up.
        misfit = _misfit(amounts, corrected)
        found = density.log(corrected) - misfit + _log_error_likelihood(amounts.logs[:, k], fit, rows[candidates])
        evidence[candidates, k] = np.where(misfit < misfit_before[candidates], found, -np.inf)
    shares = _share_out(evidence, related)
    for _ in range(ROUNDS):  # errors cluster in columns, so those of a column's other rows are evidence too
        shares = _share_out(evidence + np.log(shares.sum(axis=0) - shares + 0.5), related)
    return shares


def _misfit(amounts: Amounts, logs: Floats) -> Floats:
    """Return each row's negative log-likelihood in all regressions, whose residuals have a t distribution."""
    return np.asarray(np.nansum(2 * np.log1p(amounts.residuals(logs) ** 2 / 3), axis=0))


def _share_out(evidence: Floats, related: Floats) -> Floats:
    """Return each cell's share among the cells of its row that predict it, or that it predicts."""
    odds = np.exp(evidence - evidence.max(axis=1, keepdims=True, initial=np.finfo(float).min))
    return np.asarray(odds / np.maximum(odds @ related, np.finfo(float).tiny))


def _log_error_likelihood(logs: Floats, fit: Fit, rows: Ints) -> Floats:
    """Return how likely an error has each row's value, within one spread: as another row's, or as a power of ten."""
    column = np.sort(logs[~np.isnan(logs)])
    low, high = np.quantile(column, [0.25, 0.75])
    width = max((high - low) / 4, fit.spread)
    near = np.searchsorted(column, logs[rows] + width) - np.searchsorted(column, logs[rows] - width)
    from_other_row = (near + 5) / len(column) * fit.spread / (2 * width)  # the 5 stand for any other error, as a typo
    return np.asarray(np.log(from_other_row + POWER_LIKELIHOOD * fit.is_power_of_ten[rows]))


class _RowDensity:
    """The joint distribution of the ordinary rows. A missing number counts as its column's median."""

    def __init__(self, rows: Floats, is_ordinary: Bits) -> None:
        self._medians = np.nanmedian(rows, axis=0)
        centred = np.nan_to_num((rows[is_ordinary] if is_ordinary.sum() >= ROWS_MIN else rows) - self._medians)
        scales = np.sqrt((centred**2).mean(axis=0))
        self._scales = np.where(scales > 0, scales, 1)
        standard = centred / self._scales
        self._precision = np.linalg.inv(standard.T @ standard / len(standard) + RIDGE * np.eye(len(scales)))

    def log(self, rows: Floats) -> Floats:
        """Return each row's log-density, up to a constant."""
        standard = np.nan_to_num(rows - self._medians) / self._scales
        squares = ((standard @ self._precision) * standard).sum(axis=1)
        return np.asarray(-(TAIL_DEGREES + rows.shape[1]) / 2 * np.log1p(squares / TAIL_DEGREES))
