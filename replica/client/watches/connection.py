"""Runs the watch engine on asyncio: connects it to the transport (`Port`) and wakes the consumers.

A supervisor task opens streams while watches exist, with one reader and one writer task per stream. Individual watches
have no task.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from copy import copy

from replica import __version__
from replica.client.errors import Closed
from replica.client.transport.background import spawn_background
from replica.client.transport.connector import Connector
from replica.client.transport.discovery import ClusterView
from replica.client.transport.interface import ClientStream, Port, StreamLost
from replica.client.transport.reconnect import Reconnect, reconnect_after
from replica.client.watches.engine import WatchEngine, WatchOptions, WatchState
from replica.kv.operations import WatchBatch

logger = logging.getLogger("replica.client")

Future = asyncio.Future


class WatchConnection:
    """The connection shared by all watches of a store. Create, use and close it on one event loop."""

    def __init__(
        self, port: Port, *, cluster: str, region: str, zone: str, stall_s: float, view: ClusterView | None = None
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._stall_s = stall_s
        self.engine = WatchEngine(client=f"synod-python/{__version__}", cluster=cluster, region=region, zone=zone)
        self._view = view or ClusterView()
        self._connector = Connector(port, self._view, timeout_s=stall_s, shuffle=True)
        self._waiter: Future[None] | None = None
        self._awake = False
        self._answers = 0
        self._retry: asyncio.Handle | None = None
        self._retry_at = 0.0
        """Due time of `_retry`; uvloop's handles do not report it for a time that had already passed."""
        self._supervisor = spawn_background(self._loop, self._supervise(), "synod-watches")

    # -------------------------------------------------------------------------------------------------------- watches

    def open(self, options: WatchOptions, revision: int) -> WatchHandle:
        """Start a watch. Raises `Overloaded`."""
        handle = WatchHandle(self, self._loop, options, revision)
        self.wake()
        return handle

    def close_watch(self, watch: WatchState) -> None:
        """Cancel a watch."""
        self.engine.close(watch)
        self.wake()

    def observe(self, revision: int) -> None:
        """Record a revision that a watch has reported, so that nearby reads are not older."""
        self._view.revision = max(self._view.revision, revision)

    def taken(self, watch: WatchState) -> None:
        """Resume a paused watch once its consumer has drained the buffer."""
        if self.engine.taken(watch):
            self.wake()

    async def close(self) -> None:
        """End the stream and all watches."""
        self._supervisor.cancel()
        await asyncio.wait([self._supervisor])
        with suppress(asyncio.CancelledError):
            self._supervisor.result()
        self.engine.detached()
        self.engine.fail_all(Closed("the store was closed"))
        if self._retry is not None:
            self._retry.cancel()

    # --------------------------------------------------------------------------------------------------------- streams

    def wake(self) -> None:
        """Wake the writer, or the supervisor if no stream is open."""
        self._awake = True
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def _wait_for_work(self) -> None:
        """Wait for `wake`, unless it was called since the last wait."""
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
                await self._wait_for_work()
                continue
            endpoint = await self._connector.next_endpoint()
            self.engine.cluster = self.engine.cluster or self._view.cluster
            opened = await self._connector.open(endpoint, self.engine.begin_attach())
            reconnect = opened if isinstance(opened, Reconnect) else await self._run_stream(opened, endpoint)
            self.engine.detached()
            if (error := self._connector.disconnected(endpoint, reconnect)) is not None:
                self.engine.fail_all(error)

    async def _run_stream(self, stream: ClientStream, endpoint: str) -> Reconnect:
        """Use the stream until it ends or the engine requests another, and return the reason."""
        reader = spawn_background(self._loop, self._read(stream), "synod-watches-read")
        tasks = [reader, spawn_background(self._loop, self._send(stream), "synod-watches-send")]
        outcomes: list[object] = []
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            if not self._loop.is_closed():
                await stream.close()
                for task in tasks:
                    task.cancel()
                outcomes += await asyncio.gather(*tasks, return_exceptions=True)
        for outcome in outcomes:
            if isinstance(outcome, Exception) and not isinstance(outcome, StreamLost):
                logger.error("watches at %s failed", endpoint, exc_info=outcome)
        error = next(task for task in tasks if task in done).exception()
        return reader.result() if error is None else reconnect_after(error)  # the writer only ends by raising

    async def _read(self, stream: ClientStream) -> Reconnect:
        engine, receive = self.engine, stream.receive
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
                raise StreamLost(f"the replica sent an invalid frame: {error}") from None
            if frame.endpoints or (welcome and engine.attached):
                self._connector.discovery.learn(engine.endpoints)
            if welcome and engine.attached:
                self._view.cluster = self._view.cluster or engine.cluster
                self._connector.mismatches.clear()
            if engine.answers != self._answers:
                self._answers = engine.answers
                self._connector.discovery.progress()
            if (reconnect := engine.take_reconnect()) is not None:
                return reconnect
            self.wake()

    async def _send(self, stream: ClientStream) -> None:
        while True:
            now = self._loop.time()
            frame = self.engine.next_frame(now)
            if frame is not None:
                await stream.send(frame)
                continue
            retry = self.engine.next_retry()
            if retry is not None and (self._retry is None or self._retry.cancelled() or self._retry_at <= now):
                self._retry, self._retry_at = self._loop.call_at(retry, self.wake), retry
            await self._wait_for_work()


class WatchHandle:
    """The consumer's side of one watch."""

    def __init__(
        self, connection: WatchConnection, loop: asyncio.AbstractEventLoop, options: WatchOptions, revision: int
    ) -> None:
        self.connection = connection
        self._loop = loop
        self._waiter: Future[None] | None = None
        self.watch = connection.engine.open(options, revision, self.wake)

    def wake(self) -> None:
        """Wake the consumer: a batch has arrived, or the watch has started or ended."""
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def next(self) -> WatchBatch:
        """Wait for the next batch, or raise the error that ended the watch. Safe to cancel."""
        watch = self.watch
        while True:
            batch = watch.take()
            if batch is not None:
                if watch.paused:
                    self.connection.taken(watch)
                self.connection.observe(batch.revision)
                return batch
            self._check()
            await self._wait()

    async def started(self) -> int:
        """Wait until the watch has started and return its first revision, or raise the error that ended it."""
        while not self.watch.next_revision:
            self._check()
            await self._wait()
        return self.watch.next_revision

    def close(self) -> None:
        """End the watch and discard its buffered batches."""
        if not self.watch.ended:
            self.connection.close_watch(self.watch)
        self.watch.items.clear()
        self.wake()

    def _check(self) -> None:
        watch = self.watch
        if watch.error is not None:
            raise copy(watch.error)  # raising attaches a traceback
        if watch.ended:
            raise Closed("the watch was closed")

    async def _wait(self) -> None:
        self._waiter = self._loop.create_future()
        try:
            await self._waiter
        finally:
            self._waiter = None
