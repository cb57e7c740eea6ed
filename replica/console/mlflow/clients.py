"""The API's store connections, one per token, so that the replicas enforce each client's role."""

from __future__ import annotations

import asyncio
import base64
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from replica.metadata import AsyncMetadata
from replica.metadata.mlflow.errors import MlflowError
from replica.metadata.mlflow.store import MlflowStore

CONNECTIONS_MAX: Final = 1000
"""Beyond that, the least recently used connection is closed, and reopened on demand."""


def token_of(authorization: str) -> str:
    """Return the token of an ``Authorization`` header: the bearer token, or the password of basic authentication.

    Cookies are never used, so a browser's session gives no access to the API.
    """
    scheme, _, credentials = authorization.strip().partition(" ")
    match scheme.lower():
        case "" | "bearer":
            token = credentials
        case "basic":
            try:
                user, _, password = base64.b64decode(credentials.strip(), validate=True).decode().partition(":")
            except ValueError:
                raise MlflowError("UNAUTHENTICATED", "The basic credentials are not valid Base64 of UTF-8.") from None
            token = password or user
        case _:
            raise MlflowError("UNAUTHENTICATED", "Send a token as a bearer token, or as a basic password.")
    if not (token.isascii() and token.isprintable()):
        raise MlflowError("UNAUTHENTICATED", "The token has characters that no token has.")
    return token.strip()


class ClientPool:
    """An LRU cache of connections. Only tokens that the store has accepted enter it."""

    def __init__(self, open_metadata: Callable[[str], AsyncMetadata], artifacts: str) -> None:
        self._open_metadata = open_metadata
        self._artifacts = artifacts
        self._stores: OrderedDict[str, MlflowStore] = OrderedDict()
        self._opening: dict[str, asyncio.Task[MlflowStore]] = {}

    async def store_for(self, token: str) -> MlflowStore:
        """Return the connection of a token. Raises `Unauthenticated`, `PermissionDenied` and `Unavailable`."""
        if (store := self._stores.get(token)) is not None:
            self._stores.move_to_end(token)
            return store
        if token not in self._opening:
            self._opening[token] = asyncio.create_task(self._open(token))
        return await asyncio.shield(self._opening[token])

    async def _open(self, token: str) -> MlflowStore:
        try:
            metadata = self._open_metadata(token)
            try:
                await metadata.revision()
            except BaseException:
                await metadata.store.close()
                raise
            store = self._stores[token] = MlflowStore(metadata, self._artifacts)
        finally:
            del self._opening[token]
        if len(self._stores) > CONNECTIONS_MAX:
            await self._stores.popitem(last=False)[1].metadata.store.close()
        return store

    async def close(self) -> None:
        """Close all connections."""
        opening = list(self._opening.values())
        for task in opening:
            task.cancel()
        await asyncio.gather(*opening, return_exceptions=True)
        await asyncio.gather(*(store.metadata.store.close() for store in self._stores.values()))
        self._stores.clear()
