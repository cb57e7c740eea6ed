"""An in-memory `Store` for tests and the simulator.

`crash` rolls back to the last `commit`, using an undo log of the open transaction.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from sortedcontainers import SortedDict

from .chunks import READ_CHUNK_BYTES


class MemoryStore:
    """Named ordered tables in memory."""

    def __init__(self) -> None:
        self._tables: dict[str, SortedDict] = {}
        self._undo: dict[tuple[str, bytes], bytes | None] = {}
        self.commits = 0
        """How often `commit` was called."""

    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value, or None."""
        found: bytes | None = self._table(table).get(key)
        return found

    def put(self, table: str, key: bytes, value: bytes) -> None:
        """Insert or replace."""
        self._remember(table, key)
        self._table(table)[key] = value

    def put_many(self, table: str, items: list[tuple[bytes, bytes]], *, append: bool = False) -> None:
        """Insert or replace several. Raises `ValueError` if ``append`` is set and a key is out of order."""
        rows = self._table(table)
        for key, value in items:
            if append and rows and key <= rows.peekitem(-1)[0]:
                raise ValueError(f"key {key.hex()} is not after the last key of table {table!r}")
            self._remember(table, key)
            rows[key] = value

    def delete(self, table: str, key: bytes) -> bool:
        """Remove the key; return True if it was there."""
        self._remember(table, key)
        return self._table(table).pop(key, None) is not None

    def delete_many(self, table: str, keys: Iterable[bytes]) -> None:
        """Remove several; absent ones are ignored."""
        for key in keys:
            self.delete(table, key)

    def seek(self, table: str, key: bytes) -> tuple[bytes, bytes] | None:
        """Return the first item at or after ``key``."""
        rows = self._table(table)
        index = rows.bisect_left(key)
        return rows.peekitem(index) if index < len(rows) else None

    def seek_many(self, table: str, starts: list[bytes], suffix_bytes: int) -> list[tuple[bytes, bytes] | None]:
        """See `replica.kv.store.Reader.seek_many`."""
        found: list[tuple[bytes, bytes] | None] = []
        size = 0
        for start in starts:
            item = self.seek(table, start)
            if item is not None and item[0][:-suffix_bytes] == start[:-suffix_bytes]:
                size += len(item[1])
            else:
                item = None
            found.append(item)
            if size >= READ_CHUNK_BYTES:
                break
        return found

    def seek_before(self, table: str, key: bytes) -> tuple[bytes, bytes] | None:
        """Return the last item before ``key``; an empty key means the last of the table."""
        rows = self._table(table)
        index = rows.bisect_left(key) if key else len(rows)
        return rows.peekitem(index - 1) if index else None

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over ``[first, last)`` (empty ``last``: to the end). The table must not be written meanwhile."""
        rows = self._table(table)
        for key in rows.irange(first, last or None, inclusive=(True, False), reverse=reverse):
            yield key, rows[key]

    def count(self, table: str) -> int:
        """Return the number of items in the table."""
        return len(self._table(table))

    def clear(self) -> None:
        """Remove everything, as part of the open transaction."""
        for table, rows in self._tables.items():
            for key in rows:
                self._remember(table, key)
            rows.clear()

    def commit(self) -> None:
        """End the open transaction and begin the next."""
        self._undo.clear()
        self.commits += 1

    # ------------------------------------------------------------------------------------- for tests and the simulator

    def crash(self) -> None:
        """Lose everything since the last commit."""
        for (table, key), value in self._undo.items():
            if value is None:
                self._table(table).pop(key, None)
            else:
                self._table(table)[key] = value
        self._undo.clear()

    def copy(self) -> MemoryStore:
        """Return an independent copy in which the open transaction is committed."""
        twin = MemoryStore()
        twin._tables = {table: rows.copy() for table, rows in self._tables.items()}
        return twin

    def contents(self) -> dict[str, dict[bytes, bytes]]:
        """Return all items by table and key, without empty tables."""
        return {table: dict(rows) for table, rows in sorted(self._tables.items()) if rows}

    def _table(self, table: str) -> SortedDict:
        rows = self._tables.get(table)
        if rows is None:
            rows = self._tables[table] = SortedDict()
        return rows

    def _remember(self, table: str, key: bytes) -> None:
        if (table, key) not in self._undo:
            self._undo[table, key] = self._table(table).get(key)
