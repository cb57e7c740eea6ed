"""Requests to the file API of a store's consoles, with failover. Every request is idempotent, and all methods block.

A request names the cluster, the key prefix and the root that it means, and a console that serves another refuses it.
The token goes only to the given URLs, and only over TLS or to this machine.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

import msgspec

from replica.text.addresses import is_loopback
from synod.filestore.errors import AccessDenied, Changed, ContentError, NoData, Unavailable
from synod.filestore.http_connections import ANSWER_TIMEOUT_S, HttpConnections, Reply, RequestFailed
from synod.filestore.http_proxy import proxy_hint

API: Final = "/api/synod/files/"

API_HEADER: Final = "synod-files"
"""Marks the API's responses, so that a proxy's sign-in page or 404 is not taken for one."""

ROUNDS: Final = 5
BACKOFF_INITIAL_S: Final = 0.2
RETRY_S: Final = 10.0
"""No further round over the consoles begins this long after the first failure."""

_TRANSIENT: Final = frozenset({408, 429, 502, 503, 504})

_ERRORS: Final[Mapping[str, type[ContentError]]] = {
    "UNAUTHENTICATED": AccessDenied,
    "PERMISSION_DENIED": AccessDenied,
    "RESOURCE_DOES_NOT_EXIST": NoData,
    "RESOURCE_ALREADY_EXISTS": Changed,
    "INVALID_PARAMETER_VALUE": ContentError,
    "BAD_REQUEST": ContentError,
    "INTERNAL_ERROR": ContentError,
}
"""The error codes that another console would answer too."""


class ConsolesUnavailable(Unavailable):
    """No console can serve any file."""

    serves_another = False
    """One has answered that it serves another root or another store."""


class ConsoleRoute(msgspec.Struct, frozen=True, kw_only=True):
    """An artifact root, and how its consoles are reached."""

    root: str
    consoles: tuple[str, ...]
    cluster: str
    prefix: str
    token: str = ""
    tls_authority: str = ""

    def __repr__(self) -> str:
        return f"<route to {self.root} through {', '.join(self.consoles) or 'no console'}>"


class _Refusal(msgspec.Struct, frozen=True):
    error_code: str = ""
    message: str = ""


class _ConsoleFailed(Exception):
    def __init__(self, reason: str, *, transient: bool = False, status: int = 0) -> None:
        super().__init__(reason)
        self.transient, self.status = transient or status in _TRANSIENT, status


class ConsoleClient:
    """Stays with the console that answered last. Safe to use from several threads."""

    def __init__(self, route: ConsoleRoute) -> None:
        self.route = route
        self.connections = HttpConnections(route.tls_authority)
        self._preferred = ""

    def call(
        self,
        method: str,
        name: str,
        params: Mapping[str, Any],
        *,
        headers: Mapping[str, str] | None = None,
        body: Callable[[], bytes | Iterable[bytes]] | None = None,
        timeout_s: float = ANSWER_TIMEOUT_S,
        rounds: int = ROUNDS,
    ) -> bytes:
        """Return the body of the response. ``body`` is called for each attempt.

        Raises:
            ContentError: also `ConsolesUnavailable`, `AccessDenied`, `NoData` and `Changed`.
        """
        from tenacity import Retrying, retry_if_result, stop_after_attempt, wait_exponential, wait_random

        route = self.route
        if not route.consoles:
            raise ConsolesUnavailable(
                f"this machine does not see the artifact root {route.root}, and the store names no console: "
                "mount the root, or add a console with `synod md root --console URL`"
            )
        query = urlencode({"cluster": route.cluster, "prefix": route.prefix, "root": route.root, **params})
        sent = {**(headers or {}), **({"Authorization": f"Bearer {route.token}"} if route.token else {})}
        failures: dict[str, _ConsoleFailed] = {}
        failed_at: list[float] = []

        def try_each() -> bytes | None:
            due = [url for url in route.consoles if url not in failures or failures[url].transient]
            for url in sorted(due, key=lambda url: url != self._preferred):
                try:
                    reply = self._send(method, f"{url.rstrip('/')}{API}{name}?{query}", sent, body, timeout_s)
                except _ConsoleFailed as failure:
                    failures[url] = failure
                    failed_at.append(time.monotonic())
                else:
                    self._preferred = url
                    return _body_of(url, reply)
            return None

        def is_worth_repeating(result: bytes | None) -> bool:
            is_transient = result is None and any(failure.transient for failure in failures.values())
            return is_transient and time.monotonic() <= failed_at[0] + RETRY_S

        result = Retrying(
            retry=retry_if_result(is_worth_repeating),
            stop=stop_after_attempt(rounds),
            wait=wait_exponential(BACKOFF_INITIAL_S) + wait_random(0, BACKOFF_INITIAL_S),
            retry_error_callback=lambda _: None,
        )(try_each)
        if result is not None:
            return result
        reasons = "; ".join(f"{url}: {failure}" for url, failure in failures.items())
        error = ConsolesUnavailable(f"no console serves {route.root or 'this store'} ({reasons})")
        error.serves_another = any(failure.status == HTTPStatus.MISDIRECTED_REQUEST for failure in failures.values())
        raise error

    def _send(
        self,
        method: str,
        url: str,
        headers: Mapping[str, str],
        body: Callable[[], bytes | Iterable[bytes]] | None,
        timeout_s: float,
    ) -> Reply:
        """Return a console's result or final refusal. Raises `_ConsoleFailed` if another one should be tried."""
        parts = urlsplit(url)
        if self.route.token and parts.scheme != "https" and not is_loopback(parts.netloc):
            raise _ConsoleFailed("a password or a token is not sent to another host in plain text: serve HTTPS")
        try:
            reply = self.connections.request(method, url, headers, None if body is None else body(), timeout_s)
        except RequestFailed as error:
            raise _ConsoleFailed(f"{error}{proxy_hint(url)}", transient=error.is_transient) from None
        if HTTPStatus.MULTIPLE_CHOICES <= reply.status < HTTPStatus.BAD_REQUEST:
            raise _ConsoleFailed(f"it redirects to {reply.headers.get('location')!r}, and redirects are not followed")
        if API_HEADER in reply.headers or (refusal := _refusal_of(reply)).error_code in _ERRORS:
            return reply
        is_other_server = reply.status in {HTTPStatus.OK, HTTPStatus.NOT_FOUND, HTTPStatus.NOT_IMPLEMENTED}
        reason = "it is not a console" if is_other_server else refusal.message
        raise _ConsoleFailed(f"HTTP {reply.status}: {reason}", status=reply.status)


def _refusal_of(reply: Reply) -> _Refusal:
    with suppress(msgspec.MsgspecError, ValueError):
        return msgspec.json.decode(reply.body, type=_Refusal)
    return _Refusal(message=" ".join(reply.body[:200].decode(errors="replace").split()))


def _body_of(console: str, reply: Reply) -> bytes:
    if API_HEADER in reply.headers:
        return reply.body
    refusal = _refusal_of(reply)
    advice = ". It needs a token or a password" if refusal.error_code == "UNAUTHENTICATED" else ""
    raise _ERRORS[refusal.error_code](f"{console}: {refusal.message.rstrip('.')}{advice}")
