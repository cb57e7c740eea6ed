"""Log reader: merges submitted writes, the memtables and the LMDB tables, in that order of precedence."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from operator import itemgetter
from pathlib import Path
from typing import Any, Protocol, TypeAlias

import lmdb

from replica.consensus.codec import MalformedValue
from replica.consensus.interface import Put, Record, Write
from replica.storage.errors import UnreadableRecord

from .envelope import Envelope, RecordFault
from .memtable import Memtable

Decode: TypeAlias = Callable[[str, bytes], Record]
"""Decodes a record of a table. Raises `MalformedValue`, or `KeyError` for an unknown table."""


class ReadableLog(Protocol):
    """The attributes of `LogEnvironment` that a reader uses."""

    path: Path
    epoch: int
    environment: Any
    tables: dict[str, Any]
    memtables: tuple[Memtable, ...]
    expected: deque[tuple[int, Sequence[Write]]]


class LogReader:
    """Reads one protocol's tables, including its uncommitted writes (`replica.consensus.interface.Stable`)."""

    def __init__(self, log: ReadableLog, decode: Decode, *, check_epoch: bool, inherited: bool = False) -> None:
        """With ``check_epoch``, records of other epochs are unreadable; ``inherited`` allows earlier epochs."""
        self._log = log
        self._decode = decode
        self._check_epoch = check_epoch
        self._inherited = inherited
        self._envelopes: dict[str, Envelope] = {}

    def get(self, table: str, key: bytes) -> Record | None:
        """Return the record, or None. Raises `UnreadableRecord`."""
        log = self._log
        if log.expected:
            for _, writes in reversed(log.expected):
                for write in reversed(writes):
                    if write.table != table:
                        continue
                    if isinstance(write, Put):
                        if write.key == key:
                            return write.record
                    elif write.first <= key < write.last:
                        return None
        for memtable in log.memtables:
            found = memtable.tables.get(table)
            if found is not None:
                record = found.puts.get(key)
                if record is not None:
                    return record
                if found.discards and found.hides(key):
                    return None
        handle = log.tables.get(table)
        if handle is None:
            return None
        try:
            with log.environment.begin() as transaction:
                stored = transaction.get(key, None, handle)
        except lmdb.Error as error:
            raise UnreadableRecord(log.path, table, key, str(error)) from error
        return None if stored is None else self._read(table, key, stored)

    def scan(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        """Iterate over the current records in ``[first, last)``, ascending.

        Raises `UnreadableRecord` on reaching a bad one.
        """
        overlay: dict[bytes, Record] = {}
        discarded: list[tuple[bytes, bytes]] = []

        def discard(begin: bytes, end: bytes) -> None:
            discarded.append((begin, end))
            for key in [key for key in overlay if begin <= key < end]:
                del overlay[key]

        for memtable in reversed(self._log.memtables):
            records, discards = memtable.between(table, first, last)
            for begin, end in discards:
                discard(begin, end)
            overlay.update(records)
        for _, writes in self._log.expected:
            for write in writes:
                if write.table != table:
                    continue
                if not isinstance(write, Put):
                    discard(write.first, write.last)
                elif first <= write.key < last:
                    overlay[write.key] = write.record
        if not (overlay or discarded):
            return self._committed(table, first, last)
        return self._merged(self._committed(table, first, last), overlay, discarded)

    def _merged(
        self,
        committed: Iterator[tuple[bytes, Record]],
        overlay: dict[bytes, Record],
        discarded: list[tuple[bytes, bytes]],
    ) -> Iterator[tuple[bytes, Record]]:
        below = (
            item
            for item in committed
            if item[0] not in overlay and not any(first <= item[0] < last for first, last in discarded)
        )
        return merge(below, sorted(overlay.items(), key=itemgetter(0)), key=itemgetter(0))

    def _committed(self, table: str, first: bytes, last: bytes) -> Iterator[tuple[bytes, Record]]:
        log = self._log
        handle = log.tables.get(table)
        if handle is None or first >= last:
            return
        key = first
        try:
            with log.environment.begin() as transaction, transaction.cursor(handle) as cursor:
                if not (cursor.set_range(first) if first else cursor.first()):
                    return
                for key, stored in cursor.iternext(True, True):
                    if key >= last:
                        return
                    yield key, self._read(table, key, stored)
        except lmdb.Error as error:
            raise UnreadableRecord(log.path, table, key, str(error)) from error

    def _read(self, table: str, key: bytes, stored: bytes) -> Record:
        log = self._log
        envelope = self._envelopes.get(table) or self._envelopes.setdefault(table, Envelope(table))
        try:
            epoch, body = envelope.open(key, stored)
            if self._check_epoch and epoch != log.epoch and not (self._inherited and epoch < log.epoch):
                raise RecordFault(f"it is of epoch {epoch}, the replica is in epoch {log.epoch}")
            return self._decode(table, body)
        except (RecordFault, MalformedValue) as error:
            raise UnreadableRecord(log.path, table, key, str(error)) from None
