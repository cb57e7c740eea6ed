"""Reads, builds and trims the stored records of the ``history`` table, each of which holds versions of one key.

`replica.kv.layout` defines their order, and `replica.kv.history` handles the versions that are still in memory.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import chain, compress, islice
from operator import itemgetter, ne
from typing import Final

import msgspec

from .chunks import take_chunk
from .layout import (
    AFTER_KEY,
    HISTORY,
    NEWEST,
    REVISION_BYTES,
    TERMINATOR,
    Version,
    decode_records,
    decode_versions,
    escape,
    keys_of,
    pack_revision,
    prefix_of,
    record_keys,
)
from .steps import STEP_RECORDS, CostMeter
from .store import Reader, Store

RECORD_BYTES_MAX: Final = 4000
"""Versions of one key share a record up to this size, one LMDB page. A larger version has its own record."""

SKIPPED_RECORDS_MAX: Final = 4
"""Superseded records for each key that a scan skips before it switches to seeking."""

SOUGHT_KEYS: Final = 128
"""Keys that a scan seeks one by one before it tries sequential reading again."""

_WITHOUT_REVISION: Final = slice(-REVISION_BYTES)

_last_of = itemgetter(-1)
_revision_of = itemgetter(0)
_encode = msgspec.msgpack.Encoder().encode


def newest_versions(store: Reader, first: bytes, count: int = 0) -> Iterator[list[tuple[bytes, Version]]]:
    """Yield every stored key from ``first`` on with its newest version, tombstones included, a step's worth at a time.

    ``count`` sets another number of keys than that of a step. The table must not be written while this runs.
    """
    for records in _newest_records(store, escape(first), count or STEP_RECORDS):
        yield list(zip(keys_of(records), map(_last_of, decode_records(records)), strict=True))


def _newest_records(store: Reader, low: bytes, count: int) -> Iterator[list[tuple[bytes, bytes]]]:
    """Scan while keys have few records, and seek from key to key where they have many."""
    while True:
        seen = b""
        rows = store.scan(HISTORY, low, b"")
        while True:
            if not (records := take_chunk(rows, count)):
                return
            prefixes = [record_key[_WITHOUT_REVISION] for record_key, _ in records]
            newest = list(compress(records, map(ne, prefixes, (seen, *prefixes))))
            seen = prefixes[-1]
            if len(records) > (SKIPPED_RECORDS_MAX + 1) * len(newest):
                break
            yield newest
        sought = chain(newest, islice(_seek_keys_after(store, seen), SOUGHT_KEYS))
        while records := take_chunk(sought, count):
            yield records
            seen = records[-1][0][_WITHOUT_REVISION]
        low = seen[: -len(TERMINATOR)] + AFTER_KEY


def _seek_keys_after(store: Reader, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the newest record of each key after the one whose records have ``prefix``."""
    while (found := store.seek(HISTORY, prefix[: -len(TERMINATOR)] + AFTER_KEY)) is not None:
        yield found
        prefix = found[0][_WITHOUT_REVISION]


def record_at(store: Reader, key: bytes, revision: int) -> tuple[bytes, bytes] | None:
    """Return the record with the newest stored version of ``key`` at or before ``revision``."""
    return store.seek_many(HISTORY, record_keys((key,), revision), REVISION_BYTES)[0]


def remove_before(
    store: Store, key: bytes, revision: int, meter: CostMeter, *, collected: int, resume: int
) -> tuple[int, int]:
    """Remove the versions of ``key`` before that of ``revision``, and that one, too, if it is a deletion.

    Returns 0 when that is done, or after a step's worth the ``resume`` of the next call; the first call passes 0. The
    record that readers at ``revision`` see goes last, so that no older version reappears meanwhile. The second result
    is about how many bytes were removed.
    """
    found = record_at(store, key, revision)
    meter.records += 1
    if found is None:
        return 0, 0  # a deletion that was collected before a restart
    record_key, data = found
    meter.records += 1
    meter.bytes += len(data)
    obsolete: list[bytes] = []
    removed_bytes = 0
    reached = resume or _first_revision(record_key)
    # At most one version is left at or below ``collected``. A seek past it would walk over all that layers still hold.
    while reached > collected and (older := record_at(store, key, reached - 1)) is not None:
        obsolete.append(older[0])
        reached = _first_revision(older[0])
        meter.records += 1
        meter.bytes += len(older[1])
        removed_bytes += len(older[1])
        if meter.step_due and reached > collected:
            store.delete_many(HISTORY, obsolete)
            return reached, removed_bytes
    versions = decode_versions(record_key, data)
    kept = [version for version in versions if version[0] > revision or (version[0] == revision and version[2])]
    if len(kept) < len(versions):
        obsolete.append(record_key)
        removed_bytes += len(data) - sum([len(version[4]) for version in kept])
        if kept:
            store.put(HISTORY, prefix_of(key) + pack_revision(NEWEST - kept[0][0]), _encode(kept))
    store.delete_many(HISTORY, obsolete)
    return 0, removed_bytes


def _first_revision(record_key: bytes) -> int:
    return NEWEST - int.from_bytes(record_key[-REVISION_BYTES:], "big")


def as_records(prefix: bytes, versions: list[Version]) -> list[tuple[bytes, bytes]]:
    """Pack one key's versions into records of at most `RECORD_BYTES_MAX`, unless a single version is larger."""
    if len(versions) == 1:
        return [(prefix + pack_revision(NEWEST - versions[0][0]), _encode(versions))]
    records = []
    # As many as fit if all are as large as the last, whose numbers are the longest.
    fitting = RECORD_BYTES_MAX // (len(_encode(versions[-1])) + 1) or 1
    at = 0
    while at < len(versions):
        chunk = versions[at : at + fitting]
        data = _encode(chunk)
        if len(data) <= RECORD_BYTES_MAX or len(chunk) == 1:
            records.append((prefix + pack_revision(NEWEST - chunk[0][0]), data))
            at += len(chunk)
        fitting = min(2 * len(chunk), len(chunk) * RECORD_BYTES_MAX // len(data)) or 1
    return records


def encode_tombstone(revision: int) -> bytes:
    """Return the record of a deletion at ``revision``."""
    return _encode([(revision, 0, 0, 0, b"")])


def version_at(record_key: bytes, data: bytes, revision: int) -> Version:
    """Return the newest version at or before ``revision`` in a record that begins no later."""
    versions = decode_versions(record_key, data)
    newest = versions[-1]
    return newest if newest[0] <= revision else up_to(versions, revision)


def up_to(versions: list[Version], revision: int) -> Version:
    """Return the newest of the versions at or before ``revision``."""
    return versions[bisect_right(versions, revision, key=_revision_of) - 1]
