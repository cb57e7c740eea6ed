"""Reads of a snapshot of MLflow's tables in bounded memory, for the schemas of MLflow 1 to 3."""

from __future__ import annotations

import hashlib
import math
import sqlite3
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any, Final, Protocol, TypeAlias

from synod.metadata.mlflow.importer.schema import BULK_TABLES, LOOKUP_COLUMNS, column_type
from synod.metadata.model.identifiers import is_external_run_id
from synod.metadata.model.redaction import redact_nested_urls
from synod.metadata.objects.tags import PROMPT_TAGS
from synod.metadata.transfer.databases import column_names, convert_columns, count_rows, ensure_index

Row: TypeAlias = dict[str, Any]
"""A row by column. A column that the schema lacks reads as None."""

PAGE_ROWS: Final = 256

_LOCATION_COLUMNS: Final = frozenset({"artifact_uri", "artifact_location", "source", "storage_location"})
"""Copying the files needs the credentials in these. They are masked where they are stored."""


class BulkReader(Protocol):
    """Reads the rows that a run, logged model or trace has in one of `BULK_TABLES`."""

    def totals(self, table: str, owner: str) -> tuple[int, float]:
        """Return the number of the rows, and a sum that changes with them."""

    def batches(self, table: str, owner: str) -> AsyncIterator[list[Row]]:
        """Yield the rows in order."""


class SqliteBulkReader:
    """The `BulkReader` of a temporary database."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db

    def totals(self, table: str, owner: str) -> tuple[int, float]:
        """See `BulkReader`."""
        term = BULK_TABLES[table].checksum_term.replace("octet_length", "length")  # new in SQLite 3.43
        query = f"SELECT count(*), total({term}) FROM {table} WHERE {LOOKUP_COLUMNS[table][0]} = ?"  # noqa: S608
        count, checksum = self._db.execute(query, (owner,)).fetchone()
        return count, checksum

    async def batches(self, table: str, owner: str) -> AsyncIterator[list[Row]]:
        """See `BulkReader`."""
        _, order, size = BULK_TABLES[table]
        query = f"SELECT * FROM {table} WHERE {LOOKUP_COLUMNS[table][0]} = ? ORDER BY {order}"  # noqa: S608
        cursor = self._db.execute(query, (owner,))
        while batch := list(map(_to_row, cursor.fetchmany(size))):
            yield batch


def prepare_tables(db: sqlite3.Connection) -> None:
    """Give a temporary database the types and indexes that a copy may have lost. Raises `sqlite3.Error`."""
    for table, lookups in LOOKUP_COLUMNS.items():
        convert_columns(db, table, {name: column_type(table, name) for name in column_names(db, table)})
        for column in lookups:
            ensure_index(db, table, column)


class SourceDatabase:
    """MLflow's tables in a temporary database. A table that the schema lacks reads as empty.

    The names of tables and columns that callers pass are constants. ``counts`` and ``bulk`` stand for rows that are
    not in ``db``.
    """

    def __init__(
        self, db: sqlite3.Connection, counts: Mapping[str, int] | None = None, bulk: BulkReader | None = None
    ) -> None:
        self._db, self._bulk = db, bulk or SqliteBulkReader(db)
        self.excluded: dict[str, int] = {}
        """How many of each table's rows belong to other workspaces than the one that is imported."""
        self.original_run_ids: dict[str, str] = {}
        """For each run that an export of the importing store has created, the id of its original."""
        if counts is None:
            found = db.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
            counts = {name: count_rows(db, name) for (name,) in found if not name.startswith("sqlite_")}
        self.tables = dict(sorted(counts.items()))
        """The number of rows of each table."""
        self.has_gaps = bool(counts.get("damaged_entries"))
        """True if an entity may be missing although it was not deleted."""

    def has_column(self, table: str, column: str) -> bool:
        """Return True if a table of the temporary database has a column."""
        return column in column_names(self._db, table)

    def execute(self, statement: str, **parameters: object) -> sqlite3.Cursor:
        """Query or change the temporary database."""
        return self._db.execute(statement, parameters)

    def scan(self, table: str, **equal: object) -> Iterator[Row]:
        """Yield the rows that have the given values, in the order of their insertion."""
        last = -1
        # "+" keeps SQLite from using another index, which would sort all matching rows for every page.
        where = "".join(f" AND +{name} = ?" for name in equal)
        query = f"SELECT rowid AS row_number, * FROM {table} WHERE rowid > ?{where} ORDER BY rowid LIMIT {PAGE_ROWS}"  # noqa: S608
        while table in self.tables and (page := self._db.execute(query, (last, *equal.values())).fetchall()):
            yield from map(_to_masked_row, page)
            last = page[-1]["row_number"]

    def rows(self, table: str, **equal: object) -> list[Row]:
        """Return the few rows that have the given values. None stands for a column that the schema lacks."""
        if not self.tables.get(table):
            return []
        given = {name: value for name, value in equal.items() if value is not None}
        where = " AND ".join(f"{name} = ?" for name in given) or "0"
        query = f"SELECT * FROM {table} WHERE {where} ORDER BY rowid"  # noqa: S608
        return list(map(_to_masked_row, self._db.execute(query, tuple(given.values()))))

    def first(self, table: str, **equal: object) -> Row | None:
        """Return a row that has the given values, or None."""
        return next(iter(self.rows(table, **equal)), None)

    def pairs(self, table: str, key: str = "key", value: str = "value", **equal: object) -> dict[str, str]:
        """Return parameters or tags."""
        return {str(row[key]): "" if row[value] is None else str(row[value]) for row in self.rows(table, **equal)}

    def version_tags(self, name: str) -> dict[int, dict[str, str]]:
        """Return the tags of a model's versions, by number. The table has no index by version."""
        tags: dict[int, dict[str, str]] = {}
        for row in self.rows("model_version_tags", name=name):
            tags.setdefault(row["version"], {})[str(row["key"])] = str(row["value"] or "")
        return tags

    def reference_to_run(self, run_id: str | None) -> str | None:
        """Like `run_id_here`, for a text that need not be the id of a run of this source."""
        if run_id in self.original_run_ids:
            return self.original_run_ids[run_id]
        if not run_id or is_external_run_id(str(run_id)) or self.first("runs", run_uuid=run_id) is None:
            return run_id
        return run_id_here(run_id)

    def totals(self, table: str, owner: str) -> tuple[int, float]:
        """See `BulkReader`."""
        return self._bulk.totals(table, owner) if self.tables.get(table) else (0, 0.0)

    async def batches(self, table: str, owner: str) -> AsyncIterator[list[Row]]:
        """See `BulkReader`."""
        if self.totals(table, owner)[0]:
            async for batch in self._bulk.batches(table, owner):
                yield batch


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


def _to_masked_row(stored: sqlite3.Row) -> Row:
    """Return a row without the secrets of its URLs, except in a prompt's text."""
    row = _to_row(stored)
    if row.get("key") not in PROMPT_TAGS:
        row.update({name: redact_nested_urls(value) for name, value in row.items() if name not in _LOCATION_COLUMNS})
    return row
