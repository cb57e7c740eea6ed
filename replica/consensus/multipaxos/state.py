"""State shared by the components of a MultiPaxos replica: role, ballot and promise."""

from __future__ import annotations

from enum import StrEnum

from replica.consensus.ballots import Ballot, no_ballot
from replica.consensus.interface import Context, Put, ReplicaId, Ticket
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

from .messages import ACCEPTOR_TABLE, PROMISE_KEY, Promise
from .options import MultiPaxosOptions


class Role(StrEnum):
    """The proposer state of a replica. In every state, an admitted replica is also acceptor and learner."""

    FOLLOWER = "follower"
    PRE_VOTING = "pre-voting"
    """Has lost contact with the leader and is running a PreVote."""
    PREPARING = "preparing"
    """Is running phase 1."""
    RECOVERING = "recovering"
    """Has a phase-1 quorum and is fetching its decided prefix."""
    LEADING = "leading"


class PaxosState(StepState):
    """The step state of a MultiPaxos replica, with its role, ballot and promise."""

    def __init__(self, context: Context, options: MultiPaxosOptions, quorums: Quorums) -> None:
        super().__init__(context)
        self.options = options
        self.quorums = quorums
        self.role = Role.FOLLOWER
        self.no_ballot = no_ballot(self.epoch)
        self.ballot = self.no_ballot
        """The ballot of this replica's campaign or leadership; `no_ballot` while there is none."""
        self.promised = self.no_ballot
        """The highest ballot promised, durable or about to be."""
        self.leader: ReplicaId | None = None
        """The presumed leader, possibly this replica."""

    @property
    def leads(self) -> bool:
        """True if this replica has a phase-1 quorum at its ballot."""
        return self.role is Role.LEADING or self.role is Role.RECOVERING

    @property
    def vote_ticket(self) -> Ticket:
        """The ticket that must be durable before a vote or promise is sent."""
        return self.written

    def promise(self, ballot: Ballot) -> None:
        """Promise `ballot`, which must exceed the current promise. Durable at `written`."""
        assert self.voting, "a replica that has not been admitted must not promise"
        assert ballot > self.promised, f"cannot promise {ballot} after {self.promised}"
        assert ballot.epoch == self.epoch, f"ballot {ballot} is not of epoch {self.epoch}"
        self.promised = ballot
        self.writes.append(Put(ACCEPTOR_TABLE, PROMISE_KEY, Promise(ballot)))
