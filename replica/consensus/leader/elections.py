"""Election mechanisms shared by MultiPaxos and Raft: randomized timeout, PreVote and leadership transfer."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Final

from replica.consensus.interface import ReplicaId
from replica.consensus.options import LogOptions
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

from .deadline import NEVER, StretchedWait, Waits, election_deadline
from .failover import FailoverSchedule
from .transfers import TransferContact

ELECTION_TIMER: Final = "election"
HEARTBEAT_TIMER: Final = "heartbeat"
RETRY_TIMER: Final = "retry"

ELECTION_SYNCS: Final = 6
"""The shortest election timeout, in syncs of the local disk. An election takes a sync at the candidate and then one at
each voter, and either may queue behind another. With a shorter timeout, slow disks would never elect a leader.
"""

CAMPAIGNS_REMEMBERED: Final = 64
"""How many campaigns back a late vote is still timed."""

BACKOFF_DOUBLINGS_MAX: Final = 2
"""From a replica's third campaign without a leader on, each doubles its timeout, this many times at most. One split
vote is bad luck, and costs no more than a timeout.
"""


def timeout_stretch(state: StepState, options: LogOptions) -> float:
    """Return the factor, at least 1, by which a slow disk lengthens this replica's election timeouts."""
    return max(1.0, ELECTION_SYNCS * state.disk.sync_s / options.election_timeout_min_s)


def campaign_retry_s(state: StepState, options: LogOptions, quorums: Quorums, number: int) -> float:
    """Return the time after which the candidate of round or term `number` repeats its request.

    If an epoch's first campaign needs the new member's vote, it repeats sooner: that member ignores the request until
    it is admitted, which takes a few syncs.
    """
    needs_newcomer = number == 1 and state.first_candidates and not quorums.phase1(state.first_candidates)
    return min(options.retransmit_s, options.heartbeat_s / 2) if needs_newcomer else options.retransmit_s


class ElectionTimer:
    """A voter's randomized election timeout."""

    def __init__(self, state: StepState, options: LogOptions) -> None:
        self._state = state
        self._options = options
        self._timeout = self._started_at = 0.0
        self.heard_at = 0.0
        """The time of the last leader contact. A replica's start and a vote for a candidate count as contact."""
        self.heard_from: ReplicaId | None = None
        """That leader or candidate."""
        self._leader_transfers = TransferContact(state, options)
        self._voter_transfers = TransferContact(state, options)
        self._failover = FailoverSchedule(state, options)
        self.abstains_until = 0.0
        """A leader that has transferred its leadership does not campaign before this time."""
        self._campaigns: deque[tuple[int, float]] = deque(maxlen=CAMPAIGNS_REMEMBERED)
        """The round or term of each campaign since this replica last led, and its start."""
        self._awaits_votes_until = 0.0

    def hears_leader(self, candidate: ReplicaId) -> bool:
        """Return True within the minimum election timeout of a contact that is a reason to decline `candidate`."""
        if self._failover.suspects(self.heard_from):
            return False
        contact_at = self.heard_at if candidate == self.heard_from else self._leader_contact_at()
        return self._state.now < contact_at + self._options.election_timeout_min_s

    def hears_voters(self, candidate: ReplicaId) -> bool:
        """Return True if a transfer holds up the votes for this replica's campaign, other than that of `candidate`."""
        voters = [voter for voter in self._state.others if voter != candidate]
        contact_at = self._voter_contact_at(voters)
        return contact_at > max(self._started_at, self._state.now - self._options.election_timeout_min_s)

    def _leader_contact_at(self) -> float:
        if self.heard_from is None:
            return self.heard_at
        return self._leader_transfers.latest(self.heard_from, self.heard_at)

    def _voter_contact_at(self, voters: Iterable[ReplicaId]) -> float:
        since = self._started_at
        return max((self._voter_transfers.latest(voter, since) for voter in voters), default=since)

    def reset(self) -> None:
        """Draw a new timeout and start it."""
        state, options = self._state, self._options
        if state.voting:
            self._timeout = state.randomness.uniform(options.election_timeout_min_s, options.election_timeout_max_s)
            self._started_at = state.now
            self._set(state.now + self._timeout)

    def _set(self, due: float) -> None:
        """Set the timer to `due`, or to a failover slice that comes before it."""
        next_slice = self._failover.next_slice(self.heard_from)
        self._state.timer(ELECTION_TIMER, min(due, max(next_slice, self._state.now)))

    def on_peer_reset(self, peer: ReplicaId) -> None:
        """Let the timer expire if `peer` is the leader and refuses connections. It is then set for a failover slice."""
        if self._state.voting and peer == self.heard_from and self._failover.suspects(peer):
            self._set(self._state.now)

    def claim_failover_slice(self, not_before: float = 0.0) -> bool:
        """Use up a failover slice that is due, and return True if this replica should start a PreVote in it."""
        state = self._state
        if state.now < self._failover.next_slice(self.heard_from):
            return False
        self._failover.on_pre_vote()
        return state.now >= max(not_before, self.abstains_until) and not state.disk.abstains

    def on_pre_vote_granted(self, candidate: ReplicaId, own: PreVoteTally) -> None:
        """Give way to `candidate` in a failover. If two PreVotes cross, the lower id goes on, or votes would split."""
        if self._failover.suspects(self.heard_from):
            self._failover.on_pre_vote()
            if candidate < self._state.replica:
                own.abandon()

    def on_campaign(self, number: int) -> None:
        """Record the start of the campaign for a round or term."""
        self._campaigns.append((number, self._state.now))
        self._failover.on_campaign()

    def on_late_vote(self, number: int) -> None:
        """Give the next votes twice as long as this one took. Else a voter with a slow disk would always be late."""
        now = self._state.now
        started_at = dict(self._campaigns).get(number, now)
        self._awaits_votes_until = max(self._awaits_votes_until, now + 2 * (now - started_at))

    # A protocol calls the next three methods in turn when the timer expires, and campaigns if none returns True. Each
    # only collects some facts for `election_deadline`. Copies of Raft and MultiPaxos call them, so they stay apart.

    def postpone(self, not_before: float = 0.0) -> bool:
        """Set the expired timer again, and return True, if a follower has reason to keep waiting."""
        return self._wait_for(Waits(heard_at=self.heard_at, abstains_until=self.abstains_until, lease_until=not_before))

    def postpone_for_disk(self, *, campaigning: bool) -> bool:
        """Set the expired timer again, and return True, if a disk is a reason not to start a new campaign."""
        stretch = timeout_stretch(self._state, self._options)
        waits = Waits(
            has_sick_disk=self._state.disk.abstains,
            awaits_votes_until=self._awaits_votes_until if campaigning else NEVER,
            disk=StretchedWait(max(self.heard_at, self._started_at), stretch) if stretch > 1 else StretchedWait(),
        )
        return self._wait_for(waits)

    def postpone_for_links(self, *, following: bool, campaigning: bool) -> bool:
        """Set the expired timer again, and return True, if what this replica waits for may still be on its way."""
        peers = (self.heard_from,) if following and self.heard_from is not None else self._state.others
        stretch = self._link_stretch(peers) * (self._backoff() if campaigning else 1)
        since = max(self._started_at, self._leader_contact_at()) if following else self._voter_contact_at(peers)
        return self._wait_for(Waits(links=StretchedWait(since, stretch)))

    def _link_stretch(self, peers: Iterable[ReplicaId]) -> float:
        """Return the factor, at least 1, by which the slowest link to one of `peers` lengthens the timeout."""
        shortest_s = self._options.election_timeout_min_s
        return max((self._state.links[peer].timeout_s(shortest_s) for peer in peers), default=shortest_s) / shortest_s

    def _backoff(self) -> int:
        """Return 1 for the first two campaigns since the last leader contact, 2 for the third, and then 4."""
        campaigns = sum(started_at >= self.heard_at for _, started_at in self._campaigns)
        return 1 << min(max(0, campaigns - 2), BACKOFF_DOUBLINGS_MAX)

    def _wait_for(self, waits: Waits) -> bool:
        """Set the timer and return True, unless the deadline has passed."""
        now, deadline = self._state.now, election_deadline(self._timeout, waits)
        if now >= deadline.at:
            return False
        self._set(min(deadline.at, now + self._timeout) if deadline.cause.may_end_early else deadline.at)
        return True

    def on_elected(self) -> None:
        """Replace the candidate's timers with an immediate heartbeat."""
        self._campaigns.clear()
        self.heard_from = None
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

    def abandon(self) -> None:
        """Ignore further grants for the current round."""
        self.number += 1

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
        if successor is not None:
            self._timeout = state.links[successor].timeout_s(self._timeout)
        self._started_at = state.now
        self.successor = successor

    def complete(self, timer: ElectionTimer, *, drained: bool) -> bool:
        """Return True if the leader should step down now. It then abstains from the next election."""
        if not (drained or self._state.disk.stalled) and not self._is_overdue():
            return False
        timer.heard_from = self.successor
        timer.abstains_until = self._state.now + 2 * self._timeout
        return True

    def _is_overdue(self) -> bool:
        """Return True after the timeout, unless the successor is still reading what was proposed before."""
        now = self._state.now
        if self.successor is not None:
            link = self._state.links[self.successor]
            if link.is_transferring(now) and link.carries(self._started_at, now):
                return False
        return now >= self._started_at + self._timeout
