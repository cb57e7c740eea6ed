"""The sending half: one outgoing stream to each peer.

Theory of operation
-------------------
A `PeerLink` keeps one stream open to its peer: connect, greet, be answered, send frames until the stream breaks, pause,
again. One task does the connecting and waiting; everything on a stream that stands happens in plain calls: a frame goes
from `PeerLink.flush` to the socket, and what comes back (notices of another epoch, and echoes) is dealt with as it
arrives.

- What is sent while the link is *down* is dropped. A protocol hears of the link coming up and retransmits; what was
  said to a dead stream is of no use by then.
- What is sent while it is *up* joins a bounded queue. Whatever has accumulated at the next `PeerLink.flush` is one
  frame. The transport flushes when the turn of the loop is over, unless the peer is spare (below).
- The queue holds messages of one epoch. The first message of the next one empties it: the seal made the rest void.
- A frame leaves when the one before is with the socket. Behind a peer that does not keep up the queue fills, and a full
  queue drops what comes; so such a peer costs its link's memory bound and nobody's time.
- A link that is shaped on purpose (`replica.transport.faults`) sends through a delay line in front of the queue; one
  that is not has no line and pays one comparison.
- Every attempt to connect takes the next connection number of this incarnation, so that a peer can tell streams apart.

Spare peers
-----------
A leader decides with its quickest quorum. The others are *spare*: they need every command, but not at once. To a
follower a frame is a wake-up, a turn, a sync and an answer, however little is in it. So a spare peer gets one frame in
an interval at most, with all that has gathered. Thrifty Paxos sends to a quorum alone, and needs a timeout to find
another. Here everybody is sent everything. When no peer says anything for `SILENCE_S`, the quorum may be stuck, and
what is held leaves before its time. So a member that fails makes a decision late by one interval at worst.

The first message after a pause is never held back, so a cluster with little to do is not delayed at all.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable, Iterable
from math import inf
from typing import Final, TypeAlias

import msgspec
from google.protobuf.message import DecodeError

from replica.consensus.interface import ReplicaId
from replica.kv.features import BASE_LEVEL
from replica.rpc import Call, Metadata, Status
from replica.wire.hot import encode_messages
from replica.wire.typed import PEER, WIRE_VERSION, Greeting, PeerFrame, PeerReply, Start, method_path

from .bounds import (
    BACKOFF_FIRST_S,
    BACKOFF_MAX_S,
    FRAME_BYTES_MAX,
    GREETING_TIMEOUT_S,
    MESSAGE_OVERHEAD_BYTES,
    QUEUE_BYTES_MAX,
    QUEUE_MESSAGES_MAX,
    ROUND_TRIP_GAIN,
    ROUND_TRIPS_KEPT,
)
from .channels import Security, open_channel
from .faults import NO_FAULT, LinkFault, Pump, Randomness, Shaper
from .host import DiskNews, EpochSeen, Identity, LinkDown, LinkRefused, LinkUp, RefusalCode, TransportHost, outdated
from .timers import FineTimers

HELD_BYTES_MAX: Final = 256 << 10
"""A frame of this size leaves at once: what it costs hangs on its bytes."""

SILENCE_S: Final = 0.004
"""More than lies between two votes of a quorum that is well, while its clients wait for answers before they go on."""

_LOG = logging.getLogger(__name__)

_CONNECT = method_path(PEER, "Connect")

_Shaped: TypeAlias = tuple[int, bytes, int]
"""What a delay line holds: the epoch and the message, or with an empty message the time of a probe in microseconds."""


class LinkCounters(msgspec.Struct):
    """What a link has done since it was made. All of them only grow."""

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
    """Lost on purpose."""


class Pacer:
    """When the frames of one link leave while its peer is spare."""

    __slots__ = ("_events", "_flush", "_flushed_at", "_heard", "_holding")

    def __init__(self, flush: Callable[[], None], heard: Callable[[], int]) -> None:
        """``heard`` counts the frames that have come from all peers."""
        self._events = asyncio.get_running_loop()
        self._flush = flush
        self._heard = heard
        self._flushed_at = -inf
        self._holding = False

    def offer(self, size: int, interval_s: float) -> None:
        """So many bytes wait: have them leave now, or when the interval since the last frame is over."""
        if size >= HELD_BYTES_MAX:
            self._flush()
        elif not self._holding:
            self._look(self._flushed_at + interval_s, None)

    def _look(self, due: float, heard_before: int | None) -> None:
        now, heard = self._events.time(), self._heard()
        self._holding = now < due and heard != heard_before
        if self._holding:
            self._events.call_later(min(SILENCE_S, due - now), self._look, due, heard)
        else:
            self._flushed_at = now
            self._flush()


class PeerLink:
    """One outgoing stream. Not thread-safe: made, used and closed on the event loop."""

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
        news: DiskNews,
        heard: Callable[[], int],
        feature_level: Callable[[], int] = lambda: BASE_LEVEL,
    ) -> None:
        """``flush_soon``: see to it that `flush` is called when this turn of the loop is over. ``heard`` counts the
        frames that have come from all peers."""
        self.peer = peer
        self.address = address
        self.counters = LinkCounters()
        self.up = False
        self.round_trip_s: float | None = None
        """Smoothed; None until it was measured since the link was last shaped."""
        self.round_trips: deque[float] = deque(maxlen=ROUND_TRIPS_KEPT)
        """The latest ones, in seconds, as far as the link has been shaped as it is now."""
        self.problem = "connecting"
        """Why the link is down, in words; empty while it is up."""
        self._identity = identity
        self._host = host
        self._security = security
        self._randomness = randomness
        self._timers = timers
        self._next_connection = next_connection
        self._flush_soon = flush_soon
        self._news = news
        self._feature_level = feature_level
        self._queue: list[bytes] = []
        self._queue_bytes = 0
        self._queue_epoch = 0
        self._probe_us = 0
        self._measured_from_us = 0
        self._call: Call | None = None
        """The stream, while the link is up."""
        self._fault = NO_FAULT
        self._pump: Pump[_Shaped] | None = None
        self._pacer = Pacer(self.flush, heard)
        self._kicked = asyncio.Event()
        self.asked = asyncio.Event()
        """Set once the peer has answered a greeting, or could not be reached."""
        self._task: asyncio.Task[None] | None = None

    # ------------------------------------------------------------------------------------------------------- the face

    def start(self) -> None:
        """Begin to connect."""
        assert self._task is None
        self._task = asyncio.get_running_loop().create_task(self._run(), name=f"link to replica {self.peer}")
        self._task.add_done_callback(report_failure)

    async def close(self) -> None:
        """End the stream and the task. What is queued, or under way on a shaped link, is dropped."""
        self._drop_queue()
        if self._pump is not None:
            self._pump.close()
        if self.up:
            self.problem = "closed"
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    def send(self, data: bytes, epoch: int) -> None:
        """Queue one encoded message of ``epoch``; it leaves with the next `flush`, or is dropped and counted.

        Whoever sends sees to it that `flush` is called.
        """
        if not self.up:
            self.counters.dropped_down += 1
        elif self._pump is None:
            self._enqueue(data, epoch)
        elif not self._pump.push(len(data), (epoch, data, 0)):
            self.counters.dropped_fault += 1

    def flush(self) -> None:
        """Hand everything that has accumulated to the socket, unless the peer does not keep up."""
        call = self._call
        if call is None or not (self._queue or self._probe_us):
            return
        while (self._queue or self._probe_us) and not call.unsent:
            call.push(self._take())

    def flush_paced(self, interval_s: float) -> None:
        """The same, but no more than once in an interval."""
        if self._queue:
            self._pacer.offer(self._queue_bytes, interval_s)

    @property
    def unsent(self) -> bool:
        """Does anything wait for the next `flush`, and not for the peer?"""
        return bool(self._queue) and self._call is not None and not self._call.unsent

    @property
    def queued_messages(self) -> int:
        return len(self._queue)

    @property
    def fault(self) -> LinkFault:
        """What is done to messages on this link."""
        return self._fault

    def set_fault(self, fault: LinkFault) -> None:
        """Shape the link from the next message on. What is under way arrives as it was going to, and in order."""
        if self._fault.blocked and not fault.blocked:
            self.kick()
        if fault != self._fault:
            self.forget_round_trips()
        self._fault = fault
        if self._pump is not None:
            # A healed line stays until it is empty, lest new messages overtake.
            self._pump.line.shaper.fault = fault
            self._retire_pump()
        elif not fault.harmless:
            self._pump = Pump(
                Shaper(fault, self._randomness),
                self._arrive,
                clock=time.monotonic,
                call_later=self._timers.call_later,
                slack_s=self._timers.resolution_s / 2,
            )

    def forget_round_trips(self) -> None:
        """Measure afresh from here on; what is under way is not counted."""
        self.round_trip_s = None
        self.round_trips.clear()
        self._measured_from_us = time.monotonic_ns() // 1000

    def probe(self) -> None:
        """Measure a round trip with the next frame, or with an empty one."""
        if not self.up:
            return
        now_us = time.monotonic_ns() // 1000
        if self._pump is None:
            self._probe_us = now_us
            self._flush_soon()
        else:
            self._pump.push(0, (0, b"", now_us))

    def kick(self) -> None:
        """Connect now rather than after the pause: the peer has shown signs of life."""
        self._kicked.set()

    # ---------------------------------------------------------------------------------------------------------- queue

    def _enqueue(self, data: bytes, epoch: int) -> None:
        if epoch != self._queue_epoch:
            if self._queue:
                if epoch < self._queue_epoch:
                    # It came through a delay line and a later epoch has begun meanwhile.
                    self.counters.dropped_epoch += 1
                    return
                self.counters.dropped_epoch += len(self._queue)
                self._drop_queue()
            self._queue_epoch = epoch
        size = len(data) + MESSAGE_OVERHEAD_BYTES
        if len(self._queue) >= QUEUE_MESSAGES_MAX or self._queue_bytes + size > QUEUE_BYTES_MAX:
            self.counters.dropped_full += 1
            return
        self._queue.append(data)
        self._queue_bytes += size

    def _drop_queue(self) -> None:
        self._queue = []
        self._queue_bytes = 0

    def _take(self) -> bytes:
        """Everything that has accumulated, or as much of it as fits, as one encoded frame."""
        batch = self._queue
        if self._queue_bytes <= FRAME_BYTES_MAX:
            self._queue = []
            self._queue_bytes = 0
        else:
            size, count = 0, 0
            for data in batch:
                size += len(data) + MESSAGE_OVERHEAD_BYTES
                if size > FRAME_BYTES_MAX:
                    size -= len(data) + MESSAGE_OVERHEAD_BYTES
                    break
                count += 1
            batch, self._queue = batch[:count], batch[count:]
            self._queue_bytes -= size
        counters = self.counters
        counters.frames += 1
        counters.messages += len(batch)
        epoch = self._queue_epoch if batch else self._host.epoch()
        encoded = encode_messages(epoch, batch, self._probe_us, self._news.log.last_promise)
        self._probe_us = 0
        counters.bytes += len(encoded)
        return encoded

    def _arrive(self, items: Iterable[_Shaped]) -> None:
        """What has passed the delay line joins the queue."""
        for epoch, data, probe_us in items:
            if not self.up:
                self.counters.dropped_down += 1
            elif probe_us:
                self._probe_us = probe_us
                self._flush_soon()
            else:
                self._enqueue(data, epoch)
                self._flush_soon()
        self._retire_pump()

    def _retire_pump(self) -> None:
        if self._pump is not None and self._fault.harmless and not len(self._pump.line):
            self._pump = None

    # --------------------------------------------------------------------------------------------------------- stream

    async def _run(self) -> None:
        pause_s = BACKOFF_FIRST_S
        while True:
            self._kicked.clear()
            if self._fault.blocked:
                # Neither does a new connection come about on a network that is cut.
                self.problem = "blocked by an injected fault"
                await self._kicked.wait()
                continue
            stood = await self._converse()
            self.asked.set()
            if stood:
                pause_s = BACKOFF_FIRST_S
            shortened_s = pause_s * (1 - self._randomness.random() / 2)
            pause_s = min(2 * pause_s, BACKOFF_MAX_S)
            try:
                async with asyncio.timeout(shortened_s):
                    await self._kicked.wait()
            except TimeoutError:
                pass

    async def _converse(self) -> bool:
        """One stream from its greeting to its end. True when the greeting was accepted."""
        self.counters.connections += 1
        try:
            channel = open_channel(self.address, self.peer, self._security)
        except (OSError, ValueError) as error:
            self._describe(str(error))
            return False
        stream = _Stream(self)
        stood = False
        try:
            stream.call = channel.open(_CONNECT, stream)
            stream.call.send(PeerFrame(greeting=self._greeting(stream)).SerializeToString())
            try:
                async with asyncio.timeout(GREETING_TIMEOUT_S):
                    stood = await stream.answered
            except TimeoutError:
                self._describe("no answer to the greeting in time")
            if stood:
                self._describe(await stream.over)
        finally:
            was_up, self.up = self.up, False
            self._call = None
            self._drop_queue()
            try:
                if was_up:
                    self._host.notified(LinkDown(self.peer, self.problem))
            finally:
                await channel.close()
        return stood

    def _greeting(self, stream: _Stream) -> Greeting:
        identity = self._identity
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
            commits=self._news.log.last_promise,
            supported_feature_level=identity.supported_feature_level,
            feature_level=self._feature_level(),
        )

    def answered(self, stream: _Stream, data: bytes) -> bool:
        """The answer to the greeting. True when this replica is let in."""
        try:
            reply = PeerReply.FromString(data)
        except DecodeError:
            self._describe("the answer to the greeting is not one: is that address a replica's peer listener?")
            return False
        kind = reply.WhichOneof("content")
        if kind == "refusal":
            code = _refusal_code(reply.refusal.code)
            self.problem = f"refused ({code.name}): {reply.refusal.message}"
            self._host.notified(LinkRefused(self.peer, code, reply.refusal.message, stream.epoch, reply.refusal.disk))
            return False
        if kind != "welcome":
            self._describe(f"expected an answer to the greeting, got {kind or 'nothing known'}")
            return False
        welcome = reply.welcome
        supported, level = welcome.supported_feature_level or BASE_LEVEL, welcome.feature_level or BASE_LEVEL
        if problem := outdated(self.peer, supported, self._feature_level()):
            self._describe(problem)  # it would misapply what this replica sends
            return False
        self._probe_us = 0
        self._call = stream.call
        self.up = True
        self.asked.set()
        self.problem = ""
        _LOG.info("link to replica %d at %s is up", self.peer, self.address)
        self._host.notified(
            LinkUp(self.peer, welcome.epoch, welcome.disk, welcome.incarnation, welcome.admitted, supported, level)
        )
        self._compare_epoch(welcome.epoch)
        return True

    def replied(self, data: bytes) -> None:
        """What comes back on a stream that stands."""
        try:
            reply = PeerReply.FromString(data)
        except DecodeError:
            _LOG.warning("replica %d replied with something that does not decode", self.peer)
            return
        match reply.WhichOneof("content"):
            case "echo":
                self._measure(reply.echo.sent_us)
            case "epoch_notice":
                self._compare_epoch(reply.epoch_notice.epoch)
            case _:
                # A later version may say more; what is not understood is not for us.
                _LOG.debug("replica %d replied with something unknown", self.peer)

    def unanswered(self, reason: str) -> None:
        """The stream ended before the greeting was answered."""
        self._describe(reason)

    def _measure(self, sent_us: int) -> None:
        sample_s = (time.monotonic_ns() // 1000 - sent_us) / 1e6
        if sample_s < 0 or sent_us < self._measured_from_us:
            return  # not one of ours, or of a link that was shaped otherwise
        self.round_trips.append(sample_s)
        if self.round_trip_s is None:
            self.round_trip_s = sample_s
        else:
            self.round_trip_s += ROUND_TRIP_GAIN * (sample_s - self.round_trip_s)

    def _compare_epoch(self, epoch: int) -> None:
        if epoch > self._host.epoch():
            self._host.notified(EpochSeen(self.peer, epoch))

    def _describe(self, problem: str) -> None:
        """Keep why the link is down; log it when it is news."""
        if problem != self.problem:
            self.problem = problem
            _LOG.info("link to replica %d at %s is down: %s", self.peer, self.address, problem)


def report_failure(task: asyncio.Task[None]) -> None:
    """Tell the loop's exception handler at once that a task has failed: only a defect makes one of ours fail."""
    if not task.cancelled() and (error := task.exception()) is not None:
        task.get_loop().call_exception_handler(
            {"message": f"{task.get_name()} failed", "exception": error, "task": task}
        )


class _Stream:
    """What is told of one stream."""

    __slots__ = ("_link", "answered", "call", "epoch", "over")

    def __init__(self, link: PeerLink) -> None:
        loop = asyncio.get_running_loop()
        self._link = link
        self.call: Call | None = None
        self.epoch = 0
        """In which the greeting was sent."""
        self.answered: asyncio.Future[bool] = loop.create_future()
        """Was the greeting accepted?"""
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
