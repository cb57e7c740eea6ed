"""What a protocol reports about its elections, for the host's log and metrics. Notices have no other effect."""

from __future__ import annotations

from enum import StrEnum

import msgspec


class ElectionEvent(StrEnum):
    """What has happened. The values are the messages in the log."""

    PRE_VOTE = "pre-vote started"
    CAMPAIGN = "campaign started"
    ELECTED = "elected"
    PRE_VOTE_REFUSED = "pre-vote refused"
    VOTE_REFUSED = "vote refused"
    STEPPED_DOWN = "stepped down"


class CampaignCause(StrEnum):
    """Why a replica wants to lead."""

    NO_LEADER = "no_leader"
    NEW_EPOCH = "new_epoch"
    TRANSFER = "transfer"
    LEADER_DOWN = "leader_down"
    LEADER_SILENT = "leader_silent"
    UNKNOWN = "unknown"
    """For hosts whose protocol reports nothing."""


class RefusalCause(StrEnum):
    """Why a voter refuses a candidate."""

    LEADER_ALIVE = "leader_alive"
    ELECTION_PENDING = "election_pending"
    """The voter has just started or voted, and gives a leader time to appear."""
    STALE_BALLOT = "stale_ballot"
    LOG_BEHIND = "log_behind"
    ALREADY_VOTED = "already_voted"
    LEASE_GRANTED = "lease_granted"
    NOT_ADMITTED = "not_admitted"


class StepDownCause(StrEnum):
    """Why a replica no longer leads."""

    TRANSFER = "transfer"
    QUORUM_LOST = "quorum_lost"
    HIGHER_BALLOT = "higher_ballot"
    LOG_BEHIND = "log_behind"
    SLOW_DISK = "slow_disk"
    LOW_DISK_SPACE = "low_disk_space"
    PROCESS_STALLED = "process_stalled"
    """Only the host can know this."""


class ElectionNotice(msgspec.Struct, frozen=True):
    """One event of an election."""

    event: ElectionEvent
    cause: CampaignCause | RefusalCause | StepDownCause
    facts: dict[str, object] = {}
    """What decided it, such as peers, ballots and log positions, by the names that the log should show."""
