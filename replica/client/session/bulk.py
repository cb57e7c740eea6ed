"""Bulk writes: feeds any number of puts to a connection, as fast as it completes them, and accounts for each.

Only a window of the puts is queued or in flight. So their number is no reason for `Overloaded`, and the client's other
writes wait behind that window at most. A bulk write ends only when every put that it has queued has an outcome. Nothing
of it is sent afterwards, and its error knows which puts were written.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, TypeAlias

from replica.client.errors import Closed, SynodError, Unauthenticated, Unavailable, WrongCluster, with_outcomes
from replica.client.session.connection import Connection
from replica.client.session.frames import SlidingDeadline
from replica.kv.operations import SESSION_WINDOW, Written

EncodedPut: TypeAlias = tuple[int, bytes, bytes]
"""A valid put in the form that `AsyncStore.put` queues: its tag, key and value."""

CHUNK_OPERATIONS: Final = 256
"""Puts that are queued together, at most."""

WINDOWS_AHEAD: Final = 2
"""A bulk write keeps this many send windows busy: one in flight, and the next ready in the queue."""

_FATAL: Final = (Closed, WrongCluster, Unauthenticated)
"""Errors that are about the client, and that every further put would meet too."""

in_bulk: Final = ContextVar("in_bulk", default=False)
"""Whether the running code is within `bulk_writes`."""


@contextmanager
def bulk_writes() -> Iterator[None]:
    """Within this block, the default timeout of `AsyncStore.execute` counts from the last progress, as `put_many`'s.

    It is for callers that send many large transactions, which on a slow link wait for each other.
    """
    token = in_bulk.set(True)
    try:
        yield
    finally:
        in_bulk.reset(token)


class BulkWrite:
    """One call of `put_many`.

    Args:
        keys: the keys as the caller gave them, for the error.
        deadline: on the event loop's clock; a `SlidingDeadline` counts from the last progress.
    """

    def __init__(
        self, connection: Connection, puts: Sequence[EncodedPut], keys: Sequence[Any], deadline: float
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._connection = connection
        self._writes = connection.engine.writes
        self._puts = puts
        self._keys = keys
        self._deadline = deadline
        self.results: list[Any] = [None] * len(puts)
        """For each put, its `Written`; None if it has failed or is not complete."""
        self._next = 0
        """The index of the first put that is not queued yet."""
        self._pending_bytes = 0
        self._pending_chunks = 0
        self._unknown: set[int] = set()
        self._error: SynodError | None = None
        """The error of the first put that has failed, in the caller's order."""
        self._error_index = len(puts)
        self._stopped = False
        self.finished: asyncio.Future[None] = self._loop.create_future()
        """Cancelled with the caller, which makes the connection drop the puts that it has yet to send."""

    async def run(self) -> list[Written]:
        """Write the puts and return their results. Raises the first put's error, `with_outcomes`."""
        self._feed()
        await self.finished
        if self._error is None and self._next == len(self._puts):
            return self.results
        written, not_written, unknown = [], [], []
        for index, (key, result) in enumerate(zip(self._keys, self.results, strict=True)):
            if result is not None:
                written.append(key)
            elif index in self._unknown:
                unknown.append(key)
            else:
                not_written.append(key)
        raise with_outcomes(self._error or self._explain_stop(), written, not_written, unknown)

    def _explain_stop(self) -> SynodError:
        if self._connection.closing:
            return Closed("the store was closed before all items were sent")
        error = Unavailable("the deadline passed before all items were sent")
        error.advice = "write the others again, with a longer timeout_s or with none"
        return error

    def failed(self, index: int, error: BaseException) -> None:
        """Record the failure of a put."""
        assert isinstance(error, SynodError)
        if error.may_have_taken_effect:
            self._unknown.add(index)
        if index < self._error_index:
            self._error, self._error_index = error, index
        self._stopped = self._stopped or isinstance(error, _FATAL)

    def completed(self, chunk: _Chunk) -> None:
        """Continue after the last put of a chunk has its outcome."""
        self._pending_bytes -= chunk.size
        self._pending_chunks -= 1
        self._feed()

    def _feed(self) -> None:
        if isinstance(self._deadline, SlidingDeadline):
            self._deadline = self._deadline.after(self._writes.progress_at)
        self._stopped = self._stopped or self._connection.closing or self._loop.time() >= self._deadline
        while not self._stopped and self._next < len(self._puts) and self._has_capacity():
            self._queue_chunk()
        if not self._pending_chunks and not self.finished.done():
            self.finished.set_result(None)

    def _has_capacity(self) -> bool:
        if not self._pending_chunks:
            return True  # only its own completions resume a bulk write
        if len(self._writes.queue) >= SESSION_WINDOW:
            return False
        return self._pending_chunks == 1 or self._pending_bytes < WINDOWS_AHEAD * self._writes.window.size

    def _queue_chunk(self) -> None:
        start, size, size_max = self._next, 0, self._writes.window.size // 2
        puts: list[EncodedPut] = []
        for put in self._puts[start : start + CHUNK_OPERATIONS]:
            puts.append(put)
            size += len(put[1]) + len(put[2])
            if size >= size_max:
                break
        chunk = _Chunk(self, len(puts), size)
        self._next += len(puts)
        self._pending_bytes += size
        self._pending_chunks += 1
        self._connection.submit_all(puts, [_Item(chunk, index) for index in range(start, self._next)], self._deadline)


class _Chunk:
    """Puts that were queued together."""

    __slots__ = ("bulk", "is_cancelled", "open", "results", "size")

    def __init__(self, bulk: BulkWrite, count: int, size: int) -> None:
        self.bulk = bulk
        self.results = bulk.results
        self.is_cancelled = bulk.finished.done
        self.open = count
        self.size = size


class _Item:
    """The `Waiter` of one put."""

    __slots__ = ("_chunk", "_index")

    def __init__(self, chunk: _Chunk, index: int) -> None:
        self._chunk = chunk
        self._index = index

    def done(self) -> bool:
        return self._chunk.is_cancelled()

    def set_result(self, result: Any, /) -> None:
        chunk = self._chunk
        chunk.results[self._index] = result
        chunk.open -= 1
        if not chunk.open:
            chunk.bulk.completed(chunk)

    def set_exception(self, error: BaseException, /) -> None:
        self._chunk.bulk.failed(self._index, error)
        self.set_result(None)
