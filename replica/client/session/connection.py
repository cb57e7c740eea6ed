"""Drives the session engine over a port, on one event loop.

One *supervisor* task makes attachments, as long as there is work. On an attachment that stands everything happens in
plain calls. There is no task, timer or lock for a single operation: `submit` appends to the engine's queue and notes
a waiter (as a rule a future), whatever has accumulated when this turn of the loop is over leaves as one frame, a frame
of results settles all its waiters in one loop, and one timer sweeps for deadlines every `SWEEP_S`. So deadlines are
kept to within that time.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
from collections.abc import Iterable
from contextlib import suppress
from copy import copy
from math import inf
from operator import methodcaller
from threading import get_ident
from typing import Any, Final, Protocol, overload

from replica import __version__
from replica.client.errors import Closed, MaybeCommitted, SynodError, error_of
from replica.client.session.batching import LARGE_BATCH
from replica.client.session.engine import SessionEngine
from replica.client.session.frames import QUEUE_OPERATIONS_MAX
from replica.client.transport.adapter import as_callback_stream
from replica.client.transport.background import spawn_background
from replica.client.transport.discovery import ClusterView, Discovery, MismatchTracker
from replica.client.transport.idle_backoff import IdleBackoff
from replica.client.transport.interface import CallbackStream, ClientStream, Port, StreamLost
from replica.client.transport.reconnect import Reconnect, reconnect_after
from replica.kv.operations import Failed
from replica.wire.typed import ServerFrame

logger = logging.getLogger("replica.client")

SWEEP_S: Final = 0.05
"""How often deadlines are looked at while anything waits for an answer."""

GOODBYE_TIMEOUT_S: Final = 1.0
"""How long a replica has to end the stream after a goodbye."""

MEASURE_TIMEOUT_S: Final = 1.0
"""A replica that is further away than this is not worth going to."""

NEARER_SHARE: Final = 0.7
"""Another replica is nearer when the way to it takes at most this share of the time to the present one."""

NEARER_ATTEMPTS_MAX: Final = 200
"""So often it is looked, every `SWEEP_S`, whether the client may go there without losing what is on its way."""

Future = asyncio.Future


class Waiter(Protocol):
    """Who waits for an operation: a future, or whatever wants to be told without the turn of the loop that it costs."""

    def done(self) -> bool:
        """Has it given up? Then it is told nothing, and what was not sent yet is dropped."""

    def set_result(self, result: Any, /) -> None:
        """The operation has this result."""

    def set_exception(self, error: BaseException, /) -> None:
        """It has failed, with a `SynodError`."""


class Connection:
    """A session (or, without one, a way to read) on one event loop.

    Must be created, used and closed where that loop runs. Everything here runs between two awaits of the loop, so the
    engine needs no lock.

    Args:
        port: the way to the replicas; not closed here.
        stall_s: a replica that takes so long to open a stream, or leaves operations unanswered for so long, is left
            for another.
        follow_leader: prefer the leader (as writes and linearizable reads must) to whoever is next.
        roster: what other connections of the same client know of the replicas.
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
        roster: ClusterView | None = None,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._port = port
        self._random = random.Random()
        self._stall_s = stall_s
        self.engine: SessionEngine[Waiter] = SessionEngine(
            nonce=lambda: os.urandom(16),
            jitter=self._random.random,
            abandoned=methodcaller("done"),
            client=f"synod-python/{__version__}",
            cluster=cluster,
            region=region,
            zone=zone,
            stall_s=stall_s,
            follow_leader=follow_leader,
        )
        endpoints = list(port.endpoints)
        if not follow_leader:
            self._random.shuffle(endpoints)
        self._roster = roster or ClusterView()
        self._discovery = Discovery(endpoints, self._random, self._roster)
        self._outlook = IdleBackoff()
        self._mismatches = MismatchTracker()
        self._create_future = self._loop.create_future
        self._writes = self.engine.writes.queue
        self._add_read = self.engine.reads.add
        self.telling = 0
        """The thread on which waiters are being told; 0 while none are."""
        self._awake = False
        """`_pump` (or the supervisor) is going to look whether there is work."""
        self._waiter: Future[None] | None = None
        self._sweeper: asyncio.TimerHandle | None = None
        self._resume: asyncio.TimerHandle | None = None
        self._stream: CallbackStream | None = None
        """The attachment, while one stands."""
        self._full = False
        """It takes no more for now."""
        self._leave: Future[Reconnect] | None = None
        """Why to leave the attachment, as soon as there is a reason."""
        self._answers_before: int | None = None
        """The engine's answers when the attachment began; None once it has brought one, and so has proved itself."""
        self._closing = False
        self._endpoint = ""
        self._measured = False
        self._measuring: asyncio.Task[None] | None = None
        self._drained: Future[None] | None = None
        self._supervisor = spawn_background(self._loop, self._supervise(), "synod-client")

    # ------------------------------------------------------------------------------------------------- operations

    @overload
    def submit(self, operation: Any, timeout_s: float) -> Future[Any]: ...

    @overload
    def submit(self, operation: Any, timeout_s: float, waiter: Waiter) -> Waiter: ...

    def submit(self, operation: Any, timeout_s: float, waiter: Waiter | None = None) -> Waiter:
        """Queue a write; the waiter, or else a new future, gets its result or a `SynodError`, and is returned.

        Raises `Overloaded`.
        """
        if not self._awake:
            self._wake()
        if waiter is None:
            waiter = self._create_future()
        # `Writes.add` and `Queue.add`, spelled out: this runs once a write, and the calls cost more than the work.
        queue = self._writes
        waiting = len(queue.operations)
        if waiting >= QUEUE_OPERATIONS_MAX:
            self.engine.writes.add(operation, waiter, timeout_s)  # which refuses it
        if timeout_s != queue.mark_timeout_s:
            queue.mark(timeout_s)
        queue.operations.append(operation)
        queue.tokens.append(waiter)
        if waiting + 1 == LARGE_BATCH:
            self._send(self._loop.time())  # what this settles is told by `_pump`, which is about to run
        return waiter

    def submit_for(self, waiter: Waiter, operation: Any, timeout_s: float, *, at_once: bool) -> None:
        """Queue a write for a waiter, which may be told before this returns. Raises `Overloaded`.

        ``at_once`` sends it now, and not at the end of this turn of the loop: that saves a turn where no other follows.
        """
        if at_once and self._stream is not None:
            self.engine.tick(self._loop.time())
            self.engine.writes.add(operation, waiter, timeout_s)
            self._arm()
            self._pump()
            return
        if not self._awake:
            self._wake()
        self.engine.writes.add(operation, waiter, timeout_s)

    def submit_read(self, operation: Any, timeout_s: float, consistency: int, *, alone: bool = False) -> Future[Any]:
        """Queue a read; the future gets its result, or a `SynodError`. Raises `Overloaded`."""
        future: Future[Any] = self._create_future()
        self.submit_read_for(future, operation, timeout_s, consistency, alone=alone)
        return future

    def submit_read_for(
        self, waiter: Waiter, operation: Any, timeout_s: float, consistency: int, *, alone: bool
    ) -> None:
        """The same for a waiter."""
        if not self._awake:
            self._wake()
        self._add_read(operation, waiter, timeout_s, consistency, alone=alone)

    async def close(self, drain_s: float) -> None:
        """Settle what is outstanding, waiting up to ``drain_s`` for the answers, say goodbye and end the stream."""
        if self._closing:
            await asyncio.wait([self._supervisor])
            return
        if not self.engine.idle and drain_s > 0:
            self._drained = self._loop.create_future()
            self._arm()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._drained, drain_s)
        self._closing = True
        if self.engine.idle and self.engine.attached and self.engine.session:
            self.engine.say_goodbye()
            self._wake()
            await asyncio.wait([self._supervisor], timeout=GOODBYE_TIMEOUT_S)
        await self._stop()
        self.engine.fail_everything(
            Closed("the store was closed before the operation was sent"),
            MaybeCommitted("the store was closed before the answer came"),
        )
        self._settle()
        for timer in (self._sweeper, self._resume):
            if timer is not None:
                timer.cancel()

    # --------------------------------------------------------------------------------------------- waking and timing

    def _wake(self) -> None:
        """There is something to send, or for the supervisor to do while there is no attachment."""
        self._awake = True
        self.engine.tick(self._loop.time())
        if self._stream is not None:
            self._loop.call_soon(self._pump)
        elif self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)
        if self._sweeper is None:
            self._arm()

    def _resumed(self) -> None:
        """A pause is over."""
        self._resume = None
        self._wake()

    async def _work(self) -> None:
        """Wait until `_wake` is called, unless it was since the last look."""
        self._waiter = self._loop.create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None

    def _arm(self) -> None:
        if self._sweeper is None:
            self._sweeper = self._loop.call_later(SWEEP_S, self._sweep)

    def _sweep(self) -> None:
        self._sweeper = None
        self.engine.expire(self._loop.time(), self._discovery.account())
        self._after_engine()
        if not self.engine.idle:
            self._arm()

    def _after_engine(self) -> None:
        """What every call that may settle or wish for something ends with."""
        self._settle()
        wish = self.engine.take_wish()
        if wish is not None:
            self._go(wish)
        if self._drained is not None and self.engine.idle and not self._drained.done():
            self._drained.set_result(None)

    def _settle(self) -> None:
        for tokens, outcome in self.engine.take_settled():
            self.telling = get_ident()
            try:
                if isinstance(outcome, SynodError):
                    # Each caller gets an exception of its own: a traceback is added where it is raised.
                    self._tell(tokens, [copy(outcome) for _ in tokens], failed=True)
                else:
                    self._tell(tokens, outcome, failed=False)
            finally:
                self.telling = 0

    def _tell(self, waiters: list[Waiter | None], results: Iterable[Any], *, failed: bool) -> None:
        for waiter, result in zip(waiters, results, strict=True):
            try:
                if waiter is None or waiter.done():
                    continue
                if failed or result.__class__ is Failed:
                    waiter.set_exception(result if failed else error_of(result))
                else:
                    waiter.set_result(result)
            except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - the others are still told
                self._loop.call_exception_handler({"message": f"{waiter!r} failed when told", "exception": error})

    # ------------------------------------------------------------------------------------------------- attachments

    async def _stop(self) -> None:
        """End the supervisor, and the attachment with it."""
        if self._measuring is not None:
            self._measuring.cancel()
            await asyncio.wait([self._measuring])
            self._measuring = None
        self._supervisor.cancel()
        await asyncio.wait([self._supervisor])
        # The task keeps its cancellation, that the frames it passed through, and those the stream and its channel.
        with suppress(asyncio.CancelledError):
            self._supervisor.result()

    async def _supervise(self) -> None:
        while True:
            self._awake = False
            if self.engine.idle:
                if self._closing:
                    return
                if not await self._outlook.due(self._work):
                    continue
            self._discovery.given(self._port.endpoints)
            endpoint, delay = self._discovery.next()
            if delay:
                await asyncio.sleep(delay)
            self.engine.cluster = self.engine.cluster or self._roster.cluster
            hello = self.engine.attaching(self._loop.time())
            try:
                async with asyncio.timeout(self._stall_s):
                    attachment = await self._port.attach(endpoint, hello)
            except TimeoutError:
                self._trouble(endpoint, Reconnect(f"{endpoint}: no connection within {self._stall_s:g} s"))
            except StreamLost as lost:
                self._trouble(endpoint, Reconnect(str(lost), mismatch=lost.mismatch))
            except Exception as error:  # noqa: BLE001 - a port is anybody's; operations go on, or end in time saying why
                self._trouble(endpoint, Reconnect(str(error) or type(error).__name__))
            else:
                await self._converse(attachment, endpoint)

    def _trouble(self, endpoint: str, move: Reconnect) -> None:
        """The attachment to ``endpoint`` came to nothing or has ended."""
        reason = move.reason if move.reason.startswith(endpoint) else f"{endpoint}: {move.reason}"
        self.engine.detached(reason)
        if move.stay:
            self._discovery.stay()
        else:
            self._discovery.failed(endpoint, reason)
            self._discovery.hint(move.hint)
        logger.debug("left %s", reason)
        if move.mismatch:
            self._mismatches.add(endpoint, move.mismatch, move.reason)
            error = self._mismatches.verdict(self._discovery.known)
            if error is not None:
                self.engine.fail_everything(error, MaybeCommitted(move.reason))
        self._after_engine()

    async def _converse(self, attachment: ClientStream, endpoint: str) -> None:
        """Use the attachment until it ends or the engine wants another."""
        self._endpoint = endpoint
        self._leave = self._loop.create_future()
        self._full = self._awake = False
        self._answers_before = self.engine.answers
        stream = self._stream = as_callback_stream(attachment)
        try:
            stream.listen(self)
            move = await self._leave
        finally:
            self._leave = self._stream = None
            if not self._loop.is_closed():
                await stream.close()
        self._trouble(endpoint, move)

    def _go(self, move: Reconnect) -> None:
        """Leave the attachment. The first reason counts."""
        if self._leave is not None and not self._leave.done():
            self._leave.set_result(move)

    async def _find_nearest(self) -> None:
        """Measure the way to each replica, once, and turn to the nearest if it is much nearer than the present one."""
        endpoints = list(dict.fromkeys((self._endpoint, *self.engine.endpoints)))
        seconds = dict(zip(endpoints, await asyncio.gather(*map(self._round_trip, endpoints)), strict=True))
        nearest = min(endpoints, key=seconds.__getitem__)
        logger.debug("round trips: %s", seconds)
        if seconds[nearest] > NEARER_SHARE * seconds[endpoints[0]]:
            return
        for _ in range(NEARER_ATTEMPTS_MAX):
            if self._closing or self._endpoint == nearest:
                return
            if self.engine.nearer(nearest):
                self._after_engine()
                return
            await asyncio.sleep(SWEEP_S)

    async def _round_trip(self, endpoint: str) -> float:
        """The shorter of two round trips to a replica, in seconds; infinite when it does not answer."""
        best = inf
        for _ in range(2):
            began = self._loop.time()
            try:
                async with asyncio.timeout(MEASURE_TIMEOUT_S):
                    await self._port.status(endpoint)
            except (StreamLost, TimeoutError):
                continue
            best = min(best, self._loop.time() - began)
        return best

    # ---------------------------------------------------------------------------------- what the attachment tells

    def received(self, frame: ServerFrame, /) -> None:
        """A frame of the replica."""
        engine = self.engine
        welcome = not engine.attached
        if self._leave is None or self._leave.done():
            return
        try:
            engine.received(frame, self._loop.time())
        except ValueError as error:
            self._go(Reconnect(f"the replica sent what makes no sense: {error}"))
            return
        if self._answers_before is not None and engine.answers != self._answers_before:
            self._answers_before = None
            self._discovery.progress()
            self._mismatches.clear()
        if frame.endpoints or (welcome and engine.attached):
            self._discovery.learned(engine.endpoints)
        if welcome and engine.attached:
            self._roster.cluster = self._roster.cluster or engine.cluster
            self._outlook.begin()
            if engine.seeks_nearest and not self._measured and len(engine.endpoints) > 1:
                self._measured = True
                self._measuring = spawn_background(self._loop, self._find_nearest(), "synod-nearest")
        self._after_engine()
        if not self._awake:
            # Behind those who have just been answered: what they ask for now leaves in the same frame.
            self._wake()

    def writable(self) -> None:
        """The attachment takes frames again."""
        self._full = False
        if not self._awake:
            self._wake()

    def lost(self, error: StreamLost, /) -> None:
        """The attachment has ended."""
        self._go(reconnect_after([error]))

    def _pump(self) -> None:
        """Send what has accumulated, and see to what that comes to."""
        self._awake = False
        if self._stream is None:
            return
        now = self._loop.time()
        self._send(now)
        self._after_engine()
        if not self._full and self._resume is None and (pause := self.engine.pause(now)):
            self._resume = self._loop.call_later(pause, self._resumed)

    def _send(self, now: float) -> None:
        """Send what has accumulated, as far as the attachment takes it."""
        stream, engine = self._stream, self.engine
        if stream is None:
            return
        engine.tick(now)
        while not self._full and (frame := engine.next_frame(now)) is not None:
            self._full = not stream.put(frame)
