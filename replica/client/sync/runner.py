"""Runs an `AsyncStore` on a background thread for the synchronous API."""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import CancelledError
from concurrent.futures import Future as ThreadFuture
from contextlib import suppress
from typing import Any, Protocol, TypeVar

from replica.client.arguments import as_optional_timeout
from replica.client.errors import Closed, InvalidArgument, SynodError
from replica.client.forking import GUARD
from replica.client.options import Options
from replica.client.port import PortFactory
from replica.client.store import AsyncStore
from replica.client.sync.callbacks import await_callbacks
from replica.client.sync.event_loop import JOIN_TIMEOUT_S, BackgroundLoop
from replica.client.sync.interpreter_exit import ExitHook
from replica.client.sync.late_lock import LateBoundLock
from replica.client.transport.background import spawn_background

R = TypeVar("R")


class LoopThread:
    """A store, and the calls that other threads make to it on its background event loop."""

    def __init__(
        self,
        url: str,
        options: Options,
        opener: PortFactory,
        acquire_loop: Callable[[], BackgroundLoop] = BackgroundLoop.acquire,
    ) -> None:
        self.store = AsyncStore(url, options, opener=opener)
        self._background = acquire_loop()
        self.loop, self.thread = self._background.loop, self._background.thread
        self._calls: set[ThreadFuture[Any]] = set()
        self._stopping = False
        self.exiting = False
        """True if the store is closed because the interpreter exits."""

    def call(self, start: Callable[[], Awaitable[R]]) -> R:
        """Run ``start`` on the loop and wait for its result. An interrupt of the wait cancels the call."""
        if threading.current_thread() is self.thread:
            raise InvalidArgument("the synchronous store cannot be used on its own thread: it would wait for itself")

        async def run() -> R:
            return await start()

        try:
            return self._wait(self._submit(run()))
        except (SynodError, CancelledError) as error:
            end_thread_at_exit(exiting=self.exiting)
            if self._stopping and isinstance(error, CancelledError):
                raise Closed("the store was closed") from None
            raise

    def _wait(self, future: ThreadFuture[R]) -> R:
        try:
            self._calls.add(future)
            return future.result()
        except BaseException:
            future.cancel()
            raise
        finally:
            self._calls.discard(future)

    def _submit(self, coroutine: Coroutine[Any, Any, R]) -> ThreadFuture[R]:
        """Schedule ``coroutine``, or raise `Closed`. It takes no lock, which a signal handler could wait for."""
        if not self._stopping:
            with suppress(RuntimeError):  # the loop has closed since
                future = asyncio.run_coroutine_threadsafe(coroutine, self.loop)
                if self._was_accepted(future):
                    return future
        coroutine.close()
        raise Closed("the store is closed")

    def _was_accepted(self, future: ThreadFuture[R]) -> bool:
        """Return False if the call behind ``future`` was queued too late to run."""
        if not self._stopping:
            return True
        self.thread.join(JOIN_TIMEOUT_S)
        return future.done() and not future.cancelled()

    def stop(self) -> None:
        """Close the store and end its calls. May be called more than once."""
        if self._stopping or not self.thread.is_alive():
            return
        if threading.current_thread() is self.thread:
            # Garbage-collected on its own thread, which cannot wait for the session to close.
            if self._background.is_shared:
                self.loop.call_soon(self._close_in_background)  # else the loop would go on renewing its leases
            else:
                self._release_loop()
            return

        async def close() -> None:
            await self.store.close()

        try:
            self._wait(self._submit(close()))
        finally:
            self._release_loop()
            self._background.join()
            for waiting in list(self._calls):  # on a loop that other stores keep running
                waiting.cancel()

    def _close_in_background(self) -> None:
        closing = spawn_background(self.loop, self.store.close(), "synod-close")
        closing.add_done_callback(lambda _task: self._release_loop())

    def _release_loop(self) -> None:
        self._stopping = True
        self._background.release()


def end_thread_at_exit(*, exiting: bool) -> None:
    """End a daemon thread whose store was closed at exit. Any other exception would print a traceback."""
    if exiting and threading.current_thread() is not threading.main_thread():
        raise SystemExit


class StoreRunner:
    """Owns the `LoopThread` of a store: starts it on first use, stops it on close and drops it after a fork."""

    def __init__(
        self,
        url: str,
        options: Options,
        opener: PortFactory,
        acquire_loop: Callable[[], BackgroundLoop] = BackgroundLoop.acquire,
    ) -> None:
        self._arguments = url, options, opener, acquire_loop
        self.thread: LoopThread | None = None
        self.closed = False
        self._exiting = False
        self._finalizer: weakref.finalize[[], Any] | None = None
        self._lock = LateBoundLock()
        GUARD.register(self.reset_after_fork)

    def start(self) -> LoopThread:
        """Return the thread, starting it if necessary. Raises `Closed`."""
        thread = self.thread
        if thread is not None:
            return thread
        with self._lock.current():
            if self.closed:
                end_thread_at_exit(exiting=self._exiting)
                raise Closed("the store is closed")
            if self.thread is None:
                self.thread = LoopThread(*self._arguments)
                self._finalizer = weakref.finalize(self, self.thread.stop)
                self._finalizer.atexit = False
                ExitHook.register(self)
            return self.thread

    def call(self, start: Callable[[AsyncStore], Awaitable[R]]) -> R:
        """Run ``start`` with the asynchronous store and wait for its result."""
        thread = self.start()
        return thread.call(lambda: start(thread.store))

    def call_or_undo(self, start: Callable[[AsyncStore], Awaitable[R]], undo: Callable[[R], object]) -> R:
        """Like `call`, but a result that an interrupt keeps from the caller is passed to ``undo``, on the loop."""
        thread = self.start()
        tasks: list[asyncio.Task[Any] | None] = []
        results: list[R] = []
        interrupted = False

        async def run() -> R:
            if interrupted:
                raise asyncio.CancelledError
            tasks.append(asyncio.current_task())
            results.append(await start(thread.store))
            return results[0]

        def abandon() -> None:
            for task in filter(None, tasks):
                task.cancel()
            for result in results:
                undo(result)

        try:
            return thread.call(run)
        except BaseException:
            interrupted = True
            with suppress(RuntimeError):  # the loop is closed
                thread.loop.call_soon_threadsafe(abandon)
            raise

    def wait(self, start: Callable[[], Awaitable[R]], timeout_s: float | None) -> R:
        """Run ``start`` and wait for its result. Raises `TimeoutError`."""

        async def run() -> R:
            timeout = asyncio.timeout(as_optional_timeout(timeout_s))
            try:
                async with timeout:
                    return await start()
            except TimeoutError:
                if not timeout.expired():
                    raise
                raise TimeoutError(f"no event arrived within {timeout_s} s; call again to keep waiting") from None

        return self.start().call(run)

    def close(self) -> None:
        """Close the store and stop the thread, once the running ``on_lost`` callbacks have returned."""
        try:
            if (running := self.thread) is not None and threading.current_thread() is not running.thread:
                await_callbacks(running)
        finally:
            self._close()

    def _close(self) -> None:
        with self._lock.current():
            self.closed = True
            thread, finalizer, self._finalizer, self.thread = self.thread, self._finalizer, None, None
        if thread is not None and finalizer is not None:
            finalizer.detach()  # calling it would do nothing once the exit handler of `weakref` has run
            thread.stop()

    def close_at_exit(self) -> None:
        """Close the store, and quietly end the daemon threads that still use it."""
        self._exiting = True
        if (thread := self.thread) is not None:
            thread.exiting = True
        self._close()

    def reset_after_fork(self) -> None:
        """Drop the parent's thread and session without closing them."""
        if self._finalizer is not None:
            self._finalizer.detach()
        if self.thread is not None:
            GUARD.retain(self.thread)
        self.thread = self._finalizer = None
        self._lock = LateBoundLock()


class SyncStore(Protocol):
    """The part of `Store` that its leases, locks, watches and transactions need."""

    @property
    def _runner(self) -> StoreRunner: ...
