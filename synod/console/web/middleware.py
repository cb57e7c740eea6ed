"""ASGI middleware: the `Host` and `Origin` checks, security headers, and the base path.

It is plain ASGI so that responses stream through it.
"""

from __future__ import annotations

from typing import Final

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from replica.text.addresses import host_of

CONTENT_SECURITY_POLICY: Final = (
    "default-src 'none'; script-src 'self'; connect-src 'self'; img-src 'self' data: blob:; "
    "frame-src 'self'; style-src 'self' 'unsafe-inline'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'"
)
"""Plotly sets styles from its script; nothing else is inline."""

HEADERS: Final = {
    "content-security-policy": CONTENT_SECURITY_POLICY,
    "referrer-policy": "same-origin",
    "x-content-type-options": "nosniff",
    "cross-origin-opener-policy": "same-origin",
}

SAFE_METHODS: Final = frozenset({"GET", "HEAD"})

_UNRENDERED_METHODS: Final = frozenset({"PUT", "PATCH", "DELETE"})
"""No browser navigates, embeds or caches with them, so `HEADERS` would only cost the client time to parse."""

PROBE_PATHS: Final = frozenset({"/health", "/ready", "/version"})
"""Their responses hold no data, so any host name may ask: probes address a pod by its IP."""

FORM_PATHS: Final = ("/sign-in", "/sign-out", "/change/", "/account/")
"""Routes that require a CSRF token. `read_form` decides whether they accept an origin that cannot be verified."""


class BasePathMiddleware:
    """Removes the base path from requests, unless a proxy already has."""

    def __init__(self, app: ASGIApp, base_path: str) -> None:
        self._app = app
        self._base_path = base_path

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        base = self._base_path
        if base and scope["type"] == "http" and (scope["path"] + "/").startswith(base + "/"):
            scope = without_prefix(scope, base)
        await self._app(scope, receive, send)


def without_prefix(scope: Scope, prefix: str) -> Scope:
    """Return a copy of a request's scope whose path lacks a prefix."""
    scope = {**scope, "path": scope["path"].removeprefix(prefix) or "/"}
    if scope.get("raw_path"):
        scope["raw_path"] = scope["raw_path"].removeprefix(prefix.encode()) or b"/"
    return scope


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
        rejection = self._rejection(scope["method"], scope["path"], headers)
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

        await self._app(scope, receive, send if scope["method"] in _UNRENDERED_METHODS else guarded)

    def _rejection(self, method: str, path: str, headers: Headers) -> str | None:
        if path in PROBE_PATHS and method in SAFE_METHODS:
            return None
        host = headers.get("host", "")
        if host_of(host) not in self._hosts:
            return (
                f"The host name {host!r} is not allowed. To allow it, start the console with "
                f"--allow-host {host_of(host) or 'NAME'}.\n"
            )
        if method in SAFE_METHODS:
            return None
        cross_site = headers.get("sec-fetch-site", "same-origin") not in {"same-origin", "none"}
        if cross_site or (unverified_origin(headers) is not None and not path.startswith(FORM_PATHS)):
            return "Nothing was changed: the request comes from another site.\n"
        return None


def unverified_origin(headers: Headers) -> str | None:
    """Return the host of a request's origin if nothing shows that it is the console's own, else None.

    Browsers send `Sec-Fetch-Site` only over HTTPS and to loopback, and a proxy may have replaced `Host`. A request
    without an origin does not come from a web page.
    """
    origin = headers.get("origin")
    if origin is None or headers.get("sec-fetch-site") == "same-origin":
        return None
    authority = origin.partition("://")[2].lower()
    return None if authority == headers.get("host", "").lower() else host_of(authority)
