"""Sparse linear regression that a few wrong cells do not distort.

It is an M-estimator with the Cauchy loss, fitted by iteratively reweighted least squares. Each iteration selects its
predictors again, by forward selection. With few predictors, few rows have a wrong or missing one.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import numpy as np

from synod.datasets.detection.table import Floats, Ints

ITERATIONS: Final = 6
PREDICTORS_MAX: Final = 6
GAIN_MIN: Final = 0.08
"""A predictor must explain this share of the remaining variance."""
GAIN_ROWS_MIN: Final = 12.0
"""And this many rows' worth of it, which chance rarely reaches."""
GAIN_PER_GAP: Final = 2.0
"""A row gets no prediction if a predictor is missing. So one that a fifth of the rows lack must explain 40 % more."""
COLLINEAR: Final = 1e-9
"""A column with less of its variance left is a combination of the selected ones."""
CAUCHY_WIDTH: Final = 3.5
"""A residual of this many median residuals has half the weight. That is 95 % efficient for normal residuals."""


@dataclass(frozen=True, slots=True)
class LinearModel:
    """Predicts one column of a matrix from others."""

    predictors: Ints
    slopes: Floats
    intercept: float

    def predict(self, matrix: Floats) -> Floats:
        """Return a prediction for each row, or NaN if one of its predictors is."""
        return np.asarray(matrix[:, self.predictors] @ self.slopes + self.intercept)


def fit_robustly(matrix: Floats, target: int, *, relative_to: Floats | None = None) -> LinearModel:
    """Regress a column on the others.

    Args:
        matrix: The rows to learn from. NaN marks a cell that is missing, or so extreme that it would decide the fit.
        target: The column to predict.
        relative_to: For each row, the positive size to which its residual is proportional, if it is not constant.
    """
    is_known = ~np.isnan(matrix)
    medians = np.nanmedian(matrix, axis=0)
    centred = np.where(is_known, matrix - medians, 0)
    sizes = np.ones(len(matrix)) if relative_to is None else np.nan_to_num(relative_to, nan=1)
    weights = is_known[:, target] / sizes**2
    rows = is_known[is_known[:, target]]
    gains_min = max(GAIN_MIN, GAIN_ROWS_MIN / len(rows)) + GAIN_PER_GAP * (1 - rows.mean(axis=0))
    model = _select_forward(centred, target, weights, gains_min)
    for _ in range(ITERATIONS - 1):
        is_complete = is_known[:, [target, *model.predictors]].all(axis=1)
        residuals = np.abs(centred[:, target] - model.predict(centred)) / sizes
        width = CAUCHY_WIDTH * np.median(residuals[is_complete]) if is_complete.any() else 0
        if not width:
            break
        weights = is_complete / (1 + (residuals / width) ** 2) / sizes**2
        model = _select_forward(centred, target, weights, gains_min)
    intercept = model.intercept + medians[target] - medians[model.predictors] @ model.slopes
    return LinearModel(model.predictors, model.slopes, float(intercept))


def _select_forward(matrix: Floats, target: int, weights: Floats, gains_min: Floats) -> LinearModel:
    """Return the weighted least-squares fit on the predictors that explain most."""
    weights = weights / weights.sum()
    means = weights @ matrix
    deviations = (matrix - means) * np.sqrt(weights)[:, None]
    covariance = deviations.T @ deviations
    floors, partial, chosen = COLLINEAR * np.diag(covariance), covariance, list[int]()
    while len(chosen) < PREDICTORS_MAX and partial[target, target] > floors[target]:
        variances = np.diag(partial)
        gains = partial[target] ** 2 / np.where(variances > floors, variances, np.inf)
        gains[gains < gains_min * partial[target, target]] = gains[target] = 0
        best = int(gains.argmax())
        if not gains[best]:
            break
        chosen.append(best)
        partial = partial - np.outer(partial[best], partial[best] / partial[best, best])
    predictors = np.array(chosen, dtype=np.int64)
    slopes = np.linalg.solve(covariance[np.ix_(predictors, predictors)], covariance[predictors, target])
    return LinearModel(predictors, slopes, float(means[target] - means[predictors] @ slopes))
