"""`Transport`: a replica's peer listener, its outgoing links, and snapshot transfer.

Everything runs on one event loop. `Transport.send` only queues; a peer's queue leaves as one frame at the end of the
iteration, or on `Transport.push`. Before *blocking* the loop, as an inline fsync does, call `push` and block in a
separate callback: the frames are in the sockets before it begins.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import time
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from typing import Final

import msgspec

from replica.consensus.interface import Frontier, ReplicaId
from replica.driver.link_monitor import LinkMonitor
from replica.driver.link_tracker import PROBE_INTERVAL_S
from replica.kv.features import BASE_LEVEL
from replica.rpc import Call, Channel, Metadata, Server
from replica.wire.typed import PEER, method_path

from . import snapshots, state_comparison
from .bounds import (
    MEASURE_INTERVAL_S,
    MESSAGE_BYTES_MAX,
    ROUND_TRIPS_KEPT,
    SNAPSHOT_STALL_S,
    STOP_GRACE_S,
)
from .channels import PLAIN, Security, bind, create_server, open_channel
from .errors import AddressUnavailable, MessageTooLarge, SnapshotInterrupted, Unanswered
from .faults import NO_FAULT, LinkFault, Randomness
from .host import CONNECTION_FIRST, CatchUpReceiver, Identity, LogPositions, PeerHandshake, SnapshotSink, TransportHost
from .inbound import Inbound, InboundCounters
from .links import LinkCounters, PeerLink
from .snapshots import SnapshotServer
from .timers import FineTimers

REPLICA_FIELD: Final = "synod-replica"
DISK_FIELD: Final = "synod-disk"
"""Metadata by which a replica identifies itself in calls outside its stream."""


def introduced(call: Call) -> tuple[ReplicaId, str]:
    """Return the replica id and disk that a caller claims; 0 and empty if it sent none."""
    fields = {name: value for name, value in call.metadata if isinstance(value, str)}
    replica = fields.get(REPLICA_FIELD, "")
    return (int(replica) if replica.isascii() and replica.isdecimal() else 0), fields.get(DISK_FIELD, "")


class PeerState(msgspec.Struct, frozen=True, kw_only=True):
    """The connection status of one peer, for status output and metrics."""

    address: str
    connected: bool
    """Whether the outgoing stream is established."""
    heard: bool
    """Whether the incoming stream is established."""
    problem: str
    """Why it is not connected; empty when it is."""
    round_trip_s: float | None
    queued_messages: int
    counters: LinkCounters
    """The link's live counters."""
    round_trips_s: Sequence[float] = ()
    """The latest samples, of which `round_trip_s` is the smoothed value."""


class Transport:
    """Streams to and from all peers. Create, start, use and stop it on one event loop."""

    def __init__(
        self,
        identity: Identity,
        host: TransportHost,
        *,
        listen: str,
        security: Security = PLAIN,
        randomness: Randomness | None = None,
        services: Callable[[Server], None] = lambda _server: None,
        news: LogPositions | None = None,
        feature_level: Callable[[], int] = lambda: BASE_LEVEL,
        recorded_disk: Callable[[ReplicaId], int] = lambda _peer: 0,
        batching: bool = True,
        monitor: LinkMonitor | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """Create the transport. ``listen`` is ``host:port``, with port 0 for any.

        ``randomness`` is for backoff and injected faults. ``services`` adds further peer services to the listener.
        ``news`` holds the log positions that peers exchange to detect rolled-back disks. ``feature_level`` returns the
        cluster's level; peers that do not support it are refused, in both directions. Without ``batching``, each
        message has a frame of its own. A ``monitor`` is told what is in flight, at the times of ``clock``; a large
        message is then not sent while an identical one is on its way. ``recorded_disk`` returns the handshake's
        `PeerHandshake.recipient_disk` for a peer.
        """
        self._monitor = monitor
        self._clock = clock
        self._batching = batching
        self._recorded_disk = recorded_disk
        self._feature_level = feature_level
        self._positions = news if news is not None else LogPositions()
        self._services = services
        self._identity = identity
        self._host = host
        self._listen = listen
        self._security = security
        self._randomness = randomness if randomness is not None else random.Random()
        self._links: dict[ReplicaId, PeerLink] = {}
        self._shapes: dict[ReplicaId, LinkFault] = {}
        self._faults: dict[ReplicaId, LinkFault] = {}
        self._connections = itertools.count(CONNECTION_FIRST)
        self._closing: set[asyncio.Task[None]] = set()
        self._prober: asyncio.Task[None] | None = None
        self._server: Server | None = None
        self._port = 0
        self._flushing = False
        """Whether a `push` is scheduled."""
        self._timers = FineTimers(asyncio.get_running_loop())
        self._inbound = Inbound(
            identity=identity,
            host=host,
            randomness=self._randomness,
            timers=self._timers,
            fault_towards=self._fault_towards,
            on_handshake=self._on_handshake,
            on_outdated=self._on_outdated,
            positions=self._positions,
            feature_level=feature_level,
            monitor=monitor,
            clock=clock,
            mutual=security.mutual,
        )
        self._snapshots = SnapshotServer(
            identity=identity,
            host=host,
            randomness=self._randomness,
            fault_towards=self._fault_towards,
            mutual=security.mutual,
        )

        self._comparisons = state_comparison.ComparisonServer(
            identity=identity, host=host, fault_towards=self._fault_towards, mutual=security.mutual
        )

    # ---------------------------------------------------------------------------------------------- lifecycle and peers

    async def start(self) -> None:
        """Listen for peers, and begin calling the host. No link is opened before `set_peers`.

        Raises `AddressUnavailable`, leaving nothing running.
        """
        assert self._server is None
        server = create_server()
        server.add_stream(method_path(PEER, "Connect"), self._inbound.accept)
        server.add_generic_rpc_handlers((self._snapshots.handlers(), self._comparisons.handlers()))
        self._services(server)
        try:
            self._port = bind(server, self._listen, self._security)
        except AddressUnavailable:
            await server.stop()  # it may be bound to earlier addresses
            raise
        self._server = server
        self._prober = asyncio.get_running_loop().create_task(self._probe(), name="round trips")

    async def stop(self) -> None:
        """End all incoming and outgoing streams, and drop queued messages. Idempotent."""
        if self._prober is not None:
            self._prober.cancel()
            await asyncio.gather(self._prober, return_exceptions=True)
            self._prober = None
        self._inbound.retain(frozenset(), f"replica {self._identity.replica} is stopping")
        self.set_peers({})
        await asyncio.gather(*self._closing, return_exceptions=True)
        if self._server is not None:
            server, self._server = self._server, None
            await server.stop(STOP_GRACE_S)
        self._timers.close()

    @property
    def port(self) -> int:
        """The TCP port of the listener; 0 before `start`."""
        return self._port

    def set_peers(self, addresses: Mapping[ReplicaId, str]) -> None:
        """Replace the set of peers, by id. This replica's own id is ignored.

        New peers and changed addresses get a new link. Streams to and from removed peers are closed.
        """
        wanted = {replica: at for replica, at in addresses.items() if replica != self._identity.replica}
        for replica, link in list(self._links.items()):
            if wanted.get(replica) != link.address:
                del self._links[replica]
                closing = asyncio.get_running_loop().create_task(link.close())
                self._closing.add(closing)
                closing.add_done_callback(self._closing.discard)
        for replica, address in wanted.items():
            if replica not in self._links:
                link = PeerLink(
                    peer=replica,
                    address=address,
                    identity=self._identity,
                    host=self._host,
                    security=self._security,
                    randomness=self._randomness,
                    timers=self._timers,
                    next_connection=self._connections.__next__,
                    flush_soon=self._push_soon,
                    frames_received=lambda: self._inbound.counters.frames,
                    positions=self._positions,
                    recorded_disk=self._recorded_disk,
                    feature_level=self._feature_level,
                    batching=self._batching,
                    tracker=None if self._monitor is None else self._monitor.tracker(replica),
                    clock=self._clock,
                )
                link.set_fault(self._fault_towards(replica))
                self._links[replica] = link
                link.start()
        self._inbound.retain(frozenset(wanted), f"not a peer of replica {self._identity.replica}")

    def advertise(self, level: int) -> None:
        """Advertise a higher feature level from now on, and retry the links that were refused."""
        self._identity = self._inbound.identity = msgspec.structs.replace(self._identity, supported_feature_level=level)
        for link in self._links.values():
            link.identity = self._identity
            link.reconnect_now()

    def greet_again(self, peers: frozenset[ReplicaId]) -> None:
        """Make these peers reconnect, because their handshake data may be stale."""
        self._inbound.retain(frozenset(self._links) - peers, "a new handshake is needed")

    def announce_epoch(self) -> None:
        """Send every peer a frame of the current epoch, so that it repeats what it sent too early."""
        self.push()  # a probe would otherwise join the previous epoch's messages
        self.probe_links()

    def probe_links(self) -> None:
        """Send every peer a probe, which its process returns at once."""
        for link in self._links.values():
            link.probe()

    def received_bytes(self) -> dict[ReplicaId, int]:
        """Return how much has come from each peer on its current streams."""
        return {peer: link.received_bytes + self._inbound.received_bytes(peer) for peer, link in self._links.items()}

    async def asked(self, timeout_s: float) -> None:
        """Wait until every peer has answered a handshake or proved unreachable, for at most ``timeout_s``."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                for link in list(self._links.values()):
                    await link.asked.wait()

    def peers(self) -> dict[ReplicaId, PeerState]:
        """Return each peer's connection status."""
        arrived = self._inbound.arrived()
        return {
            replica: PeerState(
                address=link.address,
                connected=link.up,
                heard=replica in arrived,
                problem=link.problem,
                round_trip_s=link.round_trip_s,
                round_trips_s=link.round_trips,
                queued_messages=link.queued_messages,
                counters=link.counters,
            )
            for replica, link in sorted(self._links.items())
        }

    async def measure_round_trips(self, samples: int, timeout_s: float) -> dict[ReplicaId, list[float]]:
        """Return up to ``samples`` round-trip times per peer, in seconds, including any link shaping.

        Probes queue with the messages. A peer that does not reply for ``timeout_s`` yields fewer samples or none. At
        most ``ROUND_TRIPS_KEPT`` are kept.
        """
        samples = min(samples, ROUND_TRIPS_KEPT)
        for link in self._links.values():
            link.forget_round_trips()
        deadline = time.monotonic() + timeout_s
        while time.monotonic() < deadline:
            behind = [link for link in self._links.values() if len(link.round_trips) < samples]
            if not behind:
                break
            for link in behind:
                link.probe()
            await asyncio.sleep(MEASURE_INTERVAL_S)
        return {replica: list(link.round_trips)[:samples] for replica, link in sorted(self._links.items())}

    @property
    def inbound(self) -> InboundCounters:
        """The live counters of incoming traffic."""
        return self._inbound.counters

    # --------------------------------------------------------------------------------------------------------- messages

    def send(self, to: Iterable[ReplicaId], data: bytes) -> None:
        """Queue one encoded message of the current epoch for each peer in ``to``, without waiting.

        The message is dropped for a peer that is unknown, disconnected or too slow, and counted if the peer has a link.
        Raises `MessageTooLarge`, and then sends nothing.
        """
        self.queue(to, data)
        self._push_soon()

    def queue(self, to: Iterable[ReplicaId], data: bytes) -> None:
        """Like `send`, but the caller must call `push` in the same iteration."""
        if len(data) > MESSAGE_BYTES_MAX:
            raise MessageTooLarge(len(data), MESSAGE_BYTES_MAX)
        epoch = self._host.epoch()
        links = self._links
        for replica in to:
            link = links.get(replica)
            if link is not None:
                link.send(data, epoch)

    def push(self, spare: Container[ReplicaId] = (), interval_s: float = 0.0) -> None:
        """Write the queued messages to the sockets, except where a peer is not keeping up.

        The non-quorum followers in ``spare`` get at most one frame per ``interval_s`` (`replica.transport.links`).
        """
        for peer, link in self._links.items():
            if peer in spare:
                link.flush_paced(interval_s)
            else:
                link.flush()

    async def flush(self) -> None:
        """Like `push`; on return the frames are in the sockets."""
        self.push()
        await asyncio.sleep(0)

    @property
    def unsent(self) -> bool:
        """Whether messages are waiting for a `push`, rather than for a slow peer."""
        return any(link.unsent for link in self._links.values())

    def _push_soon(self) -> None:
        if not self._flushing:
            self._flushing = True
            asyncio.get_running_loop().call_soon(self._push_due)

    def _push_due(self) -> None:
        self._flushing = False
        self.push()

    # ----------------------------------------------------------------------------------------------------------- faults

    def set_faults(self, faults: Mapping[ReplicaId, LinkFault], *, heal: bool = False) -> None:
        """Replace the faults on the links to the given peers, at once; with ``heal``, first remove all faults.

        A blocked link keeps an established stream but loses its messages, and no new stream opens while either
        direction is blocked. `NO_FAULT` removes a fault.
        """
        if heal:
            self._faults.clear()
        self._faults.update(faults)
        self._reshape()

    def set_shapes(self, shapes: Mapping[ReplicaId, LinkFault]) -> None:
        """Set the baseline shaping of all links (the topology). Faults apply on top."""
        self._shapes = dict(shapes)
        self._reshape()

    def faults(self) -> dict[ReplicaId, LinkFault]:
        """The faults that are set, by peer."""
        return {peer: fault for peer, fault in sorted(self._faults.items()) if not fault.harmless}

    # -------------------------------------------------------------------------------------------------------- snapshots

    async def fetch_snapshot(
        self,
        peer: ReplicaId,
        *,
        frontier: Frontier,
        epoch: int,
        sink: SnapshotSink,
        stall_s: float = SNAPSHOT_STALL_S,
    ) -> int:
        """Fetch a snapshot that covers at least ``frontier``, from ``epoch`` or later; return its size in bytes.

        ``sink.write`` receives the chunks one at a time, in order, on a worker thread. Raises `SnapshotRefused` (try
        another peer, or retry later if ``busy``), `SnapshotInterrupted` (retry), and the sink's errors. After an error,
        discard the sink's content. Safe to cancel.
        """
        return await snapshots.fetch_snapshot(
            identity=self._identity,
            peer=peer,
            address=self._address_for_snapshots(peer),
            frontier=frontier,
            epoch=epoch,
            sink=sink,
            security=self._security,
            stall_s=stall_s,
        )

    async def learn(self, peer: ReplicaId, *, sink: SnapshotSink, learning: CatchUpReceiver) -> None:
        """Catch up from ``peer`` as a learner, until ``learning`` is done; see `snapshots.learn`.

        Raises `SnapshotRefused`, `SnapshotInterrupted`, and what sink and learning raise.
        """
        await snapshots.learn(
            identity=self._identity,
            peer=peer,
            address=self._address_for_snapshots(peer),
            sink=sink,
            learning=learning,
            security=self._security,
        )

    async def ping(self, peer: ReplicaId, *, timeout_s: float = SNAPSHOT_STALL_S) -> None:
        """Raise `Unanswered` unless the process of a peer answers, whether or not it accepts this replica."""
        address = self._address_for_requests(peer)
        await state_comparison.ping(peer=peer, address=address, security=self._security, timeout_s=timeout_s)

    async def ask(self, peer: ReplicaId, question: bytes, *, timeout_s: float) -> bytes:
        """Send a peer a request outside the protocol. Raises `Unanswered`."""
        address = self._address_for_requests(peer)
        return await state_comparison.ask(
            identity=self._identity,
            peer=peer,
            address=address,
            question=question,
            security=self._security,
            timeout_s=timeout_s,
        )

    # --------------------------------------------------------------------------------------------------------- services

    def reaches(self, peer: ReplicaId) -> bool:
        """Return True if ``peer`` is known, and no injected fault blocks its link."""
        return peer in self._links and not self._fault_towards(peer).blocked

    def channel(self, peer: ReplicaId, *, message_bytes_max: int) -> Channel:
        """Open a dedicated channel to the other services of a peer that `reaches` accepts.

        Replies may have ``message_bytes_max`` bytes, and requests `GRPC_MESSAGE_BYTES_MAX`.
        """
        return open_channel(self._links[peer].address, peer, self._security, message_bytes_max=message_bytes_max)

    @property
    def listener(self) -> Server:
        """The peer server, once started."""
        assert self._server is not None
        return self._server

    def introduction(self) -> Metadata:
        """Return the metadata that identifies this replica in calls to such services."""
        return ((REPLICA_FIELD, str(self._identity.replica)), (DISK_FIELD, self._identity.disk))

    # --------------------------------------------------------------------------------------------------------- internal

    def _address_for_snapshots(self, peer: ReplicaId) -> str:
        link = self._links.get(peer)
        if link is None:
            raise SnapshotInterrupted(peer, "it is not one of the peers")
        if self._fault_towards(peer).blocked:
            raise SnapshotInterrupted(peer, "blocked by an injected fault")
        return link.address

    def _address_for_requests(self, peer: ReplicaId) -> str:
        try:
            return self._address_for_snapshots(peer)
        except SnapshotInterrupted as error:
            raise Unanswered(str(error)) from None

    def _fault_towards(self, peer: ReplicaId) -> LinkFault:
        shape, fault = self._shapes.get(peer, NO_FAULT), self._faults.get(peer, NO_FAULT)
        if fault is NO_FAULT:
            return shape
        return shape.combined(fault)

    def _reshape(self) -> None:
        for replica, link in self._links.items():
            link.set_fault(self._fault_towards(replica))
        self._inbound.faults_changed()

    def _on_handshake(self, peer: ReplicaId) -> None:
        link = self._links.get(peer)
        if link is not None:
            link.reconnect_now()

    def _on_outdated(self, handshake: PeerHandshake, problem: str) -> None:
        link = self._links.get(handshake.replica)
        if link is not None:
            link.refuse_process(handshake.disk, handshake.incarnation, problem)

    async def _probe(self) -> None:
        while True:
            await asyncio.sleep(PROBE_INTERVAL_S)
            self.probe_links()
