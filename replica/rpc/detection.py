"""Detects whether an accepted connection speaks HTTP/2 or HTTP/1.1, by ALPN or the connection preface."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, cast

from .bounds import HANDSHAKE_TIMEOUT_S
from .frames import PREFACE
from .link import Link
from .tls import HTTP1

Http1 = Callable[[], asyncio.Protocol]
"""A factory for HTTP/1.1 protocols. The protocol gets ``connection_made`` and then every received byte.

If it has a method ``shut_down``, that asks it to close the connection after the running request.
"""

_UNSUPPORTED_TEXT: Final = b"This port speaks gRPC, which needs HTTP/2.\n"


class ProtocolDetector(asyncio.Protocol):
    """Owns a transport until it is handed to an HTTP/2 `Link`. For HTTP/1.1 it forwards all events."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        http2: Callable[[], Link],
        http1: Http1 | None,
        registry: set[ProtocolDetector],
    ) -> None:
        """The detector is a member of ``registry`` while it owns the transport."""
        self._loop = loop
        self._http2 = http2
        self._make_http1 = http1 or _Http1Unsupported
        self._http1: asyncio.Protocol | None = None
        self._link: Link | None = None
        self._registry = registry
        self._first = b""
        self.lost: asyncio.Future[None] = loop.create_future()
        """Resolved when the transport is closed or handed over."""
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._registry.add(self)
        secured = transport.get_extra_info("ssl_object")
        if secured is not None and secured.selected_alpn_protocol() == HTTP1:
            self._switch_to_http1()
        else:
            self._timer = self._loop.call_later(HANDSHAKE_TIMEOUT_S, self.abort)

    def data_received(self, data: bytes) -> None:
        if self._http1 is not None:
            self._http1.data_received(data)
            return
        self._first += data
        if self._first.startswith(PREFACE):
            self._switch_to_http2()
        elif not PREFACE.startswith(self._first):
            self._switch_to_http1()

    def _switch_to_http2(self) -> None:
        assert self._transport is not None
        self._stop_timer()
        self._registry.discard(self)
        self.lost.set_result(None)
        self._link = link = self._http2()
        transport, self._transport = self._transport, None
        transport.set_protocol(link)
        link.connection_made(transport)
        link.data_received(self._first)

    def _switch_to_http1(self) -> None:
        assert self._transport is not None
        self._stop_timer()
        self._http1 = self._make_http1()
        self._http1.connection_made(self._transport)
        if self._first:
            self._http1.data_received(self._first)

    def eof_received(self) -> bool | None:
        return None if self._http1 is None else self._http1.eof_received()

    def pause_writing(self) -> None:
        if self._http1 is not None:
            self._http1.pause_writing()

    def resume_writing(self) -> None:
        if self._http1 is not None:
            self._http1.resume_writing()

    def connection_lost(self, error: Exception | None) -> None:
        if self._transport is None:
            return  # cancel_connect has already run
        self._transport = None
        self._stop_timer()
        self._registry.discard(self)
        self.lost.set_result(None)
        if self._http1 is not None:
            self._http1.connection_lost(error)

    def cancel_connect(self) -> None:
        """See `Link.cancel_connect`."""
        if self._link is not None:
            self._link.cancel_connect()
        elif self._transport is not None:
            self._transport.abort()
            self.connection_lost(None)

    def shut_down(self) -> None:
        """Close the connection once it has no running request."""
        getattr(self._http1, "shut_down", self.abort)()

    def abort(self) -> None:
        """Close the connection immediately."""
        if self._transport is not None:
            self._transport.abort()

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class _Http1Unsupported(asyncio.Protocol):
    """Responds with 505 if the server has no HTTP/1.1 handler."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, _data: bytes) -> None:
        if not self._transport.is_closing():
            self._transport.write(
                b"HTTP/1.1 505 HTTP Version Not Supported\r\ncontent-type: text/plain\r\n"
                b"content-length: %d\r\nconnection: close\r\n\r\n%b" % (len(_UNSUPPORTED_TEXT), _UNSUPPORTED_TEXT)
            )
            self._transport.close()
