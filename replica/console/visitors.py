"""Browser sessions of the console: one store connection for each signed-in visitor, and one for all anonymous ones."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import secrets
import zlib
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, TypeAlias

from starlette.requests import Request
from starlette.responses import Response

from replica.client import AsyncStore
from replica.console.password_attempts import PasswordAttempts
from replica.console.rights import Caller
from replica.console.settings import Settings
from replica.metadata import AsyncMetadata
from replica.metadata.query.index_cache import IndexCache

Connect: TypeAlias = Callable[..., AsyncStore]
"""As `replica.client.connect_async`."""

COOKIE: Final = "synod-console"

NO_TOKEN: Final = "anonymous visitor"  # noqa: S105 - it is valid nowhere
"""Sent for a visitor without credentials, who would otherwise be the user that the console's certificate names."""

VISITORS_MAX: Final = 1000
"""Signed-in sessions that are kept; beyond that, the least recently used must sign in again."""


class Visitor:
    """The sender of a request."""

    def __init__(self, session_id: str, caller: Caller, form_key: str, *, signed_in: bool) -> None:
        self.session_id = session_id
        self.caller = caller
        self.metadata = caller.metadata
        self.form_key = form_key
        """The session's CSRF token."""
        self.signed_in = signed_in


class Visitors:
    """The session table."""

    def __init__(self, settings: Settings, connect: Connect) -> None:
        self._settings = settings
        self._connect = connect
        self._secret = secrets.token_bytes(32)
        self._index_cache = IndexCache()
        """Shared by all visitors, so that memory does not grow with their number."""
        self._attempts = PasswordAttempts()
        self._anonymous = self.open_store("")
        self._sessions: OrderedDict[str, Caller] = OrderedDict()

    def of(self, request: Request) -> Visitor:
        """Identify the request's visitor, assigning a session id if there is none."""
        session_id = request.cookies.get(self._cookie_name(request), "") or secrets.token_urlsafe(32)
        caller = self._sessions.get(session_id)
        if caller is not None:
            self._sessions.move_to_end(session_id)
        # A form from before a restore expires: its ids may now name other objects.
        signed = f"{(caller or self._anonymous).generation} {session_id}".encode("utf-8", "surrogateescape")
        form_key = hmac.new(self._secret, signed, hashlib.sha256).hexdigest()
        return Visitor(session_id, caller or self._anonymous, form_key, signed_in=caller is not None)

    async def admit(self, token: str, request: Request) -> Caller:
        """Return a connection with a credential that the store has accepted, which its user must close."""
        async with self._attempts.limit(token, request.client.host if request.client else ""):
            caller = self.open_store(token)
            await caller.admit()
        return caller

    async def sign_in(self, token: str, request: Request) -> str:
        """Check a token and return a fresh session id, which prevents session fixation.

        Raises `Unauthenticated` or `PermissionDenied` if the store rejects the token.
        """
        caller = await self.admit(token, request)
        session_id = secrets.token_urlsafe(32)
        self._sessions[session_id] = caller
        while len(self._sessions) > VISITORS_MAX:
            await self._sessions.popitem(last=False)[1].metadata.store.close()
        return session_id

    async def sign_out(self, session_id: str) -> None:
        """Forget the visitor's token."""
        caller = self._sessions.pop(session_id, None)
        if caller is not None:
            await caller.metadata.store.close()

    def set_cookie(self, request: Request, response: Response, session_id: str) -> None:
        """Store the session id in the browser, unless it is there: a slow page must not undo a later sign-in."""
        name = self._cookie_name(request)
        if request.cookies.get(name) == session_id:
            return
        secure = request.url.scheme == "https" or request.headers.get("origin", "").startswith("https://")
        # Lax, so that a link from another site arrives with the session. No GET changes anything.
        path = self._settings.base or "/"
        response.set_cookie(name, session_id, httponly=True, samesite="lax", secure=secure, path=path)

    def _cookie_name(self, request: Request) -> str:
        """Name the cookie after the port and base path: browsers share cookies among all consoles of a host."""
        _, port = request.scope.get("server") or ("", 0)
        return f"{COOKIE}-{zlib.crc32(f'{port}{self._settings.base}'.encode()):08x}"

    def open_store(self, token: str) -> Caller:
        """Open a connection with a token or a `password_token`, which its user must close."""
        return Caller(lambda: self._open_metadata(token), anonymous=not token)

    def _open_metadata(self, token: str) -> AsyncMetadata:
        settings = self._settings
        store = self._connect(
            settings.endpoints,
            timeout_s=settings.timeout_s,
            tls_authority=settings.tls_authority,
            tls_certificate=settings.tls_certificate,
            tls_key=settings.tls_key,
            token=token or (NO_TOKEN if settings.tls_certificate else ""),
            drain_s=0.0,
        )
        metadata = AsyncMetadata(store, prefix=settings.prefix)
        metadata.columns = self._index_cache
        return metadata

    async def close(self) -> None:
        """Close all store connections."""
        stores = [caller.metadata.store for caller in (self._anonymous, *self._sessions.values())]
        self._sessions.clear()
        await asyncio.gather(*(store.close() for store in stores))
