"""The thread of a store for programs without an event loop: begun with the first operation, ended with the store."""

from __future__ import annotations

import asyncio
import functools
import threading
import weakref
from collections.abc import Awaitable, Callable
from concurrent.futures import Future as ThreadFuture
from types import TracebackType
from typing import Any, Concatenate, Final, ParamSpec, Self, TypeVar

from replica.client.errors import Closed, InvalidArgument
from replica.client.forking import GUARD
from replica.client.options import Options
from replica.client.port import PortFactory, open_port
from replica.client.store import AsyncStore

P = ParamSpec("P")
R = TypeVar("R")

JOIN_TIMEOUT_S: Final = 10.0
"""How long `close` waits for the thread after the loop was told to stop."""


class LoopThread:
    """An event loop in a daemon thread, with the store that lives there."""

    def __init__(self, url: str, options: Options, opener: PortFactory) -> None:
        self.store = AsyncStore(url, options, opener=opener)
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self._run, name="synod-client", daemon=True)
        self.thread.start()

    def _run(self) -> None:
        asyncio.set_event_loop(self.loop)
        try:
            self.loop.run_forever()
            # What is still under way comes to its end as under asyncio.run.
            left = asyncio.all_tasks(self.loop)
            for task in left:
                task.cancel()
            if left:
                self.loop.run_until_complete(asyncio.gather(*left, return_exceptions=True))
        finally:
            self.loop.close()

    def call(self, start: Callable[[], Awaitable[R]]) -> R:
        """Run ``start`` on the loop and wait for what it returns. An interrupt of the waiting gives the call up."""
        if threading.current_thread() is self.thread:
            raise InvalidArgument("the synchronous store cannot be used on its own thread: it would wait for itself")

        async def run() -> R:
            return await start()

        future: ThreadFuture[R] = asyncio.run_coroutine_threadsafe(run(), self.loop)
        try:
            return future.result()
        except BaseException:
            future.cancel()
            raise

    def stop(self) -> None:
        """Close the store and end the thread. May be called more than once."""
        if self.loop.is_closed() or not self.thread.is_alive():
            return
        if threading.current_thread() is self.thread:
            # The last reference went away here, where nobody can wait for the goodbye.
            self.loop.call_soon(self.loop.stop)
            return
        try:
            self.call(self.store.close)
        finally:
            self.loop.call_soon_threadsafe(self.loop.stop)
            self.thread.join(JOIN_TIMEOUT_S)


def blocking(
    method: Callable[Concatenate[AsyncStore, P], Awaitable[R]],
) -> Callable[Concatenate[Threaded, P], R]:
    """The same method of `AsyncStore` for programs without an event loop: it waits for its result."""

    @functools.wraps(method)
    def call(self: Threaded, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._call(lambda store: method(store, *args, **kwargs))

    # Pickle finds a function by these names.
    call.__module__, call.__qualname__ = f"{__package__}.store", f"Store.{method.__name__}"
    return call


class Threaded:
    """An `AsyncStore` on a thread of its own, and how to have it do something."""

    def __init__(self, url: str, options: Options, *, opener: PortFactory = open_port) -> None:
        self.url = url
        self.options = options
        self._opener = opener
        self._background: LoopThread | None = None
        self._finalizer: weakref.finalize[[], Any] | None = None
        self._lock = threading.Lock()
        self._closed = False
        opener(url, options.port_options())  # a URL that makes no sense is refused where it is given
        GUARD.register(self.begin_anew)

    def call(self, start: Callable[[AsyncStore], Awaitable[R]]) -> R:
        """Run ``start`` with the asynchronous store on the store's thread, and wait for what it returns.

        For layers that are written once, for `AsyncStore`, and want a synchronous face as well.
        """
        return self._call(start)

    # ------------------------------------------------------------------------------------------------ life and death

    def close(self) -> None:
        """See `AsyncStore.close`; ends the thread as well."""
        with self._lock:
            self._closed = True
            finalizer, self._finalizer, self._background = self._finalizer, None, None
        if finalizer is not None:
            finalizer()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.url!r}{' closed' if self._closed else ''}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return _rebuild, (type(self), self.url, self.options, self._opener)

    # ------------------------------------------------------------------------------------------------------- inside

    def _running(self) -> LoopThread:
        background = self._background
        if background is not None:
            return background
        with self._lock:
            if self._closed:
                raise Closed("the store is closed")
            if self._background is None:
                self._background = LoopThread(self.url, self.options, self._opener)
                # Runs when the object is forgotten, and at the latest when the interpreter exits.
                self._finalizer = weakref.finalize(self, self._background.stop)
            return self._background

    def _call(self, start: Callable[[AsyncStore], Awaitable[R]]) -> R:
        background = self._running()
        return background.call(lambda: start(background.store))

    def begin_anew(self) -> None:
        """In a child process: the thread stayed behind in the parent, and its session is the parent's."""
        if self._finalizer is not None:
            self._finalizer.detach()
        if self._background is not None:
            GUARD.retain(self._background)
        self._background = self._finalizer = None
        self._lock = threading.Lock()


def _rebuild(kind: type[Threaded], url: str, options: Options, opener: PortFactory) -> Threaded:
    """What a pickled store is made of."""
    return kind(url, options, opener=opener)
