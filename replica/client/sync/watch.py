"""Synchronous wrapper for watches."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Self

from replica.client.errors import Closed
from replica.client.sync.runner import SyncStore
from replica.client.watches.watch import AsyncWatch
from replica.kv.operations import WatchBatch, WatchEvent


class Watch:
    """Iterator over batches of events, created by `Store.watch`. For one thread at a time. See `AsyncWatch`."""

    def __init__(self, store: SyncStore, arguments: dict[str, Any]) -> None:
        self._runner = store._runner
        self._watch = self._runner.start().store.watch(**arguments)
        if not self._watch.revision:
            self._runner.wait(self._watch._fix_start, None)

    @property
    def revision(self) -> int:
        """The position to resume from. See `AsyncWatch.revision`."""
        return self._watch.revision

    @property
    def connected(self) -> bool:
        """False while the watch has no replica. See `AsyncWatch.connected`."""
        return self._watch.connected

    def begin(self) -> int:
        """Wait until a replica serves the watch, and return its `revision`. See `AsyncWatch.begin`."""
        return self._runner.wait(self._for_this_process().begin, None)

    def next(self, *, timeout_s: float | None = None) -> WatchBatch:
        """Wait for the next batch. Raises `TimeoutError` after ``timeout_s``, and the errors of `AsyncWatch.next`."""
        return self._watch._take_batch(self._fetch(timeout_s))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> WatchBatch:
        return self.next()

    def events(self) -> Iterator[WatchEvent]:
        """Yield the events one at a time. See `AsyncWatch.events`."""
        while True:
            yield from self._watch._take_events(self._fetch(None))

    def close(self) -> None:
        """End the watch."""

        async def close() -> None:
            self._watch.close()

        self._watch._closed = True
        thread = self._runner.thread
        if thread is not None:
            with suppress(Closed):
                thread.call(close)

    def __enter__(self) -> Self:
        self.begin()
        return self

    def __exit__(self, *_exc_info: object) -> None:
        self.close()

    def _fetch(self, timeout_s: float | None) -> WatchBatch:
        return self._runner.wait(self._for_this_process()._fetch, timeout_s)

    def _for_this_process(self) -> AsyncWatch:
        """Return the asynchronous watch. After a fork, it resumes on the child's store."""
        self._watch._store = self._runner.start().store
        return self._watch
