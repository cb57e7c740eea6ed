"""The loop: when there is a turn, when what it came to is committed, and when that is carried out.

What a turn is, and why, stands in `replica.node.mainloop`.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from time import perf_counter
from typing import Any, Final

from replica.consensus.interface import Admitted, Command, Event, Footprint, Reason, Reject, RejectRead, Write
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver, StepResult
from replica.kv.batches import pack_payload
from replica.node.clients.sessions import Sessions
from replica.node.clients.stream import PendingRead
from replica.node.clients.watches import Watches
from replica.node.config import Limits
from replica.node.state import Machine
from replica.node.telemetry.lag import LagMonitor
from replica.node.telemetry.metrics import NodeMetrics

from .applier import Applier, ResultCallback
from .inbox import Inbox
from .interfaces import Network, Writer
from .read_grants import ReadGrants
from .timers import DeferralTimer, ProtocolTimer

__all__ = ["MainLoop"]

TURN_SECONDS_AIM: Final = 0.02
"""Turns that take longer than this (syncs apart) make the next ones smaller: heartbeats go out between
turns.
"""

TURN_OPERATIONS_MIN: Final = 256
"""A turn may always propose as many operations, however slow the machine."""

FOLD_TURNS: Final = 512
"""Turns between two countings of what the histograms have noted."""

LEISURE_S: Final = 0.005
"""What nobody waits for is put off for up to so long, and then done together: applying what was decided, at a replica
whose clients did not ask for it, and turns for votes that are not needed any more. Followers hear of decisions while
the votes for the next commands are under way, and on few cores they would take the processor from the leader who counts
those.
"""

MUCH_OPERATIONS: Final = 32
"""So many operations are not put off, but applied right behind the vote that has just left. That takes time, for which
a later vote would have to wait. While the answer travels, and the client works on it, there is time."""


class MainLoop:
    """Drives one coordinator. Every method is to be called on the event loop's thread."""

    def __init__(
        self,
        *,
        coordinator: ProtocolDriver,
        writer: Writer,
        network: Network,
        machine: Machine,
        sessions: Sessions,
        clock: Callable[[], float],
        limits: Limits,
        metrics: NodeMetrics,
        lag: LagMonitor,
        fail: Callable[[BaseException], None],
        detached_base: int,
    ) -> None:
        """``fail`` is told of anything that must stop the replica; the loop is then halted.

        ``detached_base``: commands outside a session are numbered from here on, unlike those of any other
        replica or incarnation, so that whoever applies them knows whether it asked.
        """
        self._coordinator = coordinator
        self._network = network
        self._clock = clock
        self._limits = limits
        self._metrics = metrics
        self._stages = metrics.stages
        self._lag = lag
        self._fail = fail
        self._events = asyncio.get_running_loop()
        self.sessions = sessions
        self._writes = sessions.writes
        sessions.writes.propose, sessions.reads.request = self.propose, self.request_read
        sessions.reads.offered = coordinator.capabilities.reads
        self.inbox = Inbox()
        self.grants, self.outcomes = self._make_parts(machine, detached_base)
        self._writer = writer
        self._groups: list[tuple[int, Sequence[Write]]] = []
        """The protocol's groups that wait to be committed, by number."""
        self._extra: list[tuple[Sequence[Write], asyncio.Future[None]]] = []
        """Writes outside those groups; the future ends when they are durable."""
        self._scheduled = False
        self._commit_scheduled = False
        self._outcome_due = False
        self._outcome_hurries = False
        self._outcome_overdue = False
        self._settling = False
        self._alarm = ProtocolTimer(coordinator.next_deadline, clock, self._rung)
        self._leisure = DeferralTimer(self._leisure_over)
        self._turned = False
        """Has there been a turn since leisure began?"""
        self.halted = False
        """The loop has stopped for good. Set by `halt` alone."""
        self._paused = False
        self._resting = False
        self._idle: asyncio.Future[None] | None = None
        self._idle_needs_applies = True
        self._watchers: list[tuple[Callable[[], bool], asyncio.Future[None]]] = []
        self._operations_budget = limits.turn_operations_max
        self.on_applied: Callable[[int], None]
        """Told of the operations that a turn applied, if any."""
        self.on_leases: Callable[[], None]
        """Told when a turn granted or renewed leases."""
        self.watches: Watches | None = None
        """Told when a turn has applied something, and there are any."""

    def _make_parts(self, machine: Machine, detached_base: int) -> tuple[ReadGrants, Applier]:
        grants = ReadGrants(self.sessions.reads)
        return grants, Applier(
            machine=machine,
            sessions=self.sessions,
            grants=grants,
            stages=self._stages,
            lag=self._lag,
            detached_base=detached_base,
        )

    # ------------------------------------------------------------------------------------------ what comes in

    def received(self, sender: int, messages: list[Any]) -> None:
        """Messages of the present epoch from a peer, in the order of sending."""
        if self._resting or self.halted:
            return  # lost, as on a link that is down
        inbox = self.inbox
        inbox.received.append((sender, messages))
        inbox.received_count += len(messages)
        if self._scheduled:
            return
        if self._coordinator.can_wait(messages) and not self._awaited():
            self._do_in_time(LEISURE_S)
        else:
            self.wake()

    async def room(self) -> None:
        """Return once what waits has been digested."""
        if not self.halted:
            await self.inbox.room()

    def propose(self, *commands: Command) -> None:
        """Have commands proposed in the next turn."""
        stages = self._stages
        if stages.sequence < 0 and commands and commands[0].session:
            if stages.to_pass < len(commands):
                stages.follow(commands[stages.to_pass], perf_counter())
            else:
                stages.to_pass -= len(commands)
        self.inbox.commands += commands
        self.wake()

    def propose_detached(self, operations: bytes, count: int, done: ResultCallback, *, system: bool = False) -> None:
        """Propose operations outside any session; ``done`` is told their results, or the refusal."""
        self.propose_unnumbered(pack_payload(0, operations, system=system), count, done)

    def propose_unnumbered(
        self, payload: bytes, count: int, done: ResultCallback, footprint: Footprint | None = None
    ) -> None:
        """The same for operations that are packed already."""
        self.propose(self.outcomes.detach(payload, count, done, footprint))

    def request_read(self, read: PendingRead) -> None:
        """Have a linearizable read granted and answered; all of a kind that arrive before the next turn share one
        token.
        """
        self.grants.asked.append(read)
        self.wake()

    def post(self, event: Event) -> None:
        """An event that is neither a message nor a command."""
        self.inbox.control.append(event)
        self.wake()

    def ask(self, make: Callable[[int], Event], answered: Callable[[RejectRead | None], None]) -> int:
        """Post an event with a token of its own (a read without reads, a reconfiguration).

        ``answered`` is told None when it is granted, and the refusal otherwise. Returns the token, for
        `forget`.
        """
        token = self.grants.take_token()
        self.grants.questions[token] = answered
        self.post(make(token))
        return token

    def forget(self, token: int) -> None:
        """Nobody waits for the answer any more."""
        self.grants.questions.pop(token, None)

    def commit(self, writes: Sequence[Write]) -> asyncio.Future[None]:
        """Commit writes outside the protocol's groups, in order with them. The future ends when they are
        durable.
        """
        future: asyncio.Future[None] = self._events.create_future()
        self._extra.append((writes, future))
        self._schedule_commit()
        return future

    async def until(self, condition: Callable[[], bool]) -> None:
        """Return once ``condition`` holds, looked at after every turn; also when the loop has halted."""
        if condition() or self.halted:
            return
        future: asyncio.Future[None] = self._events.create_future()
        self._watchers.append((condition, future))
        await future

    def _look(self) -> None:
        still = []
        for condition, future in self._watchers:
            if future.done():
                continue
            if condition() or self.halted:
                future.set_result(None)
            else:
                still.append((condition, future))
        self._watchers = still

    def wake(self) -> None:
        """Have a turn soon."""
        if not self._scheduled:
            self._scheduled = True
            self._events.call_soon(self._guarded_turn)

    # -------------------------------------------------------------------------------------------------- turns

    def start(self) -> None:
        """Start the protocol. The loop runs from here on."""
        self._guard(lambda: self._carry_out(self._coordinator.start(self._clock())))

    def switch(self, manifest: SnapshotManifest, *, installed: bool) -> None:
        """The anchor is durable: tell the protocol, or start that of the next epoch. The loop must be
        quiet.
        """
        self._guard(lambda: self._carry_out(self._coordinator.switch(self._clock(), manifest, installed=installed)))
        self.sessions.reads.offered = self._coordinator.capabilities.reads

    def admit(self) -> None:
        """The admission is durable: tell the protocol in the next turn, and not before the loop goes on if it is at
        rest.
        """
        self.post(Admitted())

    def _guard(self, function: Callable[[], None]) -> None:
        """Nothing that goes wrong in here can be survived: whatever it is, the replica stops and says so."""
        if self.halted:
            return
        try:
            function()
        except Exception as error:  # noqa: BLE001 - the replica's outermost frame
            self._stop(error)

    def _stop(self, error: Exception) -> None:
        self.halt()
        self._fail(error)

    def _guarded_turn(self) -> None:
        self._scheduled = False
        if self.halted or self._paused or self._resting:
            return
        if self.outcomes.backlog_bytes > self._limits.queued_bytes_max:
            return  # backpressure: the next slice of applying wakes the loop
        if self._commit_scheduled:
            # A group of the last turn is about to be committed inline; what has come meanwhile shares the next.
            self._events.call_soon(self._guarded_turn)
            self._scheduled = True
            return
        try:
            self._turn()
        except Exception as error:  # noqa: BLE001 - as in `_guard`
            self._stop(error)

    def _turn(self) -> None:
        began = perf_counter()
        self._turned = True
        inbox, grants = self.inbox, self.grants
        if inbox.control and any(isinstance(event, Admitted) for event in inbox.control):
            # A protocol object that is built from here on votes, even if a seal keeps the present one from hearing.
            self._coordinator.voting = True
        events, operations = inbox.take(self._limits.turn_events_max, self._operations_budget)
        if grants.asked and (token := grants.ask(events)):
            # Behind this turn, which asks the others.
            self._events.call_soon(self._guarded_prepare, token)
        turn = self._coordinator.step(self._clock(), events)
        stages = self._stages
        if stages.sequence >= 0:
            # What was taken up has left the inbox; turns take from its front.
            if stages.waiting and not any(command is stages.command for command in inbox.commands):
                stages.stepped(began, perf_counter(), turn.group)
            stages.expire(began)
        self._carry_out(turn)
        seconds = perf_counter() - began
        metrics = self._metrics
        metrics.turns += 1
        metrics.events += len(events)
        metrics.turn_seconds.observe(seconds)
        if not metrics.turns % FOLD_TURNS:
            metrics.fold()
        if operations:
            metrics.operations_proposed += operations
            metrics.proposed_per_turn.observe(operations)
        if seconds > TURN_SECONDS_AIM:
            self._operations_budget = max(TURN_OPERATIONS_MIN, self._operations_budget // 2)
        elif self._operations_budget < self._limits.turn_operations_max:
            self._operations_budget = min(self._operations_budget * 2, self._limits.turn_operations_max)
        if inbox.received or inbox.commands or grants.asked or inbox.control:
            self.wake()

    def _guarded_prepare(self, token: int) -> None:
        self._guard(lambda: self.grants.prepare(token, self.outcomes.machine))

    def _carry_out(self, turn: StepResult) -> None:
        """What leaves the replica or must become durable, now; the rest in the order that serves who waits."""
        if turn.sends:
            self._network.send(turn.sends)
        groups, waiting = self._groups, self.outcomes.waiting
        if turn.group:
            groups.append((turn.group, turn.writes))
        if (
            turn.deliveries
            or turn.reads
            or turn.rejections
            or turn.refused_reads
            or turn.sealed
            or turn.snapshot_request
            or turn.answers
            or turn.installs
        ):
            waiting.append(turn)
            if self.outcomes.paused:
                self.outcomes.add_to_backlog(turn)
        if waiting and not self.outcomes.paused:
            if self._writes.in_flight_operations or not (turn.sends or groups):
                self._outcome()
            else:
                # Nobody here waits for it, and somebody elsewhere waits for what was sent or for the disk.
                self._outcome_due = True
        if self._groups:
            self._schedule_commit()
        if self._outcome_due and not self._commit_scheduled:
            self._schedule_outcome()
        if self._watchers:
            self._look()
        if (deadline := self._coordinator.next_deadline()) is not None and deadline < self._alarm.at:
            self._alarm.set()

    # ------------------------------------------------------------------------------------------------ commits

    def _schedule_commit(self) -> None:
        if self._commit_scheduled or self.halted:
            return
        if self._writer.mode == "inline":
            # Behind this callback the event loop puts the frames of this turn into their sockets.
            self._commit_scheduled = True
            self._events.call_soon(self._guarded_commit)
        else:
            self._guard(self._commit)

    def _guarded_commit(self) -> None:
        self._commit_scheduled = False
        if self.halted:
            return
        try:
            self._commit()
        except Exception as error:  # noqa: BLE001 - as in `_guard`
            self._stop(error)

    def _commit(self) -> None:
        """Commit together all that waits."""
        groups, extra = self._groups, self._extra
        if not (groups or extra):
            return
        self._groups, self._extra = [], []
        last = groups[-1][0] if groups else 0
        writes = groups[0][1] if len(groups) == 1 else [write for _, part in groups for write in part]
        if extra:
            writes = [*writes, *(write for part, _ in extra for write in part)]
        durable = self._writer.submit(last, writes, partial(self._extra_durable, extra) if extra else None)
        if durable:
            self._durable(durable)
        if self._outcome_due and not self._commit_scheduled:
            self._schedule_outcome()
        if self._idle is not None:
            self._settled()

    def _extra_durable(self, extra: list[tuple[Sequence[Write], asyncio.Future[None]]]) -> None:
        for _, future in extra:
            if not future.done():
                future.set_result(None)
        self._settled()  # where nothing but these was committed, nobody else tells of it

    def durable(self, group: int) -> None:
        """The writer thread reports a group."""
        self._guard(lambda: self._durable(group))

    def _durable(self, group: int) -> None:
        if 0 < self._stages.group <= group:
            self._stages.durable(perf_counter())
        turn = self._coordinator.durable(self._clock(), group, defer=True)
        if self._coordinator.has_deferred_events:
            # All that there is now are the messages that waited.
            if turn.sends:
                self._network.send(turn.sends)
            self._do_in_time(LEISURE_S)
        else:
            self._carry_out(turn)
        if self._idle is not None:
            self._settled()

    # ----------------------------------------------------------------------------------------------- outcomes

    def _schedule_outcome(self) -> None:
        if self._outcome_hurries or self.outcomes.paused:
            return
        if self._outcome_overdue or self._awaited() or _operations_in(self.outcomes.waiting[-1]) >= MUCH_OPERATIONS:
            self._outcome_hurries = True
            self._events.call_soon(self._guarded_outcome)
        else:
            self._do_in_time(LEISURE_S)

    def _do_in_time(self, seconds: float) -> None:
        """See to what can wait, but not for ever."""
        if self._leisure.end_within(seconds):
            self._turned = False

    def _leisure_over(self) -> None:
        if self.halted:
            return
        waits = bool(self.inbox.received) or self._coordinator.has_deferred_events
        if waits and not self._turned:
            self.wake()  # and whatever is due is carried out behind it
            return
        if self._outcome_due and self.busy:
            self._outcome_overdue = True  # a vote is in the making, and goes first
        elif self._outcome_due:
            self._guard(self._outcome)
        if waits or self._outcome_due:
            self._do_in_time(LEISURE_S)  # turns come by themselves: the next may be near

    def _awaited(self) -> bool:
        """Does anybody wait for what was decided to be carried out?"""
        grants, outcomes = self.grants, self.outcomes
        return bool(
            self._paused
            or self._watchers
            or grants.granted
            or grants.by_token
            or grants.questions
            or outcomes.detached
            or self._writes.in_flight_operations
            or (self.watches is not None and self.watches.count)
            or any(
                turn.reads
                or turn.rejections
                or turn.refused_reads
                or turn.sealed
                or turn.snapshot_request
                or turn.answers
                or turn.installs
                for turn in outcomes.waiting
            )
        )

    def _guarded_outcome(self) -> None:
        self._outcome_hurries = False
        self._guard(self._outcome)

    def _outcome(self) -> None:
        """Carry out, in order, what the protocol has decided; unless its next slice is scheduled already."""
        self._outcome_due = self._outcome_overdue = False
        if not self.outcomes.paused:
            self._apply_slice()

    def _apply_slice(self) -> None:
        throttled = self.outcomes.backlog_bytes > self._limits.queued_bytes_max
        applied = self.outcomes.carry_out()
        if self.outcomes.paused:
            self._events.call_soon(self._guard, self._apply_slice)
        if throttled:
            self.wake()
        machine = self.outcomes.machine
        if self._watchers:
            self._look()
        if not (self._settling or machine.deferred_done):
            # Behind the tasks that have just been woken to send the answers.
            self._settling = True
            self._events.call_soon(self._guarded_settle)
        if applied:
            self._metrics.operations_applied += applied
            self._metrics.applied_per_turn.observe(applied)
            if machine.leases.touched:
                self.on_leases()
            if self.watches is not None and self.watches.count:
                self.watches.applied()
            self.on_applied(applied)
        if self._idle is not None:
            self._settled()

    def _guarded_settle(self) -> None:
        """A piece at a time, with a look at the sockets in between: whatever somebody waits for goes first."""
        machine = self.outcomes.machine
        if not self.busy:
            self._guard(machine.run_deferred)
        self._settling = not (self.halted or machine.deferred_done)
        if self._settling:
            self._events.call_soon(self._guarded_settle)

    def lose_reads(self, reason: str) -> None:
        """Reads that wait for a grant will not be granted by the protocol object that was asked."""
        self.grants.lose(reason)
        self.sessions.flush()

    # ----------------------------------------------------------------------------------- timers and stillness

    def _rung(self) -> None:
        if self.halted or self._paused or self._resting:
            return
        if self._alarm.rightly:
            self.wake()
        else:
            self._alarm.set()

    @property
    def _quiet(self) -> bool:
        applying = self._idle_needs_applies and self.outcomes.waiting
        return not (self._groups or self._extra or self._writer.in_flight or applying)

    def _settled(self) -> None:
        if self._idle is not None and self._quiet and not self._idle.done():
            self._idle.set_result(None)

    async def position_boundary(self) -> None:
        """Return when no position is partly applied. That holds until the caller's next ``await``."""
        outcomes = self.outcomes
        if outcomes.inside_position:
            outcomes.holds += 1
            try:
                await self.until(lambda: not outcomes.inside_position)
            finally:
                outcomes.holds -= 1

    async def quiesce(self, *, applies: bool = True) -> None:
        """Step no further until `resume`, and return once nothing is in flight to the disk or, with ``applies``, waits
        to be applied. That can take as long as a large delete, without heartbeats.
        """
        self._paused, self._idle_needs_applies = True, applies
        if self._outcome_due and not self._commit_scheduled:
            self._schedule_outcome()
        while not self._quiet and not self.halted:
            self._idle = self._events.create_future()
            await self._idle
        self._idle = None

    def resume(self) -> None:
        """Go on after `quiesce`."""
        self._paused = False
        if not self.halted:
            self._alarm.set()
            self.wake()

    @contextlib.asynccontextmanager
    async def at_rest(self, *, applies: bool = True) -> AsyncIterator[None]:
        """Within, the loop steps no further and nothing is in flight (see `quiesce`)."""
        await self.quiesce(applies=applies)
        try:
            yield
        finally:
            self.resume()

    def rest(self) -> None:
        """Step no further until `rouse`, and lose what arrives: to its peers this replica is as if cut off.

        What waits for its turn is refused for certain; what was proposed stays open.
        """
        self._resting = True
        inbox, grants = self.inbox, self.grants
        inbox.forget_received()
        commands, inbox.commands = inbox.commands, []
        for command in commands:
            self.outcomes.reject(Reject(command, Reason.OVERLOADED, True))
        reads, grants.asked = grants.asked, []
        for read in reads:
            grants.reads.reject(read, RejectRead(0, Reason.OVERLOADED))
        self.sessions.flush()

    def rouse(self) -> None:
        """Go on after `rest`."""
        self._resting = False
        if not self._paused:
            self.resume()

    def halt(self) -> None:
        """Step no more, for good."""
        self.halted = True
        self._alarm.cancel()
        self._leisure.cancel()
        if self._idle is not None and not self._idle.done():
            self._idle.set_result(None)
        for _, future in self._extra:
            future.cancel()
        self._look()

    @property
    def resting(self) -> bool:
        """Between `rest` and `rouse`?"""
        return self._resting

    @property
    def sealed(self) -> bool:
        """The epoch has ended and the next one has not begun here."""
        return self._coordinator.sealed is not None

    @property
    def busy(self) -> bool:
        """Something waits for the next turn already."""
        return self._scheduled or self._commit_scheduled


def _operations_in(turn: StepResult) -> int:
    return sum([command.count for deliver in turn.deliveries for command in deliver.commands])
