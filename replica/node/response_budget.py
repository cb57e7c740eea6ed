"""Memory budget for read responses, from when they are built until their clients have received them.

A reader reserves `FIRST_BYTES` before it builds a response, and may grow its reservation while memory is free.
Otherwise it releases what it has and waits until the whole response fits. No reader waits while it holds memory, so
readers cannot deadlock. Large responses may use three quarters of the budget, which leaves capacity for pages and gets.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from replica.system.platforms import release_freed_memory

FIRST_BYTES: Final = 4 << 20
"""The initial reservation. A response that needs more counts as large."""

LARGE_SHARE: Final = 0.75

RELEASED_BYTES_MIN: Final = 64 << 20
"""After large responses of this total size are released, the allocator returns free memory to the OS."""


class ResponseBudget:
    """A counting semaphore of bytes, with one FIFO queue for small reservations and one for large ones."""

    def __init__(self, bytes_max: int, *, lowered_by: int = 0) -> None:
        """``lowered_by`` is the container's memory limit, if ``bytes_max`` follows from it."""
        self.bytes_max = bytes_max
        self.lowered_by = lowered_by
        self.used = 0
        self._used_large = 0
        self._freed_large = 0
        self._waiting: tuple[deque[tuple[int, asyncio.Future[Reservation]]], ...] = (deque(), deque())

    @property
    def response_bytes_max(self) -> int:
        """The largest response that can ever be reserved."""
        return int(self.bytes_max * LARGE_SHARE)

    @property
    def origin(self) -> str:
        """Where the budget comes from, for a refusal."""
        if not self.lowered_by:
            return "limits.response_memory_bytes_max"
        limit = f"the container's memory limit of {self.lowered_by >> 20} MiB"
        return f"limits.response_memory_bytes_max, which {limit} has lowered"

    async def reserve(self, size: int = FIRST_BYTES) -> Reservation:
        """Wait until ``size`` bytes are free. The caller releases the reservation."""
        queue = self._waiting[size > FIRST_BYTES]
        reservation = Reservation(self)
        if not queue and reservation.resize(size):
            return reservation
        future: asyncio.Future[Reservation] = asyncio.get_running_loop().create_future()
        queue.append((size, future))
        try:
            return await future
        except asyncio.CancelledError:
            if not future.cancelled():
                future.result().release()
            self._admit()
            raise

    def _resize(self, old: int, new: int, *, admitted: bool = False) -> bool:
        large = self._used_large + _large(new) - _large(old)
        if new > old:
            if self.used + new - old > self.bytes_max or large > self.response_bytes_max:
                return False
            if new > FIRST_BYTES and self._waiting[True] and not admitted:
                return False
        self.used, self._used_large = self.used + new - old, large
        if new < old:
            self._freed_large += 0 if new else _large(old)
            if self._freed_large >= RELEASED_BYTES_MIN and not large:
                self._freed_large = 0
                asyncio.get_running_loop().run_in_executor(None, release_freed_memory)
            self._admit()
        return True

    def _admit(self) -> None:
        for queue in self._waiting:
            while queue:
                size, future = queue[0]
                if not future.done():
                    if not self._resize(0, size, admitted=True):
                        break
                    future.set_result(Reservation(self, size))
                queue.popleft()


class Reservation:
    """One response's share of the budget."""

    __slots__ = ("budget", "size")

    def __init__(self, budget: ResponseBudget, size: int = 0) -> None:
        self.budget = budget
        self.size = size

    def resize(self, size: int) -> bool:
        """Shrink the reservation, or grow it if that needs no waiting. Returns False if it is unchanged."""
        resized = self.budget._resize(self.size, size)
        if resized:
            self.size = size
        return resized

    def release(self) -> None:
        """Release the reservation. Idempotent."""
        if self.size:
            self.resize(0)


def _large(size: int) -> int:
    return size if size > FIRST_BYTES else 0
