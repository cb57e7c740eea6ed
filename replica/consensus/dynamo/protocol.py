"""One replica: it carries out the operations of its own clients, and holds records for everybody."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

from replica.consensus.abd.handover import RegisterHandover
from replica.consensus.abd.messages import (
    NEVER,
    Fetch,
    FetchReply,
    ListStamps,
    Query,
    QueryItem,
    QueryReply,
    QueryResult,
    Stamp,
    StampList,
    Store,
    StoreAck,
    StoreItem,
)
from replica.consensus.abd.operations import Operation, OperationTable, Phase
from replica.consensus.abd.registers import RETRANSMIT_BYTES_MAX, RegisterStore
from replica.consensus.handover import TIMER as HANDOVER_TIMER
from replica.consensus.handover import StateHandover
from replica.consensus.interface import (
    Admitted,
    Answer,
    Command,
    Context,
    Effects,
    Event,
    Message,
    Persisted,
    Proposed,
    Protocol,
    ReadRequested,
    Reason,
    Received,
    Reconfigure,
    RejectRead,
    ReplicaId,
    Status,
    TimerFired,
)
from replica.consensus.step import StepState

from .anti_entropy import AntiEntropy
from .hinted_handoff import HintedHandoff
from .messages import DATA_MESSAGES, RangeDigest, RangeMatch, RangeMismatch, RecordRequest
from .options import SILENCE_INTERVALS, DynamoOptions
from .quorums import HandoverQuorums
from .ring import Ring

TICK: Final = "tick"
REPEATED_MAX: Final = 512
"""Operations that are repeated at once."""


class Dynamo(Protocol):
    """The package's docstring tells the theory."""

    def __init__(self, context: Context, options: DynamoOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` plants known mistakes for tests (see `planted`); no option reaches them."""
        if context.registers is None:
            raise ValueError("Dynamo needs to be told what records mean: the driver gave it no registers")
        self._registers = context.registers
        self._options = options
        self._bugs = bugs
        self._core = core = StepState(context)
        self._counters: Counter[str] = Counter()
        hasty = "acknowledged before its sync" in bugs
        self._keeper = RegisterStore(core, options.chunk_bytes_max, self._heard, self._is_stored, hasty=hasty)
        self._works = OperationTable(core, options.queue_max, options.queue_bytes_max)
        silence_s = SILENCE_INTERVALS * options.repeat_s
        self._homes = Ring(core, context.configuration.replicas, options.n, silence_s)
        self._handover = HintedHandoff(
            core, self._keeper, self._homes, options, counters=self._counters, number=self._works.number
        )
        self._exchange = AntiEntropy(core, self._keeper, self._homes, self._handover, options, counters=self._counters)
        self._registry = RegisterHandover(core, self, options.chunk_bytes_max)
        self._inheritance = self._registry.inheritance = StateHandover(
            core,
            context.configuration,
            self._registry,
            lambda configuration: HandoverQuorums(
                configuration, self._homes.is_gone, lambda: self._inheritance.overdue
            ),
            pause_s=options.repeat_s,
            bugs=bugs,
        )
        self._voting = False
        """May this replica take part? Not before its disk is on record, nor without what it should have inherited, nor
        once its epoch ends."""
        self._asked: dict[tuple[ReplicaId, ...], tuple[list[QueryItem], list[StoreItem]]] = {}
        """What goes out with this turn, by whom it goes to."""
        self._minted = 0
        """Used by a planted mistake alone."""

    # ---------------------------------------------------------------------------------------------------------- driver

    def start(self, now: float) -> Effects:
        """Nothing is under way, and records are read when they are needed."""
        core = self._core
        core.begin(now)
        self._homes.begin()
        if core.others:
            core.timer(TICK, now + self._options.repeat_s)
        self._inheritance.start()
        return self._finish()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """One turn."""
        core = self._core
        core.begin(now)
        for event in events:
            match event:
                case Received(sender, message):
                    self._homes.heard(sender)
                    self._on_message(sender, message)
                case Proposed(commands):
                    for command in commands:
                        self._propose(command)
                case Persisted(ticket):
                    self._keeper.persisted(ticket)
                case TimerFired(name) if name == HANDOVER_TIMER:
                    self._inheritance.on_timer()
                case TimerFired():
                    self._tick()
                case Admitted():
                    core.voting = True
                    self._voting = self._inheritance.serves
                case Reconfigure():
                    self._inheritance.on_reconfigure(event)
                case ReadRequested(token):
                    core.effects.refused_reads.append(RejectRead(token, Reason.UNSUPPORTED))
                case _:
                    pass
        return self._finish()

    def _on_message(self, sender: ReplicaId, message: Message) -> None:
        if isinstance(message, DATA_MESSAGES):
            if self._voting:
                self._on_usual(sender, message)
        elif isinstance(message, ListStamps | StampList | Fetch | FetchReply):
            self._registry.on_message(sender, message)
        else:
            self._inheritance.on_message(sender, message)

    def _on_usual(self, sender: ReplicaId, message: Message) -> None:
        """Something that replicas say while nobody comes or goes."""
        match message:
            case Query(wanted):
                self._keeper.queried(sender, wanted)
            case QueryReply(found):
                for each in found:
                    self._heard(sender, each)
            case Store(kept):
                self._keeper.asked_to_store(sender, kept)
            case StoreAck(requests):
                for request in requests:
                    self._is_stored(sender, request)
            case RangeDigest() | RangeMatch() | RangeMismatch() | RecordRequest():
                self._exchange.hear(sender, message)

    def _finish(self) -> Effects:
        """The turn ends: send off what it has gathered."""
        core, keeper, registry = self._core, self._keeper, self._registry
        if keeper.fresh and registry.written:
            registry.wrote(keeper.fresh)
        keeper.write()
        self._exchange.settle()
        for peers, (asked, sent) in self._asked.items():
            # A record leaves when it is on disk here: so a home that restarts knows of every stamp that it gave.
            keeper.ask(peers, asked, sent, core.written)
        self._asked = {}
        if registry.asked:
            registry.settle()
        if self._inheritance.active:
            self._inheritance.settle()
        self._voting = core.voting and self._inheritance.serves
        keeper.answer()
        return core.finish()

    def _tick(self) -> None:
        core = self._core
        core.timer(TICK, core.now + self._options.repeat_s)
        if not self._voting:
            return
        self._repeat()
        for peer, kept in self._handover.due():
            self._ask((peer,), kept)
        if "replicas are never compared" not in self._bugs:
            self._exchange.tick()

    def _ask(self, peers: tuple[ReplicaId, ...], item: QueryItem | StoreItem) -> None:
        if peers:
            wanted, kept = self._asked.setdefault(peers, ([], []))
            if isinstance(item, QueryItem):
                wanted.append(item)
            else:
                kept.append(item)

    # ------------------------------------------------------------------------------------------------------ operations

    def _propose(self, command: Command) -> None:
        closed = ""
        if not self._voting or self._works.ending:
            # Another disk may have given stamps under this id, until the peers have taken this one on record.
            closed = Reason.SEALED if self._inheritance.closing else Reason.NOT_LEADER
        work = self._works.take(command, closed)
        if work is None:
            return
        at_home = self._homes.own(work.key)
        if at_home and not work.looks:
            self._write(work)
            return
        wanted = QueryItem(work.request, work.key, work.looks)
        self._ask(self._homes.nearest(work.key, self._options.r - at_home), wanted)
        if at_home:
            ticket, own = self._keeper.find(wanted)
            self._keeper.vote(ticket, own, work.request)

    def _heard(self, sender: ReplicaId, found: QueryResult) -> None:
        """Somebody has told what it holds."""
        work = self._works.under_way.get(found.request)
        if work is None or work.phase is not Phase.QUERY:
            return
        if found.stamp == NEVER and sender not in self._homes.of(work.key):
            return  # it holds nothing for others, which says nothing of what they hold
        work.found[sender] = found.stamp
        if found.stamp > work.stamp:
            work.stamp, work.record = found.stamp, found.record
        if len(work.found) < self._options.r:
            return
        if work.looks:
            self._repair(work)
        if work.reads:
            self._counters["reads"] += 1
            work.results = self._registers.read(work.record, work.command)
            self._answer(work)
        else:
            self._write(work)

    def _repair(self, work: Operation) -> None:
        """Send what was found to those who answered with something older."""
        if work.record is None:
            return
        kept = StoreItem(0, work.key, work.stamp, work.record)
        for replica, stamp in work.found.items():
            if stamp < work.stamp:
                self._counters["read_repairs"] += 1
                if replica == self._core.replica:
                    self._keeper.hold(kept)
                else:
                    self._ask((replica,), kept)

    def _write(self, work: Operation) -> None:
        record, work.results = self._registers.transition(work.record, work.command)
        if not record:
            self._answer(work)  # nothing to write, for example a deletion of what was not found
            return
        self._counters["writes"] += 1
        work.stamp, work.record = self._mint(work), record
        work.phase, work.asked = Phase.STORE, self._core.now
        kept = StoreItem(work.request, work.key, work.stamp, record)
        own, homes = self._core.replica, self._homes.of(work.key)
        self._ask(tuple(each for each in homes if each != own), kept)
        if own in homes:
            self._keeper.vote(self._keeper.hold(kept), None, work.request)

    def _mint(self, work: Operation) -> Stamp:
        """A stamp of its own, above all that this replica knows of under the key."""
        if "stamps begin anew after a restart" in self._bugs:
            self._minted += 1
            return Stamp(self._minted, self._core.replica, work.request)
        counter = max(work.stamp.counter, self._keeper.stamp_of(work.key).counter) + 1
        if "versions without writer id" in self._bugs:
            return Stamp(counter, 0, 0)
        return Stamp(counter, self._core.replica, work.request)

    def _is_stored(self, sender: ReplicaId, request: int) -> None:
        """Somebody has a record, or a later one, on disk."""
        work = self._works.under_way.get(request)
        if work is None or work.phase is not Phase.STORE:
            self._handover.stored(sender, request)
            return
        work.stored.add(sender)
        own, homes = self._core.replica, self._homes.of(work.key)
        if len(work.stored) < self._options.w or (own in homes and own not in work.stored):
            return
        self._answer(work)
        missing = [each for each in homes if each not in work.stored]
        if missing and own in work.stored:
            self._handover.owe(work.key, work.stamp, missing, request)

    def _answer(self, work: Operation) -> None:
        self._works.forget(work)
        self._core.effects.answers.append(Answer(work.command, work.results))

    def _repeat(self) -> None:
        """Turn to everybody with what was not answered in time: who is no home keeps a record for those who are."""
        core = self._core
        repeated = size = 0
        for work in list(self._works.under_way.values()):
            if work.asked + self._options.repeat_s > core.now:
                continue
            if repeated == REPEATED_MAX or size > RETRANSMIT_BYTES_MAX:
                break
            repeated += 1
            self._counters["repeats"] += 1
            work.asked = core.now
            if work.phase is Phase.QUERY:
                missing = tuple(each for each in core.others if each not in work.found)
                self._ask(missing, QueryItem(work.request, work.key, work.looks))
                continue
            assert work.record is not None
            size += len(work.record)
            kept = StoreItem(work.request, work.key, work.stamp, work.record)
            self._ask(tuple(each for each in core.others if each not in work.stored), kept)
            if core.replica not in work.stored and not self._homes.own(work.key):
                self._counters["kept_for_others"] += 1
                self._keeper.vote(self._keeper.hold(kept), None, work.request)

    # --------------------------------------------------------------------------------------------- a change of members

    def end(self) -> bool:
        """The epoch ends: take on nothing more. True once nothing is under way."""
        return self._works.end(self._options.repeat_s, self._works.forget)

    def stamp_of(self, key: bytes) -> Stamp:
        """The stamp of what this replica holds under a key."""
        return self._keeper.stamp_of(key)

    def take(self, key: bytes, stamp: Stamp, record: bytes) -> None:
        """Hold what a member of an epoch that has ended held, unless something later is held."""
        self._keeper.hold(StoreItem(0, key, stamp, record))

    # --------------------------------------------------------------------------------------------------------- queries

    def status(self) -> Status:
        """Every replica is like every other."""
        return Status(
            role="replica" if self._voting else "learner",
            leader=None,
            ballot="",
            decided={},
            delivered={},
            accepting=self._voting and not self._works.ending,
            in_flight=len(self._works.under_way),
            counters=dict(self._counters),
        )

    def check(self) -> None:
        """Assert the invariants of what is held and under way."""
        self._keeper.check()
        self._works.check()
        self._handover.check()
