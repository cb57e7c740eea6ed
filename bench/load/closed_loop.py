"""Closed-loop load: each caller sends its next operation when the previous one completes.

A caller is a callback object rather than a task. The generator shares its cores with the system under test, and a task
would need a wake-up per operation.

There is at most one outstanding operation per caller, and each is counted once, by its outcome. An error in the
generator itself ends the loop and is never attributed to the system. `bench.load.driver` explains what a closed loop
measures.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from math import inf
from time import monotonic
from typing import Any, Final

from bench.load.clients import Client
from bench.load.history import Recorder
from bench.load.measurements import LatencyCollector
from bench.workloads.operations import PlannedOperation

PAUSE_AFTER_FAILURE_S: Final = 0.02
"""Backoff after a failure, so that a system that rejects requests is not flooded."""

_NO_ANSWER: Final = object()


async def keep_outstanding(
    in_flight: int,
    operations: Iterator[PlannedOperation],
    client: Client,
    collector: LatencyCollector,
    recorder: Recorder,
    *,
    end: float,
) -> None:
    """Keep ``in_flight`` operations outstanding until ``end``, and wait for the last of them."""
    load = _LoopState(in_flight, operations, client, collector, recorder)
    load.end = end
    try:
        for _ in range(in_flight):
            _Caller(load).issue_next()
        await load.finished
    finally:
        load.end = -inf


class _LoopState:
    """State shared by the callers, which stay small because hundreds of them do not fit the CPU caches."""

    __slots__ = ("callers", "client", "end", "finished", "collector", "operations", "recorder", "submit")

    def __init__(
        self,
        callers: int,
        operations: Iterator[PlannedOperation],
        client: Client,
        collector: LatencyCollector,
        recorder: Recorder,
    ) -> None:
        self.operations = operations
        self.client = client
        self.submit = client.submitter()
        self.collector = collector
        self.recorder = recorder
        self.end = inf
        self.callers = callers
        """Number of callers still running."""
        self.finished: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        if not callers:
            self.finished.set_result(None)

    def stopped(self, error: BaseException | None = None) -> None:
        """Count a caller as stopped, at the end of the run or by a generator error."""
        self.callers -= 1
        if self.finished.done():
            return
        if error is not None:
            self.finished.set_exception(error)
        elif not self.callers:
            self.finished.set_result(None)


class _Caller:
    """A `replica.client.Waiter` with one operation in flight."""

    __slots__ = ("_invoked", "_kind", "_load", "_planned", "_recorded", "_started")

    done = staticmethod(bool)
    """Always False, without the cost of a Python call."""

    def __init__(self, load: _LoopState) -> None:
        self._load = load
        self._kind = 0
        self._started = 0.0
        self._planned: PlannedOperation | None = None
        """The operation in flight, if it is recorded or has a follow-up write."""
        self._recorded = False
        self._invoked = 0.0
        """When it was sent; for the write of an update, later than ``_started``."""

    def set_result(self, answer: Any = _NO_ANSWER, /) -> None:
        """Record the completed operation, if any, and send the next unless the run is over."""
        now, load = monotonic(), self._load
        try:
            if self._planned is not None and self._continue_update(self._planned, now, answer):
                return
            if answer is not _NO_ANSWER:
                load.collector.record(self._kind, self._started, now)
            self._started = now
            if now >= load.end:
                load.stopped()
                return
            planned = next(load.operations)
        except Exception as error:  # noqa: BLE001 - a generator error: fails the loop
            load.stopped(error)
            return
        self._kind = planned.kind
        if planned.recorded or planned.after is not None:
            self._send_and_keep(planned, now)
            return
        try:
            load.submit(planned.operation, self)
        except Exception as error:  # noqa: BLE001 - any client error counts as an outcome
            self.set_exception(error)

    issue_next = set_result
    """Called without a result: at the start, and after a failure."""

    def _send_and_keep(self, planned: PlannedOperation, now: float) -> None:
        self._planned, self._invoked = planned, now
        self._recorded = planned.recorded and self._load.recorder.admit(now, planned.operation)
        try:
            self._load.submit(planned.operation, self)
        except Exception as error:  # noqa: BLE001 - as above
            self.set_exception(error)

    def _continue_update(self, planned: PlannedOperation, now: float, answer: Any) -> bool:
        """Record the result. If it is the read of an update, send the write and return True."""
        self._record(planned, now, "ok", answer)
        if planned.after is not None:
            self._send_and_keep(PlannedOperation(planned.kind, planned.after, planned.recorded), now)
        return planned.after is not None

    def set_exception(self, error: BaseException, /) -> None:
        load = self._load
        if not isinstance(error, Exception):
            load.stopped(error)
            return
        try:
            now, outcome = monotonic(), load.client.outcome(error)
            load.collector.failure(now, error, unknown=outcome == "unknown", started=self._started)
            if self._planned is not None:
                self._record(self._planned, now, outcome, error)
        except Exception as fault:  # noqa: BLE001 - a generator error
            load.stopped(fault)
        else:
            load.finished.get_loop().call_later(PAUSE_AFTER_FAILURE_S, self.issue_next)

    def _record(self, planned: PlannedOperation, now: float, outcome: str, answer: Any) -> None:
        self._planned = None
        if self._recorded:
            recorder = self._load.recorder
            recorder.add(planned.operation, self._invoked, now, outcome=outcome, answer=answer, intended=None)
