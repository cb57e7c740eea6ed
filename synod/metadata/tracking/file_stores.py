"""Shares a ``file:`` store, which a process cannot open twice, between `synod.connect` and the other functions.

The clients share the replica and its event loop. Each has its own session, so closing one ends only its own watches,
waits and renewals.
"""

from __future__ import annotations

import os
from typing import Final
from weakref import WeakValueDictionary

from replica.client import Store
from replica.client.forking import GUARD
from replica.client.options import Options
from replica.client.port import Port, PortOptions, open_port
from replica.client.sync.event_loop import BackgroundLoop
from replica.client.sync.late_lock import LateBoundLock
from replica.client.sync.runner import StoreRunner
from replica.client.transport.shared import SharedPort


class _SharedReplica:
    """The loop and the port of one directory. Only the clients that have been used keep them open."""

    def __init__(self) -> None:
        self._reset()
        GUARD.register(self._reset)

    def _reset(self) -> None:
        self._lock = LateBoundLock()
        self._background: BackgroundLoop | None = None
        self._port = SharedPort(open_port)

    def acquire_loop(self) -> BackgroundLoop:
        with self._lock.current():
            if self._background is None or not self._background.share():
                self._background, self._port = BackgroundLoop.acquire(), SharedPort(open_port)
            return self._background

    def open_port(self, url: str, options: PortOptions) -> Port:
        return self._port.open(url, options)


class FileStores:
    """The ``file:`` stores that this process has clients of. Thread-safe."""

    def __init__(self) -> None:
        self._replicas = WeakValueDictionary[str, _SharedReplica]()
        self._reset()
        GUARD.register(self._reset)

    def _reset(self) -> None:
        self._lock = LateBoundLock()

    def connect(self, url: str, options: Options) -> Store:
        """Return a client that shares the replica with the other clients of that directory."""
        store, endpoint = Store(url, options), open_port(url, options.port_options()).endpoints[0]
        with self._lock.current():
            replica = self._replicas.setdefault(os.path.realpath(endpoint.removeprefix("file:")), _SharedReplica())
        store._runner = StoreRunner(url, options, replica.open_port, replica.acquire_loop)
        return store


FILE_STORES: Final = FileStores()
