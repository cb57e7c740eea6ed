"""The owner's side: commands into positions, votes counted, decisions announced, lost messages repeated.

An owner proposes at its ballot while earlier positions are still undecided, up to a window an object. Everybody is
asked, since everybody learns; whatever phase-2 quorum answers first decides. The own vote counts when the own disk has
it, and any vote counts only for the ballot at which it was given.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, TypeAlias

from replica.consensus.ballots import Ballot
from replica.consensus.interface import Command, Deliver, ReplicaId, Ticket
from replica.consensus.leader.batching import take_batch
from replica.consensus.slots.values import NOOP, encode_batch

from .failure_detector import FailureDetector
from .log import Entry, Logs, ObjectLog
from .messages import Accept, Accepted, Decided, ObjectBallot, Offer, Proposal, Slot
from .policies import POLICIES
from .state import WPaxosState

RETRANSMIT_MAX: Final = 256
"""Proposals repeated in one tick."""

CommandId: TypeAlias = tuple[int, int]
"""(session, sequence)."""

_NO_ACKS: Final[frozenset[ReplicaId]] = frozenset()


class Ownership:
    """What an owner knows of an object that it owns."""

    __slots__ = ("log", "ballot", "next", "queue", "known", "policy", "rests_until", "announced")

    def __init__(self, core: WPaxosState, log: ObjectLog, ballot: Ballot, rests_until: float) -> None:
        options = core.options
        self.log = log
        self.ballot = ballot
        self.next = log.delivered + 1
        """The next position to propose in."""
        self.queue: deque[Command] = deque()
        self.known: dict[CommandId, None] = {}
        """Commands that wait or are proposed and not delivered: repeating one is no use."""
        self.policy = POLICIES[options.policy](core.zone, options.steal_after, options.steal_window)
        self.rests_until = rests_until
        """The object is not offered to anybody before."""
        self.announced = 0
        """Up to where decisions have been announced at this ballot."""


class UnpackedBundle(NamedTuple):
    """What is left of a bundle that was proposed here: when, under which ticket, and who else has voted for it."""

    proposals: list[Proposal]
    batches: list[tuple[Command, ...]]
    at: float
    ticket: Ticket
    voters: frozenset[ReplicaId]


class Replication:
    """Everything that this replica owns."""

    def __init__(self, core: WPaxosState, logs: Logs, contacts: FailureDetector) -> None:
        self._core = core
        self._logs = logs
        self._contacts = contacts
        self.tenures: dict[str, Ownership] = {}
        self.waiting = 0
        """Commands that wait for a position, of all objects together."""
        self._busy: dict[str, None] = {}
        """Owned objects with something queued, undecided, or decided and not announced."""
        self._touched: dict[str, None] = {}
        """Those of them that something has happened to in this turn."""
        self._own: deque[tuple[Ticket, list[Proposal]]] = deque()
        """Own votes on their way to the disk."""
        self._voted = False
        """Has anybody else voted for something since the first of those was given?"""
        self.undecided_bytes = 0
        """Bytes of values that are proposed and undecided."""

    # ------------------------------------------------------------------------------------------------------ ownership

    def own(self, log: ObjectLog, ballot: Ballot, values: dict[int, bytes]) -> Ownership:
        """Phase 1 is over: propose what may have been decided, with nothing at all where nobody knows of anything."""
        core = self._core
        top = max(values, default=log.delivered)
        tenure = Ownership(core, log, ballot, core.now + core.options.steal_rest_s)
        self.tenures[log.name] = tenure
        proposals = []
        for position in range(tenure.next, top + 1):
            if position not in values:
                core.counters["noops"] += 1
            proposals.append(Proposal(log.name, ballot, position, values.get(position, NOOP)))
        if proposals:
            tenure.next = top + 1
            self._busy[log.name] = self._touched[log.name] = None
            self._propose(proposals, [None] * len(proposals))
            self.undecided_bytes += sum(
                len(entry.value) for entry in log.entries.values() if entry.acks is not None and not entry.decided
            )
        return tenure

    def deposed(self, log: ObjectLog) -> None:
        """Somebody else has a higher ballot. What waits is asked for again by the replicas whose clients asked."""
        tenure = self.tenures.pop(log.name, None)
        if tenure is None:
            return
        self._core.counters["lost"] += 1
        self.waiting -= len(tenure.queue)
        self._busy.pop(log.name, None)
        for entry in log.entries.values():
            if entry.acks is not None:
                if not entry.decided:
                    self.undecided_bytes -= len(entry.value)
                entry.acks = None

    def replaced(self, log: ObjectLog, position: int) -> None:
        """The entries up to a position are about to be dropped: an image takes their place."""
        for each, entry in log.entries.items():
            if each <= position and entry.acks is not None and not entry.decided:
                self.undecided_bytes -= len(entry.value)

    def accessed(self, names: Iterable[str], sender: ReplicaId) -> None:
        """Owned objects were asked for at ``sender``: should they move there?"""
        core, tenures = self._core, self.tenures
        asking = core.zones[sender]
        for name in names:
            tenure = tenures[name]
            if tenure.policy.accessed(asking) == asking and sender != core.replica and core.now >= tenure.rests_until:
                tenure.rests_until = core.now + core.options.steal_rest_s
                core.counters["offers"] += 1
                core.post(sender, Offer, ObjectBallot(name, tenure.ballot))

    # ------------------------------------------------------------------------------------------------------- proposing

    def enqueue(self, commands: Iterable[tuple[str, Command]]) -> None:
        """Have commands decided, each on the owned object that is named beside it, unless they are on their way."""
        tenures, busy, touched = self.tenures, self._busy, self._touched
        for name, command in commands:
            tenure = tenures[name]
            identity = (command.session, command.sequence)
            if identity not in tenure.known:
                tenure.known[identity] = None
                tenure.queue.append(command)
                self.waiting += 1
            busy[name] = touched[name] = None

    def _propose(self, proposals: list[Proposal], batches: Sequence[tuple[Command, ...] | None]) -> None:
        """Vote for values, and ask everybody to; ``batches`` are what they hold, where that is known."""
        core = self._core
        entries = self._logs.accept(proposals)
        self._await_votes(proposals, entries, batches, core.now, core.vote_ticket)
        core.post_many(core.others, Accept, proposals, [len(proposal.value) for proposal in proposals])

    def _await_votes(
        self,
        proposals: list[Proposal],
        entries: list[Entry],
        batches: Sequence[tuple[Command, ...] | None],
        sent_at: float,
        ticket: Ticket,
    ) -> None:
        for entry, commands in zip(entries, batches, strict=True):
            entry.acks = _NO_ACKS
            entry.commands = commands
            entry.sent_at = sent_at
        self._voted &= bool(self._own)
        self._own.append((ticket, proposals))

    def adopt(self, bundle: UnpackedBundle) -> None:
        """Go on with what was proposed as a bundle (`bundles`)."""
        proposals = bundle.proposals
        for proposal, commands in zip(proposals, bundle.batches, strict=True):
            known = self.tenures[proposal.name].known
            for command in commands:
                known[command.session, command.sequence] = None
            self._busy[proposal.name] = None
            self.undecided_bytes += len(proposal.value)
        self._await_votes(proposals, self._logs.hold(proposals), bundle.batches, bundle.at, bundle.ticket)
        for voter in sorted(bundle.voters):
            self._voted |= self._count(voter, proposals)

    # -------------------------------------------------------------------------------------------------------- counting

    def on_accepted(self, sender: ReplicaId, message: Accepted) -> None:
        """Votes have come."""
        self._voted |= self._count(sender, message.votes)

    def _count(self, voter: ReplicaId, votes: Iterable[Slot | Proposal]) -> bool:
        """Count votes; was any of them for something that is under way?"""
        by_name, touched = self._logs.by_name, self._touched
        # What was proposed together has the same voters: they are weighed once.
        before: frozenset[ReplicaId] | None = None
        after, enough = _NO_ACKS, False
        for vote in votes:
            log = by_name.get(vote.name)
            entry = None if log is None else log.entries.get(vote.position)
            # Only an entry that was proposed in the present tenure has voters.
            if entry is None or entry.acks is None or entry.ballot != vote.ballot:
                continue
            if entry.acks is not before:
                before, after = entry.acks, entry.acks | {voter}
                enough = self._core.quorums.phase2(after)
            entry.acks = after
            if enough and not entry.decided:
                entry.decided = True
                self.undecided_bytes -= len(entry.value)
                self._core.quorum = after
                touched[vote.name] = None
        return before is not None

    def settle(self) -> None:
        """At the end of a turn: the own votes that are durable, what is decided, and what may be proposed now."""
        core, own = self._core, self._own
        while self._touched or (own and own[0][0] <= core.durable):
            while own and own[0][0] <= core.durable:
                self._count(core.replica, own.popleft()[1])
            touched, self._touched = self._touched, {}
            by_name, busy = self._logs.by_name, self._busy
            logs = [by_name[name] for name in touched if name in busy]
            self._logs.advance(*[log for log in logs if log.entries])
            self._go_on(logs)

    def _go_on(self, logs: list[ObjectLog]) -> None:
        """Announce what is decided of these objects, and propose what their windows have room for."""
        core, tenures = self._core, self.tenures
        options = core.options
        window_slots, window_bytes = options.window_slots, options.window_bytes_max
        decided: list[Slot] = []
        proposals: list[Proposal] = []
        batches: list[tuple[Command, ...]] = []
        for log in logs:
            name = log.name
            tenure = tenures[name]
            if log.decided > tenure.announced:
                tenure.announced = log.decided
                decided.append(Slot(name, tenure.ballot, log.decided))
            queue = tenure.queue
            while queue and tenure.next - log.decided <= window_slots and self.undecided_bytes < window_bytes:
                commands = (queue.pop(),) if len(queue) == 1 else take_batch(queue, options)[0]
                value = encode_batch(commands)
                proposals.append(Proposal(name, tenure.ballot, tenure.next, value))
                batches.append(commands)
                tenure.next += 1
                self.undecided_bytes += len(value)
            if tenure.next - 1 <= log.decided and not queue:
                del self._busy[name]
        core.post_many(core.others, Decided, decided)
        if proposals:
            self.waiting -= sum(map(len, batches))
            self._propose(proposals, batches)

    def delivered(self, deliveries: Iterable[Deliver]) -> None:
        """Positions have been delivered, or (without commands) an image was installed."""
        tenures = self.tenures
        for deliver in deliveries if tenures else ():
            tenure = tenures.get(deliver.object)
            if tenure is None:
                continue
            for command in deliver.commands:
                tenure.known.pop((command.session, command.sequence), None)
            if tenure.next <= deliver.position:
                tenure.next = deliver.position + 1
            if deliver.object in self._busy:
                self._touched[deliver.object] = None

    # ------------------------------------------------------------------------------------------------------- repeating

    def tick(self) -> None:
        """Ask again for votes that have not come, and go on with what there was no room for."""
        core = self._core
        self._touched.update(self._busy)
        overdue = core.now - core.options.retransmit_s
        left = RETRANSMIT_MAX
        for name in self._busy:
            log, tenure = self._logs.by_name[name], self.tenures[name]
            for position in range(log.decided + 1, tenure.next):
                entry = log.entries.get(position)
                if left <= 0:
                    return
                if entry is not None and not entry.decided and entry.sent_at <= overdue:
                    self._repeat(log, tenure, position, entry)
                    left -= 1

    def reset(self, peer: ReplicaId) -> None:
        """What was on its way to a peer may be lost: what it has not voted for is due at once."""
        for name in self._busy:
            for entry in self._logs.by_name[name].entries.values():
                if entry.acks is not None and peer not in entry.acks:
                    entry.sent_at = self._core.now - self._core.options.retransmit_s

    def _repeat(self, log: ObjectLog, tenure: Ownership, position: int, entry: Entry) -> None:
        core = self._core
        entry.sent_at = core.now
        missing = tuple(other for other in core.others if other not in (entry.acks or ()))
        core.post_some(missing, Accept, Proposal(log.name, tenure.ballot, position, entry.value), len(entry.value))

    # -------------------------------------------------------------------------------------------------------- queries

    @property
    def busy(self) -> Iterable[str]:
        """Owned objects with something queued, undecided, or decided and not announced."""
        return self._busy

    @property
    def idle(self) -> bool:
        """Is there no vote that this replica waits for, not even its own?"""
        return not self._busy

    @property
    def needs_others(self) -> bool:
        """Is it certain that the own votes on their way to the disk decide nothing by themselves?"""
        if not self._busy:
            return True
        return not (self._voted or self._core.quorums.phase2({self._core.replica}))

    def in_flight(self, bundled: Iterable[str]) -> int:
        """Positions that are proposed and undecided, of busy objects and of these."""
        tenures = [self.tenures[name] for name in {*self._busy, *bundled}]
        return sum(tenure.next - 1 - tenure.log.decided for tenure in tenures)

    def check(self) -> None:
        """Assert the invariants of what is owned."""
        core, undecided, waiting = self._core, 0, 0
        for name, tenure in self.tenures.items():
            log = self._logs.by_name[name]
            assert tenure.ballot == log.promised, f"{name!r} is owned at {tenure.ballot}, with {log.promised} promised"
            assert tenure.ballot.replica == core.replica
            waiting += len(tenure.queue)
            for position, entry in log.entries.items():
                assert position < tenure.next or entry.ballot != tenure.ballot
                if entry.acks is not None and not entry.decided:
                    undecided += len(entry.value)
                    assert not core.quorums.phase2(entry.acks), f"{name!r} has not counted its votes at {position}"
        assert waiting == self.waiting
        assert undecided == self.undecided_bytes, f"{undecided} bytes are undecided, not {self.undecided_bytes}"
