"""Runs long jobs (`replica.kv.steps`) in time slices on asyncio, to keep the event loop responsive.

A slice ends once its work reaches `SLICE_COST`. One iteration of the event loop runs at most one slice of each
kind: applied commands (`replica.driver.apply_queue`), watches (`replica.node.clients.watches`), new jobs, and queued
jobs (`replica.driver.jobs`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import perf_counter
from typing import Any, Final, TypeVar

from replica.driver.jobs import Job, JobInterrupted, JobQueue
from replica.kv.layout import CorruptState
from replica.kv.steps import Steps

from .telemetry.lag import LagMonitor

__all__ = ["SLICE_COST", "JobInterrupted", "Job", "Slicer"]

T = TypeVar("T")

SLICE_COST: Final = 512
"""The work budget of a slice, in records (`replica.kv.steps`): about 5 ms of CPU time, so that an iteration with a
slice of every kind takes about 20 ms."""


class Slicer:
    """Runs a replica's `JobQueue` on its event loop, and measures the slices."""

    def __init__(
        self, monitor: LagMonitor, *, begin_slice: Callable[[], object], fail: Callable[[BaseException], None]
    ) -> None:
        """``begin_slice`` discards cost that was metered outside any job. ``fail`` stops a replica with damaged
        state."""
        self.monitor = monitor
        self._begin_slice = begin_slice
        self._fail = fail
        self._jobs = JobQueue(SLICE_COST, self._schedule, self._advance)
        self.start = self._jobs.start
        self.charge = self._jobs.charge
        self.interrupt = self._jobs.interrupt

    def __len__(self) -> int:
        return len(self._jobs)

    @property
    def exhausted(self) -> bool:
        """Whether new work has to wait for the next iteration."""
        return self._jobs.exhausted

    async def wait(self, job: Job[T]) -> T:
        """Return the result of a job, running the rest of it in slices. Cancelling stops it.

        Raises what the steps raise, and `JobInterrupted`.
        """
        if job.finished:
            return job.result
        ended = asyncio.Event()
        try:
            self._jobs.enqueue(job, ended.set)
            await ended.wait()
            if job.errors:
                raise job.errors.pop()  # not stored: a traceback cycle would keep the steps' data alive
            return job.result
        finally:
            job.on_end = None
            job.steps.close()

    async def run(self, steps: Steps[T], describe: Callable[[], str]) -> T:
        """`start` and `wait`. A queued job that is still in its first quantum goes first."""
        return await self.wait(self.start(steps, describe, 0 if self._jobs.in_quantum else SLICE_COST))

    def _advance(self, job: Job[Any], budget: int) -> int:
        self._begin_slice()
        began = perf_counter()
        try:
            spent = job.advance(budget)
        except CorruptState as error:
            self._fail(error)
            raise
        self.monitor.slice_ended(spent, perf_counter() - began, job.describe)
        return spent

    def _schedule(self) -> None:
        asyncio.get_running_loop().call_soon(self._jobs.run_slice)
