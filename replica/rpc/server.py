"""The gRPC server: listens, and dispatches calls to callback receivers or grpcio-style handlers."""

from __future__ import annotations

import asyncio
import logging
import socket
import sys
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from time import monotonic
from typing import Any, Final

from replica.text.addresses import PORT_MAX, split_address

from .bounds import (
    ACCEPT_PAUSE_S,
    CLOSE_TIMEOUT_S,
    HANDSHAKE_TIMEOUT_S,
    KEEPALIVE_INTERVAL_S,
    KEEPALIVE_TIMEOUT_S,
    MESSAGE_BYTES_MAX,
)
from .call import Call
from .detection import Http1, ProtocolDetector
from .handlers import CallDetails, Context
from .headers import Request
from .http import HttpStream
from .link import Link, SocketAddress, Traffic
from .status import Status
from .stream import Receiver
from .tls import HTTP1, HTTP2, Contexts

_LOG = logging.getLogger(__name__)

Accept = Callable[[Call], Receiver]
"""Returns the receiver for a new call, or raises `RpcError` to reject it."""

AcceptHttp = Callable[[Link, HttpStream, Request], Receiver]
"""Returns the receiver for a new HTTP/2 request that is not gRPC."""

BACKLOG: Final = 1024

ACCEPTS_PER_ITERATION: Final = 16
"""After a failover, all clients reconnect at once. Their handshakes must not hold up the new leader's heartbeats."""


class ListenError(OSError):
    """The server cannot listen on an address."""


class Server:
    """A gRPC server on any number of addresses. Add its services before calling `listen`.

    Generated functions ``add_XServicer_to_server`` accept it in place of a ``grpc.aio.Server``; handlers must be
    asynchronous.
    """

    def __init__(
        self,
        *,
        message_bytes_max: int = MESSAGE_BYTES_MAX,
        guard: Callable[[Call], None] | None = None,
        http1: Http1 | None = None,
        http2: AcceptHttp | None = None,
        keepalive_s: float | None = KEEPALIVE_INTERVAL_S,
        keepalive_timeout_s: float = KEEPALIVE_TIMEOUT_S,
    ) -> None:
        """``guard`` runs before each call's handler and may raise `RpcError` to reject it, based on ``call.path`` or
        ``call.metadata``. ``http1`` and ``http2`` serve plain HTTP on the same port; their requests bypass the guard.
        """
        self.http2 = http2
        self.descriptors_max = sys.maxsize
        """A new connection is closed at once if the process has this many files open."""
        self.on_call_ended: Callable[[Call], None] | None = None
        """Called once for each call that has passed the guard, however it ends."""
        self.on_stream_opened: Callable[[str], None] | None = None
        """Called with the path of each call to a handler that streams its responses."""
        self.traffic = Traffic()
        """The bytes of all HTTP/2 connections."""
        self._refusing = False
        self._guard = guard
        self._http1 = http1
        self._options: dict[str, Any] = {
            "message_bytes_max": message_bytes_max,
            "keepalive_s": keepalive_s,
            "keepalive_timeout_s": keepalive_timeout_s,
        }
        self._methods: dict[str, Accept] = {}
        self._registered: dict[str, Any] = {}
        self._generic: list[Any] = []
        self._links: set[ServerLink] = set()
        self._detectors: set[ProtocolDetector] = set()
        self._listeners: list[socket.socket] = []
        self._handshakes: set[asyncio.Task[None]] = set()
        self._handler_tasks: set[asyncio.Task[None]] = set()
        if (aio := sys.modules.get("grpc.aio")) is not None:
            # Some libraries check isinstance before they add asynchronous servicers.
            aio.Server.register(type(self))

    # --------------------------------------------------------------------------------------------------------- services

    def add_stream(self, path: str, accept: Accept) -> None:
        """Serve a method by callbacks. ``path`` is as on the wire: ``/package.Service/Method``."""
        self._methods[path] = accept

    def add_generic_rpc_handlers(self, handlers: Iterable[Any]) -> None:
        """Add handlers, as in ``grpc.aio.Server``. Called by generated code."""
        self._generic += handlers

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, Any]) -> None:
        """Add the handlers of a service, as in ``grpc.aio.Server``. Called by generated code."""
        self._registered.update({f"/{service}/{name}": handler for name, handler in handlers.items()})

    def accept(self, call: Call) -> None:
        """Run the guard and dispatch a new call."""
        if self._guard is not None:
            self._guard(call)
        call.on_end, call.began_at, call.is_known = self.on_call_ended, monotonic(), True
        accept = self._methods.get(call.path)
        if accept is not None:
            call.receiver = accept(call)
            return
        handler = self._registered.get(call.path)
        if handler is None:
            details = CallDetails(call.path, call.metadata)
            found = (generic.service(details) for generic in self._generic)
            handler = next((each for each in found if each is not None), None)
        if handler is None:
            call.is_known = False
            call.end(Status.UNIMPLEMENTED, f"there is no method {call.path}")
        else:
            if handler.response_streaming and self.on_stream_opened is not None:
                self.on_stream_opened(call.path)
            call.receiver = context = Context(call, handler)
            self._handler_tasks.add(context.task)
            context.task.add_done_callback(self._handler_tasks.discard)

    # -------------------------------------------------------------------------------------------------------- listening

    async def listen(self, address: str, tls: Any = None) -> int:
        """Listen on ``host:port`` (port 0 for any) and return the port. ``tls`` is a `TlsFiles` or has its fields.

        Raises `ListenError` with a one-line reason.
        """
        return self.bind(address, tls)

    def bind(self, address: str, tls: Any = None) -> int:
        """The synchronous form of `listen`. Resolving a local address is fast enough not to need a thread."""
        try:
            host, number = split_address(address)
        except ValueError:
            raise ListenError(f"{address}: expected host:port with a port from 0 to {PORT_MAX}") from None
        # In the order of preference. A proxy offers both, and needs HTTP/2 for the gRPC calls that it passes on.
        protocols = (HTTP2, HTTP1) if self._http1 is not None else (HTTP2,)
        try:
            contexts = None if tls is None else Contexts(tls, server=True, protocols=protocols)
        except (OSError, ValueError) as error:
            raise ListenError(f"{address}: the certificate files cannot be used: {error}") from None
        loop = asyncio.get_running_loop()
        made: list[socket.socket] = []
        try:
            found = socket.getaddrinfo(host, number, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
            for family, kind, protocol, _, target in dict.fromkeys(found):
                listener = socket.socket(family, kind, protocol)
                made.append(listener)
                # Allow ports in TIME_WAIT. No SO_REUSEPORT: another process on the same port would share the
                # connections.
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if family == socket.AF_INET6:
                    listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                listener.bind((target[0], number, *target[2:]))
                listener.listen(BACKLOG)
                listener.setblocking(False)
                number = listener.getsockname()[1]
        except OSError as error:
            for listener in made:
                listener.close()
            raise ListenError(f"{address}: {error.strerror or error}") from None
        for listener in made:
            self._listeners.append(listener)
            loop.add_reader(listener, self._accept_connections, listener, contexts)
        return number

    @property
    def addresses(self) -> list[SocketAddress]:
        """The addresses of the listening sockets, in the order in which they were bound."""
        return [listener.getsockname()[:2] for listener in self._listeners]

    async def start(self) -> None:
        """Do nothing, because `listen` starts serving. Exists for compatibility with ``grpc.aio.Server``."""

    def _accept_connections(self, listener: socket.socket, contexts: Contexts | None) -> None:
        loop = asyncio.get_running_loop()
        for _ in range(ACCEPTS_PER_ITERATION):
            try:
                sock, _address = listener.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                # Usually too many open files. The connection stays in the backlog.
                _LOG.warning("cannot accept a connection: %s", error.strerror or error)
                loop.remove_reader(listener)
                loop.call_later(ACCEPT_PAUSE_S, self._resume_accepting, listener, contexts)
                return
            # The system hands out the lowest free descriptor, so all below it are in use.
            warned, self._refusing = self._refusing, sock.fileno() >= self.descriptors_max
            if self._refusing:
                sock.close()
                if not warned:
                    _LOG.warning("refusing connections: %d files are open; raise `ulimit -n`", self.descriptors_max)
                continue
            sock.setblocking(False)
            task = loop.create_task(self._handshake(sock, contexts))
            self._handshakes.add(task)
            task.add_done_callback(partial(self._on_handshake_done, sock))

    def _on_handshake_done(self, sock: socket.socket, task: asyncio.Task[None]) -> None:
        self._handshakes.discard(task)
        if task.cancelled():
            sock.close()  # the task may have been cancelled before it started

    def _resume_accepting(self, listener: socket.socket, contexts: Contexts | None) -> None:
        if listener in self._listeners:
            asyncio.get_running_loop().add_reader(listener, self._accept_connections, listener, contexts)

    async def _handshake(self, sock: socket.socket, contexts: Contexts | None) -> None:
        loop = asyncio.get_running_loop()
        detector = ProtocolDetector(loop, lambda: ServerLink(self, loop, **self._options), self._http1, self._detectors)
        options: dict[str, Any] = {}
        if contexts is not None:
            options = {"ssl": contexts.current(), "ssl_handshake_timeout": HANDSHAKE_TIMEOUT_S}
        try:
            await loop.connect_accepted_socket(lambda: detector, sock, **options)
        except OSError as error:  # ssl.SSLError is one
            _LOG.info("connection handshake failed: %s", error)
            sock.close()
        except asyncio.CancelledError:
            detector.cancel_connect()
            raise

    # --------------------------------------------------------------------------------------------------------- stopping

    def shut_down(self) -> None:
        """Stop listening, and ask the clients to send new calls elsewhere (GOAWAY). Running calls continue."""
        loop = asyncio.get_running_loop()
        for listener in self._listeners:
            loop.remove_reader(listener)
            listener.close()
        self._listeners.clear()
        for task in self._handshakes:
            task.cancel()
        for link in list(self._links):
            link.connection.shut_down()
        for detector in list(self._detectors):
            detector.shut_down()

    async def wait_closed(self, timeout_s: float) -> None:
        """After `shut_down`, wait until all connections have closed, for at most ``timeout_s``."""
        if closing := [*(link.lost for link in self._links), *(detector.lost for detector in self._detectors)]:
            await asyncio.wait(closing, timeout=timeout_s)

    async def stop(self, grace: float | None = None) -> None:
        """Stop accepting calls, give running ones ``grace`` seconds to finish, and close all connections.

        When this returns, no socket is left.
        """
        handshakes = list(self._handshakes)
        self.shut_down()
        if grace:
            await self.wait_closed(grace)
        for link in list(self._links):
            link.abort("the server stopped")
        detectors = list(self._detectors)
        for detector in detectors:
            detector.abort()
        # Wait until the sockets are actually closed.
        ending = [*handshakes, *(link.lost for link in self._links), *(detector.lost for detector in detectors)]
        if ending:
            await asyncio.wait(ending, timeout=CLOSE_TIMEOUT_S)
        if self._handler_tasks:
            # The handlers are cancelled, but may need time to clean up.
            await asyncio.wait(self._handler_tasks, timeout=CLOSE_TIMEOUT_S)

    def connected(self, link: ServerLink) -> None:
        """Register a new connection."""
        self._links.add(link)

    def disconnected(self, link: ServerLink) -> None:
        """Unregister a closed connection."""
        self._links.discard(link)


class ServerLink(Link):
    """The server side of a connection."""

    def __init__(self, server: Server, loop: asyncio.AbstractEventLoop, **options: Any) -> None:
        super().__init__(loop, client=False, stream_class=Call, **options)
        self._server = server
        self.traffic = server.traffic
        if server.http2 is not None:
            self.connection.accept_http = partial(self._accept_http, server.http2)

    def _accept_http(self, accept: AcceptHttp, stream: HttpStream, request: Request) -> None:
        stream.receiver = accept(self, stream, request)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._server.connected(self)
        super().connection_made(transport)
        self.connection.open()

    def connection_lost(self, error: Exception | None) -> None:
        super().connection_lost(error)
        self._server.disconnected(self)

    def accept(self, call: Call, request: Request) -> None:
        if request.timeout_s is not None:
            call.limit(request.timeout_s)
        self._server.accept(call)
