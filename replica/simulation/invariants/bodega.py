"""Invariant checker for Bodega: the MultiPaxos invariants, the leases, and the index of fallback reads."""

from __future__ import annotations

from collections.abc import Mapping

from replica.consensus.ballots import Ballot
from replica.consensus.bodega.messages import VoteNotice
from replica.consensus.bodega.protocol import Bodega
from replica.consensus.interface import ReplicaId, Send
from replica.consensus.multipaxos.messages import ReadIndex, ReadIndexReply
from replica.simulation.invariants.base import ProtocolView
from replica.simulation.invariants.multipaxos import MultiPaxosChecker
from replica.simulation.violation import Violation

LEASES_CHECK = "a lease ends first at its holder"
READ_INDEX_CHECK = "a read index covers what followers can learn"


class BodegaChecker(MultiPaxosChecker):
    """Checks that a read index covers the slots that followers could decide from notices when it was requested."""

    checks = (*MultiPaxosChecker.checks, LEASES_CHECK, READ_INDEX_CHECK)

    def __init__(self) -> None:
        super().__init__()
        self._learnable: dict[Ballot, int] = {}
        """The highest slot in the notices of each ballot's leader."""
        self._required: dict[tuple[ReplicaId, Ballot, int, int], int] = {}
        """The lowest valid index, by follower, ballot, incarnation and request number."""

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        message = send.message
        if isinstance(message, VoteNotice) and (vote := message.vote).ballot.replica == replica:
            self._learnable[vote.ballot] = max(self._learnable.get(vote.ballot, 0), vote.first + vote.count - 1)
        elif isinstance(message, ReadIndex):
            request = (replica, message.ballot, message.incarnation, message.number)
            self._required.setdefault(request, self._learnable.get(message.ballot, 0))
        elif isinstance(message, ReadIndexReply):
            required = self._required.get((send.to[0], message.ballot, message.incarnation, message.number), 0)
            if message.index < required:
                raise Violation(
                    READ_INDEX_CHECK, f"r{replica} names index {message.index}, but followers can learn slot {required}"
                )
        super().sent(replica, send, epoch)

    def inspect_leases(self, views: Mapping[ReplicaId, ProtocolView]) -> None:
        """Check that each valid lease is known to its grantor, unless that has lost its disk or left the epoch."""
        replicas = {replica: view.protocol for replica, view in views.items() if isinstance(view.protocol, Bodega)}
        for replica, protocol in replicas.items():
            for grantor in protocol.holder.grantors(views[replica].now):
                peer, ballot = replicas.get(grantor), protocol.holder.ballot
                if peer is None or peer.grantor.honours(replica):
                    continue
                if peer.holder.ballot.epoch == ballot.epoch and peer.holder.ballot >= ballot:
                    raise Violation(LEASES_CHECK, f"r{replica} holds a lease on {ballot} that r{grantor} has forgotten")
