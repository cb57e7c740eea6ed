"""The protocol object: hands events to the concerns, and settles them at the end of each turn."""

from __future__ import annotations

from replica.consensus.interface import (
    Context,
    CorruptRecord,
    Effects,
    Frontier,
    Message,
    ReadRequested,
    Reason,
    RejectRead,
    ReplicaId,
    Status,
)
from replica.consensus.leader.dispatch import LeaderBasedProtocol
from replica.consensus.quorums import Majority
from replica.consensus.slots.delivery import DELIVER_TIMER
from replica.consensus.slots.snapshot_requests import SnapshotRequester

from .election import Election
from .follower import Follower
from .leadership import ELECTION_TIMER, HEARTBEAT_TIMER, RETRY_TIMER, Leadership
from .leases import LEASE_TIMER, Grants
from .log import Log
from .messages import (
    TERM_KEY,
    TERM_TABLE,
    Append,
    Appended,
    Commit,
    CurrentTerm,
    Discarded,
    Heartbeat,
    HeartbeatAck,
    Mismatch,
    PreVote,
    PreVoteReply,
    RequestVote,
    Resume,
    StaleTerm,
    TimeoutNow,
    Vote,
)
from .options import RaftOptions
from .reads import Reads
from .reconfiguration import Reconfiguration
from .replication import COMMIT_TIMER, Replication
from .snapshots import Snapshots
from .state import Core, Role


class Raft(LeaderBasedProtocol):
    """One replica of Raft; the package's docstring tells the theory."""

    _state: Core
    _log: Log
    _election: Election
    _replication: Replication

    def __init__(self, context: Context, options: RaftOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` plants known mistakes for tests (see `planted`); no option reaches it."""
        self._context = context
        self._state = core = Core(context, options, Majority(context.configuration.replicas), bugs)
        self._log = Log(core)
        self._reads = Reads(core, self._log)
        self._replication = Replication(core, self._log)
        self._leadership = Leadership(core, self._log, self._replication, self._reads)
        self._grants = Grants(core)
        wishes = SnapshotRequester(core)
        self._follower = Follower(core, self._log, self._leadership, self._grants, wishes)
        self._election = Election(
            core=core,
            log=self._log,
            leadership=self._leadership,
            replication=self._replication,
            reads=self._reads,
            grants=self._grants,
        )
        self._campaign = self._election
        self._snapshots = Snapshots(core, self._log, self._leadership, self._follower, wishes)
        self._reconfiguration = Reconfiguration(core, self._replication)

    def start(self, now: float) -> Effects:
        """Rebuild from stable storage. Raises `CorruptRecord`: a replica that can't tell its vote or its log must not
        go on."""
        core, context = self._state, self._context
        core.begin(now)
        core.heard_at = now
        record = core.stable.get(TERM_TABLE, TERM_KEY)
        if isinstance(record, CurrentTerm) and "term and vote lost on restart" not in core.bugs:
            core.term, core.voted_for = record.term, record.voted_for
        assert isinstance(context.applied, int)
        assert isinstance(context.base, int)
        assert isinstance(context.snapshot, int)
        highest = self._log.restore(
            applied=context.applied, base=context.base, snapshot=context.snapshot, mark=context.snapshot_mark
        )
        if self._log.last_term > core.term and not core.bugs and self._log.last != context.snapshot:
            raise CorruptRecord(
                TERM_TABLE, TERM_KEY, f"there is an entry of term {self._log.last_term}, beyond the term {core.term}"
            )
        if highest > core.term:
            core.adopt(highest)  # that of a snapshot which was installed just before a crash
        self._grants.restart()
        self._election.start()
        return self._end_step()

    def _end_step(self) -> Effects:
        """What follows from the events of a turn, once they are all in. The order matters: what is committed comes
        first, since appending and reading depend on it."""
        core, log = self._state, self._log
        log.advance()
        self._replication.settle()
        if log.sealed is None:
            self._reads.settle(self._replication.opening, self._replication.sealed_at)
            self._election.settle()
        else:
            self._reads.abandon(Reason.SEALED, None)
            self._replication.refuse_queue(Reason.SEALED, None)
        if core.writes or log.sealed is not None:
            log.record_progress()
        return core.finish()

    # --------------------------------------------------------------------------------------------------------- events

    @property
    def accepting(self) -> bool:
        return self._state.leads and not self._election.yielding

    def _on_received(self, sender: ReplicaId, message: Message) -> None:
        if isinstance(message, Append):
            self._follower.on_append(sender, message)
        elif isinstance(message, Commit):
            self._follower.on_commit(sender, message)
        elif isinstance(message, Heartbeat):
            self._follower.on_heartbeat(sender, message)
        elif isinstance(message, Discarded):
            self._follower.on_discarded(sender, message)
        elif isinstance(message, Appended | Mismatch | Resume | HeartbeatAck):
            if self._state.leads and message.term == self._state.term:
                self._on_answer(sender, message)
        elif isinstance(message, RequestVote):
            self._election.on_request_vote(sender, message)
        elif isinstance(message, Vote):
            self._election.on_vote(sender, message)
        elif isinstance(message, StaleTerm):
            self._election.on_refused(message)
        elif isinstance(message, PreVote):
            self._election.on_poll(sender, message)
        elif isinstance(message, PreVoteReply):
            self._election.on_poll_answer(sender, message)
        elif isinstance(message, TimeoutNow):
            self._election.on_take_over(sender, message)
        else:
            raise TypeError(f"{type(message).__name__} is no message of this protocol")

    def _on_answer(self, sender: ReplicaId, message: Appended | Mismatch | Resume | HeartbeatAck) -> None:
        """A follower answers the leader of the present term."""
        if isinstance(message, Appended):
            if message.voting:
                self._election.on_contact(sender, message.index)
            self._replication.on_appended(sender, message)
        elif isinstance(message, HeartbeatAck):
            self._election.on_heartbeat_ack(sender, message)
        elif isinstance(message, Mismatch):
            self._replication.on_mismatch(sender, message)
        else:
            self._replication.on_resume(sender, message)

    def _on_read(self, event: ReadRequested) -> None:
        if self.accepting:
            self._reads.on_read(event.token, by_lease=event.by_lease, opening=self._replication.opening)
        else:
            refused = RejectRead(event.token, Reason.NOT_LEADER, hint=self._election.hint)
            self._state.effects.refused_reads.append(refused)

    def _on_timer(self, name: str) -> None:
        if name == HEARTBEAT_TIMER:
            self._election.on_heartbeat_due()
        elif name == ELECTION_TIMER:
            self._election.on_timeout()
        elif name == COMMIT_TIMER:
            if self._state.leads:
                self._replication.announce()
        elif name == RETRY_TIMER:
            self._election.retry()
        elif name == LEASE_TIMER:
            self._reads.lease.on_timer()
        else:
            assert name == DELIVER_TIMER, f"a timer {name!r} that nobody set"  # the turn itself delivers

    # --------------------------------------------------------------------------------------------------------- queries

    def status(self) -> Status:
        """The replica's own view."""
        core, log = self._state, self._log
        role = "leader" if core.leads else "candidate" if core.role is not Role.FOLLOWER else "follower"
        return Status(
            role=role if core.voting else "learner",
            leader=core.leader,
            ballot=f"{core.epoch}.{core.term}",
            decided=log.decided,
            delivered=log.delivered,
            accepting=self.accepting
            and log.sealed is None
            and not self._replication.sealing
            and not self._replication.queue_full,
            log_first=log.floor + 1,
            queued=self._replication.queued,
            in_flight=self._replication.in_flight,
        )

    def snapshot_mark(self, frontier: Frontier) -> bytes:
        """The term of the entry at ``frontier``, and the present term."""
        assert isinstance(frontier, int)
        return self._log.mark_at(frontier)

    @property
    def patient(self) -> bool:
        """A follower has said all that others wait for when its answers have left."""
        return self._state.role is Role.FOLLOWER

    def check(self) -> None:
        """Assert the invariants of this replica."""
        core = self._state
        self._log.check()
        self._replication.check()
        self._reads.check()
        if core.role in {Role.CAMPAIGNING, Role.LEADING}:
            assert core.voting
            assert core.voted_for == core.replica, f"leads or campaigns in term {core.term}, voted for {core.voted_for}"
        assert core.leader != core.replica or core.leads
        assert not core.leads or core.leader == core.replica
