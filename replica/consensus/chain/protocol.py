"""The chain replica: passes entries down the chain, follows view changes and rejoins after removal."""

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
    RejectRequest,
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
from replica.consensus.planting import plant
from replica.consensus.slots.snapshot_requests import SnapshotRequester
from replica.consensus.slots.values import encode_batch
from replica.consensus.step import StepState

from .leases import ViewLeases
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
    LeaseGrant,
    LeaseRequest,
    MasterMessage,
    Pass,
    ProposeView,
    ViewRequest,
)
from .options import ChainOptions
from .reads import Reads

TICK_TIMER: Final = "tick"
THAW_TIMEOUTS: Final = 4
"""A frozen replica proposes a new view, which unfreezes it, after this many times ``suspicion_s``."""

JOIN_SYNCS: Final = 8
"""On a slow disk it waits for this many syncs instead."""

COPY_CHUNKS: Final = 4
"""Chunks sent per `CopyRequest`. With one per round trip, a replica might never catch up."""

_marks = msgspec.msgpack.Decoder(CurrentView)


class Chain(Protocol):
    """One replica of chain replication or CRAQ. The package docstring describes the protocol."""

    def __init__(
        self, context: Context, options: ChainOptions, *, tail_reads: bool = False, bugs: frozenset[str] = frozenset()
    ) -> None:
        """With ``tail_reads``, only the tail reads locally. ``bugs`` is for tests only (see `planted`)."""
        self._context = context
        self._options = options
        self._state = state = StepState(context)
        self._majority = len(context.configuration.replicas) // 2 + 1
        self._counters: Counter[str] = Counter()
        self._forwarding = Forwarder(state, options, self._counters, Forward)
        self._intake = CommandQueue(state, options)
        self._in_flight: set[tuple[int, int, int]] = set()
        """The commands that the head has accepted and not delivered, as (session, sequence, count)."""
        self._links = Links(state, options.suspicion_s)
        self._log = Log(state, options.tail_slots)
        self._master = Master(state, context, options, bugs)
        self._reads = Reads(state, options.reads_max, leases=bool(options.view_lease_s))
        self._leases = ViewLeases(state, options)
        self._tail_reads = tail_reads
        self._snapshot_requests = SnapshotRequester(state)
        self._number = -1
        """The number of the view that this replica acts in."""
        self._view_ticket = NO_TICKET
        """The ticket under which that view is durable."""
        self._passed = 0
        """The last position passed on in that view."""
        self._hop_s = 0.0
        """How long the undecided entries were seen to be on their way to the successor."""
        self._passed_at = 0.0
        """When the oldest entry in flight was passed on, or the last one was decided."""
        self._decided = 0
        """The last decided position at the previous tick."""
        self._early: dict[int, bytes] = {}
        """Values that arrived out of order, by position."""
        self._startup_round = 0
        """The round of the head's start-up query, unique to this start of the replica."""
        self._head_confirmed = not state.others
        """True once a successor that holds no more than this replica has answered that query."""
        self._frozen: int | None = None
        self._frozen_at = 0.0
        self._freeze_ticket = NO_TICKET
        """The ticket under which the freeze is durable, and with it the log."""
        self._may_freeze_at = 0.0
        """The earliest time at which this member freezes for another newcomer."""
        self._source: ReplicaId | None = None
        """Outside the chain: the member that this replica copies from."""
        self._copied_at = 0.0
        self._handlers: dict[type[Message], Callable[[ReplicaId, Any], None]] = {
            MasterMessage: lambda sender, message: self._master.enqueue(Received(sender, message.message)),
            Forward: self._on_forward,
            Pass: self._on_pass,
            Decided: self._on_decided,
            Heartbeat: self._on_heartbeat,
            CopyRequest: self._on_copy,
            CopyReply: self._on_copy_reply,
            JoinReady: self._on_ready,
            ProposeView: lambda _, message: self._master.on_propose(message),
            CommitQuery: self._on_commit_query,
            CommitReply: self._on_commit_reply,
            ViewRequest: lambda sender, _: self._master.send_view(sender),
            CurrentView: lambda _, message: self._adopt_view(message),
            Detour: self._on_detour,
            LeaseRequest: self._leases.on_request,
            LeaseGrant: self._leases.on_grant,
        }
        plant(self, bugs, __package__)

    # --------------------------------------------------------------------------------------------------------- position

    @property
    def _members(self) -> tuple[ReplicaId, ...]:
        return self._master.view.members

    @property
    def _index(self) -> int | None:
        """This replica's index in the chain, from the head; None if it is outside."""
        members = self._members
        return members.index(self._state.replica) if self._state.replica in members else None

    @property
    def _is_head(self) -> bool:
        return self._members[0] == self._state.replica

    @property
    def _is_tail(self) -> bool:
        return self._members[-1] == self._state.replica

    @property
    def _is_frozen(self) -> bool:
        return self._frozen == self._number

    # ---------------------------------------------------------------------------------------------------------- driver

    def start(self, now: float) -> Effects:
        """Rebuild from stable storage. Raises `CorruptRecord`."""
        state, context = self._state, self._context
        state.begin(now)
        self._links.start()
        # Negative, unlike the rounds of reads. A rolled-back disk repeats an incarnation, so that cannot serve as the
        # id.
        self._startup_round = -1 - (state.randomness.randrange(0, 1 << 60) ^ int(now * 1e6))
        frozen = state.stable.get(STATE_TABLE, FROZEN_KEY)
        if isinstance(frozen, FreezeRecord):
            self._frozen, self._frozen_at = frozen.number, now
        assert isinstance(context.applied, int)
        assert isinstance(context.snapshot, int)
        self._log.restore(context.applied, context.snapshot)
        self._leases.start(self._master.view, self._startup_round)
        self._master.start()
        self._adopt_snapshot_view(context.snapshot_mark)
        state.timer(TICK_TIMER, now + self._options.heartbeat_s)
        self._finish_step()
        return state.finish()

    def step(self, now: float, events: Sequence[Event]) -> Effects:
        state = self._state
        state.begin(now)
        for event in events:
            match event:
                case Received(sender, message):
                    self._links.heard(sender)
                    self._receive(sender, message)
                case Proposed():
                    self._propose(event)
                case Persisted(ticket):
                    state.durable = ticket
                    self._master.persisted(ticket)
                case TimerFired(name) if name == TICK_TIMER:
                    self._tick()
                case TimerFired(name):
                    handled = self._master.timer_fired(name)
                    assert handled, f"unknown timer {name!r}"
                case ReadRequested(token) if state.voting:
                    self._reads.on_read(token)
                case ReadRequested(token) | Reconfigure(token):
                    state.effects.refused_reads.append(RejectRequest(token, Reason.UNSUPPORTED))
                case SnapshotTaken(frontier):
                    assert isinstance(frontier, int)
                    self._log.truncate(frontier)
                case SnapshotInstalled(frontier, mark):
                    assert isinstance(frontier, int)
                    self._adopt_snapshot_view(mark)
                    self._log.install(frontier)
                    self._in_flight.clear()
                    self._snapshot_requests.forget()
                case SnapshotUnavailable():
                    self._snapshot_requests.forget()
                case _:
                    self._on_other_event(event)
        self._finish_step()
        return state.finish()

    def _receive(self, sender: ReplicaId, message: Message) -> None:
        if self._state.voting or isinstance(message, MasterMessage | Decided | CopyReply | CurrentView | Detour):
            self._handlers[type(message)](sender, message)

    def _on_detour(self, _over: ReplicaId, detour: Detour) -> None:
        state = self._state
        if detour.to in state.others:
            state.send(detour.to, detour)
        elif detour.to == state.replica and detour.sender in state.others:
            self._receive(detour.sender, detour.message)

    def _on_other_event(self, event: Event) -> None:
        if isinstance(event, Admitted):
            self._state.voting = True
        elif not isinstance(event, PeerReset | Yield):
            raise TypeError(f"{type(event).__name__} is not an event")
        self._master.enqueue(event)
        if isinstance(event, PeerReset):
            self._passed_at = 0.0
            self._forwarding.on_peer_reset(event.peer)

    def _finish_step(self) -> None:
        """Append, pass on, decide and deliver what this step's events allow."""
        state, log = self._state, self._log
        self._master.advance()
        self._enter_view()
        if self._options.view_lease_s:
            self._leases.advance(log.decided)
        index = self._index
        if index is not None and state.voting and not self._is_frozen:
            if index == 0 and self._head_confirmed:
                self._assign_positions()
            if index + 1 < len(self._members):
                self._pass_on(self._members[index + 1])
            elif (
                len(self._members) >= self._majority
                and state.durable >= self._view_ticket
                and log.last_durable > log.decided
                and (not self._options.view_lease_s or self._leases.earlier_leases_ended())
            ):
                log.decide(log.last_durable)
                state.broadcast(Decided(self._number, log.decided))
        while commands := log.deliver():
            self._forwarding.delivered(commands)
            if self._in_flight:
                self._in_flight.difference_update(map(_command_id, commands))
        if self._reads.waiting:
            self._serve_reads()
        if state.writes:
            log.record()
        self._links.divert()

    # ------------------------------------------------------------------------------------------------------------ views

    def snapshot_mark(self, frontier: Frontier) -> bytes:
        """Return the current view: everything in a snapshot was decided in it or earlier."""
        return msgspec.msgpack.encode(self._master.current)

    def _adopt_snapshot_view(self, mark: bytes) -> None:
        """Adopt the view of a snapshot.

        A replica that stayed in an earlier view would report positions as decided at which its peers hold other values.
        """
        if mark:
            self._adopt_view(_marks.decode(mark))

    def _adopt_view(self, current: CurrentView) -> None:
        self._master.on_current_view(current)
        self._enter_view()

    def _enter_view(self) -> None:
        """Switch to the latest known view."""
        state, log = self._state, self._log
        if self._number == self._master.view.number:
            return
        self._number, self._view_ticket = self._master.view.number, state.written
        self._leases.enter(self._master.view, self._view_ticket)
        self._counters["orders"] += 1
        self._source = None
        self._early.clear()
        log.matched = log.last if self._index is not None or self._is_frozen else log.decided
        self._passed, self._passed_at = log.decided, state.now
        if not self._is_head:
            # The replica at which a client waits forwards its command to the new head.
            self._intake = CommandQueue(state, self._options)
            self._in_flight.clear()

    # ------------------------------------------------------------------------------------------------------- the chain

    def _propose(self, event: Proposed) -> None:
        state = self._state
        if not state.voting:
            state.effects.rejections.extend(Reject(command, Reason.NOT_LEADER, True) for command in event.commands)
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
        """Forward commands to the head, or to a member that may reach it."""
        reachable = [each for each in self._members if self._links.reaches(each)]
        if reachable:
            self._forwarding.forward(0, commands, reachable[0])

    def _enqueue(self, commands: tuple[Command, ...]) -> None:
        """At the head, enqueue the commands that are not already in flight; a slow head receives duplicates.

        Commands that do not fit are dropped without a rejection, since the replica that forwarded them will retry.
        """
        rejections = self._state.effects.rejections
        refused = len(rejections)
        fresh = [command for command in commands if _command_id(command) not in self._in_flight]
        self._in_flight.update(_command_id(command) for command in fresh if command.session)
        self._intake.offer(fresh)
        self._in_flight.difference_update(_command_id(reject.command) for reject in rejections[refused:])
        del rejections[refused:]

    def _assign_positions(self) -> None:
        """At the head, assign positions to the queued commands."""
        log = self._log
        while self._intake and log.last - log.decided < self._options.passing_max:
            log.append(encode_batch(self._intake.take()))

    def _last_passable(self) -> int:
        return self._log.last_durable

    def _pass_on(self, successor: ReplicaId) -> None:
        state, log = self._state, self._log
        last_durable = self._last_passable()
        self._passed = max(self._passed, log.decided)
        if self._passed == log.decided:
            self._passed_at = state.now
        while self._passed < last_durable:
            first = self._passed + 1
            values = log.values(first, last_durable, self._options.chunk_bytes_max)
            state.send(successor, Pass(self._number, first, values, log.decided))
            self._passed += len(values)

    def _on_pass(self, sender: ReplicaId, message: Pass) -> None:
        index = self._index
        if message.number == self._number and index and self._members[index - 1] == sender and not self._is_frozen:
            log, early = self._log, self._early
            if log.last + 1 < message.first <= log.last + self._options.passing_max:
                early.update(enumerate(message.values, message.first))
            log.take(message.first, message.values, message.decided)
            if early:
                while log.last + 1 in early:
                    log.take(log.last + 1, (early.pop(log.last + 1),), message.decided)
                self._early = {position: value for position, value in early.items() if position > log.last}

    def _on_heartbeat(self, sender: ReplicaId, message: Heartbeat) -> None:
        self._links.on_heartbeat(sender, message)
        if message.number < self._number and sender != self._master.leader:
            self._master.send_view(sender)
        elif message.number == self._number and self._index is not None:
            self._log.decide(message.decided)

    def _on_decided(self, _sender: ReplicaId, message: Decided) -> None:
        if message.number == self._number and self._index is not None:
            self._log.decide(message.decided)

    # ------------------------------------------------------------------------------------------------ leaving, joining

    def _tick(self) -> None:
        state, log, options = self._state, self._log, self._options
        state.timer(TICK_TIMER, state.now + options.heartbeat_s)
        state.broadcast(self._links.review(self._number, log.decided))
        for commands in self._forwarding.due().values():
            if self._is_head:
                self._enqueue(commands)
            else:
                self._forward(commands)
        if not state.voting:
            return
        self._repair_view()
        index = self._index
        if index is None:
            self._copy()
            return
        if index == 0 and not self._head_confirmed:
            state.effects.sends.append(Send(self._members[1:2], CommitQuery(self._number, self._startup_round)))
        if log.decided > self._decided:
            self._decided, self._passed_at, self._hop_s = log.decided, state.now, 0.0
        elif state.now >= self._passed_at + options.retransmit_s and not self._is_passing(index):
            self._passed, self._passed_at = log.decided, state.now
        if index + 1 == len(self._members) and not self._is_frozen:
            state.broadcast(Decided(self._number, log.decided))

    def _is_passing(self, index: int) -> bool:
        """Return True if the undecided entries may still be on their way. Each hop gets the time of the first."""
        state, successors = self._state, self._members[index + 1 :]
        if successors and state.is_on_its_way(self._links.first_hop(successors[0]), self._passed_at):
            self._hop_s = state.now - self._passed_at
            return True
        return state.now < self._passed_at + len(successors) * self._hop_s

    def _reachable(self) -> tuple[ReplicaId, ...]:
        """Return the members that the master's leader reaches, or none if it does not reach this replica."""
        around = self._links.around(self._master.leader)
        return tuple(member for member in self._members if member in around)

    def _repair_view(self) -> None:
        """Propose a new view if a member is silent or this replica has been frozen for too long."""
        state = self._state
        if self._master.leader == state.replica and self._majority <= len(self._reachable()) < len(self._members):
            self._master.propose(self._reachable())
        elif self._is_frozen and self._is_join_overdue():
            self._master.propose(self._members)

    def _is_join_overdue(self) -> bool:
        """Return True if a frozen replica should give up. A member waits for a newcomer that the chain needs."""
        state = self._state
        if self._index is not None and 0 < len(self._reachable()) < self._majority:
            return False
        links = [state.links[peer] for peer in state.others]
        if any(link.is_transferring(state.now) and link.carries(self._frozen_at, state.now) for link in links):
            return False  # the newcomer is still receiving its entries
        suspicion_s = max(
            (link.timeout_s(self._options.suspicion_s) for link in links), default=self._options.suspicion_s
        )
        return state.now >= self._frozen_at + max(THAW_TIMEOUTS * suspicion_s, JOIN_SYNCS * state.disk.sync_s)

    def _copy(self) -> None:
        """From outside the chain, ask the last reachable member for its entries and to be admitted."""
        state, log = self._state, self._log
        if self._is_frozen:
            state.effects.sends.append(Send(self._members, JoinReady(self._number, log.last), state.written))
            return
        present = self._reachable()
        sources = [member for member in present or self._members if self._links.reaches(member)]
        if not sources or self._snapshot_requests.is_pending(log.decided):
            return
        if sources[-1] != self._source:
            # A member further down the chain holds fewer entries.
            self._source, log.matched = sources[-1], log.decided
        if state.now >= self._copied_at + self._options.heartbeat_s:
            self._copied_at = state.now
            state.send(sources[-1], CopyRequest(self._number, log.matched + 1, bool(present)))

    def _on_copy(self, sender: ReplicaId, message: CopyRequest) -> None:
        state, log = self._state, self._log
        if message.number != self._number or self._index is None or message.first > log.last + 1:
            return
        if message.first <= log.floor:
            state.send(sender, CopyReply(self._number, message.first, (), log.decided, log.floor, False))
            return
        first = message.first
        values = log.values(first, log.last, self._options.chunk_bytes_max)
        for _ in range(COPY_CHUNKS - 1):
            if first + len(values) > log.last:
                break
            state.send(
                sender, CopyReply(self._number, first, values, log.decided, log.floor, False, True), state.written
            )
            first += len(values)
            values = log.values(first, log.last, self._options.chunk_bytes_max)
        joins = message.joins and first + len(values) - 1 == log.last
        frozen = joins and self._freeze_for_join()
        state.send(sender, CopyReply(self._number, first, values, log.decided, log.floor, frozen), state.written)

    def _freeze_for_join(self) -> bool:
        """Freeze for a newcomer if that is allowed now. Return True if this replica is frozen."""
        if not self._is_frozen and self._may_freeze():
            self._counters["frozen"] += 1
            self._may_freeze_at = self._state.now + 2 * THAW_TIMEOUTS * self._options.suspicion_s
            self._freeze()
        return self._is_frozen

    def _may_freeze(self) -> bool:
        """Rate-limit freezes, so that a flapping newcomer cannot stall the chain, unless the chain needs it."""
        present = self._reachable()
        return self._state.replica in present and (
            len(present) < self._majority or self._state.now >= self._may_freeze_at
        )

    def _freeze(self) -> None:
        self._frozen, self._frozen_at = self._number, self._state.now
        self._state.writes.append(Put(STATE_TABLE, FROZEN_KEY, FreezeRecord(self._number)))
        self._freeze_ticket = self._state.written

    def _on_copy_reply(self, sender: ReplicaId, message: CopyReply) -> None:
        log = self._log
        if message.number != self._number or sender != self._source or self._is_frozen:
            return
        if message.floor >= message.first and not message.values:
            if message.floor > log.decided and not self._snapshot_requests.is_pending(log.decided):
                self._snapshot_requests.request(sender, message.floor)
            return
        if message.first != log.matched + 1:
            return
        log.take(message.first, message.values, message.decided)
        if message.frozen:
            log.cut(log.matched)
            self._freeze()
        if message.more:
            self._copied_at = self._state.now
        elif message.values or message.frozen:
            self._copied_at = 0.0
            self._copy()

    def _on_ready(self, sender: ReplicaId, message: JoinReady) -> None:
        index, members = self._index, self._members
        if message.number == self._number and index is not None and sender not in members and self._may_admit(message):
            self._master.propose((*members[: index + 1], sender, *members[index + 1 :]))

    def _may_admit(self, message: JoinReady) -> bool:
        # The sender may have frozen with another member, so its message does not prove that this freeze is durable.
        return self._is_frozen and self._state.durable >= self._freeze_ticket and message.last == self._log.last

    # ----------------------------------------------------------------------------------------------------------- reads

    def _serve_reads(self) -> None:
        index = self.local_read_index(self._state.now)
        if index is None:
            self._reads.advance(self._master.view, self._own_read_index(), self._options.retransmit_s)
        else:
            self._counters["local_reads"] += self._reads.waiting
            self._reads.grant_all(index)

    def local_read_index(self, now: float) -> int | None:
        if self._tail_reads and not self._is_tail:
            return None
        return self._log.decided if self._holds_leases(now) and self._is_clean() else None

    def _holds_leases(self, now: float) -> bool:
        leases = self._leases
        return bool(self._options.view_lease_s) and leases.holds(now) and self._log.last_durable >= leases.threshold

    def _is_clean(self) -> bool:
        """Return True if this member has passed on nothing that the tail may have decided without its knowledge."""
        return self._log.last_durable == self._log.decided

    def _own_read_index(self) -> int | None:
        """Return this replica's bound on the positions decided so far, or None if it cannot give one.

        A new tail may hold decided entries without knowing it. Behind a frozen member, a newcomer may already be
        deciding.
        """
        if self._is_frozen and self._index is not None:
            return None
        return self._log.last_durable if self._is_tail else self._log.decided

    def _on_commit_reply(self, sender: ReplicaId, message: CommitReply) -> None:
        if message.round == self._startup_round:
            self._head_confirmed |= message.decided <= self._log.last
        else:
            self._reads.on_commit_reply(sender, message)

    def _may_answer(self, message: CommitQuery) -> bool:
        return message.number == self._number

    def _on_commit_query(self, sender: ReplicaId, message: CommitQuery) -> None:
        own = self._own_read_index()
        if own is not None and self._may_answer(message):
            bound = self._log.last if message.round < 0 else own
            leased = self._is_tail and self._holds_leases(self._state.now)
            self._state.send(sender, CommitReply(message.number, message.round, bound, leased))

    def status(self) -> Status:
        index, log = self._index, self._log
        last = len(self._members) - 1
        role = "spare" if index is None else "head" if index == 0 else "tail" if index == last else "middle"
        return Status(
            role=role if self._state.voting else "learner",
            leader=None,
            ballot=str(self._number),
            decided=log.decided,
            delivered=log.delivered,
            accepting=self._state.voting and not self._forwarding.full,
            log_first=log.floor + 1,
            queued=self._forwarding.operations,
            in_flight=log.last - log.decided,
            counters=dict(self._counters),
        )

    def check(self) -> None:
        self._log.check()
        assert self._index is None or self._log.matched == self._log.last, "a member holds unmatched entries"
        self._master.check()
        self._forwarding.check()
        self._intake.check()


def _command_id(command: Command) -> tuple[int, int, int]:
    return command.session, command.sequence, command.count
