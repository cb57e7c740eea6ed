"""Conditional outlier feature for numeric columns, such as a latitude given its state or a price given its category.

If rows that share a value in one column have similar numbers in another, a distant number makes both cells suspect. The
row's other numeric columns decide which of the two is blamed.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import numpy as np

from synod.datasets.detection.cells import Column
from synod.datasets.detection.context import Cells
from synod.datasets.detection.table import Floats, Ints, Table

DISTINCT_MIN: Final = 0.1
"""A column with a lower ratio of distinct values to rows holds codes, not measurements."""
NUMERIC_MIN: Final = 0.5
"""Minimum fraction of numeric cells."""
GROUP_MIN: Final = 5
"""Smaller groups are ignored."""
EXPLAINED_MIN: Final = 0.25
"""Minimum `Relation.explained`."""
DEVIATION_MAX: Final = 12.0
"""Deviations are clipped at this multiple of the group's spread."""

NAMES: Final = ("off",)


@dataclass(frozen=True, slots=True)
class Relation:
    """The distribution of a numeric column within each group of another column."""

    numbers: int
    groups: int
    centres: Floats
    """The median of each group, by value code; NaN if the group is too small."""
    spreads: Floats
    explained: float
    """The fraction of the column's spread that the grouping explains."""


class NumericRelations:
    """The relations between a table's numeric columns and its grouping columns."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._values = {
            j: found for j, column in enumerate(table.columns) if (found := _numbers(column, table.rows)) is not None
        }
        self._by_group: dict[int, list[Relation]] = {}
        for j, values in self._values.items():
            for k, column in enumerate(table.columns):
                if j != k and (relation := _fit_relation(j, k, values[table.columns[j].codes], column)):
                    self._by_group.setdefault(k, []).append(relation)

    def measure(self, cells: Cells) -> Floats:
        """Return the deviation that is attributable to each cell.

        If one number of a row is an outlier in its group, it is blamed; if several are, the grouping value is.
        """
        result = np.zeros(len(cells.rows))
        for group, relations in self._by_group.items():
            if group == cells.column:
                deviation = np.sort([self._deviation(each, cells) for each in relations], axis=0)
                result = np.maximum(result, deviation[max(len(deviation) - 2, 0)])
                continue
            mine = [each for each in relations if each.numbers == cells.column]
            if mine:
                others = [self._deviation(each, cells) for each in relations if each.numbers != cells.column]
                deviation = self._deviation(mine[0], cells)
                if others:
                    deviation = deviation - np.max(others, axis=0)
                result = np.maximum(result, deviation)
        return result[:, None]

    def _deviation(self, relation: Relation, cells: Cells) -> Floats:
        """Return the scaled distance of each row's number from its group's median; 0 if unknown."""
        numbers, groups = (self._table.columns[each] for each in (relation.numbers, relation.groups))
        values, codes = self._values[relation.numbers], groups.codes[cells.rows]
        if cells.column == relation.numbers:
            extra = np.array([numbers.notation.number(value) for value in cells.extra])
            found = np.concatenate([values, extra])[cells.codes]
        else:
            found = values[numbers.codes[cells.rows]]
        if cells.column == relation.groups:
            codes = np.minimum(cells.codes, len(groups.values))
        centres, spreads = np.append(relation.centres, np.nan), np.append(relation.spreads, 1.0)
        off = np.nan_to_num(np.abs(found - centres[codes]) / spreads[codes])
        return np.asarray(np.minimum(off, DEVIATION_MAX) / 4 * relation.explained)


def _numbers(column: Column, rows: int) -> Floats | None:
    """Parse a column's distinct values as numbers; return None unless it holds measurements."""
    if len(column.values) < DISTINCT_MIN * rows:
        return None
    found = column.numbers
    return found if column.counts[~np.isnan(found)].sum() > NUMERIC_MIN * rows else None


def _fit_relation(numbers: int, groups: int, values: Floats, column: Column) -> Relation | None:
    known = ~np.isnan(values)
    codes, values = column.codes[known], values[known]
    sizes = np.bincount(codes, minlength=len(column.values))
    enough = sizes >= GROUP_MIN
    if sizes[enough].sum() < 0.5 * len(values) or enough.sum() < 2:
        return None
    centres = group_medians(codes, values, sizes)
    away = np.abs(values - centres[codes])
    spreads = group_medians(codes, away, sizes)
    inside = enough[codes]
    usual = float(np.median(away[inside]))
    whole = float(np.median(np.abs(values - np.median(values))))
    explained = 1 - usual / whole if whole else 0.0
    if explained < EXPLAINED_MIN:
        return None
    # Shrink towards the overall spread, since small groups underestimate theirs.
    spreads = (sizes * spreads + GROUP_MIN * usual) / (sizes + GROUP_MIN) + whole / 100
    return Relation(numbers, groups, np.where(enough, centres, np.nan), spreads, explained)


def group_medians(codes: Ints, values: Floats, sizes: Ints) -> Floats:
    """Return the median of each group; 0 for an empty group."""
    ordered = values[np.lexsort((values, codes))]
    middle = np.cumsum(sizes) - sizes + sizes // 2
    return np.where(sizes > 0, ordered[np.minimum(middle, len(ordered) - 1)], 0.0)
