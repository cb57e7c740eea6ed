"""What locks and elections have in common: keys under one name, each with a lease, which take turns as they were made.

The keys are those that etcd's own clients make (the name, a slash, the lease in hexadecimal), so both may stand in one
queue.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import NamedTuple

from replica.gateways.store import Store
from replica.kv import operations as kv
from replica.kv.operations import KeyValue, prefix_end
from replica.node.clients.access import Grant
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .access import check_permissions
from .headers import Headers
from .lease import grant_random_id
from .services import SerializedMessage
from .watch import WatchService

__all__ = ["QueueEntry", "WaitQueues"]

SESSION_TTL_MS = 60_000
"""How long the lease lives that is made for who brings none."""


class QueueEntry(NamedTuple):
    """Where somebody stands."""

    key: bytes
    created: int
    """At which revision of the store."""
    lease: int


class WaitQueues:
    """All queues of a store."""

    def __init__(self, store: Store, headers: Headers) -> None:
        self._store = store
        self._watches = WatchService(store, headers)

    async def join(self, name: bytes, lease: int, value: bytes, grant: Grant | None) -> QueueEntry:
        """Stand in the queue of that name, once a lease. Raises `RpcError` or `SynodError`."""
        if lease < 0:
            raise errors.LEASE_NOT_FOUND.error()
        if not lease:
            check_permissions(grant, [kv.GrantLease(SESSION_TTL_MS)])
            lease = (await grant_random_id(self._store, SESSION_TTL_MS)).lease
        key = b"%s/%x" % (name, lease)
        operation = kv.Transaction((kv.Compare(key, "exists", "=", 0),), (kv.Put(key, value, lease),), (kv.Get(key),))
        check_permissions(grant, [operation])
        done: kv.Transacted = await self._store.write(operation)
        if done.succeeded:
            return QueueEntry(key, done.revision, lease)
        (before,) = done.results
        assert isinstance(before, kv.Got)
        assert before.item is not None
        if before.item.value != value:
            await self._store.write(kv.Put(key, value, lease, before.item.mod_revision))
        return QueueEntry(key, before.item.create_revision, lease)

    async def wait(self, name: bytes, place: QueueEntry) -> None:
        """Return when nobody stands before ``place``. Who gives up leaves the queue. Raises `SynodError`."""
        try:
            while True:
                await self._store.read_barrier()
                revision, last = self._store.history.revision, None
                async for each in self._standing(name):
                    if (0 if last is None else last.create_revision) < each.create_revision < place.created:
                        last = each
                if last is None:
                    break
                await self._gone(last.key, revision)
        except BaseException:
            self.leave_soon(place)
            raise
        if self._store.history.latest(place.key) is None:
            raise errors.LEASE_NOT_FOUND.error()  # it has run out meanwhile

    async def first(self, name: bytes) -> KeyValue | None:
        """Whose turn it is."""
        first = None
        async for each in self._standing(name):
            if first is None or each.create_revision < first.create_revision:
                first = each
        return first

    async def _standing(self, name: bytes) -> AsyncIterator[KeyValue]:
        prefix = name + b"/"
        async for piece in self._store.interval(prefix, prefix_end(prefix), self._store.history.revision):
            for each in piece:
                yield each

    def leave_soon(self, place: QueueEntry) -> None:
        """Leave the queue; nobody waits for it, and the lease would see to it at last."""
        leaving = self._store.write(kv.Delete(place.key))
        leaving.add_done_callback(lambda done: done.cancelled() or done.exception())

    async def _gone(self, key: bytes, after: int) -> None:
        """Return when a key was deleted after a revision."""
        async for _ in self.changes(key, b"", after, puts=False):
            return

    async def changes(self, first: bytes, last: bytes, after: int, *, puts: bool = True) -> AsyncIterator[int]:
        """The revisions at which keys of an interval change after ``after``."""

        async def asked() -> AsyncIterator[pb.WatchRequest]:
            create = pb.WatchCreateRequest(key=first, range_end=last, start_revision=after + 2)
            if not puts:
                create.filters.append(pb.WatchCreateRequest.NOPUT)
            yield pb.WatchRequest(create_request=create)

        watch = self._watches.watch(asked(), None)
        try:
            async for message in watch:
                response = (
                    pb.WatchResponse.FromString(message.data) if isinstance(message, SerializedMessage) else message
                )
                if response.canceled:
                    yield self._store.history.revision  # what was missed may have been a change
                    return
                if response.events:
                    yield response.header.revision - 1
        finally:
            await watch.aclose()  # type: ignore[attr-defined]  # it is a generator
