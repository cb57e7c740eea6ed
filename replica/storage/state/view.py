"""A view of the committed state, for another thread than the one that writes it."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any
from zlib import crc32

from replica.kv.chunks import take_chunk
from replica.kv.layout import CorruptState
from replica.storage.disk.environment import DAMAGE, measure

from .checksums import AT_ONCE_MAX, CHECKSUM_BYTES, CHECKSUM_MARKER, first_corrupt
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


class StoreView:
    """A read transaction over the committed state (`replica.kv.store.Reader`).

    Any one thread may use it, and must close it, before the store is: the pages that it sees are not used again before
    that.
    """

    def __init__(
        self, environment: Any, tables: dict[str, Any], *, sealed: bool | None = None, holder: object = None
    ) -> None:
        """``sealed``: do the records carry checksums? For None the ``tables`` tell. ``holder`` is kept alive for as
        long as the view is."""
        self._environment = environment
        self._holder = holder
        self._transaction = environment.begin()
        with self._transaction.cursor() as cursor:
            names = {key.decode() for key in cursor.iternext(True, False)}
        # A table of the open write transaction isn't there yet for this view.
        self._tables = {name: handle for name, handle in tables.items() if name in names and name != CHECKSUM_MARKER}
        self.sealed = CHECKSUM_MARKER in tables if sealed is None else sealed
        self.hides = hiding(self._tables)
        """The tables of which it hides keys in the parts beneath."""
        self._cursors: dict[str, Any] = {}

    def again(self) -> StoreView:
        """Another view, for another thread, of an environment that nobody writes."""
        return StoreView(self._environment, self._tables, sealed=self.sealed, holder=self._holder)

    @property
    def used_bytes(self) -> int:
        """What the environment takes."""
        return measure("the state", self._environment, self._tables).used_bytes

    def _cursor(self, table: str) -> Any:
        cursor = self._cursors.get(table)
        if cursor is None:
            cursor = self._cursors[table] = self._transaction.cursor(self._tables[table])
        return cursor

    def tables(self) -> list[str]:
        """The names of the tables."""
        return sorted(name for name in self._tables if not name.startswith(HIDDEN))

    def items(self, table: str) -> Iterator[tuple[bytes, bytes]]:
        """All items of a table, ascending."""
        return self.scan(table, b"", b"")

    def get(self, table: str, key: bytes) -> bytes | None:
        """The value, or None."""
        if table not in self._tables:
            return None
        try:
            value: bytes | None = self._transaction.get(key, None, self._tables[table])
        except DAMAGE as error:
            raise damaged(table, key, error) from error
        return value if value is None or not self.sealed else open_record(table, key, value)

    def seek(self, table: str, key: bytes) -> tuple[bytes, bytes] | None:
        """The first item at or behind ``key``."""
        found = self.stored(table, key)
        return None if found is None else self.opened(table, found)

    def seek_many(self, table: str, starts: list[bytes], suffix_bytes: int) -> list[tuple[bytes, bytes] | None]:
        """See `replica.kv.store.Reader.seek_many`."""
        cursor = self.cursor(table)
        return seek_in_sources(table, [] if cursor is None else [(cursor, self.sealed, ())], starts, suffix_bytes)

    def cursor(self, table: str) -> Any:
        """The shared cursor for positioned reads of a table; None if there is no such table."""
        return self._cursor(table) if table in self._tables else None

    def stored(self, table: str, key: bytes) -> tuple[bytes, bytes] | None:
        """As `LmdbStore.stored`."""
        cursor = self._cursors.get(table)
        if cursor is None:
            if table not in self._tables:
                return None
            cursor = self._cursor(table)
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
        if table not in self._tables:
            return None
        found = last_before(table, self._cursor(table), key)
        return None if found is None else self.opened(table, found)

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Items in ``[first, last)`` (empty ``last``: to the end)."""
        found = self.scan_stored(table, first, last, reverse=reverse)
        return open_records(table, found) if self.sealed else found

    def few(self, table: str, first: bytes, last: bytes) -> list[tuple[bytes, bytes]] | None:
        """As `LmdbStore.few`."""
        if table not in self._tables:
            return []
        return few_items(table, self._cursor(table), first, last, sealed=self.sealed)

    def scan_stored(
        self, table: str, first: bytes, last: bytes, *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """As `LmdbStore.scan_stored`."""
        if table not in self._tables:
            return iter(())
        return scan_items(self._transaction, table, self._tables[table], first, last, reverse=reverse)

    def verify(self, *, between: Callable[[], object] = lambda: None) -> int:
        """Read everything, what is hidden included; returns how many bytes that was.

        ``between`` is called every `AT_ONCE_MAX` records; what it raises ends the reading. Raises `CorruptState`.
        """
        total = 0
        for table, handle in sorted(self._tables.items()):
            expected = self._transaction.stat(handle)["entries"]
            count = 0
            before = b""
            rows = scan_items(self._transaction, table, handle)
            while some := take_chunk(rows, AT_ONCE_MAX):
                if self.sealed and (key := first_corrupt(some)) is not None:
                    raise broken(table, key)
                keys = [key for key, _ in some]
                if keys[0] <= before or sorted(keys) != keys:
                    raise CorruptState(table, keys[0], "the keys behind it do not ascend")
                self._look_up(table, keys)
                before = keys[-1]
                count += len(some)
                if count > expected:  # also the end of a walk that goes round in circles
                    break
                total += sum([len(key) + len(value) for key, value in some])
                between()
            if count != expected:
                raise CorruptState(table, before, f"{count} records are found where {expected} are counted")
        return total

    def _look_up(self, table: str, keys: list[bytes]) -> None:
        """A scan goes from page to page. Only a lookup uses the keys in the pages above, which no checksum covers."""
        for key in keys:
            if self.get(table, key) is None:
                raise CorruptState(table, key, "a lookup does not find it")

    def count(self, table: str) -> int:
        """How many items the table holds."""
        if table not in self._tables:
            return 0
        entries: int = self._transaction.stat(self._tables[table])["entries"]
        return entries

    def close(self) -> None:
        """Let go of the pages, and of the environment where nobody else has it open."""
        transaction, self._transaction, self._cursors = self._transaction, None, {}
        if transaction is not None:
            transaction.abort()
        self._environment = self._holder = None
        self._tables = {}
