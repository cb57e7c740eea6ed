"""Finds totals that are an exact sum of other columns, plus one of a few fees that have no column.

A ride costs its fare, tip and tolls, and a surcharge of 0.80, 3.30 or 3.80. To a regression the surcharge is noise,
which hides every error of its size. But a correct *remainder*, the total less its parts, recurs in other rows.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

import numpy as np

from synod.datasets.detection.robust_regression import PREDICTORS_MAX, LinearModel
from synod.datasets.detection.table import Floats, Ints

DECIMALS: Final = 4
"""Remainders are rounded, because floats do not add up exactly."""
UNIT_FACTORS: Final = (1000, 0.001, 100, 0.01, 10, 0.1, 1)
"""The factors by which a total may have to be scaled to add up. A later one takes precedence."""
FEE_ROWS_MIN: Final = 3
FEE_SIZE_MAX: Final = 0.6
"""A remainder is a fee if so many rows have it, and it is at most this share of the median total.

A larger one that recurs may well be a repeated error.
"""
EXPLAINED_SHARE_MIN: Final = 0.85
CHANCE_SHARE_MAX: Final = 0.25
"""In a total, the first share of the rows have a fee, and at most the second would with another row's total."""


@dataclass(frozen=True, slots=True)
class TotalModel:
    """Predicts the column ``target`` as the sum or difference of others, plus the fee that fits it best."""

    target: int
    predictors: Ints
    signs: Floats
    fees: Floats
    """In ascending order."""

    def predict(self, matrix: Floats) -> Floats:
        """Return a prediction for each row, or NaN if one of its predictors is."""
        totals, parts = matrix[:, self.target], matrix[:, self.predictors] @ self.signs
        fees = self._nearest_fees(totals - parts)
        # A total of 138 on parts of 13 has the fee 0.80 and a misplaced decimal point, although 3.80 is nearer.
        for factor in UNIT_FACTORS:
            remainders = (totals * factor - parts).round(DECIMALS)
            fees = np.where(self._nearest_fees(remainders) == remainders, remainders, fees)
        return np.asarray(parts + fees)

    def _nearest_fees(self, remainders: Floats) -> Floats:
        return np.asarray(self.fees[np.searchsorted((self.fees[1:] + self.fees[:-1]) / 2, remainders)])

    def solve_for(self, part: int) -> TotalModel:
        """Return the same equation as a model of one of its parts."""
        is_part = self.predictors == part
        sign = self.signs[is_part][0]
        predictors, signs = np.where(is_part, self.target, self.predictors), np.where(is_part, 1, -self.signs) * sign
        return TotalModel(part, predictors, signs, np.sort(-sign * self.fees))


def fit_totals(matrix: Floats, regressions: Mapping[int, LinearModel]) -> dict[int, TotalModel]:
    """Return the models of the totals and of their parts, given each column's regression."""
    totals = {k: total for k, each in regressions.items() if (total := _fit_total(matrix, k, each))}
    return {part: each.solve_for(part) for each in totals.values() for part in each.predictors.tolist()} | totals


def _fit_total(matrix: Floats, target: int, regression: LinearModel) -> TotalModel | None:
    """Return the model of a total, or None. Its first parts are the predictors with a slope of about 1 or -1."""
    slopes = zip(regression.predictors.tolist(), np.round(regression.slopes).tolist(), strict=True)
    signs = {column: slope for column, slope in slopes if abs(slope) == 1}
    if not signs:
        return None
    remainders = matrix[:, target] - matrix[:, list(signs)] @ list(signs.values())
    while len(signs) < PREDICTORS_MAX and (part := _find_rare_part(matrix, remainders, {target, *signs})):
        column, signs[column] = part
        remainders = remainders - signs[column] * matrix[:, column]
    totals, remainders = matrix[~np.isnan(remainders), target], remainders[~np.isnan(remainders)]
    values, counts = np.unique(remainders.round(DECIMALS), return_counts=True)
    is_fee = (counts >= FEE_ROWS_MIN) & (np.abs(values) <= FEE_SIZE_MAX * np.nanmedian(np.abs(matrix[:, target])))
    if counts[is_fee].sum() <= EXPLAINED_SHARE_MIN * len(totals):
        return None
    shuffled = remainders - totals + np.roll(totals, 1)
    if np.isin(shuffled.round(DECIMALS), values[is_fee]).mean() > CHANCE_SHARE_MAX:
        return None
    return TotalModel(target, np.array(list(signs)), np.array(list(signs.values())), values[is_fee])


def _find_rare_part(matrix: Floats, remainders: Floats, used: set[int]) -> tuple[int, float] | None:
    """Return a further part and its sign. A robust regression overlooks one that is mostly 0, such as a toll."""
    best, best_gain = None, 0.0
    for column in sorted(set(np.flatnonzero((matrix == 0).mean(axis=0) > 0.5).tolist()) - used):
        cells = np.nan_to_num(matrix[:, column])
        usual, charged = remainders[cells == 0].round(DECIMALS), cells != 0
        matches = {
            sign: np.isin((remainders - sign * cells)[charged].round(DECIMALS), usual).sum()
            for sign in (-1.0, 0.0, 1.0)
        }
        for sign, count in matches.items():
            if (gain := count - matches[0]) > max(best_gain, FEE_ROWS_MIN, charged.sum() / 2):
                best, best_gain = (column, sign), float(gain)
    return best
