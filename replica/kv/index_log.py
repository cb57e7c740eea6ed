"""The log of key creations and deletions, which turns the index of live keys into an index of any past revision.

The keys at revision R are the live keys, less those created since R, plus those deleted since. A historical read
therefore scans the creations and deletions since its revision, but no overwrites.

Entries are numbered, so that a reader can pause anywhere, even inside a revision that deletes 100,000 keys.

    index_log   last revision (8 bytes) · last number (8 bytes)  ->  [[revision, ...], [key, ...]]

The revision of a deletion is stored negated.
"""

from __future__ import annotations

from bisect import bisect_right
from struct import Struct
from typing import Final

import msgspec

from .layout import INDEX_LOG, decode_record
from .steps import SCANNED_KEYS_PER_COST, CostMeter
from .store import Store

RECORD_BYTES_MAX: Final = 32 << 10
"""Bytes of keys after which a record is written."""

_ENTRY_OVERHEAD_BYTES: Final = 8

_KEY: Final = Struct(">QQ")

_encode: Final = msgspec.msgpack.Encoder().encode
_entries: Final = msgspec.msgpack.Decoder(tuple[list[int], list[bytes]])


class LogPosition:
    """How far one reader has read: it wants the entries after ``revision``, from number ``next_number`` on."""

    __slots__ = ("next_number", "reached", "revision")

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self.next_number = 0
        self.reached = revision + 1
        """No unread entry has a lower revision."""


class IndexLog:
    """The creations and deletions of one history, in the order of their revisions."""

    def __init__(self, store: Store, meter: CostMeter, *, count: int, revision: int) -> None:
        """``count`` entries have been logged so far, none of them after ``revision``."""
        self._store = store
        self._meter = meter
        self.count = count
        self._stored_revision = revision
        """No entry in the store has a higher revision."""
        self._revisions: list[int] = []
        self._keys: list[bytes] = []
        self._bytes = 0
        self._trimmed = b""

    def add(self, revision: int, key: bytes) -> None:
        """Log a creation, or with a negated ``revision`` a deletion."""
        self._revisions.append(revision)
        self._keys.append(key)
        self.count += 1
        self._bytes += len(key) + _ENTRY_OVERHEAD_BYTES
        if self._bytes >= RECORD_BYTES_MAX:
            self.flush()

    def flush(self) -> None:
        """Write the entries that are in memory to the store's open transaction."""
        if self._keys:
            self._stored_revision = abs(self._revisions[-1])
            record_key = _KEY.pack(self._stored_revision, self.count - 1)
            self._store.put(INDEX_LOG, record_key, _encode((self._revisions, self._keys)))
            self._meter.bytes += self._bytes
            self._revisions, self._keys, self._bytes = [], [], 0

    def read(self, position: LogPosition) -> tuple[list[int], list[bytes]]:
        """Return the signed revisions and the keys of the next record's entries, and advance ``position``.

        The reader has caught up when its ``next_number`` is `count`. Raises `CorruptState`.
        """
        revisions, keys, end = self._revisions, self._keys, self.count
        if position.reached <= self._stored_revision and position.next_number < end - len(keys):
            found = self._store.seek(INDEX_LOG, _KEY.pack(position.reached, position.next_number))
            if found is not None:
                revisions, keys = decode_record(_entries, INDEX_LOG, *found)
                end = _KEY.unpack(found[0])[1] + 1
                self._meter.bytes += len(found[1])
        start = max(position.next_number - (end - len(keys)), bisect_right(revisions, position.revision, key=abs))
        self._meter.records += 1 + (len(keys) - start) // SCANNED_KEYS_PER_COST
        position.next_number = end
        if start < len(keys):
            position.reached = abs(revisions[-1])
        return revisions[start:], keys[start:]

    def trim(self, revision: int) -> bool:
        """Remove the oldest record if no reader at ``revision`` or later needs it; False if there is none."""
        found = self._store.seek(INDEX_LOG, self._trimmed)
        self._meter.records += 1
        if found is None or _KEY.unpack(found[0])[0] > revision:
            return False
        self._store.delete(INDEX_LOG, found[0])
        self._meter.bytes += len(found[1])
        self._trimmed = found[0]
        return True
