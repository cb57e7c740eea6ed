"""The state machine of one attempt to hold a lock or to lead, shared by the blocking and the asyncio API.

    JOINING --> WAITING --> HELD --> LOST
       |           |         |        |
       +-----------+---------+--------+--> ENDED

- Every attempt has an entry of its own, so nothing that is late can affect the next attempt.
- No transition awaits, so no interruption leaves one half done.
- The first transition to LOST or ENDED hands the entry's key and its own lease to `Cleanup`.
- A lease ends by the clock, without a transition. So HELD means "held if the lease is valid".
- A HELD entry watches its own key, so it becomes LOST when an operator deletes the key or revokes the lease.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager, suppress
from enum import Enum, auto
from typing import Any, Final, Protocol

from replica.client.arguments import SECONDS_MAX
from replica.client.coordination.cleanup import Cleanup
from replica.client.coordination.leases import AsyncLease, LeaseRequest, LeaseStore
from replica.client.errors import (
    Closed,
    Compacted,
    InvalidArgument,
    LeaseLost,
    MaybeCommitted,
    NotAcquired,
    PermissionDenied,
    SynodError,
    Unavailable,
)
from replica.client.options import Consistency
from replica.client.ranges import AsyncRange, Text
from replica.client.transport.background import spawn_background
from replica.client.watches.connection import WatchConnection, WatchHandle
from replica.client.watches.engine import WatchOptions
from replica.kv.operations import (
    Compare,
    Delete,
    Put,
    Transacted,
    Transaction,
)
from replica.system.platforms import now

REQUEST_MIN_S: Final = 1.0
"""However short the caller's timeout, a request gets this long, so that a free lock is acquired."""

RETRY_S: Final = 1.0
"""Delay before a holder tries again to watch its key."""

KEY_REMOVED: Final = "its key was deleted, or its lease revoked"


class State(Enum):
    """The states of a `QueueEntry`."""

    JOINING = auto()
    """The lease or the key is being created."""
    WAITING = auto()
    """The key is in the queue, and not known to be first."""
    HELD = auto()
    LOST = auto()
    """The key has vanished, and the holder has not released yet."""
    ENDED = auto()


TRANSITIONS: Final = {
    State.JOINING: {State.WAITING, State.ENDED},
    State.WAITING: {State.HELD, State.ENDED},
    State.HELD: {State.LOST, State.ENDED},
    State.LOST: {State.ENDED},
}


class QueueStore(LeaseStore, Protocol):
    """The store methods that a queue entry needs."""

    def range(
        self,
        prefix: Text,
        /,
        *,
        keys_only: bool = False,
        consistency: Consistency | None = None,
        timeout_s: float | None = None,
    ) -> AsyncRange:
        """Iterate over the items with ``prefix``."""

    def lease(self, ttl_s: float, /, *, timeout_s: float | None) -> LeaseRequest:
        """Grant a lease."""

    def _watching_queues(self) -> WatchConnection:
        """Return the watch connection of locks and elections."""


class Deadline:
    """The caller's timeout of one attempt. With a timeout of 0, requests get the store's ``default_s``."""

    def __init__(self, timeout_s: float | None, default_s: float) -> None:
        self.timeout_s = SECONDS_MAX if timeout_s is None else timeout_s
        self._ends_at = now() + self.timeout_s
        self._default_s = default_s
        self.ends_with_request = False
        """True if the caller's time is up when the last request times out."""

    @property
    def remaining_s(self) -> float:
        """The time left to wait for other holders."""
        return max(0.0, self._ends_at - now())

    def begin_request(self) -> float:
        """Return the timeout of the next request."""
        self.ends_with_request = self.remaining_s <= self._default_s
        if not self.timeout_s:
            return self._default_s
        return min(self._default_s, max(self.remaining_s, REQUEST_MIN_S))


class QueueEntry:
    """One attempt's place in a queue. ``what`` names the lock or the leadership in errors of the class ``lost``."""

    def __init__(
        self, store: QueueStore, prefix: bytes, lease: AsyncLease | None, what: str, lost: type[LeaseLost]
    ) -> None:
        self._store = store
        self._prefix = prefix
        self._what = what
        self._lost = lost
        self._pid = os.getpid()
        self._owns_lease = lease is None
        self._joining: asyncio.Task[None] | None = None
        self._removal: asyncio.Task[None] | None = None
        self._key_watch: asyncio.Task[None] | None = None
        self._read_revision = 0
        """The revision at which the key was last seen in the queue."""
        self.loss: str | None = None
        """Why the holder lost its place, once that is known."""
        self._over = asyncio.Event()
        """Set in the states LOST and ENDED."""
        self.ended = asyncio.Event()
        self.state = State.JOINING
        self.lease = lease
        self.token = 0
        if lease is not None:
            if prefix in lease._queues:
                raise _already_queued(lease)
            lease._queues.add(prefix)

    @property
    def key(self) -> bytes:
        """The entry's key; empty until it has a lease."""
        return b"" if self.lease is None else self._prefix + b"%016x" % self.lease.id

    @property
    def acquired(self) -> bool:
        """True from the acquisition to the release, even after a loss."""
        return self.state in {State.HELD, State.LOST}

    def problem(self) -> str | None:
        """Return why the entry may not be the holder, or None if it is."""
        if self.state is State.LOST:
            return f"the {self._what} with token {self.token} is not held any more: {self.loss}"
        if self.state is not State.HELD or self.lease is None:
            return f"the {self._what} is not held"
        return self.lease.problem()

    # ------------------------------------------------------------------------------------------------------ transitions

    def _move_to(self, state: State) -> None:
        assert state in TRANSITIONS[self.state], (self.state, state)
        self.state = state

    async def acquire(self, value: bytes, ttl_s: float, deadline: Deadline) -> None:
        """Join the queue and wait until this entry is first. It is HELD if this returns, and ENDED otherwise."""
        try:
            await self._join_unless_ended(value, ttl_s, deadline)
        except (Unavailable, MaybeCommitted) as error:
            self.end()
            if deadline.ends_with_request:
                raise NotAcquired(f"the {self._what} was not acquired in time: {error.reason}") from error
            raise
        except (Exception, asyncio.CancelledError) as error:
            if isinstance(error, PermissionDenied):
                error.advice = (
                    f"get rights to the keys under {repr(self._prefix)[1:]}, or move those with the option `prefix`"
                )
            removal = self.end()
            if removal is not None and self.token:  # the cluster has been answering
                await asyncio.wait([removal], timeout=self._store.options.stall_s)
            raise
        self._move_to(State.HELD)
        self._key_watch = spawn_background(asyncio.get_running_loop(), self._watch_own_key(), "synod-holder")

    def mark_lost(self) -> None:
        """Record that the holder's key is gone."""
        if self.state is State.HELD:
            self.loss = self.problem() or KEY_REMOVED
            self._move_to(State.LOST)
            self._start_removal()

    def end(self) -> asyncio.Task[None] | None:
        """End the entry in any state. Return the task that removes it; None in a forked child or a closed store."""
        if self.state is State.HELD:
            self.loss = self.problem()
        if self.state is not State.ENDED:
            self._move_to(State.ENDED)
            self._start_removal()
            self.ended.set()
        return self._removal

    # ---------------------------------------------------------------------------------------------------------- joining

    async def _join_unless_ended(self, value: bytes, ttl_s: float, deadline: Deadline) -> None:
        on_close = self._store._cleanup().on_close
        on_close[self.end] = None
        self._joining = asyncio.create_task(self._join(value, ttl_s, deadline), name="synod-contender")
        try:
            await asyncio.wait([self._joining])
        finally:
            del on_close[self.end]
        if self.state is not State.ENDED:
            self._joining.result()
        elif self._store._closed:
            raise Closed("the store was closed")
        else:
            raise self._lost(f"the {self._what} was given up while it was awaited")

    async def _join(self, value: bytes, ttl_s: float, deadline: Deadline) -> None:
        if self.lease is None:
            self.lease = await self._store.lease(ttl_s, timeout_s=deadline.begin_request())
        lease, key = self.lease, self.key
        enqueue = Transaction((Compare(key, "exists", "=", 0),), (Put(key, value, lease.id),))
        done = await self._store._cleanup().create(key, enqueue, self._undo_enqueue, deadline.begin_request())
        if not done.succeeded:
            raise _already_queued(lease)
        self.token = done.revision
        self._move_to(State.WAITING)
        await _race(self._wait_until_first(lease, deadline), lease.wait_lost())
        problem = lease.problem()
        if problem is not None:
            raise self._lost(problem)

    async def _wait_until_first(self, lease: AsyncLease, deadline: Deadline) -> None:
        while True:
            keys, revision = await self._read_keys(self._prefix, deadline.begin_request())
            if keys.get(self.token) != self.key:
                raise self._lost(lease.problem() or f"the key of the {self._what} was removed")
            self._read_revision = revision
            earlier = [token for token in keys if token < self.token]
            if not earlier:
                return
            if not deadline.timeout_s:
                raise NotAcquired(f"the {self._what} is held by others")
            await self._wait_for_predecessor(keys[max(earlier)], revision, deadline)

    async def _read_keys(self, prefix: bytes, timeout_s: float | None) -> tuple[dict[int, bytes], int]:
        """Return the keys with ``prefix`` by their tokens, and the revision of the read."""
        found = self._store.range(prefix, keys_only=True, consistency="linearizable", timeout_s=timeout_s)
        keys = {item.create_revision: item.key for item in await found.all()}
        return keys, found.revision or 0

    @contextmanager
    def _watch_deletion(self, key: bytes, after: int) -> Iterator[WatchHandle]:
        watch = self._store._watching_queues().open(WatchOptions(key, key + b"\0", puts=False), after + 1)
        try:
            yield watch
        finally:
            with suppress(RuntimeError):  # the task is being destroyed, after its loop was closed
                watch.close()

    async def _wait_for_predecessor(self, key: bytes, revision: int, deadline: Deadline) -> None:
        with self._watch_deletion(key, revision) as watch:
            try:
                async with asyncio.timeout(deadline.remaining_s):
                    await watch.peek()
            except Compacted:
                return
            except TimeoutError:
                until = f"for {deadline.timeout_s:g} s" if watch.connected else "until the cluster became unreachable"
                raise NotAcquired(f"the {self._what} was held by others {until}") from None

    # ---------------------------------------------------------------------------------------------------------- holding

    async def wait_lost(self, lease: AsyncLease) -> str:
        """Wait until the lease has ended, the key is gone or the entry has ended, and return the reason."""
        if self._pid == os.getpid() and not self._over.is_set():
            await _race(self._over.wait(), lease.wait_lost())
        return self.problem() or f"lease {lease.id} was not renewed in time"

    async def _watch_own_key(self) -> None:
        """Mark the entry as lost once its key is gone. While the key cannot be watched, it is read every `RETRY_S`."""
        is_present, revision = True, self._read_revision
        while is_present:
            try:
                with self._watch_deletion(self.key, revision) as watch:
                    await watch.peek()
                break
            except SynodError:
                if self._store._closed:
                    return
            await asyncio.sleep(RETRY_S)
            with suppress(SynodError):  # in an outage, the lease decides
                keys, revision = await self._read_keys(self.key, None)
                is_present = self.token in keys
        self.mark_lost()

    # ---------------------------------------------------------------------------------------------------------- removal

    def _start_removal(self) -> None:
        if self._over.is_set() or self._pid != os.getpid():
            return
        self._over.set()
        if self._joining is not None:
            self._joining.cancel()  # a write in flight undoes itself
        if self._key_watch is not None:
            self._key_watch.cancel()
        if self.lease is not None:
            self.lease._queues.discard(self._prefix)
            if self._owns_lease:
                self.lease._mark_revoked()
        with suppress(Closed):
            cleanup = self._store._cleanup()
            self._removal = cleanup.start(self.key, self._remove(cleanup))

    async def _remove(self, cleanup: Cleanup) -> None:
        if self._joining is not None and not self._joining.done():
            await asyncio.wait([self._joining])
        timeout_s = self._store.options.timeout_s
        if self._owns_lease and self.lease is not None:
            revoked = await cleanup.remove(self.key, self.lease._revocation(), timeout_s)
            was_present = revoked is not None and revoked.count > 0
        elif self.token:
            was_present = (await cleanup.remove(self.key, self._deletion(self.token), timeout_s)).succeeded
        else:
            return
        if not was_present:  # the release can overtake the watch's event
            self.loss = self.loss or KEY_REMOVED

    def _undo_enqueue(self, done: Transacted | None) -> Transaction | Delete | None:
        if done is None:
            # No other entry can have this key before the removal has finished, unless its lease's id is granted again.
            return None if self.lease is not None and self.lease._has_chosen_id else Delete(self.key)
        return self._deletion(done.revision) if done.succeeded else None

    def _deletion(self, token: int) -> Transaction:
        return Transaction((Compare(self.key, "create", "=", token),), (Delete(self.key),))


def _already_queued(lease: AsyncLease) -> InvalidArgument:
    return InvalidArgument(f"lease {lease.id} is already in this queue: use one lease per contender")


async def _race(*waits: Coroutine[Any, Any, object]) -> None:
    """Wait until one of ``waits`` returns or raises, and cancel the others."""
    tasks = [asyncio.create_task(wait) for wait in waits]
    try:
        done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        if not tasks[0].get_loop().is_closed():
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
    for task in done:
        task.result()
