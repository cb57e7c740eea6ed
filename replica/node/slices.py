"""Cooperative scheduler that runs long jobs (`replica.kv.steps`) in time slices, to keep the event loop responsive.

A slice ends once its work reaches `SLICE_COST`. One iteration of the event loop runs at most one slice of each
kind: applied commands (`replica.node.mainloop.applier`), watches (`replica.node.clients.watches`), new jobs, and queued
jobs. Queued jobs are scheduled round-robin.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from time import perf_counter
from typing import Any, Final, Generic, TypeVar

from replica.kv.layout import CorruptState
from replica.kv.steps import WAIT, Steps

from .telemetry.lag import LagMonitor

__all__ = ["SLICE_COST", "JobInterrupted", "Job", "Slicer"]

T = TypeVar("T")

SLICE_COST: Final = 512
"""The work budget of a slice, in records (`replica.kv.steps`): about 5 ms of CPU time, so that an iteration with a
slice of every kind takes about 20 ms."""

QUANTUM_COST: Final = 4 * SLICE_COST
"""A job keeps its place at the front of the queue until it has cost this much. So pages finish one after the other, and
a client decodes the first while the second is built."""


class JobInterrupted(Exception):
    """A job cannot finish, because the state that it reads was replaced by a snapshot or closed."""


class Job(Generic[T]):
    """A started sequence of steps. ``result`` is set once it has ``finished``."""

    __slots__ = ("describe", "errors", "finished", "generation", "result", "spent", "steps", "woken")

    def __init__(self, steps: Steps[T], describe: Callable[[], str], generation: int) -> None:
        self.steps = steps
        self.describe = describe
        self.generation = generation
        self.finished = False
        self.spent = 0
        self.result: T
        self.errors: list[Exception] = []
        self.woken: asyncio.Future[None]


class Slicer:
    """Runs a replica's sliced jobs on its event loop."""

    def __init__(
        self, monitor: LagMonitor, *, begin_slice: Callable[[], object], fail: Callable[[BaseException], None]
    ) -> None:
        """``begin_slice`` discards cost that was metered outside any job. ``fail`` stops a replica with damaged
        state."""
        self.monitor = monitor
        self._begin_slice = begin_slice
        self._fail = fail
        self._queue: deque[Job[Any]] = deque()
        self._scheduled = False
        self._spent = 0
        """Cost of the jobs started since the budget was last renewed."""
        self._generation = 0
        self._closed = False

    def __len__(self) -> int:
        return len(self._queue)

    @property
    def exhausted(self) -> bool:
        """Whether new work has to wait for the next iteration."""
        return self._spent >= SLICE_COST

    def charge(self, cost: int) -> None:
        """Count work that was done outside any job against the budget for new work."""
        self._spent += cost
        if self._spent >= SLICE_COST:
            self._schedule()

    def start(self, steps: Steps[T], describe: Callable[[], str], cost_max: int = SLICE_COST) -> Job[T]:
        """Run a job at once, as far as the budget for new work goes. If it has not finished, `wait` for it or drop it.

        ``describe`` names the request, for the log. Raises what the steps raise, and `JobInterrupted`.
        """
        if self._closed:
            raise JobInterrupted("the replica has stopped")
        job = Job(steps, describe, self._generation)
        if (budget := min(cost_max, SLICE_COST - self._spent)) > 0:
            self.charge(self._advance(job, budget))
        return job

    async def wait(self, job: Job[T]) -> T:
        """Return the result of a job, running the rest of it in slices. Cancelling stops it. Raises as `start`."""
        if job.finished:
            return job.result
        try:
            if job.generation != self._generation:
                raise JobInterrupted("the state was replaced")
            job.woken = asyncio.get_running_loop().create_future()
            self._queue.append(job)
            self._schedule()
            await job.woken
            if job.errors:
                raise job.errors.pop()  # not stored: a traceback cycle would keep the steps' data alive
            return job.result
        finally:
            job.steps.close()

    async def run(self, steps: Steps[T], describe: Callable[[], str]) -> T:
        """`start` and `wait`. A queued job that is still in its first quantum goes first."""
        busy = bool(self._queue) and self._queue[0].spent < QUANTUM_COST
        return await self.wait(self.start(steps, describe, 0 if busy else SLICE_COST))

    def interrupt(self, *, close: bool = False) -> None:
        """Fail all jobs: the state is about to be replaced or, with ``close``, must not be read again."""
        self._generation += 1
        self._closed |= close
        while self._queue:
            job = self._queue.popleft()
            if not job.woken.done():
                job.errors.append(JobInterrupted("the replica has stopped" if close else "the state was replaced"))
                job.woken.set_result(None)

    def _advance(self, job: Job[Any], budget: int) -> int:
        """Run steps until they have cost ``budget``, wait or end. Returns their cost."""
        self._begin_slice()
        began, spent = perf_counter(), 0
        try:
            while spent < budget and (cost := next(job.steps)) != WAIT:
                spent += cost or 1
        except StopIteration as stop:
            job.result, job.finished = stop.value, True
        except CorruptState as error:
            self._fail(error)
            raise
        job.spent += spent
        self.monitor.slice_ended(spent, perf_counter() - began, job.describe)
        return spent

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._next_slice)

    def _next_slice(self) -> None:
        self._scheduled, self._spent = False, 0
        left, queue = SLICE_COST, self._queue
        for _ in range(len(queue)):
            if left <= 0 or not queue:
                break
            job = queue.popleft()
            if job.woken.done():
                continue  # its caller was cancelled
            try:
                left -= self._advance(job, left) or 1
            except Exception as error:  # noqa: BLE001 - raised in `wait`
                job.errors.append(error)
            if job.finished or job.errors:
                job.woken.set_result(None)
                if job.spent >= SLICE_COST:
                    break  # send its response before the next job continues
            elif left <= 0 and job.spent < QUANTUM_COST:
                queue.appendleft(job)
            else:
                queue.append(job)
        if queue:
            self._schedule()
