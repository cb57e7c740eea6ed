"""Raft role transitions: adopting a term, following its leader and stepping down."""

from __future__ import annotations

from replica.consensus.interface import Reason, ReplicaId
from replica.consensus.leader.elections import HEARTBEAT_TIMER, RETRY_TIMER, ElectionTimer
from replica.consensus.leader.reporting import ElectionReporter
from replica.consensus.notices import StepDownCause

from .log import Log
from .messages import StaleTerm
from .reads import Reads
from .replication import Replication
from .state import RaftState, Role


class Leadership:
    """The role transitions that any component may trigger."""

    def __init__(self, state: RaftState, log: Log, replication: Replication, reads: Reads) -> None:
        self._state = state
        self._log = log
        self._replication = replication
        self._reads = reads
        self.timer = ElectionTimer(state, state.options)
        self.reporter = ElectionReporter(state, self.timer)
        self.term_seen = 0
        """The highest term seen, adopted or not. The next campaign exceeds it."""
        self.matched = 0
        """The last index known to match the log of the leader of term `_followed`."""
        self._followed = 0

    def see(self, term: int) -> None:
        """Record that `term` exists."""
        self.term_seen = max(self.term_seen, term)

    def step_down(self, leader: ReplicaId | None, cause: StepDownCause = StepDownCause.HIGHER_BALLOT) -> None:
        """Become a follower, of `leader` if known. `cause` is reported if this replica leads."""
        state = self._state
        if state.leads:
            self.reporter.on_step_down(cause, leader, state.ballot_name)
            self._replication.abandon(leader)
            self._reads.abandon(Reason.NOT_LEADER, leader)
            state.timer(HEARTBEAT_TIMER, None)
        state.timer(RETRY_TIMER, None)
        state.role = Role.FOLLOWER
        state.leader = leader
        self.timer.reset()

    def enter(self, term: int) -> None:
        """Adopt `term` as a follower, if it is later than the current one."""
        self.see(term)
        if term > self._state.term:
            self.step_down(None)
            self._state.adopt(term)

    def follow(self, term: int, sender: ReplicaId) -> bool:
        """Follow the leader of `term`. If that term is stale, reply `StaleTerm` and return False."""
        state = self._state
        if term < state.term:
            state.send(sender, StaleTerm(state.term), state.term_ticket)
            return False
        self.enter(term)
        assert not state.leads, f"replica {sender} leads in term {term}, in which this replica leads"
        if self._followed != term:
            self._followed = term
            # The leader of this term has every committed entry.
            self.matched = self._log.decided
        if state.role is not Role.FOLLOWER:
            self.step_down(sender)
        state.leader = sender
        self.reporter.former_leader = sender
        self.timer.heard_at, self.timer.heard_from = state.now, sender
        return True
