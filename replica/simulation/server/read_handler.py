"""Client reads in a simulated replica: executes them in slices, and sends their results."""

from __future__ import annotations

from functools import partial
from typing import Final

import msgspec

from replica.consensus.interface import Reason, RejectRequest
from replica.driver.jobs import Job, JobInterrupted, JobQueue
from replica.simulation.environment import frames
from replica.simulation.environment.network import Endpoint
from replica.simulation.server.component import Component
from replica.simulation.server.event_loop import EventLoop
from replica.simulation.server.host import Host
from replica.simulation.server.process_interface import ProcessInterface

PREPARED_COST_MAX: Final = 64
"""A more expensive read is not computed ahead of its grant."""


class PendingRead(msgspec.Struct):
    """A client's read; see `replica.driver.read_grants.Read`."""

    client: Endpoint
    frame: frames.Read
    by_lease: bool = False
    prepared: bytes = b""
    prepared_at: int = 0

    @property
    def operations(self) -> bytes:
        """The encoded batch."""
        return self.frame.operations


class ReadHandler(Component):
    """The simulator's `replica.driver.read_grants.ReadServer`."""

    def __init__(self, process: ProcessInterface, host: Host, events: EventLoop) -> None:
        super().__init__(process, host)
        self.jobs: JobQueue = JobQueue(self.profile.slice_cost, lambda: events.call_soon(self.jobs.run_slice))

    def _start(self, read: PendingRead, cost_max: int) -> Job[bytes]:
        return self.jobs.start(self.host.state.read_steps(read.frame.operations), lambda: "a read", cost_max)

    def prepare(self, read: PendingRead, applied: int) -> None:
        """Speculatively compute the response to a waiting read, at position ``applied``."""
        if (job := self._start(read, PREPARED_COST_MAX)).finished:
            read.prepared, read.prepared_at = job.result, applied

    def answer(self, read: PendingRead) -> None:
        """Answer a stale or granted read, from its prepared response or the applied state."""
        if read.prepared:
            self.world.count("reads answered speculatively")
            self._send(read, read.prepared)
        elif (job := self._start(read, self.profile.slice_cost)).finished:
            self._send(read, job.result)
        else:
            self.world.count("reads served in slices")
            self.jobs.enqueue(job, partial(self._on_job_end, read, job))

    def _on_job_end(self, read: PendingRead, job: Job[bytes]) -> None:
        if not job.errors:
            self._send(read, job.result)
        elif isinstance(job.errors[0], JobInterrupted):
            self.reject(read, RejectRequest(0, Reason.OVERLOADED))
        else:
            raise job.errors[0]

    def _send(self, read: PendingRead, results: bytes) -> None:
        self.host.boundary("before an answer")
        self.process.send(read.client, frames.ReadResults(read.frame.id, results))

    def reject(self, read: PendingRead, refused: RejectRequest) -> None:
        """Forward the rejection of a read to its client."""
        self.process.send(read.client, frames.ReadRejection(read.frame.id, refused.reason, refused.hint))
