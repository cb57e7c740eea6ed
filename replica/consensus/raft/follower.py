"""The Raft follower: handles the leader's AppendEntries, commit notifications and heartbeats."""

from __future__ import annotations

from replica.consensus.interface import ReplicaId
from replica.consensus.slots.snapshot_requests import SnapshotRequester

from .leadership import Leadership
from .leases import LeaseGrants
from .log import Log
from .messages import Append, Appended, Commit, Heartbeat, HeartbeatAck, Mismatch, Resume, SnapshotHint
from .state import RaftState


class Follower:
    """Replication and heartbeats from the follower's side."""

    def __init__(
        self,
        state: RaftState,
        log: Log,
        leadership: Leadership,
        grants: LeaseGrants,
        snapshot_requests: SnapshotRequester,
    ) -> None:
        self._state = state
        self._log = log
        self._leadership = leadership
        self._grants = grants
        self._snapshot_requests = snapshot_requests

    def on_append(self, sender: ReplicaId, message: Append) -> None:
        """Handle AppendEntries. Duplicates are acknowledged too.

        The reply waits for all writes so far: a repeated entry may have been removed and rewritten while an earlier
        write of it was in flight.
        """
        leadership = self._leadership
        if not leadership.follow(message.term, sender):
            return
        state, log, prev = self._state, self._log, message.prev_index
        if prev > log.decided and not self._matches(prev, message.prev_term):
            state.send(sender, self._mismatch(prev), state.term_ticket)
            return
        index = log.follow(prev, message.entries)
        leadership.matched = max(leadership.matched, index)
        state.send(sender, Appended(message.term, index, state.voting), state.vote_ticket)
        self._commit(message.commit)

    def _matches(self, index: int, term: int) -> bool:
        return self._log.matches(index, term)

    def _mismatch(self, prev: int) -> Mismatch:
        term, log = self._state.term, self._log
        if prev > log.last:
            return Mismatch(term, prev, log.last)
        conflict = log.terms.at(prev)
        return Mismatch(term, prev, log.last, conflict, max(log.terms.first_of(prev), log.decided + 1))

    def _commit(self, to: int) -> None:
        self._log.commit(min(to, self._leadership.matched))

    def on_commit(self, sender: ReplicaId, message: Commit) -> None:
        """Advance the commit index."""
        if self._leadership.follow(message.term, sender):
            self._commit(message.commit)

    def on_heartbeat(self, sender: ReplicaId, message: Heartbeat) -> None:
        """Acknowledge the heartbeat, granting a lease if it asks for one."""
        if not self._leadership.follow(message.term, sender):
            return
        state = self._state
        self._commit(message.commit)
        if state.voting:
            if message.lease:
                self._grants.grant(message.term)
            state.send(sender, HeartbeatAck(message.term, message.round), state.term_ticket)
        self._log.record_progress_when_quiet()

    def on_snapshot_hint(self, sender: ReplicaId, message: SnapshotHint) -> None:
        """Request a snapshot, because the leader has discarded the missing entries."""
        if not self._leadership.follow(message.term, sender):
            return
        if self._log.decided >= message.floor:
            self.resume()
        elif not self._snapshot_requests.is_pending(self._log.decided):
            self._snapshot_requests.request(sender, message.floor)

    def resume(self) -> None:
        """Report the end of the local log to the leader."""
        state = self._state
        if state.leader is not None and not state.leads:
            state.send(state.leader, Resume(state.term, self._log.last), state.term_ticket)
