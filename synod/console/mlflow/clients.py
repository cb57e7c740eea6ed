"""The credentials of MLflow's clients, and each one's view of the store."""

from __future__ import annotations

import base64
from collections.abc import Awaitable, Callable
from functools import partial
from weakref import WeakKeyDictionary

from starlette.requests import Request

from replica.access.passwords import password_token
from replica.client.errors import Unauthenticated, Unavailable
from replica.kv.auth.records import ALL_KEYS, FULL_RIGHTS
from synod.console.artifacts.root import ArtifactRoot
from synod.console.artifacts.scope import confined_directory
from synod.console.auth.rights import Caller
from synod.console.stores.callers import CallerKey, CallerPool
from synod.console.web.middleware import SAFE_METHODS
from synod.console.web.teams import team_of
from synod.metadata.mlflow.api.errors import MlflowError
from synod.metadata.mlflow.api.store import MlflowStore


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


class ApiClients:
    """Runs the API's handlers with the connection of each request's credential."""

    def __init__(self, callers: CallerPool, root: ArtifactRoot) -> None:
        self._callers = callers
        self._root = root
        self._stores: WeakKeyDictionary[Caller, MlflowStore] = WeakKeyDictionary()

    async def serve(
        self, tokens: tuple[str, ...], request: Request, handle: Callable[[MlflowStore], Awaitable[object]]
    ) -> object:
        """Run a request's handler as the holder of the first valid token. Raises `SynodError`."""
        key = CallerKey(tokens, team_of(request))
        caller = request.state.caller = await self._callers.get(key, request)
        was_open = caller.rights == FULL_RIGHTS
        try:
            return await self.serve_session(caller, request, handle)
        except Unauthenticated:
            await self._callers.discard(key, caller)  # another of the tokens may be valid now
            if len(tokens) > 1 and was_open:
                raise Unavailable("the cluster has begun to require authentication") from None  # clients retry this
            raise

    async def serve_session(
        self, caller: Caller, request: Request, handle: Callable[[MlflowStore], Awaitable[object]]
    ) -> object:
        """Run a request's handler on a connection, such as that of a browser session. Raises `SynodError`."""
        store = self._stores.get(caller)
        if store is None or store.metadata is not caller.metadata:
            store = self._stores[caller] = MlflowStore(caller.metadata, self._root.uri)
        is_confined = self._root.shared or caller.rights is None or caller.rights.writable != ALL_KEYS
        store.experiments.directory = confined_directory(store.metadata.keys.prefix.decode()) if is_confined else ""
        store.logged_models.is_root_shared = self._root.shared
        return await caller.serve(partial(handle, store), may_write=request.method not in SAFE_METHODS)
