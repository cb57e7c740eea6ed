"""Invariant checker for N²Paxos: the MultiPaxos invariants, and the read index where followers count votes."""

from __future__ import annotations

from replica.consensus.ballots import Ballot
from replica.consensus.interface import Message, ReplicaId, Send
from replica.consensus.multipaxos.messages import Accepted, ReadIndex, ReadIndexReply
from replica.simulation.invariants.coverage import coverage_of, mark_checked, recognize, tracked
from replica.simulation.invariants.multipaxos import MultiPaxosChecker
from replica.simulation.violation import Violation

READ_INDEX_CHECK = "a read index covers what followers can learn"


@tracked("n2paxos")
class N2PaxosChecker(MultiPaxosChecker):
    """Checks that a read index covers the slots that followers could decide from votes when it was requested."""

    checks: tuple[str, ...] = (*MultiPaxosChecker.checks, READ_INDEX_CHECK)

    def __init__(self) -> None:
        super().__init__()
        self._learnable: dict[Ballot, int] = {}
        """The highest slot in the votes of each ballot's leader."""
        self._required: dict[tuple[ReplicaId, Ballot, int, int], int] = {}
        """The lowest valid index, by follower, ballot, incarnation and request number."""

    def sent(self, replica: ReplicaId, send: Send, epoch: int) -> None:
        message = recognize(self, send.message)
        vote = self.vote_in(message)
        if vote is not None and vote.ballot.replica == replica:
            self._learnable[vote.ballot] = max(self._learnable.get(vote.ballot, 0), vote.first + vote.count - 1)
        elif isinstance(message, ReadIndex) and not coverage_of(self).unrecognized:  # it may repeat a hidden request
            request = (replica, message.ballot, message.incarnation, message.number)
            self._required.setdefault(request, self._learnable.get(message.ballot, 0))
        elif isinstance(message, ReadIndexReply):
            required = self._required.get((send.to[0], message.ballot, message.incarnation, message.number), 0)
            if required:
                mark_checked(self, READ_INDEX_CHECK)
            if message.index < required:
                raise Violation(
                    READ_INDEX_CHECK, f"r{replica} names index {message.index}, but followers can learn slot {required}"
                )
        super().sent(replica, send, epoch)

    def vote_in(self, message: Message) -> Accepted | None:
        """Return the vote that a follower would count on receiving `message`, if any."""
        return message if isinstance(message, Accepted) else None
