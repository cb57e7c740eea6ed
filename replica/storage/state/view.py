"""Read access to one LMDB environment of the state: the shared read methods, and a point-in-time view."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from typing import Any

from replica.kv.chunks import take_chunk
from replica.kv.layout import CorruptState
from replica.storage.disk.crc import crc32
from replica.storage.disk.environment import DAMAGE, measure

from .checksums import AT_ONCE_MAX, CHECKSUM_BYTES, CHECKSUM_MARKER, Item, first_corrupt
from .cursors import (
    TOMBSTONE_PREFIX,
    checksum_error,
    last_before,
    page_error,
    read_short_range,
    scan_items,
    seek_in_sources,
    tables_with_tombstones,
    verify_chunk,
    verify_record,
    verify_records,
)


class LmdbReader(ABC):
    """The reads that `LmdbStore` and `StoreView` share. Verified reads raise `CorruptState`."""

    checksummed: bool
    tombstoned_tables: set[str]
    """The tables in which it masks keys of lower parts."""
    _tables: dict[str, Any]
    _cursors: dict[str, Any]
    _environment: Any

    @property
    def identity(self) -> int:
        """Equal for the readers of one open environment."""
        return id(self._environment)

    @abstractmethod
    def cursor(self, table: str) -> Any:
        """Return the table's shared cursor, or None without such a table. Creating one costs as much as a read."""

    @abstractmethod
    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value, or None."""

    @abstractmethod
    def scan_raw(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Item]:
        """Like `scan`, but keep the checksums and do not verify them."""

    def tables(self) -> list[str]:
        """Return the names of the tables."""
        return sorted(name for name in self._tables if not name.startswith(TOMBSTONE_PREFIX))

    def seek_many(self, table: str, starts: list[bytes], suffix_bytes: int) -> list[Item | None]:
        """See `replica.kv.store.Reader.seek_many`."""
        cursor = self.cursor(table)
        sources = [] if cursor is None else [(cursor, self.checksummed, (), None)]
        return seek_in_sources(table, sources, starts, suffix_bytes)

    def seek_raw(self, table: str, key: bytes) -> Item | None:
        """Return the first item at or after ``key``, unverified."""
        cursor = self._cursors.get(table) or self.cursor(table)
        try:
            found: Item | None = cursor.item() if cursor is not None and cursor.set_range(key) else None
        except DAMAGE as error:
            raise page_error(table, key, error) from error
        return found

    def verify_item(self, table: str, item: Item) -> Item:
        """Verify and strip the checksum of a raw item."""
        if not self.checksummed:
            return item
        key, stored = item
        if crc32(key + stored):  # `is_intact`, inlined because this runs for every put
            raise checksum_error(table, key)
        return key, stored[:-CHECKSUM_BYTES]

    def verify_items(self, table: str, items: list[Item]) -> list[Item]:
        """Like `verify_item` for several, but faster."""
        return verify_chunk(table, items) if self.checksummed else items

    def seek_before(self, table: str, key: bytes) -> Item | None:
        """Return the last item before ``key``; an empty key means the last of the table."""
        cursor = self.cursor(table)
        found = None if cursor is None else last_before(table, cursor, key)
        return None if found is None else self.verify_item(table, found)

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Item]:
        """Iterate over ``[first, last)`` (empty ``last``: to the end). The table must not be written meanwhile."""
        found = self.scan_raw(table, first, last, reverse=reverse)
        return verify_records(table, found) if self.checksummed else found

    def read_short_range(self, table: str, first: bytes, last: bytes) -> list[Item] | None:
        """Return all items in ``[first, last)`` if they are few and small, else None."""
        cursor = self.cursor(table)
        return [] if cursor is None else read_short_range(table, cursor, first, last, checksummed=self.checksummed)


class StoreView(LmdbReader):
    """A read transaction over the committed state (`replica.kv.store.Reader`), for use by one thread.

    It must be closed before the store. LMDB cannot reuse the pages that it sees while it is open.
    """

    def __init__(
        self, environment: Any, tables: dict[str, Any], *, checksummed: bool | None = None, holder: object = None
    ) -> None:
        """If ``checksummed`` is None, it is derived from ``tables``. ``holder`` is kept alive with the view."""
        self._environment = environment
        self._holder = holder
        self._transaction = environment.begin()
        with self._transaction.cursor() as cursor:
            names = {key.decode() for key in cursor.iternext(True, False)}
        # A table created by the open write transaction is not visible to this view.
        self._tables = {name: handle for name, handle in tables.items() if name in names and name != CHECKSUM_MARKER}
        self.checksummed = CHECKSUM_MARKER in tables if checksummed is None else checksummed
        self.tombstoned_tables = tables_with_tombstones(self._tables)
        self._cursors: dict[str, Any] = {}

    def duplicate(self) -> StoreView:
        """Return a second view of an immutable environment, for another thread."""
        return StoreView(self._environment, self._tables, checksummed=self.checksummed, holder=self._holder)

    @property
    def used_bytes(self) -> int:
        """The size of the environment's pages in use."""
        return measure("the state", self._environment, self._tables).used_bytes

    def items(self, table: str) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over all items of a table, ascending."""
        return self.scan(table, b"", b"")

    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value, or None."""
        if table not in self._tables:
            return None
        try:
            value: bytes | None = self._transaction.get(key, None, self._tables[table])
        except DAMAGE as error:
            raise page_error(table, key, error) from error
        return value if value is None or not self.checksummed else verify_record(table, key, value)

    def seek(self, table: str, key: bytes) -> tuple[bytes, bytes] | None:
        """Return the first item at or after ``key``."""
        found = self.seek_raw(table, key)
        return None if found is None else self.verify_item(table, found)

    def cursor(self, table: str) -> Any:
        """See `LmdbReader.cursor`."""
        cursor = self._cursors.get(table)
        if cursor is None and table in self._tables:
            cursor = self._cursors[table] = self._transaction.cursor(self._tables[table])
        return cursor

    def scan_raw(
        self, table: str, first: bytes, last: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """See `LmdbReader.scan_raw`."""
        if table not in self._tables:
            return iter(())
        return scan_items(self._transaction, table, self._tables[table], first, last, reverse=reverse)

    def verify(self, *, between: Callable[[], object] = lambda: None) -> int:
        """Verify all records, including tombstones, and return their total size. Raises `CorruptState`.

        ``between`` is called every `AT_ONCE_MAX` records, and may raise to abort.
        """
        total = 0
        for table, handle in sorted(self._tables.items()):
            expected = self._transaction.stat(handle)["entries"]
            count = 0
            before = b""
            rows = scan_items(self._transaction, table, handle)
            while chunk := take_chunk(rows, AT_ONCE_MAX):
                if self.checksummed and (key := first_corrupt(chunk)) is not None:
                    raise checksum_error(table, key)
                keys = [key for key, _ in chunk]
                if keys[0] <= before or sorted(keys) != keys:
                    raise CorruptState(table, keys[0], "the keys after it do not ascend")
                self._look_up(table, keys)
                before = keys[-1]
                count += len(chunk)
                if count > expected:  # this also ends a scan that corruption has made cyclic
                    break
                total += sum([len(key) + len(value) for key, value in chunk])
                between()
            if count != expected:
                raise CorruptState(table, before, f"{count} records are found where {expected} are counted")
        return total

    def _look_up(self, table: str, keys: list[bytes]) -> None:
        """Look each key up. Unlike a scan, this uses the keys in branch pages, which no checksum covers."""
        for key in keys:
            if self.get(table, key) is None:
                raise CorruptState(table, key, "a lookup does not find it")

    def count(self, table: str) -> int:
        """Return the number of items in the table."""
        if table not in self._tables:
            return 0
        entries: int = self._transaction.stat(self._tables[table])["entries"]
        return entries

    def close(self) -> None:
        """End the read transaction and drop the reference to the environment."""
        transaction, self._transaction, self._cursors = self._transaction, None, {}
        if transaction is not None:
            transaction.abort()
        self._environment = self._holder = None
        self._tables = {}
