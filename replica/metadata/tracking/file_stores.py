"""Shares a ``file:`` store, which a process cannot open twice, between `synod.connect` and the other functions."""

from __future__ import annotations

import os
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from replica.client import Store
from replica.client.forking import GUARD
from replica.client.options import Options
from replica.client.port import open_port
from replica.client.sync.late_lock import LateBoundLock
from replica.client.sync.runner import StoreRunner


class _Use(NamedTuple):
    directory: str
    is_borrowed: bool
    """A top-level function has the client, and not the application."""


class FileStores:
    """The open clients of ``file:`` stores. A shared session ends with the last of its clients. Thread-safe."""

    def __init__(self) -> None:
        self._reset()
        GUARD.register(self._reset)

    def _reset(self) -> None:
        self._lock = LateBoundLock()
        self._uses = WeakKeyDictionary[Store, _Use]()

    def borrow(self, url: str, options: Options) -> Store:
        """Return a client for a top-level function. It shares the session of any other client of that directory."""
        store, directory = Store(url, options), _directory_of(url, options)
        with self._lock.current():
            self._attach(store, _Use(directory, is_borrowed=True), self._clients_of(directory))
        return store

    def connect(self, url: str, options: Options, *, has_own_options: bool) -> Store:
        """Return a client for the application. It shares no session with another such client, or with other options."""
        store, directory = Store(url, options), _directory_of(url, options)
        with self._lock.current():
            others = self._clients_of(directory)
            may_share = not has_own_options and all(self._uses[each].is_borrowed for each in others)
            self._attach(store, _Use(directory, is_borrowed=False), others if may_share else [])
        return store

    def _detach(self, store: Store) -> None:
        """Forget a client. If others share its session, it gets an unused one to close instead."""
        with self._lock.current():
            self._uses.pop(store, None)
            if any(other._runner is store._runner for other in self._uses):
                store._runner = StoreRunner(store.url, store.options, open_port)

    def _clients_of(self, directory: str) -> list[Store]:
        return [each for each, use in self._uses.items() if use.directory == directory and not each._runner.closed]

    def _attach(self, store: Store, use: _Use, others: list[Store]) -> None:
        if others:  # a client connects on first use, so only one that has been used holds the directory's lock
            store._runner = max(others, key=lambda each: each._runner.thread is not None)._runner
        self._uses[store] = use
        store._before_close = self._detach


def _directory_of(url: str, options: Options) -> str:
    return os.path.realpath(open_port(url, options.port_options()).endpoints[0].removeprefix("file:"))


FILE_STORES: Final = FileStores()
