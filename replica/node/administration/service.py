"""What operators ask of a replica: the service `Admin`, on the clients' listener."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any, Final, cast

import grpc
import grpc.aio
from prometheus_client import generate_latest

from replica import __version__
from replica.consensus.frontiers import reach
from replica.consensus.interface import (
    Yield,
)
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.objects import ObjectDigest, RegisterMachine
from replica.node.cluster.host import Linked
from replica.node.config import spell
from replica.node.errors import NodeFailure
from replica.node.maintenance.consistency_check import CheckFailed, ConsistencyChecker, digest_of
from replica.node.maintenance.housekeeping import Housekeeper
from replica.node.state import progress_of
from replica.storage.disk.files import occupied_bytes
from replica.transport import LinkFault
from replica.wire import typed as wire

from . import audit
from .draining import drain
from .reconfiguration import Changes, require_member

__all__ = ["AdminService"]

DIGEST_TIMEOUT_S: Final = 10.0
"""How long a digest waits for its frontier when the caller does not say."""

VERIFY_TIMEOUT_S: Final = 60.0
"""How long a comparison of the members may take when the caller does not say."""

YIELD_TIMEOUT_S: Final = 5.0

MEASURE_SAMPLES: Final = 10
MEASURE_TIMEOUT_S: Final = 10.0
"""Round trips that are measured when the caller does not say, and how long they may take."""


class AdminService(wire.AdminServicer):
    """Answers for one replica. Errors are gRPC statuses whose text says what happened and what to do."""

    def __init__(self, replica: Linked, comparison: ConsistencyChecker, housekeeping: Housekeeper) -> None:
        self._replica = replica
        self._comparison = comparison
        self._housekeeping = housekeeping
        self._changes = Changes(replica)
        audit.follow(self, replica)

    async def Status(self, request: wire.StatusRequest, context: Any) -> wire.StatusReply:  # noqa: N802
        """What the replica says of itself; never refused."""
        replica = self._replica
        storage = replica.storage
        reply = wire.StatusReply(
            cluster=storage.identity.cluster,
            replica=storage.identity.replica,
            disk=storage.identity.disk,
            incarnation=storage.incarnation,
            durability=replica.config.durability,
            sync_mode=replica.writer.mode,
            version=__version__,
            uptime_s=self._housekeeping.uptime_s,
            problem=replica.problem(),
        )
        reply.ready = not reply.problem
        reply.drained = replica.drained
        reply.feature_level, reply.supported_feature_level = replica.features.level, SUPPORTED_LEVEL
        if not replica.begun:
            return reply
        status = replica.coordinator.status()
        manifest = replica.coordinator.manifest
        leader, leader_address = replica.leader()
        reply.epoch = replica.coordinator.epoch
        reply.protocol = manifest.configuration.protocol
        reply.options.update({name: spell(value) for name, value in manifest.configuration.options.items()})
        reply.role = status.role
        reply.leader = leader
        reply.leader_address = leader_address
        reply.ballot = status.ballot
        reply.accepting = status.accepting
        # By object these count the positions of all objects together.
        reply.decided = reach(status.decided)
        reply.applied = progress_of(replica.machine)
        reply.revision = replica.machine.revision
        reply.compacted = replica.machine.compacted
        reply.log_first = status.log_first
        reply.log_bytes = storage.log.usage().used_bytes
        reply.state_bytes = storage.state.used_bytes
        reply.snapshot_frontier = reach(manifest.frontier) if manifest.snapshot else 0
        reply.sessions = len(replica.machine.sessions)
        peers = replica.transport.peers()
        for member in manifest.configuration.members:
            peer_address, client_address = replica.address_of(member)
            peer = peers.get(member.replica)
            reply.members.add(
                replica=member.replica,
                peer_address=peer_address,
                client_address=client_address,
                region=member.region,
                zone=member.zone,
                connected=member.replica == storage.identity.replica or (peer is not None and peer.connected),
                round_trip_ms=1000 * (peer.round_trip_s or 0.0) if peer is not None else 0.0,
                alarm=replica.recognition.alarm(member.replica) or self._comparison.alarm(member.replica),
                supported_feature_level=replica.features.supported_by(member.replica),
            )
        return reply

    async def Digest(self, request: wire.DigestRequest, context: Any) -> wire.DigestReply:  # noqa: N802
        """The digest of the state once it has reached the frontier asked for."""
        replica = self._replica
        await require_member(self._replica, context)
        if isinstance(replica.machine, RegisterMachine):
            await context.abort(
                grpc.StatusCode.UNIMPLEMENTED,
                "a replica's own registers may be old ones, so their digest would tell nothing: compare what "
                "linearizable reads of the keys answer",
            )
        timeout_s = request.timeout_s or DIGEST_TIMEOUT_S
        try:
            async with asyncio.timeout(timeout_s):
                await replica.loop.until(lambda: progress_of(replica.machine) >= request.at_least)
        except TimeoutError:
            await context.abort(
                grpc.StatusCode.DEADLINE_EXCEEDED,
                f"position {request.at_least} was not applied within {timeout_s} s: this replica stands at "
                f"{progress_of(replica.machine)}",
            )
        try:
            digest = await replica.transitions.readings.digest()
        except NodeFailure as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, f"no digest: {error}")
            raise
        if isinstance(digest, ObjectDigest):
            # Equal digests of equal length say more than equal numbers: `standing` is over every position applied.
            return wire.DigestReply(
                applied=digest.progress, digest=f"{digest.standing}-{digest.digest}", keys=digest.keys
            )
        return wire.DigestReply(
            applied=digest.applied, revision=digest.revision, digest=digest.digest, keys=digest.keys
        )

    async def Verify(self, request: wire.VerifyRequest, context: Any) -> wire.VerifyReply:  # noqa: N802
        """Have all members compare what they hold."""
        await require_member(self._replica, context)
        timeout_s = request.timeout_s or VERIFY_TIMEOUT_S
        comparison = self._comparison
        try:
            async with asyncio.timeout(timeout_s):
                finding, answers = await comparison.ask()
        except TimeoutError:
            await context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, f"the members took longer than {timeout_s:g} s")
            raise
        except CheckFailed as error:
            leader, address = self._replica.leader()
            whom = f"; ask the leader, replica {leader} at {address}" if leader else ""
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{error}{whom}")
            raise
        reply = wire.VerifyReply(
            differ=bool(finding.apart), finding=finding.where, compared=finding.compared, parts=finding.parts
        )
        for member, answer in answers.items():
            if isinstance(answer, str):
                reply.replicas.add(replica=member, problem=answer)
            else:
                reply.replicas.add(
                    replica=member,
                    position=answer.position,
                    revision=answer.revision,
                    keys=answer.keys,
                    digest=digest_of(answer),
                    problem=finding.of(member),
                )
        return reply

    async def TakeSnapshot(  # noqa: N802
        self, request: wire.TakeSnapshotRequest, context: Any
    ) -> wire.TakeSnapshotReply:
        """Take a snapshot now; the log is truncated behind it."""
        await require_member(self._replica, context)
        snapshots, folder = self._replica.transitions.snapshots, Path(self._replica.config.data)
        before = await asyncio.to_thread(occupied_bytes, folder) if request.defragment else 0
        try:
            report = await (snapshots.defragment() if request.defragment else snapshots.take())
        except NodeFailure as error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, str(error))
            raise
        return wire.TakeSnapshotReply(
            frontier=reach(report.frontier),
            bytes=report.bytes,
            log_first=self._replica.coordinator.status().log_first,
            freed_bytes=before - await asyncio.to_thread(occupied_bytes, folder) if request.defragment else 0,
        )

    async def ReplaceMember(  # noqa: N802
        self, request: wire.ReplaceMemberRequest, context: Any
    ) -> wire.ReplaceMemberReply:
        """Have the next configuration decided, in which one member stands for another. Where there is no leader, any
        member can be asked.

        Who comes is taught first, without a vote; when it is near, the change is proposed. Returns once that holds
        here, on the leader: the other members follow by themselves, and the new one has yet to be admitted. Keep the
        disk of the member that was removed until the new replica reports itself ready. `docs/how-to/members.md`
        is for operators.
        """
        await require_member(self._replica, context)
        return await self._changes.replace(request, context)

    async def Yield(self, request: wire.YieldRequest, context: Any) -> wire.YieldReply:  # noqa: N802
        """Give up leadership; returns once this replica does not lead."""
        replica = self._replica
        await require_member(self._replica, context)
        if request.successor and replica.coordinator.configuration.member(request.successor) is None:
            await context.abort(
                grpc.StatusCode.INVALID_ARGUMENT, f"successor: replica {request.successor} is not a member"
            )
        if replica.coordinator.status().leader != replica.config.replica:
            return wire.YieldReply()
        replica.loop.post(Yield(request.successor or None))
        try:
            async with asyncio.timeout(YIELD_TIMEOUT_S):
                await replica.loop.until(lambda: replica.coordinator.status().leader != replica.config.replica)
        except TimeoutError:
            await context.abort(
                grpc.StatusCode.DEADLINE_EXCEEDED, f"nobody else has taken over within {YIELD_TIMEOUT_S} s"
            )
        return wire.YieldReply()

    async def Drain(self, request: wire.DrainRequest, context: Any) -> wire.DrainReply:  # noqa: N802
        """Send clients away and lead no more; or, with ``undo``, take part as before."""
        return await drain(self._replica, self._housekeeping, request, context)

    async def InjectFaults(  # noqa: N802
        self, request: wire.InjectFaultsRequest, context: Any
    ) -> wire.InjectFaultsReply:
        """Faults of links and disk, for experiments."""
        replica = self._replica
        if not replica.config.enable_fault_injection:
            await context.abort(
                grpc.StatusCode.PERMISSION_DENIED,
                "this replica was started without enable_fault_injection; nothing was changed",
            )
        try:
            faults = {link.peer: _fault_of(link) for link in request.links}
            shapes = {link.peer: _fault_of(link) for link in request.shapes}
        except ValueError as error:
            await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
            raise
        if not 0 <= request.sync_delay_ms < 60_000:
            await context.abort(
                grpc.StatusCode.INVALID_ARGUMENT, f"sync_delay_ms: {request.sync_delay_ms} is not from 0 to 60000"
            )
        if request.reshape:
            replica.transport.set_shapes(shapes)
            if not (faults or request.heal or request.sync_delay_ms or request.disk_full):
                replica.log.info("links shaped", links=sorted(shapes))
                return wire.InjectFaultsReply()
        replica.transport.set_faults(faults, heal=request.heal)
        replica.writer.sync_delay_s = request.sync_delay_ms / 1000
        replica.storage.space.pretend_full = request.disk_full
        replica.log.warning(
            "faults injected",
            links=sorted(faults),
            heal=request.heal,
            sync_delay_ms=request.sync_delay_ms,
            disk_full=request.disk_full,
        )
        return wire.InjectFaultsReply()

    async def MeasureLinks(  # noqa: N802
        self, request: wire.MeasureLinksRequest, context: Any
    ) -> wire.MeasureLinksReply:
        """The round trips to all peers, measured now."""
        await require_member(self._replica, context)
        found = await self._replica.transport.measure_round_trips(
            request.samples or MEASURE_SAMPLES, request.timeout_s or MEASURE_TIMEOUT_S
        )
        return wire.MeasureLinksReply(
            links=[
                wire.LinkMeasurement(peer=peer, round_trip_ms=[1000 * sample for sample in samples])
                for peer, samples in found.items()
            ]
        )

    async def Metrics(self, request: wire.MetricsRequest, context: Any) -> wire.MetricsReply:  # noqa: N802
        """What a scrape would yield."""
        replica = self._replica
        self._housekeeping.refresh_gauges()
        return wire.MetricsReply(exposition=generate_latest(replica.metrics.registry).decode())


def _fault_of(link: wire.LinkFault) -> LinkFault:
    """Raises `ValueError`, which names the field."""
    return LinkFault(
        delay_s=link.delay_ms / 1000,
        jitter_s=link.jitter_ms / 1000,
        jitter_shape=cast("Any", link.jitter_shape or "uniform"),  # judged by the struct itself
        loss=link.loss,
        blocked=link.blocked,
        rate_bytes_s=link.rate_bytes_s,
    )
