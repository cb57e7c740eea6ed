"""Predicts each amount from the other numbers of its row.

Each numeric column is regressed on the others, as a sum and as a product, and the better fit predicts it. Residuals are
differences of logarithms, so that they mean the same for small and large amounts.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Final

import numpy as np

from synod.datasets.detection.cells import Column
from synod.datasets.detection.outliers import are_codes
from synod.datasets.detection.robust_regression import LinearModel, fit_robustly
from synod.datasets.detection.table import Bits, Floats, Ints
from synod.datasets.detection.totals import TotalModel, fit_totals

ROWS_MIN: Final = 50
SAMPLE_ROWS: Final = 1000
"""The regressions learn from at most this many rows."""
DISTINCT_MIN: Final = 15
"""A column with fewer numbers may predict others, but holds no amounts."""
KEY_SHARE: Final = 0.99
MAGNITUDE_MAX: Final = 1e30
"""Larger numbers, and those below its inverse, could overflow the sums of squares."""
LOG_MAX: Final = 150.0
"""A predicted logarithm is clipped here, for the same reason."""
ONE_SIGN_SHARE: Final = 0.98
"""A column stays away from 0 if this share of its numbers have one sign."""

OUTER_SHARE: Final = 0.05
"""A column's range leaves out this share of its numbers at each end."""
EXTREME_RANGES: Final = 3.0
"""The regressions do not learn from a number that lies this many ranges outside it."""

NORMAL_MEDIAN: Final = 0.6745
"""The median size of a standard normal residual."""
SPREAD_MIN: Final = 0.001
"""No fit counts as closer than this share of the column's interquartile range."""
ORDINARY_SPREADS: Final = 3.0
BETTER_FACTOR: Final = 1.2
"""One fit is clearly better than another if that has this many times its cost."""
TENFOLD: Final = float(np.log(10))
POWER_TOLERANCE_MAX: Final = 0.5
"""With a wider tolerance, any residual would be near a power of ten."""


@dataclass(frozen=True, slots=True)
class Fit:
    """The regression of one column. The arrays have a logarithm for each row, or NaN."""

    predicted: Floats
    residuals: Floats
    decades: Floats
    """The decimal logarithm of each amount's ratio to its prediction."""
    model: LinearModel | TotalModel
    is_sum: bool
    """Whether the model works on the numbers, and not on their logarithms."""
    spread: float
    """The standard deviation of the correct cells' residuals."""

    @property
    def ordinary(self) -> float:
        """The largest residual that needs no explanation."""
        return ORDINARY_SPREADS * self.spread

    @property
    def cost(self) -> float:
        """How poorly it fits, also beyond the median. A sum extrapolates worse, so it must be clearly better."""
        tail = min(np.nanquantile(np.abs(self.residuals), 0.85), 10 * self.spread)  # any further out, it may be errors
        return float(self.spread + tail) * (BETTER_FACTOR if self.is_sum else 1)

    @property
    def is_close(self) -> bool:
        """True if the predictions differ more than their residuals, and can tell a power of ten from other factors."""
        low, high = np.nanquantile(self.predicted, [0.25, 0.75])
        return bool(self.ordinary < min(high - low, POWER_TOLERANCE_MAX))

    @property
    def is_power_of_ten(self) -> Bits:
        """Which amounts would fit if their decimal point were moved."""
        whole = np.round(self.decades)
        is_near = np.abs(self.decades - whole) * TENFOLD < self.ordinary
        return np.asarray((whole != 0) & (is_near | (whole <= -3)))  # amounts in thousands are often rounded


def read_numbers(column: Column) -> Floats | None:
    """Return each row's number or NaN, if a sample has enough of them and they are no codes with leading zeros."""
    if not column.is_numeric:
        return None
    if are_codes(column.values, column.numbers) and any(value.startswith("0") for value in column.values):
        return None
    sizes = np.abs(column.numbers)
    is_usable = ~column.is_null & (sizes < MAGNITUDE_MAX) & ((sizes > 1 / MAGNITUDE_MAX) | (sizes == 0))
    if column.counts[is_usable].sum() < ROWS_MIN * max(1, len(column.codes) / SAMPLE_ROWS) or is_usable.sum() < 2:
        return None
    return np.where(is_usable, column.numbers, np.nan)[column.codes]


class Amounts:
    """Numeric columns, given as (rows, columns), with a regression for each one that holds amounts."""

    def __init__(self, numbers: Floats) -> None:
        self.numbers = numbers
        self.units = np.array([_linear_range(column) for column in numbers.T])
        """For each column, the size below which its logarithm is linear."""
        self.logs: Floats = np.arcsinh(numbers / self.units)
        self.sample = np.random.default_rng(0).permutation(len(numbers))[:SAMPLE_ROWS]
        self._is_extreme = np.isnan(_without_extremes(self.logs))
        self._targets = [k for k, column in enumerate(numbers.T) if not _counts_rows(column)]
        self.fits = dict(self._fit_all(self.sample))
        # Wrong cells can keep the best predictor from being selected. So learn again, from the rows that seem right.
        is_doubtful = np.isnan(numbers[self.sample][:, np.isnan(numbers).mean(axis=0) < OUTER_SHARE]).any(axis=1)
        for fit in self.fits.values():
            sizes = np.nan_to_num(np.abs(fit.residuals[self.sample]))
            is_doubtful |= sizes > max(2 * fit.ordinary, np.quantile(sizes, 1 - OUTER_SHARE))
        if is_doubtful.any() and (~is_doubtful).sum() >= max(ROWS_MIN, len(self.sample) / 3):
            for k, fit in self._fit_all(self.sample[~is_doubtful]):
                if k in self.fits and BETTER_FACTOR * fit.cost < self.fits[k].cost:
                    self.fits[k] = fit

    @cached_property
    def related(self) -> Floats:
        """1 for each pair of columns of which one predicts the other, and on the diagonal; otherwise 0."""
        related = np.eye(self.logs.shape[1])
        for k, fit in self.fits.items():
            related[k, fit.model.predictors] = related[fit.model.predictors, k] = 1
        return related

    def _fit_all(self, rows: Ints) -> Iterator[tuple[int, Fit]]:
        """Yield the fits one at a time, because each has several arrays of all rows."""
        if np.isnan(self.numbers[rows]).all(axis=0).any():
            return
        linear, logs = _without_extremes(self.numbers[rows]), _without_extremes(self.logs[rows])
        regressions = {k: each for k in self._targets if (each := _fit_sum(linear, k)) is not None}
        totals = fit_totals(linear, regressions)
        for k, each in regressions.items():
            if (fit := self._fit(k, totals.get(k, each), linear, logs)) is not None:
                yield k, fit

    def _fit(self, k: int, as_sum: LinearModel | TotalModel, linear: Floats, logs: Floats) -> Fit | None:
        """Return the better of a sum and a regression on some rows' logarithms, or None if both predict too few."""
        values, unit = np.unique(linear[~np.isnan(linear[:, k]), k]), self.units[k]
        as_product = fit_robustly(logs, k)
        rounding = np.diff(values).min() / 2 / np.hypot(np.median(values), unit)
        low, high = np.nanquantile(logs[:, k], [0.25, 0.75])
        fits = []
        for model, is_sum in ((as_product, False), (as_sum, True)):
            predicted = np.arcsinh(model.predict(self.numbers) / unit) if is_sum else model.predict(self.logs)
            predicted[self._is_extreme[:, model.predictors].any(axis=1)] = np.nan  # the predictor is the likelier error
            residuals = self.logs[:, k] - predicted
            if len(known := residuals[~np.isnan(residuals)]) >= ROWS_MIN:
                spread = max(np.median(np.abs(known)) / NORMAL_MEDIAN, rounding, SPREAD_MIN * (high - low))
                decades = _log_sizes(self.numbers[:, k]) - _log_sizes(self._to_numbers(predicted, k))
                fits.append(Fit(predicted, residuals, decades, model, is_sum, float(spread)))
        return min(fits, key=lambda each: each.cost, default=None)

    def _to_numbers(self, logs: Floats, columns: int | slice) -> Floats:
        return np.asarray(np.sinh(np.clip(logs, -LOG_MAX, LOG_MAX)) * self.units[columns])

    def residuals(self, logs: Floats) -> Floats:
        """Return the residuals that rows of logarithms would have, in spreads, as (fits, rows)."""
        numbers = self._to_numbers(logs, slice(None))
        found = []
        for k, fit in self.fits.items():
            model = fit.model
            predicted = np.arcsinh(model.predict(numbers) / self.units[k]) if fit.is_sum else model.predict(logs)
            found.append((logs[:, k] - predicted) / fit.spread)
        return np.array(found)

    def shuffled_residuals(self, k: int) -> Floats:
        """Return the residuals that a sample of a column's cells would have with another row's amount."""
        fit, rows = self.fits[k], self.sample[~np.isnan(self.numbers[self.sample, k])]
        numbers, predicted = self.numbers[rows], fit.predicted[rows]
        if isinstance(fit.model, TotalModel):  # it chooses the fee by the total
            numbers[:, k] = np.roll(numbers[:, k], 1)
            predicted = np.arcsinh(fit.model.predict(numbers) / self.units[k])
        return np.asarray(np.roll(self.logs[rows, k], 1) - predicted)

    def offsets(self, k: int) -> Floats:
        """Return the rounded difference and ratio of each unusual amount to its prediction, as (2, rows); else NaN."""
        fit, cells = self.fits[k], self.numbers[:, k]
        predicted = self._to_numbers(fit.predicted, k)
        step = np.diff(np.unique(cells[~np.isnan(cells)])).min()
        offsets = np.round([(cells - predicted) / step, fit.residuals / min(fit.spread, 0.01)])
        return np.where(np.abs(fit.residuals) > fit.ordinary, offsets, np.nan)


def _fit_sum(linear: Floats, k: int) -> LinearModel | None:
    """Regress a column on the others' numbers. Return None if it holds no amounts."""
    cells = linear[:, k]
    values, counts = np.unique(cells[~np.isnan(cells)], return_counts=True)
    # If most cells have one value, such as 0, predicting it for all would look like a close fit.
    if len(values) < DISTINCT_MIN or 2 * counts.max() > counts.sum():
        return None
    return fit_robustly(linear, k, relative_to=np.hypot(cells, np.median(np.abs(values))))


def are_distinct_integers(cells: Floats) -> bool:
    """Return True if a column's numbers are integers that nearly all differ."""
    cells = cells[~np.isnan(cells)]
    return not (cells % 1).any() and len(np.unique(cells)) > KEY_SHARE * len(cells)


def _counts_rows(cells: Floats) -> bool:
    """Return True for distinct integers that fill half of their range. Amounts that lay so close would repeat."""
    low, high = np.nanquantile(cells, [OUTER_SHARE, 1 - OUTER_SHARE])
    return bool(2 * ((low <= cells) & (cells <= high)).sum() > high - low) and are_distinct_integers(cells)


def _log_sizes(numbers: Floats) -> Floats:
    return np.asarray(np.log10(np.where(numbers == 0, np.nan, np.abs(numbers))))


def _linear_range(cells: Floats) -> float:
    """Return the size below which a column's logarithm is linear. If it reaches 0, ratios mean little near there."""
    cells = cells[~np.isnan(cells)]
    sizes = np.abs(cells[cells != 0])
    if not len(sizes):
        return 1.0
    has_one_sign = max((cells > 0).sum(), (cells < 0).sum()) >= ONE_SIGN_SHARE * len(cells)
    # An amount that is 1,000 times too small must still be on the logarithmic part of the scale.
    return float(np.quantile(sizes, OUTER_SHARE) / 1000 if has_one_sign else np.median(sizes))


def _without_extremes(matrix: Floats) -> Floats:
    low, high = np.nanquantile(matrix, [OUTER_SHARE, 1 - OUTER_SHARE], axis=0)
    margin = np.where(high > low, EXTREME_RANGES * (high - low), np.inf)
    return np.where((matrix < low - margin) | (matrix > high + margin), np.nan, matrix)
