"""Test oracle for protocols with a total order: all replicas must deliver the same sequence of decisions.

The first replica to deliver a position defines its value; every other replica, and every restart, must agree. The
oracle also executes the sequence on a `TotalOrderModel` and compares each result that a client receives with the
model's.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeAlias

from replica.consensus.interface import Command, Configuration, Deliver, ReplicaId, Sealed
from replica.kv import operations as kv
from replica.kv.sessions import RAISED_LIMITS, SESSIONS_MAX, SessionLimits
from replica.simulation.environment.world import World
from replica.simulation.invariants.base import InvariantChecker, ProtocolView
from replica.simulation.oracles.base import Oracle, format_commands
from replica.simulation.oracles.history_checks import check_real_time
from replica.simulation.oracles.state_diff import first_difference
from replica.simulation.oracles.total_order_model import TotalOrderModel, same_result
from replica.simulation.server.state import TotalOrderState
from replica.simulation.violation import Violation
from replica.simulation.workload.history import ClientOperation
from replica.simulation.workload.history_export import record_total_order
from replica.verification.history import Recorder

DIGEST_EVERY = 32
"""Positions between comparisons of whole states. Revisions are compared at every position."""

LOCAL_READS_CHECK = "local reads are current"

Decision: TypeAlias = "tuple[Command, ...] | Configuration"
"""Commands, or the configuration that a seal decides on."""


class TotalOrderOracle(Oracle):
    """Checks one run of a protocol with a total order."""

    checks = (
        "one value per slot",
        "prefixes",
        "state digests",
        "acknowledged implies decided",
        "acknowledged implies durable",
        "exactly once",
        "definite refusals",
        LOCAL_READS_CHECK,
        "linearizability",
    )

    def __init__(
        self,
        world: World,
        configuration: Configuration,
        checker: InvariantChecker,
        *,
        sessions_max: int = SESSIONS_MAX,
        raised_limits: SessionLimits = RAISED_LIMITS,
    ) -> None:
        super().__init__(world, configuration, checker)
        self.model = TotalOrderModel(sessions_max=sessions_max, raised_sessions_max=raised_limits.sessions_max)
        self._drops_results = raised_limits.results_bytes_max < RAISED_LIMITS.results_bytes_max
        self.decisions: list[Decision] = []
        """The decision at each position, starting with position 1."""
        self._at: dict[ReplicaId, int] = {}
        self._revisions: dict[int, int] = {0: 0}
        self._digests: dict[int, str] = {}
        self.local_readers: dict[ReplicaId, Callable[[], ProtocolView | None]] = {}
        """For each running or paused replica, a probe that returns None unless its protocol reads locally."""
        self.rejected: set[ReplicaId] = set()
        """The replicas on a rolled-back disk. They have forgotten their grants, but their votes do not count."""

    @property
    def positions(self) -> int:
        return len(self.decisions)

    # ------------------------------------------------------------------------------------------------------ replicas

    def started(self, replica: ReplicaId, state: TotalOrderState) -> None:
        applied = state.applied
        if applied > len(self.decisions):
            raise Violation("prefixes", f"r{replica} starts at {applied}, only {len(self.decisions)} were decided")
        self._at[replica] = applied

    def stopped(self, replica: ReplicaId) -> None:
        self._at.pop(replica, None)
        self.local_readers.pop(replica, None)
        self.rejected.discard(replica)

    def check_local_reads(self) -> None:
        """Check the leases, and that no read could miss a delivered position if it reached any replica now."""
        views = {replica: view for replica, probe in self.local_readers.items() if (view := probe()) is not None}
        for replica, view in views.items():
            self._check_read_index(replica, view.protocol.local_read_index(view.now))
        self.checker.inspect_leases({replica: view for replica, view in views.items() if replica not in self.rejected})

    def _check_read_index(self, replica: ReplicaId, index: int | None) -> None:
        if index is None or index >= self.positions:
            return
        if any(isinstance(decision, Configuration) for decision in self.decisions[self._at.get(replica, 0) : index]):
            return  # the read would wait for a seal, and be rejected there
        raise Violation(
            LOCAL_READS_CHECK, f"r{replica} would read at {index}, but position {self.positions} was delivered"
        )

    def state_replaced(self, replica: ReplicaId, state: TotalOrderState) -> None:
        frontier = state.applied
        if frontier > len(self.decisions):
            raise Violation("prefixes", f"r{replica} installs {frontier}, only {len(self.decisions)} were decided")
        if frontier < self._at.get(replica, 0):
            raise Violation("prefixes", f"r{replica} goes back from {self._at[replica]} to {frontier}")
        self._at[replica] = frontier
        self._compare(replica, state, whole=True)

    def delivered(self, replica: ReplicaId, delivery: Deliver, state: TotalOrderState) -> None:
        position = delivery.position
        if position != self._at[replica] + 1:
            raise Violation("prefixes", f"r{replica} delivers position {position} after {self._at[replica]}")
        self._at[replica] = position
        self._decide(replica, position, delivery.commands)

    def sealed(self, replica: ReplicaId, sealed: Sealed) -> None:
        frontier = sealed.frontier
        assert isinstance(frontier, int)
        if frontier != self._at[replica] + 1:
            raise Violation("prefixes", f"r{replica} seals at {frontier} after {self._at[replica]}")
        self._decide(replica, frontier, sealed.configuration)

    def _decide(self, replica: ReplicaId, position: int, decision: Decision) -> None:
        if position <= len(self.decisions):
            if self.decisions[position - 1] != decision:
                raise Violation(
                    "one value per slot",
                    f"r{replica} delivers {_format_decision(decision)} at position {position}, "
                    f"where {_format_decision(self.decisions[position - 1])} was delivered before",
                )
            return
        if position != len(self.decisions) + 1:
            raise Violation("prefixes", f"r{replica} delivers {position} when {len(self.decisions)} were decided")
        self.decisions.append(decision)
        if isinstance(decision, Configuration):
            self.configuration = decision
            self.configurations.append(decision)
            self.checker.entered(decision)
        else:
            self.checker.decided(position, decision, self.configuration, self.ledgers)
            self._note_decided(decision)
            self.model.execute(decision)
        self.check_local_reads()

    def applied(self, replica: ReplicaId, state: TotalOrderState) -> None:
        self._compare(replica, state, whole=state.applied % DIGEST_EVERY == 0)

    def _compare(self, replica: ReplicaId, state: TotalOrderState, *, whole: bool) -> None:
        position, revision = state.applied, state.revision
        known = self._revisions.setdefault(position, revision)
        if known != revision:
            raise Violation(
                "state digests", f"r{replica} is at revision {revision} at position {position}, others at {known}"
            )
        if whole:
            self.compare_digest(replica, state)

    def compare_digest(self, replica: ReplicaId, state: TotalOrderState) -> None:
        """Compare a state's digest with those of other replicas at the same position."""
        digest = state.digest().digest
        known = self._digests.setdefault(state.applied, digest)
        if known != digest:
            raise Violation(
                "state digests",
                f"r{replica} differs from other replicas at position {state.applied}, {self._difference(state)}",
            )

    def _difference(self, state: TotalOrderState) -> str:
        """Describe how a state differs from the model."""
        everything = kv.Range(b"", b"")
        held, expected = state.machine.query([everything])[0], self.model.read_at(everything, state.revision)
        assert isinstance(held, kv.Ranged)
        assert isinstance(expected, kv.Ranged)
        return first_difference(held.items, expected.items)

    # ------------------------------------------------------------------------------------------------------- clients

    def opened(self, nonce: bytes, session: int) -> None:
        if session not in self.model.openings.get(nonce, ()):
            raise Violation("acknowledged implies decided", f"session {session} was never opened for its nonce")

    def session_unknown(self, session: int) -> None:
        if session not in self.model.evicted:
            raise Violation("exactly once", f"session {session} is open and was answered as unknown")

    def may_drop_result(self, session: int, sequence: int) -> bool:
        return self._drops_results and self.model.raised and (session, sequence) in self.model.executed

    def acknowledged(self, call: ClientOperation, result: kv.AnyResult) -> None:
        session, sequence = call.session, call.sequence
        expected = self.model.executed.get((session, sequence))
        if expected is None:
            raise Violation(
                "acknowledged implies decided",
                f"operation {session}:{sequence} was answered {result!r} and is in no decided command",
            )
        if not any(same_result(result, each) for each in expected):
            raise Violation(
                "exactly once",
                f"operation {session}:{sequence} was answered {result!r}, its one execution gives {expected[0]!r}",
            )

    def read(self, operation: kv.AnyOperation, result: kv.AnyResult) -> None:
        if result.revision > self.model.revision:
            raise Violation("linearizable reads", f"a read saw revision {result.revision}, before it was decided")
        expected = self.model.read_at(operation, result.revision)
        if not same_result(result, expected):
            raise Violation(
                "linearizable reads", f"{operation!r} was answered {result!r}; at that revision it is {expected!r}"
            )

    # ----------------------------------------------------------------------------------------------------------- end

    def is_caught_up(self, state: TotalOrderState) -> bool:
        return state.applied == len(self.decisions)

    def check_final_state(self, replica: ReplicaId, state: TotalOrderState) -> None:
        """Check that a caught-up replica holds exactly the model's contents."""
        self.compare_digest(replica, state)
        if state.applied != len(self.decisions):
            raise Violation("prefixes", f"r{replica} has applied {state.applied} of {len(self.decisions)}")
        answered = state.machine.query([kv.Range(b"", b"")])[0]
        assert isinstance(answered, kv.Ranged)
        expected = tuple(self.model.live[key] for key in sorted(self.model.live))
        if answered.items != expected or answered.revision != self.model.revision:
            raise Violation(
                "acknowledged implies durable",
                f"r{replica} holds {len(answered.items)} keys at revision {answered.revision}, "
                f"the decided commands give {len(expected)} at {self.model.revision}; they differ "
                f"{first_difference(answered.items, expected)}",
            )

    def check_linearizable(self, history: Sequence[ClientOperation]) -> int:
        return check_real_time(history)

    def record(
        self, recorder: Recorder, history: Sequence[ClientOperation], faults: Sequence[tuple[float, str]]
    ) -> None:
        record_total_order(recorder, history, self.model, faults)


def _format_decision(decision: Decision) -> str:
    if isinstance(decision, Configuration):
        return f"the seal of epoch {decision.epoch - 1}"
    return format_commands(decision)
