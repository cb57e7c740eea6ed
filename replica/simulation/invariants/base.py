"""Base class of the invariant checkers, which verify a protocol's own safety properties from its messages and disks.

An invariant checker sees errors that no client result or state would reveal yet. It is written for one protocol, and
remembers across restarts what each replica has sent. A protocol without one is still subject to all other checks.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from typing import Any, NamedTuple

from replica.consensus import membership
from replica.consensus.interface import Command, Configuration, Protocol, ProtocolSpec, ReplicaId, Send, parse_options
from replica.consensus.quorums import Majority, Quorums
from replica.simulation.invariants.coverage import coverage_of, mark_checked, tracked
from replica.simulation.violation import Violation


class Ledger:
    """Every record that was ever durable on a host, even if it was later deleted or lost."""

    def __init__(self) -> None:
        self._bytes = bytearray()
        self._starts = [0]
        """The offset of each record, followed by the end offset."""

    def enter(self, record: bytes) -> None:
        """Add a record that has become durable."""
        self._bytes += record
        self._starts.append(len(self._bytes))

    def holds(self, payload: bytes) -> bool:
        """Return True if some durable record contained ``payload``."""
        starts, end = self._starts, len(self._bytes)
        if not payload:
            return len(starts) > 1
        while (found := self._bytes.rfind(payload, 0, end)) >= 0:
            if found + len(payload) <= starts[bisect_right(starts, found)]:
                return True
            end = found + len(payload) - 1  # the match spans two records
        return False


class ProtocolView(NamedTuple):
    """A replica's protocol object, and the present time on its clock."""

    protocol: Protocol
    now: float


class InvariantChecker:
    """Checks nothing by itself. Subclasses override the hooks and raise `Violation`."""

    checks: tuple[str, ...] = ()
    """Names of the invariants that are checked."""

    def suffices(self, configuration: Configuration, replicas: AbstractSet[ReplicaId]) -> bool:
        """Return True if these members, connected to each other, can elect a leader and decide without the others."""
        return len(replicas) > len(configuration.members) // 2

    def entered(self, configuration: Configuration) -> None:
        """Called for the first epoch, and when a later one is decided."""

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        """Called when a replica in ``epoch`` sends a message."""

    def unheard(self, replica: ReplicaId, send: Send) -> None:
        """Called instead of `sent` for a replica that peers reject because its disk was rolled back."""

    def wiped(self, replica: ReplicaId) -> None:
        """Note that a replica has a new, empty disk. It may learn, but must not vote."""

    def inspect_leases(self, views: Mapping[ReplicaId, ProtocolView]) -> None:
        """Called after each step of a protocol that declares `local_reads`, with the replicas that run one.

        A replica that peers reject because its disk was rolled back is left out.
        """

    def decided(
        self,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        """Called when a position of the total order is first delivered by any replica."""

    def decided_in(
        self,
        name: str,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        """Called when a position of the object ``name`` is first delivered by any replica."""

    def answered(
        self,
        replica: ReplicaId,
        command: Command,
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        """Called when a replica of a register protocol answers a command."""


def known_options(spec: ProtocolSpec, configuration: Configuration) -> Any:
    """Parse the configuration's options that ``spec`` declares. A protocol that wraps it may have more."""
    names = set(spec.options.__struct_fields__)
    return parse_options(spec, {name: value for name, value in configuration.options.items() if name in names})


def bind(checker: InvariantChecker, spec: ProtocolSpec) -> InvariantChecker:
    """Give the checker the quorums of the protocol that it is about to observe, and return it."""
    coverage_of(checker).quorums_of = lambda configuration: membership.quorums_of(spec, configuration)
    return checker


def declared_quorums(checker: InvariantChecker, configuration: Configuration) -> Quorums:
    """Return the quorums that the checker's protocol declares."""
    return coverage_of(checker).quorums_of(configuration)


def require_durable(
    position: int,
    commands: tuple[Command, ...],
    configuration: Configuration,
    ledgers: Mapping[ReplicaId, Ledger],
    suffices: Callable[[AbstractSet[ReplicaId]], bool],
) -> None:
    """Check that each command has been durable on members that satisfy ``suffices``. Raises `Violation`."""
    for command in commands:
        holders = {replica for replica in configuration.replicas if ledgers[replica].holds(command.payload)}
        if not suffices(holders):
            names = ", ".join(f"r{replica}" for replica in sorted(holders)) or "no replica"
            raise Violation(
                "decided implies durable",
                f"position {position} is delivered while operation {command.session}:{command.sequence} "
                f"is durable only on {names}",
            )


def check_durable(
    checker: InvariantChecker,
    position: int,
    commands: tuple[Command, ...],
    configuration: Configuration,
    ledgers: Mapping[ReplicaId, Ledger],
    *,
    quorums_of: Callable[[Configuration], Quorums] = lambda configuration: Majority(configuration.replicas),
) -> None:
    """Require durability on a phase-2 quorum and record the check, if the checker knows the protocol's quorums."""
    if commands and coverage_of(checker).knows_quorums:
        mark_checked(checker, "decided implies durable")
        require_durable(position, commands, configuration, ledgers, quorums_of(configuration).phase2)


@tracked()
class SingleReplicaChecker(InvariantChecker):
    """Checks that a single replica delivers only durable commands."""

    checks = ("decided implies durable",)

    def decided(
        self,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        for command in commands:
            mark_checked(self, "decided implies durable")
            if not any(ledgers[replica].holds(command.payload) for replica in configuration.replicas):
                raise Violation("decided implies durable", f"position {position} is delivered but not durable")
