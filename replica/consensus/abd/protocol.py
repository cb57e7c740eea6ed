"""One replica's half: it carries out the operations of its own clients, and holds records for everybody."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence
from math import inf
from typing import Final

from replica.consensus.handover import TIMER as HANDOVER_TIMER
from replica.consensus.handover import StateHandover
from replica.consensus.handover.messages import MESSAGES as HANDOVER_MESSAGES
from replica.consensus.handover.messages import TABLES as HANDOVER_TABLES
from replica.consensus.interface import (
    Admitted,
    Answer,
    Capabilities,
    Command,
    Context,
    Effects,
    Event,
    Message,
    Persisted,
    Proposed,
    Protocol,
    ProtocolSpec,
    ReadRequested,
    Reason,
    Received,
    Reconfigure,
    RejectRead,
    ReplicaId,
    Status,
    TimerFired,
)
from replica.consensus.quorums import Quorums
from replica.consensus.step import StepState

from .handover import RegisterHandover
from .messages import (
    TABLE,
    Fetch,
    FetchReply,
    ListStamps,
    Query,
    QueryItem,
    QueryReply,
    QueryResult,
    Register,
    Stamp,
    StampList,
    Store,
    StoreAck,
    StoreItem,
)
from .operations import Operation, OperationTable, Phase
from .options import AbdOptions, parse_quorums, quorums_of, refit_options, validate
from .registers import RETRANSMIT_BYTES_MAX, RegisterStore

REPEAT: Final = "repeat"
"""The timer that looks after requests without an answer."""

QUIET_S: Final = 1.0
"""A peer that has asked nothing for so long is taken to have no clients."""

# Looking a member of an enumeration up costs as much as a call.
_QUERY: Final = Phase.QUERY
_STORE: Final = Phase.STORE


class Abd(Protocol):
    """See the package."""

    def __init__(
        self,
        context: Context,
        options: AbdOptions,
        *,
        quorums: Quorums | None = None,
        bugs: frozenset[str] = frozenset(),
    ) -> None:
        """``bugs`` are for the tests that have to find them (`replica.consensus.abd.planted`)."""
        if context.registers is None:
            raise ValueError("ABD needs to be told what records mean: the driver gave it no registers")
        self._turn = turn = StepState(context)
        self._me = context.replica
        self._run = context.incarnation
        self._registers = context.registers
        self._options = options
        self._quorums = quorums or quorums_of(context.configuration, options)
        self._peers = tuple(each for each in context.configuration.replicas if each != self._me)
        self._sizes = (self._quorums.phase1_size, self._quorums.phase2_size)
        self._queried: Collection[ReplicaId] = self._peers
        """Whose answers ended the last query."""
        self._holders: Collection[ReplicaId] = ()
        """The same for the last store."""
        self._asked_at = dict.fromkeys(self._peers, -inf)
        self._bugs = bugs
        self._now = 0.0
        self._works = OperationTable(turn, options.queue_max, options.queue_bytes_max)
        self._using: dict[bytes, tuple[int, int]] = {}
        """By key that is being written from here: the highest counter used, and how many writes are under way.

        It is kept until the last of them is done, those that still query included: they may have been answered before
        another stored what it had minted.
        """
        self._keeper = RegisterStore(
            turn,
            options.chunk_bytes_max,
            self._heard,
            self._is_stored,
            hasty="acknowledged before its sync" in bugs,
        )
        self._wanted: list[QueryItem] = []
        self._kept: list[StoreItem] = []
        self._armed = False
        self._counters: Counter[str] = Counter()
        """What happened how often since the start."""
        self._registry = RegisterHandover(turn, self, options.chunk_bytes_max)
        self._inheritance = StateHandover(
            turn,
            context.configuration,
            self._registry,
            lambda configuration: quorums or parse_quorums(configuration),
            pause_s=options.repeat_s,
            bugs=bugs,
        )
        self._registry.inheritance = self._inheritance
        self._voting = False
        """May this replica take part? Not before its disk is on record, nor without what it should have inherited, nor
        once its epoch ends."""

    # ---------------------------------------------------------------------------------------------------------- driver

    def start(self, now: float) -> Effects:
        """Nothing is under way, and the records are read when they are needed."""
        self._now = now
        self._turn.begin(now)
        self._inheritance.start()
        return self._finish(self._turn.effects)

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """Digest events; everything that they ask for leaves together."""
        self._now = now
        self._turn.begin(now)
        effects, under_way = self._turn.effects, self._works.under_way
        for event in events:
            match event:
                case Received(sender, Query(wanted)):
                    self._asked_at[sender] = now
                    if self._voting:
                        self._keeper.queried(sender, wanted)
                case Received(sender, QueryReply(found)):
                    for each in found:
                        if each.request in under_way:
                            self._heard(sender, each)
                case Received(sender, Store(kept)):
                    self._asked_at[sender] = now
                    if self._voting:
                        self._keeper.asked_to_store(sender, kept)
                case Received(sender, StoreAck(requests)):
                    for request in filter(under_way.__contains__, requests):
                        self._is_stored(sender, request)
                case Proposed(commands):
                    for command in commands:
                        self._propose(command)
                case Persisted(ticket):
                    self._keeper.persisted(ticket)
                case TimerFired(name) if name == HANDOVER_TIMER:
                    self._inheritance.on_timer()
                case TimerFired():
                    self._armed = False
                    self._repeat()
                case Received(sender, message):
                    self._on_rare(sender, message)
                case Admitted():
                    self._turn.voting = True
                    self._voting = self._inheritance.serves
                case Reconfigure():
                    self._inheritance.on_reconfigure(event)
                case ReadRequested(token):
                    effects.refused_reads.append(RejectRead(token, Reason.UNSUPPORTED))
                case _:
                    pass
        return self._finish(effects)

    def _on_rare(self, sender: ReplicaId, message: Message) -> None:
        """Something about a change of the members."""
        if isinstance(message, ListStamps | StampList | Fetch | FetchReply):
            self._registry.on_message(sender, message)
        else:
            self._inheritance.on_message(sender, message)

    def status(self) -> Status:
        """Every replica is like every other."""
        return Status(
            role="replica",
            leader=None,
            ballot="",
            decided={},
            delivered={},
            accepting=self._voting and not self._works.ending,
            in_flight=len(self._works.under_way),
            counters=dict(self._counters),
        )

    @property
    def spare(self) -> Collection[ReplicaId]:
        """Those outside the last quorums, unless they have clients: these wait for answers."""
        if self._inheritance.active:
            return ()
        since, queried, holders = self._now - QUIET_S, self._queried, self._holders
        return [peer for peer, at in self._asked_at.items() if at < since and not (peer in queried or peer in holders)]

    def can_wait(self, message: Message) -> bool:
        """Answers that come when everything is over."""
        return not self._works.under_way and isinstance(message, QueryReply | StoreAck)

    def check(self) -> None:
        """What must hold between two steps."""
        self._keeper.check()
        assert not self._wanted
        assert not self._kept
        self._works.check()
        writing: dict[bytes, int] = {}
        for work in self._works.under_way.values():
            if not work.reads:
                writing[work.key] = writing.get(work.key, 0) + 1
        assert writing == {key: count for key, (_, count) in self._using.items()}

    # ------------------------------------------------------------------------------------------------------ operations

    def _propose(self, command: Command) -> None:
        closed = ""
        if not self._voting or self._works.ending:
            # Another disk may have minted stamps under this id: until the peers have taken this one on record, none may
            # be minted here.
            closed = Reason.SEALED if self._inheritance.closing else Reason.NOT_LEADER
        work = self._works.take(command, closed)
        if work is None:
            return
        if not work.reads:
            used, count = self._using.get(work.key, (0, 0))
            self._using[work.key] = (used, count + 1)
        wanted = QueryItem(work.request, work.key, work.looks)
        self._wanted.append(wanted)
        ticket, own = self._keeper.find(wanted)
        self._keeper.vote(ticket, own, work.request)

    def _heard(self, sender: ReplicaId, found: QueryResult) -> None:
        """Somebody has told what it holds."""
        work = self._works.under_way.get(found.request)
        if work is None or work.phase is not _QUERY:
            return
        work.found[sender] = found.stamp
        if found.stamp > work.stamp:
            work.stamp, work.record = found.stamp, found.record
        if len(work.found) < self._sizes[0] or not self._quorums.phase1(work.found.keys()):
            return
        self._queried = work.found
        if work.reads:
            work.results = self._registers.read(work.record, work.command)
        else:
            # Where the record that is replaced makes no difference, nobody has sent it.
            record, work.results = self._registers.transition(work.record, work.command)
            if record:
                self._counters["writes"] += 1
                work.record, work.stamp = record, self._mint(work.key, work.stamp)
                self._store(work)
                return
            # Nothing to write, for example a deletion of what is not there: it is a read that found that.
        holders = {replica for replica, stamp in work.found.items() if stamp == work.stamp}
        settled = work.record is None or self._quorums.phase2(holders)
        if settled or "reader without write-back" in self._bugs:
            # Nothing was ever written, or what was read lies where every later query finds it.
            self._counters["reads_in_one_round"] += 1
            self._answer(work)
            return
        self._counters["write_backs"] += 1
        self._store(work)

    def _mint(self, key: bytes, highest: Stamp) -> Stamp:
        """A stamp above ``highest`` that nobody has ever used on the key, nor will."""
        used, count = self._using[key]
        if "a stamp shared by two writes" in self._bugs:
            used = 0
        counter = max(highest.counter, used) + 1
        self._using[key] = (counter, count)
        if "versions without writer id" in self._bugs:
            return Stamp(counter, 0, 0)
        return Stamp(counter, self._me, 0 if "stamps used again after a crash" in self._bugs else self._run)

    def _store(self, work: Operation) -> None:
        assert work.record is not None
        work.phase = _STORE
        work.asked = self._now
        kept = StoreItem(work.request, work.key, work.stamp, work.record)
        self._kept.append(kept)
        self._keeper.vote(self._keeper.hold(kept), None, work.request)

    def _is_stored(self, sender: ReplicaId, request: int) -> None:
        work = self._works.under_way.get(request)
        if work is None or work.phase is not _STORE:
            return
        work.stored.add(sender)
        if len(work.stored) >= self._sizes[1] and self._quorums.phase2(work.stored):
            self._holders = work.stored
            self._answer(work)

    def _answer(self, work: Operation) -> None:
        self._forget(work)
        self._turn.effects.answers.append(Answer(work.command, work.results))

    def _forget(self, work: Operation) -> None:
        self._works.forget(work)
        if not work.reads:
            used, count = self._using[work.key]
            if count > 1:
                self._using[work.key] = (used, count - 1)
            else:
                del self._using[work.key]

    def end(self) -> bool:
        """The epoch ends: take on nothing more. True once nothing is under way."""
        return self._works.end(self._options.repeat_s, self._forget)

    def _repeat(self) -> None:
        """Ask again for what was not answered, of those who did not answer."""
        wanted: dict[ReplicaId, list[QueryItem]] = {}
        kept: dict[ReplicaId, list[StoreItem]] = {}
        repeated = size = 0
        for work in self._works.under_way.values():
            if work.asked + self._options.repeat_s > self._now:
                continue
            if repeated == self._options.repeat_max or size > RETRANSMIT_BYTES_MAX:
                break
            repeated += 1
            self._counters["repeats"] += 1
            size += len(work.record or b"") if work.phase is _STORE else 0
            work.asked = self._now
            for peer in self._peers:
                if work.phase is _QUERY and peer not in work.found:
                    wanted.setdefault(peer, []).append(QueryItem(work.request, work.key, work.looks))
                elif work.phase is _STORE and peer not in work.stored:
                    assert work.record is not None
                    kept.setdefault(peer, []).append(StoreItem(work.request, work.key, work.stamp, work.record))
        for peer in self._peers:
            self._keeper.ask((peer,), wanted.get(peer, []), kept.get(peer, []))

    # --------------------------------------------------------------------------------------------------------- holding

    def stamp_of(self, key: bytes) -> Stamp:
        """The stamp of what this replica holds under a key."""
        return self._keeper.stamp_of(key)

    def take(self, key: bytes, stamp: Stamp, record: bytes) -> None:
        """Hold what a member of an epoch that has ended held, unless something later is held."""
        self._keeper.hold(StoreItem(0, key, stamp, record))

    def _finish(self, effects: Effects) -> Effects:
        """Send off what the step has gathered."""
        turn, keeper = self._turn, self._keeper
        if keeper.fresh:
            if self._registry.written:
                self._registry.wrote(keeper.fresh)
            keeper.write()
        if self._registry.asked:
            self._registry.settle()
        if self._inheritance.active:
            self._inheritance.settle()
        self._voting = turn.voting and self._inheritance.serves
        if self._peers:
            keeper.ask(self._peers, self._wanted, self._kept)
        self._wanted, self._kept = [], []
        keeper.answer()
        if self._works.under_way and not self._armed and self._peers:
            self._armed = True
            effects.timers[REPEAT] = self._now + self._options.repeat_s
        return turn.finish()


PROTOCOL: Final = ProtocolSpec(
    name="abd",
    summary="an atomic register a key at majorities of replicas, without consensus",
    capabilities=Capabilities(
        total_order=False,
        transactions=False,
        compare_and_set=False,
        exactly_once=False,
        reads=frozenset({"quorum"}),
        routing="nearest",
        crash_recovery=True,
        reconfiguration=True,
        footprints=True,
        registers=True,
    ),
    messages=(Query, QueryReply, Store, StoreAck, ListStamps, StampList, Fetch, FetchReply, *HANDOVER_MESSAGES),
    tables={TABLE: Register, **HANDOVER_TABLES},
    options=AbdOptions,
    create=Abd,
    validate=validate,
    quorums=quorums_of,
    refit=refit_options,
    inherits=True,
    registers=(TABLE, lambda register: (register.stamp, register.record)),
)
