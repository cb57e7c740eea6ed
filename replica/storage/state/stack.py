"""The state as an LSM tree: a writable LMDB environment on top of immutable layers, read as one store.

This is the log-structured merge tree (O'Neil et al., 1996) with LMDB environments as its *parts*. All writes go to the
*top*; the parts below never change. A lookup searches from the top down, and the first part that knows the key decides.
Deleting a key that a lower part still holds writes a *tombstone* to a separate table (`TOMBSTONE_PREFIX` and the
table's name), which masks the key in all lower parts.

Immutable parts can be copied, sent and kept as they are, so unchanged data is stored once
(`replica.storage.state.layers`). The cost is one lookup per part for a key that the top lacks; there are few parts.
With no parts below it, the top is read directly.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, TypeAlias

from replica.kv.chunks import take_chunk
from replica.kv.steps import CostMeter
from replica.storage.disk.space import Usage

from .cursors import TOMBSTONE_PREFIX, Source, nearest_in_sources, seek_in_sources
from .masked import ROWS_PER_COST, MaskedRanges
from .store import LmdbStore
from .view import LmdbReader, StoreView

Item: TypeAlias = tuple[bytes, bytes]

ITEMS_AT_ONCE_MIN: Final = 16
"""The size of the first chunk that a scan reads from each part. It doubles each time."""

ITEMS_AT_ONCE_MAX: Final = 1024

_key_of = itemgetter(0)


# ---------------------------------------------------------------------------------------------------------- reading


def get(parts: Sequence[LmdbReader], table: str, key: bytes) -> bytes | None:
    """Return the key's value in ``parts`` (newest first), or None."""
    for part in parts:
        value = part.get(table, key)
        if value is not None:
            return value
        if table in part.tombstoned_tables and part.get(TOMBSTONE_PREFIX + table, key) is not None:
            return None
    return None


def _has_tombstone(parts: Sequence[LmdbReader], table: str, key: bytes) -> bool:
    return any(
        table in part.tombstoned_tables and part.get(TOMBSTONE_PREFIX + table, key) is not None for part in parts
    )


class _Cursors:
    """The cursors on a stack's parts, with what they have learned about masked rows."""

    def __init__(self, parts: Sequence[LmdbReader], meter: CostMeter) -> None:
        self.parts = parts
        self.meter = meter
        self.sources: dict[str, list[Source]] = {}
        """By table. Those of the top are valid until its next commit."""
        self._masked: dict[tuple[int, str], MaskedRanges] = {}

    def set_parts(self, parts: Sequence[LmdbReader]) -> None:
        """Continue on other parts with the same contents."""
        kept = {part.identity for part in parts}
        self._masked = {key: ranges for key, ranges in self._masked.items() if key[0] in kept}
        self.parts = parts
        self.sources.clear()

    def of(self, table: str) -> list[Source]:
        """Return the sources of a table, newest first."""
        if (sources := self.sources.get(table)) is not None:
            return sources
        sources = []
        tombstones: tuple[Any, ...] = ()
        for part in self.parts:
            if (cursor := part.cursor(table)) is not None:
                masked = self._masked.setdefault((part.identity, table), MaskedRanges(self.meter))
                sources.append((cursor, part.checksummed, tombstones, masked if tombstones else None))
            if table in part.tombstoned_tables:
                tombstones += (part.cursor(TOMBSTONE_PREFIX + table),)
        self.sources[table] = sources
        return sources

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool) -> Iterator[Item]:
        """Iterate over the merged items of ``[first, last)``."""
        return chain.from_iterable(self._scan_chunks(table, first, last, reverse=reverse))

    def _scan_chunks(self, table: str, first: bytes, last: bytes, *, reverse: bool) -> Iterator[list[Item]]:
        """Yield the items of `scan` in chunks. After a chunk without a live item, seek the next one."""
        if last and (short := _read_short_range(self.parts, table, first, last)) is not None:
            yield sorted(short.items(), reverse=reverse)
            return
        while True:
            for items, tombstones in _merge_chunks(self.parts, table, first, last, reverse=reverse):
                self.meter.records += len(tombstones) // ROWS_PER_COST
                if not items:
                    break
                yield items
            else:
                return
            start, bound = (min(tombstones), first) if reverse else (max(tombstones), last)
            if (item := nearest_in_sources(table, self.of(table), start, bound, reverse=reverse)) is None:
                return
            if reverse:
                yield [item]
                last = item[0]
            else:
                first = item[0]


class _Stream:
    """One part's items or tombstones in a range, in order."""

    __slots__ = ("_source", "_verify", "ended", "is_tombstones", "items")

    def __init__(
        self, source: Iterator[Item], verify: Callable[[list[Item]], list[Item]] | None, *, is_tombstones: bool
    ) -> None:
        self._source = source
        self._verify = verify
        self.is_tombstones = is_tombstones
        self.items: list[Item] = []
        self.ended = False

    def fill(self, count: int) -> None:
        items = take_chunk(self._source, count)
        self.items = items if self._verify is None else self._verify(items)
        self.ended = not items

    def take(self, bound: bytes, *, reverse: bool) -> list[Item]:
        """Take the buffered items up to and including ``bound``."""
        items = self.items
        if items[-1][0] == bound or (items[-1][0] > bound) == reverse:
            self.items = []
            return items
        low, high = 0, len(items)
        while low < high:
            middle = (low + high) // 2
            key = items[middle][0]
            if key == bound or (key > bound) == reverse:
                low = middle + 1
            else:
                high = middle
        self.items = items[low:]
        return items[:low]


def merge_scan(
    parts: Sequence[LmdbReader], table: str, first: bytes, last: bytes, *, reverse: bool = False, stored: bool = False
) -> Iterator[list[Item]]:
    """Yield the merged items of ``[first, last)`` (empty ``last``: to the end) in ordered chunks.

    With ``stored``, records keep their checksums and are not verified. Merging hundreds at a time in a dict keeps the
    cost per item low.
    """
    return (items for items, _ in _merge_chunks(parts, table, first, last, reverse=reverse, stored=stored) if items)


def _merge_chunks(
    parts: Sequence[LmdbReader], table: str, first: bytes, last: bytes, *, reverse: bool, stored: bool = False
) -> Iterator[tuple[list[Item], list[bytes]]]:
    """Yield the live items and the tombstones of each chunk. One of the two may be empty."""
    streams: list[_Stream] = []  # newest part first, and a part's items before its tombstones
    for part in parts:
        for name in (table, TOMBSTONE_PREFIX + table) if table in part.tombstoned_tables else (table,):
            verify = None if stored and name == table else partial(part.verify_items, name)
            streams.append(
                _Stream(part.scan_raw(name, first, last, reverse=reverse), verify, is_tombstones=name != table)
            )
    size = ITEMS_AT_ONCE_MIN
    while True:
        for stream in streams:
            if not (stream.items or stream.ended):
                stream.fill(size)
        streams = [stream for stream in streams if stream.items]
        if not streams or (len(streams) == 1 and streams[0].is_tombstones):
            return
        bound = (max if reverse else min)([stream.items[-1][0] for stream in streams])
        taken = [(stream, items) for stream in reversed(streams) if (items := stream.take(bound, reverse=reverse))]
        yield _merge(taken, reverse=reverse)
        size = min(2 * size, ITEMS_AT_ONCE_MAX)


def _merge(taken: list[tuple[_Stream, list[Item]]], *, reverse: bool) -> tuple[list[Item], list[bytes]]:
    """Return the live items and the tombstones among what was taken from the streams, oldest first."""
    if len(taken) == 1 and not taken[0][0].is_tombstones:  # keys that were written together are often neighbours
        return taken[0][1], []
    found: dict[bytes, bytes] = {}
    tombstones: list[bytes] = []
    for stream, items in taken:
        if stream.is_tombstones:
            tombstones += map(_key_of, items)
            for key, _ in items:
                found.pop(key, None)
        else:
            found.update(items)
    return sorted(found.items(), key=_key_of, reverse=reverse), tombstones


def _read_short_range(parts: Sequence[LmdbReader], table: str, first: bytes, last: bytes) -> dict[bytes, bytes] | None:
    """Return the items of a range that is short in every part, or None for any other range."""
    found: dict[bytes, bytes] = {}
    for part in reversed(parts):
        items = part.read_short_range(table, first, last)
        tombstones = (
            part.read_short_range(TOMBSTONE_PREFIX + table, first, last)
            if found and table in part.tombstoned_tables
            else ()
        )
        if items is None or tombstones is None:
            return None
        for key, _ in tombstones:
            found.pop(key, None)
        found.update(items)
    return found


# --------------------------------------------------------------------------------------------------------- the store


class StackView:
    """A point-in-time view of a stack (`replica.kv.store.Reader`), for use by one thread."""

    def __init__(self, parts: Sequence[StoreView]) -> None:
        """``parts`` are newest first, and are closed with this view."""
        self.parts = tuple(parts)
        self._cursors = _Cursors(self.parts, CostMeter())

    def tables(self) -> list[str]:
        """Return the names of the tables."""
        return sorted({name for part in self.parts for name in part.tables()})

    def items(self, table: str) -> Iterator[Item]:
        """Iterate over all items of a table, ascending."""
        return self.scan(table, b"", b"")

    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value, or None."""
        return get(self.parts, table, key)

    def seek(self, table: str, key: bytes) -> Item | None:
        """Return the first item at or after ``key``."""
        return nearest_in_sources(table, self._cursors.of(table), key)

    def seek_many(self, table: str, starts: list[bytes], suffix_bytes: int) -> list[Item | None]:
        """See `replica.kv.store.Reader.seek_many`."""
        return seek_in_sources(table, self._cursors.of(table), starts, suffix_bytes)

    def seek_before(self, table: str, key: bytes) -> Item | None:
        """Return the last item before ``key``; an empty key means the last of the table."""
        return nearest_in_sources(table, self._cursors.of(table), key, reverse=True)

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Item]:
        """Iterate over ``[first, last)`` (empty ``last``: to the end)."""
        return self._cursors.scan(table, first, last, reverse=reverse)

    def count(self, table: str) -> int:
        """Return the number of items in the table."""
        return _count(self.parts, table)

    def close(self) -> None:
        """Close the read transactions."""
        self._cursors.sources.clear()
        for part in self.parts:
            part.close()


def _count(parts: Sequence[LmdbStore | StoreView], table: str) -> int:
    holding = [part for part in parts if part.count(table)]
    if not holding:
        return 0
    if len(holding) == 1 and not any(table in part.tombstoned_tables for part in parts):
        return holding[0].count(table)
    return sum(len(items) for items in merge_scan(parts, table, b"", b""))


class StackedStore:
    """A `replica.kv.store.Store` on a stack. Only the views that it returns may be used by other threads."""

    def __init__(self, top: LmdbStore, below: Sequence[StoreView] = (), *, frozen: Sequence[LmdbStore] = ()) -> None:
        """Below ``top`` are the ``frozen`` generations and then the layers ``below``, each newest first."""
        self._top = top
        self._frozen = tuple(frozen)
        self._parts: tuple[LmdbStore | StoreView, ...] = ()
        self._below: tuple[StoreView, ...] = ()
        self.tombstones = 0
        """The tombstones written since the store was opened or last frozen."""
        self._cursors = _Cursors((), CostMeter())
        self._set_below((*(each.view() for each in frozen), *below))

    def _set_below(self, below: Sequence[StoreView]) -> None:
        self._below = tuple(below)
        self.tombstones_below = sum(
            part.count(TOMBSTONE_PREFIX + table) for part in below for table in part.tombstoned_tables
        )
        """The tombstones in the parts below the top."""
        self._parts = (self._top, *below)
        self._cursors.set_parts(self._parts)

    def charge_to(self, meter: CostMeter) -> None:
        """See `replica.kv.store.MeteredStore`."""
        self._cursors = _Cursors(self._parts, meter)

    @property
    def path(self) -> Path:
        """The top's directory."""
        return self._top.path

    @property
    def frozen(self) -> tuple[LmdbStore, ...]:
        """Earlier tops that are not in a layer yet, newest first."""
        return self._frozen

    def freeze(self, top: LmdbStore) -> None:
        """Commit and freeze the current top, and write to the empty ``top`` from now on."""
        self._top.commit()
        self._frozen = (self._top, *self._frozen)
        below = (self._top.view(), *self._below)
        self._top = top
        self.tombstones = 0
        self._set_below(below)

    def replace_layers(self, layers: Sequence[StoreView]) -> None:
        """Replace all parts below the top with ``layers``, which hold the same data."""
        # The old parts are dropped, not closed: they stay open for their remaining readers.
        self._frozen = ()
        self._set_below(layers)

    # ------------------------------------------------------------------------------------------------------- reading

    def get(self, table: str, key: bytes) -> bytes | None:
        """Return the value, or None."""
        return get(self._parts, table, key) if self._below else self._top.get(table, key)

    def seek(self, table: str, key: bytes) -> Item | None:
        """Return the first item at or after ``key``."""
        return nearest_in_sources(table, self._cursors.of(table), key) if self._below else self._top.seek(table, key)

    def seek_many(self, table: str, starts: list[bytes], suffix_bytes: int) -> list[Item | None]:
        """See `replica.kv.store.Reader.seek_many`."""
        sources = self._cursors.sources.get(table) or self._cursors.of(table)
        return seek_in_sources(table, sources, starts, suffix_bytes)

    def seek_before(self, table: str, key: bytes) -> Item | None:
        """Return the last item before ``key``; an empty key means the last of the table."""
        return nearest_in_sources(table, self._cursors.of(table), key, reverse=True)

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Item]:
        """Iterate over ``[first, last)`` (empty ``last``: to the end). The table must not be written meanwhile."""
        if self._below:
            return self._cursors.scan(table, first, last, reverse=reverse)
        return self._top.scan(table, first, last, reverse=reverse)

    def count(self, table: str) -> int:
        """Return the number of items in the table."""
        return _count(self._parts, table)

    def tables(self) -> list[str]:
        """Return the names of the tables."""
        return sorted({name for part in self._parts for name in part.tables()})

    # ------------------------------------------------------------------------------------------------------- writing

    def put(self, table: str, key: bytes, value: bytes) -> None:
        """Insert or replace. Raises `StorageFull`; fatal."""
        self._top.put(table, key, value)

    def put_many(self, table: str, items: list[Item], *, append: bool = False) -> None:
        """Insert or replace several; ``append`` promises ascending keys after the last one of the table.

        Raises `StorageFull`; fatal. Raises `ValueError` when the promise is broken.
        """
        self._top.put_many(table, items, append=append)

    def delete(self, table: str, key: bytes) -> bool:
        """Remove the key; return True if it was there."""
        removed = self._top.delete(table, key)
        if not self._below:
            return removed
        if get(self._below, table, key) is None or _has_tombstone((self._top,), table, key):
            return removed
        if table not in self._top.tombstoned_tables:
            self._cursors.sources.clear()
        self._top.put_tombstone(table, key)
        self.tombstones += 1
        return True

    def delete_many(self, table: str, keys: Iterable[bytes]) -> None:
        """Remove several; absent ones are ignored."""
        if not self._below:
            self._top.delete_many(table, keys)
            return
        for key in keys:
            self.delete(table, key)

    def clear(self) -> None:
        """Remove everything, as part of the open transaction."""
        if not self._below:
            self._top.clear()
            return
        for table in self.tables():
            self.delete_many(table, [key for key, _ in self.scan(table, b"", b"")])

    def commit(self) -> None:
        """Commit the open transaction, so that it survives the process. Raises `StorageFull` or `SyncFailed`; fatal."""
        self._cursors.sources.clear()
        self._top.commit()

    def abort(self) -> None:
        """Roll back the open transaction. The store must be closed next."""
        self._cursors.sources.clear()
        self._top.abort()

    def sync(self) -> None:
        """Flush committed data to disk. Raises `SyncFailed`."""
        for part in (*self._frozen, self._top):
            part.sync()

    def close(self) -> None:
        """Close without committing. All views must have been closed."""
        self._cursors.sources.clear()
        for view in self._below:
            view.close()
        for part in (self._top, *self._frozen):
            part.close()
        self._below, self._parts = (), (self._top,)
        self._cursors.set_parts(self._parts)

    # -------------------------------------------------------------------------------------------------- views and usage

    def view(self) -> StackView:
        """Return a view of the committed state, which another thread may read while writes continue."""
        return StackView([self._top.view(), *(part.duplicate() for part in self._below)])

    def fresh(self) -> list[StoreView]:
        """Return views of the committed generations, newest first, without the layers. The caller closes them."""
        return [part.view() for part in (self._top, *self._frozen)]

    def usage(self) -> Usage:
        """Return the top's space usage as of its last commit. Layers never grow, so they are not counted."""
        return self._top.usage()

    @property
    def used_bytes(self) -> int:
        """The total size of all parts."""
        return self._top.usage().used_bytes + sum(part.used_bytes for part in self._below)

    @property
    def file_bytes(self) -> int:
        """Like `used_bytes`, with the top's free pages."""
        return self.used_bytes + self.usage().free_bytes
