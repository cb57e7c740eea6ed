"""Cursor-level reads of the state's LMDB tables: seeks and scans with checksum verification."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import takewhile
from typing import Any, Final, TypeAlias

from replica.kv.chunks import READ_CHUNK_BYTES, take_chunk
from replica.kv.layout import CorruptState
from replica.storage.disk.crc import crc32
from replica.storage.disk.environment import DAMAGE

from .checksums import AT_ONCE_MAX, AT_ONCE_MIN, CHECKSUM_BYTES, first_corrupt, is_intact, strip_checksums
from .masked import MaskedRanges

TOMBSTONE_PREFIX: Final = "hidden/"
"""Prefixed to a table's name, it names the table of its tombstones (`replica.storage.state.stack`)."""

FEW_STARTS: Final = 8

MASKED_ROW_BYTES: Final = 256
"""What a skipped row counts towards `READ_CHUNK_BYTES`, so that a long walk ends a batch of seeks."""

SHORT_RANGE_ITEMS_MAX: Final = 32
SHORT_RANGE_BYTES_MAX: Final = 16 << 10
"""For a range within both limits, setting up a scan would cost more than reading it all."""


Source: TypeAlias = tuple[Any, bool, tuple[Any, ...], MaskedRanges | None]
"""A part's cursor on a table, whether its records carry checksums, cursors on the tombstones of the parts above and, if
there are any, the ranges that they are known to mask.
"""


def tables_with_tombstones(tables: Iterable[str]) -> set[str]:
    """Return the tables that have a tombstone table among ``tables``."""
    return {name.removeprefix(TOMBSTONE_PREFIX) for name in tables if name.startswith(TOMBSTONE_PREFIX)}


def checksum_error(table: str, key: bytes) -> CorruptState:
    """Return the error for an item that fails its checksum."""
    return CorruptState(table, key, "it is not what was written")


def page_error(table: str, key: bytes, error: Exception) -> CorruptState:
    """Return the error for a page that LMDB cannot read."""
    return CorruptState(table, key, f"LMDB found damage: {error}")


def verify_record(table: str, key: bytes, stored: bytes) -> bytes:
    """Verify and strip a record's checksum. Raises `CorruptState`."""
    if not is_intact(key, stored):
        raise checksum_error(table, key)
    return stored[:-CHECKSUM_BYTES]


def verify_chunk(table: str, items: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """Verify and strip the items' checksums. Raises `CorruptState`."""
    if (key := first_corrupt(items)) is not None:
        raise checksum_error(table, key)
    return strip_checksums(items)


def verify_records(table: str, items: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Verify and strip the items' checksums, a chunk at a time. Raises `CorruptState`."""
    count = AT_ONCE_MIN
    while chunk := take_chunk(items, count):
        yield from verify_chunk(table, chunk)
        count = min(4 * count, AT_ONCE_MAX)


def scan_items(
    transaction: Any, table: str, handle: Any, first: bytes = b"", last: bytes = b"", *, reverse: bool = False
) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the raw items in ``[first, last)`` (empty ``last``: to the end). Raises `CorruptState`."""
    try:
        with transaction.cursor(handle) as cursor:
            yield from _scan(cursor, first, last, reverse)
    except DAMAGE as error:
        raise page_error(table, first, error) from error


def _scan(cursor: Any, first: bytes, last: bytes, reverse: bool) -> Iterable[tuple[bytes, bytes]]:
    if reverse:
        positioned = cursor.prev() if last and cursor.set_range(last) else cursor.last()
        return takewhile(lambda item: item[0] >= first, cursor.iterprev(True, True)) if positioned else ()
    if not (cursor.set_range(first) if first else cursor.first()):
        return ()
    items: Iterable[tuple[bytes, bytes]] = cursor.iternext(True, True)
    return takewhile(lambda item: item[0] < last, items) if last else items


def read_short_range(
    table: str, cursor: Any, first: bytes, last: bytes, *, checksummed: bool
) -> list[tuple[bytes, bytes]] | None:
    """Return the verified items in ``[first, last)``, or None if the range is not short. Raises `CorruptState`."""
    found: list[tuple[bytes, bytes]] = []
    budget = SHORT_RANGE_BYTES_MAX
    try:
        more = cursor.set_range(first)
        while more and (key := cursor.key()) < last:
            record = cursor.value()
            budget -= len(record)
            if budget < 0 or len(found) == SHORT_RANGE_ITEMS_MAX:
                return None
            found.append((key, verify_record(table, key, record) if checksummed else record))
            more = cursor.next()
    except DAMAGE as error:
        raise page_error(table, first, error) from error
    return found


def seek_in_sources(
    table: str, sources: Sequence[Source], starts: list[bytes], suffix_bytes: int
) -> list[tuple[bytes, bytes] | None]:
    """Implement `replica.kv.store.Reader.seek_many` over a stack's parts, newest first. Raises `CorruptState`.

    Only the value of the item that is returned is copied out of LMDB.
    """
    found: list[tuple[bytes, bytes] | None] = []
    size = 0
    start = b""
    try:
        if len(starts) > FEW_STARTS:
            # Neighbours were often written together: skipping the parts that hold none of them halves a page's cost.
            low, high = min(starts), max(starts)[:-suffix_bytes] + b"\xff" * suffix_bytes
            sources = [source for source in sources if source[0].set_range(low) and source[0].key() <= high]
            if (
                len(sources) == 1
                and not sources[0][2]
                and (adjacent := _read_adjacent(sources[0], starts, suffix_bytes))
            ):
                return adjacent
        for start in starts:
            prefix = start[:-suffix_bytes]
            nearest = b""
            owner = None
            for source in sources:
                cursor = source[0]
                if not cursor.set_range(start) or (key := cursor.key())[:-suffix_bytes] != prefix:
                    continue
                if (masked := source[3]) is not None:
                    key = masked.skip(cursor, source[2], nearest or prefix + b"\xff" * suffix_bytes)
                    size += masked.walked * MASKED_ROW_BYTES
                    if key is None or key[:-suffix_bytes] != prefix:
                        continue
                if owner is None or key < nearest:
                    nearest, owner = key, source
            if owner is None:
                found.append(None)
            else:
                value = owner[0].value()
                if owner[1]:
                    if crc32(value, crc32(nearest)):
                        raise checksum_error(table, nearest)
                    value = value[:-CHECKSUM_BYTES]
                found.append((nearest, value))
                size += len(value)
            if size >= READ_CHUNK_BYTES:
                break
    except DAMAGE as error:
        raise page_error(table, start, error) from error
    return found


def nearest_in_sources(
    table: str, sources: Sequence[Source], key: bytes, bound: bytes = b"", *, reverse: bool = False
) -> tuple[bytes, bytes] | None:
    """Return the first live item of ``[key, bound)`` or, with ``reverse``, the last of ``[bound, key)``.

    An empty key or bound is that end of the table. Raises `CorruptState`.
    """
    owner = None
    try:
        for source in sources:
            cursor, _, tombstones, masked = source
            if reverse:
                positioned = cursor.prev() if key and cursor.set_range(key) else cursor.last()
            else:
                positioned = cursor.set_range(key)
            if not positioned:
                continue
            row = cursor.key() if masked is None else masked.skip(cursor, tombstones, bound, reverse=reverse)
            if row is None:
                continue
            if (row > bound or (row == bound and owner is None)) if reverse else (not bound or row < bound):
                bound, owner = row, source
        if owner is None:
            return None
        record = owner[0].value()
    except DAMAGE as error:
        raise page_error(table, key, error) from error
    return bound, verify_record(table, bound, record) if owner[1] else record


def _read_adjacent(source: Source, starts: list[bytes], suffix_bytes: int) -> list[tuple[bytes, bytes] | None]:
    """Read the items sequentially, which saves a seek for each. Return an empty list if they are not adjacent.

    They are adjacent where each key has one record, as after a compaction. Corruption is left for the seeks to report.
    """
    cursor, checksummed, _, _ = source
    found: list[tuple[bytes, bytes] | None] = []
    size, end, previous = 0, -CHECKSUM_BYTES if checksummed else None, b""
    if not cursor.set_range(starts[0]):
        return []
    for start, (key, value) in zip(starts, cursor.iternext(), strict=False):
        if not previous < start <= key or key[:-suffix_bytes] != start[:-suffix_bytes]:
            return []
        if checksummed and crc32(value, crc32(key)):
            return []
        found.append((key, value[:end]))
        previous = key
        size += len(value)
        if size >= READ_CHUNK_BYTES:
            return found
    return found if len(found) == len(starts) else []


def last_before(table: str, cursor: Any, key: bytes) -> tuple[bytes, bytes] | None:
    """Return the last raw item before ``key``, or the table's last for an empty key. Raises `CorruptState`."""
    try:
        found = cursor.prev() if key and cursor.set_range(key) else cursor.last()
    except DAMAGE as error:
        raise page_error(table, key, error) from error
    if not found:
        return None
    item: tuple[bytes, bytes] = cursor.item()
    return item
