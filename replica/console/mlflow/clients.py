"""The API's store connections, one per credential, so that the replicas enforce each client's rights."""

from __future__ import annotations

import asyncio
import base64
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, TypeAlias
from weakref import WeakKeyDictionary

from starlette.requests import Request

from replica.client.errors import Unauthenticated, Unavailable
from replica.console.artifacts.root import ArtifactRoot
from replica.console.artifacts.scope import confined_directory
from replica.console.rights import Caller
from replica.kv.auth.records import ALL_KEYS, FULL_RIGHTS
from replica.metadata.mlflow.errors import MlflowError
from replica.metadata.mlflow.store import MlflowStore
from replica.passwords import password_token

Admit: TypeAlias = Callable[[str, Request], Awaitable[Caller]]
"""As `replica.console.visitors.Visitors.admit`."""

CONNECTIONS_MAX: Final = 1000
"""Beyond that, the least recently used connection is closed, and reopened on demand."""


def tokens_of(authorization: str) -> tuple[str, ...]:
    """Return the tokens that an ``Authorization`` header may mean, in the order in which to try them.

    The password of basic authentication is either a token, with any user name, or that user's password.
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
            if user and password:
                login = password_token(user, password)
                return (token.strip(), login) if token.isascii() and token.isprintable() else (login,)
        case _:
            raise MlflowError("UNAUTHENTICATED", "Send a bearer token, or use basic authentication.")
    if not (token.isascii() and token.isprintable()):
        raise MlflowError("UNAUTHENTICATED", "The token has characters that no token has.")
    return (token.strip(),)


class ClientPool:
    """An LRU cache of connections. Only credentials that the store has accepted enter it."""

    def __init__(self, admit: Admit, root: ArtifactRoot) -> None:
        self._admit = admit
        self._root = root
        self._clients: OrderedDict[tuple[str, ...], Caller] = OrderedDict()
        self._opening: dict[tuple[str, ...], asyncio.Task[Caller]] = {}
        self._stores: WeakKeyDictionary[Caller, MlflowStore] = WeakKeyDictionary()

    async def serve(
        self, tokens: tuple[str, ...], request: Request, handle: Callable[[MlflowStore], Awaitable[object]]
    ) -> object:
        """Run a request's handler as the holder of the first valid token. Raises `SynodError`."""
        caller = await self._client_for(tokens, request)
        was_open = caller.rights == FULL_RIGHTS
        try:
            return await self.serve_session(caller, handle)
        except Unauthenticated:
            if self._clients.get(tokens) is caller:  # another of the tokens may be valid now
                del self._clients[tokens]
                await caller.metadata.store.close()
            if len(tokens) > 1 and was_open:
                raise Unavailable("the cluster has begun to require authentication") from None  # clients retry this
            raise

    async def serve_session(self, caller: Caller, handle: Callable[[MlflowStore], Awaitable[object]]) -> object:
        """Run a request's handler on a connection, such as that of a browser session. Raises `SynodError`."""
        store = self._stores.get(caller)
        if store is None or store.metadata is not caller.metadata:
            store = self._stores[caller] = MlflowStore(caller.metadata, self._root.uri)
        is_confined = self._root.shared or caller.rights is None or caller.rights.writable != ALL_KEYS
        store.experiments.directory = confined_directory(store.metadata.keys.prefix.decode()) if is_confined else ""
        return await caller.serve(partial(handle, store))

    async def _client_for(self, tokens: tuple[str, ...], request: Request) -> Caller:
        if (client := self._clients.get(tokens)) is not None:
            self._clients.move_to_end(tokens)
            return client
        if tokens not in self._opening:
            self._opening[tokens] = asyncio.create_task(self._open(tokens, request))
        return await asyncio.shield(self._opening[tokens])

    async def _open(self, tokens: tuple[str, ...], request: Request) -> Caller:
        try:
            caller = self._clients[tokens] = await self._admit_first(tokens, request)
        finally:
            del self._opening[tokens]
        if len(self._clients) > CONNECTIONS_MAX:
            await self._clients.popitem(last=False)[1].metadata.store.close()
        return caller

    async def _admit_first(self, tokens: tuple[str, ...], request: Request) -> Caller:
        for token in tokens[:-1]:
            with suppress(Unauthenticated):
                return await self._admit(token, request)
        return await self._admit(tokens[-1], request)

    async def close(self) -> None:
        """Close all connections."""
        opening = list(self._opening.values())
        for task in opening:
            task.cancel()
        await asyncio.gather(*opening, return_exceptions=True)
        await asyncio.gather(*(caller.metadata.store.close() for caller in self._clients.values()))
        self._clients.clear()
