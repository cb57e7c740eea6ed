"""Handles everything that the transport receives from peers: handshakes, messages, link events and requests.

`replica.peering` decides on handshakes and refusals.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from replica.consensus.agreement import describe_disagreement
from replica.consensus.interface import PeerReset, ReplicaId
from replica.node.clients.disk_digests import digest_of
from replica.node.engine import Engine
from replica.node.errors import NotAMember, WrongIdentity
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.peering.admission import RefusalOutcome
from replica.storage.data_directory import is_restored
from replica.storage.markers import Marker
from replica.text.addresses import split_address
from replica.transport import (
    Accept,
    CatchUpSource,
    EpochSeen,
    LinkDown,
    LinkEvent,
    LinkRefused,
    LinkUp,
    PeerArrived,
    PeerEnteredEpoch,
    PeerHandshake,
    RefusalCode,
    Refuse,
    SnapshotQuery,
    SnapshotSource,
    Unanswered,
    Verdict,
)
from replica.transport.host import PeerNotListening

from .links import PeerLinks
from .snapshot_fetcher import SnapshotFetcher
from .snapshot_server import SnapshotServer

NEW_MEMBERS_MAX: Final = 16
"""How many members of later epochs this replica connects to at the addresses that they advertise."""


def _is_address(text: str) -> bool:
    try:
        split_address(text, port_min=1)
    except ValueError:
        return False
    return True


class PeerHost:
    """Implements `replica.transport.host.TransportHost`."""

    def __init__(
        self,
        engine: Engine,
        disk: ReplicaStorage,
        links: PeerLinks,
        fetcher: SnapshotFetcher,
        server: SnapshotServer,
        *,
        handle_request: Callable[[bytes], Awaitable[bytes]],
    ) -> None:
        """``handle_request`` answers the requests of other members outside the protocol, or raises `Unanswered`."""
        self._engine = engine
        self._disk = disk
        self._links = links
        self._fetcher = fetcher
        self._server = server
        self._handle_request = handle_request
        self._received_bytes = 0
        """The transport's byte counter at the last frame, from which the next frame's size follows."""
        self._unknown_members: set[ReplicaId] = set()
        self._foreign_disks: set[str] = set()
        """Disks that answered at a member's address without being that member."""

    def epoch(self) -> int:
        """Return the current epoch, or 0 while the replica waits to join."""
        return self._engine.driver.epoch if self._engine.started else 0

    def protocol(self) -> str:
        """Return the name of the current protocol."""
        engine = self._engine
        return engine.driver.configuration.protocol if engine.started else engine.config.protocol.name

    def admitted(self) -> bool:
        """Return True if this replica's admission is durable."""
        return self._disk.storage.log.admitted

    @property
    def decode(self) -> Callable[[bytes], Any]:
        """The decoder for messages of the current epoch."""
        return self._links.decode

    def received(self, sender: ReplicaId, messages: list[Any], /) -> Awaitable[None] | None:
        """Queue messages of the current epoch. Return an awaitable if the transport must pause."""
        before, self._received_bytes = self._received_bytes, self._links.transport.inbound.bytes
        return self._engine.loop.received(sender, messages, self._received_bytes - before)

    def notified(self, event: LinkEvent, /) -> None:
        """Handle a change of a link."""
        engine = self._engine
        match event:
            case LinkUp(peer=peer, admitted=admitted):
                if admitted:
                    self._links.admission.on_accepted(peer)
                if self._links.validator.is_recorded_disk(peer, event.disk):
                    self._observe_levels(peer, event)
                if engine.started:
                    engine.driver.on_connected(peer)
                    engine.pause.link_restored(peer)
                    engine.loop.post(PeerReset(peer))
                    self._links.check_admission()
            case PeerArrived(peer=peer) | PeerEnteredEpoch(peer=peer) if engine.started:
                engine.driver.on_connected(peer)
                engine.loop.post(PeerReset(peer))
            case LinkDown(peer=peer) if engine.running:
                engine.pause.link_lost(peer)
            case PeerNotListening(peer=peer) if engine.running:
                self._suspect(peer)
            case EpochSeen(peer=peer, epoch=epoch) if engine.started:
                self._fetcher.later_epoch_seen(peer, epoch)
            case LinkRefused():
                self._refused(event)
            case _:
                pass

    def _suspect(self, peer: ReplicaId) -> None:
        """Pass a refused connection on as a hint, unless the peer's own stream shows that its process lives."""
        engine, state = self._engine, self._links.transport.peers().get(peer)
        if state is not None and not state.heard and (event := engine.driver.on_refused(peer, engine.clock())):
            engine.loop.post(event)

    def _observe_levels(self, peer: ReplicaId, handshake: PeerHandshake | LinkUp) -> None:
        self._engine.features.observe(
            peer,
            epoch=handshake.epoch,
            supported=handshake.supported_feature_level,
            cluster_level=handshake.feature_level,
        )

    def _refused(self, refusal: LinkRefused) -> None:
        """Handle a peer's rejection of this replica's handshake. A permanent one is fatal."""
        engine, peer, code = self._engine, refusal.peer, refusal.code
        reason = f"replica {peer} says: {refusal.message}"
        outcome = self._links.admission.on_refused(
            engine.member_driver, peer, code, epoch=refusal.epoch, disk=refusal.disk
        )
        if outcome is RefusalOutcome.FOREIGN_PEER:
            if refusal.disk not in self._foreign_disks:
                self._foreign_disks.add(refusal.disk)
                engine.log.warning("another replica answers at a member's address", peer=peer, problem=refusal.message)
        elif outcome is RefusalOutcome.REMOVED:
            engine.fail(NotAMember(reason))
        elif outcome is RefusalOutcome.ROLLED_BACK:
            self._stop_for_good(reason)
        elif outcome is RefusalOutcome.WRONG_IDENTITY:
            if code is RefusalCode.WRONG_CLUSTER and is_restored(engine.config.cluster):
                reason += "; all members must be restored from the same backup, with the same members and label"
            engine.fail(WrongIdentity(reason))
        else:
            if code is RefusalCode.VERSION:
                engine.features.raise_to(refusal.feature_level)
            engine.log.debug("refused by peer", peer=peer, code=code.name, problem=refusal.message)

    def _stop_for_good(self, reason: str) -> None:
        """Stop, and mark the data directory, so that the replica does not start again even if its peers are down."""
        try:
            Marker.ROLLED_BACK.write(self._disk.storage.directory.path, reason)
        except OSError as error:
            self._engine.log.error("cannot mark the data directory as unusable: do not restart it", problem=str(error))
        self._engine.fail(WrongIdentity(reason))

    def _is_superseded(self, handshake: PeerHandshake) -> bool:
        """Return True if a member of a later epoch knows this replica's id with another disk.

        Founders that were formatted again can form a quorum among themselves, and need not know the later members. So
        they cannot count on being refused. A replica that merely lags has the disk that is on record.
        """
        own_disk = digest_of(self._disk.storage.identity.disk)
        is_genuine = self._links.validator.is_recorded_disk(handshake.replica, handshake.disk)
        return is_genuine and handshake.epoch > self.epoch() and handshake.recipient_disk not in {0, own_disk}

    async def check_handshake(self, handshake: PeerHandshake, /) -> Verdict:
        """Accept or reject a peer's handshake."""
        if self._is_superseded(handshake):
            own = self._engine.config.replica
            reason = (
                f"replica {handshake.replica}, in epoch {handshake.epoch}, has replica {own} on record with another "
                "disk: this data directory was lost or wiped, and is no part of the cluster. Put the right disk back, "
                f"or a new replica in its place (`synod member replace {own}`)"
            )
            self._stop_for_good(reason)
            return Refuse(RefusalCode.UNSPECIFIED, reason)
        if not self._engine.started:
            return Refuse(RefusalCode.UNSPECIFIED, "this replica is not a member itself yet")
        configuration, peer = self._engine.driver.configuration, handshake.replica
        if configuration.member(peer) is None and handshake.epoch > configuration.epoch:
            self._connect_to_new_member(peer, handshake.peer_address)
            self._fetcher.later_epoch_seen(peer, handshake.epoch)
        validator, disk, history = self._links.validator, handshake.disk, handshake.past
        refusal = validator.check(
            configuration, peer, epoch=handshake.epoch, protocol=handshake.protocol, disk=disk, history=history
        ) or self._check_founding_options(handshake)
        if refusal is not None:
            return refusal
        durable = asyncio.Event()
        validator.accept(peer, disk, history, durable.set)
        await durable.wait()
        self._links.handshakes[peer] = handshake
        self._engine.protocols.observe(peer, handshake.protocols)
        self._observe_levels(peer, handshake)
        self._engine.features.releases[peer] = handshake.release_feature_level
        self._links.levels_changed.set()
        return Accept()

    def _check_founding_options(self, handshake: PeerHandshake) -> Refuse | None:
        """Refuse a founder with other quorums or leases. One that an earlier release has accepted stays a member."""
        difference = describe_disagreement(self._links.founding_options, handshake.founding_options)
        if not difference or not handshake.epoch == self.epoch() == 1:
            return None
        problem = f"the founders' protocol.options differ: replica {self._engine.config.replica} has {difference}"
        if self._links.validator.disks.get(handshake.replica) is not None:
            self._engine.log.error(
                "unsafe options: run `synod protocol switch`", peer=handshake.replica, problem=problem
            )
            return None
        return Refuse(RefusalCode.PROTOCOL, f"{problem}; correct the file, and format the data directory again")

    def _connect_to_new_member(self, member: ReplicaId, advertised: str) -> None:
        """Connect to a member of a later epoch, which may be the only one that this replica can reach."""
        transport = self._links.transport
        peers = transport.peers()
        if member in self._engine.driver.configuration.retired:
            return
        if (named := self._engine.config.member(member)) is not None:
            address = named.peer
        else:
            newcomers = peers.keys() - {member, *self._engine.driver.configuration.replicas}
            address = advertised if len(newcomers) < NEW_MEMBERS_MAX and _is_address(advertised) else ""
        if address:
            transport.set_peers({**{peer: state.address for peer, state in peers.items()}, member: address})
        elif member not in self._unknown_members:
            self._unknown_members.add(member)
            self._engine.log.warning(
                "cannot contact a member of a later epoch that is not in the configuration file: add it under members "
                "if this replica does not catch up",
                peer=member,
            )

    async def open_snapshot(self, query: SnapshotQuery, /) -> SnapshotSource:
        """Serve a snapshot to a member."""
        return await self._server.open_snapshot(query)

    async def open_catch_up(self, query: SnapshotQuery, /) -> CatchUpSource:
        """Start the catch-up of a learner."""
        return await self._server.open_catch_up(query)

    async def asked(self, peer: ReplicaId, disk: str, request: bytes, /) -> bytes:
        """Answer another member's request. Raises `Unanswered`."""
        if not self._engine.started:
            raise Unanswered(f"replica {self._engine.config.replica} is still starting, or waits to join")
        if self._engine.driver.configuration.member(peer) is None:
            raise Unanswered(f"replica {peer} is not a member here")
        if not self._links.validator.is_recorded_disk(peer, disk):
            raise Unanswered(f"replica {peer} is on record with another disk")
        return await self._handle_request(request)
