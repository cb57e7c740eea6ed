"""A lone write at the leader, proposed without a session.

A session lets a write be sent again, and costs a tenth of the time of one that travels alone. Between a leader's
gateway and its own log nothing gets lost, so there the write is proposed once and never repeated. If the leader refuses
it for certain, it goes the usual way. If the leader is deposed meanwhile, the client is told that it may have happened.
Only one write takes this way at a time: the others gather in the session, within its bounds.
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
from replica.kv.operations import Failed, Put
from replica.node.engine import Engine

__all__ = ["DirectPut"]


class DirectPut:
    """The way from one replica's gateway into its log."""

    def __init__(self, engine: Engine, usual: Callable[[Waiter, Put], None], timeout_s: float) -> None:
        """``usual`` takes what was certainly not proposed here; it may raise `SynodError`."""
        self._engine = engine
        self._usual = usual
        self._timeout_s = timeout_s
        self._events = asyncio.get_running_loop()
        self._waiter: Waiter | None = None
        self._deadline = 0.0
        self._timed = False

    def take(self, waiter: Waiter, put: Put) -> bool:
        """Propose the write; False, and nothing is done, where it has to go the usual way."""
        engine = self._engine
        protocol = engine.driver.protocol
        # Other protocols hand commands on and repeat them, and count on sessions for that.
        if (
            self._waiter is not None
            or not (isinstance(protocol, LeaderBasedProtocol) and protocol.accepting)
            or engine.availability.refusal()
        ):
            return False
        if engine.loop.sealed:
            return False  # what is open when the next epoch begins counts as lost, and only a session may repeat it
        try:
            batches.check_operation(put)
        except batches.MalformedOperation:
            return False
        self._waiter = waiter
        self._deadline = self._events.time() + self._timeout_s
        if not self._timed:
            self._look()
        engine.loop.propose_detached(batches.encode_operations((put,)), 1, partial(self._settle, waiter, put))
        return True

    def _settle(self, waiter: Waiter, put: Put, outcome: bytes | Reject) -> None:
        if waiter is not self._waiter:
            return  # its time was up
        self._waiter = None
        if isinstance(outcome, bytes):
            (result,) = batches.decode_results(outcome, 1)
            if isinstance(result, Failed):
                waiter.set_exception(error_of(result))
            else:
                waiter.set_result(result)
        elif not outcome.definite:
            waiter.set_exception(MaybeCommitted("the leader was deposed while the write was under way"))
        else:
            try:
                self._usual(waiter, put)
            except SynodError as error:
                waiter.set_exception(error)

    def _look(self) -> None:
        """Give up a write whose time is up. One timer serves all that follow each other."""
        waiter, left = self._waiter, self._deadline - self._events.time()
        self._timed = waiter is not None and left > 0
        if self._timed:
            self._events.call_later(left, self._look)
        elif waiter is not None:
            self._waiter = None
            waiter.set_exception(MaybeCommitted("the deadline passed before the answer came"))
