"""A replica among its peers: who is let in, what is said to whom, and whether it is fit to serve.

`Linked` is the host that the transport talks to. What it decides itself:

- **Greetings.** A peer is let in when it is a member of the present configuration and shows the disk that
  is on record here under its id, and that has not gone back since (`replica.node.peers.disk_registry`). Conversely,
  this replica says nothing before its peers have had the time to object to its own disk.
- **Admission.** A freshly formatted replica does not vote before so many of the others have its disk on
  record that any two such sets meet: a wiped disk that came back under the old id is then refused by one of
  those that it needs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, Final

from replica.consensus.codec import Codec
from replica.consensus.interface import Configuration, Frontier, PeerReset, Put, ReplicaId, Send, Write
from replica.consensus.membership import admissions_needed
from replica.consensus.registry import find_protocol
from replica.driver.manifest import META_TABLE, SnapshotManifest
from replica.kv.features import SUPPORTED_LEVEL
from replica.node.clients.service import SessionService
from replica.node.config import NodeConfig
from replica.node.errors import CannotListen, NotAMember, WrongIdentity
from replica.node.peers.disk_registry import DiskRegistry
from replica.node.persistence.data_directory import Stored
from replica.node.state import progress_of
from replica.node.telemetry.logs import Logger
from replica.node.telemetry.metrics import NodeMetrics
from replica.rpc import Call, RpcError, Status
from replica.storage.log.records import FEATURES_KEY, FeatureLevels
from replica.storage.markers import Marker
from replica.storage.state.layers import LAYOUT
from replica.transport import (
    Accept,
    AddressUnavailable,
    EpochSeen,
    Identity,
    Learning,
    LessonSource,
    LinkEvent,
    LinkRefused,
    LinkUp,
    PeerArrived,
    PeerGreeting,
    RefusalCode,
    Refuse,
    Security,
    SnapshotQuery,
    SnapshotSink,
    SnapshotSource,
    Transport,
    Unanswered,
    Verdict,
    introduced,
)
from replica.transport.security import certified
from replica.wire import typed as wire

from .member import Transitions

__all__ = ["Linked"]

RECEIVED_MAX: Final = 100_000
"""Messages of peers that may wait for a turn; beyond it the transport stops reading."""

OBJECTION_S: Final = 0.5
"""How long a replica that starts waits for peers that neither answer nor refuse a connection."""


def _nothing_yet(_data: bytes) -> Any:
    raise ValueError("this replica is not a member of the cluster yet")


class Linked(Stored):
    """A replica on a data folder, with links to the other members."""

    def __init__(self, config: NodeConfig, logger: Logger, metrics: NodeMetrics) -> None:
        super().__init__(config, logger, metrics)
        self.transitions = Transitions(self)
        self.ready = False
        """Linearizable commands would be served, here or through the leader, when it was last looked."""
        self.was_ready: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        """Done once the replica could serve for the first time."""
        self.transport: Transport
        self.peer_sessions: SessionService
        """For the gateways of other replicas."""
        self.recognition: DiskRegistry
        self.greetings: dict[ReplicaId, PeerGreeting] = {}
        """What each member said of itself when it last greeted this replica."""
        self.answer: Callable[[bytes], Awaitable[bytes]]
        """Answers what members ask each other; raises `Unanswered`."""
        self.decode: Callable[[bytes], Any] = _nothing_yet
        """Decodes a message of the present epoch."""
        self._encode: Callable[[Any], bytes]
        self._speaks = False
        """Every peer was asked whether this disk went back: what this replica says counts from then on."""
        self._spare_interval_s = config.spare_interval_ms / 1000 if config.batch_max > 1 else 0.0
        self._gateways: dict[ReplicaId, Call] = {}
        """By which peers hand on what their clients ask. These wait for news of decisions, so they are never spare."""
        self._stored_levels: FeatureLevels | None = None
        self._admitting = False
        self._admitted_by: set[ReplicaId] = set()
        self._unfindable: set[ReplicaId] = set()
        self._strangers: set[str] = set()
        """The disks of those who answered at the address of a member and are not that one."""

    async def link(self, security: Security) -> None:
        """Listen for peers. Raises `CannotListen`."""
        identity = self.storage.identity
        self._stored_levels = self.storage.log.feature_levels
        self.recognition = DiskRegistry(self.storage.log, self._commit, self.log)
        self.peer_sessions = SessionService(self.sessions, self.frame_failed, vouch=self._vouch_for_gateway)
        self.transport = Transport(
            Identity(
                cluster=identity.cluster,
                replica=identity.replica,
                disk=identity.disk,
                incarnation=self.storage.incarnation,
                layers=LAYOUT,
                starts=self.storage.log.starts,
                supported_feature_level=SUPPORTED_LEVEL,
            ),
            self,
            listen=self.config.listen.peer,
            security=security,
            services=self.peer_sessions.add_to,
            news=self.recognition.news,
            feature_level=lambda: self.features.level,
        )
        try:
            await self.transport.start()
        except AddressUnavailable as error:
            raise CannotListen(f"listen.peer: {error}") from error

    def take_part(self) -> None:
        """Go on from the anchor on disk, or wait to be made a member."""
        if self.storage.manifest is None:
            self._speaks = True  # it has promised nothing yet
            self.transitions.joining.begin()
        else:
            self.begin(self.storage.manifest)
            self.spawn(self._hear_objections())

    def begin(self, manifest: SnapshotManifest) -> None:
        """Take part in the epoch of ``manifest``, which is durable, with the state as it stands."""
        super().begin(manifest)
        if self.begun:
            self._consider_admission()

    def prepare_epoch(self, configuration: Configuration) -> None:
        """Speak the protocol of ``configuration`` from here on."""
        codec = Codec(find_protocol(configuration.protocol))
        self._encode = codec.encode
        self.decode = codec.decode_message

    def enter_epoch(self) -> None:
        """The coordinator is in a new epoch: connect to its members."""
        configuration = self.coordinator.configuration
        self.features.enter_epoch(configuration.epoch, configuration.replicas)
        self.connect()
        self.sessions.tell_endpoints(self.endpoints_of(configuration))
        self.log.info(
            "epoch entered",
            epoch=configuration.epoch,
            protocol=configuration.protocol,
            members=list(configuration.replicas),
            applied=progress_of(self.machine),
        )

    def connect(self) -> None:
        """Keep a link to each member, where it is now."""
        members = self.coordinator.configuration.members
        self.transport.set_peers({member.replica: self.address_of(member)[0] for member in members})

    async def _hear_objections(self) -> None:
        """Let everybody who is up say that this disk went back, before a message of the protocol leaves here."""
        await self.transport.asked(OBJECTION_S)
        self._speaks = True
        for peer, state in self.transport.peers().items():
            if state.connected and self.begun:
                self.loop.post(PeerReset(peer))

    def features_changed(self) -> None:
        """Log and store the feature levels."""
        self.log.info("feature level", level_in_use=self.features.level, advertised=str(self.features.advertised))
        self.store_feature_levels()

    def store_feature_levels(self) -> None:
        """Write the feature levels to the log if they have changed. No caller waits: they can be learned again."""
        record = FeatureLevels(self.features.level, dict(self.features.advertised))
        if record != self._stored_levels and self.begun and not (self.resting or self.loop.halted):
            self._stored_levels = record
            self._commit([Put(META_TABLE, FEATURES_KEY, record)])

    def frame_failed(self, error: Exception) -> None:
        """Serving a frame of a client came to something that should not happen."""
        self.log.error("failed on a frame of a client", exc_info=error)

    def _vouch(self, call: Call) -> None:
        """Let nobody attach where peers listen but those who would be let in as peers. Raises `RpcError`."""
        peer, disk = introduced(call)
        member = self.begun and self.coordinator.configuration.member(peer) is not None
        known = member and self.storage.log.peer_disks.get(peer) == disk
        if not known or (self.config.security.peer.certificate and not certified(call.auth, peer)):
            raise RpcError(Status.PERMISSION_DENIED, "only the members of the cluster may ask here")

    def _vouch_for_gateway(self, call: Call) -> None:
        self._vouch(call)
        self._gateways[introduced(call)[0]] = call

    # --------------------------------------------------------------------------------------------- what it is fit for

    @property
    def replacement(self) -> str:
        """How to have the peers put another replica in the place of this one."""
        return f"put a new replica in its place (`synod member replace {self.config.replica}`)"

    def give_up_state(self, problem: str) -> None:
        """The state is damaged: serve nothing of it, take part in nothing, and say so for as long as somebody asks."""
        self.withdraw(
            f"the state is damaged ({problem}): start the replica again to have it built anew from its snapshot and "
            f"log, or, should these be damaged, {self.replacement}"
        )

    def withdraw(self, reason: str) -> None:
        """What this replica holds is wrong: it serves nobody any more, though its process stays."""
        if self.damaged or self.failed.done():
            return
        self.distrust(reason)
        self.log.error("serving no more", problem=reason)
        self.sessions.close_all(wire.Code.UNAVAILABLE, reason)
        self.watches.end_all(wire.Code.UNAVAILABLE, reason)

    def outvoted(self, finding: str) -> None:
        """A majority of the members holds something else: whoever starts this replica again is told so."""
        reason = f"{finding}: {self.replacement}"
        try:
            Marker.DIVERGED.write(self.storage.directory.path, reason)
        except OSError as error:
            self.log.error(
                "cannot write down that the others hold something else: do not start it again", problem=str(error)
            )
        self.withdraw(reason)

    def problem(self) -> str:
        """Why linearizable commands would not be served, here or through the leader; empty when they would."""
        unavailable = self.unavailable()
        if unavailable:
            return unavailable
        if not self.storage.log.admitted:
            needed = admissions_needed(len(self.coordinator.configuration.members))
            return f"waiting to be admitted by {needed} of the other members ({len(self._admitted_by)} so far)"
        if not self._let_in:
            return "no other member has let this replica in since its start"
        status = self.coordinator.status()
        if status.accepting:
            return ""
        if self.coordinator.capabilities.routing != "leader":
            return (
                "it takes no commands: it is in touch with too few of the other members, or too many are waiting here"
            )
        if status.leader is None:
            return "no leader is known"
        if status.leader == self.config.replica:
            return "this replica is about to lead"
        peer = self.transport.peers().get(status.leader)
        if peer is None or not peer.connected:
            return f"the leader, replica {status.leader}, cannot be reached"
        return ""

    # ----------------------------------------------------------------------------------------- the loop's network, disk

    def send(self, sends: Sequence[Send]) -> None:
        """Encode each message once, and have all leave: now, or soon where nobody waits for them."""
        if self._speaks:
            for send in sends:
                self.transport.queue(send.to, self._encode(send.message))
        spare = self.coordinator.protocol.spare if self._spare_interval_s else ()
        if spare and self._gateways:
            spare = [peer for peer in spare if peer not in self._gateways or self._gateways[peer].done]
        self.transport.push(spare, self._spare_interval_s)

    def ask(self, addresses: Mapping[ReplicaId, str]) -> None:
        """Connect to those who may know whether this replica is a member."""
        self.transport.set_peers(addresses)

    async def fetch_snapshot(self, peer: ReplicaId, *, frontier: Frontier, epoch: int, sink: SnapshotSink) -> int:
        """Fetch a snapshot from a peer. Raises `SnapshotError`."""
        return await self.transport.fetch_snapshot(peer, frontier=frontier, epoch=epoch, sink=sink)

    async def learn(self, peer: ReplicaId, *, sink: SnapshotSink, learning: Learning) -> None:
        """Have a peer teach this replica. Raises `SnapshotError`, and what ``learning`` raises."""
        await self.transport.learn(peer, sink=sink, learning=learning)

    def _commit(self, writes: Sequence[Write]) -> asyncio.Future[None]:
        return self.loop.commit(writes)  # the loop is there once this replica takes part

    # --------------------------------------------------------------------------------------------- the transport's host

    def epoch(self) -> int:
        """The present epoch; 0 while this replica waits to join."""
        return self.coordinator.epoch if self.begun else 0

    def protocol(self) -> str:
        """The protocol of the present epoch."""
        return self.coordinator.configuration.protocol if self.begun else self.config.protocol.name

    def admitted(self) -> bool:
        """Has this replica been admitted, durably?"""
        return self.storage.log.admitted

    @property
    def names_sessions(self) -> bool:
        """As for the base, and no peer has objected: on a disk that went back the same ones would be named again."""
        return super().names_sessions and self._let_in

    @property
    def _let_in(self) -> bool:
        """Has anybody recognised this disk since the start, if there is anybody else?"""
        return bool(self._admitted_by) or len(self.coordinator.configuration.members) == 1

    def received(self, sender: ReplicaId, messages: list[Any], /) -> Awaitable[None] | None:
        """Messages of the present epoch; the stream is held back while too many wait."""
        self.loop.received(sender, messages)
        return self.loop.room() if self.loop.inbox.received_count > RECEIVED_MAX else None

    def notified(self, event: LinkEvent, /) -> None:
        """Something happened to a link."""
        match event:
            case LinkUp(peer=peer, admitted=admitted):
                if admitted:
                    self._admitted_by.add(peer)
                if event.disk == self.storage.log.peer_disks.get(peer, event.disk):
                    self._observe_levels(peer, event)
                if self.begun:
                    self.loop.post(PeerReset(peer))
                    self._consider_admission()
            case PeerArrived(peer=peer):
                if self.begun:
                    self.loop.post(PeerReset(peer))
            case EpochSeen(peer=peer, epoch=epoch):
                if self.begun:
                    self.transitions.catching_up.later_epoch(peer, epoch)
            case LinkRefused():
                self._refused(event)
            case _:
                pass

    def _observe_levels(self, peer: ReplicaId, handshake: PeerGreeting | LinkUp) -> None:
        self.features.observe(
            peer,
            epoch=handshake.epoch,
            supported=handshake.supported_feature_level,
            cluster_level=handshake.feature_level,
        )

    def _refused(self, refusal: LinkRefused) -> None:
        """A peer does not let this replica in. What cannot get better by itself ends the replica."""
        peer, code, message, epoch = refusal.peer, refusal.code, refusal.message, refusal.epoch
        if refusal.disk and refusal.disk != self.storage.log.peer_disks.get(peer, refusal.disk):
            # An address that was given away would otherwise end all who look for the member that had it.
            if refusal.disk not in self._strangers:
                self._strangers.add(refusal.disk)
                self.log.warning("somebody else answers at the address of a member", peer=peer, problem=message)
        elif code is RefusalCode.NOT_A_MEMBER and self.begun:
            # Who asked as a learner, and has become a member since, is told of what it was.
            if self.coordinator.sealed is None and epoch == self.coordinator.epoch:
                self.fail(NotAMember(f"replica {peer} says: {message}"))
            # Else it is about to go by itself, once it is durable here who comes after it: somebody may wait for that.
        elif code is RefusalCode.WENT_BACK:
            self._give_up(f"replica {peer} says: {message}")
        elif code in {RefusalCode.DIFFERENT_DISK, RefusalCode.WRONG_CLUSTER}:
            self.fail(WrongIdentity(f"replica {peer} says: {message}"))
        else:
            self.log.debug("refused by peer", peer=peer, code=code.name, problem=message)

    def _give_up(self, reason: str) -> None:
        """This disk went back. Whoever is up at the next start, this replica takes part no more."""
        try:
            Marker.ROLLED_BACK.write(self.storage.directory.path, reason)
        except OSError as error:
            self.log.error("cannot write down that the disk went back: do not start it again", problem=str(error))
        self.fail(WrongIdentity(reason))

    async def greeted(self, greeting: PeerGreeting, /) -> Verdict:
        """Judge a peer that opens a stream."""
        if not self.begun:
            return Refuse(RefusalCode.UNSPECIFIED, "this replica is not a member itself yet")
        configuration = self.coordinator.configuration
        if configuration.member(greeting.replica) is None:
            if greeting.epoch > configuration.epoch:
                self._find(greeting.replica)
                self.transitions.catching_up.later_epoch(greeting.replica, greeting.epoch)
                return Refuse(RefusalCode.UNSPECIFIED, f"this replica is in epoch {configuration.epoch} still")
            return Refuse(
                RefusalCode.NOT_A_MEMBER,
                f"replica {greeting.replica} is not a member of epoch {configuration.epoch} of cluster "
                f"{self.storage.identity.cluster!r} (members: {', '.join(map(str, configuration.replicas))})",
            )
        if greeting.epoch == configuration.epoch and greeting.protocol != configuration.protocol:
            return Refuse(
                RefusalCode.PROTOCOL,
                f"epoch {configuration.epoch} runs {configuration.protocol!r}, not {greeting.protocol!r}",
            )
        verdict = await self.recognition.recognise(greeting)
        if isinstance(verdict, Accept):
            self.greetings[greeting.replica] = greeting
            self._observe_levels(greeting.replica, greeting)
        return verdict

    def _find(self, stranger: ReplicaId) -> None:
        """Connect to a member of a later epoch: those that this replica knows may all have been replaced meanwhile."""
        peers = self.transport.peers()
        if stranger in peers or stranger in self._unfindable:
            return
        named = self.config.member(stranger)
        if named is None:
            self._unfindable.add(stranger)
            self.log.warning(
                "a member of a later epoch is not in the configuration file, so that it cannot be asked: add it there, "
                "under members, if this replica does not follow",
                peer=stranger,
            )
            return
        self.transport.set_peers({**{peer: state.address for peer, state in peers.items()}, stranger: named.peer})

    def _consider_admission(self) -> None:
        members = self.coordinator.configuration.replicas
        needed = admissions_needed(len(members))
        if self.storage.log.admitted or self._admitting or len(self._admitted_by & set(members)) < needed:
            return
        self._admitting = True
        self.spawn(self._admit())

    async def _admit(self) -> None:
        await self.loop.commit(self.storage.log.admission_writes())
        self.log.info("admitted", by=sorted(self._admitted_by))
        self.loop.admit()

    async def open_snapshot(self, query: SnapshotQuery, /) -> SnapshotSource:
        """Serve a snapshot to a peer."""
        return await self.transitions.serving.serve(query)

    async def asked(self, peer: ReplicaId, disk: str, question: bytes, /) -> bytes:
        """Answer a question of another member."""
        if not self.begun or self.coordinator.configuration.member(peer) is None:
            raise Unanswered(f"replica {peer} is no member here")
        if self.storage.log.peer_disks.get(peer, disk) != disk:
            raise Unanswered(f"replica {peer} is on record with another disk")
        return await self.answer(question)

    async def open_lesson(self, query: SnapshotQuery, /) -> LessonSource:
        """Teach a replica that is to become a member."""
        return await self.transitions.serving.teach(query)
