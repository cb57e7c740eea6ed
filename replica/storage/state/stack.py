"""Ordered tables that lie on top of each other: what was written last on top, immutable layers beneath.

Theory of operation
-------------------
This is the idea of the log-structured merge tree (O'Neil et al., 1996), with LMDB environments as its parts. Everything
is written to the *top*. The parts beneath it never change. A key is looked for from the top downwards, and the first
part that knows it decides. What is deleted while a part beneath still holds it is *hidden*: its key stands in a table
of its own (`HIDDEN` before the name of the table), and counts for all parts beneath the one that says so.

So a part that is no longer written can be copied, sent and kept as it is, and what nobody changes lies on the disk once
(`replica.storage.state.layers`). What it costs is a look into each part for a key that the top does not know: parts are
few.

While there is nothing beneath the top, it is asked directly.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, Protocol, TypeAlias

from replica.kv.chunks import take_chunk
from replica.storage.disk.space import Usage

from .cursors import HIDDEN, Source, seek_in_sources
from .store import LmdbStore
from .view import StoreView

Item: TypeAlias = tuple[bytes, bytes]

ITEMS_AT_ONCE_MIN: Final = 16
"""Items of each part that a scan takes up together at first; each time twice as many."""

ITEMS_AT_ONCE_MAX: Final = 1024

_key_of = itemgetter(0)


class Part(Protocol):
    """One of the parts: `LmdbStore` on top, `StoreView` beneath."""

    @property
    def hides(self) -> set[str]:
        """The tables of which it hides keys in the parts beneath."""

    @property
    def sealed(self) -> bool:
        """Whether its records carry checksums."""

    def cursor(self, table: str) -> Any: ...

    def get(self, table: str, key: bytes) -> bytes | None: ...

    def stored(self, table: str, key: bytes) -> Item | None: ...

    def opened(self, table: str, item: Item) -> Item: ...

    def seek_before(self, table: str, key: bytes) -> Item | None: ...

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Item]: ...

    def few(self, table: str, first: bytes, last: bytes) -> list[Item] | None: ...

    def scan_stored(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Item]: ...


# ---------------------------------------------------------------------------------------------------------- reading


def get(parts: Sequence[Part], table: str, key: bytes) -> bytes | None:
    """The value of the key in ``parts``, the uppermost first; None when there is none."""
    for part in parts:
        value = part.get(table, key)
        if value is not None:
            return value
        if table in part.hides and part.get(HIDDEN + table, key) is not None:
            return None
    return None


def _is_hidden(parts: Sequence[Part], table: str, key: bytes) -> bool:
    return any(table in part.hides and part.get(HIDDEN + table, key) is not None for part in parts)


def seek(parts: Sequence[Part], table: str, key: bytes) -> Item | None:
    """The first item at or behind ``key``."""
    while True:
        nearest: Item | None = None
        owner: Part | None = None
        for part in parts:
            found = part.stored(table, key)
            if found is not None and (nearest is None or found[0] < nearest[0]):
                nearest, owner = found, part
        if nearest is None:
            return None
        for part in parts:
            if part is owner:
                return part.opened(table, nearest)
            if table in part.hides and part.get(HIDDEN + table, nearest[0]) is not None:
                break
        key = nearest[0] + b"\x00"


def _sources(parts: Sequence[Part], table: str) -> list[Source]:
    """Return the cursors for `seek_in_sources`. Those of the top are valid until its next commit."""
    sources: list[Source] = []
    tombstones: tuple[Any, ...] = ()
    for part in parts:
        if (cursor := part.cursor(table)) is not None:
            sources.append((cursor, part.sealed, tombstones))
        if table in part.hides:
            tombstones += (part.cursor(HIDDEN + table),)
    return sources


def seek_before(parts: Sequence[Part], table: str, key: bytes) -> Item | None:
    """The last item before ``key``; an empty key means the last of the table."""
    while True:
        nearest: Item | None = None
        depth = 0
        for index, part in enumerate(parts):
            found = part.seek_before(table, key)
            if found is not None and (nearest is None or found[0] > nearest[0]):
                nearest, depth = found, index
        if nearest is None or not _is_hidden(parts[:depth], table, nearest[0]):
            return nearest
        key = nearest[0]


class _Stream:
    """What one part says of the interval, in order: its items, or the keys that it hides."""

    __slots__ = ("ended", "hides", "items", "source")

    def __init__(self, source: Iterator[Item], *, hides: bool) -> None:
        self.source = source
        self.hides = hides
        self.items: list[Item] = []
        self.ended = False

    def fill(self, count: int) -> None:
        self.items = take_chunk(self.source, count)
        self.ended = not self.items

    def take(self, bound: bytes | None, *, reverse: bool) -> list[Item]:
        """Everything up to the key ``bound``, or all there is."""
        items = self.items
        if bound is None or items[-1][0] == bound or (items[-1][0] > bound) == reverse:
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


def merged(
    parts: Sequence[Part], table: str, first: bytes, last: bytes, *, reverse: bool = False, stored: bool = False
) -> Iterator[list[Item]]:
    """The items of ``[first, last)`` (empty ``last``: to the end) in order, some at a time; with ``stored`` as they are
    stored, and unchecked.

    Items are put together by the hundred, in a dict, so that each costs next to nothing.
    """
    streams: list[_Stream] = []  # the uppermost first, and what a part holds before what it hides
    for part in parts:
        scan = part.scan_stored if stored else part.scan
        streams.append(_Stream(scan(table, first, last, reverse=reverse), hides=False))
        if table in part.hides:
            streams.append(_Stream(part.scan(HIDDEN + table, first, last, reverse=reverse), hides=True))
    size = ITEMS_AT_ONCE_MIN
    while True:
        for stream in streams:
            if not (stream.items or stream.ended):
                stream.fill(size)
        streams = [stream for stream in streams if stream.items]
        if len(streams) <= 1:
            break
        bound: bytes | None = None
        for stream in streams:
            if not stream.ended:
                key = stream.items[-1][0]
                if bound is None or (key > bound if reverse else key < bound):
                    bound = key
        found: dict[bytes, bytes] = {}
        for stream in reversed(streams):
            taken = stream.take(bound, reverse=reverse)
            if stream.hides:
                for key, _ in taken:
                    found.pop(key, None)
            else:
                found.update(taken)
        if found:
            yield sorted(found.items(), key=_key_of, reverse=reverse)
        size = min(2 * size, ITEMS_AT_ONCE_MAX)
    if streams and not streams[0].hides:
        yield streams[0].items
        while items := take_chunk(streams[0].source, size):
            yield items
            size = min(2 * size, ITEMS_AT_ONCE_MAX)


def scan(parts: Sequence[Part], table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Item]:
    """The items of ``[first, last)`` in order."""
    if last and (found := _few(parts, table, first, last)) is not None:
        yield from sorted(found.items(), reverse=reverse)
        return
    for items in merged(parts, table, first, last, reverse=reverse):
        yield from items


def _few(parts: Sequence[Part], table: str, first: bytes, last: bytes) -> dict[bytes, bytes] | None:
    """The items of an interval that is short in every part; None for any other."""
    found: dict[bytes, bytes] = {}
    for part in reversed(parts):
        items = part.few(table, first, last)
        hidden = part.few(HIDDEN + table, first, last) if found and table in part.hides else ()
        if items is None or hidden is None:
            return None
        for key, _ in hidden:
            found.pop(key, None)
        found.update(items)
    return found


# --------------------------------------------------------------------------------------------------------- the store


class StackView:
    """The parts as they stood when the view was made (`replica.kv.store.Reader`). Any one thread may use it."""

    def __init__(self, parts: Sequence[StoreView]) -> None:
        """``parts``: the uppermost first. They are closed with this one."""
        self.parts = tuple(parts)

    def tables(self) -> list[str]:
        """The names of the tables."""
        return sorted({name for part in self.parts for name in part.tables()})

    def items(self, table: str) -> Iterator[Item]:
        """All items of a table, ascending."""
        return self.scan(table, b"", b"")

    def get(self, table: str, key: bytes) -> bytes | None:
        """The value, or None."""
        return get(self.parts, table, key)

    def seek(self, table: str, key: bytes) -> Item | None:
        """The first item at or behind ``key``."""
        return seek(self.parts, table, key)

    def seek_many(self, table: str, starts: list[bytes], suffix_bytes: int) -> list[Item | None]:
        """See `replica.kv.store.Reader.seek_many`."""
        return seek_in_sources(table, _sources(self.parts, table), starts, suffix_bytes)

    def seek_before(self, table: str, key: bytes) -> Item | None:
        """The last item before ``key``; an empty key means the last of the table."""
        return seek_before(self.parts, table, key)

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Item]:
        """Items in ``[first, last)`` (empty ``last``: to the end)."""
        return scan(self.parts, table, first, last, reverse=reverse)

    def count(self, table: str) -> int:
        """How many items the table holds."""
        return _count(self.parts, table)

    def close(self) -> None:
        """Let go of the pages."""
        for part in self.parts:
            part.close()


def _count(parts: Sequence[LmdbStore | StoreView], table: str) -> int:
    holding = [part for part in parts if part.count(table)]
    if not holding:
        return 0
    if len(holding) == 1 and not any(table in part.hides for part in parts):
        return holding[0].count(table)
    return sum(len(items) for items in merged(parts, table, b"", b""))


class StackedStore:
    """Ordered tables on a stack (`replica.kv.store.Store`). Used by one thread, except for what says otherwise."""

    def __init__(self, top: LmdbStore, below: Sequence[StoreView] = (), *, frozen: Sequence[LmdbStore] = ()) -> None:
        """``below`` are the parts beneath ``top``, the uppermost first, and the first of them views of ``frozen``."""
        self._top = top
        self._frozen = tuple(frozen)
        self._parts: tuple[LmdbStore | StoreView, ...] = ()
        self._below: tuple[StoreView, ...] = ()
        self.hidden = 0
        """Items that have been removed, since it was opened or frozen, and still take room beneath."""
        self._stand_on((*(each.view() for each in frozen), *below))

    def _stand_on(self, below: Sequence[StoreView]) -> None:
        self._below = tuple(below)
        self._sources: dict[str, list[Source]] = {}
        self.hidden_beneath = sum(part.count(HIDDEN + table) for part in below for table in part.hides)
        """The same of what is removed since longer, and still there."""
        self._parts = (self._top, *below)

    @property
    def path(self) -> Path:
        """Where the top lies."""
        return self._top.path

    @property
    def frozen(self) -> tuple[LmdbStore, ...]:
        """What was the top before and is in no layer yet, the uppermost first."""
        return self._frozen

    def freeze(self, top: LmdbStore) -> None:
        """Commit, and write to ``top``, which is empty, from now on."""
        self._top.commit()
        self._frozen = (self._top, *self._frozen)
        below = (self._top.view(), *self._below)
        self._top = top
        self.hidden = 0
        self._stand_on(below)

    def settle_on(self, layers: Sequence[StoreView]) -> None:
        """``layers`` hold what lies beneath the top: let go of everything else."""
        # Not closed but let go: whoever still reads there has it open until then.
        self._frozen = ()
        self._stand_on(layers)

    # ------------------------------------------------------------------------------------------------------- reading

    def get(self, table: str, key: bytes) -> bytes | None:
        """The value, or None."""
        return get(self._parts, table, key) if self._below else self._top.get(table, key)

    def seek(self, table: str, key: bytes) -> Item | None:
        """The first item at or behind ``key``."""
        return seek(self._parts, table, key) if self._below else self._top.seek(table, key)

    def seek_many(self, table: str, starts: list[bytes], suffix_bytes: int) -> list[Item | None]:
        """See `replica.kv.store.Reader.seek_many`."""
        sources = self._sources.get(table)
        if sources is None:
            sources = self._sources[table] = _sources(self._parts, table)
        return seek_in_sources(table, sources, starts, suffix_bytes)

    def seek_before(self, table: str, key: bytes) -> Item | None:
        """The last item before ``key``; an empty key means the last of the table."""
        return seek_before(self._parts, table, key) if self._below else self._top.seek_before(table, key)

    def scan(self, table: str, first: bytes, last: bytes, *, reverse: bool = False) -> Iterator[Item]:
        """Items in ``[first, last)`` (empty ``last``: to the end). The table must not be written while it runs."""
        if self._below:
            return scan(self._parts, table, first, last, reverse=reverse)
        return self._top.scan(table, first, last, reverse=reverse)

    def count(self, table: str) -> int:
        """How many items the table holds."""
        return _count(self._parts, table)

    def tables(self) -> list[str]:
        """The names of the tables."""
        return sorted({name for part in self._parts for name in part.tables()})

    # ------------------------------------------------------------------------------------------------------- writing

    def put(self, table: str, key: bytes, value: bytes) -> None:
        """Insert or replace. Raises `StorageFull`; fatal."""
        self._top.put(table, key, value)

    def put_many(self, table: str, items: list[Item], *, append: bool = False) -> None:
        """Insert or replace several; ``append`` promises ascending keys behind the last one of the table.

        Raises `StorageFull`; fatal. Raises `ValueError` when the promise is broken.
        """
        self._top.put_many(table, items, append=append)

    def delete(self, table: str, key: bytes) -> bool:
        """Remove; True when it was there."""
        removed = self._top.delete(table, key)
        if not self._below:
            return removed
        if get(self._below, table, key) is None or _is_hidden((self._top,), table, key):
            return removed
        if table not in self._top.hides:
            self._sources.clear()
        self._top.hide(table, key)
        self.hidden += 1
        return True

    def delete_many(self, table: str, keys: Iterable[bytes]) -> None:
        """Remove several; absent ones are passed over."""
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
        """End the open transaction: it survives the process now. Raises `StorageFull`, `SyncFailed`; fatal."""
        self._sources.clear()
        self._top.commit()

    def abort(self) -> None:
        """Forget everything since the last commit; the store must be closed next."""
        self._sources.clear()
        self._top.abort()

    def sync(self) -> None:
        """Put on disk what has been committed. Raises `SyncFailed`."""
        for part in (*self._frozen, self._top):
            part.sync()

    def close(self) -> None:
        """Close without committing what is open. Views that were made of it must have been closed."""
        self._sources.clear()
        for view in self._below:
            view.close()
        for part in (self._top, *self._frozen):
            part.close()
        self._below, self._parts = (), (self._top,)

    # ------------------------------------------------------------------------------------------------------ the whole

    def view(self) -> StackView:
        """What has been committed, as it stands now, to be read on another thread while this one goes on."""
        return StackView([self._top.view(), *(part.again() for part in self._below)])

    def fresh(self) -> list[StoreView]:
        """What has been committed and is in no layer, the uppermost first, each to be closed by the caller."""
        return [part.view() for part in (self._top, *self._frozen)]

    def usage(self) -> Usage:
        """How full the top is, seen from its last commit: layers are as large as they are, and take no more."""
        return self._top.usage()

    @property
    def used_bytes(self) -> int:
        """What all parts take."""
        return self._top.usage().used_bytes + sum(part.used_bytes for part in self._below)
