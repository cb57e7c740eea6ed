"""Operations of this replica's clients that are under way, and how many there may be. Shared as the registers are."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum
from typing import Final

import msgspec

from replica.consensus.interface import Command, Reason, Reject, ReplicaId, bounded_key
from replica.consensus.options import COMMAND_OVERHEAD_BYTES
from replica.consensus.step import StepState

from .messages import NEVER, Stamp

DRAIN_INTERVALS: Final = 3
"""When the epoch ends, a write that is being stored has so many times ``repeat_s`` to end."""


class Phase(Enum):
    """How far an operation has come."""

    QUERY = 1
    STORE = 2


class Operation(msgspec.Struct):
    """An operation of a client of this replica."""

    request: int
    command: Command
    key: bytes
    reads: bool
    looks: bool
    """It has to know the record: it reads, or its answer tells what was there."""
    asked: float
    phase: Phase = Phase.QUERY
    found: dict[ReplicaId, Stamp] = {}
    """Who has answered the query, and with which stamp."""
    stamp: Stamp = NEVER
    record: bytes | None = None
    """The highest stamp found, with its record; then what is being stored."""
    results: bytes = b""
    stored: set[ReplicaId] = set()


class OperationTable:
    """All of them."""

    def __init__(self, turn: StepState, queue_max: int, queue_bytes_max: int) -> None:
        self._turn = turn
        self._queue_max = queue_max
        self._queue_bytes_max = queue_bytes_max
        self._bytes = 0
        """What their commands come to."""
        self._next_request = turn.incarnation << 32
        self._ending_by: float | None = None
        """Until then what is being stored may end; None unless the epoch ends."""
        self.under_way: dict[int, Operation] = {}
        """By request, which no other life of this replica uses; the oldest first."""

    def take(self, command: Command, closed: str = "") -> Operation | None:
        """Take on what a client asks for. None if it is refused, for the reason ``closed`` if that is given."""
        touched = command.footprint
        keys = () if touched is None else touched.reads + touched.writes
        reason = closed
        if touched is None or not keys or keys.count(keys[0]) != len(keys) or touched.ranges or touched.written_ranges:
            reason = Reason.UNSUPPORTED
        elif not closed:
            weight = _weight(command)
            over = self._bytes > 0 and self._bytes + weight > self._queue_bytes_max
            if not over and len(self.under_way) < self._queue_max:
                self._bytes += weight
                request = self.number()
                key = bounded_key(keys[0])
                work = Operation(request, command, key, touched.read_only, bool(touched.reads), self._turn.now)
                self.under_way[request] = work
                return work
            reason = Reason.OVERLOADED
        self._turn.effects.rejections.append(Reject(command, reason, True))
        return None

    def number(self) -> int:
        """A request that nothing else has."""
        self._next_request += 1
        return self._next_request

    def forget(self, work: Operation) -> None:
        """It is over."""
        del self.under_way[work.request]
        self._bytes -= _weight(work.command)

    @property
    def ending(self) -> bool:
        """Is nothing more taken on, because the epoch ends?"""
        return self._ending_by is not None

    def end(self, repeat_s: float, forget: Callable[[Operation], None]) -> bool:
        """The epoch ends: take on nothing more, and give what is being stored some time: clients never repeat a write.

        What only asked has changed nothing, and is refused for certain. True once nothing is left here, and others have
        had time to end theirs. ``forget`` is told what is given up.
        """
        now = self._turn.now
        if self._ending_by is None:
            self._ending_by = now + DRAIN_INTERVALS * repeat_s
        over = now >= self._ending_by
        for work in list(self.under_way.values()):
            harmless = work.phase is Phase.QUERY or work.reads
            if harmless or over:
                forget(work)
                reason = Reason.SEALED if harmless else Reason.LOST
                self._turn.effects.rejections.append(Reject(work.command, reason, harmless))
        return not self.under_way and now >= self._ending_by - (DRAIN_INTERVALS - 1) * repeat_s

    def check(self) -> None:
        """What must hold between two steps."""
        assert len(self.under_way) <= self._queue_max
        assert self._bytes == sum(_weight(work.command) for work in self.under_way.values())
        assert all(work.record is not None or work.phase is Phase.QUERY for work in self.under_way.values())


def _weight(command: Command) -> int:
    """What an operation under way counts, in bytes."""
    return len(command.payload) + COMMAND_OVERHEAD_BYTES
