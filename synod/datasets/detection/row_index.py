"""`RowIndex`: finds the rows of a table that resemble some cells, to tell which row a label is about."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import NamedTuple

import numpy as np

from synod.datasets.detection.table import Ints, Table

Cells = Mapping[int, str]
"""Values by the position of their column."""


class Agreement(NamedTuple):
    """How well cells match a row. One identifying value, such as a name, outweighs any number of common ones."""

    identifying: int
    cells: int


class RowIndex:
    """An inverted index of a table. A column is indexed on its first use."""

    def __init__(self, table: Table) -> None:
        self.table = table
        self._codes = cache(lambda k: {value: code for code, value in enumerate(table.columns[k].values)})
        self._sorted_rows = cache(lambda k: np.argsort(table.columns[k].codes, kind="stable"))
        self._ends = cache(lambda k: np.cumsum(table.columns[k].counts))

    def count(self, column: int, value: str) -> int:
        """Return how many rows hold a value."""
        code = self._codes(column).get(value)
        return 0 if code is None else int(self.table.columns[column].counts[code])

    def identifies(self, column: int, value: str) -> bool:
        """Return True for a value that only one row holds, in a column whose values mostly differ."""
        return self.count(column, value) == 1 and 2 * len(self.table.columns[column].values) > self.table.rows

    def rows_with(self, cells: Cells) -> Ints:
        """Return the rows that hold all of the cells."""
        column = min(cells, key=lambda k: self.count(k, cells[k]))
        rows = self._rows_holding(column, cells[column])
        return np.asarray(rows[self._agreements(rows, cells)[1] == len(cells)])

    def agreement(self, row: int, cells: Cells) -> Agreement:
        """Return how well cells match a row."""
        identifying, total = self._agreements(np.array([row]), cells)
        return Agreement(int(identifying[0]), int(total[0]))

    def best_rival(self, row: int, cells: Cells) -> tuple[int, Agreement] | None:
        """Return the best match among the rows that hold one of the cells which ``row`` lacks."""
        lacking = [self._rows_holding(k, value) for k, value in cells.items() if self.table.value(row, k) != value]
        if not any(map(len, lacking)):
            return None
        rows = np.concatenate(lacking)
        identifying, total = self._agreements(rows, cells)
        best = int((identifying * (len(cells) + 1) + total).argmax())
        return int(rows[best]), Agreement(int(identifying[best]), int(total[best]))

    def has_equal_rival(self, row: int, cells: Cells) -> bool:
        """Return True if another row matches the cells at least as well as ``row``."""
        rival = self.best_rival(row, cells)
        return rival is not None and rival[1] >= self.agreement(row, cells)

    def _rows_holding(self, column: int, value: str) -> Ints:
        if (code := self._codes(column).get(value)) is None:
            return np.zeros(0, dtype=np.int64)
        end = self._ends(column)[code]
        return np.asarray(self._sorted_rows(column)[end - self.count(column, value) : end])

    def _agreements(self, rows: Ints, cells: Cells) -> tuple[Ints, Ints]:
        identifying, total = np.zeros((2, len(rows)), dtype=np.int64)
        for k, value in cells.items():
            holds = self.table.columns[k].codes[rows] == self._codes(k).get(value, -1)
            total += holds
            identifying += holds * self.identifies(k, value)
        return identifying, total
