"""`AsyncWatch`, the asyncio iterator over the events of a watch."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from typing import Protocol, Self

from replica.client.errors import Closed, SynodError
from replica.client.options import Consistency, Options
from replica.client.watches.connection import WatchConnection, WatchHandle
from replica.client.watches.engine import WatchOptions
from replica.kv.operations import AnyResult, Range, WatchBatch, WatchEvent


class WatchStore(Protocol):
    """The store members that watches need."""

    options: Options
    _watches: WatchConnection | None
    """The current watch connection, if any."""

    def watching(self) -> WatchConnection:
        """Return the watch connection of the running event loop, creating it if necessary."""

    def read(self, operation: Range, /, *, consistency: Consistency, timeout_s: float) -> asyncio.Future[AnyResult]:
        """Send a read, and return a future for its result."""


class AsyncWatch:
    """Asynchronous iterator over batches of events, created by `AsyncStore.watch`. For one task at a time.

    Cancelling a wait loses no events. After a fork, or on a new event loop, the watch resumes at its position.
    It ends with `close`, with its ``async with`` block, or when nothing refers to it any more.
    """

    def __init__(self, store: WatchStore, options: WatchOptions, revision: int) -> None:
        self._store = store
        self._options = options
        self._start_revision = revision
        self._handle: WatchHandle | None = None
        self._closed = False
        self._batch: WatchBatch | None = None
        """The batch that has left the buffer, until all of it is yielded."""
        self._events_yielded = 0

    @property
    def revision(self) -> int:
        """The position to resume from: a new watch at this revision misses no event that this one has yet to yield.

        It also advances, every few seconds, while only other keys change. Within a batch of `events` it stays at that
        batch. It is 0 until a watch without a start revision has started.
        """
        position = self._buffer_position()  # read first, since another thread may be in `_fetch`
        batch = self._batch
        return position if batch is None else batch.revision

    @property
    def connected(self) -> bool:
        """False while the watch is looking for a replica after a failure, before it starts and after it ends.

        A silent replica is noticed after a second plus `Options.stall_s`. Any thread may read this.
        """
        handle = self._live_handle()
        return handle is not None and handle.connected

    async def begin(self) -> int:
        """Start the watch and return its `revision`. Without a start revision, wait until a replica serves it."""
        handle = self._current_handle()
        if not self._start_revision:
            await handle.started()
        return self.revision

    async def _fix_start(self) -> None:
        """Decide where the watch starts, within `Options.stall_s`. An error is left for the next call to raise."""
        with suppress(SynodError):
            await self._current_handle().positioned()

    async def next(self) -> WatchBatch:
        """Wait for the next batch. Raises `Closed`, and the errors listed for `AsyncStore.watch`."""
        return self._take_batch(await self._fetch())

    async def _fetch(self) -> WatchBatch:
        """Wait for a batch. It is yielded only once it is taken, which a blocking watch does on its caller's thread."""
        handle = self._current_handle()
        if self._batch is not None:
            return self._batch
        batch = await handle.peek()
        self._events_yielded, self._batch = 0, batch
        handle.advance()
        return batch

    def _take_batch(self, batch: WatchBatch) -> WatchBatch:
        if self._events_yielded:
            batch = WatchBatch(batch.revision, batch.events[self._events_yielded :])
        self._batch = None
        return batch

    def _take_events(self, batch: WatchBatch) -> Iterator[WatchEvent]:
        if not batch.events:
            self._batch = None
        while self._batch is batch:
            event = batch.events[self._events_yielded]
            self._events_yielded += 1
            if self._events_yielded == len(batch.events):
                self._batch = None
            yield event

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchBatch:
        return await self.next()

    async def events(self) -> AsyncIterator[WatchEvent]:
        """Yield the events one at a time. Those of one revision are consecutive and share ``item.mod_revision``."""
        while True:
            for event in self._take_events(await self._fetch()):
                yield event

    def close(self) -> None:
        """End the watch."""
        self._closed = True
        handle = self._live_handle()
        if handle is not None:
            handle.close()

    def __del__(self) -> None:
        handle = self._live_handle()
        if handle is not None and not self._closed:
            handle.close_soon()

    async def __aenter__(self) -> Self:
        await self.begin()
        return self

    async def __aexit__(self, *_exc_info: object) -> None:
        self.close()

    def _buffer_position(self) -> int:
        return self._start_revision if self._handle is None else self._handle.position

    def _live_handle(self) -> WatchHandle | None:
        """Return the handle, unless it belongs to a parent process, an earlier event loop or a closed store."""
        handle = self._handle
        return handle if handle is not None and handle.connection is self._store._watches else None

    def _current_handle(self) -> WatchHandle:
        if self._closed:
            raise Closed("the watch was closed")
        connection = self._store.watching()
        if self._handle is None or self._handle.connection is not connection:
            position = self._buffer_position()
            self._handle = connection.open(self._options, position)
            if not position:
                self._start_now(self._handle)
        return self._handle

    def _start_now(self, handle: WatchHandle) -> None:
        # A read of the watched keys needs the same permission, and sees their writes under every method of reading.
        probe = Range(self._options.first, self._options.last, limit=1, keys_only=True)
        with suppress(SynodError):  # as if the read had failed later
            timeout_s = self._store.options.stall_s
            handle.start_after(self._store.read(probe, consistency="linearizable", timeout_s=timeout_s))
