"""Checkpoint writer: applies memtables to the log's LMDB tables in one transaction."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec
from sortedcontainers import SortedList

from replica.consensus.interface import Record

from .envelope import Envelope
from .memtable import Memtable

RECORDS_AT_ONCE: Final = 32
"""Records encoded per write. Small chunks avoid a second copy of everything, and release the GIL often."""


class CheckpointWriter:
    """Writes memtables into one open LMDB transaction."""

    def __init__(self, environment: Any, transaction: Any, tables: dict[str, Any]) -> None:
        """``tables`` are the handles of the existing tables."""
        self._environment = environment
        self._transaction = transaction
        self._tables = tables
        self._encode = msgspec.msgpack.Encoder().encode
        self.created: dict[str, Any] = {}
        """Tables that this transaction creates. Their handles are valid elsewhere only after it commits."""

    def add(self, memtable: Memtable, epoch: int) -> None:
        """Write a memtable's discards, then its records with ``epoch``. Raises `lmdb.Error`."""
        for name, table in memtable.tables.items():
            handle = self._tables.get(name) or self.created.get(name)
            if handle is None:
                handle = self._environment.open_db(name.encode(), self._transaction)
                self.created[name] = handle
            for first, last in table.discards:
                self._discard(handle, first, last)
            if table.puts:
                self._put(handle, table.puts, memtable.keys(name), Envelope(name), epoch)

    def _put(
        self,
        handle: Any,
        puts: Mapping[bytes, Record],
        keys: SortedList[bytes],
        envelope: Envelope,
        epoch: int,
    ) -> None:
        encode = self._encode
        with self._transaction.cursor(handle) as cursor:
            # Keys after the table's last one are appended, which fills pages completely. Others must not be: the
            # binding silently skips keys that LMDB refuses to append.
            inside = keys.bisect_right(cursor.key()) if cursor.last() else 0
            for begin, end, append in ((0, inside, False), (inside, len(keys), True)):
                for at in range(begin, end, RECORDS_AT_ONCE):
                    chunk = keys[at : min(at + RECORDS_AT_ONCE, end)]
                    items = envelope.enclose_all(epoch, chunk, map(encode, map(puts.__getitem__, chunk)))
                    _, added = cursor.putmulti(items, append=append)
                    assert added == len(items), "a table took fewer records than it was given"

    def _discard(self, handle: Any, first: bytes, last: bytes) -> None:
        with self._transaction.cursor(handle) as cursor:
            if not cursor.last():
                return
            if cursor.key() < last and cursor.first() and cursor.key() >= first:
                # The whole table: dropping it frees pages instead of deleting record by record.
                self._transaction.drop(handle, delete=False)
                return
            found = cursor.set_range(first) if first else cursor.first()
            while found and cursor.key() < last:
                # Deleting moves the cursor on to the next record.
                found = cursor.delete() and bool(cursor.key())
