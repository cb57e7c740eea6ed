"""Election mechanisms shared by MultiPaxos and Raft: randomized timeout, PreVote and leadership transfer."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import ReplicaId
from replica.consensus.options import LogOptions
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

ELECTION_TIMER: Final = "election"
HEARTBEAT_TIMER: Final = "heartbeat"
RETRY_TIMER: Final = "retry"


class ElectionTimer:
    """A voter's randomized election timeout."""

    def __init__(self, state: StepState, options: LogOptions) -> None:
        self._state = state
        self._options = options
        self._timeout = 0.0
        self.heard_at = 0.0
        """The time of the last leader contact. A replica's start and a vote for a candidate count as contact."""
        self.abstains_until = 0.0
        """A leader that has transferred its leadership does not campaign before this time."""

    @property
    def heard_recently(self) -> bool:
        """True within the minimum election timeout of the last leader contact."""
        return self._state.now < self.heard_at + self._options.election_timeout_min_s

    def reset(self) -> None:
        """Draw a new timeout and start it."""
        state, options = self._state, self._options
        if state.voting:
            self._timeout = state.randomness.uniform(options.election_timeout_min_s, options.election_timeout_max_s)
            state.timer(ELECTION_TIMER, state.now + self._timeout)

    def postpone(self, not_before: float = 0.0) -> bool:
        """Set the expired timer again, and return True, if a follower has reason to keep waiting."""
        due = max(self.heard_at + self._timeout, self.abstains_until, not_before)
        if self._state.now < due:
            self._state.timer(ELECTION_TIMER, due)
        return self._state.now < due

    def on_elected(self) -> None:
        """Replace the candidate's timers with an immediate heartbeat."""
        self._state.timer(RETRY_TIMER, None)
        self._state.timer(ELECTION_TIMER, None)
        self._state.timer(HEARTBEAT_TIMER, self._state.now)


class PreVoteTally:
    """The grants of the current PreVote round, which is identified by incarnation and `number`."""

    def __init__(self, state: StepState, quorums: Quorums) -> None:
        self._state = state
        self._quorums = quorums
        self._granted: set[ReplicaId] = set()
        self.number = 0

    def begin(self) -> bool:
        """Start a round. Return True if this replica alone is a quorum."""
        self.number += 1
        self._granted = set()
        return self.grant(self._state.replica, self._state.incarnation, self.number)

    def grant(self, sender: ReplicaId, incarnation: int, number: int) -> bool:
        """Count a grant. Return True if it is for the current round, and that has a quorum."""
        if (incarnation, number) != (self._state.incarnation, self.number):
            return False
        self._granted.add(sender)
        return self._quorums.pre_vote(self._granted)


class LeadershipTransfer:
    """A pending transfer to `successor` (None if no follower is in contact), with a deadline for draining."""

    def __init__(self, state: StepState, options: LogOptions, successor: ReplicaId | None) -> None:
        self._state = state
        self._timeout = options.election_timeout_max_s
        self._deadline = state.now + self._timeout
        self.successor = successor

    def complete(self, timer: ElectionTimer, *, drained: bool) -> bool:
        """Return True if the leader should step down now. It then abstains from the next election."""
        if not drained and self._state.now < self._deadline:
            return False
        timer.abstains_until = self._state.now + 2 * self._timeout
        return True
