"""One SQLite database on its own thread.

Python gives up the GIL for each row that SQLite takes or returns, and a busy event loop may keep it for milliseconds.
So statements take many rows at once, and return them as one JSON text.
"""

from __future__ import annotations

import asyncio
import logging
import os
import sqlite3
import threading
import time
import weakref
import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import chain
from pathlib import Path
from typing import Any, Final, TypeAlias, TypeVar

import msgspec

from synod.metadata.index.schema import FORMAT, SCHEMA

T = TypeVar("T")

Parameters: TypeAlias = Sequence[Any] | Mapping[str, Any]

VARIABLES_MAX: Final = 999
"""In one statement: the default before SQLite 3.32. It is set on every release, so that tests meet it too."""

FILES_MAX: Final = 16
"""Consoles that may keep an index of the same store in one directory. Further ones use temporary files."""

ABANDONED_AFTER_S: Final = 30 * 86_400
"""A file that is not open and has not been written for so long is deleted: its store or its address may be gone."""

CACHE_BYTES: Final = 8 << 20

INSERTED_ROWS: Final = (128, 64, 16, 1)
"""Rows in one statement. There are few sizes, because each is compiled and cached."""

_DAMAGE: Final = frozenset({sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB})
_DISK_FAILURES: Final = frozenset(
    {sqlite3.SQLITE_IOERR, sqlite3.SQLITE_FULL, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_READONLY}
)

_LOG: Final = logging.getLogger(__name__)


class IndexLost(Exception):
    """The index cannot be trusted or used any more, and must be built again."""

    def __init__(self, reason: str, *, is_disk_failure: bool = False) -> None:
        super().__init__(reason)
        self.is_disk_failure = is_disk_failure


class SqlFile:
    """Runs transactions in the order of their submission.

    Args:
        stem: the file's path without a suffix, or None for a temporary file. SQLite's exclusive lock keeps other
            processes out, and each of those takes the next free number.
        release: a file that another release wrote is emptied.
    """

    def __init__(self, stem: Path | None, release: str) -> None:
        self._version = zlib.crc32(f"{release} {FORMAT} {SCHEMA}".encode()) >> 1
        self.cache_bytes = CACHE_BYTES
        self._stem = stem
        self._path: Path | None = None
        self._thread = ThreadPoolExecutor(1, "synod-index")
        self._connection: sqlite3.Connection | None = None
        self._applied_cache_bytes = 0
        self._failure: IndexLost | None = None
        self._running: object = None
        self._running_lock = threading.Lock()

    def submit(self, job: Callable[[sqlite3.Connection], T]) -> asyncio.Future[T]:
        """Queue a transaction that later ones rely on: if it fails, they all raise `IndexLost`. Do not cancel it."""

        def run_or_fail() -> T:
            try:
                return self._transact(job)
            except Exception as error:
                self._failure = self._failure or IndexLost(f"it could not be updated ({error})")
                raise self._failure from error

        return self._queue(run_or_fail)

    async def run(self, job: Callable[[sqlite3.Connection], T]) -> T:
        """Run a transaction, which cancellation interrupts. Raises `IndexLost`."""
        try:
            return await self._queue(lambda: self._transact(job))
        except asyncio.CancelledError:
            with self._running_lock:
                if self._running is job and self._connection is not None:
                    self._connection.interrupt()
            raise

    async def close(self, *, delete: bool = False) -> None:
        """Close the file, once the queued transactions have ended."""

        def close() -> None:
            self._failure = self._failure or IndexLost("it was closed")
            if self._connection is not None:
                # While it is locked, no other process can have begun to use it.
                if delete and self._path is not None:
                    _delete(self._path)
                self._connection.close()

        with suppress(IndexLost):
            closed = self._queue(close)
            self._thread.shutdown(wait=False)
            await asyncio.shield(closed)

    def _queue(self, work: Callable[[], T]) -> asyncio.Future[T]:
        try:
            return asyncio.get_running_loop().run_in_executor(self._thread, work)
        except RuntimeError:
            raise IndexLost("it was closed") from None

    def _transact(self, job: Callable[[sqlite3.Connection], T]) -> T:
        if self._failure is not None:
            raise self._failure
        try:
            connection = self._connection or self._open()
            if self._applied_cache_bytes != self.cache_bytes:
                self._applied_cache_bytes = self.cache_bytes
                connection.execute(f"PRAGMA cache_size = {-(self.cache_bytes >> 10)}")
            with connection:
                connection.execute("BEGIN")
                self._running = job
                try:
                    return job(connection)
                finally:
                    with self._running_lock:
                        self._running = None
        except sqlite3.Error as error:
            if (code := _code_of(error)) in _DAMAGE | _DISK_FAILURES:
                self._failure = IndexLost(f"SQLite reports: {error}", is_disk_failure=code in _DISK_FAILURES)
                raise self._failure from error
            raise

    def _open(self) -> sqlite3.Connection:
        _check_library()
        connection = None
        if self._stem is not None:
            try:
                connection = self._open_file(self._stem)
            except (OSError, sqlite3.Error) as error:
                _LOG.warning("the search index will be temporary: cannot use %s (%s)", self._stem.parent, error)
        self._connection = connection = connection or _connect("", self._version)
        weakref.finalize(self, connection.close)
        return connection

    def _open_file(self, stem: Path) -> sqlite3.Connection | None:
        stem.parent.mkdir(0o700, parents=True, exist_ok=True)
        stem.parent.chmod(0o700)
        for number in range(FILES_MAX):
            path = stem.with_name(f"{stem.name}.{number}.sqlite")
            try:
                connection = _connect_or_replace(path, self._version)
            except sqlite3.OperationalError as error:
                if _code_of(error) != sqlite3.SQLITE_BUSY:
                    raise
            else:
                self._path = path
                _delete_abandoned(stem.parent)
                return connection
        return None


def _check_library() -> None:
    with closing(sqlite3.connect(":memory:")) as connection, suppress(sqlite3.OperationalError):
        connection.execute("SELECT json_array()")
        if sqlite3.sqlite_version_info >= (3, 26):
            return
    raise IndexLost(f"it needs a Python with SQLite 3.26 or later and JSON1, and this one has {sqlite3.sqlite_version}")


def _connect_or_replace(path: Path, version: int) -> sqlite3.Connection:
    # An existing file is not opened here: closing any descriptor of a file releases the process's locks on it.
    with suppress(FileExistsError):
        os.close(os.open(path, os.O_CREAT | os.O_EXCL, 0o600))
    try:
        return _connect(str(path), version)
    except (IndexLost, sqlite3.DatabaseError) as error:
        if isinstance(error, sqlite3.Error) and _code_of(error) not in _DAMAGE:
            raise
    _delete(path)
    path.touch(0o600, exist_ok=False)
    return _connect(str(path), version)


def _connect(path: str, version: int) -> sqlite3.Connection:
    connection = sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)
    try:
        connection.setlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER, VARIABLES_MAX)
        connection.executescript(
            "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL;"
            "PRAGMA journal_size_limit = 16777216; PRAGMA foreign_keys = ON; BEGIN EXCLUSIVE; COMMIT;"
        )
        if not (found := scalar(connection, "PRAGMA user_version")):
            connection.executescript(f"BEGIN; {SCHEMA} PRAGMA user_version = {version}; COMMIT;")
        elif found != version:
            raise IndexLost("another release wrote it")
    except BaseException:
        connection.close()
        raise
    return connection


def _delete_abandoned(directory: Path) -> None:
    for path in directory.glob("*.sqlite"):
        with suppress(OSError, sqlite3.Error):  # such as the lock of a console that has it open
            written = max(each.stat().st_mtime for each in (path, Path(f"{path}-wal")) if each == path or each.exists())
            if time.time() - written > ABANDONED_AFTER_S:
                with closing(sqlite3.connect(path, timeout=0, isolation_level=None)) as connection:
                    connection.executescript("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT;")
                    _delete(path)


def _delete(path: Path) -> None:
    for suffix in ("-wal", ""):
        with suppress(OSError):
            os.unlink(f"{path}{suffix}")


def _code_of(error: sqlite3.Error) -> int:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


def scalar(connection: sqlite3.Connection, query: str, parameters: Parameters = ()) -> Any:
    """Return the first column of a query's first row, or None."""
    rows = connection.execute(query, parameters).fetchall()
    return rows[0][0] if rows else None


def used_bytes(connection: sqlite3.Connection) -> int:
    """Return the size of the database without its free pages."""
    pages = scalar(connection, "PRAGMA page_count") - scalar(connection, "PRAGMA freelist_count")
    return int(pages * scalar(connection, "PRAGMA page_size"))


def to_json(values: Iterable[Any]) -> str:
    """Encode values for ``json_each``."""
    return msgspec.json.encode(list(values)).decode()


def insert_rows(connection: sqlite3.Connection, statement: str, rows: Sequence[Sequence[Any]]) -> None:
    """Run a statement such as ``INSERT INTO t`` with rows of equal length as its ``VALUES``."""
    at = 0
    for size in INSERTED_ROWS:
        while len(rows) - at >= size and size * len(rows[0]) <= VARIABLES_MAX:
            values = ",".join([f"({','.join('?' * len(rows[0]))})"] * size)
            connection.execute(f"{statement} VALUES {values}", list(chain.from_iterable(rows[at : at + size])))
            at += size
