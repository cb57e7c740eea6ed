"""Raft leader election: PreVote, RequestVote, heartbeats, CheckQuorum and leadership transfer.

- *PreVote.* After a randomized timeout, a follower first asks whether a majority would vote for it. Voters decline if
  they are in contact with a leader or have a more up-to-date log. A replica that is cut off from only the leader, or
  returns from a partition, therefore does not raise the term and depose it.
- *CheckQuorum.* A leader that loses contact with a majority for an election timeout steps down.
- *Their interaction.* A replica that campaigned and was then cut off may be in a later term than the leader. It replies
  `StaleTerm`, so the leader adopts that term and an election follows. If it stayed silent, it could neither follow nor
  win a PreVote. A PreVote reply includes the sender's term, so a lagging replica proposes a viable term next time.
- *Leadership transfer.* On `Yield` the leader stops accepting commands, drains its pipeline, brings the successor up to
  date, steps down, and sends `TimeoutNow` so that the successor campaigns without a PreVote.

Votes are needed for safety. The rest affects only liveness, unless `leases` are enabled. The options
`pre_vote` and `check_quorum` switch the first two off.
"""

from __future__ import annotations

from replica.consensus.interface import ReplicaId, Ticket
from replica.consensus.leader.check_quorum import QuorumMonitor
from replica.consensus.leader.elections import (
    HEARTBEAT_TIMER,
    RETRY_TIMER,
    LeadershipTransfer,
    PreVoteTally,
    campaign_retry_s,
)
from replica.consensus.notices import RefusalCause, StepDownCause

from .leadership import Leadership
from .leases import LeaseGrants
from .log import Log
from .messages import HeartbeatAck, PreVote, PreVoteReply, RequestVote, StaleTerm, TimeoutNow, Vote
from .reads import Reads
from .replication import Replication
from .state import NO_VOTE, RaftState, Role


class Election:
    """Decides when to campaign, whom to vote for, and when to step down or transfer leadership."""

    def __init__(
        self,
        state: RaftState,
        log: Log,
        leadership: Leadership,
        replication: Replication,
        reads: Reads,
        *,
        grants: LeaseGrants,
    ) -> None:
        self._state = state
        self._log = log
        self._leadership = leadership
        self._replication = replication
        self._reads = reads
        self._grants = grants
        self._timer = leadership.timer
        self._reporter = leadership.reporter
        self._pre_votes = PreVoteTally(state, state.quorums)
        self._votes: set[ReplicaId] = set()
        """The replicas with a durable vote for the current campaign."""
        self._own_ticket: Ticket | None = None
        """The ticket of the candidate's own vote; None once it is durable."""
        self._released = 0
        """The term whose leader requested the current campaign; 0 if none did."""
        self._monitor = QuorumMonitor(state, state.options)
        self._transfer: LeadershipTransfer | None = None

    @property
    def transfer(self) -> LeadershipTransfer | None:
        """The pending transfer of the current leadership, if any."""
        return self._transfer if self._transfer and self._state.leads else None

    def start(self) -> None:
        """Start the election timer, on start-up or admission. A sole member or first leader campaigns at once."""
        state = self._state
        if not state.voting:
            return
        self._timer.reset()
        if not state.others or (state.leads_first and not state.term):
            self._reporter.on_first_candidate()
            self._campaign(released=0)

    # ---------------------------------------------------------------------------------------------------------- PreVote

    def on_timeout(self) -> None:
        """Start a PreVote, unless there was recent leader contact or a lease grant is in force."""
        state = self._state
        if not state.voting or state.leads:
            return
        campaigning = state.role is Role.CAMPAIGNING
        if self._timer.claim_failover_slice(self._grants.until) and not campaigning:
            self._start_pre_vote()
            return
        if state.role is Role.FOLLOWER and self._timer.postpone(self._grants.until):
            return
        if self._timer.postpone_for_disk(campaigning=campaigning):
            return
        if self._timer.postpone_for_links(following=state.role is Role.FOLLOWER, campaigning=campaigning):
            return
        if state.role is Role.CAMPAIGNING and self._own_ticket is not None:
            # No request has been sent yet. Another campaign would only add to the backlog of a slow disk.
            self._timer.reset()
            return
        self._start_pre_vote()

    def _start_pre_vote(self) -> None:
        self._reporter.on_pre_vote()
        self._leadership.step_down(None)
        self._state.role = Role.PRE_VOTING
        if not self._state.options.pre_vote or self._pre_votes.begin():
            self._campaign(released=0)
        else:
            self._send_pre_vote()

    def _send_pre_vote(self) -> None:
        state, log = self._state, self._log
        state.broadcast(PreVote(state.incarnation, self._pre_votes.number, self._next_term(), log.last, log.last_term))

    def _next_term(self) -> int:
        return max(self._state.term, self._leadership.term_seen) + 1

    def on_pre_vote(self, sender: ReplicaId, message: PreVote) -> None:
        """Reply whether this replica would vote for the sender."""
        state = self._state
        refusal = self._check_pre_vote(sender, message)
        if refusal is None:
            self._timer.on_pre_vote_granted(sender, self._pre_votes)
        else:
            self._report_refusal(refusal, sender, message)
        if state.voting:
            state.send(sender, PreVoteReply(message.incarnation, message.number, refusal is None, state.term))

    def _check_pre_vote(self, sender: ReplicaId, message: PreVote) -> RefusalCause | None:
        state = self._state
        if not state.voting:
            return RefusalCause.NOT_ADMITTED
        if state.leads or (state.leader != sender and self._timer.hears_leader(sender)):
            return RefusalCause.ELECTION_PENDING if state.leader is None else RefusalCause.LEADER_ALIVE
        if message.term <= state.term:
            return RefusalCause.STALE_BALLOT
        if not self._up_to_date(message.last_index, message.last_term):
            return RefusalCause.LOG_BEHIND
        return RefusalCause.LEASE_GRANTED if self._grants.binds(0) else None

    def _report_refusal(self, cause: RefusalCause, sender: ReplicaId, message: PreVote | RequestVote) -> None:
        state, log = self._state, self._log
        self._reporter.on_refusal(
            cause,
            sender,
            pre_vote=isinstance(message, PreVote),
            leader=state.leader,
            ballot=f"{state.epoch}.{message.term}",
            own_ballot=state.ballot_name,
            position=message.last_index,
            own_position=log.last,
            last_term=message.last_term,
            own_last_term=log.last_term,
        )

    def _up_to_date(self, last_index: int, last_term: int) -> bool:
        """Return True if a log with this last entry is at least as up to date as the local one."""
        return (last_term, last_index) >= (self._log.last_term, self._log.last)

    def on_pre_vote_reply(self, sender: ReplicaId, message: PreVoteReply) -> None:
        """Count a grant, and campaign once there is a majority."""
        self._leadership.see(message.term)
        if (
            self._state.role is Role.PRE_VOTING
            and message.granted
            and self._pre_votes.grant(sender, message.incarnation, message.number)
        ):
            self._campaign(released=0)

    # ---------------------------------------------------------------------------------------------------------- votes

    def _campaign(self, *, released: int) -> None:
        """Start the next term with a vote for this replica. `RequestVote` is sent once that is durable."""
        state = self._state
        assert state.voting, "a replica that has not been admitted must not campaign"
        if self._grants.binds(released):
            # A lease was granted since the PreVote.
            self._leadership.step_down(state.leader)
            return
        self._leadership.step_down(None)
        state.adopt(self._next_term(), vote=state.replica)
        state.role = Role.CAMPAIGNING
        self._timer.on_campaign(state.term)
        self._reporter.on_campaign(state.ballot_name, self._log.last)
        self._votes = set()
        self._own_ticket = state.written
        self._released = released
        self._request(state.others)

    def _request(self, voters: tuple[ReplicaId, ...]) -> None:
        state, log = self._state, self._log
        for voter in voters:
            message = RequestVote(state.term, log.last, log.last_term, self._released)
            state.send(voter, message, state.vote_ticket)
        state.timer(RETRY_TIMER, state.now + campaign_retry_s(state, state.options, state.quorums, state.term))

    def retry(self) -> None:
        """Resend `RequestVote` to the replicas that have not voted."""
        state = self._state
        if state.role is Role.CAMPAIGNING:
            self._request(tuple(replica for replica in state.others if replica not in self._votes))

    def on_persisted(self, ticket: Ticket) -> None:
        """Count the candidate's own vote once it is durable, and restart the election timeout."""
        state = self._state
        if state.role is Role.CAMPAIGNING and self._own_ticket is not None and ticket >= self._own_ticket:
            self._timer.reset()
            self._count_own_vote()

    def _count_own_vote(self) -> None:
        self._own_ticket = None
        self._votes.add(self._state.replica)
        self._try_to_lead()

    def on_request_vote(self, sender: ReplicaId, message: RequestVote) -> None:
        """Handle RequestVote. While a lease grant is in force, neither vote nor adopt the term."""
        state = self._state
        if not state.voting or self._grants.binds(message.released):
            self._report_refusal(
                RefusalCause.LEASE_GRANTED if state.voting else RefusalCause.NOT_ADMITTED, sender, message
            )
            return
        if message.term < state.term:
            self._report_refusal(RefusalCause.STALE_BALLOT, sender, message)
            state.send(sender, StaleTerm(state.term), state.term_ticket)
            return
        self._leadership.enter(message.term)
        if state.voted_for == NO_VOTE and self._up_to_date(message.last_index, message.last_term):
            state.vote(sender)
            self._timer.heard_at = state.now  # give the candidate time before supporting another
            self._timer.heard_from = sender
        if state.voted_for == sender:
            state.send(sender, Vote(state.term), state.vote_ticket)
        else:
            cause = RefusalCause.LOG_BEHIND if state.voted_for == NO_VOTE else RefusalCause.ALREADY_VOTED
            self._report_refusal(cause, sender, message)

    def on_vote(self, sender: ReplicaId, message: Vote) -> None:
        """Count a vote for this replica."""
        state = self._state
        if state.role is Role.CAMPAIGNING and message.term == state.term:
            self._votes.add(sender)
            self._try_to_lead()
        elif state.leader is None:
            self._timer.on_late_vote(message.term)

    def _try_to_lead(self) -> None:
        state = self._state
        if not state.quorums.phase1(self._votes):
            return
        state.role = Role.LEADING
        state.leader = state.replica
        self._timer.on_elected()
        self._reporter.on_elected(state.ballot_name)
        self._monitor.begin()
        self._transfer = None
        self._reads.begin()
        self._replication.begin()

    # ----------------------------------------------------------------------------------------------------- heartbeats

    def on_heartbeat_due(self) -> None:
        """Check the quorum, send a heartbeat and do the leader's periodic work."""
        state = self._state
        if not state.leads:
            return
        if state.options.check_quorum and self._monitor.quorum_lost(state.quorums.phase2):
            self._leadership.step_down(None, StepDownCause.QUORUM_LOST)
            return
        state.timer(HEARTBEAT_TIMER, state.now + state.options.heartbeat_s)
        self._reads.send_heartbeat()
        self._replication.retransmit()
        self._log.record_progress_when_quiet()

    def on_heartbeat_ack(self, sender: ReplicaId, message: HeartbeatAck) -> None:
        """Record a voter's contact and heartbeat round."""
        self._monitor.heard(sender)
        self._reads.on_acknowledged(sender, message.round)

    def on_contact(self, sender: ReplicaId, index: int) -> None:
        """Record that a voter has acknowledged entries up to `index`."""
        self._monitor.heard(sender, index)

    # ---------------------------------------------------------------------------------------------- leadership transfer

    def on_yield(self, successor: ReplicaId | None) -> None:
        """Start a transfer to `successor`, or else to the most advanced follower in contact."""
        state = self._state
        if not state.leads or not state.others:
            return
        if successor not in state.others:
            successor = self._monitor.furthest()
        self._transfer = LeadershipTransfer(state, state.options, successor)

    def end_step(self) -> None:
        """Complete a pending transfer once the successor has the whole log or the deadline has passed."""
        transfer, replication = self._transfer, self._replication
        if transfer is None or not self._state.leads:
            return
        successor = transfer.successor
        drained = replication.idle and (successor is None or replication.is_caught_up(successor))
        if transfer.complete(self._timer, drained=drained):
            replication.commits.announce()
            self._leadership.step_down(successor, StepDownCause.TRANSFER)
            if successor is not None:
                self._state.send(successor, TimeoutNow(self._state.term))

    def on_timeout_now(self, sender: ReplicaId, message: TimeoutNow) -> None:
        """Campaign at once, at the request of the outgoing leader."""
        state = self._state
        if not state.voting or message.term != state.term or state.leads or state.leader not in {sender, None}:
            return
        self._timer.abstains_until = state.now
        self._reporter.on_transfer_from(sender)
        self._campaign(released=message.term)
