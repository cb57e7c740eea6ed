"""The records of the history as they lie in a store: which of them a reader at a revision sees, and how they are cut.

`replica.kv.layout` says how they are ordered. What is still in memory is the business of `replica.kv.history`.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from typing import Final

import msgspec

from .layout import (
    BEHIND,
    HISTORY,
    NEWEST,
    REVISION_BYTES,
    TERMINATOR,
    CorruptState,
    Version,
    decode_versions,
    escape,
    pack_revision,
    prefix_of,
)
from .operations import SYSTEM_PREFIX, prefix_end
from .store import Store

RECORD_BYTES_MAX: Final = 4000
"""Versions of one key share a record up to this size: it fills one page of LMDB. A larger one stands alone."""

SKIPPED_RECORDS_MAX: Final = 4
"""Superseded records that a scan walks over, one after the other, before it takes to seeking."""

SOUGHT_KEYS: Final = 128
"""Keys that a scan seeks one by one before it tries again whether walking will do."""

_HIDDEN: Final = escape(SYSTEM_PREFIX)
_HIDDEN_END: Final = escape(prefix_end(SYSTEM_PREFIX))

_encode = msgspec.msgpack.Encoder().encode


def records_forwards(
    store: Store, low: bytes, high: bytes, inverted: bytes, system: bool
) -> Iterator[tuple[bytes, bytes]]:
    """Walks from record to record while they are few a key, and seeks from key to key where they are many."""
    while not high or low < high:
        seen = b""
        skipped = 0
        for record_key, record in store.scan(HISTORY, low, high):
            prefix = record_key[:-REVISION_BYTES]
            if prefix.startswith(_HIDDEN) and not system:
                low = _HIDDEN_END
                break
            if prefix == seen or record_key[-REVISION_BYTES:] < inverted:
                # Superseded, or all of it written after the revision asked for.
                skipped += 1
                if skipped > SKIPPED_RECORDS_MAX:
                    low = prefix[: -len(TERMINATOR)] + BEHIND if prefix == seen else prefix
                    break
                continue
            seen = prefix
            skipped = 0
            yield record_key, record
        else:
            return
        for _ in range(SOUGHT_KEYS):
            found = store.seek(HISTORY, low)
            if found is None or (high and found[0] >= high):
                return
            prefix = found[0][:-REVISION_BYTES]
            if prefix.startswith(_HIDDEN) and not system:
                low = _HIDDEN_END
                continue
            if found[0][-REVISION_BYTES:] < inverted:
                found = store.seek(HISTORY, prefix + inverted)
            if found is not None and found[0][:-REVISION_BYTES] == prefix:
                yield found
            low = prefix[: -len(TERMINATOR)] + BEHIND


def records_backwards(
    store: Store, low: bytes, high: bytes, inverted: bytes, system: bool
) -> Iterator[tuple[bytes, bytes]]:
    while True:
        oldest = store.seek_before(HISTORY, high)
        if oldest is None or oldest[0] < low:
            return
        prefix = oldest[0][:-REVISION_BYTES]
        if prefix.startswith(_HIDDEN) and not system:
            high = _HIDDEN
            continue
        found = store.seek(HISTORY, prefix + inverted)
        if found is not None and found[0][:-REVISION_BYTES] == prefix:
            yield found
        high = prefix


def remove_before(store: Store, key: bytes, revision: int) -> None:
    """Remove the versions of ``key`` before that of ``revision``, and that one, too, if it is a deletion."""
    prefix = prefix_of(key)
    seek = store.seek
    start = prefix + pack_revision(NEWEST - revision)
    found = seek(HISTORY, start)
    if found is None or found[0][:-REVISION_BYTES] != prefix:
        raise CorruptState(HISTORY, start, "it is missing")
    record_key, data = found
    doomed: list[bytes] = []
    while found is not None and found[0][:-REVISION_BYTES] == prefix:
        doomed.append(found[0])
        found = seek(HISTORY, found[0] + b"\x00")
    versions = decode_versions(record_key, data)
    kept = [version for version in versions if version[0] > revision or (version[0] == revision and version[2])]
    if len(kept) == len(versions):
        del doomed[0]
    elif kept:
        store.put(HISTORY, prefix + pack_revision(NEWEST - kept[0][0]), _encode(kept))
    store.delete_many(HISTORY, doomed)


def as_records(prefix: bytes, versions: list[Version]) -> list[tuple[bytes, bytes]]:
    """Versions of one key as records of at most `RECORD_BYTES_MAX`, where no single version is larger."""
    if len(versions) == 1:
        return [(prefix + pack_revision(NEWEST - versions[0][0]), _encode(versions))]
    records = []
    # As many as fit if all are as large as the last, whose numbers are the longest.
    fitting = RECORD_BYTES_MAX // (len(_encode(versions[-1])) + 1) or 1
    at = 0
    while at < len(versions):
        some = versions[at : at + fitting]
        data = _encode(some)
        if len(data) <= RECORD_BYTES_MAX or len(some) == 1:
            records.append((prefix + pack_revision(NEWEST - some[0][0]), data))
            at += len(some)
        fitting = min(2 * len(some), len(some) * RECORD_BYTES_MAX // len(data)) or 1
    return records


def version_at(record_key: bytes, data: bytes, revision: int) -> Version:
    """The newest version at or before ``revision`` in a record that begins no later."""
    versions = decode_versions(record_key, data)
    newest = versions[-1]
    return newest if newest[0] <= revision else up_to(versions, revision)


def up_to(versions: list[Version], revision: int) -> Version:
    """The newest of the versions at or before ``revision``."""
    return versions[bisect_right(versions, revision, key=_revision_of) - 1]


def _revision_of(version: Version) -> int:
    return version[0]
