"""One snapshot of MLflow's PostgreSQL database, in a read-only transaction that blocks no writer.

The small tables are copied to a temporary database, which saves several round trips for each run. Points and spans stay
on the server, which adds up their checksums, and are streamed only for the runs, models and traces that changed.
"""

from __future__ import annotations

import asyncio
import itertools
import sqlite3
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, closing, suppress
from typing import Any, Final, TypeVar

from replica.extras import extra
from synod.metadata.mlflow.importer.postgresql_url import INVALID_URL, PostgresqlUrl
from synod.metadata.mlflow.importer.schema import BULK_TABLES, LOOKUP_COLUMNS
from synod.metadata.mlflow.importer.source import Row, SourceDatabase, prepare_tables
from synod.metadata.transfer.databases import ensure_index, quote_name, temporary_database
from synod.metadata.transfer.files import TransferFileError

with extra("postgresql"):
    import psycopg
    from psycopg import sql
    from psycopg.conninfo import make_conninfo
    from psycopg.rows import dict_row

T = TypeVar("T")

COPY_ROWS: Final = 2000

_DEFAULTS: Final = {"connect_timeout": "20", "keepalives_idle": "60", "application_name": "synod md import"}
_BEGIN: Final = """
    BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;
    SET LOCAL statement_timeout = 0; SET LOCAL idle_in_transaction_session_timeout = 0;
    SET LOCAL extra_float_digits = 3; SET LOCAL cursor_tuple_fraction = 1; SET LOCAL row_security = off
"""
"""With the last setting a policy that hides rows is an error; they would look deleted."""

_TABLES: Final = """
    SELECT relname, has_table_privilege(oid, 'SELECT') AS readable FROM pg_class
    WHERE relkind IN ('r', 'p') AND NOT relispartition
        AND relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('runs'))
"""


@asynccontextmanager
async def open_postgresql(url: PostgresqlUrl) -> AsyncIterator[SourceDatabase]:
    """Yield the tables of a database as they are now. Raises `TransferFileError`."""
    try:
        parameters = make_conninfo("", **(_DEFAULTS | url.parameters | {"client_encoding": "UTF8"}))
    except (psycopg.Error, TypeError, ValueError):  # the message would quote the URL
        raise TransferFileError(INVALID_URL) from None
    outcome = "Nothing was imported"
    try:
        with closing(temporary_database()) as db, closing(PostgresqlSnapshot(db)) as snapshot:
            counts = await snapshot.open(parameters)
            outcome = "Repeat the import to continue it"
            yield SourceDatabase(db, counts, snapshot)
    except psycopg.Error as error:
        raise TransferFileError(f"{url}: {' '.join(url.redact(str(error)).split()).rstrip('.')}. {outcome}") from None


class PostgresqlSnapshot:
    """An open transaction. Its queries run in one thread, so that a slow one delays no request to the store."""

    def __init__(self, db: sqlite3.Connection) -> None:
        self._db = db
        self._thread = ThreadPoolExecutor(1, "synod-postgresql")
        self._connection: Any = None
        self._cursors = itertools.count()
        self._closed = False

    async def open(self, parameters: str) -> dict[str, int]:
        """Connect, fill the temporary database, and return the number of rows of each table."""
        return await self._call(lambda: self._open(parameters))

    def close(self) -> None:
        """Cancel any query, and end the transaction."""
        self._closed = True
        if self._connection is not None:
            with suppress(psycopg.Error):
                self._connection.cancel()
        self._thread.shutdown(cancel_futures=True)
        if self._connection is not None:
            self._connection.close()

    def totals(self, table: str, owner: str) -> tuple[int, float]:
        """See `BulkReader`."""
        query = f"SELECT count, checksum FROM {table}_totals WHERE owner = ?"  # noqa: S608 - a constant
        count, checksum = self._db.execute(query, (owner,)).fetchone() or (0, 0.0)
        return count, checksum

    async def batches(self, table: str, owner: str) -> AsyncIterator[list[Row]]:
        """See `BulkReader`."""
        _, order, size = BULK_TABLES[table]
        literal = sql.Literal(owner).as_string(self._connection)
        query = f"SELECT * FROM {table} WHERE {LOOKUP_COLUMNS[table][0]} = {literal} ORDER BY {order}"  # noqa: S608
        pages = self._pages(query, size, fits=self.totals(table, owner)[0] <= size)
        while page := await self._call(lambda: next(pages, None)):
            yield [defaultdict(lambda: None, row) for row in page]

    async def _call(self, function: Callable[[], T]) -> T:
        return await asyncio.wrap_future(self._thread.submit(function))

    def _open(self, parameters: str) -> dict[str, int]:
        self._connection = psycopg.connect(parameters, autocommit=True, prepare_threshold=None, row_factory=dict_row)
        self._execute(_BEGIN)
        counts = {}
        for row in self._execute(_TABLES).fetchall():
            table, quoted = row["relname"], quote_name(row["relname"])
            if table in BULK_TABLES:
                owner, term = LOOKUP_COLUMNS[table][0], BULK_TABLES[table].checksum_term
                columns = f"{owner} AS owner, count(*), sum({term})::float8 AS checksum"
                self._copy(f"{table}_totals", f"SELECT {columns} FROM {quoted} GROUP BY 1")  # noqa: S608
                ensure_index(self._db, f"{table}_totals", "owner")
                counts[table] = int(self._db.execute(f"SELECT total(count) FROM {table}_totals").fetchone()[0])  # noqa: S608
            elif table in LOOKUP_COLUMNS:
                counts[table] = self._copy(table, f"SELECT * FROM {quoted} ORDER BY 1")  # noqa: S608
            elif row["readable"]:
                counts[table] = self._execute(f"SELECT count(*) FROM {quoted}").fetchone()["count"]  # noqa: S608
        prepare_tables(self._db)
        return counts

    def _copy(self, table: str, query: str) -> int:
        """Store the result of a query in the temporary database, and return its number of rows."""
        names = [column.name for column in self._execute(f"{query} LIMIT 0").description]
        self._db.execute(f"CREATE TABLE {table} ({', '.join(map(quote_name, names))})")
        rows = (
            [value if isinstance(value, str | int | float | None) else str(value) for value in row.values()]
            for page in self._pages(query, COPY_ROWS)
            for row in page
        )
        return self._db.executemany(f"INSERT INTO {table} VALUES ({','.join('?' * len(names))})", rows).rowcount  # noqa: S608

    def _pages(self, query: str, size: int, *, fits: bool = False) -> Iterator[list[Row]]:
        """Yield the result of a query, through a cursor on the server unless it ``fits`` one page."""
        if fits:
            yield self._execute(query).fetchall()
            return
        cursor = f"rows_{next(self._cursors)}"
        self._execute(f"DECLARE {cursor} NO SCROLL CURSOR FOR {query}")
        while page := self._execute(f"FETCH {size} FROM {cursor}").fetchall():
            yield page
        self._execute(f"CLOSE {cursor}")

    def _execute(self, query: str) -> Any:
        if self._closed:
            raise psycopg.OperationalError("the import was canceled")
        return self._connection.execute(query)
