"""The MultiPaxos acceptor in phase 2: votes on the leader's proposals, and handles its commits and heartbeats."""

from __future__ import annotations

from replica.consensus.interface import ReplicaId, Ticket

from .catchup import CatchUpService
from .leadership import Leadership
from .log import Log
from .messages import Accept, Accepted, Commit, Heartbeat, HeartbeatAck
from .state import PaxosState


class Acceptor:
    """Phase 2 and heartbeats from the follower's side."""

    def __init__(self, state: PaxosState, log: Log, leadership: Leadership, catchups: CatchUpService) -> None:
        self._state = state
        self._log = log
        self._leadership = leadership
        self._catchups = catchups

    def on_accept(self, sender: ReplicaId, message: Accept) -> None:
        """Handle phase 2a: vote, and reply once the votes are durable. Duplicates are answered again.

        A replica that has not been admitted does not vote; it learns decisions through catch-up.
        """
        if not self._leadership.follow(message.ballot, sender):
            return
        if self._state.voting:
            after = self._vote(message)
            self._state.send(sender, Accepted(message.ballot, message.first, len(message.values)), after)
        self._log.commit(message.ballot, message.commit)

    def _vote(self, message: Accept) -> Ticket:
        """Record the votes and return the ticket of *this* write, not of an earlier one to the same slots."""
        for slot, value in enumerate(message.values, message.first):
            self._log.accept(slot, message.ballot, value)
        return self._state.vote_ticket

    def on_commit(self, sender: ReplicaId, message: Commit) -> None:
        """Advance the commit index."""
        if self._leadership.follow(message.ballot, sender):
            self._log.commit(message.ballot, message.commit)

    def on_heartbeat(self, sender: ReplicaId, message: Heartbeat) -> None:
        """Acknowledge the heartbeat, and request any decided slots that are still missing."""
        if not self._leadership.follow(message.ballot, sender):
            return
        state, log = self._state, self._log
        log.commit(message.ballot, message.commit)
        log.advance_decided()
        if state.voting:
            state.send(sender, HeartbeatAck(message.ballot, message.round, log.decided))
        self._catchups.request(sender)
        log.record_progress_when_quiet()
