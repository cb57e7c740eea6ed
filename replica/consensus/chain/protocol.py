"""One replica: its place in the chain, what it passes on, and how it gets back in."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from replica.consensus.composition.forwarding import Forwarder
from replica.consensus.interface import (
    NO_TICKET,
    Admitted,
    Command,
    Context,
    Effects,
    Event,
    Frontier,
    Message,
    PeerReset,
    Persisted,
    Proposed,
    Protocol,
    Put,
    ReadRequested,
    Reason,
    Received,
    Reconfigure,
    Reject,
    RejectRead,
    ReplicaId,
    Send,
    SnapshotInstalled,
    SnapshotTaken,
    SnapshotUnavailable,
    Status,
    TimerFired,
    Yield,
)
from replica.consensus.leader.batching import CommandQueue
from replica.consensus.slots.snapshot_requests import SnapshotRequester
from replica.consensus.slots.values import encode_batch
from replica.consensus.step import StepState

from .links import Links
from .log import Log
from .master import Master
from .messages import (
    FROZEN_KEY,
    STATE_TABLE,
    CommitQuery,
    CommitReply,
    CopyReply,
    CopyRequest,
    CurrentView,
    Decided,
    Detour,
    Forward,
    FreezeRecord,
    Heartbeat,
    JoinReady,
    Pass,
    ProposeView,
    ViewRequest,
)
from .messages import MasterMessage as Wrapped
from .options import ChainOptions
from .reads import Reads

TICK_TIMER: Final = "tick"
THAW_TIMEOUTS: Final = 4
"""Who has frozen is set free after so many times ``suspicion_s``."""

COPY_CHUNKS: Final = 4
"""Chunks in answer to one request of a replica outside the chain: with one a round trip, it may never catch up."""

_marks = msgspec.msgpack.Decoder(CurrentView)


class Chain(Protocol):
    """The package's docstring tells the theory."""

    def __init__(self, context: Context, options: ChainOptions, *, bugs: frozenset[str] = frozenset()) -> None:
        """``bugs`` plants known mistakes for tests (see `planted`); no option reaches them."""
        self._context = context
        self._options = options
        self._bugs = bugs
        self._core = core = StepState(context)
        self._majority = len(context.configuration.replicas) // 2 + 1
        self._counters: Counter[str] = Counter()
        self._forwarding = Forwarder(core, options, self._counters, Forward)
        self._intake = CommandQueue(core, options)
        self._under_way: set[tuple[int, int, int]] = set()
        """What the head has taken on and not delivered: session, sequence, count."""
        self._links = Links(core, options.suspicion_s)
        self._log = Log(core, options.tail_slots)
        self._master = Master(core, context, options, bugs)
        self._reads = Reads(core, options.reads_max)
        self._wishes = SnapshotRequester(core)
        self._number = -1
        """The order that this replica acts in."""
        self._begun = NO_TICKET
        """The ticket under which that is durable."""
        self._passed = 0
        """What has been passed on in it."""
        self._passed_at = 0.0
        """When the oldest of what is under way was passed on, or the last of it was decided."""
        self._decided = 0
        """How far everything was decided at the last look."""
        self._early: dict[int, bytes] = {}
        """By position, what has overtaken something on its way here."""
        self._roll_call = 0
        """The round of a question that no other start of this replica has asked."""
        self._listened_to = not core.others
        """Has somebody answered it who holds no more than this replica?"""
        self._frozen: int | None = None
        self._frozen_at = 0.0
        self._frozen_under = NO_TICKET
        """The ticket under which the freeze is durable, and with it the log."""
        self._rested_at = 0.0
        """From when on this member would freeze for another newcomer."""
        self._source: ReplicaId | None = None
        """Outside the chain: the member that this replica copies from."""
        self._copied_at = 0.0
        self._handlers: dict[type[Message], Callable[[ReplicaId, Any], None]] = {
            Wrapped: lambda sender, message: self._master.hear(Received(sender, message.message)),
            Forward: self._on_forward,
            Pass: self._on_pass,
            Decided: self._on_decided,
            Heartbeat: self._on_alive,
            CopyRequest: self._on_copy,
            CopyReply: self._on_copied,
            JoinReady: self._on_ready,
            ProposeView: lambda _, message: self._master.on_propose(message),
            CommitQuery: self._on_ask,
            CommitReply: self._on_told,
            ViewRequest: lambda sender, _: self._master.on_behind(sender),
            CurrentView: lambda _, message: self._learn(message),
            Detour: self._on_detour,
        }

    # ----------------------------------------------------------------------------------------------------------- place

    @property
    def _members(self) -> tuple[ReplicaId, ...]:
        return self._master.order.members

    @property
    def _place(self) -> int | None:
        """Where this replica stands, counted from the head; None: outside."""
        members = self._members
        return members.index(self._core.replica) if self._core.replica in members else None

    @property
    def _is_head(self) -> bool:
        return self._members[0] == self._core.replica

    @property
    def _is_frozen(self) -> bool:
        return self._frozen == self._number

    # ---------------------------------------------------------------------------------------------------------- driver

    def start(self, now: float) -> Effects:
        """Rebuild from stable storage. Raises `CorruptRecord`."""
        core, context = self._core, self._context
        core.begin(now)
        self._links.start()
        # Below the rounds of reads. A disk that went back repeats an incarnation, so that can't name a start.
        self._roll_call = -1 - (core.randomness.randrange(0, 1 << 60) ^ int(now * 1e6))
        frozen = core.stable.get(STATE_TABLE, FROZEN_KEY)
        if isinstance(frozen, FreezeRecord):
            self._frozen, self._frozen_at = frozen.number, now
        assert isinstance(context.applied, int)
        assert isinstance(context.snapshot, int)
        self._log.restore(context.applied, context.snapshot)
        self._master.start()
        self._heed(context.snapshot_mark)
        core.timer(TICK_TIMER, now + self._options.heartbeat_s)
        self._settle()
        return core.finish()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        """One turn."""
        core = self._core
        core.begin(now)
        for event in events:
            match event:
                case Received(sender, message):
                    self._links.heard(sender)
                    self._receive(sender, message)
                case Proposed():
                    self._propose(event)
                case Persisted(ticket):
                    core.durable = ticket
                    self._master.persisted(ticket)
                case TimerFired(name) if name == TICK_TIMER:
                    self._tick()
                case TimerFired(name):
                    assert self._master.timer_fired(name), f"a timer {name!r} that nobody set"
                case ReadRequested(token) if core.voting:
                    self._reads.on_read(token)
                case ReadRequested(token) | Reconfigure(token):
                    core.effects.refused_reads.append(RejectRead(token, Reason.UNSUPPORTED))
                case SnapshotTaken(frontier):
                    assert isinstance(frontier, int)
                    self._log.truncate(frontier)
                case SnapshotInstalled(frontier, mark):
                    assert isinstance(frontier, int)
                    self._heed(mark)
                    self._log.install(frontier)
                    self._under_way.clear()
                    self._wishes.forget()
                case SnapshotUnavailable():
                    self._wishes.forget()
                case _:
                    self._on_rare(event)
        self._settle()
        return core.finish()

    def _receive(self, sender: ReplicaId, message: Message) -> None:
        if self._core.voting or isinstance(message, Wrapped | Decided | CopyReply | CurrentView | Detour):
            self._handlers[type(message)](sender, message)

    def _on_detour(self, _over: ReplicaId, detour: Detour) -> None:
        core = self._core
        if detour.to in core.others:
            core.send(detour.to, detour)
        elif detour.to == core.replica and detour.sender in core.others:
            self._receive(detour.sender, detour.message)

    def _on_rare(self, event: Event) -> None:
        if isinstance(event, Admitted):
            self._core.voting = True
        elif not isinstance(event, PeerReset | Yield):
            raise TypeError(f"{type(event).__name__} is no event")
        self._master.hear(event)
        if isinstance(event, PeerReset):
            self._passed_at = 0.0

    def _settle(self) -> None:
        """What follows from the events of a turn."""
        core, log = self._core, self._log
        self._master.settle()
        self._follow()
        place = self._place
        if place is not None and core.voting and not self._is_frozen:
            if place == 0 and self._listened_to:
                self._take_on()
            if place + 1 < len(self._members):
                self._pass_on(self._members[place + 1])
            elif len(self._members) >= self._majority and core.durable >= self._begun and log.firm > log.decided:
                log.decide(log.firm)
                core.broadcast(Decided(self._number, log.decided))
        while commands := log.deliver():
            self._forwarding.delivered(commands)
            if self._under_way:
                self._under_way.difference_update(map(_name, commands))
        self._reads.settle(self._master.order, self._own_answer(), self._options.retransmit_s)
        if core.writes:
            log.record()
        self._links.divert()

    # ---------------------------------------------------------------------------------------------------------- orders

    def snapshot_mark(self, frontier: Frontier) -> bytes:
        """The order: what a snapshot holds was decided in this one or before."""
        return msgspec.msgpack.encode(self._master.standing)

    def _heed(self, mark: bytes) -> None:
        """Nobody stays in an order with a state from a later one: it would tell its fellows there that positions are
        decided at which they hold something else."""
        if mark:
            self._learn(_marks.decode(mark))

    def _learn(self, standing: CurrentView) -> None:
        self._master.on_stands(standing)
        self._follow()

    def _follow(self) -> None:
        """Act in the last order that is known."""
        core, log = self._core, self._log
        if self._number == self._master.order.number:
            return
        self._number, self._begun = self._master.order.number, core.written
        self._counters["orders"] += 1
        self._source = None
        self._early.clear()
        log.sure = log.last if self._place is not None or self._is_frozen else log.decided
        self._passed, self._passed_at = log.decided, core.now
        if not self._is_head:
            # Those who wait here ask the new head; those who wait elsewhere do so themselves.
            self._intake = CommandQueue(core, self._options)
            self._under_way.clear()

    # ------------------------------------------------------------------------------------------------------- the chain

    def _propose(self, event: Proposed) -> None:
        core = self._core
        if not core.voting:
            core.effects.rejections.extend(Reject(command, Reason.NOT_LEADER, True) for command in event.commands)
            return
        taken = tuple(command for command in event.commands if self._forwarding.take(command, 0))
        if self._is_head:
            self._enqueue(taken)
        elif taken:
            self._forward(taken)

    def _on_forward(self, _sender: ReplicaId, message: Forward) -> None:
        head = self._members[0]
        if self._is_head:
            self._enqueue(message.commands)
        elif self._links.reaches(head):
            self._forwarding.forward(0, message.commands, head)

    def _forward(self, commands: tuple[Command, ...]) -> None:
        """To the head, or to somebody who may reach it."""
        reachable = [each for each in self._members if self._links.reaches(each)]
        if reachable:
            self._forwarding.forward(0, commands, reachable[0])

    def _enqueue(self, commands: tuple[Command, ...]) -> None:
        """The head has commands wait for their turn, but for those that are under way: who is slow is asked more than
        once. What there is no room for is not refused, since whoever passed it on will do so again."""
        rejections = self._core.effects.rejections
        refused = len(rejections)
        fresh = [command for command in commands if _name(command) not in self._under_way]
        self._under_way.update(_name(command) for command in fresh if command.session)
        self._intake.offer(fresh)
        self._under_way.difference_update(_name(reject.command) for reject in rejections[refused:])
        del rejections[refused:]

    def _take_on(self) -> None:
        """The head gives what waits its positions."""
        log = self._log
        while self._intake and log.last - log.decided < self._options.passing_max:
            log.append(encode_batch(self._intake.take()))

    def _pass_on(self, successor: ReplicaId) -> None:
        core, log = self._core, self._log
        early = "passed on before its sync" in self._bugs
        firm = log.sure if early else log.firm
        self._passed = max(self._passed, log.decided)
        if self._passed == log.decided:
            self._passed_at = core.now
        while self._passed < firm:
            first = self._passed + 1
            values = log.values(first, firm, self._options.chunk_bytes_max)
            core.send(successor, Pass(self._number, first, values, log.decided))
            self._passed += len(values)

    def _on_pass(self, sender: ReplicaId, message: Pass) -> None:
        place = self._place
        if message.number == self._number and place and self._members[place - 1] == sender and not self._is_frozen:
            log, early = self._log, self._early
            if log.last + 1 < message.first <= log.last + self._options.passing_max:
                early.update(enumerate(message.values, message.first))
            log.take(message.first, message.values, message.decided)
            if early:
                while log.last + 1 in early:
                    log.take(log.last + 1, (early.pop(log.last + 1),), message.decided)
                self._early = {position: value for position, value in early.items() if position > log.last}

    def _on_alive(self, sender: ReplicaId, message: Heartbeat) -> None:
        self._links.on_alive(sender, message)
        if message.number < self._number and sender != self._master.leader:
            self._master.on_behind(sender)
        elif message.number == self._number and self._place is not None:
            self._log.decide(message.decided)

    def _on_decided(self, _sender: ReplicaId, message: Decided) -> None:
        if message.number == self._number and self._place is not None:
            self._log.decide(message.decided)

    # ------------------------------------------------------------------------------------------------ leaving, joining

    def _tick(self) -> None:
        core, log, options = self._core, self._log, self._options
        core.timer(TICK_TIMER, core.now + options.heartbeat_s)
        core.broadcast(self._links.review(self._number, log.decided))
        for commands in self._forwarding.due().values():
            if self._is_head:
                self._enqueue(commands)
            else:
                self._forward(commands)
        if not core.voting:
            return
        self._mend()
        place = self._place
        if place is None:
            self._copy()
            return
        if place == 0 and not self._listened_to:
            core.effects.sends.append(Send(self._members[1:2], CommitQuery(self._number, self._roll_call)))
        if log.decided > self._decided:
            self._decided, self._passed_at = log.decided, core.now
        elif core.now >= self._passed_at + options.retransmit_s:
            self._passed, self._passed_at = log.decided, core.now
        if place + 1 == len(self._members) and not self._is_frozen:
            core.broadcast(Decided(self._number, log.decided))

    def _present(self) -> tuple[ReplicaId, ...]:
        """The members that the master's leader reaches; nobody, if it does not reach this replica."""
        around = self._links.around(self._master.leader)
        return tuple(member for member in self._members if member in around)

    def _mend(self) -> None:
        """Have an order end in which a member is silent, or somebody has been frozen for long."""
        core = self._core
        if self._master.leader == core.replica and self._majority <= len(self._present()) < len(self._members):
            self._master.propose(self._present())
        elif self._is_frozen and core.now >= self._frozen_at + THAW_TIMEOUTS * self._options.suspicion_s:
            self._master.propose(self._members)

    def _copy(self) -> None:
        """Outside the chain: ask the last member that is there for what it has, and to be let in."""
        core, log = self._core, self._log
        if self._is_frozen:
            core.effects.sends.append(Send(self._members, JoinReady(self._number, log.last), core.written))
            return
        present = self._present()
        sources = [member for member in present or self._members if self._links.reaches(member)]
        if not sources or self._wishes.is_pending(log.decided):
            return
        if sources[-1] != self._source:
            # Further down the chain less is held.
            self._source, log.sure = sources[-1], log.decided
        if core.now >= self._copied_at + self._options.heartbeat_s:
            self._copied_at = core.now
            core.send(sources[-1], CopyRequest(self._number, log.sure + 1, bool(present)))

    def _on_copy(self, sender: ReplicaId, message: CopyRequest) -> None:
        core, log = self._core, self._log
        if message.number != self._number or self._place is None or message.first > log.last + 1:
            return
        if message.first <= log.floor:
            core.send(sender, CopyReply(self._number, message.first, (), log.decided, log.floor, False))
            return
        first = message.first
        values = log.values(first, log.last, self._options.chunk_bytes_max)
        for _ in range(COPY_CHUNKS - 1):
            if first + len(values) > log.last:
                break
            core.send(sender, CopyReply(self._number, first, values, log.decided, log.floor, False, True), core.written)
            first += len(values)
            values = log.values(first, log.last, self._options.chunk_bytes_max)
        joins = message.joins and first + len(values) - 1 == log.last
        if joins and not self._is_frozen and self._may_freeze():
            self._counters["frozen"] += 1
            self._rested_at = core.now + 2 * THAW_TIMEOUTS * self._options.suspicion_s
            if not self._careless:
                self._freeze()
        frozen = joins and (self._is_frozen or self._careless)
        core.send(sender, CopyReply(self._number, first, values, log.decided, log.floor, frozen), core.written)

    @property
    def _careless(self) -> bool:
        return "a newcomer is let in without a freeze" in self._bugs

    def _may_freeze(self) -> bool:
        """Some time after the last, so that a newcomer that comes and goes does not hold up the chain for good; at once
        where the chain can't go on without."""
        present = self._present()
        return self._core.replica in present and (len(present) < self._majority or self._core.now >= self._rested_at)

    def _freeze(self) -> None:
        self._frozen, self._frozen_at = self._number, self._core.now
        self._core.writes.append(Put(STATE_TABLE, FROZEN_KEY, FreezeRecord(self._number)))
        self._frozen_under = self._core.written

    def _on_copied(self, sender: ReplicaId, message: CopyReply) -> None:
        log = self._log
        if message.number != self._number or sender != self._source or self._is_frozen:
            return
        if message.floor >= message.first and not message.values:
            if message.floor > log.decided and not self._wishes.is_pending(log.decided):
                self._wishes.request(sender, message.floor)
            return
        if message.first != log.sure + 1:
            return
        log.take(message.first, message.values, message.decided)
        if message.frozen:
            log.cut(log.sure)
            self._freeze()
        if message.more:
            self._copied_at = self._core.now
        elif message.values or message.frozen:
            self._copied_at = 0.0
            self._copy()

    def _on_ready(self, sender: ReplicaId, message: JoinReady) -> None:
        place, members = self._place, self._members
        if message.number != self._number or place is None or sender in members:
            return
        # The sender may have frozen with another member, so its word does not show that the freeze here is durable.
        frozen = self._is_frozen and self._core.durable >= self._frozen_under
        if (frozen and message.last == self._log.last) or self._careless:
            self._master.propose((*members[: place + 1], sender, *members[place + 1 :]))

    # ----------------------------------------------------------------------------------------------------------- reads

    def _own_answer(self) -> int | None:
        """How far everything is decided that was decided before now, as far as this replica can tell; None: it can't.

        A tail that has just become one may hold what was decided before, and not know it. Behind a frozen member a
        newcomer may be deciding already.
        """
        if self._is_frozen and self._place is not None:
            return None
        return self._log.firm if self._members[-1] == self._core.replica else self._log.decided

    def _on_told(self, sender: ReplicaId, message: CommitReply) -> None:
        if message.round == self._roll_call:
            self._listened_to |= message.decided <= self._log.last
        else:
            self._reads.on_told(sender, message)

    def _on_ask(self, sender: ReplicaId, message: CommitQuery) -> None:
        own = self._own_answer()
        if own is not None and (message.number == self._number or "a deposed tail answers" in self._bugs):
            self._core.send(
                sender, CommitReply(message.number, message.round, self._log.last if message.round < 0 else own)
            )

    # --------------------------------------------------------------------------------------------------------- queries

    def status(self) -> Status:
        """The replica's own view."""
        place, log = self._place, self._log
        last = len(self._members) - 1
        role = "spare" if place is None else "head" if place == 0 else "tail" if place == last else "middle"
        return Status(
            role=role if self._core.voting else "learner",
            leader=None,
            ballot=str(self._number),
            decided=log.decided,
            delivered=log.delivered,
            accepting=self._core.voting and not self._forwarding.full,
            log_first=log.floor + 1,
            queued=self._forwarding.operations,
            in_flight=log.last - log.decided,
            counters=dict(self._counters),
        )

    def check(self) -> None:
        """Assert the invariants of this replica."""
        self._log.check()
        assert self._place is None or self._log.sure == self._log.last, "a member holds what it is not sure of"
        self._master.check()
        self._forwarding.check()
        self._intake.check()


def _name(command: Command) -> tuple[int, int, int]:
    return command.session, command.sequence, command.count
