"""State shared by the components of a Raft replica: role, current term and vote."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

from replica.consensus.interface import NO_TICKET, Context, Put, ReplicaId, Ticket
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

from .messages import TERM_KEY, TERM_TABLE, CurrentTerm
from .options import RaftOptions

NO_VOTE: Final = 0


class Role(StrEnum):
    """The role of a Raft replica."""

    FOLLOWER = "follower"
    PRE_VOTING = "pre-voting"
    """Has lost contact with the leader and is running a PreVote."""
    CAMPAIGNING = "campaigning"
    LEADING = "leading"


class RaftState(StepState):
    """The step state of a Raft replica, with its role, term and vote."""

    def __init__(self, context: Context, options: RaftOptions, quorums: Quorums) -> None:
        super().__init__(context)
        self.options = options
        self.quorums = quorums
        self.role = Role.FOLLOWER
        self.term = 0
        """The latest term that this replica has seen, durable or about to be."""
        self.voted_for: ReplicaId = NO_VOTE
        self.term_ticket: Ticket = NO_TICKET
        """The ticket of the current term and vote. Messages that reveal them wait for it."""
        self.leader: ReplicaId | None = None
        """The presumed leader, possibly this replica."""

    @property
    def ballot_name(self) -> str:
        """The epoch and the term, as the status and the log show them."""
        return f"{self.epoch}.{self.term}"

    @property
    def leads(self) -> bool:
        """True if this replica is the leader of its term."""
        return self.role is Role.LEADING

    @property
    def vote_ticket(self) -> Ticket:
        """The ticket that must be durable before a vote or an acknowledgement is sent."""
        return self.written

    def adopt(self, term: int, *, vote: ReplicaId = NO_VOTE) -> None:
        """Move to the later `term`, optionally with a vote."""
        assert term > self.term, f"cannot go from term {self.term} to {term}"
        self.term, self.voted_for = term, vote
        self._write()

    def vote(self, candidate: ReplicaId) -> None:
        """Vote in the current term."""
        assert self.voted_for == NO_VOTE, f"a second vote in term {self.term}: {self.voted_for}, then {candidate}"
        self.voted_for = candidate
        self._write()

    def _write(self) -> None:
        assert self.voting or self.voted_for == NO_VOTE, "a replica that has not been admitted must not vote"
        self.writes.append(Put(TERM_TABLE, TERM_KEY, CurrentTerm(self.term, self.voted_for)))
        self.term_ticket = self.written
