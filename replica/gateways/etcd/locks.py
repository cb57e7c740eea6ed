"""etcd's service `Lock`: the replica waits for a lock on the client's behalf."""

from __future__ import annotations

from typing import Final

from replica.gateways.store import Store
from replica.kv import operations as kv
from replica.node.clients.access import Grant
from replica.wire.etcd import lock_pb2 as pb

from .access import check_permissions
from .headers import Headers
from .services import Method
from .wait_queues import WaitQueues

__all__ = ["LockService"]

SERVICE: Final = "v3lockpb.Lock"


class LockService:
    """Locks by name. Who holds one holds a key, for as long as its lease lives."""

    def __init__(self, store: Store, headers: Headers) -> None:
        self._store = store
        self._headers = headers
        self._queues = WaitQueues(store, headers)

    async def lock(self, request: pb.LockRequest, grant: Grant | None) -> pb.LockResponse:
        """Return when the lock is held."""
        place = await self._queues.join(request.name, request.lease, b"", grant)
        await self._queues.wait(request.name, place)
        return pb.LockResponse(header=self._headers.now(), key=place.key)

    async def unlock(self, request: pb.UnlockRequest, grant: Grant | None) -> pb.UnlockResponse:
        """Let somebody else have it."""
        operation = kv.Delete(request.key)
        check_permissions(grant, [operation])
        done = await self._store.write(operation)
        return pb.UnlockResponse(header=self._headers.at(done.revision))

    def methods(self) -> list[Method]:
        """The service."""
        methods = (("Lock", pb.LockRequest, self.lock), ("Unlock", pb.UnlockRequest, self.unlock))
        return [
            Method(
                service=SERVICE, name=name, request=request, answer=answer, writes=True, json=f"/lock/{name.lower()}"
            )
            for name, request, answer in methods
        ]
