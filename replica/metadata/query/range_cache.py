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
from typing import Final, TypeAlias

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


class Followed:
    """What is kept of one interval of keys."""

    def __init__(self) -> None:
        self._points: deque[int] = deque(maxlen=REVISIONS_MAX)

    def __len__(self) -> int:
        """How much that is."""
        raise NotImplementedError

    def _forget(self) -> None:
        """Keep nothing."""
        self._points.clear()

    def _add(self, found: Sequence[tuple[int, int]], since: int) -> None:
        """Keep what was written after a revision, perhaps told more than once."""
        raise NotImplementedError

    async def _follow(self, revision: int, read: ReadChanges) -> bool:
        """Know everything at ``revision`` by what was written since the last point; False where that does not do."""
        while revision not in self._points:
            last = self._points[-1] if self._points else 0
            behind = -(-(revision - last) // REVISIONS_PER_READ)
            if not last or revision < last or behind > CONCURRENT_READS + len(self) // KEYS_PER_READ:
                return False
            until = min(revision, last + CONCURRENT_READS * REVISIONS_PER_READ)
            steps = [*range(last, until, REVISIONS_PER_READ), until]
            try:
                parts = await asyncio.gather(*(read(end, begin) for begin, end in pairwise(steps)))
            except StaleRevision:
                self._forget()
                return False
            if self._points and self._points[-1] == last:  # nobody else was quicker
                if found := [pair for part in parts for pair in part]:
                    self._add(found, last)
                self._points.append(until)
        return True
