"""Log retention: how many slots to keep before a snapshot, so that a slightly lagging replica need not fetch one.

The limit is in slots and in bytes. Sizes are known only for slots delivered since start-up; older slots count towards
the slot limit alone.
"""

from __future__ import annotations

from collections import deque
from typing import Protocol


class RetentionBounds(Protocol):
    """The options that limit retention."""

    @property
    def tail_slots(self) -> int: ...

    @property
    def tail_bytes_max(self) -> int: ...


class LogRetention:
    """Tracks the sizes of recently delivered slots to choose a truncation point."""

    def __init__(self, options: RetentionBounds) -> None:
        self._options = options
        self._marks: deque[tuple[int, int]] = deque()
        """(last slot, cumulative bytes delivered up to it), one item per step."""
        self._bytes = 0

    def delivered(self, last: int, size: int) -> None:
        """Record the delivery of `size` bytes, ending at slot `last`."""
        self._bytes += size
        self._marks.append((last, self._bytes))
        if len(self._marks) > self._options.tail_slots + 1:
            self._marks.popleft()

    def floor(self, frontier: int) -> int:
        """Return the last slot to discard, given a snapshot at `frontier`."""
        options = self._options
        floor = frontier - options.tail_slots
        over = False
        for slot, size in self._marks:
            behind = self._bytes - size
            if over or behind > options.tail_bytes_max:
                over = True
                floor = max(floor, min(slot, frontier))
            if behind <= options.tail_bytes_max:
                break
        return floor

    def clear(self) -> None:
        """Forget the sizes, after a snapshot has replaced the state."""
        self._marks.clear()
