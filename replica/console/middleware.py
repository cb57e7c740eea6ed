"""ASGI middleware that checks the `Host` and `Origin` headers and adds security headers to each response.

It is plain ASGI so that server-sent events stream through it.
"""

from __future__ import annotations

from typing import Final
from urllib.parse import urlsplit

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

CONTENT_SECURITY_POLICY: Final = (
    "default-src 'none'; script-src 'self'; connect-src 'self'; img-src 'self' data: blob:; "
    "style-src 'self' 'unsafe-inline'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'"
)
"""Plotly sets styles from its script; nothing else is inline."""

HEADERS: Final = {
    "content-security-policy": CONTENT_SECURITY_POLICY,
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
    "cross-origin-opener-policy": "same-origin",
}

SAFE_METHODS: Final = frozenset({"GET", "HEAD"})


class SecurityMiddleware:
    """Rejects requests for unknown hosts, and cross-site writes."""

    def __init__(self, app: ASGIApp, hosts: frozenset[str]) -> None:
        self._app = app
        self._hosts = hosts

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        headers = Headers(scope=scope)
        rejection = self._rejection(scope["method"], headers)
        if rejection is not None:
            await PlainTextResponse(rejection, status_code=403, headers=HEADERS)(scope, receive, send)
            return

        async def guarded(message: Message) -> None:
            if message["type"] == "http.response.start":
                sent = MutableHeaders(scope=message)
                for name, value in HEADERS.items():
                    sent.setdefault(name, value)
                sent.setdefault("cache-control", "no-store")
            await send(message)

        await self._app(scope, receive, guarded)

    def _rejection(self, method: str, headers: Headers) -> str | None:
        host = headers.get("host", "")
        if host_of(host) not in self._hosts:
            return (
                f"The host name {host!r} is not allowed. To allow it, start the console with "
                f"--allow-host {host_of(host) or 'NAME'}.\n"
            )
        if method in SAFE_METHODS:
            return None
        # Browsers always send an origin with a form. A request without one carries no visitor's cookie.
        origin = headers.get("origin")
        if origin is not None and urlsplit(origin).netloc.lower() != host.lower():
            return "Nothing was changed: the request comes from another site.\n"
        if headers.get("sec-fetch-site", "same-origin") not in {"same-origin", "none"}:
            return "Nothing was changed: the request comes from another site.\n"
        return None


def host_of(authority: str) -> str:
    """Return the host of ``name:port`` or ``[address]:port``, with an optional port; empty if it is malformed."""
    try:
        return (urlsplit(f"//{authority}").hostname or "").lower()
    except ValueError:
        return ""
