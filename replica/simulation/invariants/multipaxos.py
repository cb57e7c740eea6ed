"""Invariant checker for MultiPaxos and its variants: one value per ballot and slot, kept promises, durability."""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from typing import Final

from replica.consensus.interface import Command, Configuration, Message, ReplicaId, Send
from replica.consensus.multipaxos.messages import Accept, Accepted, HeartbeatAck, Prepare, Promised, ReadIndex
from replica.consensus.quorums import Quorums
from replica.simulation.invariants.base import InvariantChecker, Ledger, check_durable, declared_quorums
from replica.simulation.invariants.coverage import coverage_of, mark_checked, recognize, tracked
from replica.simulation.violation import Violation

_PROMISES: Final = (Promised, Prepare)
_ANSWERS: Final = (Accepted, HeartbeatAck, ReadIndex)


@tracked("multipaxos")
class MultiPaxosChecker(InvariantChecker):
    """Checks that a ballot proposes one value per slot, promises are kept, and decisions are durable on a quorum."""

    checks: tuple[str, ...] = ("one value per slot and ballot", "promises are kept", "decided implies durable")

    def __init__(self) -> None:
        self._quorums: dict[int, Quorums] = {}
        self._proposed: dict[tuple[int, int, int, int], bytes] = {}
        self._promised: dict[ReplicaId, tuple[int, int, int]] = {}

    def _quorums_of(self, configuration: Configuration) -> Quorums:
        quorums = self._quorums.get(configuration.epoch)
        if quorums is None:
            quorums = self._quorums[configuration.epoch] = declared_quorums(self, configuration)
        return quorums

    def suffices(self, configuration: Configuration, replicas: AbstractSet[ReplicaId]) -> bool:
        if not coverage_of(self).knows_quorums:
            return super().suffices(configuration, replicas)
        quorums = self._quorums_of(configuration)
        return quorums.phase1(replicas) and quorums.phase2(replicas)

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        self.said(replica, send.message)

    def said(self, replica: ReplicaId, message: Message) -> None:
        """Check one MultiPaxos message, possibly unwrapped from another protocol's. Raises `Violation`."""
        message = recognize(self, message)
        if isinstance(message, Accept):
            mark_checked(self, "one value per slot and ballot")
            ballot = message.ballot
            if ballot.replica != replica:
                raise Violation("one value per slot and ballot", f"r{replica} proposes at ballot {ballot}, not its own")
            for offset, value in enumerate(message.values):
                slot = message.first + offset
                known = self._proposed.setdefault((ballot.epoch, ballot.round, ballot.replica, slot), value)
                if known != value:
                    raise Violation(
                        "one value per slot and ballot", f"r{replica} proposes two values in slot {slot} at {ballot}"
                    )
        elif isinstance(message, _PROMISES):
            ballot = message.ballot
            current = (ballot.epoch, ballot.round, ballot.replica)
            if current > self._promised.get(replica, current):
                self._promised[replica] = current
            self._promised.setdefault(replica, current)
        elif isinstance(message, _ANSWERS):
            ballot = message.ballot
            current = (ballot.epoch, ballot.round, ballot.replica)
            if replica in self._promised:
                mark_checked(self, "promises are kept")
            promised = self._promised.get(replica, current)
            if current < promised:
                raise Violation(
                    "promises are kept",
                    f"r{replica} sends {type(message).__name__} at ballot {ballot} after it had promised "
                    f"{'.'.join(map(str, promised))}",
                )

    def decided(
        self,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        check_durable(self, position, commands, configuration, ledgers, quorums_of=self._quorums_of)
