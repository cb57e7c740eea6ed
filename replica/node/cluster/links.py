"""A replica's connections to its peers: owns the transport, sends protocol messages, and tracks admission as a voter.

- **Rollback check.** After a start, the replica sends no protocol message until its peers have had time to report that
  its disk was rolled back.
- **Admission.** A newly formatted replica does not vote until enough peers have recorded its disk id
  (`replica.peering.admission`).

`replica.node.cluster.host` handles what arrives from the peers.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from replica.consensus.agreement import critical_options
from replica.consensus.codec import Codec
from replica.consensus.interface import Admitted, Configuration, PeerReset, Put, ReplicaId, Send, Write
from replica.consensus.leader import read_requests
from replica.consensus.membership import admissions_needed
from replica.driver.manifest import META_TABLE
from replica.kv.features import SUPPORTED_LEVEL
from replica.node.availability import Condition
from replica.node.clients.disk_digests import digest_of
from replica.node.clients.service import SessionService
from replica.node.cluster.link_shapes import load_shapes
from replica.node.config.shared import protections_of
from replica.node.engine import Engine
from replica.node.errors import CannotListen
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.node.weak_options import describe_weak_protocol, describe_weak_settings
from replica.peering.admission import Admission
from replica.peering.handshake import HandshakeValidator
from replica.rpc import Call, RpcError, Status
from replica.storage.log.records import FEATURES_KEY, FeatureLevels, PeerDisk
from replica.storage.state.layers import LAYOUT
from replica.transport import AddressUnavailable, Identity, PeerHandshake, Security, Transport, introduced
from replica.transport.host import LogPositions, TransportHost
from replica.transport.security import certified

__all__ = ["PERSIST_INTERVAL_S", "PeerLinks"]

PERSIST_INTERVAL_S: Final = 1.0
"""Interval at which the peers' progress is persisted. A crash loses at most this much of it."""

ROLLBACK_CHECK_S: Final = 0.5
"""How long a starting replica waits for peers that neither answer nor refuse the connection."""


def _reject_message(_data: bytes) -> Any:
    raise ValueError("this replica is not a member of the cluster yet")


class PeerLinks:
    """Implements `replica.node.engine.Links`. `transport`, `validator` and `admission` exist after `listen`."""

    transport: Transport
    validator: HandshakeValidator
    admission: Admission
    _encode: Callable[[Any], bytes]

    def __init__(self, engine: Engine, disk: ReplicaStorage) -> None:
        self._engine = engine
        self._disk = disk
        self.peer_sessions = SessionService(
            engine.sessions,
            engine.frame_failed,
            authorize_peer=self.authorize_peer,
            on_gateway_read=self._exempt_from_pacing,
        )
        """Serves the gateways of other replicas."""
        self.handshakes: dict[ReplicaId, PeerHandshake] = {}
        """The latest accepted handshake of each member."""
        self.weak_options: list[str] = []
        """The warnings about options that weaken a guarantee in the current epoch."""
        self.decode: Callable[[bytes], Any] = _reject_message
        """Decodes a message of the current epoch."""
        self.founding_options: dict[str, str] = {}
        self.may_send = False
        """The rollback check is over."""
        config = engine.config
        self._spare_interval_s = config.spare_interval_ms / 1000 if config.command_operations_max > 1 else 0.0
        self._gateways: dict[ReplicaId, float] = {}
        """Peers whose gateways have read here, and until when they are not paced."""
        self._stored_levels: FeatureLevels | None = None
        self.levels_changed = asyncio.Event()
        """Set when the members, their releases or a feature level may have changed."""
        self.initial_level = 0
        """The feature level that this replica advertised at its start."""
        self._enforced_level = 0

    async def listen(self, host: TransportHost, security: Security) -> None:
        """Start the transport, which reports to ``host``. Raises `CannotListen`."""
        engine, storage = self._engine, self._disk.storage
        identity = storage.identity
        self._stored_levels = storage.log.feature_levels
        self.initial_level, self._enforced_level = engine.features.own, engine.features.level
        self.validator = HandshakeValidator(identity.cluster, storage.log.peers, self._store_peer_disk)
        engine.known_disks = lambda: {**self._disk.storage.log.peer_disks, identity.replica: identity.disk}
        self.admission = Admission(self.validator)
        if storage.manifest is not None and (first := storage.manifest.configuration).epoch == 1:
            self.founding_options = critical_options(engine.protocols.find(first.protocol), first)
        own_entry = engine.config.member(identity.replica)
        self.transport = Transport(
            Identity(
                cluster=identity.cluster,
                replica=identity.replica,
                disk=identity.disk,
                incarnation=storage.incarnation,
                layers=LAYOUT,
                starts=storage.log.starts,
                supported_feature_level=engine.features.own,
                release_feature_level=SUPPORTED_LEVEL,
                protocols=engine.protocols.own,
                protections=protections_of(engine.config.security),
                founding_options=self.founding_options,
                peer_address="" if own_entry is None else own_entry.peer,
            ),
            host,
            listen=engine.config.listen.peer,
            security=security,
            services=self.peer_sessions.add_to,
            news=LogPositions(storage.log, self.validator.disks.reported_commits),
            feature_level=lambda: engine.features.level,
            recorded_disk=self._recorded_disk,
            batching=engine.config.batching,
            monitor=engine.link_monitor,
            clock=engine.clock,
        )
        if engine.config.enable_fault_injection:
            try:
                self.transport.set_shapes(load_shapes(engine.config.data))
            except (OSError, msgspec.DecodeError) as error:
                engine.log.warning("the saved link shaping is unreadable, so links are not shaped", error=str(error))
        try:
            await self.transport.start()
        except AddressUnavailable as error:
            raise CannotListen(f"listen.peer: {error}") from error

    async def run_rollback_check(self) -> None:
        """Wait until every reachable peer has verified this disk, then allow protocol messages."""
        await self.transport.asked(ROLLBACK_CHECK_S)
        self.may_send = True
        for peer, state in self.transport.peers().items():
            if state.connected and self._engine.started:
                self._engine.loop.post(PeerReset(peer))

    def use_protocol(self, configuration: Configuration) -> None:
        """Encode and decode messages for the protocol of ``configuration`` from now on."""
        codec = Codec(self._engine.protocols.find(configuration.protocol))
        self._encode = codec.encode
        self.decode = codec.decode_message

    def enter_epoch(self) -> None:
        """Connect to the members of the driver's new epoch, and announce them to clients."""
        engine = self._engine
        configuration = engine.driver.configuration
        engine.features.enter_epoch(configuration.epoch, configuration.replicas)
        engine.protocols.retain(configuration.replicas)
        self.connect()
        self._enforce_feature_level()
        self.transport.announce_epoch()
        engine.sessions.send_endpoints(engine.endpoints_of(configuration), engine.read_modes)
        engine.log.info(
            "epoch entered",
            epoch=configuration.epoch,
            protocol=configuration.protocol,
            members=list(configuration.replicas),
            applied=engine.state.progress,
        )
        self._warn_of_weak_options(configuration)

    def _warn_of_weak_options(self, configuration: Configuration) -> None:
        engine, logged = self._engine, self.weak_options
        spec = engine.protocols.find(configuration.protocol)
        self.weak_options = describe_weak_settings(engine.config) + describe_weak_protocol(spec, configuration)
        for warning in self.weak_options:
            if warning not in logged:
                engine.log.warning("an option weakens a guarantee", problem=warning)

    def connect(self) -> None:
        """Keep a connection to each member's current address."""
        members = self._engine.driver.configuration.members
        self.transport.set_peers({member.replica: self._engine.address_of(member)[0] for member in members})

    def send(self, sends: Sequence[Send]) -> None:
        """Encode each message once and send it. Messages to non-quorum followers may be delayed and batched."""
        if self.may_send:
            for send in sends:
                self.transport.queue(send.to, self._encode(send.message))
        spare = self._engine.driver.protocol.spare if self._spare_interval_s else ()
        if spare and self._gateways:
            now = time.monotonic()
            spare = [peer for peer in spare if self._gateways.get(peer, now) <= now]
        self.transport.push(spare, self._spare_interval_s)

    # ------------------------------------------------------------------------------------------ records about peers

    def _recorded_disk(self, peer: ReplicaId) -> int:
        known = self.validator.disks.get(peer)
        return 0 if known is None else digest_of(known.disk)

    def features_changed(self) -> None:
        """Log, store and enforce the feature levels."""
        features = self._engine.features
        self._engine.log.info("feature level", level_in_use=features.level, advertised=str(features.advertised))
        self._store_feature_levels()
        self._enforce_feature_level()

    def _enforce_feature_level(self) -> None:
        """Make the peers and learners that were accepted at a lower level pass their checks again."""
        features, peers = self._engine.features, self.transport.peers()
        self.levels_changed.set()
        if features.level > self._enforced_level:
            self._enforced_level = features.level
            self._engine.learners.restart("the feature level has risen")
        outdated = {
            peer
            for peer, state in peers.items()
            if state.connected and 0 < features.supported_by(peer) < features.level
        }
        if outdated:
            self.transport.set_peers({peer: state.address for peer, state in peers.items() if peer not in outdated})
            self.transport.set_peers({peer: state.address for peer, state in peers.items()})

    def persist(self) -> None:
        """Store the peers' progress and feature levels, unless the replica has halted or is low on disk space."""
        if self._may_write:
            self.validator.persist_progress()
            self._store_feature_levels()

    def _store_peer_disk(self, peer: ReplicaId, record: PeerDisk, on_durable: Callable[[], None]) -> None:
        def committed(commit: asyncio.Future[None]) -> None:
            if not commit.cancelled() and commit.exception() is None:
                on_durable()

        if record.rolled_back:
            problem = self.validator.alarm(peer)
            self._engine.log.error("a replica's data directory was rolled back", peer=peer, problem=problem)
        self._commit(self._disk.storage.log.peer_disk_writes(peer, record)).add_done_callback(committed)

    def _store_feature_levels(self) -> None:
        """Write changed levels to the log, without waiting: they can be learned again."""
        features = self._engine.features
        record = FeatureLevels(features.level, dict(features.advertised), dict(self._engine.protocols.advertised))
        if record != self._stored_levels and self._may_write:
            self._stored_levels = record
            self._commit([Put(META_TABLE, FEATURES_KEY, record)])

    @property
    def _may_write(self) -> bool:
        return self._engine.running and Condition.LOW_DISK not in self._engine.availability

    def _commit(self, writes: Sequence[Write]) -> asyncio.Future[None]:
        return self._engine.loop.commit(writes)

    # ---------------------------------------------------------------------------------------- calls from gateways

    def authorize_peer(self, call: Call) -> None:
        """Raise `RpcError` unless a call on the peer listener comes from a member with its recorded disk."""
        engine = self._engine
        peer, disk = introduced(call)
        member = engine.started and engine.driver.configuration.member(peer) is not None
        known = member and self._disk.storage.log.peer_disks.get(peer) == disk
        if not known or (engine.config.security.peer.certificate and not certified(call.auth, peer)):
            raise RpcError(Status.PERMISSION_DENIED, "only members of the cluster may call this listener")

    def _exempt_from_pacing(self, call: Call) -> None:
        """After a read, a gateway waits for its replica to catch up. The result of a write comes from the leader."""
        self._gateways[introduced(call)[0]] = time.monotonic() + read_requests.READER_S

    # ------------------------------------------------------------------------------------- admission and readiness

    @property
    def recognized(self) -> bool:
        """Whether a peer has accepted this disk since startup, or there are no peers."""
        return self.admission.is_recognized(self._engine.driver.configuration)

    def check_admission(self) -> None:
        """Make this replica a voter if enough peers have recorded its disk."""
        if self.admission.begin(self._engine.driver.configuration, admitted=self._disk.storage.log.admitted):
            self._engine.spawn(self._admit())

    async def _admit(self) -> None:
        await self._commit(self._disk.storage.log.admission_writes())
        self._engine.log.info("admitted", by=sorted(self.admission.accepted_by))
        self._engine.loop.post(Admitted())

    def readiness_problem(self) -> str:
        """Return why linearizable commands cannot be served, here or through the leader; empty if they can."""
        return self._engine.availability.reason or self.contact_problem()

    def contact_problem(self) -> str:
        """Like `readiness_problem`, but being drained or stopping is none."""
        engine = self._engine
        if engine.availability.fault:
            return engine.availability.fault
        if not self._disk.storage.log.admitted:
            needed = admissions_needed(len(engine.driver.configuration.members))
            return f"waiting to be admitted by {needed} of the other members ({len(self.admission.accepted_by)} so far)"
        if not self.recognized:
            return "no other member has accepted this replica since its start"
        status = engine.driver.status()
        if status.accepting:
            return ""
        if engine.driver.capabilities.routing != "leader":
            return "not accepting commands: too few members are reachable, or too many commands are waiting"
        if status.leader is None:
            return "no leader is known"
        if status.leader == engine.config.replica:
            return "this replica is about to lead"
        peer = self.transport.peers().get(status.leader)
        if peer is None or not peer.connected:
            return f"the leader, replica {status.leader}, cannot be reached"
        return ""
