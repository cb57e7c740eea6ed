"""etcd's `Lease` service: grant, revoke, keep-alive, time to live and listing."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncGenerator, AsyncIterator
from functools import partial
from math import inf
from typing import Any, Final

from replica.client.errors import LeaseExists, LeaseUnknown
from replica.gateways.store import Store
from replica.kv import operations as kv
from replica.kv.operations import LEASE_TTL_MS_MAX, REVISION_MAX
from replica.node.clients.access import Grant
from replica.rpc import RpcError, Status
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .alarms import Alarms
from .forwarding.relays import KeepAliveRelay
from .headers import Headers
from .renewals import Renewal
from .services import Method, retrieve_exception

SERVICE: Final = "etcdserverpb.Lease"

TTL_MIN_S: Final = 2
"""Shorter TTLs are raised to this, as with etcd's defaults: a lease must outlast a leader change."""

TTL_MAX_S: Final = 9_000_000_000
"""Longer TTLs are rejected, as in etcd. TTLs above Synod's own limit are capped to that."""

RENEWALS_MAX: Final = 256
"""Renewals in flight per stream."""

LINGER_S: Final = 0.1
"""How long a periodic renewal waits to share a consensus round with those of other streams.

This nearly halves the CPU time of a cluster in which 667 clients keep 5,000 leases alive.
"""

LINGER_STREAMS_MIN: Final = 32
"""With fewer keep-alive streams, hardly any renewals would share a round."""

PERIOD_MIN_S: Final = 0.25
"""A renewal is periodic if its stream was idle for this long. A stream's first one is not: its caller may wait."""


class LeaseService:
    """The `Lease` service."""

    def __init__(self, store: Store, headers: Headers, alarms: Alarms) -> None:
        self._alarms = alarms
        self._store = store
        self._headers = headers
        self._streams = 0
        self._batch_due: asyncio.Event | None = None

    async def grant(self, request: pb.LeaseGrantRequest, grant: Grant | None) -> pb.LeaseGrantResponse:
        """Grant a lease."""
        if request.TTL > TTL_MAX_S:
            raise errors.LEASE_TTL_TOO_LARGE.error()
        if request.ID < 0:
            raise RpcError(Status.INVALID_ARGUMENT, "synod: a lease id must not be negative; nothing was changed")
        ttl_ms = min(max(request.TTL, TTL_MIN_S) * 1000, LEASE_TTL_MS_MAX)
        self._alarms.check_space()
        if request.ID:
            granted: kv.LeaseGranted = await self._store.write(kv.GrantLease(ttl_ms, request.ID), grant)
        else:
            granted = await grant_random_id(self._store, ttl_ms, grant)
        return pb.LeaseGrantResponse(
            header=self._headers.at(granted.revision), ID=granted.lease, TTL=granted.ttl_ms // 1000
        )

    async def revoke(self, request: pb.LeaseRevokeRequest, grant: Grant | None) -> pb.LeaseRevokeResponse:
        """Revoke a lease and delete its keys."""
        if request.ID < 0:
            raise errors.LEASE_NOT_FOUND.error()
        if grant is not None and not self._store.engine.access.replicated:
            await self._store.read_barrier()  # this replica checks the lease's keys
        revoked = await self._store.write(kv.RevokeLease(request.ID), grant)
        return pb.LeaseRevokeResponse(header=self._headers.at(revoked.revision))

    async def keep_alive(
        self, renewals: AsyncGenerator[Renewal], grant: Grant | None
    ) -> AsyncIterator[pb.LeaseKeepAliveResponse]:
        """Answer each request, in order, with the result of its renewal."""
        await self._store.authorizer.precheck(grant, [kv.KeepAlive(0)])
        in_flight: asyncio.Queue[Renewal | None] = asyncio.Queue()
        capacity = asyncio.Semaphore(RENEWALS_MAX)

        async def submit_renewals() -> None:
            clock, submitted_at = asyncio.get_running_loop().time, inf
            try:
                async for renewal in renewals:
                    if self._streams >= LINGER_STREAMS_MIN and clock() - submitted_at >= PERIOD_MIN_S:
                        await self._linger()
                    await capacity.acquire()
                    if renewal.result is None:
                        self._propose(renewal, grant)
                    in_flight.put_nowait(renewal)
                    submitted_at = clock()
            finally:
                in_flight.put_nowait(None)
                await renewals.aclose()

        submitter = asyncio.create_task(submit_renewals())
        submitter.add_done_callback(retrieve_exception)
        self._streams += 1
        try:
            while (renewal := await in_flight.get()) is not None:
                capacity.release()
                yield await self._respond(renewal, grant)
            await submitter  # raises an error of the request stream
        finally:
            self._streams -= 1
            submitter.cancel()
            await asyncio.wait([submitter])

    def _propose(self, renewal: Renewal, grant: Grant | None) -> None:
        renewal.proposed_at = asyncio.get_running_loop().time()
        renewal.result = self._store.write(kv.KeepAlive(max(0, renewal.lease)), self._store.authorizer.refresh(grant))
        renewal.result.add_done_callback(retrieve_exception)

    async def _respond(self, renewal: Renewal, grant: Grant | None) -> pb.LeaseKeepAliveResponse:
        """Return the response to one request. Its client counts the TTL from now, so the time since is deducted.

        A TTL of 0 would say that the lease has ended. So a renewal that is used up is repeated.
        """
        while True:
            assert renewal.result is not None
            try:
                result = await renewal.result
            except LeaseUnknown:
                return pb.LeaseKeepAliveResponse(header=self._headers.now(), ID=renewal.lease, TTL=0)
            waited_s = int(asyncio.get_running_loop().time() - renewal.proposed_at)
            if (left_s := result.ttl_ms // 1000 - waited_s) > 0 or not waited_s:
                return pb.LeaseKeepAliveResponse(header=self._headers.at(result.revision), ID=renewal.lease, TTL=left_s)
            self._propose(renewal, grant)

    async def _linger(self) -> None:
        """Wait for the next batch of renewals."""
        if self._batch_due is None or self._batch_due.is_set():
            self._batch_due = asyncio.Event()
            asyncio.get_running_loop().call_later(LINGER_S, self._batch_due.set)
        await self._batch_due.wait()

    async def time_to_live(self, request: pb.LeaseTimeToLiveRequest, grant: Grant | None) -> pb.LeaseTimeToLiveResponse:
        """Return a lease's remaining TTL, and optionally its keys."""
        described = self._store.submit_read(kv.DescribeLease(max(0, request.ID), request.keys))
        described.add_done_callback(retrieve_exception)
        await self._store.authorize_read(grant)
        self._store.count_read()
        try:
            async with self._store.interruptions.scope():
                found = await described
        except LeaseUnknown:
            return pb.LeaseTimeToLiveResponse(header=self._headers.now(), ID=request.ID, TTL=-1)
        self._store.authorizer.check(grant, map(kv.Get, found.names))
        remaining_ms = found.ttl_ms if found.remaining_ms is None else found.remaining_ms
        return pb.LeaseTimeToLiveResponse(
            header=self._headers.at(found.revision),
            ID=request.ID,
            TTL=remaining_ms // 1000,
            grantedTTL=found.ttl_ms // 1000,
            keys=found.names,
        )

    async def list_leases(self, _request: pb.LeaseLeasesRequest, grant: Grant | None) -> pb.LeaseLeasesResponse:
        """List all leases."""
        await self._store.authorize_read(grant, [kv.ListLeases()])
        self._store.count_read()
        response = pb.LeaseLeasesResponse()
        after = 0
        while True:
            listed = await self._store.read(kv.ListLeases(after))
            response.leases.extend(pb.LeaseStatus(ID=each.lease) for each in listed.leases)
            if not listed.more:
                response.header.CopyFrom(self._headers.at(listed.revision))
                return response
            after = listed.leases[-1].lease

    def methods(self) -> list[Method]:
        """Return the service's methods."""

        def under_kv_too(name: str, request: Any, handler: Any, path: str, *, writes: bool = False) -> Method:
            return Method(SERVICE, name, request, handler, path, json_aliases=(f"/kv{path}",), writes=writes)

        bidirectional = partial(Method, streams=True, takes_stream=True, writes=True, relay=KeepAliveRelay)
        return [
            Method(SERVICE, "LeaseGrant", pb.LeaseGrantRequest, self.grant, "/lease/grant", writes=True),
            under_kv_too("LeaseRevoke", pb.LeaseRevokeRequest, self.revoke, "/lease/revoke", writes=True),
            bidirectional(SERVICE, "LeaseKeepAlive", pb.LeaseKeepAliveRequest, self.keep_alive, "/lease/keepalive"),
            under_kv_too("LeaseTimeToLive", pb.LeaseTimeToLiveRequest, self.time_to_live, "/lease/timetolive"),
            under_kv_too("LeaseLeases", pb.LeaseLeasesRequest, self.list_leases, "/lease/leases"),
        ]


async def grant_random_id(store: Store, ttl_ms: int, grant: Grant | None) -> kv.LeaseGranted:
    """Grant a lease with a random id, to avoid the small ids that clients choose themselves."""
    while True:
        try:
            granted: kv.LeaseGranted = await store.write(
                kv.GrantLease(ttl_ms, 1 + secrets.randbelow(REVISION_MAX)), grant
            )
        except LeaseExists:
            continue
        return granted
