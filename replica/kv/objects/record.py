"""The per-key record: a key's item, its revision, and the session state for exactly-once writes.

Without a total order there is no single place to register a session, so each key tracks the sessions that write it. For
each it keeps the executed sequence numbers that the client has not acknowledged, with their results. Only commands that
may write a key touch its sessions (a key that a transaction only compares is not touched), and those have the same
order on every replica.

A record keeps `SESSIONS_PER_KEY_MAX` sessions. One more evicts the least recently used, and raises the key's ``floor``
to the evicted ID. An unknown session is then classified by its ID:

- *Above the floor*, it was never recorded here, so it is new.
- *At or below the floor*, it may have been evicted, so its operation is rejected, whether it is a retry or not.

The rejection is stable, because the floor never falls. It reports the floor, so that the client's next session gets a
higher ID (`replica.kv.objects.session_ids`).

A late duplicate is harmless. While its session is recorded, it is among the executed sequence numbers or already
acknowledged; afterwards its ID is at most the floor. A transaction is recorded with every key that it may write, so any
of them can identify a retry.
"""

from __future__ import annotations

from typing import Final

import msgspec

from replica.kv.operations import KeyValue
from replica.kv.sessions import Session

SESSIONS_PER_KEY_MAX: Final = 256
"""Sessions that the record of one key remembers."""

RESULTS_PER_KEY_BYTES_MAX: Final = 1 << 20
"""Bytes of results that one key keeps. Beyond it, the least recently used sessions lose their results, but not the
record of what was executed.
"""


class KeyRecord(msgspec.Struct, array_like=True):
    """A key. ``revision`` counts its writes and deletions; ``sessions`` are in the order of their last use."""

    item: KeyValue | None = None
    revision: int = 0
    floor: int = 0
    sessions: dict[int, Session] = {}

    def use(self, session: int) -> Session | None:
        """Return the session and mark it most recently used; None if it is not recorded."""
        window = self.sessions.pop(session, None)
        if window is not None:
            self.sessions[session] = window
        return window

    def admits(self, session: int) -> bool:
        """Return True if an unrecorded session is certainly new to this key."""
        return session > self.floor

    def enter(self, session: int, sessions_max: int) -> Session:
        """Add a session that `admits` allows, evicting another if necessary."""
        while len(self.sessions) >= sessions_max:
            oldest = next(iter(self.sessions))
            del self.sessions[oldest]
            self.floor = max(self.floor, oldest)
        window = self.sessions[session] = Session(0, batches=[])
        return window

    def trim(self) -> None:
        """Keep the results within their bound."""
        kept = sum(window.kept_bytes for window in self.sessions.values())
        if kept <= RESULTS_PER_KEY_BYTES_MAX:
            return
        for window in self.sessions.values():
            for batch in window.batches:
                if batch.results is not None:
                    kept -= len(batch.results)
                    window.kept_bytes -= len(batch.results)
                    batch.results = None
                    if kept <= RESULTS_PER_KEY_BYTES_MAX:
                        return


class Overwrite(msgspec.Struct, gc=False):
    """The last of a series of puts to one key by one session, each sent after the previous one was acknowledged.

    Only the count of the earlier puts matters, so the record is updated once for the whole series.
    """

    session: int
    sequence: int
    acknowledged: int
    revision: int
    value: bytes

    def enter(self, record: KeyRecord) -> None:
        """Apply the series to the record, whose last write must be one of its puts."""
        if puts := self.revision - record.revision:
            window, item = record.sessions[self.session], record.item
            assert item is not None
            window.acknowledged = self.acknowledged
            (batch,) = window.batches
            batch.first, batch.revision = self.sequence, self.revision
            record.item = KeyValue(item.key, self.value, item.create_revision, self.revision, item.version + puts)
            record.revision = self.revision


_encode = msgspec.msgpack.Encoder().encode
_records: Final = msgspec.msgpack.Decoder(KeyRecord)


def encode_record(record: KeyRecord) -> bytes:
    """Encode a record. Equal records give equal bytes."""
    return _encode(record)


def decode_record(data: bytes) -> KeyRecord:
    """Decode a record. Raises `ValueError`, which msgspec's errors derive from."""
    return _records.decode(data)
