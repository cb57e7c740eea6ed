"""Planted bugs of Raft: mistakes that real implementations have made, as overrides for tests to catch."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import NO_TICKET, GrantRead, ProtocolSpec, ReplicaId
from replica.consensus.leader.planted import FOLLOWER_READ_BUGS
from replica.consensus.planting import bug, with_bugs

from .election import Election
from .follower import Follower
from .leases import Lease
from .log import Log
from .messages import LogEntry, Vote
from .protocol import Raft
from .reads import Reads
from .replication import Replication
from .specification import PROTOCOL
from .state import RaftState, Role

BUGS: Final[dict[str, str]] = {
    "commits an older term by counting": "an entry on a majority is committed, then replaced (figure 8)",
    "truncates on a delayed append": "an append that arrives late removes what was acknowledged since",
    "commit beyond what matches": "a follower delivers entries of its own that the leader never had",
    "term and vote lost on restart": "a replica that restarted votes twice in a term",
    "vote counted before its sync": "a vote or entry is acknowledged, or counted by the leader, before it is durable",
    "vote of an earlier term counted": "a late vote from a previous campaign elects a leader without a majority",
    "stale lease read after a pause": "a lease is trusted until its timer fires, however late that is",
    "votes without looking at the log": "a replica is elected that lacks what is committed",
    "append matched by index alone": "entries are appended after an entry that the leader does not have",
    "read granted without a round": "a deposed leader answers reads from its old state",
    "read granted before the term is opened": "a new leader answers reads before it knows what was committed",
    "no poll before a campaign": "a replica cut off from the leader deposes it; harms liveness, not safety",
    **FOLLOWER_READ_BUGS,
}
"""The effect of each bug, by name."""


LEASE_TIMER: Final = "lease"


def planted(*names: str, base: ProtocolSpec = PROTOCOL) -> ProtocolSpec:
    """Return `base` with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(base, Raft, BUGS, names)


@bug()
class UncheckedTerm(Raft):
    def _check_term(self) -> None:
        pass


@bug()
class UncheckedRemoval(Log):
    """Allows committed entries to be removed, unless they were delivered."""

    def remove_from(self, index: int) -> None:
        index = max(index, self.window.first, self.floor + 1)
        if index <= self.last:
            self.decided = min(self.decided, index - 1)
            super().remove_from(index)


@bug("commits an older term by counting")
class CommitAnyTerm(Replication):
    def _may_commit(self, index: int) -> bool:
        return True


@bug("truncates on a delayed append")
class EagerTruncation(Log):
    def follow(self, prev_index: int, entries: tuple[LogEntry, ...]) -> int:
        index = super().follow(prev_index, entries)
        if index < self.last:
            self.remove_from(index + 1)
        return index


@bug("commit beyond what matches")
class UnmatchedCommit(Follower):
    def _commit(self, to: int) -> None:
        self._log.commit(min(to, self._log.last))


@bug("term and vote lost on restart")
class LostTerm(Raft):
    def _restore_term(self) -> None:
        pass


@bug("vote counted before its sync")
class EarlyVote(RaftState):
    vote_ticket = NO_TICKET


@bug("vote counted before its sync")
class EarlyCandidateVote(Election):
    def _campaign(self, *, released: int) -> None:
        super()._campaign(released=released)
        if self._state.role is Role.CAMPAIGNING:
            self._count_own_vote()


@bug("vote counted before its sync")
class EarlyLeaderMatch(Replication):
    def _track_own_write(self) -> None:
        super()._track_own_write()
        self._own_match = self._log.last
        self._advance_commit()


@bug("vote of an earlier term counted")
class StaleVote(Election):
    def on_vote(self, sender: ReplicaId, message: Vote) -> None:
        if self._state.role is Role.CAMPAIGNING and message.term < self._state.term:
            message = Vote(self._state.term)
        super().on_vote(sender, message)


@bug("stale lease read after a pause")
class TimerLease(Lease):
    holds = False

    def begin(self) -> None:
        super().begin()
        self.holds = False

    def _extend(self, until: float) -> None:
        super()._extend(until)
        self.holds = True
        self._state.timer(LEASE_TIMER, self._until)


@bug("stale lease read after a pause")
class LeaseTimerDispatch(Raft):
    def _on_timer(self, name: str) -> None:
        if name == LEASE_TIMER and isinstance(self._reads.lease, TimerLease):
            self._reads.lease.holds = False
        else:
            super()._on_timer(name)


@bug("votes without looking at the log")
class NoElectionRestriction(Election):
    def _up_to_date(self, last_index: int, last_term: int) -> bool:
        return True


@bug("append matched by index alone")
class MatchByIndex(Follower):
    def _matches(self, index: int, term: int) -> bool:
        return index <= self._log.last


@bug("read granted without a round")
class UnconfirmedReads(Reads):
    def on_read(self, token: int, *, by_lease: bool, opening: int) -> None:
        self._state.effects.reads.append(GrantRead(token, self._log.decided))


@bug("read granted before the term is opened")
class EarlyReads(Reads):
    def end_step(self, opening: int, sealed_at: int | None) -> None:
        super().end_step(0, sealed_at)


@bug("no poll before a campaign")
class NoPreVote(Election):
    def _send_pre_vote(self) -> None:
        self._campaign(released=0)
