"""The numbers of an index, for whoever asks for objects by them again and again: what a metric of each run came to.

Such an index names the objects in the order of these numbers, and a table shows the newest: to find them, one would
read all that the filter may hold of, or look at many objects in vain. So the numbers are read once, while questions are
answered without them, and from then on only what was written since. The part of them that a filter means tells the ids
of the only objects that can be meant, in any order.

A column may hold more than its index, and that more than is true (`summaries`), never less. Whoever uses it reads the
objects, and judges.
"""

from __future__ import annotations

import asyncio
import sys
from array import array
from bisect import bisect_left, bisect_right
from collections import OrderedDict, deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Final, TypeAlias

from replica.client import KeyValue
from replica.client.errors import SynodError
from replica.client.transport.background import spawn_background
from replica.metadata.query import range_cache
from replica.metadata.query.range_cache import KEYS_PER_READ, ReadChanges

NUMBERS_MAX: Final = 1 << 20
"""Numbers that are kept in all, 16 bytes each."""

INDEXES_MAX: Final = 1024

CHANGES_MIN: Final = 4000
"""A column that was changed so often, and as often as it has numbers, is read anew: it keeps what was deleted."""

Pages: TypeAlias = Callable[[], AsyncIterator[list[KeyValue]]]
"""All keys of the index, in their order."""


class CachedIndex:
    """The numbers of one index. A pair is a number, as keys have it, and an id."""

    def __init__(self, prefix: bytes) -> None:
        """``prefix``: what stands in all keys of the index before the number. The id stands behind that."""
        self.revisions: deque[int] = deque(maxlen=range_cache.REVISIONS_MAX)
        self._prefix = prefix
        self._numbers = array("Q")
        self._ids = array("Q")
        self._changes = 0
        self.too_many = False
        self.skips = 0
        """So many questions go by before it is read again, since it had to make room."""
        self.loading: asyncio.Task[None] | None = None

    def __len__(self) -> int:
        return len(self._ids)

    async def advance(self, revision: int, read: ReadChanges) -> bool:
        """Know everything at ``revision``; False if that is not known."""
        if self._changes > max(CHANGES_MIN, len(self) // 2):
            self.clear()
        if await range_cache.catch_up(self, revision, read):
            return True
        if self.loaded and revision > self.revisions[-1]:  # too far behind
            self.clear()
        return False

    @property
    def loaded(self) -> bool:
        """Is it known at any revision?"""
        return bool(self.revisions)

    def is_complete_at(self, revision: int) -> bool:
        """Does it still hold all that it held when it reached a revision?"""
        return revision in self.revisions

    async def load(self, revision: int, pages: Pages) -> None:
        """Read everything there is at ``revision``."""
        numbers, ids = array("Q"), array("Q")
        async for page in pages():
            numbers += parse_hex_column(page, len(self._prefix))
            ids += parse_hex_column(page, len(self._prefix) + 16)
            if len(ids) > NUMBERS_MAX:
                self.too_many = True
                return
        self.clear()
        self._numbers, self._ids = numbers, ids
        self.revisions.append(revision)

    def evict(self) -> None:
        """Keep nothing for now. To read it again must not cost more than the questions that would be quicker."""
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
        """Where the numbers from ``low`` to ``high`` stand: from one place to before another."""
        begin = bisect_left(self._numbers, low)
        return begin, max(begin, bisect_right(self._numbers, high))

    def entries(self, first: bytes, last: bytes, *, descending: bool) -> Iterator[tuple[bytes, int]]:
        """What keys from ``first`` to before ``last`` begin with, and their ids, in the order of keys or backwards."""

        def part(number: int) -> bytes:
            return self._prefix + b"%016x" % number

        # What is written meanwhile makes new ones.
        numbers, ids = self._numbers, self._ids
        low, high = (bisect_left(numbers, end, key=part) for end in (first, last))
        for at in range(high - 1, low - 1, -1) if descending else range(low, high):
            yield part(numbers[at]), ids[at]

    def within(self, low: int, high: int) -> array[int]:
        """The ids of all objects with a number from ``low`` to ``high``, and perhaps of others; some more than once."""
        begin, end = self.positions(low, high)
        return self._ids[begin:end]


class IndexCache:
    """All that are kept, of one client or of several."""

    def __init__(self) -> None:
        self._indexes: OrderedDict[tuple[object, bytes], CachedIndex] = OrderedDict()

    async def get(
        self, owner: object, prefix: bytes, revision: int, read: ReadChanges, pages: Pages
    ) -> CachedIndex | None:
        """A column that knows everything at ``revision``; None where there is none yet, or cannot be.

        What has never been asked for is read from then on, and nobody waits for it.
        """
        index = self._indexes.setdefault((owner, prefix), CachedIndex(prefix))
        self._indexes.move_to_end((owner, prefix))
        if len(self._indexes) > INDEXES_MAX:
            self._indexes.popitem(last=False)
        if await index.advance(revision, read):
            self._evict_others(index)
            return index
        loop = asyncio.get_running_loop()
        loading = index.loading is not None and not index.loading.done() and index.loading.get_loop() is loop
        if index.skips:
            index.skips -= 1
        elif not (index.loaded or index.too_many or loading):
            index.loading = spawn_background(loop, self._load(index, revision, pages), "synod-columns")
        return None

    async def wait_loaded(self) -> None:
        """Wait for what is being read."""
        await asyncio.gather(*(each.loading for each in self._indexes.values() if each.loading is not None))

    async def _load(self, index: CachedIndex, revision: int, pages: Pages) -> None:
        try:
            await index.load(revision, pages)
        except SynodError:
            return  # whoever asks next has it read again
        self._evict_others(index)

    def _evict_others(self, index: CachedIndex) -> None:
        """Forget what others hold, of those first that were not asked for for longest."""
        numbers = sum(map(len, self._indexes.values()))
        for each in self._indexes.values():
            if numbers <= NUMBERS_MAX:
                break
            if each is not index:
                numbers -= len(each)
                each.evict()


def parse_hex_column(page: Sequence[KeyValue], at: int) -> array[int]:
    """The numbers that stand somewhere in keys, with sixteen digits each."""
    found = array("Q", bytes.fromhex(b"".join([item.key[at : at + 16] for item in page]).decode()))
    if sys.byteorder == "little":
        found.byteswap()
    return found
