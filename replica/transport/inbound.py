"""The receiving side of the peer transport: validates handshakes and delivers incoming frames to the replica.

A handshake is checked twice: here (release, cluster, recipient, and whether a newer stream exists), then by the
replica's `TransportHost` (membership and the recorded disk). The stream's later frames are attributed to that peer.

Only a peer's newest stream is valid, ordered by incarnation (its count of starts) and connection number. An older one
is closed and its remaining frames are dropped, so that no frame from before a reconnect arrives among later ones.

Frames of another epoch never reach the host: a sender that is behind gets a notice, and one that is ahead is reported
to the host. Undecodable messages and frames are counted, logged and dropped, and never close the stream.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from typing import Any

import msgspec
from google.protobuf.message import DecodeError

from replica.consensus.interface import ReplicaId
from replica.driver.link_monitor import LinkMonitor
from replica.kv.features import BASE_LEVEL
from replica.peering.handshake import RefusalCode, Refuse
from replica.rpc import Call, Metadata, Status
from replica.storage.rollback import STARTS_MAX, TOKEN_BYTES, DiskHistory, Start
from replica.wire.hot import Messages, read_messages
from replica.wire.typed import (
    WIRE_VERSION,
    Echo,
    EpochNotice,
    Greeting,
    PeerFrame,
    PeerReply,
    ReadProgress,
    Refusal,
    Welcome,
)

from .bounds import HANDSHAKE_TIMEOUT_S, NOTICE_INTERVAL_S
from .faults import LinkFault, Randomness, Shaper
from .host import (
    EpochSeen,
    Identity,
    LogPositions,
    PeerArrived,
    PeerDeparted,
    PeerEnteredEpoch,
    PeerHandshake,
    TransportHost,
    check_release,
)
from .links import report_failure
from .security import certified, certified_as, replica_name
from .timers import FineTimers

_LOG = logging.getLogger(__name__)


class InboundCounters(msgspec.Struct):
    """Monotonic counters of incoming traffic."""

    frames: int = 0
    messages: int = 0
    bytes: int = 0
    refused: int = 0
    malformed_frames: int = 0
    malformed_messages: int = 0
    dropped_stale: int = 0
    """Frames of a stream that a newer one has replaced."""
    dropped_epoch: int = 0
    """Frames of another epoch."""


class _Stream:
    """One incoming stream of a peer."""

    __slots__ = ("_inbound", "_task", "_timer", "call", "epoch", "handshake", "noticed_at")

    def __init__(self, inbound: Inbound, call: Call) -> None:
        self._inbound = inbound
        self.call = call
        self.handshake: PeerHandshake | None = None
        """None until it was accepted."""
        self.epoch = 0
        """The epoch of the handshake, or of the last frame that was delivered."""
        self.noticed_at = float("-inf")
        self._task: asyncio.Task[None] | None = None
        """Pending work for this stream; reading is paused until it completes."""
        self._timer: asyncio.TimerHandle | None = asyncio.get_running_loop().call_later(
            HANDSHAKE_TIMEOUT_S, self._handshake_timed_out
        )

    # Callbacks of the gRPC engine.

    def message(self, data: bytes, /) -> None:
        if self.handshake is not None:
            pause = self._inbound.frame(self, self.handshake.replica, data)
            if pause is not None:
                self._wait(pause)
        else:
            self._stop_timer()
            self._wait(self._inbound.welcome(self, data))

    def part(self, *, first: bool) -> None:
        assert self.handshake is not None
        # While reading is paused, bytes only fill a buffer.
        self._inbound.part(self, self.handshake.replica, reading=self._task is None or self._task.done())

    def half_closed(self) -> None:
        self.call.end()
        self._over()

    def ended(self, _status: Status, _details: str, _trailers: Metadata, /) -> None:
        self._over()

    def writable(self) -> None: ...

    # Actions of the replica.

    def reply(self, reply: PeerReply) -> None:
        """Send a reply; a peer that does not read them loses them."""
        if not self.call.unsent:
            self.call.send(reply.SerializeToString())

    def end(self, reason: str, status: Status = Status.ABORTED) -> None:
        """Close the stream with a reason for the peer."""
        self.call.end(status, reason)
        self._over()

    def _wait(self, work: Awaitable[None]) -> None:
        """Pause reading until ``work`` completes."""
        self.call.pause()
        self._task = asyncio.get_running_loop().create_task(self._until(work))
        self._task.add_done_callback(report_failure)
        if isinstance(work, Coroutine):
            # The stream may end before the task begins.
            self._task.add_done_callback(lambda _: work.close())

    async def _until(self, work: Awaitable[None]) -> None:
        await work
        self.call.resume()

    def _handshake_timed_out(self) -> None:
        self._timer = None
        _LOG.warning("a stream from %s sent no handshake in time", self.call.peer)
        self.end("", Status.OK)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _over(self) -> None:
        self._stop_timer()
        if self._task is not None and self._task is not asyncio.current_task():
            self._task.cancel()
        self._inbound.over(self)


class Inbound:
    """Serves `Peer.Connect` with plain callbacks, and starts a task only when it has to wait."""

    def __init__(
        self,
        *,
        identity: Identity,
        host: TransportHost,
        randomness: Randomness,
        timers: FineTimers,
        fault_towards: Callable[[ReplicaId], LinkFault],
        on_handshake: Callable[[ReplicaId], None],
        on_outdated: Callable[[PeerHandshake, str], None],
        positions: LogPositions,
        feature_level: Callable[[], int] = lambda: BASE_LEVEL,
        mutual: bool = False,
        monitor: LinkMonitor | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """With ``mutual``, a peer's certificate must name the replica that it claims to be.

        ``on_outdated`` receives each handshake that is refused for its release, with the reason.
        """
        self.counters = InboundCounters()
        self.identity = identity
        self._host = host
        self._randomness = randomness
        self._timers = timers
        self._fault_towards = fault_towards
        self._on_handshake = on_handshake
        self._on_outdated = on_outdated
        self._positions = positions
        self._feature_level = feature_level
        self._mutual = mutual
        self._monitor = monitor or LinkMonitor()
        self._clock = clock
        self._streams: dict[ReplicaId, _Stream] = {}
        self._newest: dict[ReplicaId, tuple[int, int]] = {}
        self._disks: dict[ReplicaId, str] = {}
        """The disk that those numbers belong to. A different disk counts afresh, and the host checks it."""
        self._starts: dict[ReplicaId, bytes] = {}
        """The start token that those numbers belong to."""
        self._unblocked = asyncio.Event()

    def received_bytes(self, peer: ReplicaId) -> int:
        """Return the size of the frames of a peer's current stream."""
        stream = self._streams.get(peer)
        return 0 if stream is None else stream.call.link.connection.received_bytes

    def arrived(self) -> frozenset[ReplicaId]:
        """Return the peers that have an open stream to this replica."""
        return frozenset(self._streams)

    def retain(self, peers: frozenset[ReplicaId], reason: str) -> None:
        """Close the streams of all other peers."""
        for replica in [replica for replica in self._streams if replica not in peers]:
            self._streams.pop(replica).end(reason)

    def faults_changed(self) -> None:
        """Wake the handshakes that an injected block holds back."""
        self._unblocked.set()
        self._unblocked = asyncio.Event()

    def accept(self, call: Call) -> _Stream:
        """Accept a new stream."""
        return _Stream(self, call)

    def over(self, stream: _Stream) -> None:
        """Unregister a stream that has ended."""
        handshake = stream.handshake
        if handshake is not None and self._streams.get(handshake.replica) is stream:
            del self._streams[handshake.replica]
            self._host.notified(PeerDeparted(handshake.replica))

    # ------------------------------------------------------------------------------------------------------- handshake

    async def welcome(self, stream: _Stream, first: bytes) -> None:
        """Validate a handshake and reply to it."""
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                refusal = await self._validate(stream, first)
        except TimeoutError:
            _LOG.warning("the handshake from %s was not answered in time", stream.call.peer)
            stream.end("the handshake was not answered in time", Status.DEADLINE_EXCEEDED)
            return
        if refusal is not None:
            self._refuse(stream, refusal)

    async def _validate(self, stream: _Stream, first: bytes) -> Refuse | None:
        """Register the stream, or return why it is refused."""
        try:
            frame = PeerFrame.FromString(first)
        except DecodeError:
            frame = PeerFrame()
        if frame.WhichOneof("content") != "greeting":
            self.counters.malformed_frames += 1
            return Refuse(RefusalCode.VERSION, "expected a handshake as the first frame of a stream")
        handshake = PeerHandshake(
            replica=frame.greeting.replica,
            disk=frame.greeting.disk,
            incarnation=frame.greeting.incarnation,
            connection=frame.greeting.connection,
            epoch=frame.greeting.epoch,
            protocol=frame.greeting.protocol,
            admitted=frame.greeting.admitted,
            past=_past(frame.greeting),
            supported_feature_level=frame.greeting.supported_feature_level,
            feature_level=frame.greeting.feature_level,
            founding_options=dict(frame.greeting.founding_options),
            peer_address=frame.greeting.peer_address,
            recipient_disk=frame.greeting.recipient_disk,
            protocols=tuple(frame.greeting.protocols),
            release_feature_level=frame.greeting.release_feature_level,
        )
        refusal = (
            validate_handshake(frame.greeting, self.identity)
            or self._check_certificate(stream.call, handshake)
            or self._check_feature_level(handshake)
            or (self._check_order(handshake) if self._starts.get(handshake.replica) == handshake.start else None)
        )
        if refusal is not None:
            return refusal
        # Only the host knows the disk's history, so it decides whether a different start is a later one.
        verdict = await self._host.check_handshake(handshake)
        while self._fault_towards(handshake.replica).blocked:
            # The return path is blocked, so no connection is established, as on a real network.
            await self._unblocked.wait()
        if isinstance(verdict, Refuse):
            return verdict
        # The verdict may have taken a while, and a newer stream may have come.
        refusal = self._check_order(handshake)
        if refusal is None:
            self._register(stream, handshake, admitted=verdict.admitted)
        return refusal

    def _register(self, stream: _Stream, handshake: PeerHandshake, *, admitted: bool) -> None:
        stream.handshake, stream.epoch = handshake, handshake.epoch
        stream.call.on_partial = stream.part
        self._monitor.tracker(handshake.replica).forget_messages()
        before = self._newest.get(handshake.replica)
        self._newest[handshake.replica] = (handshake.incarnation, handshake.connection)
        self._disks[handshake.replica] = handshake.disk
        self._starts[handshake.replica] = handshake.start
        previous = self._streams.get(handshake.replica)
        self._streams[handshake.replica] = stream
        if previous is not None:
            previous.end("a newer stream has replaced this one")
        welcome = Welcome(
            epoch=self._host.epoch(),
            disk=self.identity.disk,
            incarnation=self.identity.incarnation,
            admitted=admitted,
            supported_feature_level=self.identity.supported_feature_level,
            feature_level=self._feature_level(),
        )
        stream.reply(PeerReply(welcome=welcome))
        self._on_handshake(handshake.replica)
        restarted = before is not None and before[0] < handshake.incarnation
        self._host.notified(PeerArrived(handshake.replica, handshake.incarnation, restarted))
        if handshake.epoch > self._host.epoch():
            self._host.notified(EpochSeen(handshake.replica, handshake.epoch))

    def _check_certificate(self, call: Call, handshake: PeerHandshake) -> Refuse | None:
        if not self._mutual or certified(call.auth, handshake.replica):
            return None
        return Refuse(
            RefusalCode.CERTIFICATE,
            f"the handshake is from replica {handshake.replica}, the certificate is that of {certified_as(call.auth)}: "
            f"it must name {replica_name(handshake.replica)}",
        )

    def _check_feature_level(self, handshake: PeerHandshake) -> Refuse | None:
        level = self._feature_level()
        if problem := check_release(handshake.replica, handshake.release_feature_level, level):
            self._on_outdated(handshake, problem)
        elif handshake.supported_feature_level < level:
            problem = f"replica {handshake.replica} has not advertised feature level {level} yet, and will now"
        return Refuse(RefusalCode.VERSION, problem) if problem else None

    def _check_order(self, handshake: PeerHandshake) -> Refuse | None:
        newest = self._newest.get(handshake.replica)
        if (
            newest is None
            or self._disks[handshake.replica] != handshake.disk
            or newest < (handshake.incarnation, handshake.connection)
        ):
            return None
        return Refuse(
            RefusalCode.STALE_CONNECTION,
            f"incarnation {handshake.incarnation}, connection {handshake.connection} of replica {handshake.replica} "
            "has been replaced by a newer one; are two processes running on the same data?",
        )

    def _refuse(self, stream: _Stream, refusal: Refuse) -> None:
        self.counters.refused += 1
        _LOG.warning("refused a stream from %s (%s): %s", stream.call.peer, refusal.code.name, refusal.message)
        refusal_message = Refusal(code=int(refusal.code), message=refusal.message, disk=self.identity.disk)  # type: ignore[arg-type]
        refusal_message.feature_level = self._feature_level()
        stream.reply(PeerReply(refusal=refusal_message))
        stream.call.end()

    # --------------------------------------------------------------------------------------------------------- frames

    def frame(self, stream: _Stream, sender: ReplicaId, data: bytes) -> Awaitable[None] | None:
        """Deliver one frame to the host, and return its backpressure awaitable, if any."""
        counters = self.counters
        if self._streams.get(sender) is not stream:
            counters.dropped_stale += 1
            return None
        batch = read_messages(data) or self._messages_of(sender, data)
        if batch is None:
            return None
        if batch.sent_us:
            self._monitor.tracker(sender).on_probe_received(batch.sent_us)
            self._reply_shaped(stream, sender, PeerReply(echo=Echo(sent_us=batch.sent_us)))
        if batch.commits:
            self._positions.heard[sender] = batch.commits
        epoch = self._host.epoch()
        if batch.epoch != epoch:
            counters.dropped_epoch += 1
            self._other_epoch(stream, sender, batch.epoch, epoch)
            return None
        if stream.epoch != epoch:
            stream.epoch = epoch
            self._monitor.tracker(sender).forget_messages()
            self._host.notified(PeerEnteredEpoch(sender))
        try:
            messages = list(map(self._host.decode, batch.messages))
        except ValueError:
            messages = self._decode_valid(sender, batch.messages)
        counters.frames += 1
        counters.bytes += len(data)
        if not messages:
            return None
        counters.messages += len(messages)
        return self._host.received(sender, messages)

    def part(self, stream: _Stream, sender: ReplicaId, *, reading: bool) -> None:
        """Count part of a frame as contact with its sender, and report it if the protocol will get the frame."""
        tracker = self._monitor.tracker(sender)
        due = tracker.on_part_received(self._clock())
        if due and reading and self._monitor.replicating:
            self._reply_shaped(stream, sender, PeerReply(read_progress=ReadProgress()))

    def _messages_of(self, sender: ReplicaId, data: bytes) -> Messages | None:
        """Parse a frame with protobuf, when the fast parser declined it."""
        try:
            frame = PeerFrame.FromString(data)
        except DecodeError as error:
            self.counters.malformed_frames += 1
            _LOG.warning("dropped a frame from replica %d that does not decode: %s", sender, error)
            return None
        if frame.WhichOneof("content") != "messages":
            self.counters.malformed_frames += 1
            _LOG.warning("dropped a frame from replica %d that holds no messages", sender)
            return None
        return Messages(
            frame.messages.epoch, list(frame.messages.messages), frame.messages.sent_us, frame.messages.commits
        )

    def _decode_valid(self, sender: ReplicaId, encoded: Iterable[bytes]) -> list[Any]:
        """Decode the valid messages of a frame that contains a malformed one."""
        messages = []
        for data in encoded:
            try:
                messages.append(self._host.decode(data))
            except ValueError as error:
                self.counters.malformed_messages += 1
                _LOG.warning("dropped a message from replica %d that does not decode: %s", sender, error)
        return messages

    def _other_epoch(self, stream: _Stream, sender: ReplicaId, theirs: int, ours: int) -> None:
        now = time.monotonic()
        if now - stream.noticed_at < NOTICE_INTERVAL_S:
            return
        stream.noticed_at = now
        if theirs > ours:
            self._host.notified(EpochSeen(sender, theirs))
        elif not self._fault_towards(sender).blocked:
            stream.reply(PeerReply(epoch_notice=EpochNotice(epoch=ours)))

    def _reply_shaped(self, stream: _Stream, sender: ReplicaId, reply: PeerReply) -> None:
        """Send a reply, shaped like any message on the way to that peer."""
        fault = self._fault_towards(sender)
        if fault.harmless:
            stream.reply(reply)
            return
        now = time.monotonic()
        arrival = Shaper(fault, self._randomness).arrival(now, 0)
        if arrival is not None:
            self._timers.call_later(arrival - now, lambda: stream.reply(reply))


def validate_handshake(handshake: Greeting, identity: Identity) -> Refuse | None:
    """Run the checks that need no state: version, cluster, recipient and size limits."""
    if handshake.wire_version != WIRE_VERSION:
        return Refuse(
            RefusalCode.VERSION,
            f"replica {identity.replica} speaks version {WIRE_VERSION} of the wire contract, "
            f"not {handshake.wire_version}",
        )
    if handshake.cluster != identity.cluster:
        return Refuse(
            RefusalCode.WRONG_CLUSTER,
            f"replica {identity.replica} belongs to cluster {identity.cluster!r}, not {handshake.cluster!r}",
        )
    if handshake.recipient != identity.replica:
        return Refuse(
            RefusalCode.WRONG_RECIPIENT,
            f"replica {identity.replica} answers here, not replica {handshake.recipient}: check the addresses",
        )
    if handshake.replica in {0, identity.replica}:
        return Refuse(
            RefusalCode.NOT_A_MEMBER,
            f"replica {handshake.replica} cannot be a peer of replica {identity.replica}",
        )
    if len(handshake.starts) > STARTS_MAX or any(len(start.token) > TOKEN_BYTES for start in handshake.starts):
        return Refuse(
            RefusalCode.VERSION,
            f"a handshake lists at most {STARTS_MAX} starts, and a token has {TOKEN_BYTES} bytes",
        )
    return None


def _past(handshake: Greeting) -> DiskHistory:
    starts = tuple(Start(start.number, start.token, start.commits) for start in handshake.starts)
    return DiskHistory(starts, handshake.commits)
