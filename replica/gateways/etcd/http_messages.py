"""HTTP request and response types that the gateway's HTTP/1.1 and HTTP/2 servers share."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from typing import Final, NamedTuple, TypeAlias

from replica.rpc.link import SocketAddress
from replica.transport.security import CertificateFields

BODY_BYTES_MAX: Final = 4 << 20
"""The largest gRPC request in base64, plus a margin."""

IDLE_S: Final = 120.0
"""The timeout of an idle HTTP/1.1 connection, and of a request that does not arrive in full."""

JSON: Final = "application/json"
TEXT: Final = "text/plain; charset=utf-8"


class Request(NamedTuple):
    """A complete HTTP request."""

    verb: str
    target: str
    """The path and the query."""
    headers: Mapping[str, str]
    """By lower-case name. HTTP/2's ``:authority`` is ``host``."""
    body: bytes
    auth: CertificateFields
    """The fields of the client's certificate."""
    peer: str
    local: SocketAddress | None = None
    """The address to which the client connected."""


class Response(ABC):
    """Writes the response to one request."""

    def __init__(self, verb: str) -> None:
        self.origin = ""
        """The origin that CORS allows to read the response."""
        self.begun = False
        self._headers_only = verb == "HEAD"

    def send(self, status: int, body: bytes, content_type: str) -> None:
        """Send a complete response."""
        self._begin(status, content_type, ("content-length", str(len(body))))
        if not self._headers_only:
            self._send_body(body)
        self._send_end()

    def text(self, status: int, line: str) -> None:
        """Send a response that is one line of text."""
        self.send(status, f"{line}\n".encode(), TEXT)

    async def send_chunk(self, data: bytes) -> None:
        """Send a chunk of a streamed JSON response, and wait for it to drain."""
        if not self.begun:
            self._begin(200, JSON)
        self._send_body(data)
        await self._drained()

    def end(self) -> None:
        """End a streamed response."""
        if not self.begun:
            self._begin(200, JSON)
        self._send_end()

    def _begin(self, status: int, content_type: str, *more: tuple[str, str]) -> None:
        self.begun = True
        headers = [("content-type", content_type), ("x-content-type-options", "nosniff"), *more]
        if self.origin:
            headers += [
                ("access-control-allow-origin", self.origin),
                ("access-control-allow-headers", "accept, content-type, authorization"),
                ("access-control-allow-methods", "POST, GET, OPTIONS"),
                ("vary", "origin"),
            ]
        self._send_head(status, headers)

    @abstractmethod
    def _send_head(self, status: int, headers: list[tuple[str, str]]) -> None: ...

    @abstractmethod
    def _send_body(self, data: bytes) -> None: ...

    @abstractmethod
    def _send_end(self) -> None: ...

    @abstractmethod
    async def _drained(self) -> None: ...


Handler: TypeAlias = Callable[[Request, Response], Awaitable[None]]
"""Answers a request. Raises nothing; a response that it leaves unfinished is aborted."""
