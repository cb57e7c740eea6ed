"""In-flight client operations of ABD and Dynamo, with admission control and draining at the end of an epoch."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from enum import Enum
from typing import Final

import msgspec

from replica.consensus.interface import Command, Reason, Reject, ReplicaId, bounded_key
from replica.consensus.options import COMMAND_OVERHEAD_BYTES
from replica.consensus.step import StepState

from .messages import NEVER, QueryItem, Stamp, StoreItem
from .registers import RETRANSMIT_BYTES_MAX

DRAIN_INTERVALS: Final = 3
"""When the epoch ends, a write in its store phase has this many times ``repeat_s`` to finish."""


class Phase(Enum):
    QUERY = 1
    STORE = 2


class Operation(msgspec.Struct):
    """A client operation that this replica coordinates."""

    request: int
    command: Command
    key: bytes
    reads: bool
    needs_record: bool
    """True if it needs the current record: it is a read, or returns the previous value."""
    asked: float
    phase: Phase = Phase.QUERY
    found: dict[ReplicaId, Stamp] = {}
    """The stamp that each replica returned to the query."""
    stamp: Stamp = NEVER
    record: bytes | None = None
    """The record with the highest stamp found; in the store phase, the record being stored."""
    results: bytes = b""
    stored: set[ReplicaId] = set()

    def query_item(self) -> QueryItem:
        """Return its request in the query phase."""
        return QueryItem(self.request, self.key, self.needs_record)

    def store_item(self) -> StoreItem:
        """Return its request in the store phase."""
        assert self.record is not None
        return StoreItem(self.request, self.key, self.stamp, self.record)


class OperationTable:
    """The bounded set of operations in flight."""

    def __init__(self, state: StepState, queue_max: int, queue_bytes_max: int) -> None:
        self._state = state
        self._queue_max = queue_max
        self._queue_bytes_max = queue_bytes_max
        self._bytes = 0
        self._next_request = state.incarnation << 32
        self._ending_by: float | None = None
        """The deadline for draining; None until the epoch ends."""
        self.in_flight: dict[int, Operation] = {}
        """By request id, oldest first. No other incarnation of this replica uses the same ids."""

    def take(self, command: Command, closed: str = "") -> Operation | None:
        """Admit a command, or reject it and return None. A non-empty ``closed`` rejects it with that reason."""
        touched = command.footprint
        keys = () if touched is None else touched.reads + touched.writes
        reason = closed
        if touched is None or not keys or keys.count(keys[0]) != len(keys) or touched.ranges or touched.written_ranges:
            reason = Reason.UNSUPPORTED
        elif not closed:
            weight = _weight(command)
            over = self._bytes > 0 and self._bytes + weight > self._queue_bytes_max
            if not over and len(self.in_flight) < self._queue_max:
                self._bytes += weight
                request = self.next_request()
                key = bounded_key(keys[0])
                operation = Operation(request, command, key, touched.read_only, bool(touched.reads), self._state.now)
                self.in_flight[request] = operation
                return operation
            reason = Reason.OVERLOADED
        self._state.effects.rejections.append(Reject(command, reason, True))
        return None

    def next_request(self) -> int:
        """Return an unused request id."""
        self._next_request += 1
        return self._next_request

    def overdue(self, repeat_s: float, count_max: int) -> Iterator[Operation]:
        """Yield a bounded number of operations to retransmit, and restart their timeouts."""
        now, size = self._state.now, 0
        for count, operation in enumerate([each for each in self.in_flight.values() if each.asked + repeat_s <= now]):
            if count == count_max or size > RETRANSMIT_BYTES_MAX:
                return
            size += len(operation.record or b"") if operation.phase is Phase.STORE else 0
            operation.asked = now
            yield operation

    def forget(self, operation: Operation) -> None:
        del self.in_flight[operation.request]
        self._bytes -= _weight(operation.command)

    @property
    def ending(self) -> bool:
        """True once the epoch is ending and no more operations are admitted."""
        return self._ending_by is not None

    def end(self, repeat_s: float, forget: Callable[[Operation], None]) -> bool:
        """Drain at the end of the epoch. Writes in their store phase get time to finish, since clients never retry
        them.

        Reads and queries have changed nothing and are rejected definitely. ``forget`` receives each abandoned
        operation. Return True once none is left and peers have had time to drain too.
        """
        now = self._state.now
        if self._ending_by is None:
            self._ending_by = now + DRAIN_INTERVALS * repeat_s
        over = now >= self._ending_by
        for operation in list(self.in_flight.values()):
            harmless = operation.phase is Phase.QUERY or operation.reads
            if harmless or over:
                forget(operation)
                reason = Reason.SEALED if harmless else Reason.LOST
                self._state.effects.rejections.append(Reject(operation.command, reason, harmless))
        return not self.in_flight and now >= self._ending_by - (DRAIN_INTERVALS - 1) * repeat_s

    def check(self) -> None:
        """Assert the invariants that hold between steps."""
        assert len(self.in_flight) <= self._queue_max
        assert self._bytes == sum(_weight(operation.command) for operation in self.in_flight.values())
        assert all(
            operation.record is not None or operation.phase is Phase.QUERY for operation in self.in_flight.values()
        )


def _weight(command: Command) -> int:
    """Return the bytes that a command counts against ``queue_bytes_max``."""
    return len(command.payload) + COMMAND_OVERHEAD_BYTES
