"""Finds numbers and times far outside their column's range, such as a temperature of 9999. This needs no label.

Distance alone would condemn the highest incomes. So an outlier must lie beyond a *gap* that the column's own tail
cannot explain. In a Pareto tail, the logarithms of the two largest values are an exponentially distributed distance
apart. Hill's estimator gives the mean of that distance from the values below them. Lighter tails have shorter gaps.
"""

from __future__ import annotations

from datetime import UTC
from typing import Final

import numpy as np

from synod.datasets.detection.cells import NUMERIC_SHARE_MIN, Column
from synod.datasets.detection.labels import Labels
from synod.datasets.detection.notation import parse_time
from synod.datasets.detection.predictions import Predictions
from synod.datasets.detection.table import Floats, Ints, Table

SCORE: Final = 0.8
"""The least score of an outlier. Some real values are extreme too."""

CELLS_MIN: Final = 30
DISTINCT_MIN: Final = 5
"""Fewer cells, or fewer distinct values below a gap, show no range."""

OUTLIER_SHARE_MAX: Final = 0.03
OUTLIERS_ALLOWED: Final = 3
"""More cells beyond a gap than both of these are a group of their own."""
SCATTERED_SHARE_MAX: Final = 0.1
"""A group lies at one end of the column. If both ends have a gap, this share beyond each are still outliers."""

GAP_RANGES_MIN: Final = 1.5
"""A gap is at least this many times as wide as the range below it."""
GAP_SCALES_MIN: Final = 7.0
"""And this many times its expected width, which a Pareto tail exceeds in about one column of a thousand."""

TAIL_SHARE: Final = 0.1
TAIL_VALUES_MIN: Final = 10
CODE_DIGITS_MIN: Final = 5
"""Integers that all have the same number of digits, and at least this many, are codes such as postcodes."""


def flag_outliers(table: Table, labels: Labels, predictions: Predictions) -> None:
    """Raise the scores of outliers, unless their group in a dependency agrees with them."""
    for place, column in enumerate(table.columns):
        if (positions := _positions(column)) is None:
            continue
        cells = positions[column.codes]
        values, counts = np.unique(cells[~np.isnan(cells)], return_counts=True)
        if counts.sum() < CELLS_MIN:
            continue
        confirmed = cells[labels.rows[(labels.columns == place) & (labels.wrong == 0)]]
        lowest, highest = _bounds(values, counts, confirmed, SCATTERED_SHARE_MAX)
        if lowest == values[0] or highest == values[-1]:
            lowest, highest = _bounds(values, counts, confirmed, OUTLIER_SHARE_MAX)
        rows = ((cells > highest) | (cells < lowest)) & ~predictions.supported[place]
        predictions.probabilities[place, rows] = np.maximum(predictions.probabilities[place, rows], SCORE)


def _positions(column: Column) -> Floats | None:
    """Return each distinct value as a number or NaN, if the column holds measurements or times."""
    if column.typed is not None and column.typed.family == "time":
        return np.where(column.is_null, np.nan, column.typed.keys())
    if column.is_numeric:
        return None if are_codes(column.values, column.numbers) else np.where(column.is_null, np.nan, column.numbers)
    if column.typed is not None and column.typed.family == "number":  # declared, such as $1,200
        finite = np.nan_to_num(column.typed.keys(), posinf=np.nan, neginf=np.nan)
        return np.asarray(np.where(column.is_null, np.nan, finite))
    times = (parse_time(column.notation.normalize(value)) if value[:1].isdigit() else None for value in column.values)
    seconds = np.array([np.nan if each is None else each.replace(tzinfo=UTC).timestamp() for each in times])
    time_count = column.counts[~np.isnan(seconds)].sum()
    return seconds if time_count and time_count >= NUMERIC_SHARE_MIN * column.counts[column.is_present].sum() else None


def are_codes(values: tuple[str, ...], numbers: Floats) -> bool:
    texts = [values[code] for code in np.flatnonzero(~np.isnan(numbers))]
    return len(texts[0]) >= CODE_DIGITS_MIN and all(each.isdecimal() and len(each) == len(texts[0]) for each in texts)


def _bounds(values: Floats, counts: Ints, confirmed: Floats, share_max: float) -> tuple[float, float]:
    """Return the least and the greatest value that are no outliers, if at most ``share_max`` are at each end."""
    lowest = -_upper_bound(-values[::-1], counts[::-1], -confirmed, share_max)
    return lowest, _upper_bound(values, counts, confirmed, share_max)


def _upper_bound(values: Floats, counts: Ints, confirmed: Floats, share_max: float) -> float:
    """Return the last of the ascending ``values`` below the first gap that has no ``confirmed`` value beyond it."""
    below = np.cumsum(counts)
    outliers_max = max(share_max * below[-1], OUTLIERS_ALLOWED)
    first = int(np.searchsorted(below, outliers_max, side="right"))  # the other end may have outliers too
    heights = values - values[first]
    is_gap = (np.diff(values) > GAP_RANGES_MIN * heights[:-1]) & (below[-1] - below[:-1] <= outliers_max)
    for last in np.flatnonzero(is_gap).tolist():
        distinct = last - first + 1
        if distinct < DISTINCT_MIN or (confirmed > values[last]).any():
            continue
        size = min(max(int(TAIL_SHARE * distinct), TAIL_VALUES_MIN), distinct // 2)
        scale = np.log(heights[last - size + 1 : last + 1] / heights[last - size]).mean()
        has_no_tail = counts[last] >= TAIL_SHARE * below[last]  # as the five stars of a rating
        if has_no_tail or np.log(heights[last + 1] / heights[last]) > GAP_SCALES_MIN * scale:
            return float(values[last])
    return float(values[-1])
