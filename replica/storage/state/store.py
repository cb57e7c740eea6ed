"""What the decided commands made of the data: a store on LMDB, without syncs.

When it is trusted after a restart stands in `generations`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final
from zlib import crc32

import lmdb

from replica.storage.disk.environment import DAMAGE, explain, measure, open_environment, open_tables
from replica.storage.disk.space import Usage

from .checksums import CHECKSUM_BYTES, CHECKSUM_MARKER, add_checksum, add_checksums
from .cursors import (
    HIDDEN,
    broken,
    damaged,
    few_items,
    hiding,
    last_before,
    open_record,
    open_records,
    scan_items,
    seek_in_sources,
)
from .view import StoreView

__all__ = ["STATE_MAP_BYTES", "LmdbStore"]

STATE_MAP_BYTES: Final = 64 << 30
"""Address space reserved for the state. The file is sparse and grows with its use."""


class LmdbStore:
    """Ordered tables on LMDB (`replica.kv.store.Store`). Used by one thread, except for what says otherwise.

    The write transaction is opened by the first access after a commit and kept open: reads go through it and see
    everything. Nothing else may open one.

    Records carry checksums (`replica.storage.state.checksums`), unless the environment is one of an earlier release.
    What does not match raises `CorruptState`, wherever it is read.
    """

    def __init__(self, path: Path, *, map_bytes: int = STATE_MAP_BYTES) -> None:
        """Open the environment in the directory ``path``. Raises `StorageError`."""
        self.path = path
        self._environment = open_environment(path, map_bytes=map_bytes, sync=False)
        try:
            self._tables: dict[str, Any] = open_tables(self._environment)
            if not self._tables:
                self._environment.open_db(CHECKSUM_MARKER.encode())
            self.sealed = not self._tables or self._tables.pop(CHECKSUM_MARKER, None) is not None
            """Do its records carry checksums?"""
        except lmdb.Error as error:
            self._environment.close()
            raise explain(path, error, "read the state") from error
        self.hides = hiding(self._tables)
        """The tables of which it hides keys in the parts beneath."""
        self._transaction: Any = None
        self._cursors: dict[str, Any] = {}

    # ------------------------------------------------------------------------------------------------ transactions

    def _begin(self) -> Any:
        try:
            self._transaction = self._environment.begin(write=True)
        except lmdb.Error as error:
            raise explain(self.path, error, "begin to write the state") from error
        return self._transaction

    def commit(self) -> None:
        """End the open transaction: it survives the process now. Raises `StorageFull`, `SyncFailed`; fatal."""
        transaction = self._transaction
        if transaction is None:
            return
        self._transaction = None
        self._cursors = {}
        try:
            transaction.commit()
        except (lmdb.Error, OSError) as error:
            raise explain(self.path, error, "commit the state") from error

    def abort(self) -> None:
        """Forget everything since the last commit; the store must be closed next, since handles may be gone with it."""
        transaction, self._transaction, self._cursors = self._transaction, None, {}
        if transaction is not None:
            transaction.abort()

    def sync(self) -> None:
        """Put on disk what has been committed. Raises `SyncFailed`."""
        try:
            self._environment.sync(True)
        except (lmdb.Error, OSError) as error:
            raise explain(self.path, error, "sync the state") from error

    def close(self) -> None:
        """Close without committing what is open."""
        self.abort()
        self._environment.close()

    def _table(self, name: str) -> Any:
        transaction = self._transaction or self._begin()
        table = self._tables.get(name)
        if table is None:
            try:
                table = self._environment.open_db(name.encode(), transaction)
            except lmdb.Error as error:
                raise explain(self.path, error, f"create table {name!r} of the state") from error
            self._tables[name] = table
        return table

    def _cursor(self, name: str) -> Any:
        # One cursor a table and transaction, for positioned reads: making one costs as much as the read.
        cursor = self._cursors.get(name)
        if cursor is None:
            table = self._table(name)
            cursor = self._cursors[name] = self._transaction.cursor(table)
        return cursor

    # ------------------------------------------------------------------------------------------------------ reading

    def get(self, table: str, key: bytes) -> bytes | None:
        """The value, or None."""
        handle = self._tables.get(table) or self._table(table)
        try:
            value: bytes | None = (self._transaction or self._begin()).get(key, None, handle)
        except DAMAGE as error:
            raise damaged(table, key, error) from error
        return value if value is None or not self.sealed else open_record(table, key, value)

    def seek(self, table: str, key: bytes) -> tuple[bytes, bytes] | None:
        """The first item at or behind ``key``."""
        # Nearly every put looks its key up here: `stored` and `opened` would be two calls more.
        cursor = self._cursors.get(table) or self._cursor(table)
        try:
            if not cursor.set_range(key):
                return None
            found, record = cursor.item()
        except DAMAGE as error:
            raise damaged(table, key, error) from error
        if not self.sealed:
            return found, record
        if crc32(found + record):
            raise broken(table, found)
        return found, record[:-CHECKSUM_BYTES]

    def seek_many(self, table: str, starts: list[bytes], suffix_bytes: int) -> list[tuple[bytes, bytes] | None]:
        """See `replica.kv.store.Reader.seek_many`."""
        cursor = self.cursor(table)
        return seek_in_sources(table, [] if cursor is None else [(cursor, self.sealed, ())], starts, suffix_bytes)

    def cursor(self, table: str) -> Any:
        """The shared cursor for positioned reads of a table."""
        return self._cursors.get(table) or self._cursor(table)

    def stored(self, table: str, key: bytes) -> tuple[bytes, bytes] | None:
        """The same as it is stored, and unchecked: for whoever looks in several places and takes the nearest."""
        cursor = self._cursors.get(table) or self._cursor(table)
        try:
            found: tuple[bytes, bytes] | None = cursor.item() if cursor.set_range(key) else None
        except DAMAGE as error:
            raise damaged(table, key, error) from error
        return found

    def opened(self, table: str, item: tuple[bytes, bytes]) -> tuple[bytes, bytes]:
        """The item that `stored` has found, checked. Raises `CorruptState`."""
        if not self.sealed:
            return item
        key, stored = item
        if crc32(key + stored):  # as `is_intact`, which would be a call more for each put
            raise broken(table, key)
        return key, stored[:-CHECKSUM_BYTES]

    def seek_before(self, table: str, key: bytes) -> tuple[bytes, bytes] | None:
        """The last item before ``key``; an empty key means the last of the table."""
        found = last_before(table, self._cursors.get(table) or self._cursor(table), key)
        return None if found is None else self.opened(table, found)

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Items in ``[first, last)`` (empty ``last``: to the end). The table must not be written while it runs."""
        found = self.scan_stored(table, first, last, reverse=reverse)
        return open_records(table, found) if self.sealed else found

    def few(self, table: str, first: bytes, last: bytes) -> list[tuple[bytes, bytes]] | None:
        """All items in ``[first, last)`` if they are few and small; else None."""
        return few_items(table, self._cursor(table), first, last, sealed=self.sealed)

    def scan_stored(
        self, table: str, first: bytes, last: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """The same as it is stored, and unchecked: for whoever stores it elsewhere as it is."""
        handle = self._table(table)
        return scan_items(self._transaction, table, handle, first, last, reverse=reverse)

    def count(self, table: str) -> int:
        """How many items the table holds."""
        handle = self._table(table)
        entries: int = self._transaction.stat(handle)["entries"]
        return entries

    def tables(self) -> list[str]:
        """The names of the tables."""
        return sorted(name for name in self._tables if not name.startswith(HIDDEN))

    # ------------------------------------------------------------------------------------------------------ writing

    def hide(self, table: str, key: bytes) -> None:
        """The key is gone, though a part beneath this one holds it. Raises `StorageFull`; fatal."""
        self.hides.add(table)
        self.put(HIDDEN + table, key, b"")

    def put(self, table: str, key: bytes, value: bytes) -> None:
        """Insert or replace. Raises `StorageFull`; fatal."""
        handle = self._tables.get(table) or self._table(table)
        if self.sealed:
            value = add_checksum(key, value)
        try:
            (self._transaction or self._begin()).put(key, value, db=handle)
        except lmdb.Error as error:
            raise explain(self.path, error, "write to the state") from error

    def put_many(self, table: str, items: list[tuple[bytes, bytes]], *, append: bool = False) -> None:
        """Insert or replace several; ``append`` promises ascending keys behind the last one of the table.

        Raises `StorageFull`; fatal. Raises `ValueError` when the promise is broken.
        """
        cursor = self._cursors.get(table) or self._cursor(table)
        if self.sealed:
            items = add_checksums(items)
        try:
            _, added = cursor.putmulti(items, append=append)
        except lmdb.Error as error:
            raise explain(self.path, error, "write to the state") from error
        if added != len(items):
            # The binding passes over, silently, what LMDB refuses to append.
            raise ValueError(f"table {table!r}: {len(items) - added} of {len(items)} appended keys did not ascend")

    def delete(self, table: str, key: bytes) -> bool:
        """Remove; True when it was there."""
        handle = self._tables.get(table) or self._table(table)
        try:
            removed: bool = (self._transaction or self._begin()).delete(key, b"", handle)
        except lmdb.Error as error:
            raise explain(self.path, error, "write to the state") from error
        return removed

    def delete_many(self, table: str, keys: Iterable[bytes]) -> None:
        """Remove several; absent ones are passed over."""
        handle = self._table(table)
        delete = self._transaction.delete
        try:
            for key in keys:
                delete(key, b"", handle)
        except lmdb.Error as error:
            raise explain(self.path, error, "write to the state") from error

    def clear(self) -> None:
        """Remove everything, as part of the open transaction."""
        transaction = self._transaction or self._begin()
        try:
            for handle in self._tables.values():
                transaction.drop(handle, delete=False)
        except lmdb.Error as error:
            raise explain(self.path, error, "clear the state") from error

    # ----------------------------------------------------------------------------------------------------- snapshots

    def view(self) -> StoreView:
        """What has been committed, as it stands now, to be read on another thread while this one goes on."""
        return StoreView(self._environment, dict(self._tables), sealed=self.sealed)

    def usage(self) -> Usage:
        """How full the environment is, seen from its last commit."""
        return measure("the state", self._environment, self._tables)
