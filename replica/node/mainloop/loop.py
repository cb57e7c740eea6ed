"""Scheduler of the main loop: decides when to step the protocol, commit its writes and apply its decisions.

`replica.node.mainloop` describes the phases of an iteration.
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
from replica.node.peers.learners import Learners
from replica.node.state import ReplicatedState
from replica.node.telemetry.lag import LagMonitor
from replica.node.telemetry.metrics import NodeMetrics

from .applier import Applier, ResultCallback
from .inbox import Inbox
from .interfaces import LoopHooks, Network, Writer
from .read_grants import ReadGrants
from .timers import DeferralTimer, ProtocolTimer

__all__ = ["MainLoop"]

ITERATION_TARGET_S: Final = 0.02
"""A longer iteration (excluding syncs) shrinks the next ones, because heartbeats go out between iterations."""

ITERATION_OPERATIONS_MIN: Final = 256
"""Lower bound on the adaptive limit of operations per iteration."""

FOLD_ITERATIONS: Final = 512
"""Iterations between two folds of the histograms' buffers."""

DEFERRAL_S: Final = 0.005
"""Maximum delay of work that no client waits for, which is then batched: applying other replicas' commands, and
processing surplus votes. Followers learn of decisions while the next votes are in flight, and on few cores applying
them at once would take the CPU from the leader that counts those votes.
"""

EAGER_APPLY_OPERATIONS: Final = 32
"""A batch of this size is applied right after the vote is sent, while the response travels. Deferring it would delay a
later vote.
"""


class MainLoop:
    """Drives one `ProtocolDriver`. Call all methods on the event loop's thread."""

    grants_type = ReadGrants
    applier_type = Applier

    def __init__(
        self,
        *,
        driver: ProtocolDriver,
        writer: Writer,
        network: Network,
        state: ReplicatedState,
        sessions: Sessions,
        watches: Watches,
        learners: Learners,
        hooks: LoopHooks,
        on_leases: Callable[[], None],
        clock: Callable[[], float],
        limits: Limits,
        metrics: NodeMetrics,
        lag: LagMonitor,
        fail: Callable[[BaseException], None],
        detached_base: int,
    ) -> None:
        """``on_leases`` is called after leases were granted or renewed, and ``fail`` after an error has halted the
        loop.

        Commands outside sessions are numbered from ``detached_base``, which is unique to this replica and incarnation,
        so that a replica recognizes its own commands when it applies them.
        """
        self._driver = driver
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
        self._watches = watches
        self._on_applied = hooks.on_applied
        self._on_leases = on_leases
        self.inbox = Inbox()
        self.grants = self.grants_type(sessions.reads)
        self.applier = self.applier_type(
            state=state,
            learners=learners,
            hooks=hooks,
            sessions=sessions,
            grants=self.grants,
            stages=self._stages,
            lag=lag,
            detached_base=detached_base,
        )
        self._writer = writer
        self._groups: list[tuple[int, Sequence[Write]]] = []
        """The protocol's write groups that wait to be committed, with their numbers."""
        self._extra_writes: list[tuple[Sequence[Write], asyncio.Future[None]]] = []
        """Writes outside those groups, each with a future that completes when they are durable."""
        self._iteration_scheduled = False
        self._commit_scheduled = False
        self._apply_due = False
        self._apply_scheduled = False
        self._apply_overdue = False
        self._flush_scheduled = False
        self._protocol_timer = ProtocolTimer(driver.next_deadline, clock, self._on_protocol_timer)
        self._deferral_timer = DeferralTimer(self._run_deferred)
        self._iterated = False
        """Whether an iteration has run since the deferral timer was set."""
        self.halted = False
        """The loop has stopped permanently. Set only by `halt`."""
        self._paused = False
        self._suspended = False
        self._idle: asyncio.Future[None] | None = None
        self._idle_needs_applies = True
        self._waiters: list[tuple[Callable[[], bool], asyncio.Future[None]]] = []
        self._operations_budget = limits.turn_operations_max

    # ------------------------------------------------------------------------------------------------------------ input

    def received(self, sender: int, messages: list[Any]) -> None:
        """Queue a peer's messages of the current epoch, in sending order."""
        if self._suspended or self.halted:
            return  # dropped, as if the link were down
        inbox = self.inbox
        inbox.received.append((sender, messages))
        inbox.received_count += len(messages)
        if self._iteration_scheduled:
            return
        if self._driver.can_wait(messages) and not self._is_apply_awaited():
            self._defer(DEFERRAL_S)
        else:
            self.wake()

    async def drained(self) -> None:
        """Wait until the queued peer messages have been processed."""
        if not self.halted:
            await self.inbox.drained()

    def propose(self, *commands: Command) -> None:
        """Queue commands for the next iteration."""
        stages = self._stages
        if stages.sequence < 0 and commands and commands[0].session:
            if stages.to_skip < len(commands):
                stages.trace(commands[stages.to_skip], perf_counter())
            else:
                stages.to_skip -= len(commands)
        self.inbox.commands += commands
        self.wake()

    def propose_detached(self, operations: bytes, count: int, done: ResultCallback, *, system: bool = False) -> None:
        """Propose operations outside any session. ``done`` receives their results or the rejection."""
        self.propose_payload(pack_payload(0, operations, system=system), count, done)

    def propose_payload(
        self, payload: bytes, count: int, done: ResultCallback, footprint: Footprint | None = None
    ) -> None:
        """Like `propose_detached`, for a packed payload."""
        self.propose(self.applier.detach(payload, count, done, footprint))

    def request_read(self, read: PendingRead) -> None:
        """Queue a linearizable read. Reads of one kind that arrive before the next iteration share a token."""
        self.grants.incoming.append(read)
        self.wake()

    def post(self, event: Event) -> None:
        """Queue a control event."""
        self.inbox.control.append(event)
        self.wake()

    def request(self, make: Callable[[int], Event], answered: Callable[[RejectRead | None], None]) -> int:
        """Queue the event that ``make`` builds for a new token, such as a reconfiguration, and return the token.

        ``answered`` receives None if the request is granted, and otherwise the rejection.
        """
        token = self.grants.take_token()
        self.grants.callbacks[token] = answered
        self.post(make(token))
        return token

    def cancel_request(self, token: int) -> None:
        """Drop the callback of a `request`."""
        self.grants.callbacks.pop(token, None)

    def commit(self, writes: Sequence[Write]) -> asyncio.Future[None]:
        """Commit writes in order with the protocol's groups. The future completes when they are durable."""
        future: asyncio.Future[None] = self._events.create_future()
        self._extra_writes.append((writes, future))
        self._schedule_commit()
        return future

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait until ``condition`` holds or the loop halts. It is checked after every iteration."""
        if condition() or self.halted:
            return
        future: asyncio.Future[None] = self._events.create_future()
        self._waiters.append((condition, future))
        await future

    async def until_timeout(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        """Like `until`, but return False if ``timeout_s`` passes first."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self.until(condition)
            return True
        return False

    def _check_waiters(self) -> None:
        remaining = []
        for condition, future in self._waiters:
            if future.done():
                continue
            if condition() or self.halted:
                future.set_result(None)
            else:
                remaining.append((condition, future))
        self._waiters = remaining

    def wake(self) -> None:
        """Schedule an iteration."""
        if not self._iteration_scheduled:
            self._iteration_scheduled = True
            self._events.call_soon(self._guarded_iterate)

    # ------------------------------------------------------------------------------------------------------- iterations

    def start(self) -> None:
        """Start the protocol."""
        self._guard(lambda: self._dispatch(self._driver.start(self._clock())))

    def switch(self, manifest: SnapshotManifest, *, installed: bool) -> None:
        """Pass a durable manifest to the protocol, or start the next epoch's protocol. The loop must be quiesced."""
        self._guard(lambda: self._dispatch(self._driver.switch(self._clock(), manifest, installed=installed)))

    def _guard(self, function: Callable[[], None]) -> None:
        """Call ``function`` unless the loop has halted. Any exception is fatal to the replica."""
        if self.halted:
            return
        try:
            function()
        except Exception as error:  # noqa: BLE001 - the replica's outermost frame
            self._stop(error)

    def _stop(self, error: Exception) -> None:
        self.halt()
        self._fail(error)

    def _guarded_iterate(self) -> None:
        self._iteration_scheduled = False
        if self.halted or self._paused or self._suspended:
            return
        if self.applier.backlog_bytes > self._limits.queued_bytes_max:
            return  # backpressure: the next slice of applying wakes the loop
        if self._commit_scheduled:
            # The previous group is about to be committed inline. Input that arrives meanwhile shares the next one.
            self._events.call_soon(self._guarded_iterate)
            self._iteration_scheduled = True
            return
        try:
            self._iterate()
        except Exception as error:  # noqa: BLE001 - as in `_guard`
            self._stop(error)

    def _iterate(self) -> None:
        began = perf_counter()
        self._iterated = True
        inbox, grants = self.inbox, self.grants
        if inbox.control and any(isinstance(event, Admitted) for event in inbox.control):
            # Later protocol instances must vote, even if a seal hides the event from the current one.
            self._driver.voting = True
        events, operations = inbox.take(self._limits.turn_events_max, self._operations_budget)
        if grants.incoming and (token := grants.request(events)):
            # Runs after this iteration has sent the confirmation requests.
            self._events.call_soon(self._guarded_prepare, token)
        result = self._driver.step(self._clock(), events)
        stages = self._stages
        if stages.sequence >= 0:
            # A command that is no longer in the inbox was taken by this iteration.
            if stages.waiting and not any(command is stages.command for command in inbox.commands):
                stages.stepped(began, perf_counter(), result.group)
            stages.expire(began)
        self._dispatch(result)
        seconds = perf_counter() - began
        metrics = self._metrics
        metrics.iterations += 1
        metrics.events += len(events)
        metrics.iteration_seconds.observe(seconds)
        if not metrics.iterations % FOLD_ITERATIONS:
            metrics.fold()
        if operations:
            metrics.operations_proposed += operations
            metrics.proposed_per_iteration.observe(operations)
        if seconds > ITERATION_TARGET_S:
            self._operations_budget = max(ITERATION_OPERATIONS_MIN, self._operations_budget // 2)
        elif self._operations_budget < self._limits.turn_operations_max:
            self._operations_budget = min(self._operations_budget * 2, self._limits.turn_operations_max)
        if inbox.received or inbox.commands or grants.incoming or inbox.control:
            self.wake()

    def _guarded_prepare(self, token: int) -> None:
        self._guard(lambda: self.grants.prepare(token, self.applier.state))

    def _dispatch(self, result: StepResult) -> None:
        """Send a step's messages and queue its writes, then apply its decisions now or later."""
        if result.sends:
            self._network.send(result.sends)
        groups, waiting = self._groups, self.applier.waiting
        if result.group:
            groups.append((result.group, result.writes))
        if (
            result.deliveries
            or result.reads
            or result.rejections
            or result.refused_reads
            or result.sealed
            or result.snapshot_request
            or result.answers
            or result.installs
        ):
            waiting.append(result)
            if self.applier.paused:
                self.applier.add_to_backlog(result)
        if waiting and not self.applier.paused:
            if self._writes.in_flight_operations or not (result.sends or groups):
                self._apply()
            else:
                # No local client waits for the results, but a peer waits for the messages or the commit.
                self._apply_due = True
        if self._groups:
            self._schedule_commit()
        if self._apply_due and not self._commit_scheduled:
            self._schedule_apply()
        if self._waiters:
            self._check_waiters()
        if (deadline := self._driver.next_deadline()) is not None and deadline < self._protocol_timer.at:
            self._protocol_timer.set()

    # ------------------------------------------------------------------------------------------------ commits

    def _schedule_commit(self) -> None:
        if self._commit_scheduled or self.halted:
            return
        if self._writer.mode == "inline":
            # Let the event loop write this iteration's frames to the sockets first.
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
        """Commit all pending writes as one group."""
        groups, extra = self._groups, self._extra_writes
        if not (groups or extra):
            return
        self._groups, self._extra_writes = [], []
        last = groups[-1][0] if groups else 0
        writes = groups[0][1] if len(groups) == 1 else [write for _, part in groups for write in part]
        if extra:
            writes = [*writes, *(write for part, _ in extra for write in part)]
        durable = self._writer.submit(last, writes, partial(self._extra_durable, extra) if extra else None)
        if durable:
            self._durable(durable)
        if self._apply_due and not self._commit_scheduled:
            self._schedule_apply()
        if self._idle is not None:
            self._notify_if_idle()

    def _extra_durable(self, extra: list[tuple[Sequence[Write], asyncio.Future[None]]]) -> None:
        for _, future in extra:
            if not future.done():
                future.set_result(None)
        self._notify_if_idle()  # a commit without a protocol group is not reported otherwise

    def durable(self, group: int) -> None:
        """Handle the writer thread's report that ``group`` is durable."""
        self._guard(lambda: self._durable(group))

    def _durable(self, group: int) -> None:
        if 0 < self._stages.group <= group:
            self._stages.durable(perf_counter())
        result = self._driver.durable(self._clock(), group, defer=True)
        if self._driver.has_deferred_events:
            # The protocol has not stepped; only the messages that waited for the disk are released.
            if result.sends:
                self._network.send(result.sends)
            self._defer(DEFERRAL_S)
        else:
            self._dispatch(result)
        if self._idle is not None:
            self._notify_if_idle()

    # --------------------------------------------------------------------------------------------------------- applying

    def _schedule_apply(self) -> None:
        if self._apply_scheduled or self.applier.paused:
            return
        if (
            self._apply_overdue
            or self._is_apply_awaited()
            or _operations_in(self.applier.waiting[-1]) >= EAGER_APPLY_OPERATIONS
        ):
            self._apply_scheduled = True
            self._events.call_soon(self._guarded_apply)
        else:
            self._defer(DEFERRAL_S)

    def _defer(self, seconds: float) -> None:
        """Run the deferred work within ``seconds``."""
        if self._deferral_timer.fire_within(seconds):
            self._iterated = False

    def _run_deferred(self) -> None:
        if self.halted:
            return
        pending = bool(self.inbox.received) or self._driver.has_deferred_events
        if pending and not self._iterated:
            self.wake()  # the iteration also applies what is due
            return
        if self._apply_due and self.busy:
            self._apply_overdue = True  # a pending vote goes first
        elif self._apply_due:
            self._guard(self._apply)
        if pending or self._apply_due:
            self._defer(DEFERRAL_S)  # iterations are running; the next may be imminent

    def _is_apply_awaited(self) -> bool:
        """Return True if anything waits for decided commands to be applied."""
        grants, applier = self.grants, self.applier
        return bool(
            self._paused
            or self._waiters
            or grants.granted
            or grants.by_token
            or grants.callbacks
            or applier.detached
            or self._writes.in_flight_operations
            or self._watches.count
            or any(
                result.reads
                or result.rejections
                or result.refused_reads
                or result.sealed
                or result.snapshot_request
                or result.answers
                or result.installs
                for result in applier.waiting
            )
        )

    def _guarded_apply(self) -> None:
        self._apply_scheduled = False
        self._guard(self._apply)

    def _apply(self) -> None:
        """Apply decided commands, unless the next slice is already scheduled."""
        self._apply_due = self._apply_overdue = False
        if not self.applier.paused:
            self._apply_slice()

    def _apply_slice(self) -> None:
        throttled = self.applier.backlog_bytes > self._limits.queued_bytes_max
        applied = self.applier.apply_slice()
        if self.applier.paused:
            self._events.call_soon(self._guard, self._apply_slice)
        if throttled:
            self.wake()
        machine = self.applier.state.machine
        if self._waiters:
            self._check_waiters()
        if not (self._flush_scheduled or machine.deferred_done):
            # Runs after the tasks that were just woken to send the responses.
            self._flush_scheduled = True
            self._events.call_soon(self._guarded_flush)
        if applied:
            self._metrics.operations_applied += applied
            self._metrics.applied_per_iteration.observe(applied)
            if machine.leases.touched:
                self._on_leases()
            if self._watches.count:
                self._watches.applied()
            self._on_applied(applied)
        if self._idle is not None:
            self._notify_if_idle()

    def _guarded_flush(self) -> None:
        """Flush the state machine's deferred work in pieces, yielding to I/O and pending iterations."""
        machine = self.applier.state.machine
        if not self.busy:
            self._guard(machine.run_deferred)
        self._flush_scheduled = not (self.halted or machine.deferred_done)
        if self._flush_scheduled:
            self._events.call_soon(self._guarded_flush)

    def fail_reads(self, reason: str) -> None:
        """Reject the reads that wait for a grant, because the protocol instance will not answer them."""
        self.grants.fail_all(reason)
        self.sessions.flush()

    # ----------------------------------------------------------------------------------------------- timers and pausing

    def _on_protocol_timer(self) -> None:
        if self.halted or self._paused or self._suspended:
            return
        if self._protocol_timer.is_due:
            self.wake()
        else:
            self._protocol_timer.set()

    @property
    def _is_idle(self) -> bool:
        applying = self._idle_needs_applies and self.applier.waiting
        return not (self._groups or self._extra_writes or self._writer.in_flight or applying)

    def _notify_if_idle(self) -> None:
        if self._idle is not None and self._is_idle and not self._idle.done():
            self._idle.set_result(None)

    async def position_boundary(self) -> None:
        """Wait until no position is partly applied. That holds until the caller's next ``await``."""
        applier = self.applier
        if applier.inside_position:
            applier.holds += 1
            try:
                await self.until(lambda: not applier.inside_position)
            finally:
                applier.holds -= 1

    async def quiesce(self, *, applies: bool = True) -> None:
        """Stop stepping until `resume`, and wait for in-flight writes and, with ``applies``, for pending applies.

        That can take as long as a large delete, and no heartbeats are sent meanwhile.
        """
        self._paused, self._idle_needs_applies = True, applies
        if self._apply_due and not self._commit_scheduled:
            self._schedule_apply()
        while not self._is_idle and not self.halted:
            self._idle = self._events.create_future()
            await self._idle
        self._idle = None

    def resume(self) -> None:
        """Continue after `quiesce`."""
        self._paused = False
        if not self.halted:
            self._protocol_timer.set()
            self.wake()

    @contextlib.asynccontextmanager
    async def quiesced(self, *, applies: bool = True) -> AsyncIterator[None]:
        """Keep the loop quiesced inside the context."""
        await self.quiesce(applies=applies)
        try:
            yield
        finally:
            self.resume()

    def suspend(self) -> None:
        """Stop stepping until `unsuspend` and drop incoming messages, as if this replica were partitioned.

        Queued requests are rejected definitely. Those already proposed stay pending.
        """
        self._suspended = True
        inbox, grants = self.inbox, self.grants
        inbox.drop_received()
        commands, inbox.commands = inbox.commands, []
        for command in commands:
            self.applier.reject(Reject(command, Reason.OVERLOADED, True))
        reads, grants.incoming = grants.incoming, []
        for read in reads:
            grants.reads.reject(read, RejectRead(0, Reason.OVERLOADED))
        self.sessions.flush()

    def unsuspend(self) -> None:
        """Continue after `suspend`."""
        self._suspended = False
        if not self._paused:
            self.resume()

    def halt(self) -> None:
        """Stop permanently."""
        self.halted = True
        self._protocol_timer.cancel()
        self._deferral_timer.cancel()
        if self._idle is not None and not self._idle.done():
            self._idle.set_result(None)
        for _, future in self._extra_writes:
            future.cancel()
        self._check_waiters()

    @property
    def sealed(self) -> bool:
        """Whether the epoch has ended and the next one has not started here."""
        return self._driver.sealed is not None

    @property
    def busy(self) -> bool:
        """Whether an iteration or a commit is scheduled."""
        return self._iteration_scheduled or self._commit_scheduled


def _operations_in(result: StepResult) -> int:
    return sum([command.count for deliver in result.deliveries for command in deliver.commands])
