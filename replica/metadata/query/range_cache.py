"""Something that a client keeps of very many keys, and brings up to date by asking what was written since.

What is kept at one revision, a *point*, is all that was there then. It may be more: what was deleted is not told, so it
stays, and whoever goes by it looks at the objects themselves. Between two points a key may have come and gone, so
another revision in the past is not answered.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from itertools import pairwise
from typing import Final, Protocol, TypeAlias

from replica.metadata.errors import StaleRevision

REVISIONS_MAX: Final = 256
"""So many revisions are remembered at which everything is known: those of pages that somebody may go on from."""

REVISIONS_PER_READ: Final = 4096
"""A replica tells what changed within so many revisions without looking at every key."""

CONCURRENT_READS: Final = 8
KEYS_PER_READ: Final = 4000
"""Of all keys, about so many are told at once."""

Pairs: TypeAlias = list[tuple[int, int]]
"""What is told of each key: two numbers, the second of them an id."""

ReadChanges: TypeAlias = Callable[[int, int], Awaitable[Pairs]]
"""What there is at one revision that was written after another; all there is, if that is 0."""


class RangeCache(Protocol):
    """Cached pairs of one key range."""

    revisions: deque[int]
    """The revisions at which the cache is complete, in ascending order."""

    def __len__(self) -> int: ...

    def clear(self) -> None: ...

    def add(self, pairs: Sequence[tuple[int, int]], since: int, /) -> None:
        """Add what was written after a revision, possibly with duplicates."""


async def catch_up(cache: RangeCache, revision: int, read: ReadChanges) -> bool:
    """Know everything at ``revision`` by what was written since the last point; False where that does not do."""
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
        if cache.revisions and cache.revisions[-1] == last:  # nobody else was quicker
            if found := [pair for part in parts for pair in part]:
                cache.add(found, last)
            cache.revisions.append(until)
    return True
