"""Incremental refresh of a client-side cache of a key range, by reading the keys changed since its last revision.

At each revision in `RangeCache.revisions`, the cache holds every key that existed then. Deletions are not reported, so
it may hold more, and callers recheck the objects. It cannot serve other past revisions, because a key may have been
created and deleted between two refreshes.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from itertools import pairwise
from typing import Final, Protocol, TypeAlias

from synod.metadata.model.errors import StaleRevision

REVISIONS_MAX: Final = 256
"""Complete revisions that are remembered, for queries that continue from a page token."""

REVISIONS_PER_READ: Final = 4096
"""A replica can list the changes within this many revisions without scanning every key."""

CONCURRENT_READS: Final = 8
KEYS_PER_READ: Final = 4000
"""The approximate number of keys that one read of a full scan returns."""

Pairs: TypeAlias = list[tuple[int, int]]
"""For each key, a number and an object id."""

ReadChanges: TypeAlias = Callable[[int, int], Awaitable[Pairs]]
"""Reads the keys at one revision that were written after another; all keys if that is 0."""


class RangeCache(Protocol):
    """Cached pairs of one key range."""

    revisions: deque[int]
    """The revisions at which the cache is complete, in ascending order."""

    def __len__(self) -> int: ...

    def clear(self) -> None: ...

    def add(self, pairs: Sequence[tuple[int, int]], since: int, /) -> None:
        """Add what was written after a revision, possibly with duplicates."""


async def catch_up(cache: RangeCache, revision: int, read: ReadChanges) -> bool:
    """Update a cache to ``revision``. Returns False if it is empty, ahead, too far behind, or changes were
    compacted.
    """
    while revision not in cache.revisions:
        last = cache.revisions[-1] if cache.revisions else 0
        behind = -(-(revision - last) // REVISIONS_PER_READ)
        if not last or revision < last or behind > CONCURRENT_READS + len(cache) // KEYS_PER_READ:
            return False
        until = min(revision, last + CONCURRENT_READS * REVISIONS_PER_READ)
        steps = [*range(last, until, REVISIONS_PER_READ), until]
        try:
            parts = await asyncio.gather(*(read(end, begin) for begin, end in pairwise(steps)))
        except StaleRevision:
            cache.clear()
            return False
        if cache.revisions and cache.revisions[-1] == last:  # no other task advanced it meanwhile
            if found := [pair for part in parts for pair in part]:
                cache.add(found, last)
            cache.revisions.append(until)
    return True
