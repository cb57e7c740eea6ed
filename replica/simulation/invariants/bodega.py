"""Invariant checker for Bodega: the MultiPaxos invariants, the leases, and the index of fallback reads."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeGuard

from replica.consensus.bodega.messages import VoteNotice
from replica.consensus.bodega.protocol import Bodega
from replica.consensus.interface import Message, ReplicaId
from replica.consensus.multipaxos.messages import Accepted
from replica.simulation.invariants.base import ProtocolView
from replica.simulation.invariants.coverage import mark_checked, tracked
from replica.simulation.invariants.multipaxos import MultiPaxosChecker
from replica.simulation.invariants.n2paxos import READ_INDEX_CHECK, N2PaxosChecker
from replica.simulation.violation import Violation

LEASES_CHECK = "a lease ends first at its holder"


def _has_leases(protocol: object) -> TypeGuard[Bodega]:
    """Return True for Bodega, and for a copy that has kept the attributes that the checker reads."""
    holder, grantor = getattr(protocol, "holder", None), getattr(protocol, "grantor", None)
    return hasattr(holder, "grantors") and hasattr(holder, "ballot") and hasattr(grantor, "honours")


@tracked("bodega", without_messages=(LEASES_CHECK,))
class BodegaChecker(N2PaxosChecker):
    """Checks that a read index covers the slots that followers could decide from notices when it was requested."""

    checks = (*MultiPaxosChecker.checks, LEASES_CHECK, READ_INDEX_CHECK)

    def vote_in(self, message: Message) -> Accepted | None:
        return message.vote if isinstance(message, VoteNotice) else None

    def inspect_leases(self, views: Mapping[ReplicaId, ProtocolView]) -> None:
        """Check that each valid lease is known to its grantor, unless that has lost its disk or left the epoch."""
        replicas = {replica: view.protocol for replica, view in views.items() if _has_leases(view.protocol)}
        for replica, protocol in replicas.items():
            for grantor in protocol.holder.grantors(views[replica].now):
                peer, ballot = replicas.get(grantor), protocol.holder.ballot
                if peer is None:
                    continue
                mark_checked(self, LEASES_CHECK)
                if peer.grantor.honours(replica):
                    continue
                if peer.holder.ballot.epoch == ballot.epoch and peer.holder.ballot >= ballot:
                    raise Violation(LEASES_CHECK, f"r{replica} holds a lease on {ballot} that r{grantor} has forgotten")
