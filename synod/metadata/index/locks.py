"""The locks of partitions, which keep their members and ranks at the revision of one view."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Self
from weakref import WeakValueDictionary


class ViewOutdated(Exception):
    """Another search has used a partition while this one had it unlocked. The search must begin again."""


class _PartitionLock(asyncio.Lock):
    def __init__(self) -> None:
        super().__init__()
        self.acquisitions = 0
        self.projections: set[int] = set()
        """Those that its last holder uses."""


class LockTable:
    """The locks of one index. Each exists while it is in use."""

    def __init__(self) -> None:
        self.partitions = WeakValueDictionary[str, _PartitionLock]()
        self.loads = WeakValueDictionary[tuple[str, ...], asyncio.Lock]()


class ViewLock:
    """Locks some partitions together. It may be released early, and acquired again unless another has held one."""

    def __init__(self, table: LockTable, partitions: Iterable[str]) -> None:
        self.is_held = False
        self._table, self._names = table, sorted(set(partitions))
        self._locks = [table.partitions.setdefault(name, _PartitionLock()) for name in self._names]
        self._held: list[_PartitionLock] = []
        self._acquisitions = 0
        self._projections: set[int] = set()

    async def __aenter__(self) -> Self:
        await self._acquire()
        for lock in self._locks:
            lock.acquisitions += 1
            lock.projections = self._projections
        self._acquisitions = self._count_acquisitions()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        """Unlock the partitions, if they are locked."""
        self.is_held = False
        while self._held:
            self._held.pop().release()

    async def reacquire(self) -> None:
        """Lock the partitions, if they are unlocked. Raises `ViewOutdated`."""
        if not self.is_held:
            await self._acquire()
            if self._count_acquisitions() != self._acquisitions:
                self.release()
                raise ViewOutdated

    def pin(self, projection: int) -> frozenset[int]:
        """Protect a projection from eviction, and return all that are protected."""
        self._projections.add(projection)
        return frozenset(self._projections).union(*(lock.projections for lock in self._locks))

    def for_loading(self, projection: str) -> asyncio.Lock:
        """Return the lock by which searches that need all values of a projection avoid loading one twice."""
        return self._table.loads.setdefault((projection, *self._names), asyncio.Lock())

    async def _acquire(self) -> None:
        try:
            for lock in self._locks:
                await lock.acquire()
                self._held.append(lock)
        except BaseException:
            self.release()
            raise
        self.is_held = True

    def _count_acquisitions(self) -> int:
        return sum(lock.acquisitions for lock in self._locks)
