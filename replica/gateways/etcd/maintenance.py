"""etcd's `Maintenance` service: status, defragmentation, checksums, snapshots and leader transfer."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any, Final, NoReturn

from replica.consensus.frontiers import reach
from replica.consensus.interface import Yield
from replica.gateways.store import Store
from replica.kv.export import checksum_at
from replica.kv.operations import Range
from replica.node.availability import Condition
from replica.node.clients.access import Grant
from replica.node.telemetry.health_state import Check
from replica.rpc import RpcError, Status
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .headers import Headers
from .ranges import resolve_revision, to_etcd_revision
from .services import Method, always
from .snapshots import stream_snapshot

SERVICE: Final = "etcdserverpb.Maintenance"

VERSION: Final = "3.5.24"
"""The etcd release that the gateway reports. Clients decide by it: kubeadm 1.34 refuses an earlier one, and Kubernetes
requests watch progress only from 3.5.13 on. Synod's own version is in ``synod status``."""

CLUSTER_VERSION: Final = "3.5.0"

YIELD_TIMEOUT_S: Final = 5.0

_ALL_KEYS: Final = (Range(b"", b""),)


class MaintenanceService:
    """The `Maintenance` service, except for alarms (`replica.gateways.etcd.alarms`)."""

    def __init__(self, store: Store, headers: Headers, nominal_leader: Callable[[], int]) -> None:
        self._nominal_leader = nominal_leader
        self._store = store
        self._headers = headers

    async def status(self, _request: pb.StatusRequest, _grant: Grant | None) -> pb.StatusResponse:
        """Return this replica's status."""
        return self._describe(self._nominal_leader() if self._store.engine.running else 0)

    def _localize_status(self, _request: pb.StatusRequest, upstream: pb.StatusResponse) -> pb.StatusResponse:
        """Return this replica's status to a caller that another member has authenticated, with that one's leader."""
        return self._describe(upstream.leader)

    def _describe(self, leader: int) -> pb.StatusResponse:
        engine = self._store.engine
        problem = (
            engine.availability.reason
            or engine.health.why_not_ready(ignoring=[Check.SERVING])
            or engine.availability.message(Condition.ISOLATED)
            or engine.availability.nearly_full()
        )
        return pb.StatusResponse(
            header=self._headers.now(),
            version=VERSION,
            dbSize=self._store.storage.state_file_bytes(),
            dbSizeInUse=self._store.storage.state_bytes(),
            leader=leader,
            raftIndex=reach(engine.driver.status().decided) if engine.started else 0,
            raftTerm=self._headers.term,
            raftAppliedIndex=engine.state.progress,
            errors=[problem] if problem else [],
        )

    async def defragment(self, _request: pb.DefragmentRequest, grant: Grant | None) -> pb.DefragmentResponse:
        """Give this replica's free space back to the file system, as ``synod defrag`` does."""
        await self._store.authorizer.require_admin(grant, "defragmenting")
        await self._store.try_read_barrier()  # include a compaction that another replica has acknowledged
        await asyncio.shield(self._store.defragment())
        return pb.DefragmentResponse(header=self._headers.now())

    async def hash(self, _request: pb.HashRequest, grant: Grant | None) -> pb.HashResponse:
        """Return a checksum of all keys. It is equal on replicas at the same revision."""
        await self._store.authorizer.precheck(grant, _ALL_KEYS)
        revision = self._store.history.revision
        return pb.HashResponse(header=self._headers.at(revision), hash=await self._checksum(revision))

    async def hash_kv(self, request: pb.HashKVRequest, grant: Grant | None) -> pb.HashKVResponse:
        """Return the checksum of all keys at a given revision."""
        await self._store.authorizer.precheck(grant, _ALL_KEYS)
        history = self._store.history
        revision = resolve_revision(history, request.revision)
        checksum = await self._checksum(revision)
        return pb.HashKVResponse(
            header=self._headers.now(), hash=checksum, compact_revision=to_etcd_revision(history.compacted) or -1
        )

    async def _checksum(self, revision: int) -> int:
        return await self._store.scan(self._store.history, revision, partial(checksum_at, revision=revision))

    async def snapshot(self, _request: pb.SnapshotRequest, grant: Grant | None) -> AsyncIterator[pb.SnapshotResponse]:
        """Stream all keys and leases as an etcd database, followed by its SHA-256."""
        await self._store.authorize_read(grant, _ALL_KEYS)
        self._store.authorizer.check_admin(grant, "a snapshot")
        header = self._headers.now()
        async for remaining, chunk in stream_snapshot(self._store):
            yield pb.SnapshotResponse(header=header, remaining_bytes=remaining, blob=chunk)

    async def move_leader(self, request: pb.MoveLeaderRequest, grant: Grant | None) -> pb.MoveLeaderResponse:
        """Transfer leadership to another replica. Must be called on the leader."""
        await self._store.authorizer.require_admin(grant, "moving the leader")
        engine = self._store.engine
        if engine.driver.status().leader is None and engine.driver.capabilities.routing != "leader":
            protocol = engine.driver.configuration.protocol
            raise RpcError(Status.FAILED_PRECONDITION, f"synod: protocol {protocol!r} has no leader to move")
        if engine.driver.status().leader != engine.config.replica:
            raise errors.NOT_LEADER.error()
        if engine.driver.configuration.member(request.targetID) is None:
            raise errors.BAD_LEADER_TRANSFEREE.error()
        if request.targetID != engine.config.replica:
            engine.loop.post(Yield(request.targetID))
            try:
                async with asyncio.timeout(YIELD_TIMEOUT_S):
                    await engine.loop.until(lambda: engine.driver.status().leader == request.targetID)
            except TimeoutError:
                raise errors.TIMED_OUT.error() from None
        return pb.MoveLeaderResponse(header=self._headers.now())

    async def downgrade(self, _request: Any, _grant: Grant | None) -> NoReturn:
        """Reject the request, which concerns etcd's own versions."""
        raise RpcError(Status.UNIMPLEMENTED, "synod: downgrading the etcd version is not supported")

    def methods(self) -> list[Method]:
        """Return the service's methods."""
        aliases = ("/maintenance/hash",)  # without a revision, HashKV returns the same checksum as Hash
        local = partial(Method, local=True)
        audited = partial(Method, is_administrative=always)
        action = partial(audited, local=True)
        return [
            Method(
                SERVICE,
                "Status",
                pb.StatusRequest,
                self.status,
                "/maintenance/status",
                diagnostic=True,
                localize=self._localize_status,
            ),
            action(SERVICE, "Defragment", pb.DefragmentRequest, self.defragment, "/maintenance/defragment"),
            action(SERVICE, "MoveLeader", pb.MoveLeaderRequest, self.move_leader, "/maintenance/transfer-leadership"),
            Method(SERVICE, "Downgrade", pb.DowngradeRequest, self.downgrade, "/maintenance/downgrade"),
            local(SERVICE, "HashKV", pb.HashKVRequest, self.hash_kv, "/maintenance/hashkv", json_aliases=aliases),
            local(SERVICE, "Hash", pb.HashRequest, self.hash),
            audited(SERVICE, "Snapshot", pb.SnapshotRequest, self.snapshot, "/maintenance/snapshot", streams=True),
        ]
