"""Paxos phase 1 (prepare and promise), and the recovery that a new leader completes before it proposes.

The candidate prepares from its first undecided slot. Each reply has the acceptor's decided prefix and all its votes
beyond that. A phase-1 quorum of complete replies establishes two things. Every slot in the longest prefix *is* decided,
so the leader fetches those values (or a snapshot) and proposes nothing there. Beyond it, any value that may have been
decided is the highest-ballot vote reported for its slot. The leader proposes those values again and fills the gaps with
no-ops before it proposes client commands.
"""

from __future__ import annotations

from replica.consensus.ballots import Ballot
from replica.consensus.interface import ReplicaId, Ticket
from replica.consensus.leader.elections import RETRY_TIMER, campaign_retry_s
from replica.consensus.notices import RefusalCause

from .catchup import CatchUpService
from .leadership import Leadership
from .log import Log
from .messages import Nack, Prepare, Promised, Report
from .reads import Reads
from .replication import Replication
from .state import PaxosState, Role

END = 0
"""The `end` of the last part of a reply: unbounded."""


class PromiseParts:
    """The parts of one acceptor's phase-1b reply that have arrived so far."""

    __slots__ = ("decided", "ends")

    def __init__(self) -> None:
        self.decided = 0
        self.ends: dict[int, int] = {}
        """By first slot, the end of each part received."""

    def add(self, message: Promised) -> None:
        """Record one part."""
        self.decided = max(self.decided, message.decided)
        known = self.ends.get(message.first)
        if known is None or message.end == END or (known != END and message.end > known):
            self.ends[message.first] = message.end

    def complete(self, asked: int) -> bool:
        """Return True if the parts cover all undecided slots from `asked` on."""
        position = max(asked, self.decided + 1)
        for first in sorted(self.ends):
            end = self.ends[first]
            if first > position:
                return False
            if end == END:
                return True
            position = max(position, end)
        return False


class Recovery:
    """Phase 1, from both sides."""

    def __init__(
        self,
        state: PaxosState,
        log: Log,
        leadership: Leadership,
        replication: Replication,
        reads: Reads,
        *,
        catchups: CatchUpService,
    ) -> None:
        self._state = state
        self._log = log
        self._leadership = leadership
        self._replication = replication
        self._reads = reads
        self._catchups = catchups
        self._asked = 0
        self._own_ticket: Ticket | None = None
        """The ticket of the candidate's own promise; None once it is durable."""
        self._answers: dict[ReplicaId, PromiseParts] = {}
        self._complete: set[ReplicaId] = set()
        self._found: dict[int, tuple[bool, Ballot, bytes]] = {}
        """The best report per slot: a decided one, or else the highest ballot. Bounded by an earlier leader's window,
        unless the whole quorum lags in learning decisions.
        """
        self._source: ReplicaId | None = None
        """The quorum member with the longest decided prefix, while this replica fetches it."""
        self._target = 0
        self._fetched_at = 0.0
        self._fetched_to = 0

    # ------------------------------------------------------------------------------------------------------ candidate

    @property
    def awaits_disk(self) -> bool:
        """True while the candidate's own promise is being written, so that no `Prepare` has been sent yet."""
        return self._state.role is Role.PREPARING and self._own_ticket is not None

    def campaign(self) -> None:
        """Start phase 1 at a new ballot. `Prepare` is sent once the ballot is durable."""
        state, log = self._state, self._log
        assert state.voting, "a replica that has not been admitted must not campaign"
        self._leadership.step_down(None)
        ballot = state.promised.successor(state.replica, round_seen=self._leadership.round_seen)
        state.promise(ballot)
        state.ballot = ballot
        state.role = Role.PREPARING
        self._leadership.timer.on_campaign(ballot.round)
        self._leadership.reporter.on_campaign(ballot, log.decided)
        self._asked = log.decided + 1
        self._own_ticket = state.written
        self._answers = {}
        self._complete = set()
        self._found = {}
        self._broadcast_prepare(after=state.written)
        state.timer(RETRY_TIMER, state.now + campaign_retry_s(state, state.options, state.quorums, state.ballot.round))

    def _broadcast_prepare(self, after: Ticket) -> None:
        self._state.broadcast(Prepare(self._state.ballot, self._asked), after)

    def on_persisted(self, ticket: Ticket) -> None:
        """Count the candidate's own promise once it is durable, and restart the election timeout."""
        state, log = self._state, self._log
        if state.role is not Role.PREPARING or self._own_ticket is None or ticket < self._own_ticket:
            return
        self._own_ticket = None
        self._leadership.timer.reset()
        for report in log.reports(log.decided + 1):
            self._merge_report(report)
        self._complete.add(state.replica)
        self._try_to_lead()

    def retry(self) -> None:
        """Resend `Prepare` to the acceptors whose replies are missing or incomplete."""
        state = self._state
        if state.role is not Role.PREPARING:
            return
        for replica in state.others:
            if replica not in self._complete:
                state.send(replica, Prepare(state.ballot, self._asked), state.written)
        state.timer(RETRY_TIMER, state.now + campaign_retry_s(state, state.options, state.quorums, state.ballot.round))

    def on_promised(self, sender: ReplicaId, message: Promised) -> None:
        """Handle one part of a phase-1b reply."""
        state = self._state
        if message.ballot != state.ballot or state.role is not Role.PREPARING:
            if state.leader is None:
                self._leadership.timer.on_late_vote(message.ballot.round)
            return
        answer = self._answers.setdefault(sender, PromiseParts())
        answer.add(message)
        for report in message.reports:
            self._merge_report(report)
        if self._is_complete(answer):
            self._complete.add(sender)
            self._try_to_lead()

    def _is_complete(self, answer: PromiseParts) -> bool:
        return answer.complete(self._asked)

    def on_nack(self, message: Nack) -> None:
        """Step down if an acceptor has promised a ballot above this replica's."""
        state = self._state
        self._leadership.see(message.promised)
        if message.ballot == state.ballot and state.role is not Role.FOLLOWER and message.promised > state.ballot:
            self._leadership.step_down(None)

    def _merge_report(self, report: Report) -> None:
        candidate = (report.decided, report.ballot, report.value)
        known = self._found.get(report.slot)
        if known is None or candidate[:2] > known[:2]:
            self._found[report.slot] = candidate

    def _try_to_lead(self) -> None:
        state, log = self._state, self._log
        if not state.quorums.phase1(self._complete):
            return
        state.role = Role.RECOVERING
        state.leader = state.replica
        self._leadership.timer.on_elected()
        self._leadership.reporter.on_elected(state.ballot)
        self._reads.rounds.begin()
        self._target, self._source = max(
            ((answer.decided, replica) for replica, answer in self._answers.items() if replica in self._complete),
            default=(0, None),
            key=lambda pair: pair[0],
        )
        log.target = max(log.target, self._target)
        self._fetched_at, self._fetched_to = state.now, log.decided
        self.end_step()

    def end_step(self) -> None:
        """Fetch the quorum's decided prefix, and start leading once it is complete."""
        state, log = self._state, self._log
        if state.role is not Role.RECOVERING:
            return
        if log.decided < self._target:
            assert self._source is not None
            self._catchups.request(self._source)
            return
        state.role = Role.LEADING
        found = {slot: value for slot, (_, _, value) in self._found.items()}
        self._found = {}
        self._answers = {}
        self._replication.begin(found)

    @property
    def stuck(self) -> bool:
        """True if fetching the decided prefix has stalled."""
        state, log = self._state, self._log
        if state.role is not Role.RECOVERING:
            return False
        if log.decided > self._fetched_to or self._catchups.awaits_snapshot:
            self._fetched_at, self._fetched_to = state.now, log.decided
        assert self._source is not None
        return state.is_silent(self._source, self._fetched_at, 2 * state.options.election_timeout_max_s)

    # ------------------------------------------------------------------------------------------------------- acceptor

    def on_prepare(self, sender: ReplicaId, message: Prepare) -> None:
        """Handle phase 1a: promise, and report the votes once the promise is durable."""
        state = self._state
        assert message.ballot.replica == sender, f"replica {sender} campaigns with ballot {message.ballot}"
        reporter = self._leadership.reporter
        if not state.voting:
            reporter.on_refusal(RefusalCause.NOT_ADMITTED, sender, pre_vote=False, ballot=message.ballot)
            return
        if message.ballot < state.promised:
            reporter.on_refusal(
                RefusalCause.STALE_BALLOT, sender, pre_vote=False, ballot=message.ballot, own_ballot=state.promised
            )
            state.send(sender, Nack(message.ballot, state.promised))
            return
        if message.ballot > state.promised:
            self._leadership.see(message.ballot)
            self._leadership.step_down(None)
            state.promise(message.ballot)
            self._leadership.timer.heard_at = state.now  # give the candidate time before supporting another
            self._leadership.timer.heard_from = sender
        first = max(message.first, self._log.decided + 1)
        self._send_promise(sender, message, self._log.decided, first, self._log.reports(first))

    def _send_promise(
        self, sender: ReplicaId, message: Prepare, decided: int, first: int, reports: list[Report]
    ) -> None:
        state = self._state
        part: list[Report] = []
        size = 0
        for report in reports:
            if part and size + len(report.value) > state.options.chunk_bytes_max:
                state.send(
                    sender, Promised(message.ballot, decided, first, report.slot, tuple(part)), state.vote_ticket
                )
                first, part, size = report.slot, [], 0
            part.append(report)
            size += len(report.value)
        state.send(sender, Promised(message.ballot, decided, first, END, tuple(part)), state.vote_ticket)
