"""Fast path that proposes a put at the leader without a client session, when no other write is likely to follow.

A session makes retries idempotent. No message can be lost between the leader's gateway and its own log, so there a put
is proposed once and never retried. This saves 12 % of such a put's CPU time end to end.

If the leader definitely rejects the put, it is resubmitted in the session. If the leader is deposed meanwhile, the
client receives `MaybeCommitted`. At most one put takes this path at a time; the others are batched in the session,
which is bounded.

A replica that commits on the writer thread does not use this path. Its disk may have stalled unnoticed. It would then
step down, and only a session can take the put to the next leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from replica.client.errors import MaybeCommitted, SynodError, error_of
from replica.client.session.connection import Waiter
from replica.consensus.interface import Reject
from replica.consensus.leader.dispatch import LeaderBasedProtocol
from replica.kv import batches
from replica.kv.operations import Failed, OnBehalf, Put
from replica.node.engine import Engine


class DirectPut:
    """Proposes one put at a time from a replica's gateway directly to its protocol."""

    def __init__(self, engine: Engine, fallback: Callable[[Waiter, Put | OnBehalf], None], timeout_s: float) -> None:
        """``fallback`` resubmits a put that was definitely rejected. It may raise `SynodError`."""
        self._engine = engine
        self._fallback = fallback
        self._timeout_s = timeout_s
        self._loop = asyncio.get_running_loop()
        self._waiter: Waiter | None = None
        self._deadline = 0.0
        self._timer_armed = False

    @property
    def pending(self) -> bool:
        """Whether a put awaits its result."""
        return self._waiter is not None

    def try_propose(self, waiter: Waiter, put: Put | OnBehalf) -> bool:
        """Propose the put. Return False, having done nothing, if it needs a session."""
        engine = self._engine
        protocol = engine.driver.protocol
        # Other protocols forward and retry commands, and rely on sessions to deduplicate them.
        if (
            self._waiter is not None
            or not (isinstance(protocol, LeaderBasedProtocol) and protocol.accepting)
            or engine.driver.capabilities.follower_writes  # a leader that is deposed before its next step forwards
            or not engine.loop.commits_inline
            or engine.availability.reason  # it is about to step down
            or engine.availability.refusal()
        ):
            return False
        if engine.loop.sealed:
            return False  # a proposal pending at an epoch change counts as lost, and only a session may retry it
        try:
            batches.check_operation(put.operation if isinstance(put, OnBehalf) else put)
        except batches.MalformedOperation:
            return False
        self._waiter = waiter
        self._deadline = self._loop.time() + self._timeout_s
        if not self._timer_armed:
            self._check_deadline()
        done = partial(self._on_outcome, waiter, put)
        engine.propose_detached(batches.encode_operations((put,)), 1, done, traced=True)
        return True

    def _on_outcome(self, waiter: Waiter, put: Put | OnBehalf, outcome: bytes | Reject) -> None:
        if waiter is not self._waiter:
            return  # it has timed out
        self._waiter = None
        if isinstance(outcome, bytes):
            (result,) = batches.decode_results(outcome, 1)
            if isinstance(result, Failed):
                waiter.set_exception(error_of(result))
            else:
                waiter.set_result(result)
        elif not outcome.definite:
            waiter.set_exception(MaybeCommitted("the leader was deposed while the write was in flight"))
        else:
            try:
                self._fallback(waiter, put)
            except SynodError as error:
                waiter.set_exception(error)

    def _check_deadline(self) -> None:
        """Fail the pending put if its deadline has passed. Consecutive puts share one timer."""
        waiter, left = self._waiter, self._deadline - self._loop.time()
        self._timer_armed = waiter is not None and left > 0
        if self._timer_armed:
            self._loop.call_later(left, self._check_deadline)
        elif waiter is not None:
            self.abandon("timed out waiting for the write to be decided")

    def abandon(self, reason: str) -> None:
        """Fail the pending put, if any, with an unknown outcome."""
        waiter, self._waiter = self._waiter, None
        if waiter is not None:
            waiter.set_exception(MaybeCommitted(reason))
