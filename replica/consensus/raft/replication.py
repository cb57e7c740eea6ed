"""Raft log replication at the leader: appending, follower progress, the commit rule and retransmission.

A leader starts its term with a no-op, then appends client commands from its `Pipeline`.

Followers that are up to date receive new entries at once, in one shared message. A lagging follower is sent a few
chunks at a time, from memory or disk. A follower whose log may diverge is *probed* with one append at a time, backing
up as its replies indicate, until one matches.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from replica.consensus.interface import Command, Reason, Reject, ReplicaId, Send, Ticket
from replica.consensus.leader.pipeline import CommitNotifier, Pipeline
from replica.consensus.slots.values import NOOP

from .log import Log
from .messages import Append, Appended, Commit, LogEntry, Mismatch, Resume, SnapshotHint
from .state import RaftState

CHUNKS_MAX: Final = 4
"""Maximum appends in flight to a lagging follower."""


class Progress:
    """The leader's replication state for one follower, which is in one of two modes.

    While *probing*, the leader does not know where the logs agree. It repeats one append at `next`, and moves that back
    after each mismatch. A follower that needs a snapshot waits in this mode too. The first accepted append starts
    *replicating*: `next` then advances with each send, without waiting for replies. A mismatch or a snapshot starts
    probing again, and a retransmission moves `next` back to ``match + 1``.

    Invariants: `match` never falls and never exceeds the leader's last index. While replicating,
    ``match < next <= last + 1``, and the entries between the two are in flight or lost. Only `match` and `voting`
    decide a commit, so a wrong `next` costs time but not safety.
    """

    __slots__ = ("match", "next", "probing", "voting", "moved_at", "sent_at", "chunks")

    def __init__(self, next_index: int, now: float) -> None:
        self.match = 0
        """matchIndex: the last index known to be durable and matching."""
        self.next = next_index
        """nextIndex: the next index to send or, while probing, the one being sent."""
        self.probing = True
        self.voting = True
        """Whether `match` counts towards a quorum, as the follower's latest reply says."""
        self.moved_at = now
        """The time of the last progress or retransmission."""
        self.sent_at = now
        """The time of the last append. Its reply also reveals the loss of any earlier one."""
        self.chunks: deque[int] = deque()
        """The last index of each unacknowledged chunk, ascending. There are at most `CHUNKS_MAX`."""


class Replication:
    """The leader's appends. At other replicas it is empty, except for local writes still in flight."""

    def __init__(self, state: RaftState, log: Log) -> None:
        self._state = state
        self._log = log
        self.pipeline = Pipeline(state, state.options)
        self.commits = CommitNotifier(state, state.options, log, lambda index: Commit(state.term, index))
        self.followers: dict[ReplicaId, Progress] = {}
        self.opening = 0
        """The index of the no-op that started this leader's term."""
        self._unsynced: deque[tuple[Ticket, int, int]] = deque()
        """(ticket, term, last index) of the local appends that are not durable yet."""
        self._own_match = 0
        """The last durable index among the local appends of this term."""
        self._unsent_first = 0
        self._unsent: list[LogEntry] = []
        self._unsent_bytes = 0

    @property
    def active(self) -> bool:
        """True if this replica may append."""
        return self._state.leads

    @property
    def sealed_at(self) -> int | None:
        """The index of a seal in the log. No command is appended after it."""
        return self._log.seal

    @property
    def sealing(self) -> bool:
        """True if a seal has been requested or appended."""
        return self.pipeline.seal_request is not None or self._log.seal is not None

    @property
    def idle(self) -> bool:
        """True if nothing is queued or uncommitted."""
        return self.pipeline.idle and self._log.decided >= self.opening

    def is_caught_up(self, replica: ReplicaId) -> bool:
        """Return True if that follower has the whole log."""
        follower = self.followers.get(replica)
        return follower is not None and follower.match == self._log.last

    # ---------------------------------------------------------------------------------------------------- leadership

    def begin(self) -> None:
        """Start leading: append the term's no-op and probe every follower."""
        state, log = self._state, self._log
        assert state.leads
        self.opening = log.append(state.term, NOOP)
        self.followers = {replica: Progress(self.opening, state.now) for replica in state.others}
        self._own_match = 0
        self.pipeline.inherit(
            (index, entry.value) for index, entry in log.window.entries.items() if index > log.decided
        )
        self.pipeline.add(self.opening, len(NOOP))
        self.commits.sent = log.decided
        for replica in state.others:
            self._send_chunk(replica, self.followers[replica])
        self._track_own_write()

    def abandon(self, hint: ReplicaId | None) -> None:
        """Stop leading: reject uncommitted entries as indefinite, and queued commands as definite."""
        state, log = self._state, self._log
        rejections = state.effects.rejections
        for index, _ in self.pipeline.in_flight:
            entry = log.window.entries.get(index)
            if entry is not None and index > log.decided and entry.commands:
                rejections.extend(Reject(command, Reason.LOST, False, hint) for command in entry.commands)
        self.pipeline.abandon(hint, seal_proposed=log.seal is not None)
        self.commits.cancel()
        self._own_match = 0
        self.followers = {}
        self.opening = 0
        self._unsent = []
        self._unsent_bytes = 0

    # ------------------------------------------------------------------------------------------------------ appending

    def end_step(self) -> None:
        """Append as much as the window allows, feed lagging followers, and schedule the commit announcement."""
        state, log = self._state, self._log
        if not state.leads:
            return
        self.pipeline.retire(log.decided)
        if log.seal is not None:
            self.pipeline.queue.refuse(Reason.SEALED, None)
        elif self.pipeline.queue or self.pipeline.seal_request:
            for value, commands in self.pipeline.take(self._has_capacity):
                self._append(value, commands)
        if self._unsent:
            self._flush()
            self._track_own_write()
        for replica, follower in self.followers.items():
            self._feed(replica, follower)
        self.commits.schedule()

    def _has_capacity(self) -> bool:
        return (
            len(self.pipeline.in_flight) < self._state.options.window_slots
            and self.pipeline.in_flight_bytes < self._state.options.window_bytes_max
            and self._log.has_capacity
        )

    def _append(self, value: bytes, commands: tuple[Command, ...] | None) -> None:
        state, log = self._state, self._log
        assert log.seal is None, "an append after the seal"
        if self._unsent and (self._unsent_bytes + len(value) > state.options.chunk_bytes_max or not state.batching):
            self._flush()
        index = log.append(state.term, value, commands)
        self.pipeline.add(index, len(value))
        if not self._unsent:
            self._unsent_first = index
        self._unsent.append(LogEntry(state.term, value))
        self._unsent_bytes += len(value)

    def _flush(self) -> None:
        """Send the unsent entries to all up-to-date followers, without waiting for the local write."""
        state, log, first = self._state, self._log, self._unsent_first
        last = first + len(self._unsent) - 1
        ahead_max = 2 * state.options.window_slots
        to = []
        for replica, follower in self.followers.items():
            if not follower.probing and follower.next == first and last - follower.match <= ahead_max:
                follower.next, follower.sent_at = last + 1, state.now
                to.append(replica)
        if to:
            message = Append(state.term, first - 1, log.terms.at(first - 1), tuple(self._unsent), log.decided)
            state.effects.sends.append(Send(tuple(to), message))
            if len(to) == len(self.followers):
                self.commits.sent = max(self.commits.sent, log.decided)
        self._unsent = []
        self._unsent_bytes = 0

    def _track_own_write(self) -> None:
        state, log = self._state, self._log
        if state.voting:
            self._unsynced.append((state.written, state.term, log.last))

    # ----------------------------------------------------------------------------------------------------- commitment

    def on_persisted(self, ticket: Ticket) -> None:
        """Count the local appends up to `ticket`, but only in their own term, in which the log only grows."""
        state, own = self._state, self._unsynced
        while own and own[0][0] <= ticket:
            _, term, last = own.popleft()
            if state.leads and term == state.term:
                self._own_match = max(self._own_match, last)
                self._advance_commit()

    def on_appended(self, sender: ReplicaId, message: Appended) -> None:
        """Advance a follower's progress and the commit index."""
        state, follower = self._state, self.followers[sender]
        assert message.term == state.term, f"an answer of term {message.term} for a leader of term {state.term}"
        assert message.index <= self._log.last, f"replica {sender} matches beyond the log: {message}"
        follower.voting = message.voting
        if message.index > follower.match:
            follower.match = message.index
            follower.moved_at = state.now
        if follower.probing:
            follower.probing = False
            follower.next = follower.match + 1
            follower.chunks.clear()
        follower.next = max(follower.next, follower.match + 1)
        while follower.chunks and follower.chunks[0] <= follower.match:
            follower.chunks.popleft()
        self._advance_commit()

    def _advance_commit(self) -> None:
        """Commit the highest index stored on a majority, if the commit rule allows it."""
        state, log = self._state, self._log
        decided = log.decided
        matches = {
            replica: follower.match
            for replica, follower in self.followers.items()
            if follower.voting and follower.match > decided
        }
        if state.voting and self._own_match > decided:
            matches[state.replica] = self._own_match
        for index in sorted(set(matches.values()), reverse=True):
            holders = {replica for replica, match in matches.items() if match >= index}
            if state.quorums.phase2(holders):
                state.quorum = holders
                if self._may_commit(index):
                    log.commit(index)
                return

    def _may_commit(self, index: int) -> bool:
        """Apply the commit rule: only an entry of the leader's own term is committed by counting replicas."""
        return self._log.terms.at(index) == self._state.term

    # ----------------------------------------------------------------------------------------------- lagging followers

    def on_mismatch(self, sender: ReplicaId, message: Mismatch) -> None:
        """Back up to where the follower's log may match, and probe there."""
        follower, terms = self.followers[sender], self._log.terms
        if message.prev_index <= follower.match:
            return  # superseded by a later acknowledgement
        if follower.probing and message.prev_index != follower.next - 1:
            return  # the answer to an earlier probe
        if message.conflict_term:
            # Skip the whole conflicting term. If this log has entries of it, the last one may match.
            prev = terms.last_at_most(message.conflict_term, message.prev_index - 1)
            if prev < terms.floor or terms.at(prev) != message.conflict_term:
                prev = min(prev, message.conflict_first - 1)
        else:
            prev = message.last
        prev = max(follower.match, min(prev, message.prev_index - 1))
        self._probe(sender, follower, prev + 1)

    def on_resume(self, sender: ReplicaId, message: Resume) -> None:
        """Probe a follower whose log has advanced by a snapshot."""
        follower = self.followers[sender]
        if message.last > follower.match:
            self._probe(sender, follower, min(message.last, self._log.last) + 1)

    def retransmit(self, peer: ReplicaId | None = None) -> None:
        """Resend overdue entries or, if `peer` is given, resend to it at once.

        `peer` may have restarted, and commits nothing until an append has matched its log. It is therefore sent one
        even if it lacks no entry.
        """
        state, log = self._state, self._log
        if not state.leads:
            return
        before = state.now - state.options.retransmit_s
        for replica, follower in self.followers.items():
            if peer is not None and replica != peer:
                continue
            if peer is None and (follower.match == log.last or follower.moved_at > before):
                continue
            if peer is None and state.is_on_its_way(replica, follower.sent_at):
                continue
            if follower.probing:
                self._probe(replica, follower, follower.next)
            else:
                follower.next = follower.match + 1
                follower.chunks.clear()
                follower.moved_at = state.now
                self._send_chunk(replica, follower)

    def _probe(self, replica: ReplicaId, follower: Progress, next_index: int) -> None:
        follower.probing = True
        follower.next = next_index
        follower.chunks.clear()
        follower.moved_at = self._state.now
        self._send_chunk(replica, follower)

    def _feed(self, replica: ReplicaId, follower: Progress) -> None:
        """Send a lagging follower its next chunks, unless it is being probed."""
        while not follower.probing and follower.next <= self._log.last and len(follower.chunks) < CHUNKS_MAX:
            self._send_chunk(replica, follower)

    def _send_chunk(self, replica: ReplicaId, follower: Progress) -> None:
        state, log = self._state, self._log
        if follower.next <= log.floor:
            follower.probing = True
            state.send(replica, SnapshotHint(state.term, log.floor))
            return
        prev, follower.sent_at = follower.next - 1, state.now
        entries = log.entries_from(follower.next, state.options.chunk_bytes_max)
        state.send(replica, Append(state.term, prev, log.terms.at(prev), entries, log.decided))
        if not follower.probing:
            follower.next += len(entries)
            follower.chunks.append(follower.next - 1)

    # ----------------------------------------------------------------------------------------------------- invariants

    def check(self) -> None:
        """Assert the invariants of a leader."""
        state, log = self._state, self._log
        self.pipeline.check(leads=state.leads)
        assert state.leads or not self.followers, "follower progress at a replica that does not lead"
        assert not self._unsent, "entries that were not sent"
        if not state.leads:
            return
        assert log.last_term == state.term, "a leader that has not opened its term"
        assert self.opening <= log.floor or log.terms.at(self.opening) == state.term
        assert self.followers.keys() == set(state.others)
        for replica, follower in self.followers.items():
            assert follower.match <= log.last, f"replica {replica} matches up to {follower.match}, beyond the log"
            assert follower.probing or follower.match < follower.next <= log.last + 1
