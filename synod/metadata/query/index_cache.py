"""A client-side cache of numeric indexes, for repeated queries that filter by one field and sort by another.

An index is in value order, while a table of runs shows the newest first. Without a cache, such a query reads either
every index match or many objects that do not match. So an index is loaded once in the background, while queries run
without it, and is then updated incrementally. It gives the candidate ids for any sort order.

A cached index may have extra entries (deleted keys, per-writer metric statistics) but misses none, so queries recheck
the objects.
"""

from __future__ import annotations

import asyncio
import math
from array import array
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from functools import partial
from typing import Final, TypeAlias

from cachetools import LRUCache

from replica.client import KeyValue
from replica.client.errors import SynodError
from replica.client.transport.background import spawn_background
from synod.metadata.query import range_cache
from synod.metadata.query.range_cache import KEYS_PER_READ, ReadChanges
from synod.metadata.storage.index_keys import number_key, parse_numbers

NUMBERS_MAX: Final = 1 << 20
"""Total number of cached entries, 16 bytes each."""

INDEXES_MAX: Final = 1024

CHANGES_MIN: Final = 4000
"""Deleted entries stay cached, so an index is reloaded once its changes exceed both this and half its size."""

Pages: TypeAlias = Callable[[], AsyncIterator[list[KeyValue]]]
"""Yields all keys of an index in order."""

_Key: TypeAlias = tuple[object, bytes]


class CachedIndex:
    """The entries of one numeric index, as pairs of an encoded number and an id."""

    def __init__(self, prefix: bytes) -> None:
        """Each key of the index is ``prefix``, the number, and then the id."""
        self.revisions: deque[int] = deque(maxlen=range_cache.REVISIONS_MAX)
        self._prefix = prefix
        self._numbers = array("Q")
        self._ids = array("Q")
        self._changes = 0
        self.too_many = False
        self.skips = 0
        """The number of queries to skip after an eviction before it is loaded again."""
        self.loading: asyncio.Task[None] | None = None

    def __len__(self) -> int:
        return len(self._ids)

    async def advance(self, revision: int, read: ReadChanges) -> bool:
        """Catch up to ``revision``. Returns False if the cache cannot serve it."""
        if self._changes > max(CHANGES_MIN, len(self) // 2):
            self.clear()
        if await range_cache.catch_up(self, revision, read):
            return True
        if self.loaded and revision > self.revisions[-1]:  # too far behind
            self.clear()
        return False

    @property
    def loaded(self) -> bool:
        return bool(self.revisions)

    def is_complete_at(self, revision: int) -> bool:
        return revision in self.revisions

    async def load(self, revision: int, pages: Pages) -> None:
        """Read the whole index at ``revision``."""
        numbers, ids = array("Q"), array("Q")
        async for page in pages():
            page_numbers, page_ids = parse_numbers(self._prefix, page)
            numbers += page_numbers
            ids += page_ids
            if len(ids) > NUMBERS_MAX:
                self.too_many = True
                return
        self.clear()
        self._numbers, self._ids = numbers, ids
        self.revisions.append(revision)

    def evict(self) -> None:
        """Drop the entries, and delay reloading so that it costs no more than it saves."""
        self.skips = len(self) // KEYS_PER_READ
        self.clear()

    def clear(self) -> None:
        self.revisions.clear()
        self._numbers, self._ids, self._changes = array("Q"), array("Q"), 0

    def add(self, found: Sequence[tuple[int, int]], since: int) -> None:
        numbers, ids = array("Q"), array("Q")
        start = 0
        for number, identity in sorted(found):
            end = bisect_right(self._numbers, number, start)
            numbers += self._numbers[start:end]
            ids += self._ids[start:end]
            numbers.append(number)
            ids.append(identity)
            start = end
        self._numbers, self._ids = numbers + self._numbers[start:], ids + self._ids[start:]
        self._changes += len(found)

    def positions(self, low: int, high: int) -> tuple[int, int]:
        """Return the half-open range of positions of the numbers from ``low`` to ``high``."""
        begin = bisect_left(self._numbers, low)
        return begin, max(begin, bisect_right(self._numbers, high))

    def entries(self, first: bytes, last: bytes, *, descending: bool) -> Iterator[tuple[bytes, int]]:
        """Yield the key up to the id, and the id, of each entry from ``first`` to before ``last``."""
        part = partial(number_key, self._prefix)
        # An update replaces the arrays, so these references are a snapshot.
        numbers, ids = self._numbers, self._ids
        low, high = (bisect_left(numbers, end, key=part) for end in (first, last))
        for at in range(high - 1, low - 1, -1) if descending else range(low, high):
            yield part(numbers[at]), ids[at]

    def within(self, low: int, high: int) -> array[int]:
        """Return the ids with a number from ``low`` to ``high``, possibly with duplicates and false positives."""
        begin, end = self.positions(low, high)
        return self._ids[begin:end]


class IndexCache:
    """An LRU cache of indexes, which several clients may share."""

    def __init__(self) -> None:
        self._indexes = LRUCache[_Key, CachedIndex](math.inf, len)

    async def get(
        self, owner: object, prefix: bytes, revision: int, read: ReadChanges, pages: Pages
    ) -> CachedIndex | None:
        """Return an index that is complete at ``revision``, or None. A miss starts loading it in the background."""
        key = owner, prefix
        index = self._indexes.setdefault(key, CachedIndex(prefix))
        is_complete = await index.advance(revision, read)
        self._store(key, index)
        if is_complete:
            return index
        loop = asyncio.get_running_loop()
        loading = index.loading is not None and not index.loading.done() and index.loading.get_loop() is loop
        if index.skips:
            index.skips -= 1
        elif not (index.loaded or index.too_many or loading):
            index.loading = spawn_background(loop, self._load(key, index, revision, pages), "synod-index-cache")
        return None

    async def wait_loaded(self) -> None:
        """Wait for the background loads."""
        await asyncio.gather(*(each.loading for each in self._indexes.values() if each.loading is not None))

    async def _load(self, key: _Key, index: CachedIndex, revision: int, pages: Pages) -> None:
        try:
            await index.load(revision, pages)
        except SynodError:
            return  # the next query retries
        self._store(key, index)

    def _store(self, key: _Key, index: CachedIndex) -> None:
        """Keep an index at its present size. Those that it displaces stay without entries, to count their skips."""
        self._indexes.pop(key, None)
        if len(self._indexes) >= INDEXES_MAX:
            self._indexes.popitem()
        displaced = []
        while self._indexes.currsize and self._indexes.currsize + len(index) > NUMBERS_MAX:
            displaced.append(self._indexes.popitem())
        for _, other in displaced:
            if len(other):
                other.evict()
        self._indexes.update([*displaced, (key, index)])
