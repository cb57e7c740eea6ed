"""Invariant checker for PigPaxos: the MultiPaxos invariants, applied to relayed messages."""

from __future__ import annotations

from msgspec.structs import replace

from replica.consensus.interface import ReplicaId, Send
from replica.consensus.pigpaxos.messages import Relay, Vote
from replica.simulation.invariants.multipaxos import MultiPaxosChecker


class PigPaxosChecker(MultiPaxosChecker):
    """Applies the MultiPaxos invariants to messages that travel through relays."""

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        """Unwrap a relay request or a vote. Aggregated votes are skipped, since other replicas cast them."""
        message = send.message
        if isinstance(message, Relay):
            send = replace(send, message=message.message)
        elif isinstance(message, Vote):
            send = replace(send, message=message.accepted)
        super().sent(replica, send, epoch)
