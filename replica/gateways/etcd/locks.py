"""etcd's `Lock` service: the replica waits for a lock on the client's behalf."""

from __future__ import annotations

import asyncio
from typing import Final

from replica.gateways.store import Store
from replica.kv import operations as kv
from replica.node.clients.access import Grant
from replica.wire.etcd import lock_pb2 as pb

from .headers import Headers
from .services import Method
from .wait_queues import QueueEntry, WaitQueues

SERVICE: Final = "v3lockpb.Lock"


class LockService:
    """The `Lock` service. A lock is held through a key, until it is released or the key's lease expires."""

    def __init__(self, store: Store, headers: Headers, queues: WaitQueues) -> None:
        self._store = store
        self._headers = headers
        self._queues = queues

    async def lock(self, request: pb.LockRequest, grant: Grant | None) -> pb.LockResponse:
        """Wait until the lock is acquired."""
        return self._to_response(request, await self._queues.acquire(request.name, request.lease, b"", grant))

    def _to_response(self, _request: pb.LockRequest, entry: QueueEntry) -> pb.LockResponse:
        return pb.LockResponse(header=self._headers.now(), key=entry.key)

    async def unlock(self, request: pb.UnlockRequest, grant: Grant | None) -> pb.UnlockResponse:
        """Release the lock.

        The deletion may land after the client has given up, unlocked elsewhere and locked again with the same key. So
        it spares a key that was created after the revision which this replica had when it sent the deletion.
        """
        if grant is not None and not grant.rights.readable.contains(request.key):
            done = await self._store.write(kv.Delete(request.key), grant)  # this caller can neither compare nor lock
        elif not (done := await self._delete_known(request.key, grant)).succeeded:
            await self._store.wait_applied(done.revision)  # the replica was behind, and the caller still waits
            done = await self._delete_known(request.key, grant)
        return pb.UnlockResponse(header=self._headers.at(done.revision))

    def _delete_known(self, key: bytes, grant: Grant | None) -> asyncio.Future[kv.Transacted]:
        is_known = kv.Compare(key, "create", "<", self._store.history.revision + 1)
        return self._store.write(kv.Transaction((is_known,), (kv.Delete(key),)), grant)

    def methods(self) -> list[Method]:
        """Return the service's methods."""
        wait = self._queues.continuation(self._to_response)
        return [
            Method(SERVICE, "Lock", pb.LockRequest, self.lock, "/lock/lock", writes=True, continuation=wait),
            Method(SERVICE, "Unlock", pb.UnlockRequest, self.unlock, "/lock/unlock", writes=True),
        ]
