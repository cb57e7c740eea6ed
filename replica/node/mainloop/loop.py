"""The main loop: drives the scheduler (`replica.driver.scheduler`) with asyncio, and executes its actions.

Its assertions state what the scheduler, the writer and the applier owe each other. No client or peer can break them:

- Write groups reach the writer in the order of their numbers, and none is reported durable before that.
- A snapshot replaces the state only between two positions.
- The position of a total order never goes back while slices are applied.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from time import perf_counter
from typing import Any, Final

from replica.consensus.interface import Command, Event, Footprint, Reason, Reject, RejectRequest, Write
from replica.driver.actions import Action
from replica.driver.manifest import SnapshotManifest
from replica.driver.protocol_driver import ProtocolDriver
from replica.driver.scheduler import Probes, Scheduler, SchedulerLimits
from replica.kv.batches import pack_payload
from replica.node.clients.sessions import Sessions
from replica.node.clients.stream import PendingRead
from replica.node.clients.watches import Watches
from replica.node.config import Limits
from replica.node.state import ReplicatedState
from replica.node.telemetry.lag import LagMonitor
from replica.node.telemetry.metrics import NodeMetrics
from replica.peering.learners import Learners

from .applier import Applier, ResultCallback
from .deferral import DeferralPolicy
from .interfaces import LoopHooks, Network, Writer
from .per_key import PerKeyApplier

__all__ = ["MainLoop"]

FOLD_ITERATIONS: Final = 512
"""Iterations between two folds of the histograms' buffers."""

TIMER_GRAIN_S: Final = 0.0005
"""uvloop rounds delays to whole milliseconds. This margin keeps a timer from firing early, which would make the loop
spin on the remaining fraction.
"""


class MainLoop:
    """Hosts one `Scheduler`. Call all methods on the event loop's thread."""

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
        batching: bool = True,
    ) -> None:
        """``on_leases`` is called after leases were granted or renewed, and ``fail`` after an error has halted the
        loop.

        Commands outside sessions are numbered from ``detached_base``, which is unique to this replica and incarnation,
        so that a replica recognizes its own commands when it applies them.
        """
        self._driver = driver
        self._clock = clock
        self._metrics = metrics
        self._stages = metrics.stages
        self._fail = fail
        self._events = asyncio.get_running_loop()
        self.sessions = sessions
        self._watches = watches
        self._on_applied = hooks.on_applied
        self._on_leases = on_leases
        self._writer = writer
        self.applier = applier = (PerKeyApplier if state.ordered is None else Applier)(
            state=state,
            learners=learners,
            hooks=hooks,
            sessions=sessions,
            stages=self._stages,
            lag=lag,
            detached_base=detached_base,
        )
        self.grants = applier.grants
        self._waiters: list[tuple[Callable[[], bool], asyncio.Future[None]]] = []
        self.scheduler = scheduler = Scheduler(
            driver,
            applier.queue,
            SchedulerLimits(
                limits.turn_events_max,
                limits.turn_operations_max,
                limits.queued_bytes_max,
                unsynced_bytes_max=limits.unsynced_bytes_max,
                batching=batching,
            ),
            Probes(
                has_local_writes=partial(getattr, sessions.writes, "in_flight_operations"),
                has_observers=lambda: self._waiters or applier.detached or watches.count,
                commits_inline=lambda: writer.mode == "inline",
            ),
        )
        self.inbox = scheduler.inbox
        driver.links.on_window_open = self.wake
        self.halted = False
        """The loop has stopped permanently. Set only by `halt`."""
        self._protocol_timer: asyncio.Handle | None = None
        self._deferral_timer: asyncio.Handle | None = None
        self._deferral = DeferralPolicy()
        self._commits: list[asyncio.Future[None]] = []
        """The futures of `commit` whose writes are not submitted yet."""
        self._idle: asyncio.Future[None] | None = None
        self._idle_needs_applies = True
        self._suspensions = 0
        self._submitted_group = 0
        call_soon: Callable[..., object] = self._events.call_soon
        soon = partial(partial, call_soon, self._handle)
        handlers: dict[Action, Callable[[], object]] = {
            Action.STEP: self._step,
            Action.STEP_PERSISTED: lambda: self._execute(scheduler.step_persisted(clock())),
            Action.SEND: lambda: network.send(scheduler.take_sends()),
            Action.COMMIT: self._commit,
            Action.APPLY: self._apply,
            Action.FLUSH: self._flush,
            Action.SCHEDULE_ITERATION: soon(scheduler.on_iteration_due),
            Action.SCHEDULE_COMMIT: soon(scheduler.on_commit_due),
            Action.SCHEDULE_APPLY: soon(scheduler.on_apply_due),
            Action.SCHEDULE_SLICE: soon(scheduler.on_slice_due),
            Action.SCHEDULE_FLUSH: soon(scheduler.on_flush_due),
            Action.SCHEDULE_PREPARE: soon(self._prepare_reads),
            Action.SET_PROTOCOL_TIMER: self._set_protocol_timer,
            Action.SET_DEFERRAL_TIMER: self._set_deferral_timer,
        }
        self._handlers = [handlers[action] for action in Action]

    # ------------------------------------------------------------------------------------------------------------ input

    def received(self, sender: int, messages: list[Any], size: int = 0) -> Awaitable[None] | None:
        """Queue a peer's frame of the current epoch. Return an awaitable if reading must pause until it completes."""
        for action in self.scheduler.on_messages(sender, messages, size):
            self._handlers[action]()
        backpressure = self.scheduler.backpressure
        return None if backpressure.may_read() else self.until(backpressure.may_read)

    def propose(self, *commands: Command, traced: bool = False) -> None:
        """Queue commands for the next iteration. The stage tracer samples those of sessions, and ``traced`` ones."""
        stages = self._stages
        if stages.sequence < 0 and commands and (traced or commands[0].session):
            if stages.to_skip < len(commands):
                stages.trace(commands[stages.to_skip], perf_counter())
            else:
                stages.to_skip -= len(commands)
        self.inbox.add_commands(commands)
        self.wake()

    def propose_detached(self, operations: bytes, count: int, done: ResultCallback, *, system: bool = False) -> None:
        """Propose operations outside any session. ``done`` receives their results or the rejection."""
        self.propose_payload(pack_payload(0, operations, system=system), count, done)

    def propose_payload(
        self,
        payload: bytes,
        count: int,
        done: ResultCallback,
        footprint: Footprint | None = None,
        *,
        traced: bool = False,
    ) -> None:
        """Like `propose_detached`, for a packed payload. ``traced`` is for a client's write under a total order."""
        self.propose(self.applier.detach(payload, count, done, footprint), traced=traced)

    def request_read(self, read: PendingRead) -> None:
        """Queue a linearizable read. Reads of one kind that arrive before the next iteration share a token."""
        self.grants.incoming.append(read)
        self.wake()

    def post(self, event: Event) -> None:
        """Queue a control event."""
        self.inbox.control.append(event)
        self.wake()

    def request(self, make: Callable[[int], Event], answered: Callable[[RejectRequest | None], None]) -> int:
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
        self._commits.append(future)
        self._handle(partial(self.scheduler.on_host_writes, writes, partial(_complete, future)))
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
        for action in self.scheduler.wake():
            self._handlers[action]()

    def start(self) -> None:
        """Start the protocol."""
        self._handle(lambda: self.scheduler.start(self._clock()))

    def switch(self, manifest: SnapshotManifest, *, installed: bool) -> None:
        """Pass a durable manifest to the protocol, or start the next epoch's protocol.

        The loop must be quiesced, except for a local snapshot of the same epoch.
        """
        self._handle(self.scheduler.prepare_switch)
        self._handle(partial(self._switch, manifest, installed=installed))

    def _switch(self, manifest: SnapshotManifest, *, installed: bool) -> list[Action]:
        assert not (installed and self.applier.queue.inside_position), "a snapshot was installed inside a position"
        return self.scheduler.switch(self._clock(), manifest, installed=installed)

    def durable(self, group: int) -> None:
        """Handle the writer thread's report that ``group`` is durable."""
        if 0 < self._stages.group <= group:
            self._stages.durable(perf_counter())
        self._handle(partial(self._on_durable, group))

    def _on_durable(self, group: int) -> list[Action]:
        assert group <= self._submitted_group, "a write group is durable before it was submitted"
        return self.scheduler.on_durable(self._clock(), group)

    # ---------------------------------------------------------------------------------------------------------- actions

    def _handle(self, event: Callable[[], list[Action]]) -> None:
        """Report an event and execute its actions, unless the loop has halted. An exception stops the replica."""
        if self.halted:
            return
        try:
            for action in event():
                self._handlers[action]()
            if self._waiters:
                self._check_waiters()
            if self._idle is not None:
                self._notify_if_idle()
        except Exception as error:  # noqa: BLE001 - the replica's outermost frame
            self.halt()
            self._fail(error)

    def _execute(self, actions: list[Action]) -> None:
        for action in actions:
            self._handlers[action]()

    def _step(self) -> None:
        began = perf_counter()
        scheduler, stages, handlers = self.scheduler, self._stages, self._handlers
        actions = scheduler.step(self._clock())
        if stages.sequence >= 0:
            # A command that is no longer in the inbox was taken by this iteration.
            if stages.waiting and not any(command is stages.command for command in self.inbox.commands):
                stages.stepped(began, perf_counter(), scheduler.group)
            stages.expire(began)
        for action in actions:
            handlers[action]()
        seconds = perf_counter() - began
        metrics = self._metrics
        metrics.iterations += 1
        metrics.events += scheduler.events
        metrics.iteration_seconds.observe(seconds)
        if not metrics.iterations % FOLD_ITERATIONS:
            metrics.fold()
        if operations := scheduler.operations:
            metrics.operations_proposed += operations
            metrics.proposed_per_iteration.observe(operations)
        for action in scheduler.on_stepped(seconds):
            handlers[action]()

    def _prepare_reads(self) -> list[Action]:
        self.grants.prepare(self.applier.state.machine.applied)
        return []

    def _commit(self) -> None:
        group, writes, callbacks = self.scheduler.take_writes()
        if self.halted or not (group or callbacks):
            return
        if callbacks:
            self._commits.clear()
        if group:
            assert group > self._submitted_group, "write groups are submitted out of order"
            self._submitted_group = group
        durable = self._writer.submit(group, writes, partial(self._call_back, callbacks) if callbacks else None)
        assert durable in {0, group}, "the writer has committed another group than it was given"
        if 0 < self._stages.group <= durable:
            self._stages.durable(perf_counter())
        for action in self.scheduler.on_submitted(self._clock(), durable):
            self._handlers[action]()

    def _call_back(self, callbacks: list[Callable[[], None]]) -> None:
        for callback in callbacks:
            callback()
        self._notify_if_idle()  # a commit without a protocol group is not reported otherwise

    def _apply(self) -> None:
        ordered = self.applier.state.ordered
        position = 0 if ordered is None else ordered.applied
        applied = self.applier.apply_slice()
        assert ordered is None or ordered.applied >= position, "the applied position has gone back"
        machine = self.applier.state.machine
        if self._waiters:
            self._check_waiters()  # before the next slice is scheduled, so that they resume between the two
        for action in self.scheduler.on_applied(machine.deferred_done):
            self._handlers[action]()
        if applied:
            self._metrics.operations_applied += applied
            self._metrics.applied_per_iteration.observe(applied)
            if machine.leases.touched:
                self._on_leases()
            if self._watches.count:
                self._watches.applied()
            self._on_applied(applied)

    def _flush(self) -> None:
        machine = self.applier.state.machine
        machine.run_deferred()
        for action in self.scheduler.on_flushed(machine.deferred_done):
            self._handlers[action]()

    def _set_protocol_timer(self) -> None:
        if self._protocol_timer is not None:
            self._protocol_timer.cancel()
        remaining = self.scheduler.timer_at - self._clock()
        self._protocol_timer = self._events.call_later(
            remaining + TIMER_GRAIN_S if remaining > 0 else 0,
            self._handle,
            lambda: self.scheduler.on_protocol_timer(self._clock()),
        )

    def _set_deferral_timer(self) -> None:
        reads, applied = self._metrics.reads_served, self._metrics.operations_applied
        delay_s = self._deferral.choose_delay_s(self._clock(), reads=reads, applied=applied)
        self._deferral_timer = self._events.call_later(delay_s, self._handle, self.scheduler.on_deferral_timer)

    # ---------------------------------------------------------------------------------------------------------- pausing

    def fail_reads(self, reason: str) -> None:
        """Reject the reads that wait for a grant, because the protocol instance will not answer them."""
        self.grants.fail_all(reason)
        self.sessions.flush()

    @property
    def _is_idle(self) -> bool:
        return self.scheduler.is_drained(applies=self._idle_needs_applies) and not self._writer.in_flight

    def _notify_if_idle(self) -> None:
        if self._idle is not None and self._is_idle and not self._idle.done():
            self._idle.set_result(None)

    async def position_boundary(self) -> None:
        """Wait until no position is partly applied. That holds until the caller's next ``await``."""
        queue = self.applier.queue
        if queue.inside_position:
            queue.holds += 1
            try:
                await self.until(lambda: not queue.inside_position)
            finally:
                queue.holds -= 1
                assert queue.holds >= 0

    async def quiesce(self, *, applies: bool = True) -> None:
        """Stop stepping until `resume`, and wait for in-flight writes and, with ``applies``, for pending applies.

        That can take as long as a large delete, and no heartbeats are sent meanwhile.
        """
        self._idle_needs_applies = applies
        self._handle(self.scheduler.quiesce)
        while not self._is_idle and not self.halted:
            self._idle = self._events.create_future()
            await self._idle
        self._idle = None

    def resume(self) -> None:
        """Continue after `quiesce`."""
        self._handle(self.scheduler.resume)

    @contextlib.asynccontextmanager
    async def quiesced(self, *, applies: bool = True) -> AsyncIterator[None]:
        """Keep the loop quiesced inside the context."""
        try:
            await self.quiesce(applies=applies)  # an operator's call may be cancelled while this waits
            yield
        finally:
            self.resume()

    def suspend(self) -> None:
        """Stop stepping until `unsuspend` and drop incoming messages, as if this replica were partitioned.

        Queued requests are rejected definitely. Those already proposed stay pending. Calls nest.
        """
        self._suspensions += 1
        self._handle(self.scheduler.suspend)
        inbox, grants = self.inbox, self.grants
        for command in inbox.take_commands():
            self.applier.reject(Reject(command, Reason.OVERLOADED, True))
        reads, grants.incoming = grants.incoming, []
        for read in reads:
            grants.reads.reject(read, RejectRequest(0, Reason.OVERLOADED))
        self.sessions.flush()

    def unsuspend(self) -> None:
        """Continue after `suspend`."""
        self._suspensions = max(0, self._suspensions - 1)
        if not self._suspensions:
            self._handle(self.scheduler.unsuspend)

    def halt(self) -> None:
        """Stop permanently."""
        self.halted = True
        self.scheduler.halt()
        for timer in (self._protocol_timer, self._deferral_timer):
            if timer is not None:
                timer.cancel()
        if self._idle is not None and not self._idle.done():
            self._idle.set_result(None)
        for future in self._commits:
            future.cancel()
        self._check_waiters()

    def sync_stall_s(self) -> float:
        """Return the age of the log sync in progress or the duration of the last one, whichever is longer."""
        return self._writer.stall_s

    @property
    def commits_inline(self) -> bool:
        """Whether syncs block the event loop, instead of running on the writer thread."""
        return self._writer.mode == "inline"

    @property
    def sealed(self) -> bool:
        """Whether the epoch has ended and the next one has not started here."""
        return self._driver.sealed is not None

    @property
    def busy(self) -> bool:
        """Whether an iteration or a commit is scheduled."""
        return self.scheduler.busy


def _complete(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
