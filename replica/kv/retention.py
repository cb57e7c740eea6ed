"""The replicated retention policy, and the space that compaction would free.

The policy is a system key, so it needs no feature level.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from .layout import CHANGES, HISTORY, REVISION_BYTES, decode_record, decode_versions
from .machine import StateMachine
from .operations import SYSTEM_PREFIX, ImportPhase, Put
from .store import Reader

KEY: Final = SYSTEM_PREFIX + b"retention"

DEFAULT_KEEP_S: Final = 3600.0
"""The default of ``synod retention on``."""

RECORDS_PER_PAUSE: Final = 256


class Retention(msgspec.Struct, frozen=True, array_like=True):
    """Which revisions stay readable: those that either bound keeps, or all if both are 0."""

    keep_s: float = 0.0
    keep_revisions: int = 0
    initial: bool = False
    """It comes from a replica's configuration, and counts only as the first write of a store that imports nothing."""

    def to_put(self) -> Put:
        """Return the system operation that records this policy. An initial one never replaces another."""
        return Put(KEY, msgspec.msgpack.encode(self), if_revision=0 if self.initial else None)


_decoder: Final = msgspec.msgpack.Decoder(Retention)


def read_retention(machine: StateMachine) -> Retention | None:
    """Return the recorded policy, or None if there is none in force. Raises `CorruptState`."""
    if (item := machine.history.latest(KEY)) is None:
        return None
    retention = decode_record(_decoder, HISTORY, KEY, item.value)
    if retention.initial and (item.mod_revision != 1 or machine.importer.state.phase != ImportPhase.NONE):
        return None
    return retention


def reclaimable_bytes(store: Reader, pause: Callable[[], None]) -> int:
    """Return the size of the superseded versions, the tombstones and the change log, without page overhead.

    This scans the whole state, and calls ``pause`` periodically. Raises `CorruptState`.
    """
    total, previous = 0, b""
    for count, (key, data) in enumerate(store.scan(HISTORY, b"", b"")):
        if count % RECORDS_PER_PAUSE == 0:
            pause()
        total += len(key) + len(data)
        if (prefix := key[:-REVISION_BYTES]) != previous:
            previous, newest = prefix, decode_versions(key, data)[-1]
            if newest[2]:  # not a tombstone
                total -= len(key) + len(msgspec.msgpack.encode([newest]))
    for count, (key, data) in enumerate(store.scan(CHANGES, b"", b"")):
        if count % RECORDS_PER_PAUSE == 0:
            pause()
        total += len(key) + len(data)
    return total
