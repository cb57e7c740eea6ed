"""Spreads a generator's operations evenly over the replicas that are equally near to it.

The generator has a session at each of them, and uses the sessions in turn, one operation each. Binding each caller to
a replica would not do: there may be fewer callers than replicas, and a faster replica would get more requests.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from itertools import count
from typing import Any, Generic, Literal, TypeAlias, TypeVar

from bench.load.clients import Client, Outcome, SessionClient
from bench.workloads.config import WRITING, Workload
from replica.client import Waiter
from replica.consensus.interface import Capabilities
from replica.kv.operations import AnyResult, Get, Range

T = TypeVar("T")

Spread: TypeAlias = Literal["", "reads", "all"]
"""The operations that any of the nearest replicas serves. The others go to the leader."""


def spread_of(capabilities: Capabilities | None, consistency: str, workload: Workload, *, is_remote: bool) -> Spread:
    """Return what a client may send to any of its nearest replicas.

    ``capabilities`` is None for etcd. A client ``is_remote`` if the leader is in another region.
    """
    if capabilities is not None and (capabilities.routing != "leader" or capabilities.follower_writes):
        return "all"
    follower_reads = capabilities is not None and capabilities.follower_reads and is_remote
    reads_nearby = consistency == "stale" or (follower_reads and consistency in {"linearizable", "read-index"})
    has_reads = any(kind == "update" or kind not in WRITING for kind in workload.shares)
    return "reads" if reads_nearby and has_reads else ""


def homes_of(nearest: Sequence[T], first: int, *, pinned: bool) -> list[T]:
    """Return the replicas at which a region's generator has sessions, beginning with the ``first``."""
    first %= len(nearest)
    return [nearest[first]] if pinned else [*nearest[first:], *nearest[:first]]


class Turns:
    """Counts reads and writes separately, so that both are spread."""

    def __init__(self) -> None:
        self.reads, self.writes = count(), count()


class Rotation(Generic[T]):
    """Chooses the session for each operation."""

    def __init__(self, sessions: Sequence[T], writer: T | None = None, turns: Turns | None = None) -> None:
        """With a ``writer``, only the reads are spread over ``sessions``. Several rotations may share ``turns``."""
        self.sessions = [*sessions] if writer is None else [writer, *sessions]
        self.replicas = len(sessions)
        """The number of replicas over which the load is spread."""
        self.requests = [0] * (len(sessions) + 1)
        """How often each of ``sessions`` was chosen, and last the ``writer``."""
        self._choices = [*sessions] if writer is None else [*sessions, writer]
        self._has_writer, self._turns = writer is not None, turns or Turns()

    def choose(self, operation: Any) -> T:
        if isinstance(operation, Get | Range):
            index = next(self._turns.reads) % self.replicas
        else:
            index = -1 if self._has_writer else next(self._turns.writes) % self.replicas
        self.requests[index] += 1
        return self._choices[index]


class SpreadClient(Client):
    """Several clients of one kind, used as one."""

    def __init__(self, rotation: Rotation[Client]) -> None:
        self._rotation = rotation
        self._unopened = [*rotation.sessions]
        self._failed_at: dict[BaseException, Client] = {}
        """The client of each error that has not been classified yet. Classifying may make that client fail over."""

    async def open(self) -> None:
        while self._unopened:  # a retry must not open a client twice
            await self._unopened[0].open()
            del self._unopened[0]

    def take_requests(self) -> list[int]:
        """Return `Rotation.requests`, and count from zero again."""
        counts = self._rotation.requests
        self._rotation.requests = [0] * len(counts)
        return counts

    def issue(self, operation: Any) -> asyncio.Future[Any]:
        client = self._rotation.choose(operation)
        future = client.issue(operation)
        future.add_done_callback(partial(self._note_error, client))
        return future

    def _note_error(self, client: Client, future: asyncio.Future[Any]) -> None:
        if not future.cancelled() and (error := future.exception()) is not None:
            self._failed_at[error] = client

    def submitter(self) -> Callable[[Any, Waiter], None]:
        if not isinstance(self._rotation.sessions[0], SessionClient):  # only that one fails over by itself
            return super().submitter()
        submitters, choose = {each: each.submitter() for each in self._rotation.sessions}, self._rotation.choose
        return lambda operation, waiter: submitters[choose(operation)](operation, waiter)

    def result(self, operation: Any, answer: Any) -> AnyResult:
        return self._rotation.sessions[0].result(operation, answer)

    def outcome(self, error: Exception) -> Outcome:
        return self._failed_at.pop(error, self._rotation.sessions[0]).outcome(error)

    def count_failovers(self) -> tuple[int, int]:
        counts = [each.count_failovers() for each in self._rotation.sessions]
        return sum(failovers for failovers, _ in counts), sum(probes for _, probes in counts)

    async def close(self) -> None:
        await asyncio.gather(*(each.close() for each in self._rotation.sessions))
