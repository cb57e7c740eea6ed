"""The judge of register protocols.

There is no order of decisions and no applied state to look at: what counts is what clients see. Their histories are
judged key by key with the register model of `replica.verification`, by search, unknown outcomes included; at the end of
a run every key is read through every replica, so that a write that was acknowledged and is gone is found out.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from replica.consensus.interface import Command, Configuration, Deliver, ReplicaId, Sealed
from replica.kv import operations as kv
from replica.simulation.environment.world import World
from replica.simulation.invariants.base import InvariantChecker
from replica.simulation.oracles.base import Oracle
from replica.simulation.server.state import RegisterState
from replica.simulation.violation import Violation
from replica.simulation.workload.history import ClientOperation
from replica.simulation.workload.history_export import record_by_key, record_registers
from replica.verification import Budget, Header, Verdict, check
from replica.verification.history import Recorder

STATES_MAX: Final = 1_000_000
"""What the search may explore in one run; a history that needs more is reported as undecided, not as sound, and a
survey bears only a few of those."""


class RegisterOracle(Oracle):
    """Judges one run of a register protocol."""

    checks = ("acknowledged implies decided", "definite refusals", "linearizability", "one configuration per epoch")

    def __init__(self, world: World, configuration: Configuration, witness: InvariantChecker) -> None:
        """See the base."""
        super().__init__(world, configuration, witness)
        self._written: dict[bytes, set[bytes]] = {}

    @property
    def positions(self) -> int:
        """See the base."""
        return 0

    def started(self, replica: ReplicaId, state: RegisterState) -> None:
        """See the base."""

    def stopped(self, replica: ReplicaId) -> None:
        """See the base."""

    def state_replaced(self, replica: ReplicaId, state: RegisterState) -> None:
        """See the base. A snapshot of registers carries the configuration alone."""

    def sealed(self, replica: ReplicaId, sealed: Sealed) -> None:
        """See the base."""
        self.enter_epoch(replica, sealed.configuration)

    def delivered(self, replica: ReplicaId, delivery: Deliver, state: RegisterState) -> None:
        """See the base."""
        raise Violation("invariants of the protocol", f"r{replica} delivers, and has registers")

    def applied(self, replica: ReplicaId, state: RegisterState) -> None:
        """See the base."""

    def answered(self, replica: ReplicaId, command: Command) -> None:
        """See the base."""
        self.witness.answered(replica, command, self.configuration, self.ledgers)

    def is_caught_up(self, state: RegisterState) -> bool:
        """See the base."""
        return True

    def check_final_state(self, replica: ReplicaId, state: RegisterState) -> None:
        """See the base."""

    # ------------------------------------------------------------------------------------------------------- clients

    def sent(self, operation: kv.AnyOperation) -> None:
        """See the base."""
        if isinstance(operation, kv.Put):
            self._written.setdefault(operation.key, set()).add(operation.value)

    def session_unknown(self, session: int) -> None:
        """See the base."""
        raise Violation("exactly once", f"session {session} was answered as unknown, and nothing remembers sessions")

    def was_decided(self, session: int, sequence: int) -> bool:
        """Nobody can tell; the search does, since whatever was refused definitely must not be seen."""
        return False

    def acknowledged(self, call: ClientOperation, result: kv.AnyResult) -> None:
        """See the base."""
        if isinstance(result, kv.Failed):
            raise Violation("acknowledged implies decided", f"{call.operation!r} was answered {result!r}")
        if isinstance(call.operation, kv.Get):
            self.read(call.operation, result)

    def read(self, operation: kv.AnyOperation, result: kv.AnyResult) -> None:
        """See the base: a value that was read was written."""
        assert isinstance(operation, kv.Get)
        assert isinstance(result, kv.Got)
        if result.item is not None and result.item.value not in self._written.get(operation.key, ()):
            raise Violation("acknowledged implies decided", f"{operation!r} was answered {result!r}, never written")

    # ----------------------------------------------------------------------------------------------------------- end

    def check_linearizable(self, history: Sequence[ClientOperation]) -> int:
        """See the base."""
        recorder = Recorder(Header(model="register"))
        self.record(recorder, history, ())
        report = check(recorder.history(), budget=Budget(states=STATES_MAX))
        if report.verdict is Verdict.VIOLATION:
            raise Violation("linearizability", report.explanation)
        if report.verdict is Verdict.UNKNOWN:
            self.undecided += 1
            self._world.count("histories that the search could not decide")
            return 0
        return report.operations

    def record(
        self, recorder: Recorder, history: Sequence[ClientOperation], faults: Sequence[tuple[float, str]]
    ) -> None:
        """See the base."""
        record_registers(recorder, history, faults)


class CasRegisterOracle(RegisterOracle):
    """Judges registers that are changed by what they hold: their answers count the changes of each key."""

    def session_unknown(self, session: int) -> None:
        """A record remembers so many sessions and no more."""

    def acknowledged(self, call: ClientOperation, result: kv.AnyResult) -> None:
        """The history tells whether it is right."""

    def read(self, operation: kv.AnyOperation, result: kv.AnyResult) -> None:
        """See above."""

    def check_linearizable(self, history: Sequence[ClientOperation]) -> int:
        """See the base."""
        recorder = Recorder(Header(model="kv-by-key"))
        self.record(recorder, history, ())
        report = check(recorder.history(), budget=Budget(states=STATES_MAX))
        if report.verdict is Verdict.VIOLATION:
            raise Violation("linearizability", report.explanation)
        if report.verdict is Verdict.UNKNOWN:
            self.undecided += 1
            self._world.count("histories that the search could not decide")
            return 0
        return report.operations

    def record(
        self, recorder: Recorder, history: Sequence[ClientOperation], faults: Sequence[tuple[float, str]]
    ) -> None:
        """See the base."""
        record_by_key(recorder, history, faults)
