"""Reads of MLflow's SQLite database in bounded memory, for the schemas of MLflow 1 to 3."""

from __future__ import annotations

import hashlib
import math
import sqlite3
import sys
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final, TypeAlias

from replica.metadata.mlflow.mapping import is_external_run_id
from replica.metadata.transfer.databases import count_rows

Row: TypeAlias = dict[str, Any]
"""A row by column. A column that the schema lacks reads as None."""

PAGE_ROWS: Final = 256

REQUIRED_TABLES: Final = frozenset({"experiments", "runs", "params", "metrics", "tags"})


class SourceDatabase:
    """MLflow's tables. A table that the schema lacks reads as empty.

    The names of tables and columns that callers pass are constants. No read keeps a lock for long, so a server that is
    still running can write.
    """

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        found = db.execute("SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY name")
        self.tables = [name for (name,) in found if not name.startswith("sqlite_")]

    def count(self, table: str) -> int:
        """Return the number of rows of a table."""
        return count_rows(self._db, table)

    def scan(self, table: str, **equal: object) -> Iterator[Row]:
        """Yield the rows that have the given values, in the order of their insertion."""
        last = -1
        # "+" keeps SQLite from using another index, which would sort all matching rows for every page.
        where = "".join(f" AND +{name} = ?" for name in equal)
        query = f"SELECT rowid AS row_number, * FROM {table} WHERE rowid > ?{where} ORDER BY rowid LIMIT {PAGE_ROWS}"  # noqa: S608
        while table in self.tables and (page := self._db.execute(query, (last, *equal.values())).fetchall()):
            yield from map(_to_row, page)
            last = page[-1]["row_number"]

    def rows(self, table: str, **equal: object) -> list[Row]:
        """Return the few rows that have the given values. None stands for a column that the schema lacks."""
        return list(self.stream(table, "rowid", **equal))

    def stream(self, table: str, order: str, **equal: object) -> Iterator[Row]:
        """Like `rows`, for many rows in a given order."""
        if table in self.tables:
            given = {name: value for name, value in equal.items() if value is not None}
            where = " AND ".join(f"{name} = ?" for name in given) or "0"
            query = f"SELECT * FROM {table} WHERE {where} ORDER BY {order}"  # noqa: S608
            yield from map(_to_row, self._db.execute(query, tuple(given.values())))

    def first(self, table: str, **equal: object) -> Row | None:
        """Return a row that has the given values, or None."""
        return next(iter(self.rows(table, **equal)), None)

    def pairs(self, table: str, key: str = "key", value: str = "value", **equal: object) -> dict[str, str]:
        """Return parameters or tags."""
        return {str(row[key]): "" if row[value] is None else str(row[value]) for row in self.rows(table, **equal)}

    def reference_to_run(self, run_id: str | None) -> str | None:
        """Like `run_id_here`, for a text that need not be the id of a run of this source."""
        if not run_id or is_external_run_id(str(run_id)) or self.first("runs", run_uuid=run_id) is None:
            return run_id
        return run_id_here(run_id)

    def point_totals(self, run_id: str) -> tuple[int, float]:
        """Return the number of a run's points, and a sum that changes with them."""
        query = "SELECT count(*), total(timestamp % 1000000007) FROM metrics WHERE run_uuid = ?"
        count, total = self._db.execute(query, (run_id,)).fetchone()
        return count, total


def run_id_here(run_id: object) -> str:
    """Return the id of an imported run: its own, unless that is not of the kind that MLflow generates."""
    return str(run_id) if is_external_run_id(str(run_id)) else hashlib.sha256(str(run_id).encode()).hexdigest()[:32]


def metric_value(stored: object, *, is_nan: object = False) -> float:
    """Return the value of a point. MLflow stores the largest finite float for infinity."""
    if is_nan or not isinstance(stored, int | float):
        return math.nan
    return math.copysign(math.inf, stored) if abs(stored) >= sys.float_info.max else float(stored)


def _to_row(row: sqlite3.Row) -> Row:
    return defaultdict(lambda: None, dict(row))
