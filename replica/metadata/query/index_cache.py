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
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from typing import Final, TypeAlias

from replica.client import KeyValue
from replica.client.errors import SynodError
from replica.client.transport.background import spawn_background
from replica.metadata.query.range_cache import KEYS_PER_READ, Followed, ReadChanges

NUMBERS_MAX: Final = 1 << 20
"""Numbers that are kept in all, 16 bytes each."""

INDEXES_MAX: Final = 1024

CHANGES_MIN: Final = 4000
"""A column that was changed so often, and as often as it has numbers, is read anew: it keeps what was deleted."""

Pages: TypeAlias = Callable[[], AsyncIterator[list[KeyValue]]]
"""All keys of the index, in their order."""


class CachedIndex(Followed):
    """The numbers of one index. A pair is a number, as keys have it, and an id."""

    def __init__(self, prefix: bytes) -> None:
        """``prefix``: what stands in all keys of the index before the number. The id stands behind that."""
        super().__init__()
        self._prefix = prefix
        self._numbers = array("Q")
        self._ids = array("Q")
        self._changes = 0
        self.too_many = False
        self.waits = 0
        """So many questions go by before it is read again, since it had to make room."""
        self.reading: asyncio.Task[None] | None = None

    def __len__(self) -> int:
        return len(self._ids)

    async def reach(self, revision: int, read: ReadChanges) -> bool:
        """Know everything at ``revision``; False if that is not known."""
        if self._changes > max(CHANGES_MIN, len(self) // 2):
            self._forget()
        if await self._follow(revision, read):
            return True
        if self.known and revision > self._points[-1]:  # too far behind
            self._forget()
        return False

    @property
    def known(self) -> bool:
        """Is it known at any revision?"""
        return bool(self._points)

    def known_at(self, revision: int) -> bool:
        """Does it still hold all that it held when it reached a revision?"""
        return revision in self._points

    async def begin(self, revision: int, pages: Pages) -> None:
        """Read everything there is at ``revision``."""
        numbers, ids = array("Q"), array("Q")
        async for page in pages():
            numbers += parse_hex_column(page, len(self._prefix))
            ids += parse_hex_column(page, len(self._prefix) + 16)
            if len(ids) > NUMBERS_MAX:
                self.too_many = True
                return
        self._forget()
        self._numbers, self._ids = numbers, ids
        self._points.append(revision)

    def make_room(self) -> None:
        """Keep nothing for now. To read it again must not cost more than the questions that would be quicker."""
        self.waits = len(self) // KEYS_PER_READ
        self._forget()

    def _forget(self) -> None:
        super()._forget()
        self._numbers, self._ids, self._changes = array("Q"), array("Q"), 0

    def _add(self, found: Sequence[tuple[int, int]], since: int) -> None:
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

    def places(self, low: int, high: int) -> tuple[int, int]:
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
        begin, end = self.places(low, high)
        return self._ids[begin:end]


class IndexCache:
    """All that are kept, of one client or of several."""

    def __init__(self) -> None:
        self._kept: OrderedDict[tuple[object, bytes], CachedIndex] = OrderedDict()

    async def known(
        self, owner: object, prefix: bytes, revision: int, read: ReadChanges, pages: Pages
    ) -> CachedIndex | None:
        """A column that knows everything at ``revision``; None where there is none yet, or cannot be.

        What has never been asked for is read from then on, and nobody waits for it.
        """
        column = self._kept.setdefault((owner, prefix), CachedIndex(prefix))
        self._kept.move_to_end((owner, prefix))
        if len(self._kept) > INDEXES_MAX:
            self._kept.popitem(last=False)
        if await column.reach(revision, read):
            self._make_room(column)
            return column
        loop = asyncio.get_running_loop()
        reading = column.reading is not None and not column.reading.done() and column.reading.get_loop() is loop
        if column.waits:
            column.waits -= 1
        elif not (column.known or column.too_many or reading):
            column.reading = spawn_background(loop, self._begin(column, revision, pages), "synod-columns")
        return None

    async def settled(self) -> None:
        """Wait for what is being read."""
        await asyncio.gather(*(each.reading for each in self._kept.values() if each.reading is not None))

    async def _begin(self, column: CachedIndex, revision: int, pages: Pages) -> None:
        try:
            await column.begin(revision, pages)
        except SynodError:
            return  # whoever asks next has it read again
        self._make_room(column)

    def _make_room(self, column: CachedIndex) -> None:
        """Forget what others hold, of those first that were not asked for for longest."""
        numbers = sum(map(len, self._kept.values()))
        for each in self._kept.values():
            if numbers <= NUMBERS_MAX:
                break
            if each is not column:
                numbers -= len(each)
                each.make_room()


def parse_hex_column(page: Sequence[KeyValue], at: int) -> array[int]:
    """The numbers that stand somewhere in keys, with sixteen digits each."""
    found = array("Q", bytes.fromhex(b"".join([item.key[at : at + 16] for item in page]).decode()))
    if sys.byteorder == "little":
        found.byteswap()
    return found
