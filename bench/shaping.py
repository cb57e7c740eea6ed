"""Client-side WAN emulation: a client transport that adds the delays of a topology.

The transport (`ShapedPort`) for ``shaped://ADDRESS=REGION,ADDRESS=REGION?region=HERE&topology=NAME`` connects over gRPC
as if the client were in region HERE. Frames pass through a delay line in each direction, with the model that also
shapes links between replicas: delay, jitter and a rate limit, without reordering. The client library is unaware of it,
and no proxy process distorts the measurement.

- Opening a stream costs one round trip before the first frame, as in TCP.
- A stream loses nothing. A lost segment is retransmitted, which delays it and all later frames by a round trip
  (`StreamShaper`).
- Delays use kernel timers (`replica.transport.timers`), accurate to tens of microseconds rather than to the event
  loop's millisecond.
- A replica's region comes from the URL, or from the handshake reply for replicas that join later. The default is the
  client's region.
- ``ADDRESS=REGION@OTHER`` is a replica that advertises ADDRESS but is reached at OTHER, for clients inside the
  replicas' network.
- Without a topology nothing is delayed, for example because the kernel shapes the links.
- With ``home=1`` the client uses the first replica whenever that can serve it, instead of drawing a near one.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from time import monotonic
from typing import Any, Final
from urllib.parse import parse_qs, quote, unquote, urlencode

from msgspec.structs import replace

from deploy.emulation.topology import OneWayLink, Topology, TopologyError, load_topology
from replica.client.errors import InvalidArgument
from replica.client.port import ClientStream, PortOptions, StreamLost
from replica.client.transport.grpc import GrpcPort
from replica.transport.faults import DelayPump, LinkFault, Randomness, Shaper
from replica.transport.timers import FineTimers
from replica.wire.typed import ClientFrame, Hello, ServerFrame, SilentReplica, StatusReply

__all__ = ["SCHEME", "ShapedPort", "StreamShaper", "shaped_port", "shaped_url"]

SCHEME: Final = "shaped"

SEGMENT_BYTES: Final = 1448
"""Payload of one TCP segment over Ethernet, which is the unit of loss."""

UNSHAPED: Final = OneWayLink(delay_ms=0.0, jitter_ms=0.0, jitter_shape="normal", loss=0.0, rate_bytes_s=0.0)

QUEUED_FRAMES_MAX: Final = 1024
"""Frames that may wait at the end of a delay line before the sender gets backpressure."""


def shaped_url(
    replicas: Mapping[str, str],
    *,
    region: str,
    topology: str,
    reached: Mapping[str, str] | None = None,
    home: bool = False,
) -> str:
    """Return the URL for a client in ``region``.

    ``replicas`` maps client addresses to regions, and ``reached`` maps them to the addresses to dial. With an empty
    ``topology`` nothing is delayed. With ``home`` the client stays at the first replica.
    """
    reached = reached or {}
    places = ",".join(
        f"{address}={quote(place)}" + (f"@{reached[address]}" if reached.get(address, address) != address else "")
        for address, place in replicas.items()
    )
    return f"{SCHEME}://{places}?{urlencode({'region': region, 'topology': topology})}{'&home=1' * home}"


def shaped_port(url: str, options: PortOptions) -> ShapedPort:
    """Open the client transport for a URL from `shaped_url`. Raises `InvalidArgument`."""
    places, _, query = url.removeprefix(f"{SCHEME}:").removeprefix("//").partition("?")
    fields = {name: values[-1] for name, values in parse_qs(query, keep_blank_values=True).items()}
    try:
        region, name = fields["region"], fields["topology"]
        topology = load_topology(name) if name else None
    except KeyError as missing:
        raise InvalidArgument(f"{url!r}: missing {missing.args[0]}") from None
    except TopologyError as error:
        raise InvalidArgument(str(error)) from None
    regions: dict[str, str] = {}
    reached: dict[str, str] = {}
    for place in places.split(","):
        address, _, where = place.partition("=")
        where, _, other = where.partition("@")
        regions[address] = unquote(where)
        reached[address] = other or address
    for where in (region, *regions.values()):
        if topology is not None and where not in topology.regions.names:
            raise InvalidArgument(
                f"{url!r}: {where!r} is not a region of topology {fields['topology']} "
                f"(available: {', '.join(topology.regions.names)})"
            )
    port = GrpcPort(",".join(regions), options)
    return ShapedPort(
        port, topology=topology, region=region, regions=regions, reached=reached, prefers_first="home" in fields
    )


class StreamShaper(Shaper):
    """Computes the arrival times of frames on a reliable stream.

    A segment is lost with the link's probability, and costs its frame and the following ones one more round trip (fast
    retransmit).
    """

    def __init__(self, link: OneWayLink, randomness: Randomness) -> None:
        super().__init__(
            LinkFault(
                delay_s=link.delay_ms / 1000,
                jitter_s=link.jitter_ms / 1000,
                jitter_shape=link.jitter_shape,
                rate_bytes_s=link.rate_bytes_s,
            ),
            randomness,
        )
        self._loss = link.loss
        self._round_trip_s = 2 * link.delay_ms / 1000
        self.resent = 0

    def arrival(self, now: float, size_bytes: int) -> float:
        """Return when a frame sent at ``now`` arrives, which is never before an earlier frame."""
        arrival = super().arrival(now, size_bytes)
        assert arrival is not None, "the link neither loses nor blocks"
        if self._loss:
            segments = max(1, -(-size_bytes // SEGMENT_BYTES))
            if self._randomness.random() < 1 - (1 - self._loss) ** segments:
                self.resent += 1
                arrival += self._round_trip_s
                self._last_arrival = arrival
        return arrival


class ShapedPort:
    """Wraps a client transport with the delays seen from one region of a topology."""

    def __init__(
        self,
        port: GrpcPort,
        *,
        topology: Topology | None,
        region: str,
        regions: Mapping[str, str],
        reached: Mapping[str, str] | None = None,
        randomness: random.Random | None = None,
        prefers_first: bool = False,
    ) -> None:
        self.prefers_first = prefers_first
        self._port = port
        self._topology = topology
        self._region = region
        self._regions = dict(regions)
        self._reached = dict(reached or {})
        self._randomness = randomness or random.Random()
        self._timers: FineTimers | None = None

    @property
    def endpoints(self) -> Sequence[str]:
        """The endpoints, nearest first."""
        return sorted(self._port.endpoints, key=lambda endpoint: self._link(endpoint).delay_ms)

    @property
    def advice(self) -> str:
        """What to do about a timeout."""
        return self._port.advice

    async def attach(self, endpoint: str, hello: Hello) -> ClientStream:
        """Open a delayed stream to ``endpoint``."""
        link, address = self._link(endpoint), self._reached.get(endpoint, endpoint)
        if self._topology is None:  # there is nothing to learn, and a wrapper would slow the stream
            return await self._port.attach(address, hello)
        if link.harmless:
            return _WelcomeTap(await self._port.attach(address, hello), self._learn)
        timers = self._fine_timers()
        # One round trip for the handshake, plus one way for the first frame.
        await timers.sleep(3 * link.delay_ms / 1000)
        stream = await self._port.attach(address, hello)
        return ShapedStream(
            _WelcomeTap(stream, self._learn), endpoint, link, timers=timers, randomness=self._randomness
        )

    async def status(self, endpoint: str) -> StatusReply:
        """Fetch the replica's status, with the delays of the link."""
        return await self._request(endpoint, self._port.status)

    async def await_successor(self, endpoint: str, silent: SilentReplica) -> StatusReply:
        """Ask whether a silent replica is gone or replaced, with the delays of the link."""
        return await self._request(endpoint, lambda address: self._port.await_successor(address, silent))

    async def close(self) -> None:
        """Close the wrapped transport and the timers."""
        await self._port.close()
        if self._timers is not None:
            self._timers.close()
            self._timers = None

    async def _request(self, endpoint: str, call: Callable[[str], Awaitable[StatusReply]]) -> StatusReply:
        """Make one call on a connection of its own, whose handshake takes a round trip."""
        delay_s = self._link(endpoint).delay_ms / 1000
        timers = self._fine_timers()
        await timers.sleep(3 * delay_s)
        reply = await call(self._reached.get(endpoint, endpoint))
        await timers.sleep(delay_s)
        return reply

    def _fine_timers(self) -> FineTimers:
        if self._timers is None:
            self._timers = FineTimers(asyncio.get_running_loop())
        return self._timers

    def _link(self, endpoint: str) -> OneWayLink:
        if self._topology is None:
            return UNSHAPED
        # One link shapes both directions. A client sees only their sum, so each gets half of the round trip.
        regions = self._region, self._regions.get(endpoint, self._region)
        return replace(self._topology.link_between(*regions), delay_ms=self._topology.round_trip(*regions) / 2)

    def _learn(self, frame: ServerFrame) -> None:
        for endpoint in frame.welcome.endpoints:
            if self._topology is not None and endpoint.region in self._topology.regions.names:
                self._regions.setdefault(endpoint.address, endpoint.region)


class _WelcomeTap:
    """Wraps a stream and passes its handshake reply (`Welcome`) to a callback."""

    def __init__(self, stream: ClientStream, learn: Callable[[ServerFrame], None]) -> None:
        self.send = stream.send
        self.close = stream.close
        self._receive = stream.receive
        self._learn: Callable[[ServerFrame], None] | None = learn

    async def receive(self) -> ServerFrame:
        frame = await self._receive()
        if self._learn is not None:  # the first frame is the welcome
            learn, self._learn = self._learn, None
            learn(frame)
        return frame


class _DelayLine:
    """One direction of a link: a FIFO queue that releases frames at their arrival times."""

    def __init__(self, shaper: StreamShaper, timers: FineTimers, *, sized: bool) -> None:
        self._sized = sized
        self._out: deque[Any] = deque()
        self._waiting: asyncio.Future[None] | None = None
        self._capacity: asyncio.Future[None] | None = None
        self._pump: DelayPump[Any] = DelayPump(
            shaper,
            self._arrived,
            clock=monotonic,
            call_later=timers.call_later,
            slack_s=timers.resolution_s / 2,
        )

    def offer(self, frame: Any) -> bool:
        """Enqueue a frame or an error. Return False if the line is full."""
        size = frame.ByteSize() if self._sized and not isinstance(frame, Exception) else 0
        return len(self._out) < QUEUED_FRAMES_MAX and self._pump.push(size, frame)

    async def put(self, frame: Any) -> None:
        """Enqueue a frame, waiting for capacity."""
        while not self.offer(frame):
            self._capacity = asyncio.get_running_loop().create_future()
            await self._capacity

    @property
    def ready(self) -> bool:
        """True if a frame has arrived."""
        return bool(self._out)

    async def take(self) -> Any:
        """Wait for the next frame or error."""
        while not self._out:
            self._waiting = asyncio.get_running_loop().create_future()
            await self._waiting
        self._free()
        return self._out.popleft()

    def close(self) -> None:
        self._pump.close()

    def _arrived(self, items: Iterable[Any]) -> None:
        self._out.extend(items)
        if self._waiting is not None and not self._waiting.done():
            self._waiting.set_result(None)
        self._free()

    def _free(self) -> None:
        if self._capacity is not None and not self._capacity.done():
            self._capacity.set_result(None)


class ShapedStream:
    """A `replica.client.port.ClientStream` with a delay line in each direction."""

    def __init__(
        self, stream: ClientStream, endpoint: str, link: OneWayLink, *, timers: FineTimers, randomness: Randomness
    ) -> None:
        sized = bool(link.rate_bytes_s or link.loss)
        self._stream = stream
        self._outbound = _DelayLine(StreamShaper(link, randomness), timers, sized=sized)
        self._inbound = _DelayLine(StreamShaper(link, randomness), timers, sized=sized)
        self._lost: StreamLost | None = None
        self._ended = StreamLost(f"{endpoint}: the stream was closed")
        loop = asyncio.get_running_loop()
        self._closed: asyncio.Future[None] = loop.create_future()
        self._tasks = [loop.create_task(self._forward_requests()), loop.create_task(self._forward_replies())]

    async def send(self, frame: ClientFrame, /) -> None:
        """Send a frame, waiting while the line is full."""
        if self._lost is not None:
            raise self._lost
        if self._closed.done() or not self._outbound.offer(frame):
            await self._unless_closed(self._outbound.put(frame))

    async def receive(self) -> ServerFrame:
        """Wait for the next frame."""
        if self._inbound.ready and not self._closed.done():
            frame = await self._inbound.take()  # at once
        else:
            frame = await self._unless_closed(self._inbound.take())
        if isinstance(frame, StreamLost):
            self._lost = frame
            raise frame
        assert isinstance(frame, ServerFrame)
        return frame

    async def close(self) -> None:
        """Close the stream, discarding frames in flight."""
        if self._closed.done():
            return
        self._closed.set_result(None)
        for task in self._tasks:
            task.cancel()
        self._outbound.close()
        self._inbound.close()
        await self._stream.close()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    async def _unless_closed(self, work: Any) -> Any:
        if self._closed.done():
            work.close()
            raise self._ended
        task = asyncio.ensure_future(work)
        try:
            await asyncio.wait([task, self._closed], return_when=asyncio.FIRST_COMPLETED)
            if not task.done():
                raise self._ended
            return task.result()
        finally:
            task.cancel()

    async def _forward_requests(self) -> None:
        while True:
            frame = await self._outbound.take()
            try:
                await self._stream.send(frame)
            except StreamLost:
                return  # the inbound side reports the error, after all earlier frames

    async def _forward_replies(self) -> None:
        while True:
            try:
                frame: Any = await self._stream.receive()
            except StreamLost as lost:
                await self._inbound.put(lost)
                return
            await self._inbound.put(frame)
