"""Invariant checker for PigPaxos: the MultiPaxos invariants, applied to relayed messages."""

from __future__ import annotations

from msgspec.structs import replace

from replica.consensus.interface import ReplicaId, Send
from replica.consensus.multipaxos.messages import Accepted
from replica.consensus.pigpaxos.messages import Relay, Vote, Votes
from replica.simulation.invariants.coverage import coverage_of, mark_checked, recognize, tracked
from replica.simulation.invariants.multipaxos import MultiPaxosChecker
from replica.simulation.violation import Violation


@tracked("pigpaxos")
class PigPaxosChecker(MultiPaxosChecker):
    """Applies the MultiPaxos invariants to messages that travel through relays."""

    checks = (*MultiPaxosChecker.checks, "relayed votes were cast")

    def __init__(self) -> None:
        super().__init__()
        self._cast: set[tuple[ReplicaId, Accepted]] = set()

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        """Unwrap a relay request or a vote, and check that a relay reports only votes that its group has cast."""
        message = recognize(self, send.message)
        if isinstance(message, Relay):
            send = replace(send, message=message.message)
        elif isinstance(message, Vote):
            send = replace(send, message=message.accepted)
            self._cast.add((replica, message.accepted))
        elif isinstance(message, Votes) and not coverage_of(self).unrecognized:  # a hidden message may be a vote
            for voter in message.voters:
                if voter == replica:
                    continue
                mark_checked(self, "relayed votes were cast")
                if (voter, message.accepted) not in self._cast:
                    raise Violation("relayed votes were cast", f"r{replica} invents r{voter}'s {message.accepted}")
        super().sent(replica, send, epoch)

    def unheard(self, replica: ReplicaId, send: Send) -> None:
        """Record the vote anyway: a relay may not have noticed the rollback yet."""
        if isinstance(message := recognize(self, send.message), Vote):
            self._cast.add((replica, message.accepted))
