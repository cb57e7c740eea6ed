"""The read barrier: linearizable reads on any replica, batched into read-index rounds.

A read is linearizable if it sees a state that includes every write acknowledged before the read arrived. A round
(`replica.gateways.read_rounds`) releases all reads that arrived *before it began*, those of earlier rounds included.
Later reads linger until it ends, but no longer than `LINGER_S`: on a short link they form large batches, and on a long
one rounds overlap, so that no read waits for two round trips.

Reads use callbacks instead of tasks or futures, and share their timers. With the encoding in `etcd.single_key`, that
saves 40 % of a get's CPU time on a single replica at 64 callers.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from copy import copy
from functools import partial
from time import perf_counter
from typing import Final, TypeAlias

import msgspec

from replica.client.errors import Closed, Unavailable
from replica.client.session.connection import Waiter
from replica.consensus.interface import RejectRequest
from replica.kv.history import History
from replica.kv.operations import Got

from .read_rounds import RoundCallback

LINGER_S: Final = 0.003
"""How long a read waits for the round in flight to end before another begins."""

RETRY_S: Final = 0.02
"""The pause after a round was rejected, as during an election."""

ROUNDS_MAX: Final = 256
"""Maximum rounds in flight."""

RELEASE_S_MAX: Final = 0.01
"""A batch that takes longer to answer continues in the next event loop iteration."""

_Read: TypeAlias = tuple[Waiter, bytes | None]


class _Batch(msgspec.Struct):
    """Reads that the rounds from number `round` on cover."""

    round: int
    deadline: float
    reads: list[_Read]


class ReadBarrier:
    """Batches one gateway's linearizable reads."""

    def __init__(
        self,
        start_round: Callable[[RoundCallback], None],
        history: Callable[[], History],
        timeout_s: float,
        check: Callable[[], None] = lambda: None,
    ) -> None:
        """``check`` runs before each response, and may raise `SynodError`."""
        self._start_round = start_round
        self._check = check
        self._history = history
        self._timeout_s = timeout_s
        self._loop = asyncio.get_running_loop()
        self._queued: list[_Read] = []
        """Reads that arrived after the last round began."""
        self._batches: deque[_Batch] = deque()
        self._released: deque[_Read] = deque()
        self._round = 0
        self._in_flight = 0
        self._next_round: asyncio.Handle | None = None
        self._deadline_timer: asyncio.Handle | None = None

    @property
    def idle(self) -> bool:
        """Whether no read waits for a round."""
        return not (self._queued or self._batches)

    def wait(self, waiter: Waiter, key: bytes | None = None, *, alone: bool = False) -> None:
        """Give ``waiter`` the key as `Got` (without a key: None) once the state is current, or a `SynodError`.

        ``alone``: no other read is likely to arrive in this event loop iteration, so the round starts at once.
        """
        self._queued.append((waiter, key))
        if self._next_round is not None:
            return
        if self._batches:
            self._next_round = self._loop.call_later(LINGER_S, self._begin_round)
        elif alone:
            self._begin_round()
        else:
            self._next_round = self._loop.call_soon(self._begin_round)

    def fail_all(self, error: BaseException) -> None:
        """Fail the waiting reads."""
        for timer in (self._next_round, self._deadline_timer):
            if timer is not None:
                timer.cancel()
        self._next_round = self._deadline_timer = None
        reads, self._queued = self._take(self._round) + self._queued, []
        _fail(reads, error)

    def close(self) -> None:
        """Fail the waiting reads with `Closed`."""
        self.fail_all(Closed("the gateway was closed"))

    # ------------------------------------------------------------------------------------------------ read-index rounds

    def _begin_round(self) -> None:
        self._next_round = None
        self._round += 1
        if self._queued:
            self._batches.append(_Batch(self._round, self._loop.time() + self._timeout_s, self._queued))
            self._queued = []
            if self._deadline_timer is None:
                self._deadline_timer = self._loop.call_later(self._timeout_s, self._expire)
        if self._in_flight >= ROUNDS_MAX:
            self._retry()
        elif self._batches:
            self._in_flight += 1
            self._start_round(partial(self._end_round, self._round))

    def _retry(self) -> None:
        if self._batches and self._next_round is None:
            self._next_round = self._loop.call_later(RETRY_S, self._begin_round)

    def _end_round(self, round_: int, failure: RejectRequest | BaseException | None) -> None:
        self._in_flight -= 1
        if isinstance(failure, RejectRequest):
            self._retry()
            return
        reads = self._take(round_)
        if self._next_round is not None and not self._batches:
            self._next_round.cancel()
            self._next_round = self._loop.call_soon(self._begin_round)
        if failure is not None:
            _fail(reads, failure)
            return
        answering = bool(self._released)
        self._released += reads
        if not answering:
            self._answer_released()

    def _take(self, round_: int) -> list[_Read]:
        """Remove and return the reads that arrived before ``round_`` began."""
        reads: list[_Read] = []
        while self._batches and self._batches[0].round <= round_:
            reads += self._batches.popleft().reads
        return reads

    def _expire(self) -> None:
        batches, now = self._batches, self._loop.time()
        while batches and batches[0].deadline <= now:
            _fail(batches.popleft().reads, Unavailable("timed out waiting to reach the leader and catch up with it"))
        self._deadline_timer = self._loop.call_later(batches[0].deadline - now, self._expire) if batches else None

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


def _fail(reads: list[_Read], error: BaseException) -> None:
    for waiter, _ in reads:
        if not waiter.done():
            waiter.set_exception(copy(error))  # raising it adds a traceback
