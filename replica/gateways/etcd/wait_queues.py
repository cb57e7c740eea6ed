"""FIFO wait queues for locks and elections: leased keys under one name, ordered by create revision.

The keys have the format that etcd's client library uses (the name, a slash, and the lease id in hexadecimal), so the
gateway's waiters and that library's can share a queue.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import NamedTuple

from replica.gateways.store import Store
from replica.kv import operations as kv
from replica.kv.operations import KeyValue, prefix_end
from replica.node.availability import Condition
from replica.node.clients.access import SYSTEM_GRANT, Grant
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .headers import Headers
from .lease import grant_random_id
from .services import SerializedMessage, retrieve_exception
from .watch import WatchService

SESSION_TTL_MS = 60_000
"""TTL of the lease that is granted for a caller without one."""


class QueueEntry(NamedTuple):
    """A waiter's key in a queue."""

    key: bytes
    created: int
    """The key's create revision, in Synod's numbering."""
    lease: int


def range_of(name: bytes) -> kv.Range:
    """Return a read of all of a queue's keys."""
    return kv.Range(name + b"/", prefix_end(name + b"/"))


class WaitQueues:
    """The wait queues of a store, by name."""

    def __init__(self, store: Store, headers: Headers) -> None:
        self._store = store
        self._watches = WatchService(store, headers)

    async def join(self, name: bytes, lease: int, value: bytes, grant: Grant | None) -> QueueEntry:
        """Join a queue. Each lease has at most one entry. Raises `RpcError` or `SynodError`."""
        if lease < 0:
            raise errors.LEASE_NOT_FOUND.error()
        await self._store.authorizer.precheck(grant, [range_of(name)])
        if not lease:
            lease = (await grant_random_id(self._store, SESSION_TTL_MS, grant)).lease
        key = b"%s/%x" % (name, lease)
        operation = kv.Transaction((kv.Compare(key, "exists", "=", 0),), (kv.Put(key, value, lease),), (kv.Get(key),))
        done: kv.Transacted = await self._store.write(operation, grant)
        if done.succeeded:
            return QueueEntry(key, done.revision, lease)
        (before,) = done.results
        assert isinstance(before, kv.Got)
        assert before.item is not None
        if before.item.value != value:
            await self._store.write(kv.Put(key, value, lease, before.item.mod_revision), grant)
        return QueueEntry(key, before.item.create_revision, lease)

    async def wait(self, name: bytes, entry: QueueEntry, grant: Grant | None) -> None:
        """Wait until ``entry`` is first. On failure or cancellation, leave the queue. Raises `SynodError`."""
        try:
            grant = self._store.authorizer.outlive_login(grant)
            while True:
                await self._store.authorize_read(grant, [range_of(name), kv.Delete(entry.key)])
                revision, last = self._store.history.revision, None
                async for each in self._scan(name):
                    if (0 if last is None else last.create_revision) < each.create_revision < entry.created:
                        last = each
                if last is None:
                    break
                await self._wait_deleted(last.key, revision)
        except BaseException:
            self._leave(entry)
            raise
        if self._store.history.latest(entry.key) is None:
            raise errors.LEASE_NOT_FOUND.error()  # the lease expired while waiting

    async def first(self, name: bytes) -> KeyValue | None:
        """Return the head of the queue, or None if it is empty."""
        first = None
        async for each in self._scan(name):
            if first is None or each.create_revision < first.create_revision:
                first = each
        return first

    async def _scan(self, name: bytes) -> AsyncIterator[KeyValue]:
        prefix = name + b"/"
        async for items in self._store.interval(prefix, prefix_end(prefix), self._store.history.revision):
            for each in items:
                yield each

    def _leave(self, entry: QueueEntry) -> None:
        """Delete the entry in the background. If that fails, it expires with its lease."""
        if Condition.STOPPING in self._store.engine.availability:
            return  # the client repeats its call at another replica, where the entry keeps its place
        self._store.write(kv.Delete(entry.key), SYSTEM_GRANT).add_done_callback(retrieve_exception)

    async def _wait_deleted(self, key: bytes, after: int) -> None:
        """Wait until the key is deleted at a revision above ``after``."""
        async for _ in self.changes(key, b"", after, puts=False):
            return

    async def changes(self, first: bytes, last: bytes, after: int, *, puts: bool = True) -> AsyncIterator[int]:
        """Yield the revisions above ``after`` at which keys of an interval change."""

        async def requests() -> AsyncIterator[pb.WatchRequest]:
            create = pb.WatchCreateRequest(key=first, range_end=last, start_revision=after + 2)
            if not puts:
                create.filters.append(pb.WatchCreateRequest.NOPUT)
            yield pb.WatchRequest(create_request=create)

        watch = self._watches.watch(requests(), SYSTEM_GRANT)
        try:
            async for message in watch:
                response = (
                    pb.WatchResponse.FromString(message.data) if isinstance(message, SerializedMessage) else message
                )
                if response.canceled:
                    yield self._store.history.revision  # a change may have been missed
                    return
                if response.events:
                    yield response.header.revision - 1
        finally:
            await watch.aclose()  # type: ignore[attr-defined]  # it is a generator
