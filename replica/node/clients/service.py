"""gRPC handler for `Session.Attach`, the bidirectional stream between a client and a replica.

It is served on the client listener, and on the peer listener for the gateways of other replicas (`replica.gateways`). A
gateway authorizes its own clients and forwards their requests to the leader. The peer listener also serves the streams
that followers forward (`replica.node.clients.forwarding`).
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from google.protobuf.message import DecodeError

from replica.node.listeners import ListenerAddresses, Listeners
from replica.rpc import Call, Metadata, RpcError, Server, Status
from replica.rpc.arrival import ArrivalReporter
from replica.wire import typed as wire

from .forwarding import ATTACH_FORWARDED, ForwardedStream, Forwarder, forwarded_credentials
from .sessions import Sessions

__all__ = ["SessionService"]


class SessionService:
    """Passes frames between gRPC calls and `Sessions`, by callbacks and without a task per stream."""

    def __init__(
        self,
        sessions: Sessions,
        on_error: Callable[[Exception], None],
        *,
        authorize_peer: Callable[[Call], None] | None = None,
        on_gateway_read: Callable[[Call], None] | None = None,
        forwarder: Forwarder | None = None,
        listeners: Listeners | None = None,
    ) -> None:
        """``on_error`` receives unexpected errors from handling a frame. With ``authorize_peer``, which raises
        `RpcError` for a caller that is not a member, callers are replicas and have full access. ``on_gateway_read``
        receives the call of such a replica whenever it sends reads of its own.
        """
        self._sessions = sessions
        self._on_error = on_error
        self._authorize_peer = authorize_peer
        self._on_gateway_read = on_gateway_read
        self._forwarder = forwarder
        self._listeners = listeners
        self._peer_streams: set[_StreamHandler] = set()

    def add_to(self, server: Server) -> None:
        """Register the service with ``server``."""
        server.add_stream(wire.method_path(wire.SESSION, "Attach"), self._accept)
        if self._authorize_peer is not None:
            server.add_stream(ATTACH_FORWARDED, partial(self._accept, forwarded=True))

    def _accept(self, call: Call, *, forwarded: bool = False) -> _StreamHandler:
        if self._authorize_peer is None:
            addresses = None if self._listeners is None else self._listeners.at(call.local)
            return _StreamHandler(call, self._sessions, self._on_error, forwarder=self._forwarder, addresses=addresses)
        self._authorize_peer(call)
        handler = _StreamHandler(call, self._sessions, self._on_error, full_access=not forwarded, forwarded=forwarded)
        if not forwarded:
            handler.on_read = self._on_gateway_read
        self._peer_streams.add(handler)
        return handler

    def close_unauthorized(self) -> None:
        """End the streams of peers that are no longer members."""
        assert self._authorize_peer is not None
        for handler in list(self._peer_streams):
            if handler.closed:
                self._peer_streams.discard(handler)
                continue
            try:
                self._authorize_peer(handler.call)
            except RpcError as error:
                handler.refuse(error)


class _StreamHandler:
    """Connects one gRPC call to its `ClientStream`."""

    __slots__ = ("_forwarder", "_on_error", "_sessions", "_stream", "_upstream", "call", "closed", "on_read")

    def __init__(
        self,
        call: Call,
        sessions: Sessions,
        on_error: Callable[[Exception], None],
        *,
        forwarder: Forwarder | None = None,
        addresses: ListenerAddresses | None = None,
        full_access: bool = False,
        forwarded: bool = False,
    ) -> None:
        self.call = call
        self.closed = False
        self.on_read: Callable[[Call], None] | None = None
        self._sessions = sessions
        self._on_error = on_error
        self._forwarder = forwarder
        self._upstream: ForwardedStream | None = None
        """If set, it gets all frames. The local stream then only counts towards limits, and ends with the replica."""
        client = forwarded_credentials(call) if forwarded else sessions.credentials_of(call)
        self._stream = sessions.attach(None if full_access else client, on_wake=self._send, gateway=full_access)
        self._stream.addresses = addresses
        call.on_partial = ArrivalReporter(self._report_arrival)

    def _report_arrival(self) -> None:
        """Send a keep-alive while a large frame arrives, so that the client does not start its upload over.

        Not while an earlier write is unanswered: if this replica cannot commit, its client must notice the silence.
        """
        stream = self._stream
        if self._upstream is not None:
            self._upstream.report_arrival()
        elif stream.handshake_done and not stream.in_flight_operations:
            stream.put_progress()
            stream.wake()

    def _send(self) -> None:
        """Send queued frames while flow control allows, and end the call after the last one."""
        call, stream = self.call, self._stream
        while not call.unsent:
            frame = stream.take_encoded()
            if frame is None:
                if stream.ended and not call.done:
                    call.end()
                    self._detach()
                break
            call.push(frame)

    def refuse(self, error: RpcError) -> None:
        """End the call at once with ``error``."""
        if not self.call.done:
            self.call.end(error.status, error.details())
        self._detach()

    def _detach(self) -> None:
        self.closed = True
        self._stream.on_wake = None
        self._sessions.detach(self._stream)
        if self._upstream is not None:
            self._upstream.close()

    def message(self, data: bytes, /, *, prepared: bool = False) -> None:
        stream = self._stream
        try:
            if self._upstream is None:
                frame = wire.ClientFrame.FromString(data)
                if self.on_read is not None and frame.reads:
                    self.on_read(self.call)
                if not stream.handshake_done or (stream.grant is not None and frame.watches):
                    if not prepared and self._sessions.defer(stream, frame, partial(self._resume, data)):
                        self.call.pause()
                        return
                    self._sessions.count_caller(stream, self.call)
                if stream.handshake_done or not self._start_forwarding(frame):
                    self._sessions.receive(stream, frame)
            if self._upstream is not None and not stream.ended:
                self._upstream.send(data)
        except DecodeError:
            stream.close(wire.Code.INVALID, "a frame could not be decoded")
        except Exception as error:  # noqa: BLE001 - one bad frame must not stop the replica
            self._on_error(error)
            stream.close(wire.Code.INTERNAL, "the replica failed to handle a frame; see its log")

    def _resume(self, data: bytes) -> None:
        if not self.closed:
            self.message(data, prepared=True)
        self.call.resume()

    def _start_forwarding(self, frame: wire.ClientFrame) -> bool:
        stream, hello = self._stream, frame.hello
        forwarder = self._forwarder
        if (
            forwarder
            and forwarder.may_forward(hello)
            and not (stream.ended or self._sessions.check_hello(stream, frame))
        ):
            self._upstream = forwarder.open(self.call, hello, stream.grant, self._detach, stream.addresses)
        stream.forwarded = self._upstream is not None
        return stream.forwarded

    def half_closed(self) -> None:
        if self._upstream is not None:
            self._upstream.call.half_close()
            return
        # Queued responses are still sent.
        self._stream.ended = True
        self._stream.wake()

    def ended(self, _status: Status, _details: str, _trailers: Metadata, /) -> None:
        self._detach()

    def writable(self) -> None:
        self._send()
        if self._upstream is not None:
            self._upstream.call.resume()
