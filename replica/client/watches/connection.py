"""Drives the engine of watches over a port, on one event loop; beside `replica.client.session.connection`, which does
the same for sessions.

One supervisor task makes streams as long as something is watched; beside each stream a reader and a writer run. A watch
has no task of its own.
"""

from __future__ import annotations

import asyncio
import logging
import random
from contextlib import suppress
from copy import copy

from replica import __version__
from replica.client.errors import Closed
from replica.client.transport.background import spawn_background
from replica.client.transport.discovery import ClusterView, Discovery, MismatchTracker
from replica.client.transport.interface import ClientStream, Port, StreamLost
from replica.client.transport.reconnect import Reconnect, reconnect_after
from replica.client.watches.engine import WatchEngine, WatchOptions, WatchState
from replica.kv.operations import WatchBatch

logger = logging.getLogger("replica.client")

Future = asyncio.Future


class WatchConnection:
    """All watches of a store object, on one event loop. Created, used and closed there."""

    def __init__(
        self, port: Port, *, cluster: str, region: str, zone: str, stall_s: float, roster: ClusterView | None = None
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._port = port
        self._stall_s = stall_s
        self._random = random.Random()
        self.engine = WatchEngine(client=f"synod-python/{__version__}", cluster=cluster, region=region, zone=zone)
        endpoints = list(port.endpoints)
        self._random.shuffle(endpoints)
        self._roster = roster or ClusterView()
        self._discovery = Discovery(endpoints, self._random, self._roster)
        self._mismatches = MismatchTracker()
        self._waiter: Future[None] | None = None
        self._awake = False
        self._leave: Future[None] | None = None
        self._move: Reconnect | None = None
        self._answers = 0
        self._retry: asyncio.Handle | None = None
        self._retry_at = 0.0
        """When that is; uvloop's own handles do not say so where it was due already."""
        self._supervisor = spawn_background(self._loop, self._supervise(), "synod-watches")

    # -------------------------------------------------------------------------------------------------------- watches

    def open(self, options: WatchOptions, revision: int) -> WatchHandle:
        """Begin a watch. Raises `Overloaded`."""
        live = WatchHandle(self, self._loop)
        live.watch = self.engine.open(options, revision, live.wake)
        self.wake()
        return live

    def close_watch(self, watch: WatchState) -> None:
        """Its owner wants no more."""
        self.engine.close(watch)
        self.wake()

    def taken(self, watch: WatchState) -> None:
        """Its owner has taken something."""
        if self.engine.taken(watch):
            self.wake()

    async def close(self) -> None:
        """End the stream and all watches."""
        await self._stop()
        self.engine.detached()
        self.engine.fail_everything(Closed("the store was closed"))
        if self._retry is not None:
            self._retry.cancel()

    # --------------------------------------------------------------------------------------------------------- streams

    async def _stop(self) -> None:
        self._supervisor.cancel()
        await asyncio.wait([self._supervisor])
        with suppress(asyncio.CancelledError):
            self._supervisor.result()

    def wake(self) -> None:
        """There is something to send, or a first watch to make a stream for."""
        self._awake = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def _work(self) -> None:
        """Wait until `wake` is called, unless it was since the last look."""
        if not self._awake:
            self._waiter = self._loop.create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
        self._awake = False

    async def _supervise(self) -> None:
        while True:
            if self.engine.idle:
                await self._work()
                continue
            self._discovery.given(self._port.endpoints)
            endpoint, delay = self._discovery.next()
            if delay:
                await asyncio.sleep(delay)
            self.engine.cluster = self.engine.cluster or self._roster.cluster
            try:
                async with asyncio.timeout(self._stall_s):
                    attachment = await self._port.attach(endpoint, self.engine.attaching())
            except TimeoutError:
                self._trouble(endpoint, Reconnect(f"no connection within {self._stall_s:g} s"))
            except StreamLost as lost:
                self._trouble(endpoint, Reconnect(str(lost), mismatch=lost.mismatch))
            except Exception as error:  # noqa: BLE001 - a port is anybody's; operations go on, or end in time saying why
                self._trouble(endpoint, Reconnect(str(error) or type(error).__name__))
            else:
                await self._converse(attachment, endpoint)

    def _trouble(self, endpoint: str, move: Reconnect) -> None:
        self.engine.detached()
        reason = move.reason if move.reason.startswith(endpoint) else f"{endpoint}: {move.reason}"
        self._discovery.failed(endpoint, reason)
        self._discovery.hint(move.hint)
        logger.debug("watches left %s", reason)
        if move.mismatch:
            self._mismatches.add(endpoint, move.mismatch, move.reason)
            error = self._mismatches.verdict(self._discovery.known)
            if error is not None:
                self.engine.fail_everything(error)

    async def _converse(self, attachment: ClientStream, endpoint: str) -> None:
        """Use the stream until it ends or the engine wants another."""
        self._move = None
        self._leave = self._loop.create_future()
        tasks = [
            spawn_background(self._loop, self._read(attachment), "synod-watches-read"),
            spawn_background(self._loop, self._send(attachment), "synod-watches-send"),
        ]
        outcomes: list[BaseException | None] = []
        try:
            done, _ = await asyncio.wait([*tasks, self._leave], return_when=asyncio.FIRST_COMPLETED)
            first = [task.exception() for task in tasks if task in done]
        finally:
            self._leave = None
            if not self._loop.is_closed():
                await attachment.close()
                for task in tasks:
                    task.cancel()
                outcomes = await asyncio.gather(*tasks, return_exceptions=True)
        for outcome in outcomes:
            if isinstance(outcome, Exception) and not isinstance(outcome, StreamLost):
                logger.error("watches at %s failed", endpoint, exc_info=outcome)
        self._trouble(endpoint, self._take_move() or reconnect_after(first))

    def _take_move(self) -> Reconnect | None:
        move, self._move = self._move, None
        return move

    async def _read(self, attachment: ClientStream) -> None:
        engine, receive = self.engine, attachment.receive
        while True:
            welcome = not engine.attached
            try:
                async with asyncio.timeout(self._stall_s if welcome else None):
                    frame = await receive()
            except TimeoutError:
                raise StreamLost(f"no welcome within {self._stall_s:g} s") from None
            try:
                engine.received(frame, self._loop.time())
            except ValueError as error:
                raise StreamLost(f"the replica sent what makes no sense: {error}") from None
            if frame.endpoints or (welcome and engine.attached):
                self._discovery.learned(engine.endpoints)
            if welcome and engine.attached:
                self._roster.cluster = self._roster.cluster or engine.cluster
                self._mismatches.clear()
            if engine.answers != self._answers:
                self._answers = engine.answers
                self._discovery.progress()
            wish = engine.take_wish()
            if wish is not None and self._leave is not None and not self._leave.done():
                self._move = wish
                self._leave.set_result(None)
                return
            self.wake()

    async def _send(self, attachment: ClientStream) -> None:
        while True:
            now = self._loop.time()
            frame = self.engine.next_frame(now)
            if frame is not None:
                await attachment.send(frame)
                continue
            retry = self.engine.next_retry()
            if retry is not None and (self._retry is None or self._retry.cancelled() or self._retry_at <= now):
                self._retry, self._retry_at = self._loop.call_at(retry, self.wake), retry
            await self._work()


class WatchHandle:
    """A watch as its owner waits on it."""

    watch: WatchState

    def __init__(self, watching: WatchConnection, loop: asyncio.AbstractEventLoop) -> None:
        self.watching = watching
        self._loop = loop
        self._waiter: Future[None] | None = None

    def wake(self) -> None:
        """There is something to take, or the watch has begun or ended."""
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def next(self) -> WatchBatch:
        """The next batch. Raises the error that ended the watch. Cancelling loses nothing."""
        watch = self.watch
        while True:
            batch = watch.take()
            if batch is not None:
                if watch.resting:
                    self.watching.taken(watch)
                return batch
            self._check()
            await self._wait()

    async def begun(self) -> int:
        """The first revision that the watch tells of. Raises the error that ended it before."""
        while not self.watch.next_revision:
            self._check()
            await self._wait()
        return self.watch.next_revision

    def close(self) -> None:
        """End the watch; what was not taken is gone."""
        if not self.watch.ended:
            self.watching.close_watch(self.watch)
        self.watch.items.clear()
        self.wake()

    def _check(self) -> None:
        watch = self.watch
        if watch.error is not None:
            raise copy(watch.error)  # a traceback is added where it is raised
        if watch.ended:
            raise Closed("the watch was closed")

    async def _wait(self) -> None:
        self._waiter = self._loop.create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None
