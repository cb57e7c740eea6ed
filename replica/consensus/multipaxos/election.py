"""MultiPaxos leader election: PreVote, heartbeats, CheckQuorum and leadership transfer.

- *PreVote.* After a randomized timeout, a follower first asks whether quorums of both phases would promise. Voters in
  contact with a leader decline, so a replica that is cut off from only the leader, or returns from a partition, does
  not disrupt the others with a higher ballot. A voter also declines a candidate that would need a snapshot from it,
  since it could lead sooner itself. The most advanced voter is never declined on that ground.
- *CheckQuorum.* A leader that loses contact with a phase-2 quorum for an election timeout steps down.
- *Leadership transfer.* On `Yield` the leader stops accepting commands, drains its pipeline, and sends `TimeoutNow` so
  that the successor campaigns without a PreVote.

All of this affects only liveness, never safety.
"""

from __future__ import annotations

from replica.consensus.ballots import Ballot
from replica.consensus.interface import ReplicaId
from replica.consensus.leader.check_quorum import QuorumMonitor
from replica.consensus.leader.elections import HEARTBEAT_TIMER, LeadershipTransfer, PreVoteTally
from replica.consensus.notices import RefusalCause, StepDownCause

from .leadership import Leadership
from .log import Log
from .messages import Heartbeat, HeartbeatAck, PreVote, PreVoteReply, TimeoutNow
from .reads import Reads
from .recovery import Recovery
from .replication import Replication
from .state import PaxosState, Role


class Election:
    """Decides when to campaign, step down and transfer leadership."""

    def __init__(
        self,
        state: PaxosState,
        log: Log,
        leadership: Leadership,
        replication: Replication,
        reads: Reads,
        *,
        recovery: Recovery,
    ) -> None:
        self._state = state
        self._log = log
        self._leadership = leadership
        self._replication = replication
        self._reads = reads
        self._recovery = recovery
        self._timer = leadership.timer
        self._reporter = leadership.reporter
        self._pre_votes = PreVoteTally(state, state.quorums)
        self._monitor = QuorumMonitor(state, state.options)
        self._transfer: LeadershipTransfer | None = None
        self._leader_ballot = state.no_ballot
        """The ballot that `_monitor` and `_transfer` belong to."""

    @property
    def transfer(self) -> LeadershipTransfer | None:
        """The pending transfer of the current leadership, if any."""
        return self._transfer if self._transfer and self._leader_ballot == self._state.ballot else None

    def start(self) -> None:
        """Start the election timer, on start-up or admission. A sole member or first leader campaigns at once."""
        state = self._state
        if not state.voting:
            return
        self._timer.reset()
        alone = state.quorums.phase1({state.replica}) and state.quorums.phase2({state.replica}) and not state.others
        if alone or (state.leads_first and not self._leadership.round_seen):
            self._reporter.on_first_candidate()
            self._recovery.campaign()

    # ---------------------------------------------------------------------------------------------------------- PreVote

    def on_timeout(self) -> None:
        """Start a PreVote, unless there was recent leader contact."""
        state = self._state
        if not state.voting or state.leads:
            return
        campaigning = state.role is Role.PREPARING
        if self._timer.claim_failover_slice() and not campaigning:
            self._start_pre_vote()
            return
        if state.role is Role.FOLLOWER and self._timer.postpone():
            return
        if self._timer.postpone_for_disk(campaigning=campaigning):
            return
        if self._timer.postpone_for_links(following=state.role is Role.FOLLOWER, campaigning=campaigning):
            return
        if self._recovery.awaits_disk:
            # Another campaign would only add to the backlog of a slow disk.
            self._timer.reset()
            return
        self._start_pre_vote()

    def _start_pre_vote(self) -> None:
        self._reporter.on_pre_vote()
        self._leadership.step_down(None)
        self._state.role = Role.PRE_VOTING
        if self._pre_votes.begin():
            self._recovery.campaign()
        else:
            self._send_pre_vote()

    def _send_pre_vote(self) -> None:
        state = self._state
        ballot = state.promised.successor(state.replica, round_seen=self._leadership.round_seen)
        state.broadcast(PreVote(state.incarnation, self._pre_votes.number, ballot, self._log.decided))

    def on_pre_vote(self, sender: ReplicaId, message: PreVote) -> None:
        """Reply whether this replica would promise the ballot."""
        state = self._state
        refusal = self._check_pre_vote(sender, message)
        if refusal is None:
            self._timer.on_pre_vote_granted(sender, self._pre_votes)
        else:
            self._reporter.on_refusal(
                refusal,
                sender,
                pre_vote=True,
                leader=state.leader,
                ballot=message.ballot,
                own_ballot=state.promised,
                position=message.decided,
                own_position=self._log.decided,
            )
        if state.voting:
            state.send(sender, PreVoteReply(message.incarnation, message.number, refusal is None, state.promised))

    def _check_pre_vote(self, sender: ReplicaId, message: PreVote) -> RefusalCause | None:
        state = self._state
        if not state.voting:
            return RefusalCause.NOT_ADMITTED
        hears_leader = state.leads or (state.leader != sender and self._timer.hears_leader(sender))
        if state.role is Role.PREPARING and self._timer.hears_voters(sender):
            return RefusalCause.ALREADY_VOTED
        if hears_leader:
            return RefusalCause.ELECTION_PENDING if state.leader is None else RefusalCause.LEADER_ALIVE
        if message.ballot <= state.promised:
            return RefusalCause.STALE_BALLOT
        return RefusalCause.LOG_BEHIND if message.decided < self._log.floor else None

    def on_pre_vote_reply(self, sender: ReplicaId, message: PreVoteReply) -> None:
        """Count a grant, and campaign once there is a quorum."""
        self._leadership.see(message.promised)
        if (
            self._state.role is Role.PRE_VOTING
            and message.granted
            and self._pre_votes.grant(sender, message.incarnation, message.number)
        ):
            self._recovery.campaign()

    # ----------------------------------------------------------------------------------------------------- heartbeats

    def on_heartbeat_due(self) -> None:
        """Check the quorum, send a heartbeat and do the leader's periodic work."""
        state = self._state
        if not state.leads:
            return
        self._begin_with_ballot()
        if self._monitor.quorum_lost(state.quorums.phase2):
            self._leadership.step_down(None, StepDownCause.QUORUM_LOST)
            return
        if self._recovery.stuck:
            self._leadership.step_down(None, StepDownCause.LOG_BEHIND)
            return
        state.timer(HEARTBEAT_TIMER, state.now + state.options.heartbeat_s)
        state.broadcast(Heartbeat(state.ballot, self._log.decided, self._reads.rounds.round))
        self._replication.retransmit()
        self._log.record_progress_when_quiet()

    def on_heartbeat_ack(self, sender: ReplicaId, message: HeartbeatAck) -> None:
        """Record a follower's contact and read round."""
        if self.on_contact(sender, message.ballot, message.decided):
            self._reads.rounds.on_acknowledged(sender, message.round)

    def on_contact(self, sender: ReplicaId, ballot: Ballot, progress: int | None = None) -> bool:
        """Record contact with `sender` and return True, if `ballot` is this leader's."""
        state = self._state
        if not state.leads or ballot != state.ballot:
            return False
        self._begin_with_ballot()
        self._monitor.heard(sender, progress)
        return True

    def _begin_with_ballot(self) -> None:
        """Reset what belongs to an earlier leadership."""
        state = self._state
        if self._leader_ballot != state.ballot:
            self._leader_ballot = state.ballot
            self._monitor.begin()
            self._transfer = None

    # ---------------------------------------------------------------------------------------------- leadership transfer

    def on_yield(self, successor: ReplicaId | None) -> None:
        """Start a transfer to `successor`, or else to the most advanced follower in contact."""
        state = self._state
        if not state.leads or not state.others:
            return
        self._begin_with_ballot()
        if successor not in state.others:
            successor = self._monitor.furthest()
        self._transfer = LeadershipTransfer(state, state.options, successor)

    def end_step(self) -> None:
        """Complete a pending transfer once the pipeline is drained or the deadline has passed."""
        if self._transfer is None or (transfer := self.transfer) is None:
            return
        state, leading = self._state, self._replication.active
        if not transfer.complete(self._timer, drained=not leading or self._replication.idle):
            return
        if leading:
            self._replication.commits.announce()
        if transfer.successor is not None:
            state.send(transfer.successor, TimeoutNow(state.ballot))
        self._leadership.step_down(transfer.successor, StepDownCause.TRANSFER)

    def on_timeout_now(self, sender: ReplicaId, message: TimeoutNow) -> None:
        """Campaign at once, at the request of the outgoing leader."""
        state = self._state
        if not state.voting or message.ballot < state.promised or message.ballot.replica != sender or state.leads:
            return
        self._leadership.see(message.ballot)
        self._timer.abstains_until = state.now
        self._reporter.on_transfer_from(sender)
        self._recovery.campaign()
