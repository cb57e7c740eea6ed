"""Base class of the test oracles, which observe every replica and client and raise `Violation` at the first error.

There is one oracle for each kind of ordering: `total_order`, `per_object`, `registers` and `convergence`.
"""

# ruff: noqa: B027 - the hooks without a body are optional
from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any

from replica.consensus.interface import Command, Configuration, Deliver, Install, ReplicaId, Sealed
from replica.kv import operations as kv
from replica.simulation.environment.world import World
from replica.simulation.invariants.base import InvariantChecker, Ledger
from replica.simulation.violation import Violation
from replica.simulation.workload.history import ClientOperation
from replica.verification.history import Recorder


def format_commands(commands: Sequence[Command]) -> str:
    """Format commands as ``session:sequence+count`` for messages."""
    return " and ".join(f"{command.session}:{command.sequence}+{command.count}" for command in commands) or "a no-op"


class Oracle(ABC):
    """Checks one run as it happens. ``state`` is always the `HostState` of the replica concerned."""

    checks: tuple[str, ...]
    """Names of the checks that the oracle applies."""

    def __init__(self, world: World, configuration: Configuration, checker: InvariantChecker) -> None:
        """``configuration`` is that of the first epoch."""
        self._world = world
        self.configuration = configuration
        """The configuration of the latest epoch that any replica has reached."""
        self._first_epoch = configuration.epoch
        self.configurations: list[Configuration] = []
        """The decided configurations, in order."""
        self.checker = checker
        checker.entered(configuration)
        self.ledgers: dict[ReplicaId, Ledger] = {}

        self.undecided = 0
        """Histories on which the linearizability search ran out of budget."""
        self._minted: set[int] = set()
        self._decided: set[tuple[int, int]] = set()

    # ------------------------------------------------------------------------------------------------------ replicas

    @property
    @abstractmethod
    def positions(self) -> int:
        """Number of decided positions, summed over all objects."""

    def started(self, replica: ReplicaId, state: Any) -> None:
        """Handle a replica's start."""

    def stopped(self, replica: ReplicaId) -> None:
        """Handle the end of a replica's process."""

    def state_replaced(self, replica: ReplicaId, state: Any) -> None:
        """Check a state that was replaced by a snapshot, or advanced over a seal."""

    @abstractmethod
    def delivered(self, replica: ReplicaId, delivery: Deliver, state: Any) -> None:
        """Check a delivery before the replica applies it."""

    def applied(self, replica: ReplicaId, state: Any) -> None:
        """Check a replica's state after it has applied a delivery."""

    def sealed(self, replica: ReplicaId, sealed: Sealed) -> None:
        """Check that all replicas end an epoch with the same next configuration. Raises `Violation`."""
        following = sealed.configuration
        index = following.epoch - self._first_epoch - 1
        if index < len(self.configurations):
            if self.configurations[index] != following:
                raise Violation(
                    "one configuration per epoch",
                    f"r{replica} enters epoch {following.epoch} with members {following.replicas}, others did with "
                    f"{self.configurations[index].replicas}",
                )
            return
        if index != len(self.configurations):
            raise Violation("one configuration per epoch", f"r{replica} skips an epoch before {following.epoch}")
        self.configuration = following
        self.configurations.append(following)
        self.checker.entered(following)

    def installed(self, replica: ReplicaId, install: Install, state: Any) -> None:
        """Check an object that a replica has replaced with a peer's export."""
        raise Violation(
            "invariants of the protocol", f"r{replica} installs an object, but the protocol has a total order"
        )

    def answered(self, replica: ReplicaId, command: Command) -> None:
        """Check a command that the protocol answered itself."""
        raise Violation(
            "invariants of the protocol", f"r{replica} answers a command, but the protocol has no registers"
        )

    @abstractmethod
    def is_caught_up(self, state: Any) -> bool:
        """Return True if ``state`` has applied every decision."""

    def check_final_state(self, replica: ReplicaId, state: Any) -> None:
        """Check a caught-up state at the end of the run. Raises `Violation`."""

    # ------------------------------------------------------------------------------------------------------- clients

    def sent(self, operation: kv.AnyOperation) -> None:
        """Note that a client has invoked an operation."""

    def minted(self, session: int) -> None:
        """Check that a session id issued by a replica is unique."""
        if session in self._minted:
            raise Violation("exactly once", f"session {session} was issued twice")
        self._minted.add(session)

    def opened(self, nonce: bytes, session: int) -> None:
        """Check the session id that a client received."""
        if session not in self._minted:
            raise Violation("acknowledged implies decided", f"session {session} was never issued")

    @abstractmethod
    def session_unknown(self, session: int) -> None:
        """Check that a session reported as unknown was really evicted."""

    def _note_decided(self, commands: Sequence[Command]) -> None:
        self._decided.update((each.session, each.sequence + index) for each in commands for index in range(each.count))

    def may_drop_result(self, session: int, sequence: int) -> bool:
        """Return True if the operation was executed, and the store need not have kept its result."""
        return False

    def was_decided(self, session: int, sequence: int) -> bool:
        """Return True if the operation has been decided. Registers decide nothing; their search covers rejections."""
        return (session, sequence) in self._decided

    @abstractmethod
    def acknowledged(self, call: ClientOperation, result: kv.AnyResult) -> None:
        """Check a result that a client received."""

    @abstractmethod
    def read(self, operation: kv.AnyOperation, result: kv.AnyResult) -> None:
        """Check the result of a read that bypassed the log."""

    # ----------------------------------------------------------------------------------------------------------- end

    @abstractmethod
    def check_linearizable(self, history: Sequence[ClientOperation]) -> int:
        """Check the decided order against real time and return the number of operations covered. Raises `Violation`."""

    @abstractmethod
    def record(
        self, recorder: Recorder, history: Sequence[ClientOperation], faults: Sequence[tuple[float, str]]
    ) -> None:
        """Write the clients' history to ``recorder``."""
