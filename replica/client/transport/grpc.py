"""gRPC implementation of the client's transport (`Port`), and endpoint parsing."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import Final

from google.protobuf.message import DecodeError

from replica.client.errors import InvalidArgument, NotCommitted, PermissionDenied, Unauthenticated, Unavailable
from replica.client.transport import tls
from replica.client.transport.addresses import Addresses
from replica.client.transport.interface import Listener, PortOptions, StreamLost, measuring_space
from replica.rpc import Call, Channel, Metadata, RpcError, Status, TlsFiles
from replica.rpc.arrival import ArrivalReporter
from replica.rpc.resolver import Resolver
from replica.text.addresses import is_loopback, join_address, lacks_brackets, split_address
from replica.wire.typed import (
    ADMIN,
    SESSION,
    ClientFrame,
    Hello,
    ServerFrame,
    SilentReplica,
    StatusReply,
    StatusRequest,
    method_path,
)

DEFAULT_PORT: Final = 7001
"""Client port of an endpoint that names none."""

FRAME_BYTES_MAX: Final = 16 << 20
"""Largest frame accepted. The replica announces its own, lower limit in the welcome."""

FRAMES_UNREAD_MAX: Final = 64
"""Frames buffered for `GrpcStream.receive` before backpressure applies."""

_ATTACH: Final = method_path(SESSION, "Attach")
_STATUS: Final = method_path(ADMIN, "Status")
_HEALTH: Final = "/grpc.health.v1.Health/Check"


class GrpcStream:
    """One ``Session.Attach`` call on a dedicated connection."""

    def __init__(self, channel: Channel, endpoint: str, metadata: Metadata, files: TlsFiles | None) -> None:
        self._channel = channel
        self._endpoint = endpoint
        self._files = files
        self._explaining: asyncio.Task[None] | None = None
        self._listener: Listener | None = None
        self._frames: deque[ServerFrame] = deque()
        self._waiter: asyncio.Future[None] | None = None
        self._lost: StreamLost | None = None
        self._call: Call = channel.open(_ATTACH, self, metadata=metadata)
        self._call.on_partial = ArrivalReporter(self._report_arrival)

    # CallbackStream

    def listen(self, listener: Listener) -> None:
        self._listener = listener
        while self._frames:
            listener.received(self._frames.popleft())
        if self._lost is not None:
            listener.lost(self._lost)

    def put(self, frame: ClientFrame) -> bool:
        self._call.push(frame.SerializeToString())
        return not self._call.unsent

    # ClientStream

    async def send(self, frame: ClientFrame, /) -> None:
        if self._lost is None and not self.put(frame):
            await self._call.drained()
        if self._lost is not None:
            raise self._lost

    async def receive(self) -> ServerFrame:
        while not self._frames:
            if self._lost is not None:
                raise self._lost
            self._waiter = asyncio.get_running_loop().create_future()
            try:
                await self._waiter
            finally:
                self._waiter = None
        frame = self._frames.popleft()
        if len(self._frames) == FRAMES_UNREAD_MAX - 1:
            self._call.resume()  # delivers buffered messages, which may pause the call again
        return frame

    async def close(self) -> None:
        self._listener = None
        if self._lost is None:
            self._end(StreamLost(f"{self._endpoint}: the stream was closed"))
        self._call.cancel()
        try:
            if self._explaining is not None:
                self._explaining.cancel()
                await asyncio.wait([self._explaining])
        finally:
            await self._channel.close()

    # Callbacks of the gRPC call

    def message(self, data: bytes, /) -> None:
        try:
            frame = ServerFrame.FromString(data)
        except DecodeError:
            self._end(StreamLost(f"{self._endpoint}: the replica sent a frame that cannot be decoded"))
            self._call.cancel()
            return
        self._deliver(frame)

    def _deliver(self, frame: ServerFrame) -> None:
        if self._listener is not None:
            self._listener.received(frame)
            return
        self._frames.append(frame)
        if len(self._frames) == FRAMES_UNREAD_MAX:
            self._call.pause()
        self._wake()

    def _report_arrival(self) -> None:
        """Pass on a keep-alive, which is an empty frame, while a large response arrives."""
        if not self._frames:
            self._deliver(ServerFrame())

    def half_closed(self) -> None: ...

    def writable(self) -> None:
        if self._listener is not None:
            self._listener.writable()

    def ended(self, status: Status, details: str, _trailers: Metadata, /) -> None:
        if self._lost is not None:
            return
        if status is Status.UNAVAILABLE and self._call.link.closed_before_settings:
            self._explaining = asyncio.get_running_loop().create_task(self._explain(details))
        else:
            self._end(stream_error(self._endpoint, status, details))

    async def _explain(self, details: str) -> None:
        reason = await tls.explain(self._endpoint, self._files, self._call.peer)
        status = Status.UNAUTHENTICATED if reason else Status.UNAVAILABLE
        self._end(stream_error(self._endpoint, status, reason or details))

    def _end(self, lost: StreamLost) -> None:
        self._lost = lost
        if self._listener is not None:
            self._listener.lost(lost)
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


class GrpcPort:
    """Reaches replicas at ``host:port`` addresses, with one connection per stream."""

    def __init__(self, url: str, options: PortOptions) -> None:
        self._addresses = Addresses(url, parse_endpoints)
        self._options = options
        self._files = tls.check_options(options)
        self._connections: Counter[str] = Counter()
        """By endpoint, so that each connection to a name starts at another of its addresses."""

    @property
    def endpoints(self) -> Sequence[str]:
        return self._addresses.now()

    @property
    def advice(self) -> str:
        """What to do about a timeout."""
        if names := Resolver.current().unanswered:
            return f"the look-up of {', '.join(names)} has not finished: check this host's name servers, or wait longer"
        return Unavailable.advice

    async def attach(self, endpoint: str, hello: Hello) -> GrpcStream:
        metadata = self._metadata(endpoint)
        if not self._connections:  # slow look-ups then overlap, instead of each using up an attempt
            for seed in self.endpoints:
                Resolver.current().prefetch(*split_address(seed))
        stream = GrpcStream(self._channel(endpoint), endpoint, metadata, self._files)
        stream.put(ClientFrame(hello=hello))
        return stream

    async def status(self, endpoint: str) -> StatusReply:
        return await self._status(endpoint, StatusRequest(measure_space=measuring_space.get()))

    async def await_successor(self, endpoint: str, silent: SilentReplica) -> StatusReply:
        return await self._status(endpoint, StatusRequest(await_successor=silent))

    async def _status(self, endpoint: str, request: StatusRequest) -> StatusReply:
        metadata = self._metadata(endpoint)
        channel = self._channel(endpoint)
        try:
            return StatusReply.FromString(await channel.unary(_STATUS, request.SerializeToString(), metadata=metadata))
        except RpcError as error:
            raise stream_error(endpoint, error.status, error.details()) from None
        finally:
            await channel.close()

    async def check_health(self, endpoint: str, timeout_s: float) -> str:
        """Return why a replica is not serving, or an empty string if it is. This needs no credential."""
        from grpc_health.v1.health_pb2 import HealthCheckResponse  # only probes need it

        try:
            async with self._channel(endpoint) as channel, asyncio.timeout(timeout_s):
                reply = HealthCheckResponse.FromString(await channel.unary(_HEALTH, b""))
        except RpcError as error:
            return str(stream_error(endpoint, error.status, error.details()))
        except StreamLost as error:
            return str(error)
        except TimeoutError:
            return f"{endpoint}: no response"
        return "" if reply.status == HealthCheckResponse.SERVING else f"{endpoint}: not ready"

    async def call_admin(self, endpoint: str, method: str, request: bytes) -> AsyncGenerator[bytes, None]:
        """Yield the encoded responses of a method of `Admin`. Raises `RpcError`, `StreamLost`."""
        metadata = self._metadata(endpoint)
        async with self._channel(endpoint) as channel:
            async for response in channel.unary_stream(method_path(ADMIN, method))(request, metadata=metadata):
                yield response

    async def close(self) -> None:
        """Do nothing: the streams own the connections."""

    def _channel(self, endpoint: str) -> Channel:
        rotation = self._connections[endpoint]
        self._connections[endpoint] += 1
        try:
            return Channel(endpoint, self._files, message_bytes_max=FRAME_BYTES_MAX, rotation=rotation)
        except (OSError, ValueError) as error:
            raise StreamLost(f"{endpoint}: {error}") from None

    def _metadata(self, endpoint: str) -> Metadata:
        """Return the call metadata. Raises `StreamLost` if the token would leave this host unencrypted."""
        token = self._options.token
        if not token:
            return ()
        if self._files is None and not is_loopback(endpoint):
            raise StreamLost(
                f"{endpoint}: a password or a token is not sent to another host in plain text: "
                "enable TLS on the replicas, and give tls_authority or SYNOD_TLS_AUTHORITY",
                Unauthenticated,
            )
        return (("authorization", f"Bearer {token}"),)


def parse_endpoints(url: str) -> tuple[str, ...]:
    """Parse ``[synod://]host:port,host:port``. Raises `InvalidArgument` if the list is empty or malformed."""
    text = url.removeprefix("synod://").strip().rstrip("/")
    endpoints = [_endpoint(part.strip()) for part in text.split(",") if part.strip()]
    if not endpoints:
        raise InvalidArgument(f"no endpoint in {url!r}: expected host:port,host:port")
    return tuple(dict.fromkeys(endpoints))


def _endpoint(text: str) -> str:
    try:
        return join_address(*split_address(text, default_port=DEFAULT_PORT, port_min=1))
    except ValueError:
        hint = "commas between several"
        if lacks_brackets(text):
            hint = f"[] around an IPv6 address, as in [::1]:{DEFAULT_PORT}"
        raise InvalidArgument(f"invalid endpoint {text!r}: expected host:port, with {hint}") from None


def stream_error(endpoint: str, status: Status, details: str) -> StreamLost:
    """Return the error for a connection or call that ended with ``status``."""
    name = status.name.lower().replace("_", " ")
    if not details.startswith(endpoint):
        details = f"{endpoint}: {name}: {details}" if details else f"{endpoint}: {name}"
    return StreamLost(details, _MISMATCHES.get(status))


_MISMATCHES: Final[Mapping[Status, type[NotCommitted]]] = {
    Status.UNAUTHENTICATED: Unauthenticated,
    Status.PERMISSION_DENIED: PermissionDenied,
}
