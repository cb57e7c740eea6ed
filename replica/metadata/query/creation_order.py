"""The objects of a type in the order in which they came to be, for whoever asks for the newest again and again.

The store tells beside each key at which revision it came to be, and has no index of that. So all keys of a type are
read once, and from then on only those that were written since. Ids and revisions alone are kept, 16 bytes an object.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Container, Iterable, Sequence
from itertools import compress
from typing import Final

from replica.metadata.query import range_cache
from replica.metadata.query.range_cache import Pairs, ReadChanges

OBJECTS_MAX: Final = 1 << 22
"""Of a larger type nothing is kept."""


class CreationOrder:
    """Those of one type. A pair is a revision and an id."""

    def __init__(self) -> None:
        self.revisions: deque[int] = deque(maxlen=range_cache.REVISIONS_MAX)
        self._created = array("Q")
        self._ids = array("Q")
        self._too_many = False

    def __len__(self) -> int:
        return len(self._ids)

    async def advance(self, revision: int, read: ReadChanges) -> bool:
        """Know everything at ``revision``; False if nothing can be said of it, or too much."""
        while not await range_cache.catch_up(self, revision, read):
            if self._too_many or (self.revisions and revision < self.revisions[-1]):
                return False
            found = await read(revision, 0)
            if len(found) > OBJECTS_MAX:
                self._too_many = True
            elif not self.revisions or self.revisions[-1] < revision:
                self.clear()
                self.add(found, 0)
                self.revisions.append(revision)
        return True

    def clear(self) -> None:
        self.revisions.clear()
        self._created, self._ids = array("Q"), array("Q")

    def add(self, found: Sequence[tuple[int, int]], since: int) -> None:
        # An object that came to be in one step and was changed in the next is told twice.
        for created, identity in sorted(set(found)):
            if created > since:
                self._created.append(created)
                self._ids.append(identity)

    def first(
        self, revision: int, begin: int | None, most: int, *, descending: bool, among: Container[int] | None = None
    ) -> Pairs:
        """The first ``most`` places from ``begin`` on, as of a revision that was reached; of the ids ``among`` alone.

        Where the newest come first, revisions are negative, ``begin`` as well.
        """
        revisions, ids = self._created, self._ids
        low, high = 0, bisect_right(revisions, revision)
        if begin is not None and descending:
            high = min(high, bisect_right(revisions, -begin))
        elif begin is not None:
            low = bisect_left(revisions, begin)
        found: Pairs = []
        size = most
        while low < high and len(found) < most:
            # Those of one revision stand together.
            if descending:
                start, end = bisect_left(revisions, revisions[max(low, high - size)]), high
                high = start
            else:
                start, end = low, bisect_right(revisions, revisions[min(high, low + size) - 1])
                low = end
            some: Iterable[tuple[int, int]] = zip(revisions[start:end], ids[start:end], strict=True)
            if among is not None:
                some = compress(some, map(among.__contains__, ids[start:end]))
            found += sorted([(-created, identity) for created, identity in some] if descending else some)
            size *= 2
        return found[:most]
