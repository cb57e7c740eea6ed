"""Runs full scans of the state on worker threads, and cancels them before the state is replaced or closed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from typing import Any, Generic, Protocol, TypeVar

from replica.kv.long_keys import LongKeyReader
from replica.kv.store import Reader
from replica.storage.state.stack import StackView

__all__ = ["BackgroundScans", "ScanCancelled", "ViewScan"]

T = TypeVar("T")


class Cancellable(Protocol):
    """Work on another thread."""

    def cancel(self) -> None:
        """Stop soon. Thread-safe."""


class ScanCancelled(Exception):
    """A `ViewScan` was cancelled before it finished."""


class ViewScan(Generic[T]):
    """A cancellable computation over a consistent view of the state, such as a digest."""

    def __init__(self, view: StackView, compute: Callable[[Reader, Callable[[], None]], T], pause_s: float) -> None:
        """``compute`` calls its second argument periodically, which releases the GIL for ``pause_s``."""
        self._view = view
        self._compute = compute
        self._pause_s = pause_s
        self._cancelled = False

    def cancel(self) -> None:
        """Make `run` stop soon. Thread-safe."""
        self._cancelled = True

    def run(self) -> T:
        """Compute the result and close the view. Call once, on any thread. Raises `CorruptState`, `ScanCancelled`."""
        try:
            return self._compute(LongKeyReader(self._view), self._pause)
        finally:
            self._view.close()

    def _pause(self) -> None:
        if self._cancelled:
            raise ScanCancelled
        time.sleep(self._pause_s)


class BackgroundScans:
    """The threads that read a replica's state. A cancelled caller waits for its thread to stop."""

    def __init__(self) -> None:
        self.exclusive: tuple[Cancellable, asyncio.Future[Any]] | None = None
        """The scan that runs under the transition lock."""
        self._concurrent: dict[asyncio.Future[Any], Cancellable] = {}

    async def run_exclusively(self, task: Cancellable, run: Callable[[], T]) -> T:
        """Call ``run`` on a worker thread. The caller holds the transition lock."""
        future = asyncio.ensure_future(asyncio.to_thread(run))
        self.exclusive = task, future
        try:
            return await _wait(task, future)
        finally:
            if future.done():
                self.exclusive = None

    async def run_concurrently(self, task: Cancellable, run: Callable[[], T]) -> T:
        """Call ``run`` on a worker thread, without the lock. Replacing or closing the state cancels ``task``."""
        future = asyncio.ensure_future(asyncio.to_thread(run))
        self._concurrent[future] = task
        future.add_done_callback(lambda done: self._concurrent.pop(done, None))
        return await _wait(task, future)

    async def cancel_concurrent(self) -> None:
        """Stop the scans that run without the lock, before the state is replaced."""
        while self._concurrent:  # another may have started meanwhile
            for task in self._concurrent.values():
                task.cancel()
            await asyncio.wait(list(self._concurrent))

    async def cancel_all(self) -> None:
        """Stop all scans, before the state is closed."""
        await self.cancel_concurrent()
        if self.exclusive is not None:
            task, future = self.exclusive
            task.cancel()
            await asyncio.wait([future])


async def _wait(task: Cancellable, future: asyncio.Future[T]) -> T:
    try:
        await asyncio.wait([future])  # from Python 3.14 on, `shield` would log the cancelled scan's exception
        return future.result()
    except asyncio.CancelledError:
        task.cancel()
        await asyncio.wait([future])
        if not future.cancelled():
            future.exception()  # mark it as retrieved
        raise
