"""Visitors, and the stores through which they look: one for each token, and one for all who have none."""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import secrets
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, TypeAlias

from starlette.requests import Request
from starlette.responses import Response

from replica.client import AsyncStore
from replica.console.settings import Settings
from replica.metadata import AsyncMetadata
from replica.metadata.query.index_cache import IndexCache

Connect: TypeAlias = Callable[..., AsyncStore]
"""As `replica.client.connect_async`."""

COOKIE: Final = "synod-console"

VISITORS_MAX: Final = 1000
"""Visitors with a token that are remembered; beyond that, whoever was away for longest signs in again."""


class Visitor:
    """Whoever sent a request."""

    def __init__(self, name: str, metadata: AsyncMetadata, form_key: str, *, signed_in: bool) -> None:
        self.name = name
        self.metadata = metadata
        self.form_key = form_key
        """What the forms of this visitor's pages carry; nobody else can know it."""
        self.signed_in = signed_in


class Visitors:
    """All of them."""

    def __init__(self, settings: Settings, connect: Connect) -> None:
        self._settings = settings
        self._connect = connect
        self._secret = secrets.token_bytes(32)
        self._columns = IndexCache()
        """Of all visitors: what they look at is remembered for each, and takes no more room than that of one."""
        self._stranger = self._look("")
        self._known: OrderedDict[str, AsyncMetadata] = OrderedDict()

    def of(self, request: Request) -> Visitor:
        """Who this is; a stranger gets a name."""
        name = request.cookies.get(COOKIE, "") or secrets.token_urlsafe(32)
        metadata = self._known.get(name)
        if metadata is not None:
            self._known.move_to_end(name)
        form_key = hmac.new(self._secret, name.encode("utf-8", "surrogateescape"), hashlib.sha256).hexdigest()
        return Visitor(name, metadata or self._stranger, form_key, signed_in=metadata is not None)

    async def sign_in(self, token: str) -> str:
        """A new name for somebody with a token, so that a name which was known before is worth nothing.

        Raises what the store says to the token: `Unauthenticated`, `PermissionDenied`.
        """
        metadata = self._look(token)
        try:
            await metadata.revision()
        except BaseException:
            await metadata.store.close()
            raise
        name = secrets.token_urlsafe(32)
        self._known[name] = metadata
        while len(self._known) > VISITORS_MAX:
            await self._known.popitem(last=False)[1].store.close()
        return name

    async def sign_out(self, name: str) -> None:
        """Forget the visitor's token."""
        metadata = self._known.pop(name, None)
        if metadata is not None:
            await metadata.store.close()

    @staticmethod
    def remember(response: Response, name: str, *, secure: bool) -> None:
        """Have the browser name itself next time."""
        response.set_cookie(COOKIE, name, httponly=True, samesite="strict", secure=secure, path="/")

    def _look(self, token: str) -> AsyncMetadata:
        settings = self._settings
        store = self._connect(
            settings.endpoints,
            timeout_s=settings.timeout_s,
            tls_authority=settings.tls_authority,
            tls_certificate=settings.tls_certificate,
            tls_key=settings.tls_key,
            token=token,
            drain_s=0.0,
        )
        metadata = AsyncMetadata(store, prefix=settings.prefix)
        metadata.columns = self._columns
        return metadata

    async def close(self) -> None:
        """Leave the cluster."""
        stores = [self._stranger.store, *(metadata.store for metadata in self._known.values())]
        self._known.clear()
        await asyncio.gather(*(store.close() for store in stores))
