"""The `Admin` gRPC service, which operators call on the client listener.

Each call that changes something writes an audit line at level ``info`` when it finishes, for example ``audit
action=ReplaceMember by="token ops" request={"remove": 2, …} outcome=done``.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import aclosing
from pathlib import Path
from typing import Any, Final, cast

from prometheus_client import generate_latest

from replica import __version__
from replica.consensus.frontiers import reach
from replica.consensus.interface import Yield
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.objects import ObjectDigest
from replica.kv.retention import Retention
from replica.node import weak_options
from replica.node.availability import Condition
from replica.node.clients.audit import describe_outcome
from replica.node.clients.callers import name_caller
from replica.node.clients.disk_digests import disk_digests
from replica.node.clients.single_sign_on import SingleSignOn
from replica.node.cluster.link_shapes import save_shapes
from replica.node.cluster.links import PeerLinks
from replica.node.cluster.upgrade import Upgrader
from replica.node.config import spell
from replica.node.config.shared import shared_settings
from replica.node.engine import Engine
from replica.node.errors import NodeFailure
from replica.node.maintenance.consistency_check import CheckFailed, ConsistencyChecker, summarize
from replica.node.maintenance.housekeeping import Housekeeper
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.node.persistence.snapshots import Snapshotter
from replica.rpc import RpcError, Status
from replica.storage.disk.files import occupied_bytes
from replica.storage.errors import StorageError
from replica.transport import LinkFault
from replica.wire import typed as wire

from .artifact_roots import ArtifactRoots
from .backups import BackupSender
from .draining import drain
from .guard import CALLER
from .member_preparer import MemberPreparer
from .protocol_switch import ProtocolSwitcher
from .reconfiguration import Reconfigurer, leader_hint
from .retention import RetentionManager
from .switch_preparation import SwitchParticipant

DIGEST_TIMEOUT_S: Final = 10.0
"""Default time that a digest waits for its position."""

VERIFY_TIMEOUT_S: Final = 60.0
"""Default time limit for a consistency check."""

YIELD_TIMEOUT_S: Final = 5.0

MEASURE_SAMPLES: Final = 10
MEASURE_TIMEOUT_S: Final = 10.0
"""Default number of round trips per peer, and default time limit for measuring them."""


def _audited(method: Callable[..., Coroutine[Any, Any, Any]]) -> Callable[..., Coroutine[Any, Any, Any]]:
    """Log every call of an `AdminService` method, with its caller and outcome."""

    @functools.wraps(method)
    async def call(self: AdminService, request: Any, context: Any) -> Any:
        outcome = "done"
        try:
            reply = await method(self, request, context)
        except BaseException as error:
            outcome = describe_outcome(error)
            raise
        finally:
            self._audit(method.__name__, request, outcome)
        return reply

    return call


class AdminService(wire.AdminServicer):
    """Serves one replica. Errors are gRPC statuses whose message says what happened and what to do."""

    def __init__(
        self,
        engine: Engine,
        disk: ReplicaStorage,
        snapshots: Snapshotter,
        links: PeerLinks,
        *,
        checker: ConsistencyChecker,
        housekeeper: Housekeeper,
        participant: SwitchParticipant,
        upgrader: Upgrader,
        single_sign_on: SingleSignOn,
    ) -> None:
        self._engine = engine
        self._disk = disk
        self._snapshots = snapshots
        self._links = links
        self._checker = checker
        self._housekeeper = housekeeper
        preparer = MemberPreparer(engine, links, participant)
        self._reconfigurer = Reconfigurer(engine, disk, links, preparer)
        self._retention = RetentionManager(engine, disk, snapshots)
        self._artifact_roots = ArtifactRoots(engine)
        self._switcher = ProtocolSwitcher(engine, disk, links, preparer, self._reconfigurer)
        self._upgrader = upgrader
        self._single_sign_on = single_sign_on
        self._backups = BackupSender(engine, disk, snapshots)

    def _audit(self, action: str, request: Any, outcome: str) -> None:
        names = dict(CALLER.get())
        self._engine.access.audit_log.record_call(names.pop("by"), action, request, outcome, **names)

    def _require_member(self, cluster: str = "") -> None:
        if not self._engine.started:
            raise RpcError(Status.UNAVAILABLE, self._engine.availability.reason)
        if cluster and cluster != (own := self._disk.storage.identity.cluster):
            raise RpcError(Status.UNAVAILABLE, f"this replica belongs to cluster {own!r}, the client to {cluster!r}")

    async def Status(self, request: wire.StatusRequest, context: Any) -> wire.StatusReply:  # noqa: N802
        """Return the replica's status. Works in every state."""
        engine = self._engine
        if request.HasField("await_successor"):
            return await self._await_successor(request.await_successor)
        storage = self._disk.storage
        self._housekeeper.monitor.check()
        reply = wire.StatusReply(
            cluster=storage.identity.cluster,
            replica=storage.identity.replica,
            disk=storage.identity.disk,
            incarnation=storage.incarnation,
            durability=engine.config.durability,
            sync_mode=self._disk.writer.mode,
            version=__version__,
            uptime_s=self._housekeeper.uptime_s,
            problem=engine.health.why_not_ready(),
        )
        reply.ready = not reply.problem
        for problem in engine.health.problems:
            reply.health.add(check=problem.check, message=problem.message, blocking=problem.blocking)
        for warning in self._links.weak_options:
            reply.health.add(check=weak_options.CHECK, message=warning)
        reply.drained = Condition.DRAINED in engine.availability
        reply.feature_level, reply.supported_feature_level = engine.features.level, SUPPORTED_LEVEL
        reply.advertised_feature_level, reply.held_feature_level = engine.features.own, engine.features.held
        if not engine.started:
            return reply
        status = engine.driver.status()
        manifest = engine.driver.manifest
        leader, leader_address = engine.leader()
        reply.epoch = engine.driver.epoch
        reply.protocol = manifest.configuration.protocol
        reply.options.update({name: spell(value) for name, value in manifest.configuration.options.items()})
        reply.read_modes.extend(engine.read_modes)
        reply.switched = bool(manifest.configuration.first_leaders)
        if engine.driver.voting:
            reply.disks.update(disk_digests(manifest.configuration, engine.known_disks()))
        reply.role = status.role
        reply.leader = leader
        reply.leader_address = leader_address
        reply.ballot = status.ballot
        reply.accepting = status.accepting
        # With per-key ordering, these are sums over all objects.
        reply.decided = reach(status.decided)
        reply.applied = engine.state.progress
        reply.revision = engine.state.machine.revision
        reply.compacted = engine.state.machine.compacted
        reply.restored_revision = engine.state.restored_revision
        reply.log_first = status.log_first
        reply.log_bytes = storage.log.usage().used_bytes
        reply.state_bytes = storage.state.used_bytes
        reply.snapshot_frontier = reach(manifest.frontier) if manifest.snapshot else 0
        reply.sessions = len(engine.state.machine.sessions)
        peers = self._links.transport.peers()
        for member in manifest.configuration.members:
            peer_address, client_address = engine.address_of(member)
            peer = peers.get(member.replica)
            reply.members.add(
                replica=member.replica,
                peer_address=peer_address,
                client_address=client_address,
                region=member.region,
                zone=member.zone,
                connected=member.replica == storage.identity.replica or (peer is not None and peer.connected),
                round_trip_ms=1000 * (peer.round_trip_s or 0.0) if peer is not None else 0.0,
                alarm=self._links.validator.alarm(member.replica) or self._checker.alarm(member.replica),
                supported_feature_level=engine.features.supported_by(member.replica),
                protocols=engine.protocols.of(member.replica),
            )
        await self._retention.report(reply, measure=request.measure_space)
        return engine.listeners.rewrite_status(reply)

    async def _await_successor(self, silent: wire.SilentReplica) -> wire.StatusReply:
        """Like `Engine.await_successor`, with the addresses of the caller's listener in the request and the reply."""
        engine = self._engine
        for member in engine.driver.configuration.members if engine.started else ():
            main = engine.address_of(member)[1]
            if engine.listeners.for_caller(member.replica, main) == silent.address:
                silent.address = main
                break
        return engine.listeners.rewrite_status(await engine.await_successor(silent))

    @_audited
    async def SetRetention(self, request: wire.SetRetentionRequest, context: Any) -> wire.SetRetentionReply:  # noqa: N802
        """Record the policy of automatic compaction."""
        self._require_member()
        await self._retention.set(Retention(request.keep_s, request.keep_revisions))
        return wire.SetRetentionReply()

    @_audited
    async def SetArtifactRoot(self, request: wire.SetArtifactRootRequest, context: Any) -> wire.SetArtifactRootReply:  # noqa: N802
        """Record where a metadata store keeps its files."""
        self._require_member(request.cluster)
        return await self._artifact_roots.set(request)

    async def GetArtifactRoot(self, request: wire.GetArtifactRootRequest, context: Any) -> wire.GetArtifactRootReply:  # noqa: N802
        """Return where a metadata store keeps its files."""
        self._require_member(request.cluster)
        return await self._artifact_roots.get(request)

    async def LoginOidc(self, request: wire.LoginOidcRequest, context: Any) -> wire.LoginOidcReply:  # noqa: N802
        """Exchange an ID token for a login."""
        self._require_member()
        await self._single_sign_on.login(request, name_caller(context.auth_context(), context.peer(), None))
        return wire.LoginOidcReply()

    async def Digest(self, request: wire.DigestRequest, context: Any) -> wire.DigestReply:  # noqa: N802
        """Return a digest of the state, once the requested position is applied."""
        engine = self._engine
        self._require_member()
        if not engine.state.has_snapshots:
            raise RpcError(
                Status.UNIMPLEMENTED,
                "a replica's own registers may be stale, so their digest is meaningless: compare linearizable reads "
                "of the keys instead",
            )
        timeout_s = request.timeout_s or DIGEST_TIMEOUT_S
        if not await engine.loop.until_timeout(lambda: engine.state.progress >= request.at_least, timeout_s):
            message = f"position {request.at_least} was not applied within {timeout_s} s"
            raise RpcError(Status.DEADLINE_EXCEEDED, f"{message}: this replica is at {engine.state.progress}")
        try:
            digest = await self._snapshots.digest()
        except NodeFailure as error:
            raise RpcError(Status.UNAVAILABLE, f"no digest: {error}") from None
        if isinstance(digest, ObjectDigest):
            # Equal counts may hide different positions, so include the hash of all applied positions.
            return wire.DigestReply(
                applied=digest.progress, digest=f"{digest.standing}-{digest.digest}", keys=digest.keys
            )
        return wire.DigestReply(
            applied=digest.applied, revision=digest.revision, digest=digest.digest, keys=digest.keys
        )

    @_audited
    async def Verify(self, request: wire.VerifyRequest, context: Any) -> wire.VerifyReply:  # noqa: N802
        """Run a consistency check of all members."""
        self._require_member()
        timeout_s = request.timeout_s or VERIFY_TIMEOUT_S

        try:
            async with asyncio.timeout(timeout_s):
                result, answers = await self._checker.check()
        except TimeoutError:
            raise RpcError(Status.DEADLINE_EXCEEDED, f"the members took longer than {timeout_s:g} s") from None
        except CheckFailed as error:
            raise RpcError(Status.FAILED_PRECONDITION, f"{error}{leader_hint(self._engine)}") from None
        reply = wire.VerifyReply(
            differ=bool(result.differing), finding=result.where, compared=result.compared, parts=result.parts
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
                    digest=summarize(answer),
                    problem=result.describe(member),
                )
        return reply

    @_audited
    async def TakeSnapshot(  # noqa: N802
        self, request: wire.TakeSnapshotRequest, context: Any
    ) -> wire.TakeSnapshotReply:
        """Take a snapshot and truncate the log; optionally defragment."""
        self._require_member()
        snapshots, directory = self._snapshots, Path(self._engine.config.data)
        before = await asyncio.to_thread(occupied_bytes, directory) if request.defragment else 0
        try:
            report = await (snapshots.defragment() if request.defragment else snapshots.take())
        except NodeFailure as error:
            raise RpcError(Status.FAILED_PRECONDITION, str(error)) from None
        return wire.TakeSnapshotReply(
            frontier=reach(report.frontier),
            bytes=report.bytes,
            log_first=self._engine.driver.status().log_first,
            freed_bytes=before - await asyncio.to_thread(occupied_bytes, directory) if request.defragment else 0,
        )

    async def Backup(self, request: wire.BackupRequest, context: Any) -> AsyncIterator[wire.BackupChunk]:  # noqa: N802
        """Stream this replica's data."""
        self._require_member()
        self._audit("Backup", request, "started")
        chunks = self._backups.stream(request.at_least, request.base_source, request.base_revision)
        async with aclosing(chunks):
            async for chunk in chunks:
                yield chunk

    @_audited
    async def RecordBackup(  # noqa: N802
        self, request: wire.RecordBackupRequest, context: Any
    ) -> wire.RecordBackupReply:
        """Note the time of the last backup."""
        await asyncio.to_thread(self._disk.storage.directory.record_backup)
        return wire.RecordBackupReply()

    @_audited
    async def RecordFindings(  # noqa: N802
        self, request: wire.RecordFindingsRequest, context: Any
    ) -> wire.RecordFindingsReply:
        """Replace the warnings about what the last complete backup at a location has found."""
        self._engine.health.record_findings(
            request.location,
            damaged_files=request.damaged_files,
            rehearsal_failed=request.rehearsal_failed,
            pin_mismatches=request.pin_mismatches,
        )
        return wire.RecordFindingsReply()

    async def Settings(self, request: wire.SettingsRequest, context: Any) -> wire.SettingsReply:  # noqa: N802
        """Return what a new member needs to know."""
        self._require_member()
        configuration = self._engine.driver.configuration
        used = (*configuration.replicas, *configuration.retired, *self._disk.storage.log.peer_disks)
        return wire.SettingsReply(settings=shared_settings(self._engine.config), unused_replica=max(used) + 1)

    @_audited
    async def ReplaceMember(  # noqa: N802
        self, request: wire.ReplaceMemberRequest, context: Any
    ) -> wire.ReplaceMemberReply:
        """Add, remove or replace a member. Call it on the leader or, without one, on any member.

        A new member first catches up as a learner, and the change is proposed when it has nearly finished. The call
        returns once the change is durable here. The other members follow by themselves, and the new one must still be
        admitted, so keep the removed member's disk until the new replica is ready.
        """
        self._require_member()
        return await self._reconfigurer.replace(request)

    @_audited
    async def SwitchProtocol(  # noqa: N802
        self, request: wire.SwitchProtocolRequest, context: Any
    ) -> wire.SwitchProtocolReply:
        """Switch to another protocol or other options. Call it on the leader or, without one, on any member.

        The call is idempotent, and returns once this replica accepts commands under the new protocol.
        """
        self._require_member()
        return await self._switcher.switch(request)

    @_audited
    async def Yield(self, request: wire.YieldRequest, context: Any) -> wire.YieldReply:  # noqa: N802
        """Transfer leadership, and return once this replica is not the leader."""
        engine = self._engine
        self._require_member()
        if request.successor and engine.driver.configuration.member(request.successor) is None:
            raise RpcError(Status.INVALID_ARGUMENT, f"successor: replica {request.successor} is not a member")
        if not engine.is_leader():
            return wire.YieldReply()
        engine.loop.post(Yield(request.successor or None))
        if not await engine.loop.until_timeout(lambda: not engine.is_leader(), YIELD_TIMEOUT_S):
            raise RpcError(Status.DEADLINE_EXCEEDED, f"no other replica became the leader within {YIELD_TIMEOUT_S} s")
        return wire.YieldReply()

    @_audited
    async def Drain(self, request: wire.DrainRequest, context: Any) -> wire.DrainReply:  # noqa: N802
        """Drain the replica or, with ``undo``, resume service."""
        self._require_member()
        return await drain(self._engine, self._links.transport, self._housekeeper, request)

    @_audited
    async def HoldFeatureLevel(  # noqa: N802
        self, request: wire.HoldFeatureLevelRequest, context: Any
    ) -> wire.HoldFeatureLevelReply:
        """Hold the cluster's feature level or, with ``release``, let it rise."""
        self._require_member()
        try:
            return await (self._upgrader.release() if request.release else self._upgrader.hold())
        except (OSError, StorageError) as error:
            message = f"the change may not be stored ({error}): repeat it at another member"
            raise RpcError(Status.FAILED_PRECONDITION, message) from None

    @_audited
    async def InjectFaults(  # noqa: N802
        self, request: wire.InjectFaultsRequest, context: Any
    ) -> wire.InjectFaultsReply:
        """Inject link and disk faults, for experiments."""
        engine = self._engine
        if not engine.config.enable_fault_injection:
            raise RpcError(
                Status.PERMISSION_DENIED,
                "this replica was started without enable_fault_injection; nothing was changed",
            )
        try:
            faults = {link.peer: _fault_of(link) for link in request.links}
            shapes = {link.peer: _fault_of(link) for link in request.shapes}
        except ValueError as error:
            raise RpcError(Status.INVALID_ARGUMENT, str(error)) from None
        if not 0 <= request.sync_delay_ms < 60_000:
            raise RpcError(Status.INVALID_ARGUMENT, f"sync_delay_ms: {request.sync_delay_ms} is not from 0 to 60000")
        if request.reshape:
            try:
                await asyncio.to_thread(save_shapes, engine.config.data, shapes)
            except OSError as error:
                message = f"the link shaping cannot be saved, and was not applied: {error}"
                raise RpcError(Status.FAILED_PRECONDITION, message) from None
            self._links.transport.set_shapes(shapes)
            if not (faults or request.heal or request.sync_delay_ms or request.disk_full):
                engine.log.info("links shaped", links=sorted(shapes))
                return wire.InjectFaultsReply()
        self._links.transport.set_faults(faults, heal=request.heal)
        self._disk.writer.sync_delay_s = request.sync_delay_ms / 1000
        self._disk.storage.space.pretend_full = request.disk_full
        engine.log.warning(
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
        """Measure the round-trip times to all peers."""
        self._require_member()
        found = await self._links.transport.measure_round_trips(
            request.samples or MEASURE_SAMPLES, request.timeout_s or MEASURE_TIMEOUT_S
        )
        reply = wire.MeasureLinksReply()
        for peer, samples in found.items():
            reply.links.add(peer=peer, round_trip_ms=[1000 * sample for sample in samples])
        return reply

    async def Metrics(self, request: wire.MetricsRequest, context: Any) -> wire.MetricsReply:  # noqa: N802
        """Return the current metrics in the Prometheus text format."""
        self._housekeeper.refresh_gauges()
        return wire.MetricsReply(exposition=generate_latest(self._engine.metrics.registry).decode())


def _fault_of(link: wire.LinkFault) -> LinkFault:
    """Raises `ValueError`, which names the field."""
    return LinkFault(
        delay_s=link.delay_ms / 1000,
        jitter_s=link.jitter_ms / 1000,
        jitter_shape=cast("Any", link.jitter_shape or "uniform"),  # validated by the struct
        loss=link.loss,
        blocked=link.blocked,
        rate_bytes_s=link.rate_bytes_s,
    )
