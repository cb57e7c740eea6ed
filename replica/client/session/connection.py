"""Runs the session engine on asyncio: connects it to the transport (`Port`), timers and futures.

A *supervisor* task opens client streams while there is work. On an open stream everything runs in callbacks, with no
task, timer or lock per operation. `submit` appends the operation and its waiter (usually a future) to the engine's
queue. Whatever has accumulated by the end of the event loop iteration is sent as one frame, and a frame of results
completes all its waiters in one loop. One timer checks deadlines every `SWEEP_S`, which is their resolution.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from copy import copy
from operator import attrgetter, methodcaller
from threading import get_ident
from typing import Any, Final, Protocol, overload

from replica import __version__
from replica.client.errors import Closed, MaybeCommitted, SynodError, Unauthenticated, Unavailable, error_of
from replica.client.session.batching import LARGE_BATCH
from replica.client.session.engine import OVERLOAD_PAUSE_MAX_S, SessionEngine
from replica.client.session.frames import QUEUE_OPERATIONS_MAX, SlidingDeadline
from replica.client.session.nearest import NearestReplica
from replica.client.session.pings import Pings
from replica.client.transport.adapter import as_callback_stream
from replica.client.transport.background import spawn_background
from replica.client.transport.connector import Connector
from replica.client.transport.discovery import ClusterView
from replica.client.transport.failover import LeaderProbe
from replica.client.transport.idle_backoff import IdleBackoff
from replica.client.transport.interface import (
    CallbackStream,
    ClientStream,
    Port,
    StreamLost,
    is_starting,
    prefers_first,
)
from replica.client.transport.reconnect import Reconnect, reconnect_after
from replica.kv.operations import Failed, GrantLease, KeepAlive
from replica.wire.typed import ClientFrame, ServerFrame, StatusReply

logger = logging.getLogger("replica.client")

SWEEP_S: Final = 0.05
"""Interval between deadline checks while operations are pending."""

GOODBYE_TIMEOUT_S: Final = 1.0
"""Time for a replica to end the stream after a goodbye."""

TRANSFER_IDLE_S: Final = 1.0
"""A stream whose data has not moved for this long is not transferring."""

PROBE_INTERVAL_FIRST_S: Final = 0.5
PROBE_INTERVAL_MAX_S: Final = 8.0
"""The interval between probes of unreachable addresses doubles from the first value to this one."""

Future = asyncio.Future

_REVISION: Final = attrgetter("revision")


class Waiter(Protocol):
    """Receives the outcome of an operation: a future, or a callback object that saves an event loop iteration."""

    def done(self) -> bool:
        """Return True if the caller has given up. The waiter is then not notified, and an unsent operation is
        dropped.
        """

    def set_result(self, result: Any, /) -> None:
        """Receive the result."""

    def set_exception(self, error: BaseException, /) -> None:
        """Receive the failure, a `SynodError`."""


class TrackedWrite:
    """A write whose outcome is needed even if its caller gives up. It is its own `Waiter`.

    If it is in doubt at its deadline, `reply` fails as usual, but the write is resent until the cluster answers.
    """

    def __init__(self, operation: Any, loop: asyncio.AbstractEventLoop) -> None:
        self.operation = operation
        self.reply: Future[Any] = loop.create_future()
        """For the caller, who may cancel it."""
        self.outcome: Future[Any] = loop.create_future()
        """Resolved with the final result or error."""

    def done(self) -> bool:
        return self.outcome.done()

    def set_result(self, result: Any, /) -> None:
        self.outcome.set_result(result)
        if not self.reply.done():
            self.reply.set_result(result)

    def set_exception(self, error: BaseException, /) -> None:
        self.outcome.set_result(error)
        if not self.reply.done():
            self.reply.set_exception(error)


def _caller_of(waiter: Waiter) -> Waiter:
    return waiter.reply if isinstance(waiter, TrackedWrite) else waiter


class Connection:
    """A client session, or a session-less read connection, on one event loop.

    Create, use and close it on that loop. The engine is only called synchronously, so it needs no lock.

    Args:
        port: the transport; not closed here.
        stall_s: time to wait for a replica to open a stream or respond before trying another.
        follow_leader: prefer the leader, as writes and linearizable reads must; otherwise use any replica.
        view: cluster identity and endpoints, shared with the client's other connections.
        pinned: open a single stream for reads, to this endpoint. When it ends, they fail with `Unavailable`.
        draws: use a random one of the equally near replicas, if any of them takes writes.
    """

    def __init__(
        self,
        port: Port,
        *,
        cluster: str = "",
        region: str = "",
        zone: str = "",
        stall_s: float = 3.0,
        follow_leader: bool = True,
        view: ClusterView | None = None,
        pinned: str = "",
        draws: bool = False,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._port = port
        randomness = random.Random()
        self.engine: SessionEngine[Waiter] = SessionEngine(
            nonce=lambda: os.urandom(16),
            jitter=randomness.random,
            abandoned=methodcaller("done"),
            caller_of=_caller_of,
            client=f"synod-python/{__version__}",
            cluster=cluster,
            region=region,
            zone=zone,
            stall_s=stall_s,
            follow_leader=follow_leader,
        )
        self._view = view or ClusterView()
        self._pinned = pinned
        members = ClusterView() if pinned else self._view  # a pinned replica may lag, and announce former members
        self._connector = Connector(port, members, timeout_s=stall_s, follow_leader=follow_leader)
        self._leader_probe = LeaderProbe(
            port,
            self._connector.discovery,
            self._view,
            stall_s=stall_s,
            silence_s=lambda: self.engine.silence_s(self._loop.time()),
            leave=self._disconnect,
        )
        self.pings = Pings(self._wake, stall_s)
        self.on_cluster_change: Callable[[], None] = lambda: None
        """Called when the connected replica, the members or the protocol may have changed."""
        self._idle_backoff = IdleBackoff(randomness)
        self._create_future = self._loop.create_future
        self._writes = self.engine.writes.queue
        self._add_read = self.engine.reads.add
        self.notifying_thread = 0
        """Id of the thread that is notifying waiters; otherwise 0."""
        self._awake = False
        """`_pump` or the supervisor is already scheduled to look for work."""
        self._waiter: Future[None] | None = None
        self._sweeper: asyncio.TimerHandle | None = None
        self._resume: asyncio.TimerHandle | None = None
        self._stream: CallbackStream | None = None
        self._full = False
        """Backpressure: the stream accepts no more frames for now."""
        self._disconnected: Future[Reconnect] | None = None
        """Resolved with the reason to close the current stream."""
        self._answers_before: int | None = None
        """The engine's response count when the stream opened; None once the stream has delivered a response."""
        self._closing = False
        self._endpoint = ""
        self._nearest = NearestReplica(
            port, self._status_of, self._switch_to_nearer, stall_s, randomness if draws else None
        )
        self._measuring: asyncio.Task[None] | None = None
        self._probing: asyncio.Task[None] | None = None
        self._checking: asyncio.Task[None] | None = None
        self._probe_interval_s = PROBE_INTERVAL_FIRST_S
        self._stall_s = stall_s
        self._drained: Future[None] | None = None
        self._supervisor = spawn_background(
            self._loop, self._run_pinned() if pinned else self._supervise(), "synod-client"
        )

    def open_pinned(self, endpoint: str) -> Connection:
        """Return a read connection to ``endpoint``, which must belong to the same cluster."""
        cluster, stall_s = self.engine.cluster, self._stall_s
        return Connection(
            self._port, cluster=cluster, stall_s=stall_s, follow_leader=False, view=self._view, pinned=endpoint
        )

    @property
    def closing(self) -> bool:
        """True once `close` has stopped waiting for pending operations."""
        return self._closing

    @property
    def is_transferring(self) -> bool:
        """True if results of reads, or parts of a large frame, have just crossed the stream."""
        return self._loop.time() - max(self.engine.read_at, self.engine.writes.transfer_at) < TRANSFER_IDLE_S

    @property
    def is_throttled(self) -> bool:
        """True if the replica has just refused a request for overload. Sending then pauses, and the window may fill."""
        return self._loop.time() - self.engine.overloaded_at < 2 * OVERLOAD_PAUSE_MAX_S

    @property
    def reachable_endpoints(self) -> Sequence[str]:
        """The seeds, and the members' advertised addresses if those are known to work from here."""
        return self._connector.discovery.known if self._view.direct else self._port.endpoints

    # ------------------------------------------------------------------------------------------------- operations

    @overload
    def submit(self, operation: Any, timeout_s: float) -> Future[Any]: ...

    @overload
    def submit(self, operation: Any, timeout_s: float, waiter: Waiter) -> Waiter: ...

    def submit(self, operation: Any, timeout_s: float, waiter: Waiter | None = None) -> Waiter:
        """Queue a write and return its waiter, a new future by default. Raises `Overloaded`."""
        if not self._awake:
            self._wake()
        if waiter is None:
            waiter = self._create_future()
        # Inlines `WriteTracker.add` and `OperationQueue.add`: per write, the calls cost more than the work.
        queue = self._writes
        waiting = len(queue.operations)
        if waiting >= QUEUE_OPERATIONS_MAX:
            self.engine.writes.add(operation, waiter, timeout_s)  # raises Overloaded
        if timeout_s != queue.mark_timeout_s:
            queue.mark(timeout_s)
        queue.operations.append(operation)
        queue.tokens.append(waiter)
        if waiting + 1 == LARGE_BATCH:
            self._send(self._loop.time())  # `_pump`, already scheduled, delivers any completions
        return waiter

    def submit_lease(self, operation: GrantLease | KeepAlive, timeout_s: float, waiter: Waiter) -> None:
        """Queue the grant or the renewal of a lease. A renewal overtakes the queued writes. Raises `Overloaded`."""
        if not self._awake:
            self._wake()
        writes = self.engine.writes
        if isinstance(operation, KeepAlive):
            writes.add_renewal(operation, waiter, timeout_s)
            return
        writes.add(operation, waiter, timeout_s)
        if operation.lease.__class__ is int and operation.lease:
            writes.grants[operation.lease] = waiter

    def submit_sliding(self, operation: Any, timeout_s: float) -> Future[Any]:
        """Like `submit`, but the timeout counts from the last progress of the writes."""
        if len(self._writes) >= QUEUE_OPERATIONS_MAX:
            return self.submit(operation, timeout_s)  # raises Overloaded
        future: Future[Any] = self._create_future()
        self.submit_all([operation], [future], SlidingDeadline.starting(self._loop.time(), timeout_s))
        return future

    def submit_all(self, operations: Sequence[Any], waiters: Sequence[Waiter], deadline: float) -> None:
        """Queue the writes of a bulk writer, which bounds their number itself."""
        if not self._awake:
            self._wake()
        self._writes.extend(operations, waiters, deadline)

    def submit_for(self, waiter: Waiter, operation: Any, timeout_s: float, *, at_once: bool) -> None:
        """Queue a write for a waiter, which may be notified before this returns. Raises `Overloaded`.

        ``at_once`` sends immediately, which saves an event loop iteration when no other write follows.
        """
        if at_once and self._stream is not None:
            self.engine.tick(self._loop.time())
            self.engine.writes.add(operation, waiter, timeout_s)
            self._schedule_sweep()
            self._pump()
            return
        if not self._awake:
            self._wake()
        self.engine.writes.add(operation, waiter, timeout_s)

    def submit_read(self, operation: Any, timeout_s: float, consistency: int, *, alone: bool = False) -> Future[Any]:
        """Queue a read and return its future. Raises `Overloaded`."""
        future: Future[Any] = self._create_future()
        self.submit_read_for(future, operation, timeout_s, consistency, alone=alone)
        return future

    def submit_read_for(
        self, waiter: Waiter, operation: Any, timeout_s: float, consistency: int, *, alone: bool
    ) -> None:
        """Queue a read for a waiter. Raises `Overloaded`."""
        if not self._awake:
            self._wake()
        self._add_read(operation, waiter, timeout_s, consistency, alone=alone)

    async def close(self, drain_s: float) -> None:
        """Wait up to ``drain_s`` for pending operations, end the session and the stream, and fail the rest."""
        if self._closing:
            await asyncio.wait([self._supervisor])
            return
        if not self.engine.idle and drain_s > 0:
            self._drained = self._loop.create_future()
            self._schedule_sweep()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._drained, drain_s)
        self._closing = True
        if self.engine.idle and self.engine.attached and self.engine.session:
            self.engine.say_goodbye()
            self._wake()
            await asyncio.wait([self._supervisor], timeout=GOODBYE_TIMEOUT_S)
        await self._stop()
        self.engine.fail_all(
            Closed("the store was closed before the operation was sent"),
            MaybeCommitted("the store was closed before the answer came"),
        )
        self._deliver()
        for timer in (self._sweeper, self._resume):
            if timer is not None:
                timer.cancel()

    # --------------------------------------------------------------------------------------------- waking and timing

    def _wake(self) -> None:
        """Schedule a send, or wake the supervisor if no stream is open."""
        self._awake = True
        self.engine.tick(self._loop.time())
        if self._stream is not None:
            self._loop.call_soon(self._pump)
        elif self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
        if self._sweeper is None:
            self._schedule_sweep()

    def _on_resume(self) -> None:
        self._resume = None
        self._wake()

    async def _wait_for_work(self) -> None:
        """Wait until `_wake` is called."""
        self._waiter = self._loop.create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None

    def _schedule_sweep(self, delay_s: float = SWEEP_S) -> None:
        if self._sweeper is None:
            self._sweeper = self._loop.call_later(delay_s, self._sweep)

    def _sweep(self) -> None:
        self._sweeper = None
        if not is_starting(self._port):
            diagnosis = self._connector.discovery.diagnosis(first=self._connector.mismatches.rejecting_credentials)
            self.engine.expire(self._loop.time(), diagnosis)
            self._leader_probe.poll()
        self._after_engine()
        # While a send is scheduled, new operations do not call `_wake`, so nothing else would restart the sweeps.
        if not self.engine.idle or (self._awake and self._stream is not None):
            self._schedule_sweep(min(SWEEP_S, self._leader_probe.next_poll_s()))
        elif self._stream is None:
            self._awake = False  # the supervisor may be connecting for long; the next operation must restart the sweeps

    def _after_engine(self) -> None:
        """Deliver completions and act on a reconnect request. Must follow every engine call that can produce them."""
        self._deliver()
        reconnect = self.engine.take_reconnect()
        if reconnect is not None:
            self._disconnect(reconnect)
        if self._drained is not None and self.engine.idle and not self._drained.done():
            self._drained.set_result(None)

    def _deliver(self) -> None:
        for tokens, outcome in self.engine.take_completed():
            self.notifying_thread = get_ident()
            try:
                if isinstance(outcome, SynodError):
                    if type(outcome) is Unavailable:
                        outcome.advice = self._advice_for(outcome)
                    # Copy the exception for each caller: raising it attaches a traceback.
                    self._notify(tokens, [copy(outcome) for _ in tokens], failed=True)
                else:
                    self._view.revision = max((self._view.revision, *map(_REVISION, outcome)))
                    self._notify(tokens, outcome, failed=False)
            finally:
                self.notifying_thread = 0

    def _advice_for(self, error: Unavailable) -> str:
        """Return what to do about a timeout.

        A minority in another cluster may be a recovery's survivors, or only a reused address, so it is not fatal.
        """
        advice: str = getattr(self._port, "advice", error.advice)
        if self._connector.mismatches.rejecting_credentials:
            advice = f"a replica rejected the credentials: {Unauthenticated.advice}; otherwise {advice}"
        if not (self._view.cluster and self._connector.mismatches.found_other_cluster):
            return advice
        return (
            "a replica belongs to another cluster or release: after a recovery or a restore, restart this program "
            f"with the new members' addresses; otherwise {advice}"
        )

    def _notify(self, waiters: list[Waiter | None], results: Iterable[Any], *, failed: bool) -> None:
        for waiter, result in zip(waiters, results, strict=True):
            try:
                if waiter is None or waiter.done():
                    continue
                if failed or result.__class__ is Failed:
                    waiter.set_exception(result if failed else error_of(result))
                else:
                    waiter.set_result(result)
            except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - the other waiters must still be notified
                self._loop.call_exception_handler({"message": f"{waiter!r} raised when notified", "exception": error})

    # ---------------------------------------------------------------------------------------------------------- streams

    async def _stop(self) -> None:
        """Cancel the supervisor, which closes the stream."""
        tasks = [task for task in (self._measuring, self._probing, self._checking, self._supervisor) if task]
        self._measuring = self._probing = self._checking = None
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
        await self._leader_probe.close()
        # Retrieve the cancellation: its traceback would keep the stream and its channel alive.
        with suppress(asyncio.CancelledError):
            self._supervisor.result()

    async def _supervise(self) -> None:
        while True:
            self._awake = False
            if self.engine.idle:
                if self._closing:
                    return
                if not await self._idle_backoff.wait(self._wait_for_work):
                    continue
            endpoint = await self._connector.next_endpoint()
            self.engine.cluster = self.engine.cluster or self._view.cluster
            hello, discovery = self.engine.begin_attach(self._loop.time()), self._connector.discovery
            if not hello.cluster and not discovery.at_seed:
                hello.cluster = self.engine.redirected_by  # behind NAT, a hinted address may lead to another cluster
            if discovery.avoided and (self._probing is None or self._probing.done()):
                self._probing = spawn_background(self._loop, self._probe_avoided(), "synod-probe")
            answers = self.engine.answers
            opened = await self._connector.open(endpoint, hello)
            self._leader_probe.opened(endpoint, hello.cluster, chosen=self._connector.seeks_nearer)
            reconnect = opened if isinstance(opened, Reconnect) else await self._run_stream(opened, endpoint)
            self._leader_probe.detached()
            if self._measuring is not None:
                self._measuring.cancel()
            if self.engine.answers != answers and not (reconnect.stay or reconnect.nearer or self._closing):
                self._view.failovers += 1
            if reconnect.superseded:
                self.engine.avoid(endpoint)
            self.engine.detached(reconnect.describe(endpoint))
            if (error := self._connector.disconnected(endpoint, reconnect)) is not None:
                self.engine.fail_all(error, MaybeCommitted(reconnect.reason))
            self._after_engine()

    async def _run_pinned(self) -> None:
        hello = self.engine.begin_attach(self._loop.time())
        hello.follower_reads = True
        hello.disks.update(self._view.disks)
        opened = await self._connector.open(self._pinned, hello)
        reconnect = opened if isinstance(opened, Reconnect) else await self._run_stream(opened, self._pinned)
        reason = reconnect.describe(self._pinned)
        self.pings.restart(supported=False)
        self.engine.detached(reason)
        self.engine.fail_all(Unavailable(reason), MaybeCommitted(reason))
        self._after_engine()

    async def _run_stream(self, opened: ClientStream, endpoint: str) -> Reconnect:
        """Use the stream until it ends or the engine requests another, and return the reason."""
        self._endpoint = endpoint
        self._disconnected = self._loop.create_future()
        self._full = self._awake = False
        self._answers_before = self.engine.answers
        stream = self._stream = as_callback_stream(opened)
        try:
            stream.listen(self)
            reconnect: Reconnect = await self._disconnected
        finally:
            self._disconnected = self._stream = None
            if not self._loop.is_closed():
                await stream.close()
        return reconnect

    def _disconnect(self, reconnect: Reconnect) -> None:
        """Close the current stream. Only the first reason is kept."""
        if self._disconnected is not None and not self._disconnected.done():
            self._disconnected.set_result(reconnect)

    async def _probe_avoided(self) -> None:
        """Probe the addresses that are presumed unreachable, so that a passing failure causes no lasting forwarding."""
        discovery = self._connector.discovery
        while discovery.avoided:
            await asyncio.sleep(self._probe_interval_s)
            self._probe_interval_s = min(2 * self._probe_interval_s, PROBE_INTERVAL_MAX_S)
            await asyncio.gather(*map(self._probe, discovery.avoided), *map(self._probe_seed, discovery.other_seeds))

    async def _check_advertised(self) -> None:
        """Find out whether advertised addresses work, so that a failover does not wait for each one that does not."""
        view = self._view
        await asyncio.sleep(PROBE_INTERVAL_FIRST_S)  # a short command needs no answer
        for address in view.endpoints:
            if view.direct or view.forwarded:
                return
            status = await self._status_of(address)
            if status is not None:
                owners = [member.replica for member in status.members if member.client_address == address]
                view.direct |= owners == [status.replica]
                return
        view.forwarded |= self.engine.attached

    async def _status_of(self, address: str) -> StatusReply | None:
        """Return the status of the replica at ``address``; None if it is silent or belongs to another cluster."""
        try:
            async with asyncio.timeout(self._stall_s):
                status = await self._port.status(address)
        except (StreamLost, TimeoutError):
            return None
        return status if status.cluster == (self.engine.cluster or self.engine.redirected_by) else None

    async def _probe_seed(self, seed: str) -> None:
        """Move a forwarded stream to ``seed`` if that leads to the leader, which advertises another address."""
        status, discovery = await self._status_of(seed), self._connector.discovery
        if status is None or seed not in discovery.other_seeds:
            return
        if status.replica == status.leader == self.engine.replica and self.engine.switch_to_nearer(seed):
            discovery.unreachable = ""
            self._after_engine()

    async def _probe(self, address: str) -> None:
        """If ``address`` leads to its replica, stop avoiding it, and move a stream that is forwarded to it."""
        engine, discovery = self.engine, self._connector.discovery
        status = await self._status_of(address)
        if status is None:
            return
        if status.leader_address == address and status.leader != status.replica:
            return  # a follower answers at the leader's address
        if address == discovery.unreachable:
            if not engine.attached:
                # A handshake in flight has asked for forwarding, which only concerns the leader. Any other replica
                # that was silent may answer probes and still serve no request.
                if status.leader == status.replica:
                    self._disconnect(Reconnect("the leader is reachable again", address, nearer=True))
            elif engine.replica == status.replica and not engine.switch_to_nearer(address):
                return
        discovery.reached(address)
        self._after_engine()

    async def _seek_nearest(self) -> None:
        engine, current = self.engine, self._endpoint
        if prefers_first(self._port):
            if current != (first := self._port.endpoints[0]):
                await self._nearest.seek_by_location([*dict.fromkeys([first, *engine.nearer_endpoints])])
        elif engine.seeks_nearest:
            await self._nearest.seek_by_round_trip(current, self._connector.discovery.known)
        elif engine.nearer_endpoints:
            await self._nearest.seek_by_location(engine.nearer_endpoints)
        elif self._view.direct:
            await self._nearest.draw(current, [current, *engine.equally_near_endpoints])

    def _switch_to_nearer(self, endpoint: str) -> bool:
        if self._closing or not self.engine.switch_to_nearer(endpoint):
            return False
        self._after_engine()
        return True

    # ------------------------------------------------------------------------------------------------- stream callbacks

    def received(self, frame: ServerFrame, /) -> None:
        """Handle a frame from the replica."""
        engine = self.engine
        welcome = not engine.attached
        if self._disconnected is None or self._disconnected.done():
            return
        try:
            engine.received(frame, self._loop.time())
        except ValueError as error:
            self._disconnect(Reconnect(f"the replica sent an invalid frame: {error}"))
            return
        if self._answers_before is not None and engine.answers != self._answers_before:
            self._answers_before = None
            self._connector.discovery.progress(engine.leader_address)
            self._connector.mismatches.clear()
        if self.pings.reply is not None and frame.HasField("pong"):
            self.pings.received(frame.pong, self._loop.time())
        if (frame.endpoints or (welcome and engine.attached)) and not self._pinned:
            self.on_cluster_change()
            self._connector.discovery.learn(engine.endpoints)
            self._view.read_modes = tuple(frame.read_modes or frame.welcome.read_modes) or self._view.read_modes
        if welcome and engine.attached:
            self._view.cluster = self._view.cluster or engine.cluster
            self._view.foreign.discard(self._endpoint)
            self._view.disks.update(frame.welcome.disks)
            self._idle_backoff.reset()
            if not self._pinned:  # `ReadRouter` gives up on that one
                self._leader_probe.welcomed(self._endpoint, frame.welcome)
                if self._checking is None and self._view.may_be_balanced(self._port.endpoints):
                    self._checking = spawn_background(self._loop, self._check_advertised(), "synod-probe")
            self.pings.restart(supported=frame.welcome.local_reads and len(engine.endpoints) > 1)
            if engine.may_use_any_replica and len(engine.endpoints) > 1:
                self._measuring = spawn_background(self._loop, self._seek_nearest(), "synod-nearest")
        self._after_engine()
        if not self._awake:
            # Scheduled after the callers just completed, so that their next operations share one frame.
            self._wake()

    def writable(self) -> None:
        """Resume sending."""
        self._full = False
        if not self._awake:
            self._wake()

    def lost(self, error: StreamLost, /) -> None:
        """Handle the end of the stream."""
        self._disconnect(reconnect_after(error))

    def _pump(self) -> None:
        """Send queued operations, then deliver completions and schedule the next send."""
        self._awake = False
        if self._stream is None:
            return
        now = self._loop.time()
        self._send(now)
        self._after_engine()
        if not self._full and self._resume is None and (pause := self.engine.pause(now)):
            self._resume = self._loop.call_later(pause, self._on_resume)

    def _send(self, now: float) -> None:
        """Send queued operations until the stream applies backpressure."""
        stream, engine = self._stream, self.engine
        if stream is None:
            return
        engine.tick(now)
        engine.reads.min_revision = self._view.revision
        if self.pings.due and engine.attached and not self._full:
            self.pings.sent(now)
            self._full = not stream.put(ClientFrame(ping=True))
        while not self._full and (frame := engine.next_frame(now)) is not None:
            self._full = not stream.put(frame)
