"""Checks suggestions against the row that they would produce.

A dependency proposes a value from the row as it is. If a town and its zip code disagree, each is proposed from the
other, and applying both exchanges the contradiction for another. Only one of them may be applied.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from functools import cache
from itertools import combinations
from typing import NamedTuple

import numpy as np

from synod.datasets.detection.dependencies import Dependency
from synod.datasets.detection.predictions import Predictions
from synod.datasets.detection.table import Bits, Table

_Row = Mapping[int, str]
"""Values by the position of their column."""


class Conflicts(NamedTuple):
    """The columns of a row whose suggestions must not be applied."""

    rejected: frozenset[int] = frozenset()
    is_resolved: bool = False
    """True if the other suggestions make the row consistent, so that the rejected cells are probably right."""


class RowCheck:
    """Compares rows with the majorities of a table's dependencies, except noisy ones, whose majority may be wrong."""

    def __init__(self, table: Table, dependencies: Sequence[Dependency]) -> None:
        self._table = table
        self._dependencies = [each for each in dependencies if each.confidence > 0.5 and not each.noisy]
        self._majorities = cache(self._count_majorities)
        self._columns = {k for each in self._dependencies for k in (*each.key, each.column)}

    def conflicts(self, row: int, changes: _Row, fixed: Collection[int] = ()) -> Conflicts:
        """Choose among the changes of a row. Those of the columns ``fixed`` are applied in any case."""
        if self._columns.isdisjoint(changes):
            return Conflicts()
        old = {k: self._table.value(row, k) for k in self._columns}
        # Only a value that a dependency proposes rests on other cells. The repair of a typo holds in any row.
        optional = sorted(
            {
                each.column
                for each in self._dependencies
                if each.column in changes and each.column not in fixed
                if self._expected(each, old) == changes[each.column]
            }
        )
        base = old | {k: value for k, value in changes.items() if k not in optional}

        def violations(chosen: Collection[int]) -> int:
            new = base | {k: changes[k] for k in chosen}
            return sum(self._expected(each, new) not in {None, new[each.column]} for each in self._dependencies)

        def cost(chosen: Collection[int]) -> tuple[int, int]:
            new = base | {k: changes[k] for k in chosen}
            return sum(self._expected(each, new) != new[each.column] for each in self._dependencies), len(chosen)

        if not optional or not violations(optional):
            return Conflicts()
        # Of many changes, only the smallest and the largest subsets are tried.
        sizes = {0, 1, 2, len(optional) - 1, len(optional)}
        costs = {frozenset(each): cost(each) for size in sizes for each in combinations(optional, size)}
        lowest = min(costs.values())
        best = [chosen for chosen, each in costs.items() if each == lowest]
        kept = frozenset.intersection(*best)
        return Conflicts(frozenset(optional) - kept, len(best) == 1 and not violations(kept))

    def _expected(self, dependency: Dependency, row: _Row) -> str | None:
        return self._majorities(dependency).get(tuple(row[k] for k in dependency.key))

    def _count_majorities(self, dependency: Dependency) -> dict[tuple[str, ...], str]:
        """Return the value that at least two rows, and most, have for each key."""
        columns = [self._table.columns[k] for k in (*dependency.key, dependency.column)]
        rows = Counter(zip(*(map(each.values.__getitem__, each.codes.tolist()) for each in columns), strict=True))
        sizes = Counter[tuple[str, ...]]()
        for cells, count in rows.items():
            sizes[cells[:-1]] += count
        return {cells[:-1]: cells[-1] for cells, count in rows.items() if count > 1 and 2 * count > sizes[cells[:-1]]}


def withdraw_conflicts(check: RowCheck, predictions: Predictions, labelled: Bits, threshold: float) -> None:
    """Withdraw the suggestions that contradict their repaired row. ``labelled`` is (columns, rows)."""
    changes: dict[int, dict[int, str]] = {}
    for column, codes in predictions.suggested.items():
        values = predictions.values(column)
        for row in np.flatnonzero((codes >= 0) & (predictions.probabilities[column] >= threshold)).tolist():
            changes.setdefault(row, {})[column] = values[codes[row]]
    for row, cells in changes.items():
        rejected, is_resolved = check.conflicts(row, cells, [k for k in cells if labelled[k, row]])
        for column in rejected:
            predictions.suggested[column][row] = -1
            if is_resolved:
                predictions.probabilities[column, row] *= threshold / 2
