"""Revalidates the callers of open streams: before each response, and periodically while a stream is idle."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from replica.client.errors import SynodError, Unavailable
from replica.gateways.authorizer import Authorizer
from replica.gateways.errors import Interrupted
from replica.node.availability import Condition
from replica.node.clients.access import Grant
from replica.node.engine import Engine

STREAMS_PER_SLICE: Final = 128
"""Idle streams that are checked, and perhaps ended, in one event loop iteration."""


class StreamGuard:
    """Checks the caller of the stream that the current task serves."""

    def __init__(self, authorizer: Authorizer, grant: Grant | None, *, needs_leader: bool, movable: bool) -> None:
        task = asyncio.current_task()
        assert task is not None
        self.task = task
        self._authorizer = authorizer
        self._grant = grant
        self._needs_leader = needs_leader
        self._movable = movable
        self.idle = True
        """The task waits in the stream's handler. Only then does its cancellation reach `StreamGuards.open`."""
        self.denial: SynodError | None = None

    def check(self) -> None:
        """Raise `SynodError` if the caller may receive no further response."""
        self._authorizer.check_contact()
        self._grant = self._authorizer.refresh(self._grant) or self._grant

    def interrupt(self, problem: str) -> None:
        """End the handler of a stream that can continue at another member: now, or after the response in hand."""
        if self._movable and self.denial is None:
            self.denial = Interrupted(problem)
            if self.idle:
                self.task.cancel()

    def poll(self, isolated: str) -> None:
        """Interrupt the handler if the stream must end. ``isolated`` says why the replica has no leader, if so."""
        if not self.idle or self.denial is not None:
            return
        try:
            self.check()
        except SynodError as error:
            self.denial = error
        if isolated and self._needs_leader:
            self.denial = Unavailable(isolated)
        if self.denial is not None:
            self.task.cancel()


class StreamGuards:
    """The guards of a gateway's streams. They share one timer, which runs only while there are streams."""

    def __init__(self, engine: Engine, authorizer: Authorizer, interval_s: float) -> None:
        self._engine = engine
        self._authorizer = authorizer
        self._interval_s = interval_s
        self._guards: dict[StreamGuard, None] = {}
        self._timer: asyncio.Handle | None = None

    @contextmanager
    def open(self, grant: Grant | None, *, needs_leader: bool, movable: bool) -> Iterator[StreamGuard]:
        """Guard the current task's stream. A denial interrupts the block with a `SynodError`."""
        guard = StreamGuard(self._authorizer, grant, needs_leader=needs_leader, movable=movable)
        self._guards[guard] = None
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._interval_s, self._poll)
        try:
            yield guard
        except asyncio.CancelledError:
            if guard.denial is not None and guard.task.uncancel() == 0:
                raise guard.denial from None
            raise
        finally:
            guard.idle = False
            del self._guards[guard]
            if not self._guards and self._timer is not None:
                self._timer.cancel()
                self._timer = None

    def interrupt(self) -> None:
        """Move the movable streams away from this replica."""
        for guard in self._guards:
            guard.interrupt(self._engine.availability.watch_problem)

    def _poll(self) -> None:
        may_deny = self._engine.access.required or Condition.ISOLATED in self._engine.availability
        self._poll_slice(list(self._guards) if may_deny else [])

    def _poll_slice(self, guards: list[StreamGuard]) -> None:
        isolated = self._engine.availability.message(Condition.ISOLATED)
        for _ in range(min(len(guards), STREAMS_PER_SLICE)):
            guards.pop().poll(isolated)
        loop = asyncio.get_running_loop()
        if guards:
            self._timer = loop.call_soon(self._poll_slice, guards)
        else:
            self._timer = loop.call_later(self._interval_s, self._poll)
