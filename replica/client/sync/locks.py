"""Synchronous wrappers for leases, locks and elections."""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Generic, Self, TypeVar

from replica.client.arguments import as_optional_timeout
from replica.client.coordination.entry import QueueEntry
from replica.client.coordination.leases import AsyncLease, keep_block_error
from replica.client.coordination.locks import AsyncElection, AsyncLock
from replica.client.errors import InvalidArgument, LeaseLost
from replica.client.ranges import Text
from replica.client.sync.callbacks import LossCallback
from replica.client.sync.runner import LoopThread, SyncStore
from replica.kv.operations import Condition, KeyValue, Simple, Transacted

P = TypeVar("P", AsyncLock, AsyncElection)


class Lease:
    """A lease held by this process, created by `Store.lease`. As a context manager it is revoked on exit."""

    def __init__(self, store: SyncStore, lease: AsyncLease, on_lost: LossCallback | None = None) -> None:
        self._runner = store._runner
        self._lease = lease
        self._on_lost = on_lost

    @property
    def id(self) -> int:
        """The lease id, for `put(..., lease=...)`."""
        return self._lease.id

    @property
    def ttl_s(self) -> float:
        """Time to live without a renewal, in seconds."""
        return self._lease.ttl_s

    @property
    def held(self) -> bool:
        """True if the lease is certainly still valid."""
        return self._lease.held

    def check(self) -> None:
        """Raise `LeaseLost` unless the lease is certainly valid."""
        self._lease.check()

    def wait_lost(self, *, timeout_s: float | None = None) -> LeaseLost:
        """Wait until the lease is lost or revoked, and return the reason. Raises `TimeoutError`."""
        loss = self._runner.wait(self._lease.wait_lost, timeout_s)
        self._await_callback(timeout_s)
        return loss

    def _await_callback(self, timeout_s: float | None) -> None:
        if self._on_lost is not None:
            self._on_lost.join(as_optional_timeout(timeout_s))

    def keep_alive(self, *, timeout_s: float | None = None) -> None:
        """Renew the lease now. Raises `LeaseLost` if it has ended."""
        self._lease.check()
        try:
            self._runner.call(lambda _store: self._lease.keep_alive(timeout_s=timeout_s))
        except LeaseLost:
            self._await_callback(timeout_s)
            raise

    def revoke(self, *, timeout_s: float | None = None) -> None:
        """End the lease and delete its keys. Succeeds if it has already ended."""
        self._runner.call(lambda _store: self._lease.revoke(timeout_s=timeout_s))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._lease._warn_if_lost()
        with keep_block_error(exc_info):
            self.revoke()

    def __repr__(self) -> str:
        return repr(self._lease).replace("AsyncLease", "Lease")


class _Contender(Generic[P]):
    """Base class of `Lock` and `Election`."""

    def __init__(
        self,
        store: SyncStore,
        name: Text,
        ttl_s: float,
        lease: Lease | None,
        *,
        prefix: Text = "",
        timeout_s: float | None = None,
    ) -> None:
        self._runner = store._runner
        self._name = name
        self._prefix = prefix
        self._timeout_s = as_optional_timeout(timeout_s)
        self._ttl_s = ttl_s
        if lease is not None and not isinstance(lease, Lease):
            raise InvalidArgument(f"lease must be one that this store granted, not a {type(lease).__name__}")
        self._shared_lease = lease
        self._contenders: dict[LoopThread, P] = {}
        """One for each process that has used this object; the last is the newest."""

    def _make(self, thread: LoopThread, lease: AsyncLease | None) -> P:
        raise NotImplementedError

    def _for_this_process(self) -> P:
        """Return the asynchronous object, creating a new one after a fork."""
        thread = self._runner.start()
        lease = None if self._shared_lease is None else self._shared_lease._lease
        return self._contenders.setdefault(thread, self._make(thread, lease))  # atomic, so all threads get the same

    def _current(self) -> P:
        contenders = list(self._contenders.values())
        return contenders[-1] if contenders else self._for_this_process()

    def _enter(self, value: Text, timeout_s: float | None, thread: threading.Thread | None) -> int:
        contender = self._for_this_process()
        entry = self._runner.call_or_undo(
            lambda store: contender._enter(store.value(value), timeout_s, thread), QueueEntry.end
        )
        return entry.token

    @property
    def token(self) -> int:
        """The fencing token, larger than that of every earlier holder. Raises like `check`."""
        return self._current().token

    @property
    def key(self) -> bytes:
        """The key of the queue entry; empty before the first attempt to acquire."""
        return self._current().key

    @property
    def held(self) -> bool:
        """True if the lock or leadership is held, according to the local clock and a watch on the holder's key."""
        return self._current().held

    def check(self) -> None:
        """Raise `LockLost` (for an election, `LeadershipLost`) unless `held` is true."""
        self._current().check()

    def wait_lost(self, *, timeout_s: float | None = None) -> LeaseLost:
        """Wait until the lease ends or the key is deleted, and return the reason. Raises `TimeoutError`."""
        return self._runner.wait(self._current().wait_lost, timeout_s)

    @property
    def condition(self) -> Condition:
        """A condition that fences any transaction. See `AsyncLock.condition`."""
        return self._current().condition

    def transaction(
        self, then: Sequence[Simple], conditions: Sequence[Condition] = (), *, timeout_s: float | None = None
    ) -> Transacted:
        """Atomically run ``then`` if this is still held and all ``conditions`` hold. See `AsyncLock.transaction`."""
        contender = self._current()
        return self._runner.call(lambda _store: contender.transaction(then, conditions, timeout_s=timeout_s))

    def _leave(self, leave: Callable[[P], Awaitable[None]]) -> None:
        thread = self._runner.thread
        if thread is not None and thread in self._contenders:
            thread.call(lambda: leave(self._contenders[thread]))


class Lock(_Contender[AsyncLock]):
    """A distributed lock, created by `Store.lock`. Use it as a context manager. See `AsyncLock`.

    Threads may share it like a `threading.Lock`: each waits until the one before has released it, even if that one has
    lost it, and any thread may release it. A thread that already holds it gets `InvalidArgument`.
    """

    def _make(self, thread: LoopThread, lease: AsyncLease | None) -> AsyncLock:
        return thread.store.lock(self._name, ttl_s=self._ttl_s, lease=lease, prefix=self._prefix)

    def acquire(self, *, timeout_s: float | None = None) -> int:
        """Wait for the lock and return its fencing token. Raises `NotAcquired` after ``timeout_s``."""
        return self._enter(b"", self._timeout_s if timeout_s is None else timeout_s, threading.current_thread())

    def release(self) -> None:
        """Release the lock. Does not raise if it was lost; call `check` first to find out."""
        self._leave(AsyncLock.release)

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(self, *exc_info: object) -> None:
        with keep_block_error(exc_info):
            self._leave(AsyncLock._leave_block)


class Election(_Contender[AsyncElection]):
    """A leader election, created by `Store.election`. See `AsyncElection`."""

    def _make(self, thread: LoopThread, lease: AsyncLease | None) -> AsyncElection:
        return thread.store.election(self._name, ttl_s=self._ttl_s, lease=lease, prefix=self._prefix)

    def campaign(self, value: Text = b"", *, timeout_s: float | None = None) -> int:
        """Wait until this candidate leads with ``value``; return its fencing token. Raises `NotAcquired` on timeout."""
        return self._enter(value, timeout_s, None)

    def proclaim(self, value: Text, *, timeout_s: float | None = None) -> None:
        """Change the value that observers see. Raises `LeadershipLost` if this candidate no longer leads."""
        contender = self._current()
        self._runner.call(lambda _store: contender.proclaim(value, timeout_s=timeout_s))

    def resign(self) -> None:
        """Give up the leadership or the candidacy."""
        self._leave(AsyncElection.resign)

    def leader(self) -> KeyValue | None:
        """Return the leader's key and value, or None. See `AsyncElection.leader`."""
        contender = self._for_this_process()
        return self._runner.call(lambda _store: contender.leader())

    def observe(self) -> Iterator[KeyValue | None]:
        """Yield the current leader, then every change. See `AsyncElection.observe`."""
        leaders = self._for_this_process().observe()
        while True:
            yield self._runner.call(lambda _store: anext(leaders))
