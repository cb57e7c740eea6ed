"""Synchronous wrapper for watches."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Self

from replica.client.errors import Closed, SynodError
from replica.client.sync.runner import LoopThread, SyncStore
from replica.client.watches.watch import AsyncWatch
from replica.kv.operations import WatchBatch, WatchEvent


class Watch:
    """Iterator over batches of events, created by `Store.watch`. For one thread at a time. See `AsyncWatch`."""

    def __init__(self, store: SyncStore, arguments: dict[str, Any]) -> None:
        self._runner = store._runner
        self._arguments = arguments
        self._revision: int = arguments["revision"]
        self._thread: LoopThread | None = None
        self._watch: AsyncWatch | None = None
        self._closed = False

    @property
    def revision(self) -> int:
        """The first revision not yet yielded; 0 until a watch without a start revision has started."""
        return self._revision

    def begin(self) -> int:
        """Wait until a replica serves the watch, and return the first revision that it will report."""
        watch = self._current_watch()
        self._revision = self._runner.call(lambda _store: watch.begin())
        return self._revision

    def next(self, *, timeout_s: float | None = None) -> WatchBatch:
        """Wait for the next batch. Raises `TimeoutError` after ``timeout_s``, and the errors of `AsyncWatch.next`."""
        watch = self._current_watch()
        try:
            batch = self._runner.wait(watch.next, timeout_s)
        except (SynodError, TimeoutError):
            raise
        except BaseException:
            # Interrupted: a batch may have been lost between the threads. Restart after the last one returned.
            self._watch = None
            raise
        self._revision = batch.revision + 1
        return batch

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> WatchBatch:
        return self.next()

    def events(self) -> Iterator[WatchEvent]:
        """Yield the events one at a time. See `AsyncWatch.events`."""
        while True:
            yield from self.next().events

    def close(self) -> None:
        """End the watch."""
        self._closed = True
        watch, self._watch = self._watch, None
        if watch is not None and self._thread is self._runner.thread:

            async def close() -> None:
                watch.close()

            self._runner.call(lambda _store: close())

    def __enter__(self) -> Self:
        self.begin()
        return self

    def __exit__(self, *_exc_info: object) -> None:
        self.close()

    def _current_watch(self) -> AsyncWatch:
        if self._closed:
            raise Closed("the watch was closed")
        thread = self._runner.start()
        if self._watch is None or self._thread is not thread:
            # After a fork, this resumes at the parent's position.
            self._thread = thread
            self._watch = thread.store.watch(**{**self._arguments, "revision": self._revision})
        return self._watch
