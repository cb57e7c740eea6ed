"""The statements that list the members of partitions in the order of one projection, narrowed by others."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Any, Final, TypeAlias

from synod.metadata.index.cells import id_of, listed, select_entries
from synod.metadata.index.definitions import Entry, Projection
from synod.metadata.index.ranks import UNORDERED, Rank, RankRange
from synod.metadata.index.sql import VARIABLES_MAX, scalar

Bound: TypeAlias = tuple[Projection, Sequence[RankRange]]
"""Every match has its rank in one of these ranges."""

FEW_ENTRIES: Final = 500
"""A bound that leaves fewer is the start of the query, and its entries are sorted by the caller."""

BOUNDS_MAX: Final = 4
"""Bounds that narrow a scan. Each needs its projection for all members."""

ENDS_MAX: Final = VARIABLES_MAX - 4
"""Distinct ends of their ranges. A statement has four other variables."""


def select_bounds(bounds: Iterable[Bound]) -> list[Bound]:
    """Return the first bounds that fit into a statement."""
    chosen: list[Bound] = []
    for bound in bounds:
        if len(chosen) < BOUNDS_MAX and len(_ends_of([*chosen, bound])) <= ENDS_MAX:
            chosen.append(bound)
    return chosen


def _ends_of(bounds: Sequence[Bound]) -> list[Rank]:
    return list(dict.fromkeys(end for _, ranges in bounds for each in ranges for end in each))


class RankScan:
    """Reads the cells of projections that are complete. Each method is a transaction."""

    def __init__(self, partitions: Iterable[int], bounds: Sequence[Bound]) -> None:
        self._partitions, self._bounds = listed(partitions), bounds
        self._variables = {end: f"end{number}" for number, end in enumerate(_ends_of(bounds))}
        self._ends: dict[str, Any] = {name: end for end, name in self._variables.items()}
        # A chain of OR would exceed the depth that SQLite allows an expression.
        self._within = "".join(
            f" AND EXISTS (SELECT 1 FROM cells AS other WHERE other.entry = cells.entry"
            f" AND other.projection = {id_of(projection)}"
            f" AND CASE WHEN {' THEN 1 WHEN '.join(self._between('other.rank', ranges))} THEN 1 END)"
            for projection, ranges in bounds
        )

    def few(self, connection: sqlite3.Connection) -> list[Entry] | None:
        """Return all entries within the bounds if one of those leaves few, and otherwise None."""
        for projection, ranges in self._bounds:
            cells = " UNION ALL ".join(self._between(f"SELECT entry FROM {self._cells(projection)}", ranges))
            source = f"({cells} LIMIT {FEW_ENTRIES}) AS cells"
            if scalar(connection, f"SELECT count(*) FROM {source}", self._ends) < FEW_ENTRIES:
                joined = f"{source} CROSS JOIN entries ON id = cells.entry WHERE true {self._within}"
                return select_entries(connection, joined, self._ends)
        return None

    def batch(
        self, order: Projection, span: RankRange, skipped: Rank | None, size: int, connection: sqlite3.Connection
    ) -> tuple[list[Entry], Rank | None]:
        """Return about the first ``size`` entries from one end of a span to the other, but for the rank ``skipped``.

        All entries of one rank come together. Also returns the last rank, or None if the span is exhausted.
        """
        first, last = span
        descending = first > last  # type: ignore[operator]  # the ends are of one class
        rest: Any = None
        source = f"{self._cells(order)} BETWEEN :low AND :high AND rank IS NOT :skipped {self._within}"
        values = self._ends | {"low": min(span), "high": max(span), "skipped": skipped, "offset": size - 1}
        if first not in UNORDERED:
            query = f"SELECT rank FROM {source} ORDER BY rank {'DESC' if descending else ''} LIMIT 1 OFFSET :offset"
            rest = scalar(connection, query, values)
        if rest is not None:
            values["low" if descending else "high"] = rest
        found = select_entries(connection, f"entries WHERE id IN (SELECT entry FROM {source})", values)
        return found, None if rest == last else rest

    def _between(self, rank: str, ranges: Sequence[RankRange]) -> list[str]:
        return [f"{rank} BETWEEN :{self._variables[low]} AND :{self._variables[high]}" for low, high in ranges]

    def _cells(self, projection: Projection) -> str:
        return (
            f"cells INDEXED BY cells_by_rank WHERE projection = {id_of(projection)}"
            f" AND partition IN {self._partitions} AND rank"
        )
