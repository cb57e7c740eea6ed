"""`AsyncWatch`, the asyncio iterator over the events of a watch."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol, Self

from replica.client.errors import Closed
from replica.client.watches.connection import WatchConnection, WatchHandle
from replica.client.watches.engine import WatchOptions
from replica.kv.operations import WatchBatch, WatchEvent


class WatchStore(Protocol):
    """The store members that watches need."""

    _watches: WatchConnection | None
    """The current watch connection, if any."""

    def watching(self) -> WatchConnection:
        """Return the watch connection of the running event loop, creating it if necessary."""


class AsyncWatch:
    """Asynchronous iterator over batches of events, created by `AsyncStore.watch`. For one task at a time.

    Cancelling a wait loses no events. After a fork, or on a new event loop, the watch resumes at its position.
    """

    def __init__(self, store: WatchStore, options: WatchOptions, revision: int) -> None:
        self._store = store
        self._options = options
        self._revision = revision
        self._handle: WatchHandle | None = None
        self._closed = False

    @property
    def revision(self) -> int:
        """The first revision not yet yielded; 0 until a watch without a start revision has started."""
        return self._revision

    async def begin(self) -> int:
        """Wait until a replica serves the watch, and return the first revision that it will report."""
        self._revision = await self._current_handle().started()
        return self._revision

    async def next(self) -> WatchBatch:
        """Wait for the next batch. Raises `Closed`, and the errors listed for `AsyncStore.watch`."""
        batch = await self._current_handle().next()
        self._revision = batch.revision + 1
        return batch

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchBatch:
        return await self.next()

    async def events(self) -> AsyncIterator[WatchEvent]:
        """Yield the events one at a time. Those of one revision are consecutive and share ``item.mod_revision``."""
        while True:
            for event in (await self.next()).events:
                yield event

    def close(self) -> None:
        """End the watch."""
        self._closed = True
        if self._handle is not None and self._handle.connection is self._store._watches:
            self._handle.close()
        self._handle = None

    async def __aenter__(self) -> Self:
        await self.begin()
        return self

    async def __aexit__(self, *_exc_info: object) -> None:
        self.close()

    def _current_handle(self) -> WatchHandle:
        if self._closed:
            raise Closed("the watch was closed")
        connection = self._store.watching()
        if self._handle is None or self._handle.connection is not connection:
            self._handle = connection.open(self._options, self._revision)
        return self._handle
