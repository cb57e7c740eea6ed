"""Test oracle for eventually consistent registers: replicas must converge on the last write.

Reads may be stale and concurrent writes may overwrite each other, so the history is not checked for linearizability.
After the faults end and the replicas have had time to converge, every key must read the same through every replica, and
no acknowledged write may be provably later than the value found. A write is provably later than another if the same
replica had already answered the other, or if the cluster was quiescent in between. A write that existed only on lost
disks may be missing.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from replica.consensus.interface import Configuration, ReplicaId
from replica.kv import operations as kv
from replica.simulation.environment.world import World
from replica.simulation.invariants.base import InvariantChecker
from replica.simulation.oracles.registers import RegisterOracle
from replica.simulation.server.state import RegisterState
from replica.simulation.violation import Violation
from replica.simulation.workload.history import FAIL, OK, ClientOperation
from replica.verification.history import Recorder

LOST_WRITE_CHECK = "no acknowledged write is lost"


class ConvergenceOracle(RegisterOracle):
    """Checks one run of an eventually consistent protocol."""

    checks = ("acknowledged implies decided", "definite refusals", "convergence", LOST_WRITE_CHECK)

    def __init__(self, world: World, configuration: Configuration, checker: InvariantChecker) -> None:
        super().__init__(world, configuration, checker)
        self._survivors: list[ReplicaId] = []
        """The replicas that are running at the end."""
        self.quiescent_at: list[float] = []
        """Times at which all replicas had had time to converge, with no writes in flight."""

    def check_final_state(self, replica: ReplicaId, state: RegisterState) -> None:
        self._survivors.append(replica)

    def check_linearizable(self, history: Sequence[ClientOperation]) -> int:
        """Check convergence instead, and return the number of acknowledged writes covered."""
        by_key: dict[bytes, list[ClientOperation]] = {}
        for call in history:
            if isinstance(call.operation, kv.Put | kv.Get | kv.Delete):
                by_key.setdefault(call.operation.key, []).append(call)
        return sum(self._check_key(key, by_key[key]) for key in sorted(by_key))

    def _check_key(self, key: bytes, history: list[ClientOperation]) -> int:
        read = {
            call.replica: None if call.result.item is None else call.result.item.value
            for call in history
            if call.invoked >= self.quiescent_at[-1] and isinstance(call.result, kv.Got)
        }
        values = [read[replica] for replica in self._survivors if replica in read]
        if any(value != values[0] for value in values):
            values_read = ", ".join(f"r{replica} has {value!r}" for replica, value in sorted(read.items()))
            raise Violation("convergence", f"replicas differ in {key!r} after all faults are over: {values_read}")
        writes = [call for call in history if _may_have_written(call)]
        acknowledged = [call for call in writes if call.outcome == OK]
        if values:
            found = [call for call in writes if _value_written(call) == values[0]]
            missing = [call for call in acknowledged if all(self._is_later(call, each) for each in found)]
            for call in missing:
                if self._survived(call) and (found or values[0] is None):
                    raise Violation(
                        LOST_WRITE_CHECK,
                        f"{key!r} reads {values[0]!r}, and {call.operation!r} was "
                        f"acknowledged at {call.completed:.6f}, later than whatever wrote that",
                    )
        return len(acknowledged)

    def _is_later(self, one: ClientOperation, other: ClientOperation) -> bool:
        """Return True if ``one`` provably follows ``other``, and so must replace it."""
        ended = other.completed
        if other.outcome != OK or ended is None or one.invoked <= ended:
            return False
        return one.replica == other.replica or any(ended <= at <= one.invoked for at in self.quiescent_at)

    def _survived(self, call: ClientOperation) -> bool:
        """Return True if the write ever reached a surviving disk."""
        value = _value_written(call)
        if value is None:
            return len(self._survivors) == len(self.configuration.members)
        record = msgspec.msgpack.encode((value,))
        return any(self.ledgers[replica].holds(record) for replica in self._survivors)

    def record(
        self, recorder: Recorder, history: Sequence[ClientOperation], faults: Sequence[tuple[float, str]]
    ) -> None:
        """Write the history with every read marked as stale."""
        marked = [
            msgspec.structs.replace(call, consistency="stale" if isinstance(call.operation, kv.Get) else "log")
            for call in history
        ]
        super().record(recorder, marked, faults)


def _may_have_written(call: ClientOperation) -> bool:
    """Return True if the operation wrote or may have. A delete that found nothing did not."""
    if isinstance(call.operation, kv.Delete):
        return call.outcome != FAIL and not (isinstance(call.result, kv.Deleted) and not call.result.count)
    return isinstance(call.operation, kv.Put) and call.outcome != FAIL


def _value_written(call: ClientOperation) -> bytes | None:
    return call.operation.value if isinstance(call.operation, kv.Put) else None
