"""The statements that list the members of partitions in the order of one projection, narrowed by others."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Any, Final, TypeAlias

from replica.metadata.index.cells import id_of, listed, select_entries
from replica.metadata.index.definitions import Entry, Projection
from replica.metadata.index.ranks import UNORDERED, Rank, RankRange
from replica.metadata.index.sql import scalar

Bound: TypeAlias = tuple[Projection, Sequence[RankRange]]
"""Every match has its rank in one of these ranges."""

FEW_ENTRIES: Final = 500
"""A bound that leaves fewer is the start of the query, and its entries are sorted by the caller."""


class RankScan:
    """Reads the cells of projections that are complete. Each method is a transaction."""

    def __init__(self, partitions: Iterable[int], bounds: Sequence[Bound]) -> None:
        self._partitions, self._bounds = listed(partitions), bounds
        self._ends = [end for _, ranges in bounds for each in ranges for end in each]
        self._within = "".join(
            f" AND EXISTS (SELECT 1 FROM cells AS other WHERE other.entry = cells.entry"
            f" AND other.projection = {id_of(projection)}"
            f" AND ({' OR '.join(['other.rank BETWEEN ? AND ?'] * len(ranges))}))"
            for projection, ranges in bounds
        )

    def few(self, connection: sqlite3.Connection) -> list[Entry] | None:
        """Return all entries within the bounds if one of those leaves few, and otherwise None."""
        for projection, ranges in self._bounds:
            cells = " UNION ALL ".join([f"SELECT entry FROM {self._cells(projection)} BETWEEN ? AND ?"] * len(ranges))
            source = f"({cells} LIMIT {FEW_ENTRIES}) AS cells"
            ends = [end for each in ranges for end in each]
            if scalar(connection, f"SELECT count(*) FROM {source}", ends) < FEW_ENTRIES:
                joined = f"{source} CROSS JOIN entries ON id = cells.entry WHERE true {self._within}"
                return select_entries(connection, joined, [*ends, *self._ends])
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
        source = f"{self._cells(order)} BETWEEN ? AND ? AND rank IS NOT ? {self._within}"
        if first not in UNORDERED:
            query = f"SELECT rank FROM {source} ORDER BY rank {'DESC' if descending else ''} LIMIT 1 OFFSET ?"
            rest = scalar(connection, query, [*sorted(span), skipped, *self._ends, size - 1])
        ends = sorted((first, last if rest is None else rest))
        found = select_entries(
            connection, f"entries WHERE id IN (SELECT entry FROM {source})", [*ends, skipped, *self._ends]
        )
        return found, None if rest == last else rest

    def _cells(self, projection: Projection) -> str:
        return (
            f"cells INDEXED BY cells_by_rank WHERE projection = {id_of(projection)}"
            f" AND partition IN {self._partitions} AND rank"
        )
