"""Invariant checkers for WPaxos and M2Paxos."""

from __future__ import annotations

from collections.abc import Mapping
from collections.abc import Set as AbstractSet

from replica.consensus.ballots import Ballot
from replica.consensus.interface import Command, Configuration, ReplicaId, Send
from replica.consensus.m2paxos import PROTOCOL as M2PAXOS
from replica.consensus.m2paxos import quorums_of as majorities_of
from replica.consensus.quorums import Quorums
from replica.consensus.wpaxos.messages import Accept, Accepted, Prepare, Promised
from replica.simulation.invariants.base import InvariantChecker, Ledger, check_durable, declared_quorums, known_options
from replica.simulation.invariants.coverage import coverage_of, mark_checked, recognize, tracked
from replica.simulation.violation import Violation


@tracked("wpaxos")
class WPaxosChecker(InvariantChecker):
    """Checks per object that a ballot proposes one value per position, promises are kept, and decisions are durable on
    a phase-2 quorum.
    """

    checks = ("one value per slot and ballot", "promises are kept", "decided implies durable")

    def __init__(self) -> None:
        self._quorums: dict[int, Quorums] = {}
        self._proposed: dict[tuple[str, Ballot, int], bytes] = {}
        self._promised: dict[tuple[ReplicaId, str], Ballot] = {}

    def _quorums_of(self, configuration: Configuration) -> Quorums:
        quorums = self._quorums.get(configuration.epoch)
        if quorums is None:
            quorums = declared_quorums(self, configuration)
            self._quorums[configuration.epoch] = quorums
        return quorums

    def suffices(self, configuration: Configuration, replicas: AbstractSet[ReplicaId]) -> bool:
        if not coverage_of(self).knows_quorums:
            return super().suffices(configuration, replicas)
        quorums = self._quorums_of(configuration)
        return quorums.phase1(replicas) and quorums.phase2(replicas)

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        message = recognize(self, send.message)
        if isinstance(message, Accept):
            for each in message.proposals:
                mark_checked(self, "one value per slot and ballot")
                if each.ballot.replica != replica:
                    raise Violation(
                        "one value per slot and ballot", f"r{replica} proposes at ballot {each.ballot}, not its own"
                    )
                known = self._proposed.setdefault((each.name, each.ballot, each.position), each.value)
                if known != each.value:
                    raise Violation(
                        "one value per slot and ballot",
                        f"r{replica} proposes two values at {each.name}:{each.position} at {each.ballot}",
                    )
        elif isinstance(message, Prepare):
            for claim in message.claims:
                self._promise(replica, claim.name, claim.ballot)
        elif isinstance(message, Promised):
            for promise in message.promises:
                self._promise(replica, promise.name, promise.ballot)
        elif isinstance(message, Accepted):
            for vote in message.votes:
                if (replica, vote.name) in self._promised:
                    mark_checked(self, "promises are kept")
                promised = self._promised.get((replica, vote.name), vote.ballot)
                if vote.ballot < promised:
                    raise Violation(
                        "promises are kept",
                        f"r{replica} votes for {vote.name!r} at ballot {vote.ballot} after it had promised {promised}",
                    )

    def _promise(self, replica: ReplicaId, name: str, ballot: Ballot) -> None:
        known = self._promised.get((replica, name), ballot)
        self._promised[replica, name] = max(known, ballot)

    def decided_in(
        self,
        name: str,
        position: int,
        commands: tuple[Command, ...],
        configuration: Configuration,
        ledgers: Mapping[ReplicaId, Ledger],
    ) -> None:
        check_durable(self, position, commands, configuration, ledgers, quorums_of=self._quorums_of)


class M2PaxosChecker(WPaxosChecker):
    """Checks the same invariants with majority quorums."""

    def _quorums_of(self, configuration: Configuration) -> Quorums:
        return majorities_of(configuration, known_options(M2PAXOS, configuration))
