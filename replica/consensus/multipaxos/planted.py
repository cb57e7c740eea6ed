"""Planted bugs of MultiPaxos: mistakes that real implementations have made, as overrides for tests to catch."""

from __future__ import annotations

from collections.abc import Set as AbstractSet
from typing import Any, Final

from replica.consensus.ballots import Ballot
from replica.consensus.interface import NO_TICKET, Context, Discard, ProtocolSpec, ReplicaId, Ticket
from replica.consensus.leader.planted import FOLLOWER_READ_BUGS
from replica.consensus.planting import bug, with_bugs
from replica.consensus.quorums import Majority
from replica.consensus.slots.window import SLOT_MAX, slot_key

from .acceptor import Acceptor
from .election import Election
from .log import Log
from .messages import LOG_TABLE, Accept, Prepare, Report
from .protocol import MultiPaxos
from .reads import Reads
from .recovery import PromiseParts, Recovery
from .replication import Replication
from .specification import PROTOCOL
from .state import PaxosState

BUGS: Final[dict[str, str]] = {
    "phase 1b omits decided slots": "a new leader that missed a commit uses the slot again",
    "gaps never filled": "slots without a vote in phase 1 stay empty and block all later ones",
    "commit applied to an entry of an older ballot": "a follower delivers its vote instead of what was decided",
    "promise lost on restart": "an acceptor that restarted accepts what it had promised not to",
    "vote counted before its sync": "a vote is sent, or counted by its own leader, before it is durable",
    "duplicate acknowledgements counted twice": "one follower's repeated reply counts as two votes",
    "log completion matched by slot only": "a vote is answered when an earlier write to its slot is durable",
    "quorums that do not intersect": "a leader is elected by replicas that all missed a decision",
    "any vote adopted": "a new leader proposes the first vote reported, not the one of the highest ballot",
    "phase 1b counted before it is whole": "a new leader relies on the first part of a reply",
    "ballot used before it is durable": "a candidate that restarts campaigns at the same ballot again",
    "read granted without a round": "a deposed leader serves stale reads",
    "read granted before recovery": "a new leader answers reads before what it recovered is decided",
    "snapshot erases votes above it": "an acceptor that installs a snapshot forgets its votes in later slots",
    "no poll before a campaign": "a replica cut off from the leader deposes it; harms liveness, not safety",
    **FOLLOWER_READ_BUGS,
}
"""The effect of each bug, by name."""


def planted(*names: str, base: ProtocolSpec = PROTOCOL) -> ProtocolSpec:
    """Return `base` with the named bugs. Raises `ValueError` for an unknown name."""
    return with_bugs(base, _create, BUGS, names)


def _create(context: Context, options: Any, *, bugs: frozenset[str]) -> MultiPaxos:
    quorums = DisjointQuorums(context.configuration.replicas) if "quorums that do not intersect" in bugs else None
    return MultiPaxos(context, options, bugs=bugs, quorums=quorums)


class DisjointQuorums(Majority):
    """Phase-1 quorums that are one member too small."""

    def phase1(self, acks: AbstractSet[ReplicaId]) -> bool:
        return len(acks & self.members) >= len(self.members) - self.phase2_size

    def pre_vote(self, acks: AbstractSet[ReplicaId]) -> bool:
        return self.phase1(acks)  # the phase-2 quorum of a PreVote would hide the bug


@bug()
class UncheckedPromise(MultiPaxos):
    def _on_vote_above_promise(self, vote: Ballot) -> None:
        self._state.promised = vote


@bug()
class UncheckedGaps(Replication):
    def _check_no_gaps(self) -> None:
        pass


@bug("phase 1b omits decided slots")
class IncompleteReports(Recovery):
    def _send_promise(
        self, sender: ReplicaId, message: Prepare, decided: int, first: int, reports: list[Report]
    ) -> None:
        undecided = [report for report in reports if not report.decided]
        super()._send_promise(sender, message, message.first - 1, message.first, undecided)


@bug("gaps never filled")
class UnfilledGaps(Replication):
    def _fill_gap(self) -> None:
        self.next_slot += 1


@bug("commit applied to an entry of an older ballot")
class CommitAtAnyBallot(Log):
    def advance_decided(self) -> None:
        slot = self.decided + 1
        while (
            slot <= self.commit_to
            and (entry := self.window.entries.get(slot))
            and (entry.decided or entry.acks is None)
        ):
            entry.decided = True
            slot += 1
        super().advance_decided()


@bug("promise lost on restart")
class LostPromise(MultiPaxos):
    def _restore_promise(self) -> None:
        pass


@bug("vote counted before its sync")
class EarlyVote(PaxosState):
    vote_ticket = NO_TICKET


@bug("vote counted before its sync")
class EarlyLeaderVote(Replication):
    def _flush(self) -> None:
        first, count = self._unsent_first, len(self._unsent)
        super()._flush()
        self._count_votes(self._state.replica, first, count)


@bug("duplicate acknowledgements counted twice")
class DoubleCounting(Replication):
    def _count_votes(self, voter: ReplicaId, first: int, count: int) -> None:
        for entry in map(self._log.window.entries.get, range(first, first + count)):
            if entry and entry.acks and voter in entry.acks and not entry.decided:
                entry.decided = len(entry.acks) + 1 >= self._state.quorums.phase2_size
        super()._count_votes(voter, first, count)


@bug("log completion matched by slot only")
class CompletionBySlot(Acceptor):
    def _vote(self, message: Accept) -> Ticket:
        entries = map(self._log.window.entries.get, range(message.first, message.first + len(message.values)))
        earlier = [entry.ticket for entry in entries if entry]
        ticket = super()._vote(message)
        return max(earlier, default=ticket) if len(earlier) == len(message.values) else ticket


@bug("any vote adopted")
class FirstReportWins(Recovery):
    def _merge_report(self, report: Report) -> None:
        if report.slot not in self._found:
            super()._merge_report(report)


@bug("phase 1b counted before it is whole")
class PartialReply(Recovery):
    def _is_complete(self, answer: PromiseParts) -> bool:
        return True


@bug("ballot used before it is durable")
class EarlyPrepare(Recovery):
    def _broadcast_prepare(self, after: Ticket) -> None:
        super()._broadcast_prepare(NO_TICKET)


@bug("read granted without a round")
class UnconfirmedReads(Reads):
    def _confirms_leadership(self, acks: AbstractSet[ReplicaId]) -> bool:
        return True


@bug("read granted before recovery")
class EarlyReads(Reads):
    def end_step(self, recovered: int, sealed_at: int | None) -> None:
        super().end_step(0, sealed_at)


@bug("snapshot erases votes above it")
class ErasedVotes(Log):
    def _skip_to(self, frontier: int) -> None:
        super()._skip_to(frontier)
        self.window.entries.clear()
        self._state.writes.append(Discard(LOG_TABLE, slot_key(0), slot_key(SLOT_MAX)))
        self.decided, self._highest_on_disk = frontier, 0


@bug("no poll before a campaign")
class NoPreVote(Election):
    def _send_pre_vote(self) -> None:
        self._recovery.campaign()
