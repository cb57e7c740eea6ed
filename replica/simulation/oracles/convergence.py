"""The judge of registers whose replicas agree in the end, and promise no more.

Reads may be old and writes may be lost to others, so no history of clients is searched for an order. What must hold is
looked at when the faults are over and replicas have had time: every key reads the same through every replica, and what
it reads is the last word. No acknowledged write may be missing that was surely later than the one that is found. One is
surely later when the same replica had answered the other before, or when everybody had come to rest in between. A write
that lay only on disks that were lost is gone.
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
    """Judges one run."""

    checks = ("acknowledged implies decided", "definite refusals", "convergence", LOST_WRITE_CHECK)

    def __init__(self, world: World, configuration: Configuration, witness: InvariantChecker) -> None:
        """See the base."""
        super().__init__(world, configuration, witness)
        self._standing: list[ReplicaId] = []
        """Who is there at the end."""
        self.quiescent_at: list[float] = []
        """When everybody had had the time to agree, nothing being written."""

    def check_final_state(self, replica: ReplicaId, state: RegisterState) -> None:
        """See the base."""
        self._standing.append(replica)

    def check_linearizable(self, history: Sequence[ClientOperation]) -> int:
        """See the base: what is held against real time is the end."""
        by_key: dict[bytes, list[ClientOperation]] = {}
        for call in history:
            if isinstance(call.operation, kv.Put | kv.Get | kv.Delete):
                by_key.setdefault(call.operation.key, []).append(call)
        return sum(self._judge(key, by_key[key]) for key in sorted(by_key))

    def _judge(self, key: bytes, history: list[ClientOperation]) -> int:
        read = {
            call.replica: None if call.result.item is None else call.result.item.value
            for call in history
            if call.invoked >= self.quiescent_at[-1] and isinstance(call.result, kv.Got)
        }
        values = [read[replica] for replica in self._standing if replica in read]
        if any(value != values[0] for value in values):
            said = ", ".join(f"r{replica} has {value!r}" for replica, value in sorted(read.items()))
            raise Violation("convergence", f"replicas differ in {key!r} after all faults are over: {said}")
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
        """Did ``one`` surely come later, so that it has to replace the other?"""
        ended = other.completed
        if other.outcome != OK or ended is None or one.invoked <= ended:
            return False
        return one.replica == other.replica or any(ended <= at <= one.invoked for at in self.quiescent_at)

    def _survived(self, call: ClientOperation) -> bool:
        """Was the write ever on a disk that is still there?"""
        value = _value_written(call)
        if value is None:
            return len(self._standing) == len(self.configuration.members)
        record = msgspec.msgpack.encode((value,))
        return any(self.ledgers[replica].holds(record) for replica in self._standing)

    def record(
        self, recorder: Recorder, history: Sequence[ClientOperation], faults: Sequence[tuple[float, str]]
    ) -> None:
        """See the base: no read was linearizable."""
        super().record(recorder, [msgspec.structs.replace(call, consistency="stale") for call in history], faults)


def _may_have_written(call: ClientOperation) -> bool:
    """Did it write, or may it have? A deletion that found nothing did not."""
    if isinstance(call.operation, kv.Delete):
        return call.outcome != FAIL and not (isinstance(call.result, kv.Deleted) and not call.result.count)
    return isinstance(call.operation, kv.Put) and call.outcome != FAIL


def _value_written(call: ClientOperation) -> bytes | None:
    return call.operation.value if isinstance(call.operation, kv.Put) else None
