"""Distributed locks and leader elections, with fencing tokens.

Each contender creates a key under the lock's name, attached to its lease. The keys form a queue ordered by creation
revision, and the first holds the lock (or leads). Every other contender watches only its predecessor's key, so a
release wakes one waiter.

**Fencing.** Lease expiry depends on clocks, and a paused holder may resume after its lease has expired. Each contender
therefore has a *fencing token*: the creation revision of its key, which is larger than that of every earlier holder. A
protected resource should remember the largest token it has seen and reject smaller ones. Writes to this store are
fenced by the lock's `transaction`, or by its `condition` in any transaction: they take effect only while the key
exists.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Sequence
from typing import Final, Protocol, Self

from replica.client.arguments import as_optional_timeout
from replica.client.coordination.leases import AsyncLease, LeaseRequest, LeaseStore
from replica.client.errors import (
    Compacted,
    ConditionFailed,
    InvalidArgument,
    LeadershipLost,
    LeaseLost,
    LockLost,
    NotAcquired,
)
from replica.client.ranges import Text, as_bytes
from replica.client.watches.watch import AsyncWatch
from replica.kv.operations import (
    AnyResult,
    Compare,
    Condition,
    Delete,
    Get,
    Got,
    KeyValue,
    Put,
    Range,
    Ranged,
    ReadOperation,
    Simple,
    Transacted,
    Transaction,
    prefix_end,
)

LOCKS: Final = b"locks/"
"""Prefix of lock keys: ``locks/NAME/LEASE``."""

ELECTIONS: Final = b"elections/"
"""Prefix of candidate keys: ``elections/NAME/LEASE``. The value is what the candidate proclaims."""

TTL_S: Final = 10.0
"""Default lease TTL: how long a dead holder blocks the others."""


class LockStore(LeaseStore, Protocol):
    """The store methods that locks and elections need."""

    def value(self, value: Text, /) -> bytes:
        """Convert a value to bytes. Raises `TooLarge`."""

    def read(self, operation: ReadOperation, /) -> Awaitable[AnyResult]:
        """Send a read."""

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

    def lease(self, ttl_s: float, /) -> LeaseRequest:
        """Grant a lease."""

    def watch(
        self, prefix: Text | None = None, /, *, key: Text | None = None, revision: int, puts: bool = True
    ) -> AsyncWatch:
        """Watch changes from ``revision`` on."""


def queue_prefix(directory: bytes, name: Text) -> bytes:
    """Return the key prefix of a lock's or election's queue. Raises `InvalidArgument`."""
    encoded = as_bytes(name)
    if not encoded or b"/" in encoded:
        raise InvalidArgument(f"a name must be non-empty and contain no slash, not {encoded!r}")
    return directory + encoded + b"/"


class Contender:
    """An entry in the queue of a lock or election; base class of `AsyncLock` and `AsyncElection`."""

    lost: type[LeaseLost] = LeaseLost
    what = "place"

    def __init__(self, store: LockStore, prefix: bytes, ttl_s: float, lease: AsyncLease | None, value: bytes) -> None:
        self._store = store
        self._prefix = prefix
        self._ttl_s = ttl_s
        if lease is not None and not isinstance(lease, AsyncLease):
            raise InvalidArgument(f"lease must be one that this store granted, not a {type(lease).__name__}")
        self._shared_lease = lease
        self._lease: AsyncLease | None = None
        self._value = value
        self._key = b""
        self._token = 0
        self._holding = False

    # ------------------------------------------------------------------------------------------------------ the queue

    async def enter(self, timeout_s: float | None) -> int:
        """Join the queue, wait until this entry is first, and return its fencing token. Cancellation leaves the queue.

        Raises:
            NotAcquired: ``timeout_s`` passed; the entry was removed.
        """
        timeout_s = as_optional_timeout(timeout_s)
        if self._lease is not None:
            raise InvalidArgument(f"this object already holds or awaits the {self.what}")
        try:
            async with asyncio.timeout(timeout_s):
                self._lease = self._shared_lease or await self._store.lease(self._ttl_s)
                self._key = self._prefix + b"%016x" % self._lease.id
                await self._enqueue()
                await self._wait_until_first()
        except TimeoutError:
            await self.leave()
            raise NotAcquired(f"the {self.what} was held by others for {timeout_s:g} s") from None
        except BaseException:
            await asyncio.shield(self.leave())
            raise
        self._holding = True
        return self._token

    async def _enqueue(self) -> None:
        assert self._lease is not None
        done = await self._store.execute(
            Transaction(
                (Compare(self._key, "exists", "=", 0),),
                (Put(self._key, self._value, self._lease.id),),
                (Get(self._key),),
            )
        )
        assert isinstance(done, Transacted)
        if done.succeeded:
            self._token = done.revision
            return
        # Another object that shares the lease is already in this queue.
        raise InvalidArgument(f"lease {self._lease.id} is already in this queue: use one lease per contender")

    async def _wait_until_first(self) -> None:
        while True:
            predecessor, revision = await self._predecessor()
            if predecessor is None:
                return
            async with self._store.watch(key=predecessor.key, revision=revision + 1, puts=False) as watch:
                try:
                    await self._wait_unless_lost(watch.next())
                except Compacted:
                    continue

    async def _predecessor(self) -> tuple[KeyValue | None, int]:
        """Return the preceding entry (None if this one is first) and the revision of the read."""
        assert self._lease is not None
        ranged = await self._store.read(Range(self._prefix, prefix_end(self._prefix), keys_only=True))
        assert isinstance(ranged, Ranged)
        found = [item for item in ranged.items if item.create_revision < self._token]
        if all(item.key != self._key or item.create_revision != self._token for item in ranged.items):
            raise self.lost(self._lease.problem() or f"the key of the {self.what} was removed")
        self._lease.check()
        return max(found, key=lambda item: item.create_revision, default=None), ranged.revision

    async def _wait_unless_lost(self, wait: object) -> None:
        """Await ``wait``, but raise as soon as the lease is lost."""
        assert self._lease is not None
        waiting = asyncio.ensure_future(wait)  # type: ignore[call-overload]
        losing = asyncio.ensure_future(self._lease.wait_lost())
        try:
            await asyncio.wait([waiting, losing], return_when=asyncio.FIRST_COMPLETED)
            if losing.done():
                raise self.lost(losing.result().reason)
            waiting.result()
        finally:
            for task in (waiting, losing):
                task.cancel()
            await asyncio.gather(waiting, losing, return_exceptions=True)

    async def leave(self) -> None:
        """Leave the queue. Does nothing if the entry is already gone."""
        lease, token, key = self._lease, self._token, self._key
        self._lease, self._token, self._holding = None, 0, False
        if lease is None:
            return
        if lease is not self._shared_lease:
            if lease.problem() is None:
                await lease.revoke()
            else:
                lease.abandon()
        elif token:
            await self._store.execute(Transaction((Compare(key, "create", "=", token),), (Delete(key),)))

    # ------------------------------------------------------------------------------------------------------- holding

    @property
    def token(self) -> int:
        """The fencing token, larger than that of every earlier holder. Raises like `check`."""
        self.check()
        return self._token

    @property
    def key(self) -> bytes:
        """The key of the queue entry; empty before the first attempt to acquire."""
        return self._key

    @property
    def lease(self) -> AsyncLease:
        """The lease of the queue entry. Raises `LockLost` or `LeadershipLost` if there is none."""
        if self._lease is None:
            raise self.lost(f"the {self.what} is not held")
        return self._lease

    @property
    def held(self) -> bool:
        """True if the lock or leadership is held, according to the local clock."""
        return self._holding and self._lease is not None and self._lease.held

    def check(self) -> None:
        """Raise `LockLost` (for an election, `LeadershipLost`) unless `held` is true."""
        if not self._holding:
            raise self.lost(f"the {self.what} is not held")
        problem = self.lease.problem()
        if problem is not None:
            raise self.lost(problem)

    async def wait_lost(self) -> LeaseLost:
        """Wait until the lease is lost or revoked, and return the reason. Safe to cancel."""
        return self.lost((await self.lease.wait_lost()).reason)

    @property
    def condition(self) -> Condition:
        """A transaction condition that holds only while this entry's key exists. Use it to fence any transaction."""
        if not self._token:
            raise self.lost(f"the {self.what} is not held")
        return Compare(self._key, "create", "=", self._token)

    async def transaction(
        self, then: Sequence[Simple], conditions: Sequence[Condition] = (), *, timeout_s: float | None = None
    ) -> Transacted:
        """Atomically run ``then`` if this entry's key still exists and all ``conditions`` hold.

        Raises:
            LockLost: the key is gone (for an election, `LeadershipLost`); nothing was changed.
            ConditionFailed: one of the ``conditions`` did not hold; nothing was changed.
        """
        fence, key, token = self.condition, self._key, self._token
        done = await self._store.transaction((fence, *conditions), then, (Get(key),), timeout_s=timeout_s)
        if done.succeeded:
            return done
        (got,) = done.results
        assert isinstance(got, Got)
        if got.item is None or got.item.create_revision != token:
            self._holding = False
            raise self.lost(f"the {self.what} with token {token} is not held any more")
        raise ConditionFailed("a condition of the transaction did not hold", got.item.mod_revision)


class AsyncLock(Contender):
    """A distributed lock, created by `AsyncStore.lock`. Use it with ``async with``, from one task at a time."""

    lost = LockLost
    what = "lock"

    async def acquire(self, *, timeout_s: float | None = None) -> int:
        """Wait for the lock and return its fencing token. Cancellation leaves the queue.

        Raises:
            NotAcquired: ``timeout_s`` passed. None waits indefinitely.
            LockLost: the lease was lost while waiting.
        """
        return await self.enter(timeout_s)

    async def release(self) -> None:
        """Release the lock. Does not raise if it was lost; call `check` first to find out."""
        await self.leave()

    async def __aenter__(self) -> Self:
        await self.acquire()
        return self

    async def __aexit__(self, *_exc_info: object) -> None:
        await self.release()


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
        put = Put(self._key, self._store.value(value), self.lease.id)
        await self.transaction((put,), timeout_s=timeout_s)

    async def resign(self) -> None:
        """Give up the leadership or the candidacy."""
        await self.leave()

    async def leader(self) -> KeyValue | None:
        """Return the leader's key and value (``create_revision`` is its token), or None if there is no leader."""
        leader, _ = await self._leader()
        return leader

    async def _leader(self) -> tuple[KeyValue | None, int]:
        ranged = await self._store.read(Range(self._prefix, prefix_end(self._prefix)))
        assert isinstance(ranged, Ranged)
        return min(ranged.items, key=_create_revision, default=None), ranged.revision

    async def observe(self) -> AsyncIterator[KeyValue | None]:
        """Yield the current `leader`, then every change of leader or value.

        Rapid changes may be coalesced into the last one.
        """
        seen: KeyValue | None = None
        started = False
        while True:
            leader, revision = await self._leader()
            if not started or leader != seen:
                started, seen = True, leader
                yield leader
            async with self._store.watch(self._prefix, revision=revision + 1) as watch:
                try:
                    await watch.next()
                except Compacted:
                    continue


def _create_revision(item: KeyValue) -> int:
    return item.create_revision
