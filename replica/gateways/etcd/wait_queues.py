"""FIFO wait queues for locks and elections: leased keys under one name, ordered by create revision.

The keys have the format that etcd's client library uses (the name, a slash, and the lease id in hexadecimal), so the
gateway's waiters and that library's can share a queue.

A call that fails or is cancelled leaves the queue in the background. That may take effect much later, when the client
has long repeated the call with the same lease, and holds the lock through the same key. So a call never deletes its
key: it releases its claim on it (`replica.kv.claims`). Where it cannot, the key stays until its lease ends.

A waiting call that moves keeps its one claim. The member at which it resumes only waits, and never releases that
claim: the replica to which the client is connected does, because it alone knows whether the call has failed. So a call
that is forwarded from its start only joins at the upstream, and then resumes like one that has moved.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Final, NamedTuple

from google.protobuf.message import Message

from replica.client.errors import Overloaded, PermissionDenied, StorageFull, Unauthenticated, Unavailable
from replica.client.session.connection import TrackedWrite
from replica.gateways.errors import Interrupted
from replica.gateways.store import Store
from replica.kv import operations as kv
from replica.kv.features import LEVEL_8
from replica.node.clients.access import SYSTEM_GRANT, Grant

from . import errors
from .alarms import Alarms
from .lease import grant_random_id
from .positions import JOINED, InterruptedAt, Queued, invalid_position
from .queue_view import range_of
from .queue_waiters import QueueWaiters
from .services import Continuation, retrieve_exception

SESSION_TTL_MS = 60_000
"""TTL of the lease that is granted for a caller without one."""

RETRY_S: Final = 0.5
"""Delay before a refused release is sent again."""

CLOSE_TIMEOUT_S: Final = 5.0
"""How long a stopping replica tries to take its failed calls out of their queues. It may need an election."""


class QueueEntry(NamedTuple):
    """A waiter's key in a queue."""

    key: bytes
    created: int
    """The key's create revision, in Synod's numbering."""
    lease: int


class WaitQueues:
    """The wait queues of a store, by name."""

    def __init__(self, store: Store, alarms: Alarms) -> None:
        self._store = store
        self._alarms = alarms
        self._waiters: dict[bytes, QueueWaiters] = {}
        self._leaving: set[asyncio.Task[None]] = set()

    async def acquire(
        self, name: bytes, lease: int, value: bytes, grant: Grant | None, *, waits: bool = True
    ) -> QueueEntry:
        """Join a queue and wait to be first. Each lease has at most one entry. Raises `RpcError` or `SynodError`.

        Unless the call ``waits``, that is `InterruptedAt` once it has joined.
        """
        if lease < 0:
            raise errors.LEASE_NOT_FOUND.error()
        await self._store.authorizer.precheck(grant, [range_of(name)])
        self._alarms.check_space()
        own_lease = 0
        if not lease:
            lease = own_lease = (await grant_random_id(self._store, SESSION_TTL_MS, grant)).lease
        key = _key_of(name, lease)
        claim = kv.Transaction((kv.Compare(key, "exists", "=", 0),), (kv.Put(key, value, lease),), (kv.Get(key),))
        joining = self._store.write_tracked(claim, grant)
        try:
            try:
                joined = await joining.reply
            except (Unauthenticated, PermissionDenied):
                await self._store.try_read_barrier()
                if self._store.engine.access.required:
                    raise
                joining = self._store.write_tracked(claim, None)  # as in `replica.gateways.authenticated_write`
                joined = await joining.reply
            if not joined.succeeded and (adopted := joined.results[0].item).value != value:
                await self._store.write(kv.Put(key, value, lease, adopted.mod_revision), grant)
            position = Queued(lease, _create_revision(joined), bool(own_lease))
            grant = self._store.authorizer.outlive_login(grant)
            if waits:
                return await self._wait(name, position, grant)
        except InterruptedAt:
            raise
        except (Exception, asyncio.CancelledError):
            self._spawn(self._leave_once_joined(name, lease, joining, owns_lease=bool(own_lease)))
            raise
        raise InterruptedAt(JOINED, position, grant)

    def continuation(self, respond: Callable[[Any, QueueEntry], Message]) -> Continuation:
        """Return the rest of a method whose request has a ``name`` and a ``lease``."""

        async def resume(request: Any, position: Queued, grant: Grant | None) -> Message:
            await self._store.authorize_read(grant, [range_of(request.name)])
            if position.created > self._store.history.revision:
                raise invalid_position()
            return respond(request, await self._wait(request.name, position, grant))

        def abandon(request: Any, position: Queued, delay_s: float) -> None:
            self._spawn(self._leave(request.name, position, delay_s))

        async def begin(request: Any, grant: Grant | None) -> None:
            await self.acquire(request.name, request.lease, getattr(request, "value", b""), grant, waits=False)

        return Continuation(Queued, resume, abandon, begin)

    def _spawn(self, leave: Coroutine[Any, Any, None]) -> None:
        leaving = asyncio.create_task(leave)
        self._leaving.add(leaving)
        leaving.add_done_callback(self._leaving.discard)
        leaving.add_done_callback(retrieve_exception)

    async def close(self) -> None:
        """Let the calls that have been cancelled leave their queues."""
        await asyncio.sleep(0)  # their tasks may not have seen the cancellation yet
        if self._leaving:
            _, unfinished = await asyncio.wait(self._leaving, timeout=CLOSE_TIMEOUT_S)
            for task in unfinished:
                task.cancel()

    async def _wait(self, name: bytes, position: Queued, grant: Grant | None) -> QueueEntry:
        entry = QueueEntry(_key_of(name, position.lease), position.created, position.lease)
        try:
            await self._wait_until_first(name, entry, grant)
        except Interrupted as error:
            raise InterruptedAt(error.reason, position, grant) from None
        return entry

    async def _wait_until_first(self, name: bytes, entry: QueueEntry, grant: Grant | None) -> None:
        await self._store.wait_applied(entry.created)
        waiters = self._waiters.get(name)
        if waiters is None or waiters.ended:
            waiters = self._waiters[name] = QueueWaiters(self._store, name)
        try:
            await waiters.wait(entry.key, entry.created)
        finally:
            if waiters.ended and self._waiters.get(name) is waiters:
                del self._waiters[name]
        await self._store.authorize_read(grant, [range_of(name), kv.Delete(entry.key)])
        # A key that was deleted and created again is another entry, at the end of the queue.
        current = self._store.history.latest(entry.key)
        if current is None or current.create_revision != entry.created:
            raise errors.LEASE_NOT_FOUND.error()

    async def _leave_once_joined(self, name: bytes, lease: int, joining: TrackedWrite, *, owns_lease: bool) -> None:
        """Undo a call's join, once its outcome is known."""
        joined = await asyncio.shield(joining.outcome)
        created = _create_revision(joined) if isinstance(joined, kv.Transacted) else 0
        await self._leave(name, Queued(lease, created, owns_lease), 0.0)

    async def _leave(self, name: bytes, position: Queued, delay_s: float) -> None:
        if delay_s:
            await asyncio.sleep(delay_s)
        if position.owns_lease:
            await self._write_once(kv.RevokeLease(position.lease))
        elif position.created and self._store.engine.features.level >= LEVEL_8:
            await self._write_once(kv.ReleaseClaim(_key_of(name, position.lease), position.created))

    async def _write_once(self, operation: kv.AnyOperation) -> None:
        """Send a write through any outage, but again only if it certainly had no effect."""
        while True:
            with suppress(Unavailable, Overloaded):
                write = self._store.write_tracked(operation, SYSTEM_GRANT)
                write.reply.cancel()
                if not isinstance(await asyncio.shield(write.outcome), Unavailable | Overloaded | StorageFull):
                    return
            await asyncio.sleep(RETRY_S)


def _key_of(name: bytes, lease: int) -> bytes:
    return b"%s/%x" % (name, lease)


def _create_revision(joined: Any) -> int:
    """Return the create revision of the key that a join has created or adopted."""
    return int(joined.revision if joined.succeeded else joined.results[0].item.create_revision)
