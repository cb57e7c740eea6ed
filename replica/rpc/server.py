"""The server: listens, and hands calls to receivers, or to handlers and servicers as grpcio knows them."""

from __future__ import annotations

import asyncio
import logging
import socket
import sys
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, Final

from .bounds import (
    ACCEPT_PAUSE_S,
    CLOSE_TIMEOUT_S,
    KEEPALIVE_INTERVAL_S,
    KEEPALIVE_TIMEOUT_S,
    MESSAGE_BYTES_MAX,
    OPENING_TIMEOUT_S,
)
from .call import Call
from .handlers import CallDetails, Context
from .headers import Request
from .http import HttpStream
from .link import Link
from .opening import Http1, Opening
from .status import Status
from .stream import Receiver
from .tls import HTTP1, HTTP2, Contexts

_LOG = logging.getLogger(__name__)

Accept = Callable[[Call], Receiver]
"""Takes a new call. To refuse it, raise `RpcError`."""

AcceptHttp = Callable[[Link, HttpStream, Request], Receiver]
"""Takes a new HTTP/2 request that is not gRPC."""

BACKLOG: Final = 1024

PORT_MAX: Final = 65535


class ListenError(OSError):
    """An address cannot be listened on; the text says why."""


class Server:
    """Serves any number of addresses. What it serves is added before `listen`.

    Generated functions ``add_XServicer_to_server`` take it in place of a ``grpc.aio.Server``; handlers must be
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
        """``guard`` sees each call before its handler does, and raises `RpcError` to refuse it; ``call.path`` names the
        method, ``call.metadata`` has the token. ``http1`` and ``http2`` serve plain HTTP on the same port; the guard
        does not see those requests."""
        self.http2 = http2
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
        self._openings: set[Opening] = set()
        self._listeners: list[socket.socket] = []
        self._shaking: set[asyncio.Task[None]] = set()
        self._handling: set[asyncio.Task[None]] = set()
        if (aio := sys.modules.get("grpc.aio")) is not None:
            # Some libraries ask before they add servicers that are asynchronous.
            aio.Server.register(type(self))

    # --------------------------------------------------------------------------------------------------------- services

    def add_stream(self, path: str, accept: Accept) -> None:
        """Serve a method by callbacks. ``path`` is as on the wire: ``/package.Service/Method``."""
        self._methods[path] = accept

    def add_generic_rpc_handlers(self, handlers: Iterable[Any]) -> None:
        """As ``grpc.aio.Server`` has it; generated code calls it."""
        self._generic += handlers

    def add_registered_method_handlers(self, service: str, handlers: Mapping[str, Any]) -> None:
        """As ``grpc.aio.Server`` has it; generated code calls it."""
        self._registered.update({f"/{service}/{name}": handler for name, handler in handlers.items()})

    def accept(self, call: Call) -> None:
        """Give a call its receiver."""
        if self._guard is not None:
            self._guard(call)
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
            call.end(Status.UNIMPLEMENTED, f"there is no method {call.path}")
        else:
            call.receiver = context = Context(call, handler)
            self._handling.add(context.task)
            context.task.add_done_callback(self._handling.discard)

    # -------------------------------------------------------------------------------------------------------- listening

    async def listen(self, address: str, tls: Any = None) -> int:
        """Listen on ``host:port`` (port 0 for any) and return the port. ``tls`` is a `TlsFiles` or has its fields.

        Raises `ListenError` with one line that says why.
        """
        return self.bind(address, tls)

    def bind(self, address: str, tls: Any = None) -> int:
        """The same, as a plain call: looking up the name of an own address takes no time."""
        host, _, port = address.rpartition(":")
        if not host or not port.isdecimal() or int(port) > PORT_MAX:
            raise ListenError(f"{address}: expected host:port with a port from 0 to {PORT_MAX}")
        # In the order of preference. A proxy offers both, and needs HTTP/2 for the gRPC calls that it passes on.
        protocols = (HTTP2, HTTP1) if self._http1 is not None else (HTTP2,)
        try:
            contexts = None if tls is None else Contexts(tls, server=True, protocols=protocols)
        except (OSError, ValueError) as error:
            raise ListenError(f"{address}: the certificate files cannot be used: {error}") from None
        loop = asyncio.get_running_loop()
        made: list[socket.socket] = []
        number = int(port)
        try:
            found = socket.getaddrinfo(host.strip("[]"), number, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
            for family, kind, protocol, _, target in dict.fromkeys(found):
                listener = socket.socket(family, kind, protocol)
                made.append(listener)
                # A port that only lingers from a connection of before is free. No SO_REUSEPORT: another process on the
                # same port would share the connections.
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
            loop.add_reader(listener, self._take, listener, contexts)
        return number

    async def start(self) -> None:
        """Nothing is left to do: it serves from `listen` on. For those who are used to ``grpc.aio.Server``."""

    def _take(self, listener: socket.socket, contexts: Contexts | None) -> None:
        """Take the connections that wait."""
        loop = asyncio.get_running_loop()
        for _ in range(BACKLOG):
            try:
                end, _address = listener.accept()
            except (BlockingIOError, InterruptedError, ConnectionAbortedError):
                return
            except OSError as error:
                # Too many open files, mostly: the connection waits.
                _LOG.warning("cannot take a connection: %s", error.strerror or error)
                loop.remove_reader(listener)
                loop.call_later(ACCEPT_PAUSE_S, self._take_again, listener, contexts)
                return
            end.setblocking(False)
            task = loop.create_task(self._begin(end, contexts))
            self._shaking.add(task)
            task.add_done_callback(partial(self._shaken, end))

    def _shaken(self, end: socket.socket, task: asyncio.Task[None]) -> None:
        self._shaking.discard(task)
        if task.cancelled():
            end.close()  # it may have been called off before it began

    def _take_again(self, listener: socket.socket, contexts: Contexts | None) -> None:
        if listener in self._listeners:
            asyncio.get_running_loop().add_reader(listener, self._take, listener, contexts)

    async def _begin(self, end: socket.socket, contexts: Contexts | None) -> None:
        loop = asyncio.get_running_loop()
        opening = Opening(loop, lambda: ServerLink(self, loop, **self._options), self._http1, self._openings)
        options: dict[str, Any] = {}
        if contexts is not None:
            options = {"ssl": contexts.current(), "ssl_handshake_timeout": OPENING_TIMEOUT_S}
        try:
            await loop.connect_accepted_socket(lambda: opening, end, **options)
        except OSError as error:  # ssl.SSLError is one
            _LOG.info("a connection did not come about: %s", error)
            end.close()
        except asyncio.CancelledError:
            opening.called_off()
            raise

    # --------------------------------------------------------------------------------------------------------- stopping

    async def stop(self, grace: float | None = None) -> None:
        """Take no more calls, let those that run go on for so long, and close everything.

        When this returns, no socket is left.
        """
        loop = asyncio.get_running_loop()
        for listener in self._listeners:
            loop.remove_reader(listener)
            listener.close()
        self._listeners.clear()
        shaking = list(self._shaking)
        for task in shaking:
            task.cancel()
        for link in list(self._links):
            link.connection.shut_down()
        if self._links and grace:
            await asyncio.wait([link.lost for link in self._links], timeout=grace)
        for link in list(self._links):
            link.abort("the server stopped")
        openings = list(self._openings)
        for opening in openings:
            opening.abort()
        # Until all of them are closed, and not only told to.
        ending = [*shaking, *(link.lost for link in self._links), *(opening.lost for opening in openings)]
        if ending:
            await asyncio.wait(ending, timeout=CLOSE_TIMEOUT_S)
        if self._handling:
            # They are cancelled, and may have something to put in order.
            await asyncio.wait(self._handling, timeout=CLOSE_TIMEOUT_S)

    def connected(self, link: ServerLink) -> None:
        """A client has begun to speak."""
        self._links.add(link)

    def disconnected(self, link: ServerLink) -> None:
        """Its connection is closed."""
        self._links.discard(link)


class ServerLink(Link):
    """A connection of a client."""

    def __init__(self, server: Server, loop: asyncio.AbstractEventLoop, **options: Any) -> None:
        super().__init__(loop, client=False, stream_class=Call, **options)
        self._server = server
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
