"""Reads the log: LMDB's tables, and over them what is on its way there.

Three things lie on top of each other, the newest first: groups that were handed over to be committed, what was
committed and waits in the tail (`replica.storage.log.memtable`), and the tables.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from heapq import merge
from pathlib import Path
from typing import Any, Protocol, TypeAlias

import lmdb

from replica.consensus.codec import MalformedValue
from replica.consensus.interface import Put, Record, Write
from replica.storage.errors import UnreadableRecord

from .envelope import Envelope, RecordFault
from .memtable import Memtable

Decode: TypeAlias = Callable[[str, bytes], Record]
"""Makes the record of a table from its body; raises `MalformedValue`, or `KeyError` for an unknown table."""


class Readable(Protocol):
    """What a reader needs of a log."""

    path: Path
    epoch: int
    environment: Any
    """LMDB's."""
    tables: dict[str, Any]
    """Handles by name."""
    pending: tuple[Memtable, ...]
    """What the tables may lack, the newest first. Replaced as a whole, once the tables have it."""
    expected: deque[tuple[int, Sequence[Write]]]
    """Groups handed over to be committed, oldest first."""


class LogReader:
    """Reads the tables of one protocol, its own writes included (`replica.consensus.interface.Stable`)."""

    def __init__(self, log: Readable, decode: Decode, *, check_epoch: bool, inherited: bool = False) -> None:
        """``check_epoch``: a record of another epoch can't be read; with ``inherited`` one of an earlier epoch can."""
        self._log = log
        self._decode = decode
        self._check_epoch = check_epoch
        self._inherited = inherited
        self._envelopes: dict[str, Envelope] = {}

    def get(self, table: str, key: bytes) -> Record | None:
        """The record, or None when there is none. Raises `UnreadableRecord`."""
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
        for pending in log.pending:
            found = pending.tables.get(table)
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
        """Records with keys in ``[first, last)``, ascending, as they stand now.

        Raises `UnreadableRecord` on reaching a bad one.
        """
        overlay: dict[bytes, Record] = {}
        hidden: list[tuple[bytes, bytes]] = []

        def discard(begin: bytes, end: bytes) -> None:
            hidden.append((begin, end))
            for key in [key for key in overlay if begin <= key < end]:
                del overlay[key]

        for pending in reversed(self._log.pending):
            records, discards = pending.between(table, first, last)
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
        if not (overlay or hidden):
            return self._committed(table, first, last)
        return self._merged(self._committed(table, first, last), overlay, hidden)

    def _merged(
        self,
        committed: Iterator[tuple[bytes, Record]],
        overlay: dict[bytes, Record],
        hidden: list[tuple[bytes, bytes]],
    ) -> Iterator[tuple[bytes, Record]]:
        below = (
            item
            for item in committed
            if item[0] not in overlay and not any(first <= item[0] < last for first, last in hidden)
        )
        return merge(below, sorted(overlay.items(), key=_key), key=_key)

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
                raise RecordFault(f"it is of epoch {epoch}, the replica stands in epoch {log.epoch}")
            return self._decode(table, body)
        except (RecordFault, MalformedValue) as error:
            raise UnreadableRecord(log.path, table, key, str(error)) from None


def _key(item: tuple[bytes, Record]) -> bytes:
    return item[0]
