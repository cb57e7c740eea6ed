"""The sending side of the peer transport: one reconnecting stream with a bounded send queue for each peer.

A `PeerLink` connects, completes the handshake, sends frames until the stream breaks, backs off, and repeats. One task
does the connecting. On an established stream everything is a plain call: `PeerLink.flush` writes to the socket, and
replies (epoch notices and echoes) are handled as they arrive.

- Messages sent while the link is *down* are dropped. The protocol is notified when it comes up, and retransmits.
- While it is *up* they join a bounded queue, which each `PeerLink.flush` sends as one frame. The transport flushes at
  the end of the event loop iteration, except for non-quorum followers (see *Pacing*).
- The queue holds one epoch's messages. The first message of the next epoch discards them as obsolete.
- A frame leaves only once the socket has taken the previous one. A slow peer's queue fills and then drops, so it costs
  bounded memory and delays no other peer.
- A probe keeps its place in the queue, so its echo is a receipt for all that was sent before it. The link's
  `LinkTracker` uses receipts to recognize a message that is still on its way, which is not queued again.
- Injected delay and loss (`replica.transport.faults`) apply before the queue; without them the cost is one comparison.
- Each connection attempt takes the next connection number of this process, so that the peer can order streams.

**Pacing.** A leader decides with its fastest quorum. Non-quorum followers need every command, but not at once, and each
frame costs a follower a wake-up, an fsync and a reply however small it is. So they get at most one frame per interval.
Unlike thrifty Paxos, which sends only to a quorum and needs a timeout to find another, every peer gets everything. If
no peer replies for a few milliseconds the quorum may be stuck, and held messages leave early; a failed member therefore
delays a decision by at most one interval. The first message after a pause is never held, so a lightly loaded cluster is
not delayed. `replica.driver.pacing` has the rule.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, TypeAlias

import msgspec
from google.protobuf.message import DecodeError

from replica.consensus.interface import ReplicaId
from replica.consensus.links import LARGE_BYTES
from replica.driver.link_tracker import LinkTracker
from replica.driver.pacing import Pacer
from replica.kv.features import BASE_LEVEL
from replica.peering.handshake import RefusalCode
from replica.rpc import Call, Metadata, Status
from replica.wire.hot import encode_messages
from replica.wire.typed import PEER, WIRE_VERSION, Greeting, PeerFrame, PeerReply, Start, method_path

from .bounds import (
    BACKOFF_FIRST_S,
    BACKOFF_MAX_S,
    FRAME_TARGET_BYTES,
    HANDSHAKE_TIMEOUT_S,
    MESSAGE_OVERHEAD_BYTES,
    QUEUE_BYTES_MAX,
    QUEUE_MESSAGES_MAX,
    QUEUE_RESERVE_BYTES,
    ROUND_TRIP_GAIN,
    ROUND_TRIPS_KEPT,
    SMALL_MESSAGE_BYTES,
)
from .channels import Security, open_channel
from .faults import NO_FAULT, DelayPump, LinkFault, Randomness, Shaper
from .host import (
    EpochSeen,
    Identity,
    LinkDown,
    LinkRefused,
    LinkUp,
    LogPositions,
    PeerNotListening,
    TransportHost,
    outdated_reason,
)
from .timers import FineTimers

_LOG = logging.getLogger(__name__)

_CONNECT = method_path(PEER, "Connect")

_Shaped: TypeAlias = tuple[int, bytes, int]
"""An item of the delay line: epoch and message, or an empty message and a probe's time in microseconds."""

_PART: Final[_Shaped] = (-1, b"", 0)
"""The item that stands for part of a message which the delay line is still transmitting."""


class LinkCounters(msgspec.Struct):
    """Monotonic counters of one link."""

    connections: int = 0
    frames: int = 0
    messages: int = 0
    bytes: int = 0
    dropped_down: int = 0
    """Sent while the link was down."""
    dropped_full: int = 0
    """Sent while the queue was full."""
    dropped_epoch: int = 0
    """Still queued when a later epoch began."""
    dropped_fault: int = 0
    """Lost to an injected fault."""
    repeats: int = 0
    """Not sent, because an identical message was still on its way."""
    round_trips: int = 0
    """Those that were measured."""


class PeerLink:
    """One outgoing stream. Not thread-safe: create, use and close it on the event loop."""

    def __init__(
        self,
        *,
        peer: ReplicaId,
        address: str,
        identity: Identity,
        host: TransportHost,
        security: Security,
        randomness: Randomness,
        timers: FineTimers,
        next_connection: Callable[[], int],
        flush_soon: Callable[[], None],
        positions: LogPositions,
        frames_received: Callable[[], int],
        recorded_disk: Callable[[ReplicaId], int],
        feature_level: Callable[[], int] = lambda: BASE_LEVEL,
        batching: bool = True,
        tracker: LinkTracker | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """``flush_soon`` schedules a `flush` for the end of the iteration. ``frames_received`` counts frames of all
        peers. ``clock`` is that of the ``tracker``.
        """
        self.peer = peer
        self.address = address
        self.counters = LinkCounters()
        self.up = False
        self.round_trip_s: float | None = None
        """Smoothed; None until it was measured since the link was last shaped."""
        self.round_trips: deque[float] = deque(maxlen=ROUND_TRIPS_KEPT)
        """The latest samples, in seconds, under the link's current shaping."""
        self.problem = "connecting"
        """Why the link is down, in words; empty while it is up."""
        self.identity = identity
        self._host = host
        self._security = security
        self._randomness = randomness
        self._timers = timers
        self._next_connection = next_connection
        self._flush_soon = flush_soon
        self._positions = positions
        self._recorded_disk = recorded_disk
        self._feature_level = feature_level
        self._frame_target_bytes = FRAME_TARGET_BYTES if batching else 0
        """A frame holds at least one message."""
        self._queue: list[bytes] = []
        self._queue_bytes = 0
        self._queue_epoch = 0
        self._tracker = tracker
        self._clock = clock
        self._probes: deque[tuple[int, int]] = deque()
        """The queued probes, each with the value that `LinkCounters.messages` has at its turn, and its time."""
        self._timed_probes: deque[int] = deque(maxlen=QUEUE_MESSAGES_MAX)
        """The times of the probes in flight that measure `round_trips`."""
        self._call: Call | None = None
        """The stream, while the link is up."""
        self._stream: _Stream | None = None
        self._refused: dict[tuple[str, int], str] = {}
        """The last of the peer's processes that was refused for its release, with the reason."""
        self._fault = NO_FAULT
        self._pump: DelayPump[_Shaped] | None = None
        self._pacer = Pacer(self.flush, frames_received, asyncio.get_running_loop())
        self._reconnect = asyncio.Event()
        self.asked = asyncio.Event()
        """Set once the peer has answered a handshake, or could not be reached."""
        self._task: asyncio.Task[None] | None = None

    # -------------------------------------------------------------------------------------------------------- interface

    def start(self) -> None:
        """Start connecting."""
        assert self._task is None
        self._task = asyncio.get_running_loop().create_task(self._run(), name=f"link to replica {self.peer}")
        self._task.add_done_callback(report_failure)

    async def close(self) -> None:
        """End the stream and the task, and drop queued and delayed messages."""
        self._drop_queue()
        if self._pump is not None:
            self._pump.close()
        if self.up:
            self.problem = "closed"
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def send(self, data: bytes, epoch: int) -> None:
        """Queue one encoded message of ``epoch``, or drop and count it. The caller must arrange a `flush`."""
        size, tracker = len(data), self._tracker
        if not self.up:
            self.counters.dropped_down += 1
            return
        if size >= LARGE_BYTES and tracker is not None and tracker.is_repeat(data, self._clock()):
            self.counters.repeats += 1
            data, size = b"", 0
        elif self._pump is None:
            if not self._enqueue(data, epoch):
                return
        elif not self._pump.push(size, (epoch, data, 0), _PART):
            self.counters.dropped_fault += 1
            return
        if tracker is not None:
            tracker.unprobed_bytes += size
            is_tracked = size >= LARGE_BYTES or tracker.unprobed_bytes >= tracker.tracked_from_bytes
            if is_tracked and tracker.on_sent(data, self._clock()):
                self._send_probe()

    def flush(self) -> None:
        """Write the queue to the socket, unless the peer is not keeping up."""
        call = self._call
        if call is None or not (self._queue or self._probes):
            return
        while (self._queue or self._probes) and not call.unsent:
            call.push(self._take())

    def flush_paced(self, interval_s: float) -> None:
        """Flush, but at most once per interval."""
        if self._queue:
            self._pacer.offer(self._queue_bytes, interval_s)

    @property
    def unsent(self) -> bool:
        """Whether messages are waiting for a `flush`, rather than for a slow peer."""
        return bool(self._queue) and self._call is not None and not self._call.unsent

    @property
    def queued_messages(self) -> int:
        return len(self._queue)

    @property
    def fault(self) -> LinkFault:
        """The link's current shaping."""
        return self._fault

    def set_fault(self, fault: LinkFault) -> None:
        """Shape the link from the next message on. Messages in flight keep their arrival times and order."""
        if self._fault.blocked and not fault.blocked:
            self.reconnect_now()
        if fault != self._fault:
            self.forget_round_trips()
        self._fault = fault
        if self._pump is not None:
            # A healed line stays until it is empty, lest new messages overtake.
            self._pump.line.shaper.fault = fault
            self._retire_pump()
        elif not fault.harmless:
            self._pump = DelayPump(
                Shaper(fault, self._randomness),
                self._arrive,
                clock=time.monotonic,
                call_later=self._timers.call_later,
                slack_s=self._timers.resolution_s / 2,
            )

    def forget_round_trips(self) -> None:
        """Discard the round-trip samples, including probes in flight."""
        self.round_trip_s = None
        self.round_trips.clear()
        self._timed_probes.clear()

    def probe(self) -> None:
        """Measure a round trip, behind the messages that are queued."""
        if self.up:
            self._timed_probes.append(self._send_probe())
            self._flush_soon()

    def _send_probe(self) -> int:
        now_us = time.monotonic_ns() // 1000
        if self._tracker is not None:
            self._tracker.on_probe_sent(now_us, self._clock())
        if self._pump is None:
            self._enqueue_probe(now_us)
        else:
            self._pump.push(0, (0, b"", now_us))
        return now_us

    @property
    def received_bytes(self) -> int:
        """The size of the peer's replies on the current stream."""
        return 0 if self._call is None else self._call.link.connection.received_bytes

    def refuse_process(self, disk: str, incarnation: int, problem: str) -> None:
        """Keep the link down until the peer restarts. Its handshake states its release; its welcome does not."""
        self._refused = {(disk, incarnation): problem}
        stream = self._stream
        if stream is not None and stream.process in self._refused and not stream.over.done():
            stream.over.set_result(problem)

    def reconnect_now(self) -> None:
        """Skip the rest of the backoff, because the peer is known to be up."""
        self._reconnect.set()

    # ---------------------------------------------------------------------------------------------------------- queue

    def _enqueue_probe(self, probe_us: int) -> None:
        position = self.counters.messages + len(self._queue)
        if self._probes and self._probes[-1][0] == position:
            self._probes.pop()  # the later one covers it
        self._probes.append((position, probe_us))

    def _enqueue(self, data: bytes, epoch: int) -> bool:
        """Queue a message. Return False if it was dropped."""
        if epoch != self._queue_epoch:
            if self._queue:
                if epoch < self._queue_epoch:
                    # It came through a delay line and a later epoch has begun meanwhile.
                    self.counters.dropped_epoch += 1
                    return False
                self.counters.dropped_epoch += len(self._queue)
                self._drop_queue()
            self._queue_epoch = epoch
        size = len(data) + MESSAGE_OVERHEAD_BYTES
        bytes_max = QUEUE_BYTES_MAX if size <= SMALL_MESSAGE_BYTES else QUEUE_BYTES_MAX - QUEUE_RESERVE_BYTES
        if len(self._queue) >= QUEUE_MESSAGES_MAX or self._queue_bytes + size > bytes_max:
            self.counters.dropped_full += 1
            return False
        self._queue.append(data)
        self._queue_bytes += size
        return True

    def _drop_queue(self) -> None:
        self._queue = []
        self._queue_bytes = 0
        if self._probes:
            self._probes = deque([(self.counters.messages, self._probes[-1][1])])

    def _take(self) -> bytes:
        """Encode as much of the queue as fits in one frame."""
        batch = self._queue
        if self._queue_bytes <= self._frame_target_bytes:
            self._queue = []
            self._queue_bytes = 0
        else:
            size, count = 0, 0
            for data in batch:
                size += len(data) + MESSAGE_OVERHEAD_BYTES
                if count and size > self._frame_target_bytes:
                    size -= len(data) + MESSAGE_OVERHEAD_BYTES
                    break
                count += 1
            batch, self._queue = batch[:count], batch[count:]
            self._queue_bytes -= size
        counters = self.counters
        counters.frames += 1
        counters.messages += len(batch)
        epoch = self._queue_epoch if batch else self._host.epoch()
        probe_us = 0
        while self._probes and self._probes[0][0] <= counters.messages:
            probe_us = self._probes.popleft()[1]
        encoded = encode_messages(epoch, batch, probe_us, self._positions.log.last_promise)
        counters.bytes += len(encoded)
        return encoded

    def _arrive(self, items: Iterable[_Shaped]) -> None:
        """Queue the items that have passed the delay line."""
        for item in items:
            epoch, data, probe_us = item
            if item is _PART:
                self._send_part()
            elif not self.up:
                self.counters.dropped_down += 1
            elif probe_us:
                self._enqueue_probe(probe_us)
                self._flush_soon()
            else:
                self._enqueue(data, epoch)
                self._flush_soon()
        self._retire_pump()

    def _send_part(self) -> None:
        """Send an empty frame in two pieces. The peer sees what it would on a real slow link: an incomplete frame."""
        if (call := self._call) is None or call.unsent or self._tracker is None:
            return
        self._call = None  # the stream reports each piece as sent, and no other frame may come between them
        frame = encode_messages(self._host.epoch(), (), 0, self._positions.log.last_promise)
        call.send_head(len(frame))
        call.send_part(frame)
        self._call = call

    def _retire_pump(self) -> None:
        if self._pump is not None and self._fault.harmless and not len(self._pump.line):
            self._pump = None

    # --------------------------------------------------------------------------------------------------------- stream

    async def _run(self) -> None:
        pause_s = BACKOFF_FIRST_S
        while True:
            self._reconnect.clear()
            if self._fault.blocked:
                # A partition also prevents new connections.
                self.problem = "blocked by an injected fault"
                await self._reconnect.wait()
                continue
            began = time.monotonic()
            accepted = await self._run_stream()
            self.asked.set()
            if accepted:
                pause_s = BACKOFF_FIRST_S
                if time.monotonic() - began > BACKOFF_FIRST_S:
                    continue  # a refusal of the next connection starts a failover
            shortened_s = pause_s * (1 - self._randomness.random() / 2)
            pause_s = min(2 * pause_s, BACKOFF_MAX_S)
            try:
                async with asyncio.timeout(shortened_s):
                    await self._reconnect.wait()
            except TimeoutError:
                pass

    async def _run_stream(self) -> bool:
        """Run one stream from handshake to end. Return True if the handshake was accepted."""
        self.counters.connections += 1
        try:
            channel = open_channel(self.address, self.peer, self._security, rotation=self.counters.connections - 1)
        except (OSError, ValueError) as error:
            self._set_problem(str(error))
            return False
        self._stream = stream = _Stream(self)
        accepted = False
        try:
            stream.call = channel.open(_CONNECT, stream)
            stream.call.send(PeerFrame(greeting=self._build_handshake(stream)).SerializeToString())
            try:
                async with asyncio.timeout(HANDSHAKE_TIMEOUT_S):
                    accepted = await stream.answered
            except TimeoutError:
                self._set_problem("the handshake timed out")
            if accepted:
                self._set_problem(await stream.over)
            elif channel.refused:
                self._host.notified(PeerNotListening(self.peer))
        finally:
            was_up, self.up = self.up, False
            self._call = self._stream = None
            self._drop_queue()
            try:
                if was_up:
                    if self._tracker is not None:
                        self._tracker.reset(connected=False)
                    self._host.notified(LinkDown(self.peer, self.problem))
            finally:
                await channel.close()
        return accepted

    def _build_handshake(self, stream: _Stream) -> Greeting:
        identity = self.identity
        stream.epoch = self._host.epoch()
        return Greeting(
            wire_version=WIRE_VERSION,
            cluster=identity.cluster,
            replica=identity.replica,
            recipient=self.peer,
            disk=identity.disk,
            incarnation=identity.incarnation,
            connection=self._next_connection(),
            epoch=stream.epoch,
            protocol=self._host.protocol(),
            admitted=self._host.admitted(),
            starts=[Start(number=each.number, token=each.token, commits=each.commits) for each in identity.starts],
            commits=self._positions.log.last_promise,
            supported_feature_level=identity.supported_feature_level,
            feature_level=self._feature_level(),
            founding_options=identity.founding_options,
            protocols=identity.protocols,
            release_feature_level=identity.release_feature_level,
            peer_address=identity.peer_address,
            recipient_disk=self._recorded_disk(self.peer),
            wants_progress=True,  # a replica of the last release would otherwise report none
        )

    def answered(self, stream: _Stream, data: bytes) -> bool:
        """Handle the handshake's reply. Return True if this replica was accepted."""
        try:
            reply = PeerReply.FromString(data)
        except DecodeError:
            self._set_problem("malformed handshake reply: is that address a replica's peer listener?")
            return False
        kind = reply.WhichOneof("content")
        if kind == "refusal":
            code = _refusal_code(reply.refusal.code)
            self.problem = f"refused ({code.name}): {reply.refusal.message}"
            refusal, level = reply.refusal, reply.refusal.feature_level or BASE_LEVEL
            self._host.notified(LinkRefused(self.peer, code, refusal.message, stream.epoch, refusal.disk, level))
            return False
        if kind != "welcome":
            self._set_problem(f"expected a handshake reply, got {kind or 'nothing known'}")
            return False
        welcome = reply.welcome
        supported, level = welcome.supported_feature_level or BASE_LEVEL, welcome.feature_level or BASE_LEVEL
        stream.process = welcome.disk, welcome.incarnation
        if problem := self._refused.get(stream.process) or outdated_reason(self.peer, supported, self._feature_level()):
            self._set_problem(problem)  # it would misapply what this replica sends
            return False
        self._probes.clear()
        self._timed_probes.clear()
        self._call = stream.call
        self.up = True
        if self._tracker is not None:
            self._tracker.reset(connected=True)
            self._send_probe()  # the first election needs the round trip
            self._flush_soon()
        self.asked.set()
        self.problem = ""
        _LOG.info("link to replica %d at %s is up", self.peer, self.address)
        self._host.notified(
            LinkUp(self.peer, welcome.epoch, welcome.disk, welcome.incarnation, welcome.admitted, supported, level)
        )
        self._compare_epoch(welcome.epoch)
        return True

    def replied(self, data: bytes) -> None:
        """Handle a reply on an established stream."""
        try:
            reply = PeerReply.FromString(data)
        except DecodeError:
            _LOG.warning("replica %d replied with something that does not decode", self.peer)
            return
        match reply.WhichOneof("content"):
            case "echo":
                self._measure(reply.echo.sent_us)
                if self._tracker is not None:
                    self._tracker.on_receipt(reply.echo.sent_us, self._clock())
            case "read_progress" if self._tracker is not None:
                self._tracker.on_progress(self._clock())
            case "epoch_notice":
                self._compare_epoch(reply.epoch_notice.epoch)
            case _:
                # Ignore reply types of later versions.
                _LOG.debug("replica %d replied with something unknown", self.peer)

    def unanswered(self, reason: str) -> None:
        """Record that the stream ended before the handshake was answered."""
        self._set_problem(reason)

    def _measure(self, sent_us: int) -> None:
        sample_s = (time.monotonic_ns() // 1000 - sent_us) / 1e6
        timed = self._timed_probes
        if sample_s < 0 or not timed or sent_us < timed[0]:
            return  # not one of ours, only a receipt, or of a link that was shaped otherwise
        while timed and timed[0] <= sent_us:
            timed.popleft()
        self.round_trips.append(sample_s)
        self.counters.round_trips += 1
        if self.round_trip_s is None:
            self.round_trip_s = sample_s
        else:
            self.round_trip_s += ROUND_TRIP_GAIN * (sample_s - self.round_trip_s)

    def _compare_epoch(self, epoch: int) -> None:
        if epoch > self._host.epoch():
            self._host.notified(EpochSeen(self.peer, epoch))

    def _set_problem(self, problem: str) -> None:
        """Record why the link is down, and log it if the reason is new."""
        if problem != self.problem:
            self.problem = problem
            _LOG.info("link to replica %d at %s is down: %s", self.peer, self.address, problem)


def report_failure(task: asyncio.Task[None]) -> None:
    """Report a failed task to the loop's exception handler at once, since it indicates a bug."""
    if not task.cancelled() and (error := task.exception()) is not None:
        task.get_loop().call_exception_handler(
            {"message": f"{task.get_name()} failed", "exception": error, "task": task}
        )


class _Stream:
    """The engine's callbacks for one outgoing stream."""

    __slots__ = ("_link", "answered", "call", "epoch", "over", "process")

    def __init__(self, link: PeerLink) -> None:
        loop = asyncio.get_running_loop()
        self._link = link
        self.call: Call | None = None
        self.epoch = 0
        """The epoch in which the handshake was sent."""
        self.process: tuple[str, int] | None = None
        """The disk and the incarnation in the peer's welcome."""
        self.answered: asyncio.Future[bool] = loop.create_future()
        """Whether the handshake was accepted."""
        self.over: asyncio.Future[str] = loop.create_future()
        """Why the stream ended."""

    def message(self, data: bytes, /) -> None:
        if self.answered.done():
            self._link.replied(data)
        else:
            self.answered.set_result(self._link.answered(self, data))

    def half_closed(self) -> None: ...

    def writable(self) -> None:
        self._link.flush()

    def ended(self, status: Status, details: str, _trailers: Metadata, /) -> None:
        reason = f"{status.name.lower().replace('_', ' ')}: {details}" if details else "the peer ended the stream"
        if not self.answered.done():
            self._link.unanswered(reason)
            self.answered.set_result(False)
        if not self.over.done():
            self.over.set_result(reason)


def _refusal_code(number: int) -> RefusalCode:
    try:
        return RefusalCode(number)
    except ValueError:
        return RefusalCode.UNSPECIFIED
