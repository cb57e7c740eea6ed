"""Numbers beside what they usually stand with: a latitude in its state, a price in its category.

Where the rows that share a value in one column have numbers close together in another, a number far from them is
doubtful, and so is the value itself: which of the two is wrong shows in the other columns of the row.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import numpy as np

from replica.datasets.detection.context import Cells
from replica.datasets.detection.table import Column, Floats, Ints, Table
from replica.datasets.detection.values import number_of

DISTINCT_MIN: Final = 0.1
"""A column with fewer different numbers for its rows holds names that are written in digits."""
NUMERIC_MIN: Final = 0.5
"""Such a share of a column's cells must be numbers."""
GROUP_MIN: Final = 5
"""Fewer rows with the same value say nothing about their numbers."""
EXPLAINED_MIN: Final = 0.25
"""A column that brings numbers together by less is not asked."""
FAR: Final = 12.0
"""Further away than so many usual distances is all the same."""

NAMES: Final = ("off",)


@dataclass(frozen=True, slots=True)
class Relation:
    """How the numbers of a column lie in each group of rows that share a value in another one."""

    numbers: int
    groups: int
    centres: Floats
    """By the code of the shared value; NaN where there are too few rows."""
    spreads: Floats
    explained: float
    """From 0 to 1: how much closer together they are than all numbers of the column."""


class NumericRelations:
    """The relations of a table."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._values = {
            j: found for j, column in enumerate(table.columns) if (found := _numbers(column, table.rows)) is not None
        }
        self._by_group: dict[int, list[Relation]] = {}
        for j, values in self._values.items():
            for k, column in enumerate(table.columns):
                if j != k and (relation := _related(j, k, values[table.columns[j].codes], column)):
                    self._by_group.setdefault(k, []).append(relation)

    def measure(self, cells: Cells) -> Floats:
        """For each cell how far off its row's numbers are, as far as that is its own doing.

        Where one number of a row is far from what the others of its kind are, it is the number; where several are, it
        is the value that they stand with.
        """
        result = np.zeros(len(cells.rows))
        for group, relations in self._by_group.items():
            if group == cells.column:
                far = np.sort([self._far(each, cells) for each in relations], axis=0)
                result = np.maximum(result, far[max(len(far) - 2, 0)])
                continue
            mine = [each for each in relations if each.numbers == cells.column]
            if mine:
                others = [self._far(each, cells) for each in relations if each.numbers != cells.column]
                far = self._far(mine[0], cells)
                result = np.maximum(result, far - np.max(others, axis=0) if others else far)
        return result[:, None]

    def _far(self, relation: Relation, cells: Cells) -> Floats:
        """For each cell how far the number of its row is from the others of its group; 0 where nobody knows."""
        numbers, groups = (self._table.columns[each] for each in (relation.numbers, relation.groups))
        values, codes = self._values[relation.numbers], groups.codes[cells.rows]
        if cells.column == relation.numbers:
            extra = np.array([number_of(value) for value in cells.extra])
            found = np.concatenate([values, extra])[cells.codes]
        else:
            found = values[numbers.codes[cells.rows]]
        if cells.column == relation.groups:
            codes = np.minimum(cells.codes, len(groups.values))
        centres, spreads = np.append(relation.centres, np.nan), np.append(relation.spreads, 1.0)
        off = np.nan_to_num(np.abs(found - centres[codes]) / spreads[codes])
        return np.asarray(np.minimum(off, FAR) / 4 * relation.explained)


def _numbers(column: Column, rows: int) -> Floats | None:
    """The number that each value of a column is; None if it is no column of measurements."""
    if len(column.values) < DISTINCT_MIN * rows:
        return None
    found = np.array([number_of(value) for value in column.values])
    return found if column.counts[~np.isnan(found)].sum() > NUMERIC_MIN * rows else None


def _related(numbers: int, groups: int, values: Floats, column: Column) -> Relation | None:
    known = ~np.isnan(values)
    codes, values = column.codes[known], values[known]
    sizes = np.bincount(codes, minlength=len(column.values))
    enough = sizes >= GROUP_MIN
    if sizes[enough].sum() < 0.5 * len(values) or enough.sum() < 2:
        return None
    centres = _medians(codes, values, sizes)
    away = np.abs(values - centres[codes])
    spreads = _medians(codes, away, sizes)
    inside = enough[codes]
    usual = float(np.median(away[inside]))
    whole = float(np.median(np.abs(values - np.median(values))))
    explained = 1 - usual / whole if whole else 0.0
    if explained < EXPLAINED_MIN:
        return None
    # a group of a few rows may look narrower than it is
    spreads = (sizes * spreads + GROUP_MIN * usual) / (sizes + GROUP_MIN) + whole / 100
    return Relation(numbers, groups, np.where(enough, centres, np.nan), spreads, explained)


def _medians(codes: Ints, values: Floats, sizes: Ints) -> Floats:
    """The median of each group; 0 where there is none."""
    ordered = values[np.lexsort((values, codes))]
    middle = np.cumsum(sizes) - sizes + sizes // 2
    return np.where(sizes > 0, ordered[np.minimum(middle, len(ordered) - 1)], 0.0)
