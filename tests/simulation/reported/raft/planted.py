"""The overrides that plant the reported bugs in Raft. `schedules` describes each."""

from collections import Counter

from msgspec.structs import replace

from replica.consensus.interface import Effects, GrantRead, ReadRequested, ReplicaId
from replica.consensus.leader.elections import LeadershipTransfer
from replica.consensus.planting import bug
from replica.consensus.raft.election import Election
from replica.consensus.raft.follower import Follower
from replica.consensus.raft.leases import LeaseGrants
from replica.consensus.raft.log import Log
from replica.consensus.raft.messages import (
    Append,
    Appended,
    Heartbeat,
    HeartbeatAck,
    Mismatch,
    PreVoteReply,
    TimeoutNow,
    Vote,
)
from replica.consensus.raft.protocol import Raft
from replica.consensus.raft.reads import Reads
from replica.consensus.raft.replication import Replication
from replica.consensus.raft.state import NO_VOTE, Role


@bug("repeated vote counted again")
class CountedVotes(Election):
    def on_vote(self, sender: ReplicaId, message: Vote) -> None:
        if sender in self._votes:
            sender = next((other for other in self._state.others if other not in self._votes), sender)
        super().on_vote(sender, message)


@bug("mismatch erases the vote")
class ErasedVote(Follower):
    def _mismatch(self, prev: int) -> Mismatch:
        self._state.voted_for = NO_VOTE
        return super()._mismatch(prev)


@bug("late PreVote grant counted as a vote")
class GrantAsVote(Election):
    def on_pre_vote_reply(self, sender: ReplicaId, message: PreVoteReply) -> None:
        state = self._state
        is_latest = (message.incarnation, message.number) == (state.incarnation, self._pre_votes.number)
        if state.role is Role.CAMPAIGNING and message.granted and is_latest and self._own_ticket is None:
            self.on_vote(sender, Vote(state.term))
        else:
            super().on_pre_vote_reply(sender, message)


@bug("compacted log votes as term zero")
class EmptyLogTerm(Election):
    def _up_to_date(self, last_index: int, last_term: int) -> bool:
        if self._log.last == self._log.floor:
            return (last_term, last_index) >= (0, self._log.last)
        return super()._up_to_date(last_index, last_term)


@bug("snapshot keeps a conflicting log")
class KeptConflicts(Log):
    def _rebase_on_snapshot(self, frontier: int, last_term: int) -> None:
        if self.floor < frontier <= self.last:
            last_term = self.terms.at(frontier)
        super()._rebase_on_snapshot(frontier, last_term)


@bug("append below the snapshot is a conflict")
class CompactedConflict(Follower):
    def on_append(self, sender: ReplicaId, message: Append) -> None:
        log, leadership = self._log, self._leadership
        if message.term >= self._state.term and message.prev_index < log.floor and log.last > log.decided:
            leadership.follow(message.term, sender)
            log.remove_from(log.decided + 1)
            leadership.matched = min(leadership.matched, log.last)
        super().on_append(sender, message)


@bug("lease grant forgotten in a restart")
class ForgottenGrant(LeaseGrants):
    def restart(self) -> None:
        pass


@bug("lease outlives a transfer")
class KeptLease(Raft):
    _kept_term = 0
    _kept_until = 0.0

    def _end_step(self) -> Effects:
        state, until = self._state, self._reads.lease._until
        may_keep = self._election.transfer is not None and self._log.decided >= self._replication.opening
        effects = super()._end_step()
        if may_keep and not state.leads:
            self._kept_term, self._kept_until = state.term, until
        return effects

    def _on_read_requested(self, event: ReadRequested) -> None:
        state = self._state
        if event.by_lease and state.term == self._kept_term and state.now < self._kept_until:
            state.effects.reads.append(GrantRead(event.token, self._log.decided))
        else:
            super()._on_read_requested(event)


@bug("leader resumes after TimeoutNow")
class AbortedTransfer(Election):
    _announced: LeadershipTransfer | None = None

    def end_step(self) -> None:
        transfer, replication = self.transfer, self._replication
        if transfer is None:
            return
        successor = transfer.successor
        if successor is None:
            super().end_step()
        elif transfer._is_overdue():
            self._transfer = None
        elif transfer is not self._announced and replication.idle and replication.is_caught_up(successor):
            self._announced = transfer
            replication.commits.announce()
            self._state.send(successor, TimeoutNow(self._state.term))


@bug("lease read before the term's first commit")
class EarlyLeaseRead(Reads):
    def on_read(self, token: int, *, by_lease: bool, opening: int) -> None:
        super().on_read(token, by_lease=by_lease, opening=0)


@bug("heartbeat reply advances the match index")
class ReportedTail(Follower):
    def on_heartbeat(self, sender: ReplicaId, message: Heartbeat) -> None:
        super().on_heartbeat(sender, message)
        state = self._state
        if message.term == state.term:
            state.send(sender, Appended(state.term, self._log.last, state.voting), state.vote_ticket)


@bug("heartbeat reply advances the match index")
class TrustedTail(Replication):
    def on_appended(self, sender: ReplicaId, message: Appended) -> None:
        super().on_appended(sender, replace(message, index=min(message.index, self._log.last)))


@bug("commits the most common match index")
class CommonMatch(Replication):
    def _advance_commit(self) -> None:
        matches = Counter(follower.match if follower.voting else 0 for follower in self.followers.values())
        matches[self._own_match] += 1
        index = min(matches, key=lambda match: (-matches[match], match))
        if index > self._log.decided and self._may_commit(index):
            self._log.commit(index)


@bug("learner confirms the leader")
class ConfirmingLearner(Follower):
    def on_heartbeat(self, sender: ReplicaId, message: Heartbeat) -> None:
        super().on_heartbeat(sender, message)
        state = self._state
        if not state.voting and message.term == state.term:
            state.send(sender, HeartbeatAck(message.term, message.round), state.term_ticket)
