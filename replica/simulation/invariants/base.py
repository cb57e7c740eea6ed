"""What can be seen of a protocol from outside that no client and no state would show.

A witness watches the messages that replicas send and what has become durable on their disks. It knows the protocol's
own promises, so it is written for a protocol; one without a witness is judged by everything else. Through restarts it
remembers what a replica has said before.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Mapping
from collections.abc import Set as AbstractSet
from typing import Any

from replica.consensus.interface import Command, Configuration, ProtocolSpec, ReplicaId, Send, parse_options
from replica.simulation.violation import Violation


class Ledger:
    """Every record that was ever durable on a host, whatever became of it later."""

    def __init__(self) -> None:
        self._bytes = bytearray()
        self._starts = [0]
        """Where each record begins in them, and where the next will."""

    def enter(self, record: bytes) -> None:
        """A record has become durable."""
        self._bytes += record
        self._starts.append(len(self._bytes))

    def holds(self, payload: bytes) -> bool:
        """Was there a durable record that contains ``payload``?"""
        starts, end = self._starts, len(self._bytes)
        if not payload:
            return len(starts) > 1
        while (found := self._bytes.rfind(payload, 0, end)) >= 0:
            if found + len(payload) <= starts[bisect_right(starts, found)]:
                return True
            end = found + len(payload) - 1  # it lies across two records
        return False


class InvariantChecker:
    """Sees nothing; the base of those that do."""

    checks: tuple[str, ...] = ()
    """Names of what is checked."""

    def suffices(self, configuration: Configuration, replicas: AbstractSet[ReplicaId]) -> bool:
        """Can these members, in touch with each other, elect and decide without the others?"""
        return len(replicas) > len(configuration.members) // 2

    def entered(self, configuration: Configuration) -> None:
        """An epoch of a protocol without one order begins somewhere; the first one of any protocol."""

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        """A replica sends a message, in the epoch in which it is. Raises `Violation`."""

    def unheard(self, replica: ReplicaId, send: Send) -> None:
        """A replica to which nobody listens sends a message. That promises nothing, but shows what it has done."""

    def decided(
        self,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        """Commands are delivered for the first time anywhere. Raises `Violation`."""

    def decided_in(
        self,
        name: str,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        """The same at a position of the object ``name``, for protocols that order by object. Raises `Violation`."""

    def answered(
        self,
        replica: ReplicaId,
        command: Command,
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        """A replica of a register protocol answers a command. Raises `Violation`."""


def known_options(spec: ProtocolSpec, configuration: Configuration) -> Any:
    """The options of a configuration, as far as ``spec`` has them: one that wraps it may have more."""
    names = set(spec.options.__struct_fields__)
    return parse_options(spec, {name: value for name, value in configuration.options.items() if name in names})


def require_durable(
    position: int,
    commands: tuple[Command, ...],
    configuration: Configuration,
    ledgers: Mapping[ReplicaId, Ledger],
    suffices: Callable[[AbstractSet[ReplicaId]], bool],
) -> None:
    """What is delivered has been durable on the disks of members that suffice to decide. Raises `Violation`."""
    for command in commands:
        holders = {replica for replica in configuration.replicas if ledgers[replica].holds(command.payload)}
        if not suffices(holders):
            names = ", ".join(f"r{replica}" for replica in sorted(holders)) or "nobody"
            raise Violation(
                "decided implies durable",
                f"position {position} is delivered while operation {command.session}:{command.sequence} "
                f"is durable at {names} alone",
            )


class SingleReplicaChecker(InvariantChecker):
    """Of a single replica: what it delivers is durable."""

    checks = ("decided implies durable",)

    def decided(
        self,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        """See the base."""
        for command in commands:
            if not any(ledgers[replica].holds(command.payload) for replica in configuration.replicas):
                raise Violation("decided implies durable", f"position {position} is delivered and durable nowhere")
