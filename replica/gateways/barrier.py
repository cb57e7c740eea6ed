"""The read barrier: linearizable reads on any replica, batched into read-index rounds.

A read is linearizable if it sees a state that includes every write acknowledged before the read arrived. The barrier
queries the leader's revision with a linearizable read, waits until this replica has applied that revision, and then
releases the reads that arrived *before the query was sent*. Later ones form the next batch, so at most one round is in
flight. The query is an ordinary `Get`, which leaders of every release answer.

Reads use callbacks instead of tasks, futures or timers. With the encoding in `etcd.single_key`, that saves 40 % of a
get's CPU time on a single replica at 64 callers. With three replicas, the rounds' messages cost more than the gets.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from copy import copy
from functools import partial
from time import perf_counter
from typing import Final, TypeAlias

from replica.client.errors import Closed, Compacted, FutureRevision, SynodError, Unavailable
from replica.client.session.connection import Waiter
from replica.kv.history import History
from replica.kv.operations import Get, Got
from replica.node.engine import Engine

__all__ = ["ReadBarrier"]

PROBE_KEY: Final = b"\x00"
"""The key that is read to learn the leader's revision; its value does not matter."""

RELEASE_S_MAX: Final = 0.01
"""A batch that takes longer to answer continues in the next event loop iteration."""

_Read: TypeAlias = tuple[Waiter, bytes | None]


class ReadBarrier:
    """Batches one gateway's linearizable reads. It is itself the `Waiter` of its query to the leader."""

    def __init__(
        self,
        engine: Engine,
        history: Callable[[], History],
        send_read: Callable[[Waiter, Get], None],
        timeout_s: float,
        check: Callable[[], None] = lambda: None,
    ) -> None:
        """``send_read`` queries the leader; ``check`` runs before each response. Both may raise `SynodError`."""
        self._check = check
        self._engine = engine
        self._history = history
        self._send_read = send_read
        self._timeout_s = timeout_s
        self._loop = asyncio.get_running_loop()
        self._queued: list[_Read] = []
        """Reads that arrived after the query in flight was sent."""
        self._batch: list[_Read] = []
        """Covered by the round in flight."""
        self._released: deque[_Read] = deque()
        self._busy = False
        """A round is scheduled or in flight."""
        self._compacted = 1
        """A lower bound of the leader's compacted revision. The query reads there, so it fails if this is stale."""
        self._applying: asyncio.Task[None] | None = None

    def wait(self, waiter: Waiter, key: bytes | None = None, *, alone: bool = False) -> None:
        """Give ``waiter`` the key as `Got` (without a key: None) once the state is current, or a `SynodError`.

        ``alone``: no other read is likely to arrive in this event loop iteration, so the round starts at once.
        """
        self._queued.append((waiter, key))
        if not self._busy:
            self._busy = True
            if alone:
                self._start_round()
            else:
                self._loop.call_soon(self._start_round)

    async def wait_applied(self, revision: int, compacted: int) -> None:
        """Wait until this replica has applied a revision and a compaction. Raises `Unavailable` on timeout."""
        reached = partial(self._has_applied, revision, compacted)
        try:
            async with asyncio.timeout(self._timeout_s):
                while not reached():
                    if self._engine.loop.halted:
                        raise Unavailable("the replica has stopped")
                    await self._engine.loop.until(reached)
        except TimeoutError:
            raise Unavailable("timed out waiting for this replica to catch up with the leader") from None

    def close(self) -> None:
        """Fail all waiting reads."""
        if self._applying is not None:
            self._applying.cancel()
        self._batch += self._queued
        self._queued = []
        self.set_exception(Closed("the gateway was closed"))

    # ------------------------------------------------------------------------------------------------ read-index rounds

    def _start_round(self) -> None:
        self._batch, self._queued = self._queued, []
        self._busy = bool(self._batch)
        if self._busy:
            self._send_query(1)

    def _send_query(self, compacted: int) -> None:
        try:
            self._compacted = max(compacted, self._history().compacted)
            self._send_read(self, Get(PROBE_KEY, self._compacted))
        except SynodError as error:
            self._fail(error)

    def done(self) -> bool:
        """Return True if no read waits for the leader's answer."""
        return not self._batch

    def set_result(self, result: Got, /) -> None:
        """Handle the leader's response."""
        if self._has_applied(result.revision, self._compacted):
            self._release()
        else:
            # A follower defers applying for up to 5 ms while nothing waits for it.
            self._engine.loop.wake()
            self._applying = self._loop.create_task(self._release_when_applied(result.revision))

    def set_exception(self, error: BaseException, /) -> None:
        """Handle a failed query."""
        if isinstance(error, Compacted):
            self._send_query(error.revision)
        elif isinstance(error, FutureRevision):
            self._release()  # nothing has been written yet
        else:
            self._fail(error)

    def _has_applied(self, revision: int, compacted: int) -> bool:
        history = self._history()
        return history.revision >= revision and (compacted == 1 or history.compacted >= compacted)

    async def _release_when_applied(self, revision: int) -> None:
        try:
            await self.wait_applied(revision, self._compacted)
        except SynodError as error:
            self._fail(error)
        else:
            self._release()

    def _end_round(self) -> list[_Read]:
        """Return the round's reads, and schedule the next round."""
        batch, self._batch = self._batch, []
        self._busy = bool(self._queued)
        if self._busy:
            self._loop.call_soon(self._start_round)
        return batch

    def _fail(self, error: BaseException) -> None:
        for waiter, _ in self._end_round():
            if not waiter.done():
                waiter.set_exception(copy(error))  # raising it adds a traceback

    def _release(self) -> None:
        answering = bool(self._released)
        self._released += self._end_round()
        if not answering:
            self._answer_released()

    def _answer_released(self) -> None:
        released, deadline = self._released, perf_counter() + RELEASE_S_MAX
        while released:
            waiter, key = released.popleft()
            if not waiter.done():
                try:
                    self._check()
                    waiter.set_result(None if key is None else self._get(key))
                except Exception as error:  # noqa: BLE001 - one read's failure must not strand the others
                    waiter.set_exception(error)
            if released and perf_counter() > deadline:
                self._loop.call_soon(self._answer_released)
                return

    def _get(self, key: bytes) -> Got:
        history = self._history()
        revision = history.revision
        return Got(revision, history.at(key, revision))
