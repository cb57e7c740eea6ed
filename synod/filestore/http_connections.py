"""Blocking HTTP requests over reused connections.

They use httpx's transport and not its client, which would log each URL with its signature, and keep cookies. A
transport also follows no redirect and decodes no content.
"""

from __future__ import annotations

import os
import ssl
import weakref
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from synod.filestore.errors import ContentError
from synod.filestore.http_proxy import proxy_for

if TYPE_CHECKING:
    import httpx

CONNECT_TIMEOUT_S: Final = 5.0
ANSWER_TIMEOUT_S: Final = 60.0

IDLE_S: Final = 2.0
"""An older connection is not reused, because its server may be about to close it."""

_Transports: TypeAlias = "dict[tuple[int, str], list[httpx.HTTPTransport]]"
"""The unused ones, by process id and proxy. A forked child must not use its parent's sockets, or wait for its locks."""


class Reply(NamedTuple):
    """A complete response."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class RequestFailed(ConnectionError):
    """A request has got no complete response."""

    is_transient = True
    """False if the server's certificate is not trusted."""


class HttpConnections:
    """A pool of connections, for several threads and forked children.

    Args:
        authority: a PEM file of CA certificates that are trusted besides the system's.
    """

    def __init__(self, authority: str = "") -> None:
        self._authority = authority
        self._context: ssl.SSLContext | None = None
        self._transports: _Transports = {}
        weakref.finalize(self, _close_own, self._transports)

    def request(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes | Iterable[bytes] | None = None,
        timeout_s: float = ANSWER_TIMEOUT_S,
    ) -> Reply:
        """Send a request, and read its response. Raises `RequestFailed`, `ContentError`, and the errors of a body."""
        import httpx

        proxy = proxy_for(url)
        if proxy and not url.startswith("https:"):  # some proxies close the connection anyway, without saying so
            headers = {**headers, "Connection": "close"}
        timeouts = httpx.Timeout(timeout_s, connect=CONNECT_TIMEOUT_S).as_dict()
        try:
            request = httpx.Request(method, url, headers=headers, content=body, extensions={"timeout": timeouts})
            with self._borrow(proxy) as transport, closing(transport.handle_request(request)) as response:
                return Reply(response.status_code, response.headers, b"".join(response.iter_raw()))
        except httpx.LocalProtocolError:  # its text quotes the header, which may be a token
            raise ContentError("nothing was sent: the token or another header has a space or a line end") from None
        except (httpx.TransportError, httpx.InvalidURL) as error:
            failure = RequestFailed(str(error) or type(error).__name__)
            failure.is_transient = "CERTIFICATE_VERIFY_FAILED" not in str(error)
            raise failure from error

    @contextmanager
    def _borrow(self, proxy: str) -> Iterator[httpx.HTTPTransport]:
        """Lend a transport to one request.

        Threads must not share one: it takes a connection that has just got another thread's response for one that the
        server has closed, and closes it under that thread.
        """
        import httpx

        unused = self._transports.setdefault((os.getpid(), proxy), [])
        try:
            transport = unused.pop()
        except IndexError:
            self._context = self._context or self._tls_context()
            limits = httpx.Limits(keepalive_expiry=IDLE_S)
            transport = httpx.HTTPTransport(verify=self._context, limits=limits, proxy=proxy or None)
        try:
            yield transport
        finally:
            unused.append(transport)

    def _tls_context(self) -> ssl.SSLContext:
        context = ssl.create_default_context()
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # as lenient with a private CA as towards the replicas
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the CA may be an intermediate
        if self._authority:
            try:
                context.load_verify_locations(self._authority)
            except OSError as error:
                raise RequestFailed(f"the CA file {self._authority} cannot be read: {error}") from error
        return context


def _close_own(transports: _Transports) -> None:
    for (pid, _), unused in transports.items():
        if pid == os.getpid():
            for transport in unused:
                transport.close()
