"""MultiPaxos role transitions: following a ballot and stepping down."""

from __future__ import annotations

from replica.consensus.ballots import Ballot
from replica.consensus.interface import Reason, ReplicaId
from replica.consensus.leader.elections import HEARTBEAT_TIMER, RETRY_TIMER, ElectionTimer
from replica.consensus.leader.reporting import ElectionReporter
from replica.consensus.notices import StepDownCause

from .messages import Nack
from .reads import Reads
from .replication import Replication
from .state import PaxosState, Role


class Leadership:
    """The role transitions that any component may trigger."""

    def __init__(self, state: PaxosState, replication: Replication, reads: Reads) -> None:
        self._state = state
        self._replication = replication
        self._reads = reads
        self.timer = ElectionTimer(state, state.options)
        self.reporter = ElectionReporter(state, self.timer)
        self.round_seen = 0
        """The highest round of any ballot seen. This replica's next ballot exceeds it."""
        self._followed = state.no_ballot
        """The highest ballot followed, voter or not."""

    def see(self, ballot: Ballot) -> None:
        """Record that `ballot` exists."""
        self.round_seen = max(self.round_seen, ballot.round)

    def step_down(self, leader: ReplicaId | None, cause: StepDownCause = StepDownCause.HIGHER_BALLOT) -> None:
        """Become a follower, of `leader` if known. `cause` is reported if this replica leads."""
        state = self._state
        if state.leads:
            self.reporter.on_step_down(cause, leader, state.ballot)
            self._replication.abandon(leader)
            self._reads.rounds.refuse(Reason.NOT_LEADER, leader)
            state.timer(HEARTBEAT_TIMER, None)
        state.timer(RETRY_TIMER, None)
        state.role = Role.FOLLOWER
        state.ballot = state.no_ballot
        state.leader = leader
        self.timer.reset()

    def follow(self, ballot: Ballot, sender: ReplicaId) -> bool:
        """Follow the leader of `ballot`. Return False if it is stale, with a Nack if a higher one was promised."""
        state = self._state
        assert ballot.replica == sender, f"replica {sender} speaks for ballot {ballot}"
        if ballot < state.promised:
            state.send(sender, Nack(ballot, state.promised))
            return False
        if ballot < self._followed:
            return False
        self._followed = ballot
        self.see(ballot)
        if state.voting and ballot > state.promised:
            state.promise(ballot)
        if state.role is not Role.FOLLOWER:
            self.step_down(sender)
        state.leader = sender
        self.reporter.former_leader = sender
        self.timer.heard_at, self.timer.heard_from = state.now, sender
        return True
