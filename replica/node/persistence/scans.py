"""Runs full scans of the state in the background, and cancels them before the state is replaced or closed."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import copy_context
from functools import partial
from typing import Any, Final, Generic, Protocol, TypeVar

from replica.kv.long_keys import read_with_long_keys
from replica.kv.store import Reader
from replica.storage.recovery import Storage
from replica.storage.state.scan_process import ScanProcess, ScanProcessUnavailable
from replica.system import cgroups

T = TypeVar("T")
Item = TypeVar("Item")

CHILD_SCAN_BYTES_MIN: Final = 32 << 20
"""A state whose layers have this size is scanned by a child process. A smaller scan costs less than starting one."""

PAUSE_S: Final = 0.0001
"""A scan's thread sleeps this long between groups of keys, to release the GIL to the event loop."""

CONCURRENT_SCANS_MAX: Final = 8
"""Further scans wait. They have their own threads, because they would occupy the event loop's few for minutes."""

LIMIT_BYTES_PER_SCAN: Final = 128 << 20
"""Under a memory limit, one scan may run for each such share of it. Two always may, so that a slow backup does not
hold up the others.
"""


class Cancellable(Protocol):
    """Work on another thread."""

    def cancel(self) -> None:
        """Stop soon. Thread-safe."""


class ScanCancelled(Exception):
    """A `ViewScan` was cancelled before it finished."""


class ViewScan(Generic[T]):
    """A cancellable computation over the state as it is committed now, such as a digest."""

    def __init__(
        self, storage: Storage, compute: Callable[[Reader, Callable[[], None]], T], warn: Callable[..., object]
    ) -> None:
        """``compute`` must be picklable, and call its second argument periodically. ``warn`` logs an event."""
        self._view = storage.state.view()
        self._layers = storage.layer_files()
        self._staging = storage.snapshots.staging
        self._job: Callable[[Reader, Callable[[], None]], T] = partial(read_with_long_keys, compute)
        self._warn = warn
        self._cancelled = False
        self._is_large = sum(layer.bytes for layer in storage.states.marker.layers) >= CHILD_SCAN_BYTES_MIN

    def cancel(self) -> None:
        """Make `run` stop soon. Thread-safe."""
        self._cancelled = True

    def run(self) -> T:
        """Compute the result. Call once, on any thread. Raises `CorruptState`, `ScanCancelled`, `StorageError`."""
        with closing(self._view):
            child = self._start_child()
            if child is None:
                return self._job(self._view, self.pause)
        return child.run(self._job)

    def stream(self: ViewScan[Generator[Item, None, None]], consume: Callable[[Item], None]) -> None:
        """Like `run` for a generator, whose items are passed to ``consume``. That must call `pause`."""
        with closing(self._view):
            child = self._start_child()
            if child is None:
                with closing(self._job(self._view, self.pause)) as items:
                    for item in items:
                        consume(item)
                return
        child.run(self._job, consume)

    def pause(self) -> None:
        """Release the GIL. Raises `ScanCancelled`."""
        if self._cancelled:
            raise ScanCancelled
        time.sleep(PAUSE_S)

    def _start_child(self) -> ScanProcess | None:
        if not self._is_large:
            return None
        try:
            return ScanProcess(self._view, self._layers, self._staging, self.pause)
        except ScanProcessUnavailable as error:
            self._warn("scanning the state without a child process", problem=str(error))
            return None


class BackgroundScans:
    """The threads that read a replica's state. A cancelled caller waits for its thread to stop."""

    def __init__(self) -> None:
        self.exclusive: tuple[Cancellable, asyncio.Future[Any]] | None = None
        """The scan that runs under the transition lock."""
        self._concurrent: dict[asyncio.Future[Any], Cancellable] = {}
        self._threads = ThreadPoolExecutor(_concurrent_scans_max(), thread_name_prefix="synod-scan")
        self.closed = False
        """True once the state is about to be closed. No scan may start then."""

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
        if self.closed:
            raise ScanCancelled
        future = asyncio.get_running_loop().run_in_executor(self._threads, copy_context().run, run)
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
        self.closed = True
        self._threads.shutdown()
        if self.exclusive is not None:
            task, future = self.exclusive
            task.cancel()
            await asyncio.wait([future])


def _concurrent_scans_max() -> int:
    limit = cgroups.memory_limit()
    if limit is None:
        return CONCURRENT_SCANS_MAX
    return min(CONCURRENT_SCANS_MAX, max(2, limit.bytes_max // LIMIT_BYTES_PER_SCAN))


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
