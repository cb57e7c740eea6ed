"""Distributed locks and leader elections, with fencing tokens.

Each contender creates a key under the lock's name, attached to its lease. The keys form a queue ordered by creation
revision, and the first holds the lock (or leads). Every other contender watches only its predecessor's key, so a
release wakes one waiter.

**Fencing.** Lease expiry depends on clocks, and a paused holder may resume after its lease has expired. Each contender
therefore has a *fencing token*: the creation revision of its key, which is larger than that of every earlier holder. A
protected resource should remember the largest token it has seen and reject smaller ones. Writes to this store are
fenced by the lock's `transaction`, or by its `condition` in any transaction: they take effect only while the key
exists.

`replica.client.coordination.entry` has the life cycle of a contender's key.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Sequence
from threading import Thread
from typing import Any, Final, Protocol, Self

from replica.client.arguments import as_optional_timeout
from replica.client.coordination.cleanup import confirm
from replica.client.coordination.entry import Deadline, QueueEntry, State
from replica.client.coordination.leases import AsyncLease, keep_block_error
from replica.client.coordination.observer import LeaderObserver, ObservedStore, leader_of
from replica.client.errors import (
    Closed,
    ConditionFailed,
    InvalidArgument,
    LeadershipLost,
    LeaseLost,
    LockLost,
    NotAcquired,
)
from replica.client.ranges import Text, as_bytes
from replica.kv.operations import (
    Compare,
    Condition,
    Get,
    Got,
    KeyValue,
    Put,
    Simple,
    Transacted,
)

logger = logging.getLogger("replica.client")

LOCKS: Final = b"locks/"
"""Prefix of lock keys: ``locks/NAME/LEASE``."""

ELECTIONS: Final = b"elections/"
"""Prefix of candidate keys: ``elections/NAME/LEASE``. The value is what the candidate proclaims."""

TTL_S: Final = 10.0
"""Default lease TTL: how long a dead holder blocks the others."""


class LockStore(ObservedStore, Protocol):
    """The store methods that locks and elections need."""

    def value(self, value: Text, /) -> bytes:
        """Convert a value to bytes. Raises `TooLarge`."""

    def transaction(
        self,
        conditions: Sequence[Condition],
        then: Sequence[Simple],
        otherwise: Sequence[Simple],
        /,
        *,
        timeout_s: float | None,
    ) -> Awaitable[Transacted]:
        """Atomically run ``then`` if all ``conditions`` hold, else ``otherwise``."""


def queue_prefix(directory: bytes, name: Text, prefix: Text = b"") -> bytes:
    """Return the key prefix of a lock's or election's queue. Raises `InvalidArgument`."""
    encoded = as_bytes(name)
    if not encoded or b"/" in encoded:
        raise InvalidArgument(f"a name must be non-empty and contain no slash, not {encoded!r}")
    return as_bytes(prefix) + directory + encoded + b"/"


class Contender:
    """Makes one `QueueEntry` after another; base class of `AsyncLock` and `AsyncElection`."""

    lost: type[LeaseLost] = LeaseLost
    what = "place"

    def __init__(self, store: LockStore, prefix: bytes, ttl_s: float, lease: AsyncLease | None, value: bytes) -> None:
        self._store = store
        self._prefix = prefix
        self._ttl_s = ttl_s
        if lease is not None and not isinstance(lease, AsyncLease):
            raise InvalidArgument(f"lease must be one that this store granted, not a {type(lease).__name__}")
        self._shared_lease = lease
        self._value = value
        self._entry: QueueEntry | None = None
        """The entry of the last attempt."""
        self._thread: Thread | None = None
        """The thread that made that attempt through a blocking `Lock`."""

    # ------------------------------------------------------------------------------------------------------ the queue

    async def enter(self, timeout_s: float | None) -> int:
        """Join the queue, wait until this entry is first, and return its fencing token. Cancellation leaves the queue.

        Raises:
            NotAcquired: ``timeout_s`` passed; the entry is removed.
        """
        return (await self._enter(self._value, timeout_s)).token

    async def _enter(self, value: bytes, timeout_s: float | None, thread: Thread | None = None) -> QueueEntry:
        deadline = Deadline(as_optional_timeout(timeout_s), self._store.options.timeout_s)
        while self._entry is not None and self._entry.state is not State.ENDED:
            is_lost = self._entry.acquired and not self.held
            if thread is not self._thread:
                # Also after a loss: the other thread would go on with this one's token, and release its lock.
                await self._wait_for_release(self._entry, deadline)
            elif is_lost:
                self._entry.end()
            else:
                raise InvalidArgument(f"this object already holds or awaits the {self.what}")
        entry = QueueEntry(self._store, self._prefix, self._shared_lease, self.what, self.lost)
        self._entry, self._thread = entry, thread
        await entry.acquire(value, self._ttl_s, deadline)
        return entry

    async def _wait_for_release(self, entry: QueueEntry, deadline: Deadline) -> None:
        try:
            async with asyncio.timeout(deadline.remaining_s):
                await entry.ended.wait()
        except TimeoutError:
            raise NotAcquired(f"another thread held or awaited the {self.what} for {deadline.timeout_s:g} s") from None

    async def leave(self) -> None:
        """Leave the queue, even if this call is cancelled or fails. Does nothing if the entry is already gone."""
        entry = self._entry
        if entry is None or entry.state is State.ENDED:
            return
        was_lost = entry.acquired and not self.held
        removal = entry.end()
        if was_lost:
            return
        if removal is None:
            raise Closed("the store is closed")
        await confirm(removal, f"the release of the {self.what}")

    # ------------------------------------------------------------------------------------------------------- holding

    def _acquired_entry(self) -> QueueEntry:
        entry = self._entry
        if entry is None or not entry.acquired:
            raise self.lost(f"the {self.what} is not held")
        return entry

    @property
    def token(self) -> int:
        """The fencing token, larger than that of every earlier holder. Raises like `check`."""
        self.check()
        return self._acquired_entry().token

    @property
    def key(self) -> bytes:
        """The key of the queue entry; empty before the first attempt to acquire."""
        return b"" if self._entry is None else self._entry.key

    @property
    def lease(self) -> AsyncLease:
        """The lease of the queue entry. Raises `LockLost` or `LeadershipLost` if there is none."""
        entry = self._entry
        if entry is None or entry.lease is None or entry.state is State.ENDED:
            raise self.lost(f"the {self.what} is not held")
        return entry.lease

    @property
    def held(self) -> bool:
        """True if the lock or leadership is held, according to the local clock and a watch on the holder's key."""
        return self._entry is not None and self._entry.problem() is None

    def check(self) -> None:
        """Raise `LockLost` (for an election, `LeadershipLost`) unless `held` is true."""
        problem = self._acquired_entry().problem()
        if problem is not None:
            raise self.lost(problem)

    async def wait_lost(self) -> LeaseLost:
        """Wait until the lease ends or the key is deleted, as by a release, and return the reason. Safe to cancel."""
        lease = self.lease
        assert self._entry is not None
        return self.lost(await self._entry.wait_lost(lease))

    @property
    def condition(self) -> Condition:
        """A transaction condition that holds only while this entry's key exists. Use it to fence any transaction."""
        entry = self._acquired_entry()
        return Compare(entry.key, "create", "=", entry.token)

    async def transaction(
        self, then: Sequence[Simple], conditions: Sequence[Condition] = (), *, timeout_s: float | None = None
    ) -> Transacted:
        """Atomically run ``then`` if this entry's key still exists and all ``conditions`` hold.

        Raises:
            LockLost: the key is gone (for an election, `LeadershipLost`); nothing was changed.
            ConditionFailed: one of the ``conditions`` did not hold; nothing was changed.
        """
        entry = self._acquired_entry()
        fenced = (self.condition, *conditions)
        done = await self._store.transaction(fenced, then, (Get(entry.key),), timeout_s=timeout_s)
        if done.succeeded:
            return done
        (got,) = done.results
        assert isinstance(got, Got)
        if got.item is None or got.item.create_revision != entry.token:
            entry.mark_lost()
            raise self.lost(f"the {self.what} with token {entry.token} is not held any more")
        raise ConditionFailed("a condition of the transaction did not hold", got.item.mod_revision)


class AsyncLock(Contender):
    """A distributed lock, created by `AsyncStore.lock`. Use it with ``async with``, from one task at a time."""

    lost = LockLost
    what = "lock"
    _block_task: asyncio.Task[Any] | None = None
    """The task that is inside ``async with``."""
    _timeout_s: float | None = None
    """The default timeout of an acquisition."""

    async def acquire(self, *, timeout_s: float | None = None) -> int:
        """Wait for the lock and return its fencing token. Any failure or cancellation leaves the queue.

        Args:
            timeout_s: how long to wait; by default the lock's own timeout, or indefinitely. Each request still gets a
                second to be answered. 0 tries once, with the store's timeout for its requests.

        Raises:
            NotAcquired: ``timeout_s`` passed, because others held the lock or the cluster did not answer.
            LockLost: the lease was lost, or `release` was called, while waiting.
            InvalidArgument: this object already holds or awaits the lock. One that has lost it may acquire it again.
        """
        is_acquired = self._entry is not None and self._entry.acquired
        if is_acquired and self._block_task not in {None, asyncio.current_task()}:
            raise InvalidArgument("this object already holds or awaits the lock for another task")
        return await self.enter(self._timeout_s if timeout_s is None else timeout_s)

    async def release(self) -> None:
        """Release the lock. Does not raise if it was lost; call `check` first to find out.

        It does not wait for writes that you have not awaited. Those may take effect after the release, unless they
        were made with `transaction`.

        After a cancellation, `Unavailable` or `MaybeCommitted`, the release continues in the background.
        """
        await self.leave()

    async def __aenter__(self) -> Self:
        await self.acquire()
        self._block_task = asyncio.current_task()
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        self._block_task = None
        with keep_block_error(exc_info):
            await self._leave_block()

    async def _leave_block(self) -> None:
        """Release the lock, and warn if the block has not held it throughout."""
        entry = self._entry
        was_acquired = entry is not None and entry.acquired
        try:
            await self.release()
        finally:
            if entry is not None and was_acquired and entry.loss is not None:
                name = self._prefix.decode(errors="backslashreplace")
                logger.warning(
                    "the lock %r was lost inside its block, so others may have held it: %s", name, entry.loss
                )


class AsyncElection(Contender):
    """A leader election, created by `AsyncStore.election`. Candidates campaign; any client can observe."""

    lost = LeadershipLost
    what = "leadership"

    async def campaign(self, value: Text = b"", *, timeout_s: float | None = None) -> int:
        """Wait until this candidate leads with ``value``; return its fencing token. Otherwise like
        `AsyncLock.acquire`.
        """
        self._value = self._store.value(value)
        return await self.enter(timeout_s)

    async def proclaim(self, value: Text, *, timeout_s: float | None = None) -> None:
        """Change the value that observers see. Raises `LeadershipLost` if this candidate no longer leads."""
        self.check()
        put = Put(self.key, self._store.value(value), self.lease.id)
        await self.transaction((put,), timeout_s=timeout_s)

    async def resign(self) -> None:
        """Give up the leadership or the candidacy."""
        await self.leave()

    async def leader(self) -> KeyValue | None:
        """Return the leader's key and value (``create_revision`` is its token), or None if there is no leader."""
        return leader_of(await self._store.range(self._prefix).all())

    def observe(self) -> AsyncIterator[KeyValue | None]:
        """Yield the current `leader`, then every change of leader or value.

        It skips changes only if they were compacted before it read them, and then goes on with the current leader.
        The iterator continues after a cancelled or failed wait.
        """
        return LeaderObserver(self._store, self._prefix)
