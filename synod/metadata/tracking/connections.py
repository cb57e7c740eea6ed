"""Connection reuse for the top-level functions of `synod`: opening and closing a session each take a round."""

from __future__ import annotations

import atexit
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple, TypeVar

from replica.client import Store
from replica.client.errors import WrongCluster
from replica.client.forking import GUARD
from replica.client.options import Options
from replica.client.port import scheme_of
from replica.client.sync.late_lock import LateBoundLock
from synod.metadata.tracking.file_stores import FILE_STORES

R = TypeVar("R")

IDLE_S: Final = 10.0
"""How long a connection stays open after a call."""


class _Idle(NamedTuple):
    store: Store
    expiry: threading.Timer


class ConnectionCache:
    """Keeps the connection of the last successful call for `IDLE_S`. Thread-safe.

    Concurrent calls have a connection each.
    """

    def __init__(self) -> None:
        self._reset()
        GUARD.register(self._reset)

    def _reset(self) -> None:
        self._lock = LateBoundLock()
        self._idle: _Idle | None = None

    def call(self, url: str, options: Options, work: Callable[[Store], R]) -> R:
        """Run ``work`` with a connection, and release that."""
        store, result = self.acquire(url, options, lambda store: (store, work(store)))
        self.release(store)
        return result

    def acquire(self, url: str, options: Options, work: Callable[[Store], R]) -> R:
        """Hand a connection to ``work``, which then owns it unless it raises.

        ``work`` is repeated with a new connection if another cluster has taken over the addresses.
        """
        if scheme_of(url) == "file":
            return self._discard_on_error(FILE_STORES.connect(url, options), work)
        store = self._swap(None)
        if store is not None:
            if (store.url, store.options) == (url, options):
                with suppress(WrongCluster):
                    return self._discard_on_error(store, work)
            store.close()
        return self._discard_on_error(Store(url, options), work)

    def _discard_on_error(self, store: Store, work: Callable[[Store], R]) -> R:
        try:
            return work(store)
        except BaseException:
            store.close()
            raise

    def close(self) -> None:
        """Close the idle connection, if there is one."""
        if (store := self._swap(None)) is not None:
            store.close()

    def release(self, store: Store) -> None:
        """Keep a connection for the next call."""
        # An embedded or local store would stay locked or running, and its rounds cost next to nothing.
        # At exit, the store's thread is stopped, and it is too late to register a handler that drops the store first.
        reusable = scheme_of(store.url) in {"", "synod", "shaped"} and threading.main_thread().is_alive()
        surplus = self._swap(store) if reusable else store
        if surplus is not None:
            surplus.close()

    def _swap(self, store: Store | None) -> Store | None:
        """Make ``store`` the idle connection, and return the previous one."""
        with self._lock.current():
            # Exit handlers run last first. One that makes a call must not find a store whose thread has been stopped.
            atexit.unregister(self.close)
            previous, self._idle = self._idle, None
            if store is not None:
                atexit.register(self.close)
                self._idle = _Idle(store, threading.Timer(IDLE_S, self.close))
                self._idle.expiry.daemon = True
                with suppress(RuntimeError):  # the interpreter is exiting, which closes the store
                    self._idle.expiry.start()
        if previous is None:
            return None
        previous.expiry.cancel()
        return previous.store


CONNECTIONS: Final = ConnectionCache()
