"""Items of the state as LMDB holds them: found, and opened where they are sealed."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, TypeAlias
from zlib import crc32

from replica.kv.chunks import READ_CHUNK_BYTES, take_chunk
from replica.kv.layout import CorruptState
from replica.storage.disk.environment import DAMAGE

from .checksums import AT_ONCE_MAX, AT_ONCE_MIN, CHECKSUM_BYTES, first_corrupt, is_intact, strip_checksums

HIDDEN: Final = "hidden/"
"""Before the name of a table: the table of those of its keys that are gone, though a part beneath this one still holds
them (`replica.storage.state.stack`)."""

FEW_STARTS: Final = 8

FEW_ITEMS: Final = 32
FEW_BYTES: Final = 16 << 10
"""An interval with no more than that is short: setting up a scan would cost more than reading all of it."""


Source: TypeAlias = tuple[Any, bool, tuple[Any, ...]]
"""A part's cursor on a table, whether its records carry checksums, and cursors on the tombstones of the parts above."""


def hiding(tables: Iterable[str]) -> set[str]:
    """The tables of which one of ``tables`` hides keys."""
    return {name.removeprefix(HIDDEN) for name in tables if name.startswith(HIDDEN)}


def broken(table: str, key: bytes) -> CorruptState:
    """The error of an item that does not match its checksum."""
    return CorruptState(table, key, "it is not what was written")


def damaged(table: str, key: bytes, error: Exception) -> CorruptState:
    """The error of a page that LMDB cannot read."""
    return CorruptState(table, key, f"LMDB found damage: {error}")


def open_record(table: str, key: bytes, stored: bytes) -> bytes:
    """The record that was sealed. Raises `CorruptState`."""
    if not is_intact(key, stored):
        raise broken(table, key)
    return stored[:-CHECKSUM_BYTES]


def open_records(table: str, items: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Sealed items as they were written, checked some at a time. Raises `CorruptState`."""
    count = AT_ONCE_MIN
    while some := take_chunk(items, count):
        if (key := first_corrupt(some)) is not None:
            raise broken(table, key)
        yield from strip_checksums(some)
        count = min(4 * count, AT_ONCE_MAX)


def scan_items(
    transaction: Any, table: str, handle: Any, first: bytes = b"", last: bytes = b"", *, reverse: bool = False
) -> Iterator[tuple[bytes, bytes]]:
    """Items in ``[first, last)``, as they are stored; an empty ``last``: to the end. Raises `CorruptState`."""
    try:
        yield from _scanned(transaction, handle, first, last, reverse)
    except DAMAGE as error:
        raise damaged(table, first, error) from error


def _scanned(transaction: Any, handle: Any, first: bytes, last: bytes, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    with transaction.cursor(handle) as cursor:
        if reverse:
            if not (cursor.prev() if last and cursor.set_range(last) else cursor.last()):
                return
            for item in cursor.iterprev(True, True):
                if item[0] < first:
                    return
                yield item
        else:
            if not (cursor.set_range(first) if first else cursor.first()):
                return
            if not last:
                yield from cursor.iternext(True, True)
                return
            for item in cursor.iternext(True, True):
                if item[0] >= last:
                    return
                yield item


def few_items(table: str, cursor: Any, first: bytes, last: bytes, *, sealed: bool) -> list[tuple[bytes, bytes]] | None:
    """All items in ``[first, last)``, checked, if the interval is short; else None. Raises `CorruptState`."""
    found: list[tuple[bytes, bytes]] = []
    room = FEW_BYTES
    try:
        more = cursor.set_range(first)
        while more and (key := cursor.key()) < last:
            record = cursor.value()
            room -= len(record)
            if room < 0 or len(found) == FEW_ITEMS:
                return None
            found.append((key, open_record(table, key, record) if sealed else record))
            more = cursor.next()
    except DAMAGE as error:
        raise damaged(table, first, error) from error
    return found


def seek_in_sources(
    table: str, sources: Sequence[Source], starts: list[bytes], suffix_bytes: int
) -> list[tuple[bytes, bytes] | None]:
    """`replica.kv.store.Reader.seek_many` over the parts of a stack, the uppermost first. Raises `CorruptState`.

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
            if len(sources) == 1 and not sources[0][2] and (run := _adjacent(sources[0], starts, suffix_bytes)):
                return run
        for start in starts:
            prefix = start[:-suffix_bytes]
            nearest = b""
            owner = None
            for source in sources:
                cursor = source[0]
                more = cursor.set_range(start)
                while more and (key := cursor.key())[:-suffix_bytes] == prefix and (owner is None or key < nearest):
                    if not (source[2] and any([tombstones.set_key(key) for tombstones in source[2]])):  # noqa: C419
                        nearest, owner = key, source
                        break
                    more = cursor.next()
            if owner is None:
                found.append(None)
                continue
            value = owner[0].value()
            if owner[1]:
                if crc32(value, crc32(nearest)):
                    raise broken(table, nearest)
                value = value[:-CHECKSUM_BYTES]
            found.append((nearest, value))
            size += len(value)
            if size >= READ_CHUNK_BYTES:
                break
    except DAMAGE as error:
        raise damaged(table, start, error) from error
    return found


def _adjacent(source: Source, starts: list[bytes], suffix_bytes: int) -> list[tuple[bytes, bytes] | None]:
    """Read the items one after the other, which spares a seek for each. Empty if they do not follow each other.

    That is so wherever keys have a single record, as after a compaction. Damage is left for the seeks to report.
    """
    cursor, sealed, _ = source
    found: list[tuple[bytes, bytes] | None] = []
    size, end, previous = 0, -CHECKSUM_BYTES if sealed else None, b""
    if not cursor.set_range(starts[0]):
        return []
    for start, (key, value) in zip(starts, cursor.iternext(), strict=False):
        if not previous < start <= key or key[:-suffix_bytes] != start[:-suffix_bytes]:
            return []
        if sealed and crc32(value, crc32(key)):
            return []
        found.append((key, value[:end]))
        previous = key
        size += len(value)
        if size >= READ_CHUNK_BYTES:
            return found
    return found if len(found) == len(starts) else []


def last_before(table: str, cursor: Any, key: bytes) -> tuple[bytes, bytes] | None:
    """The last item before ``key`` as it is stored; an empty key means the last of the table. Raises `CorruptState`."""
    try:
        found = cursor.prev() if key and cursor.set_range(key) else cursor.last()
    except DAMAGE as error:
        raise damaged(table, key, error) from error
    if not found:
        return None
    item: tuple[bytes, bytes] = cursor.item()
    return item
