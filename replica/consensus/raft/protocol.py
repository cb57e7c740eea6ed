"""The `Raft` protocol class: builds the components, recovers from disk and dispatches messages."""

from __future__ import annotations

from replica.consensus.interface import (
    Context,
    CorruptRecord,
    Effects,
    Event,
    Frontier,
    Message,
    PeerReset,
    ReadRequested,
    Reason,
    ReplicaId,
    Status,
)
from replica.consensus.leader.dispatch import LeaderBasedProtocol
from replica.consensus.leader.follower_reads import FollowerReads
from replica.consensus.planting import plant
from replica.consensus.quorums import Majority
from replica.consensus.slots.snapshot_requests import SnapshotRequester

from . import messages
from .election import Election
from .follower import Follower
from .leadership import Leadership
from .leases import LeaseGrants
from .log import Log
from .messages import TERM_KEY, TERM_TABLE, CurrentTerm
from .options import RaftOptions
from .reads import Reads
from .replication import Replication
from .snapshots import Snapshots
from .state import RaftState, Role

FollowerReply = messages.Appended | messages.Mismatch | messages.Resume | messages.HeartbeatAck


class Raft(LeaderBasedProtocol):
    """One Raft replica. See the package docstring for the algorithm."""

    _state: RaftState
    _log: Log
    _election: Election
    _replication: Replication

    def __init__(self, context: Context, options: RaftOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """`bugs` is for tests (see `planted`)."""
        self._context = context
        self._state = state = RaftState(context, options, Majority(context.configuration.replicas))
        self._log = log = Log(state)
        self._reads = reads = Reads(state, log)
        self._read_requests = reads.rounds.requests
        self._follower_reads = FollowerReads(state, options, log, self._request_read_index)
        self._replication = replication = Replication(state, log)
        self._leadership = leadership = Leadership(state, log, replication, reads)
        self._grants = grants = LeaseGrants(state)
        snapshot_requests = SnapshotRequester(state)
        self._follower = Follower(state, log, leadership, grants, snapshot_requests)
        self._election = self._campaign = Election(state, log, leadership, replication, reads, grants=grants)
        self._snapshots = Snapshots(state, log, leadership, self._follower, snapshot_requests)
        plant(self, bugs, __package__, "replica.consensus.leader")

    def start(self, now: float) -> Effects:
        """Recover from stable storage. Raises `CorruptRecord`: a replica must know its vote and its log."""
        state, context = self._state, self._context
        state.begin(now)
        self._leadership.timer.heard_at = now
        self._restore_term()
        assert isinstance(context.applied, int)
        assert isinstance(context.base, int)
        assert isinstance(context.snapshot, int)
        highest = self._log.restore(
            applied=context.applied, base=context.base, snapshot=context.snapshot, mark=context.snapshot_mark
        )
        self._check_term()
        if highest > state.term:
            state.adopt(highest)  # from a snapshot that was installed just before a crash
        self._grants.restart()
        self._election.start()
        return self._end_step()

    def _restore_term(self) -> None:
        record = self._state.stable.get(TERM_TABLE, TERM_KEY)
        if isinstance(record, CurrentTerm):
            self._state.term, self._state.voted_for = record.term, record.voted_for

    def _check_term(self) -> None:
        log, term = self._log, self._state.term
        if log.last_term > term and log.last != self._context.snapshot:
            raise CorruptRecord(
                TERM_TABLE, TERM_KEY, f"there is an entry of term {log.last_term}, beyond the term {term}"
            )

    def _end_step(self) -> Effects:
        """Advance the log first, since appends and reads depend on what is committed."""
        state, log = self._state, self._log
        log.advance()
        if self._follower_reads.waiting:
            self._follower_reads.end_step(state.leader, state.term)
        self._replication.end_step()
        if log.sealed is None:
            self._notify_readers()
            self._reads.end_step(self._replication.opening, self._replication.sealed_at)
            self._election.end_step()
        else:
            self._reads.abandon(Reason.SEALED, None)
            self._replication.pipeline.queue.refuse(Reason.SEALED, None)
        if state.writes or log.sealed is not None:
            log.record_progress()
        return state.finish()

    # --------------------------------------------------------------------------------------------------------- events

    @property
    def _leader(self) -> ReplicaId | None:
        return self._state.leader

    def _on_received(self, sender: ReplicaId, message: Message) -> None:
        if isinstance(message, messages.Append):
            self._follower.on_append(sender, message)
        elif isinstance(message, messages.Commit):
            self._follower.on_commit(sender, message)
        elif isinstance(message, messages.Heartbeat):
            self._follower.on_heartbeat(sender, message)
        elif isinstance(message, messages.SnapshotHint):
            self._follower.on_snapshot_hint(sender, message)
        elif isinstance(message, FollowerReply):
            if self._state.leads and message.term == self._state.term:
                self._on_reply(sender, message)
        elif isinstance(message, messages.ReadIndex):
            self._reads.on_request(sender, message)
        elif isinstance(message, messages.ReadIndexReply):
            self._on_read_index(sender, message)
        elif isinstance(message, messages.RequestVote):
            self._election.on_request_vote(sender, message)
        elif isinstance(message, messages.Vote):
            self._election.on_vote(sender, message)
        elif isinstance(message, messages.StaleTerm):
            self._leadership.enter(message.term)
        elif isinstance(message, messages.PreVote):
            self._election.on_pre_vote(sender, message)
        elif isinstance(message, messages.PreVoteReply):
            self._election.on_pre_vote_reply(sender, message)
        elif isinstance(message, messages.TimeoutNow):
            self._election.on_timeout_now(sender, message)
        else:
            raise TypeError(f"{type(message).__name__} is no message of this protocol")

    def _on_reply(self, sender: ReplicaId, message: FollowerReply) -> None:
        if isinstance(message, messages.Appended):
            if message.voting:
                self._election.on_contact(sender, message.index)
            self._replication.on_appended(sender, message)
        elif isinstance(message, messages.HeartbeatAck):
            self._election.on_heartbeat_ack(sender, message)
        elif isinstance(message, messages.Mismatch):
            self._replication.on_mismatch(sender, message)
        else:
            self._replication.on_resume(sender, message)

    def _on_rare(self, event: Event) -> None:
        if isinstance(event, PeerReset):
            self._leadership.timer.on_peer_reset(event.peer)
        super()._on_rare(event)

    def _on_read(self, event: ReadRequested) -> None:
        self._reads.on_read(event.token, by_lease=event.by_lease, opening=self._replication.opening)

    def _request_read_index(self, leader: ReplicaId, number: int) -> None:
        state = self._state
        state.send(leader, messages.ReadIndex(state.term, state.incarnation, number), state.term_ticket)

    def _on_read_index(self, sender: ReplicaId, reply: messages.ReadIndexReply) -> None:
        self._follower_reads.on_reply(reply.incarnation, reply.number, reply.index)
        if reply.commit > self._log.decided:
            self._follower.on_commit(sender, messages.Commit(reply.term, reply.commit))

    # --------------------------------------------------------------------------------------------------------- queries

    @property
    def uses_refusals(self) -> bool:
        return True

    def status(self) -> Status:
        return self._status(self._state.ballot_name, follower=self._state.role is Role.FOLLOWER)

    def snapshot_mark(self, frontier: Frontier) -> bytes:
        """Return the term of the entry at `frontier` and the current term, encoded."""
        assert isinstance(frontier, int)
        return self._log.mark_at(frontier)

    @property
    def patient(self) -> bool:
        """True at a follower without reads, since its replies are released without a step."""
        return self._state.role is Role.FOLLOWER and not self._follower_reads.waiting

    def check(self) -> None:
        state = self._state
        self._log.check()
        self._replication.check()
        self._reads.check()
        self._follower_reads.check()
        if state.role in {Role.CAMPAIGNING, Role.LEADING}:
            assert state.voting
            assert state.voted_for == state.replica, (
                f"leads or campaigns in term {state.term}, voted for {state.voted_for}"
            )
        assert state.leader != state.replica or state.leads
        assert not state.leads or state.leader == state.replica
