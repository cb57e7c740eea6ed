"""Blocking HTTP requests over reused connections, with the standard library. No redirect is ever followed."""

from __future__ import annotations

import http.client
import os
import ssl
import threading
import time
import weakref
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple, TypeAlias
from urllib.parse import urlsplit

from synod.filestore.errors import ContentError
from synod.filestore.http_proxy import Proxy, proxy_for

CONNECT_TIMEOUT_S: Final = 5.0
ANSWER_TIMEOUT_S: Final = 60.0

IDLE_S: Final = 2.0
"""An older connection is not reused, because its server may be about to close it."""

NETWORK_ERRORS: Final = (OSError, http.client.HTTPException)

_Idle: TypeAlias = dict[str, list[tuple[float, http.client.HTTPConnection]]]


class Reply(NamedTuple):
    """A complete response."""

    status: int
    headers: http.client.HTTPMessage
    body: bytes


class HttpConnections:
    """A pool of connections, for several threads and forked children.

    Args:
        authority: a PEM file of CA certificates that are trusted besides the system's.
    """

    def __init__(self, authority: str = "") -> None:
        self._authority = authority
        self._context: ssl.SSLContext | None = None
        self._idle: _Idle = {}
        self._pid, self._lock = os.getpid(), threading.Lock()
        weakref.finalize(self, _close_all, self._idle)

    def request(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: bytes | Iterable[bytes] | None = None,
        timeout_s: float = ANSWER_TIMEOUT_S,
    ) -> Reply:
        """Send a request, and read its response. Raises `NETWORK_ERRORS`, and the `ContentError` of a body."""
        parts = urlsplit(url)
        origin = f"{parts.scheme}://{parts.netloc}"
        proxy, target = proxy_for(url), parts.path + (parts.query and f"?{parts.query}")
        is_forwarded = False
        if proxy is not None and parts.scheme != "https":
            is_forwarded, target, headers = True, origin + target, {**headers, **proxy.headers}
        connection = self._reuse(origin) or self._create(parts.scheme, parts.netloc, proxy)
        try:
            if connection.sock is None:
                connection.connect()
            connection.sock.settimeout(timeout_s)
            try:
                connection.request(method, target, body, dict(headers))
            except ConnectionError as error:  # the server may have refused the request before reading its body
                if isinstance(error, ContentError):
                    raise
            with connection.getresponse() as response:
                reply = Reply(response.status, response.headers, response.read())
        except BaseException:
            connection.close()
            raise
        if is_forwarded:  # some proxies close the connection after each response, without saying so
            connection.close()
            return reply
        if reply.status >= http.HTTPStatus.MULTIPLE_CHOICES and body is not None:
            connection.close()
        with self._lock:
            self._idle.setdefault(origin, []).append((time.monotonic(), connection))
        return reply

    def _reuse(self, origin: str) -> http.client.HTTPConnection | None:
        if self._pid != os.getpid():
            self._pid, self._lock = os.getpid(), threading.Lock()
            _close_all(self._idle)  # closes only this process's descriptors
        with self._lock:
            idle = self._idle.get(origin, [])
            while idle:
                since, connection = idle.pop()
                if time.monotonic() - since < IDLE_S:
                    return connection
                connection.close()
        return None

    def _create(self, scheme: str, address: str, proxy: Proxy | None) -> http.client.HTTPConnection:
        host, port = (address, None) if proxy is None else (proxy.host, proxy.port)
        if scheme != "https":
            return http.client.HTTPConnection(host, port, timeout=CONNECT_TIMEOUT_S)
        if self._context is None:
            context = ssl.create_default_context()
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # as lenient with a private CA as towards the replicas
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the CA may be an intermediate
            if self._authority:
                context.load_verify_locations(self._authority)
            self._context = context
        connection = http.client.HTTPSConnection(host, port, timeout=CONNECT_TIMEOUT_S, context=self._context)
        if proxy is not None:
            connection.set_tunnel(address, headers=proxy.headers)
        return connection


def _close_all(idle: _Idle) -> None:
    for connections in idle.values():
        for _, connection in connections:
            with suppress(OSError):
                connection.close()
    idle.clear()
