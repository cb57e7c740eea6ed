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
    runner: StoreRunner
    is_claimed: bool
    """False until the application uses its client, which until then must not keep the directory locked."""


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
            self._attach(store, directory, self._uses_of(directory), is_borrowed=True)
        return store

    def connect(self, url: str, options: Options, *, has_own_options: bool) -> Store:
        """Return a client for the application. It shares no session with another such client, or with other options."""
        store, directory = Store(url, options), _directory_of(url, options)
        with self._lock.current():
            others = self._uses_of(directory)
            may_share = not has_own_options and all(each.is_borrowed for each in others)
            self._attach(store, directory, others if may_share else [], is_borrowed=False)
        return store

    def _claim(self, store: Store) -> StoreRunner:
        with self._lock.current():
            if (use := self._uses.get(store)) is None:  # after a fork
                return _new_runner(store)
            self._uses[store] = use._replace(is_claimed=True)
            return use.runner

    def _detach(self, store: Store) -> None:
        """Forget a client. If others use its session, it gets an unused one to close instead."""
        with self._lock.current():
            if (own := self._uses.pop(store, None)) is None:
                return
            others = {each: use for each, use in self._uses.items() if use.runner is own.runner}
            if any(use.is_claimed for use in others.values()):
                store._runner = _new_runner(store)
                return
            store._runner = own.runner
            for each, use in others.items():
                self._uses[each] = use._replace(runner=_new_runner(each))

    def _uses_of(self, directory: str) -> list[_Use]:
        return [use for use in self._uses.values() if use.directory == directory and not use.runner.closed]

    def _attach(self, store: Store, directory: str, others: list[_Use], *, is_borrowed: bool) -> None:
        if others:  # a client connects on first use, so only one that has been used holds the directory's lock
            store._runner = max(others, key=lambda each: each.runner.thread is not None).runner
        self._uses[store] = _Use(directory, is_borrowed, store._runner, is_claimed=is_borrowed)
        store._before_close, store._claim_runner = self._detach, self._claim
        if not is_borrowed:
            del store._runner


def _new_runner(store: Store) -> StoreRunner:
    return StoreRunner(store.url, store.options, open_port)


def _directory_of(url: str, options: Options) -> str:
    return os.path.realpath(open_port(url, options.port_options()).endpoints[0].removeprefix("file:"))


FILE_STORES: Final = FileStores()
