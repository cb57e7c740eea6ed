"""Reads what a backup holds from a committed state. `replica.kv.restore` is the inverse."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final, TypeAlias
from zlib import crc32

import msgspec
from sortedcontainers import SortedSet

from . import artifact_roots, retention
from .history import History
from .history_records import newest_versions, record_at, version_at
from .layout import CorruptState
from .machine import StateMachine
from .objects.machine import KEYS
from .objects.record import decode_record
from .operations import SYSTEM_PREFIX, KeyValue, prefix_end
from .store import Reader

Entry: TypeAlias = tuple[KeyValue, tuple[int, ...]]
"""A key, and a stamp that orders its copies on different replicas. An item of version 0 is a tombstone."""

CHANGED_KEYS_BYTES_MAX: Final = 256 << 20
"""The memory for sorting the keys of an incremental backup: enough for about one and a half million."""

KEYS_PER_BATCH: Final = 256

_KEY_OVERHEAD_BYTES: Final = 120

_SYSTEM_END: Final = prefix_end(SYSTEM_PREFIX)


def tombstone(key: bytes) -> KeyValue:
    """Return the item of a deleted key."""
    return KeyValue(key, b"", 0, 0, 0)


def system_keys(machine: StateMachine) -> tuple[KeyValue, ...]:
    """Return the system keys that outlive a restore: the artifact roots, and the retention policy if in force."""
    keys = [artifact_roots.KEY] if retention.read_retention(machine) is None else [artifact_roots.KEY, retention.KEY]
    return tuple(item for key in keys if (item := machine.history.latest(key)) is not None)


def changed_entries(machine: StateMachine, revision: int, pause: Callable[[], None]) -> Iterator[Entry] | None:
    """Return the keys written or deleted after ``revision``, ascending; None if they are unknown or too many."""
    history = machine.history
    if not history.compacted <= revision <= history.revision:
        return None
    keys, size = SortedSet(), 0
    writes = history.changes(revision)
    while batch := {key for _, key in islice(writes, KEYS_PER_BATCH)}:
        for key in batch:
            if key not in keys and not key.startswith(SYSTEM_PREFIX):
                keys.add(key)
                size += len(key) + _KEY_OVERHEAD_BYTES
        if size > CHANGED_KEYS_BYTES_MAX:
            return None
        pause()
    return _look_up(history, list(keys))


def _look_up(history: History, keys: list[bytes]) -> Iterator[Entry]:
    done = 0
    while batch := keys[done : done + KEYS_PER_BATCH]:
        items = history.at_many(batch, history.revision)
        for key, item in zip(batch, items, strict=False):
            yield item or tombstone(key), ()
        done += len(items)


def pages_at(reader: Reader, revision: int, keys_max: int = 0) -> Iterator[list[KeyValue]]:
    """Yield the clients' keys at a revision whose versions have not been collected, ascending. Pages may be empty."""
    for found in newest_versions(reader, b"", keys_max):
        page = [
            KeyValue(key, value, created, modified, version, lease)
            if modified <= revision
            else _item_at(reader, key, revision)
            for key, (modified, created, version, lease, value) in found
            if version or modified > revision
        ]
        has_system_keys = found[0][0] < _SYSTEM_END
        yield [item for item in page if item.version and not (has_system_keys and item.key.startswith(SYSTEM_PREFIX))]


def _item_at(reader: Reader, key: bytes, revision: int) -> KeyValue:
    if (record := record_at(reader, key, revision)) is None:
        return tombstone(key)
    modified, created, version, lease, value = version_at(*record, revision)
    return KeyValue(key, value, created, modified, version, lease)


def checksum_at(reader: Reader, pause: Callable[[], None], *, revision: int) -> int:
    """Return the CRC-32 of `pages_at`."""
    checksum = 0
    for page in pages_at(reader, revision):
        checksum = crc32(b"".join(map(msgspec.msgpack.encode, page)), checksum)
        pause()
    return checksum


def object_entries(reader: Reader) -> Iterator[Entry]:
    """Yield the keys and tombstones of a state that is ordered per key, ascending. Raises `CorruptState`."""
    for key, data in reader.scan(KEYS, b"", b""):
        if key.startswith(SYSTEM_PREFIX):
            continue
        try:
            record = decode_record(data)
        except ValueError as error:
            raise CorruptState(KEYS, key, str(error)) from None
        yield record.item or tombstone(key), (record.revision,)
