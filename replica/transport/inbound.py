"""The receiving half: what a peer opens towards this replica.

A stream begins with a greeting. It is judged twice: here, for what any replica can tell (version, cluster, who is
meant, whether the stream is older than one already accepted), then by the host (membership, the disk on record). Only
after that has the sender a name, and every frame of the stream is from that sender.

One stream a peer counts, the newest by (incarnation, connection). An older one that is still open is ended, and what it
may yet hold is dropped: a reconnect breaks order, and a frame from before must not arrive among those after it.

Frames of another epoch never reach the host. A sender that is behind is told so; of one that is ahead the host is told.
What does not decode is counted, logged and dropped, a message or a frame at a time, and never ends the stream.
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
from replica.kv.features import BASE_LEVEL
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
    Refusal,
    Welcome,
)

from .bounds import GREETING_TIMEOUT_S, NOTICE_INTERVAL_S
from .faults import LinkFault, Randomness, Shaper
from .host import (
    DiskNews,
    EpochSeen,
    Identity,
    PeerArrived,
    PeerDeparted,
    PeerGreeting,
    RefusalCode,
    Refuse,
    TransportHost,
    outdated,
)
from .links import report_failure
from .security import certified, certified_as, replica_name
from .timers import FineTimers

_LOG = logging.getLogger(__name__)


class InboundCounters(msgspec.Struct):
    """What has come in since the start. All of them only grow."""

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
    """One stream of a peer: what comes on it, and what it is told."""

    __slots__ = ("_inbound", "_task", "_timer", "call", "greeting", "noticed_at")

    def __init__(self, inbound: Inbound, call: Call) -> None:
        self._inbound = inbound
        self.call = call
        self.greeting: PeerGreeting | None = None
        """None until it was accepted."""
        self.noticed_at = float("-inf")
        self._task: asyncio.Task[None] | None = None
        """What has to wait on behalf of this stream; it reads no further meanwhile."""
        self._timer: asyncio.TimerHandle | None = asyncio.get_running_loop().call_later(
            GREETING_TIMEOUT_S, self._ungreeted
        )

    # What the engine tells.

    def message(self, data: bytes, /) -> None:
        if self.greeting is not None:
            pause = self._inbound.frame(self, self.greeting.replica, data)
            if pause is not None:
                self._wait(pause)
        else:
            self._stop_timer()
            self._wait(self._inbound.welcome(self, data))

    def half_closed(self) -> None:
        self.call.end()
        self._over()

    def ended(self, _status: Status, _details: str, _trailers: Metadata, /) -> None:
        self._over()

    def writable(self) -> None: ...

    # What the replica does.

    def reply(self, reply: PeerReply) -> None:
        """Send a reply; a peer that does not read them loses them."""
        if not self.call.unsent:
            self.call.send(reply.SerializeToString())

    def end(self, reason: str, status: Status = Status.ABORTED) -> None:
        """End the stream, telling the peer why."""
        self.call.end(status, reason)
        self._over()

    def _wait(self, work: Awaitable[None]) -> None:
        """Read no further until that is done."""
        self.call.pause()
        self._task = asyncio.get_running_loop().create_task(self._until(work))
        self._task.add_done_callback(report_failure)
        if isinstance(work, Coroutine):
            # The stream may end before the task begins.
            self._task.add_done_callback(lambda _: work.close())

    async def _until(self, work: Awaitable[None]) -> None:
        await work
        self.call.resume()

    def _ungreeted(self) -> None:
        self._timer = None
        _LOG.warning("a stream from %s was not greeted in time", self.call.peer)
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
    """Serves `Peer.Connect`: plain calls for each frame, and a task only while something has to be waited for."""

    def __init__(
        self,
        *,
        identity: Identity,
        host: TransportHost,
        randomness: Randomness,
        timers: FineTimers,
        fault_towards: Callable[[ReplicaId], LinkFault],
        greeted: Callable[[ReplicaId], None],
        news: DiskNews,
        feature_level: Callable[[], int] = lambda: BASE_LEVEL,
        mutual: bool = False,
    ) -> None:
        """``mutual``: a peer's certificate must name the replica that it says to be."""
        self.counters = InboundCounters()
        self._identity = identity
        self._host = host
        self._randomness = randomness
        self._timers = timers
        self._fault_towards = fault_towards
        self._greeted = greeted
        self._news = news
        self._feature_level = feature_level
        self._mutual = mutual
        self._streams: dict[ReplicaId, _Stream] = {}
        self._newest: dict[ReplicaId, tuple[int, int]] = {}
        self._disks: dict[ReplicaId, str] = {}
        """Whose starts and connections those are: another disk counts its own, and is the host's business."""
        self._starts: dict[ReplicaId, bytes] = {}
        """Of which start they are."""
        self._unblocked = asyncio.Event()

    def arrived(self) -> frozenset[ReplicaId]:
        """The peers that have a stream to this replica."""
        return frozenset(self._streams)

    def retain(self, peers: frozenset[ReplicaId], reason: str) -> None:
        """End the streams of everybody else, who are told the reason."""
        for replica in [replica for replica in self._streams if replica not in peers]:
            self._streams.pop(replica).end(reason)

    def faults_changed(self) -> None:
        """Look again whether an answer that was held back may go."""
        self._unblocked.set()
        self._unblocked = asyncio.Event()

    def accept(self, call: Call) -> _Stream:
        """A peer opens a stream."""
        return _Stream(self, call)

    def over(self, stream: _Stream) -> None:
        """A stream has ended."""
        greeting = stream.greeting
        if greeting is not None and self._streams.get(greeting.replica) is stream:
            del self._streams[greeting.replica]
            self._host.notified(PeerDeparted(greeting.replica))

    # ------------------------------------------------------------------------------------------------------- greeting

    async def welcome(self, stream: _Stream, first: bytes) -> None:
        """Judge the greeting, answer it, and take the stream on."""
        try:
            async with asyncio.timeout(GREETING_TIMEOUT_S):
                refusal = await self._judge(stream, first)
        except TimeoutError:
            _LOG.warning("the greeting from %s was not answered in time", stream.call.peer)
            stream.end("the greeting was not answered in time", Status.DEADLINE_EXCEEDED)
            return
        if refusal is not None:
            self._refuse(stream, refusal)

    async def _judge(self, stream: _Stream, first: bytes) -> Refuse | None:
        """Take the stream on, or say why not."""
        try:
            frame = PeerFrame.FromString(first)
        except DecodeError:
            frame = PeerFrame()
        if frame.WhichOneof("content") != "greeting":
            self.counters.malformed_frames += 1
            return Refuse(RefusalCode.VERSION, "expected a greeting as the first frame of a stream")
        greeting = PeerGreeting(
            replica=frame.greeting.replica,
            disk=frame.greeting.disk,
            incarnation=frame.greeting.incarnation,
            connection=frame.greeting.connection,
            epoch=frame.greeting.epoch,
            protocol=frame.greeting.protocol,
            admitted=frame.greeting.admitted,
            past=_past(frame.greeting),
            supported_feature_level=frame.greeting.supported_feature_level or BASE_LEVEL,
            feature_level=frame.greeting.feature_level or BASE_LEVEL,
        )
        refusal = (
            judge(frame.greeting, self._identity)
            or self._judge_certificate(stream.call, greeting)
            or self._check_feature_level(greeting)
            or (self._judge_order(greeting) if self._starts.get(greeting.replica) == greeting.start else None)
        )
        if refusal is not None:
            return refusal
        # Whether another start is a later one is for the host to say: it knows what has become of the disk.
        verdict = await self._host.greeted(greeting)
        while self._fault_towards(greeting.replica).blocked:
            # The way back is cut: as on a real network, no new connection comes about.
            await self._unblocked.wait()
        if isinstance(verdict, Refuse):
            return verdict
        # The verdict may have taken a while, and a newer stream may have come.
        refusal = self._judge_order(greeting)
        if refusal is None:
            self._take_on(stream, greeting, admitted=verdict.admitted)
        return refusal

    def _take_on(self, stream: _Stream, greeting: PeerGreeting, *, admitted: bool) -> None:
        stream.greeting = greeting
        before = self._newest.get(greeting.replica)
        self._newest[greeting.replica] = (greeting.incarnation, greeting.connection)
        self._disks[greeting.replica] = greeting.disk
        self._starts[greeting.replica] = greeting.start
        previous = self._streams.get(greeting.replica)
        self._streams[greeting.replica] = stream
        if previous is not None:
            previous.end("a newer stream has replaced this one")
        welcome = Welcome(
            epoch=self._host.epoch(),
            disk=self._identity.disk,
            incarnation=self._identity.incarnation,
            admitted=admitted,
            supported_feature_level=self._identity.supported_feature_level,
            feature_level=self._feature_level(),
        )
        stream.reply(PeerReply(welcome=welcome))
        self._greeted(greeting.replica)
        restarted = before is not None and before[0] < greeting.incarnation
        self._host.notified(PeerArrived(greeting.replica, greeting.incarnation, restarted))
        if greeting.epoch > self._host.epoch():
            self._host.notified(EpochSeen(greeting.replica, greeting.epoch))

    def _judge_certificate(self, call: Call, greeting: PeerGreeting) -> Refuse | None:
        if not self._mutual or certified(call.auth, greeting.replica):
            return None
        return Refuse(
            RefusalCode.CERTIFICATE,
            f"the greeting is from replica {greeting.replica}, the certificate is that of {certified_as(call.auth)}: "
            f"it must name {replica_name(greeting.replica)}",
        )

    def _check_feature_level(self, greeting: PeerGreeting) -> Refuse | None:
        problem = outdated(greeting.replica, greeting.supported_feature_level, self._feature_level())
        return Refuse(RefusalCode.VERSION, problem) if problem else None

    def _judge_order(self, greeting: PeerGreeting) -> Refuse | None:
        newest = self._newest.get(greeting.replica)
        if (
            newest is None
            or self._disks[greeting.replica] != greeting.disk
            or newest < (greeting.incarnation, greeting.connection)
        ):
            return None
        return Refuse(
            RefusalCode.STALE_CONNECTION,
            f"incarnation {greeting.incarnation}, connection {greeting.connection} of replica {greeting.replica} "
            "has been replaced by a newer one; are two processes running on the same data?",
        )

    def _refuse(self, stream: _Stream, refusal: Refuse) -> None:
        self.counters.refused += 1
        _LOG.warning("refused a stream from %s (%s): %s", stream.call.peer, refusal.code.name, refusal.message)
        told = Refusal(code=int(refusal.code), message=refusal.message, disk=self._identity.disk)  # type: ignore[arg-type]
        stream.reply(PeerReply(refusal=told))
        stream.call.end()

    # --------------------------------------------------------------------------------------------------------- frames

    def frame(self, stream: _Stream, sender: ReplicaId, data: bytes) -> Awaitable[None] | None:
        """Hand one frame to the host; what the host wants to be waited for comes back."""
        counters = self.counters
        if self._streams.get(sender) is not stream:
            counters.dropped_stale += 1
            return None
        batch = read_messages(data) or self._messages_of(sender, data)
        if batch is None:
            return None
        if batch.sent_us:
            self._echo(stream, sender, batch.sent_us)
        if batch.commits:
            self._news.heard[sender] = batch.commits
        epoch = self._host.epoch()
        if batch.epoch != epoch:
            counters.dropped_epoch += 1
            self._other_epoch(stream, sender, batch.epoch, epoch)
            return None
        try:
            messages = list(map(self._host.decode, batch.messages))
        except ValueError:
            messages = self._sound(sender, batch.messages)
        counters.frames += 1
        counters.bytes += len(data)
        if not messages:
            return None
        counters.messages += len(messages)
        return self._host.received(sender, messages)

    def _messages_of(self, sender: ReplicaId, data: bytes) -> Messages | None:
        """What an unusual frame holds."""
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

    def _sound(self, sender: ReplicaId, encoded: Iterable[bytes]) -> list[Any]:
        """The messages that decode, of a frame in which one does not: they are worth having."""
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

    def _echo(self, stream: _Stream, sender: ReplicaId, sent_us: int) -> None:
        """Send a probe back, shaped like any message on the way to that peer."""
        reply = PeerReply(echo=Echo(sent_us=sent_us))
        fault = self._fault_towards(sender)
        if fault.harmless:
            stream.reply(reply)
            return
        now = time.monotonic()
        arrival = Shaper(fault, self._randomness).arrival(now, 0)
        if arrival is not None:
            self._timers.call_later(arrival - now, lambda: stream.reply(reply))


def judge(greeting: Greeting, identity: Identity) -> Refuse | None:
    """What any replica can tell of a greeting. Pure."""
    if greeting.wire_version != WIRE_VERSION:
        return Refuse(
            RefusalCode.VERSION,
            f"replica {identity.replica} speaks version {WIRE_VERSION} of the wire contract, "
            f"not {greeting.wire_version}",
        )
    if greeting.cluster != identity.cluster:
        return Refuse(
            RefusalCode.WRONG_CLUSTER,
            f"replica {identity.replica} belongs to cluster {identity.cluster!r}, not {greeting.cluster!r}",
        )
    if greeting.recipient != identity.replica:
        return Refuse(
            RefusalCode.WRONG_RECIPIENT,
            f"replica {identity.replica} answers here, not replica {greeting.recipient}: check the addresses",
        )
    if greeting.replica in {0, identity.replica}:
        return Refuse(
            RefusalCode.NOT_A_MEMBER,
            f"replica {greeting.replica} cannot be a peer of replica {identity.replica}",
        )
    if len(greeting.starts) > STARTS_MAX or any(len(start.token) > TOKEN_BYTES for start in greeting.starts):
        return Refuse(
            RefusalCode.VERSION,
            f"a greeting tells of {STARTS_MAX} starts at most, and a token has {TOKEN_BYTES} bytes",
        )
    return None


def _past(greeting: Greeting) -> DiskHistory:
    starts = tuple(Start(start.number, start.token, start.commits) for start in greeting.starts)
    return DiskHistory(starts, greeting.commits)
