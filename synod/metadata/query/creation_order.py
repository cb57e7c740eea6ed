"""A client-side cache of a type's objects in creation order, for repeated "newest first" queries.

The key-value store records each key's create revision but does not index it. So all keys of the type are read once, and
then only the changes. The cache holds a revision and an id, 16 bytes, for each object.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Container, Iterable, Sequence
from itertools import compress
from typing import Final

from synod.metadata.query import range_cache
from synod.metadata.query.range_cache import Pairs, ReadChanges

OBJECTS_MAX: Final = 1 << 22
"""A type with more objects is not cached."""


class CreationOrder:
    """The objects of one type, as pairs of create revision and id."""

    def __init__(self) -> None:
        self.revisions: deque[int] = deque(maxlen=range_cache.REVISIONS_MAX)
        self._created = array("Q")
        self._ids = array("Q")
        self._too_many = False

    def __len__(self) -> int:
        return len(self._ids)

    async def advance(self, revision: int, read: ReadChanges) -> bool:
        """Catch up to ``revision``. Returns False if that revision cannot be served or the type is too large."""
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
        # An object that is created in one read's interval and changed in the next appears twice.
        for created, identity in sorted(set(found)):
            if created > since:
                self._created.append(created)
                self._ids.append(identity)

    def first(
        self, revision: int, begin: int | None, most: int, *, descending: bool, among: Container[int] | None = None
    ) -> Pairs:
        """Return up to ``most`` pairs from ``begin`` on, at a cached revision, limited to the ids in ``among``.

        In descending order, the revisions in the result and in ``begin`` are negated.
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
            # Never split the objects of one revision.
            if descending:
                start, end = bisect_left(revisions, revisions[max(low, high - size)]), high
                high = start
            else:
                start, end = low, bisect_right(revisions, revisions[min(high, low + size) - 1])
                low = end
            batch: Iterable[tuple[int, int]] = zip(revisions[start:end], ids[start:end], strict=True)
            if among is not None:
                batch = compress(batch, map(among.__contains__, ids[start:end]))
            found += sorted([(-created, identity) for created, identity in batch] if descending else batch)
            size *= 2
        return found[:most]
