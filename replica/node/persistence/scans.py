"""What reads the state on other threads, and has to stop before the state is replaced or closed."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Protocol, TypeVar

from replica.kv.layout import CorruptState
from replica.kv.machine import Digest
from replica.kv.objects import ObjectDigest, ObjectMachine, RegisterMachine
from replica.node.errors import NodeFailure
from replica.node.persistence.data_directory import Stored

from .checkpoints import Checkpointer
from .digest import DigestCancelled, DigestTask

__all__ = ["Reading", "BackgroundScans"]

T = TypeVar("T")


class Reading(Protocol):
    """What reads the state on another thread."""

    def cancel(self) -> None:
        """Stop soon. From any thread."""


class BackgroundScans:
    """Those of one replica. On the event loop's thread."""

    def __init__(self, replica: Stored, lock: asyncio.Lock, commits: Checkpointer) -> None:
        """``lock`` is held by whatever changes where the replica stands."""
        self._replica = replica
        self._lock = lock
        self._commits = commits
        self.present: tuple[Reading, asyncio.Future[Any]] | None = None
        """The one for which the lock is held."""
        self._asides: dict[asyncio.Future[Any], Reading] = {}

    async def run(self, task: Reading, run: Callable[[], T]) -> T:
        """``run`` the task, which reads the state, on a worker thread; with the lock held.

        Whoever is cancelled here has the thread stop first: it reads the state, which is closed next.
        """
        reading = asyncio.ensure_future(asyncio.to_thread(run))
        self.present = task, reading
        try:
            return await _result(task, reading)
        finally:
            if reading.done():
                self.present = None

    async def aside(self, task: Reading, run: Callable[[], T]) -> T:
        """``run`` the task, which reads the state as it stood, on a worker thread beside everything else. It is
        cancelled when the state is replaced or closed, and then raises what it raises.
        """
        reading = asyncio.ensure_future(asyncio.to_thread(run))
        self._asides[reading] = task
        reading.add_done_callback(lambda done: self._asides.pop(done, None))
        return await _result(task, reading)

    async def end_asides(self) -> None:
        """The state is about to be replaced or closed: have those stop that read it beside everything else."""
        while self._asides:  # another may have begun meanwhile
            for task in self._asides.values():
                task.cancel()
            await asyncio.wait(list(self._asides))

    async def end(self) -> None:
        """The state is about to be closed: have the threads that read it stop, whoever waits for them."""
        await self.end_asides()
        if self.present is not None:
            task, reading = self.present
            task.cancel()
            await asyncio.wait([reading])

    async def digest(self) -> Digest | ObjectDigest:
        """The digest of the state as applied now, worked out beside the loop. One transition at a time: snapshots and
        changes of the epoch wait for it.

        Raises `NodeFailure`.
        """
        async with self._lock:
            replica = self._replica
            await self._commits.checkpoint()
            if replica.loop.halted:
                raise NodeFailure("the replica has stopped")
            if isinstance(replica.machine, RegisterMachine):
                raise NodeFailure("there is no state by itself, apart from the protocol's records")
            by_object = isinstance(replica.machine, ObjectMachine)
            task = DigestTask(replica.storage.state.view(), by_object=by_object)
            try:
                return await self.run(task, task.run)
            except DigestCancelled as error:
                raise NodeFailure("the replica is shutting down") from error
            except CorruptState as error:
                replica.fail(error)
                raise NodeFailure(f"the state cannot be read: {error}") from error


async def _result(task: Reading, reading: asyncio.Future[T]) -> T:
    """What the thread comes to. Whoever is cancelled here has it stop before."""
    try:
        return await asyncio.shield(reading)
    except asyncio.CancelledError:
        task.cancel()
        await asyncio.wait([reading])
        if not reading.cancelled():
            reading.exception()  # it was given up: whatever came of it is of no use
        raise
