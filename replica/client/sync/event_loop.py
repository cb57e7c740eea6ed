"""The event loop on which blocking stores run, in a daemon thread.

Each store has a loop of its own, with two exceptions. The clients of one embedded replica use its loop. In a process
that gevent has patched, threads are greenlets of one OS thread, in which asyncio runs only one loop at a time, so all
stores share that loop.
"""

from __future__ import annotations

import asyncio
import os
import selectors
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, ClassVar, Final, ParamSpec, TypeVar

P = ParamSpec("P")
R = TypeVar("R")

JOIN_TIMEOUT_S: Final = 10.0
"""How long a caller waits for the thread after its event loop was stopped."""


class _InlineAtExit(ThreadPoolExecutor):
    """Runs work in the calling thread once Python has shut the pools down, which it does before ``atexit`` handlers."""

    def submit(self, work: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        try:
            return super().submit(work, *args, **kwargs)
        except RuntimeError:
            future: Future[R] = Future()
            try:
                future.set_result(work(*args, **kwargs))
            except Exception as error:  # noqa: BLE001 - handed to the caller, as a pool does
                future.set_exception(error)
            return future


class BackgroundLoop:
    """An event loop that runs until its last user releases it. Get one from `acquire`."""

    _shared: ClassVar[BackgroundLoop | None] = None

    def __init__(self) -> None:
        self.loop = _new_greenlet_loop() if _threads_are_greenlets() else asyncio.new_event_loop()
        self.loop.set_default_executor(_InlineAtExit(thread_name_prefix="synod-client-pool"))
        self.thread = threading.Thread(target=self._run, name="synod-client", daemon=True)
        self._users = 1
        self._counting = threading.RLock()  # a finalizer may release the loop at any point
        self._pid = os.getpid()

    @classmethod
    def acquire(cls) -> BackgroundLoop:
        """Return a running loop for one more store."""
        is_shared = _threads_are_greenlets()
        # Greenlets switch only where they wait, so the shared loop needs no lock.
        while is_shared and (shared := cls._shared) and shared._pid == os.getpid() and not shared.loop.is_closed():
            if shared.share():
                return shared
            shared.join()
        background = cls()
        if is_shared:
            cls._shared = background
        background.thread.start()
        return background

    @property
    def is_shared(self) -> bool:
        """True if several stores use the loop."""
        return self._users > 1

    def share(self) -> bool:
        """Add a user and return True, unless the last one has released the loop."""
        with self._counting:
            if self._users:
                self._users += 1
            return bool(self._users)

    def release(self) -> None:
        """Stop the loop unless another store uses it. Its remaining tasks are then cancelled."""
        with self._counting:
            self._users -= 1
            is_last = not self._users
        if is_last:
            self.loop.call_soon_threadsafe(self.loop.stop)

    def join(self) -> None:
        """Wait for the thread to end, unless another store keeps the loop running."""
        if not self._users:
            self.thread.join(JOIN_TIMEOUT_S)

    def _run(self) -> None:
        asyncio.set_event_loop(self.loop)
        try:
            self.loop.run_forever()
            self.loop.run_until_complete(_cancel_other_tasks())
        finally:
            self.loop.close()


def _threads_are_greenlets() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def _new_greenlet_loop() -> asyncio.AbstractEventLoop:
    """Return a loop that does not run in a forked child.

    Unlike a thread, a greenlet survives a fork. It would take the parent's responses, and call its callbacks.
    """
    pid = os.getpid()

    class ParentSelector(selectors.DefaultSelector):  # defined here, after gevent has replaced the base class
        def select(self, timeout: float | None = None) -> Any:
            ready = super().select(timeout)
            if os.getpid() != pid:
                threading.Event().wait()  # for good: any cleanup would touch the parent's connections
            return ready

    return asyncio.SelectorEventLoop(ParentSelector())


async def _cancel_other_tasks() -> None:
    """End the loop's tasks. The calls queued before this one run first, and raise `Closed` or deliver their results."""
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
