"""Explains the elections of MultiPaxos and Raft in `Effects.notices`."""

from __future__ import annotations

from math import inf

from replica.consensus.interface import ReplicaId
from replica.consensus.notices import CampaignCause, ElectionEvent, ElectionNotice, RefusalCause, StepDownCause
from replica.consensus.step import StepState

from .elections import ElectionTimer


class ElectionReporter:
    """Remembers why this replica wants to lead, so that its PreVotes, campaigns and victory name the same cause."""

    def __init__(self, state: StepState, timer: ElectionTimer) -> None:
        self._state = state
        self._timer = timer
        self._cause = CampaignCause.NO_LEADER
        self.former_leader: ReplicaId | None = None
        """The leader that this replica followed last. A failed election does not change which one was lost."""

    def on_first_candidate(self) -> None:
        """Record that this replica campaigns at its start, as a sole member or as a new epoch's first leader."""
        self._cause = CampaignCause.NEW_EPOCH if self._state.others else CampaignCause.NO_LEADER

    def on_transfer_from(self, leader: ReplicaId) -> None:
        """Record that `leader` has asked this replica to campaign."""
        self._cause, self.former_leader = CampaignCause.TRANSFER, leader

    def on_pre_vote(self) -> None:
        """Report a PreVote, which follows a timeout or a refused connection."""
        state, leader = self._state, self.former_leader
        if leader is None:
            self._cause = CampaignCause.NO_LEADER
        elif state.links[leader].refused_at > -inf:
            self._cause = CampaignCause.LEADER_DOWN
        else:
            self._cause = CampaignCause.LEADER_SILENT
        silent_ms = None if leader is None else round((state.now - self._timer.heard_at) * 1000)
        self._report(ElectionEvent.PRE_VOTE, self._cause, former_leader=leader, silent_ms=silent_ms)

    def on_campaign(self, ballot: object, position: int) -> None:
        """Report a campaign with a log that reaches `position`."""
        self._report(
            ElectionEvent.CAMPAIGN, self._cause, former_leader=self.former_leader, ballot=ballot, position=position
        )

    def on_elected(self, ballot: object) -> None:
        """Report that the campaign has a quorum."""
        self._report(ElectionEvent.ELECTED, self._cause, former_leader=self.former_leader, ballot=ballot)
        self.former_leader = None

    def on_refusal(self, cause: RefusalCause, candidate: ReplicaId, *, pre_vote: bool, **facts: object) -> None:
        """Report that this replica refuses `candidate`."""
        event = ElectionEvent.PRE_VOTE_REFUSED if pre_vote else ElectionEvent.VOTE_REFUSED
        self._report(event, cause, candidate=candidate, **facts)

    def on_step_down(self, cause: StepDownCause, successor: ReplicaId | None, ballot: object) -> None:
        """Report the end of a leadership. The driver sets `DiskHealth` before it requests a transfer for the disk."""
        disk = self._state.disk
        if cause is StepDownCause.TRANSFER and disk.abstains:
            cause = StepDownCause.SLOW_DISK if disk.stalled else StepDownCause.LOW_DISK_SPACE
        self._report(ElectionEvent.STEPPED_DOWN, cause, successor=successor, ballot=ballot)

    def _report(
        self, event: ElectionEvent, cause: CampaignCause | RefusalCause | StepDownCause, **facts: object
    ) -> None:
        known = {name: value for name, value in facts.items() if value is not None}
        self._state.effects.notices += (ElectionNotice(event, cause, known),)
