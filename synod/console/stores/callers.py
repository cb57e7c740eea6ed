"""The console's store connections: one for each credential and team, so that the replicas enforce each one's rights."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple, TypeAlias, Unpack

from cachetools import Cache, LRUCache
from starlette.requests import Request

from replica.access.passwords import parse_password_token
from replica.access.teams import team_prefix
from replica.client import AsyncStore, connect_async
from replica.client.errors import Unauthenticated
from replica.client.options import OptionFields, make_options
from replica.client.port import open_port, scheme_of
from replica.client.teams import teams_of
from replica.client.transport.shared import SharedPort
from synod.console.artifacts.pinned import locate_copy
from synod.console.artifacts.root import ArtifactRoot
from synod.console.auth.password_attempts import PasswordAttempts
from synod.console.auth.rights import Caller
from synod.console.settings import Settings
from synod.console.stores.indexes import IndexPool
from synod.metadata import AsyncMetadata, NotFound
from synod.metadata.metrics.merger import UpkeepCounts
from synod.metadata.query.index_cache import IndexCache

Connect: TypeAlias = Callable[..., AsyncStore]
"""As `replica.client.connect_async`."""

NO_TOKEN: Final = "anonymous visitor"  # noqa: S105 - it is valid nowhere
"""Sent for a visitor without credentials, who would otherwise be the user that the console's certificate names."""

PROVIDER_WAIT_S: Final = 30.0
"""Added to the timeout of a sign-in, during which a replica makes up to three requests of 10 s to the provider."""

CONNECTIONS_MAX: Final = 2000
"""Beyond that, the least recently used connection is closed, and reopened on demand."""


class CallerKey(NamedTuple):
    """Requests with the same key share a connection."""

    tokens: tuple[str, ...]
    """Tokens or `password_token`s, of which the first valid one counts."""
    team: str = ""
    session_id: str = ""
    """Set for a browser that has signed in, whose connections end when it signs out."""
    is_shared: bool = False
    """The session is valid only while the cluster records it."""

    @property
    def sign_in(self) -> str:
        """The id of the session if that must be confirmed, else an empty string."""
        return self.session_id if self.is_shared else ""


class CallerPool:
    """An LRU cache of connections. Only credentials that the store has accepted enter it."""

    def __init__(self, settings: Settings, connect: Connect, root: ArtifactRoot) -> None:
        self._root = root
        self._settings = settings
        is_embedded = connect is connect_async and scheme_of(settings.endpoints) in {"file", "memory"}
        self._connect = partial(_connect_to_shared, SharedPort(open_port)) if is_embedded else connect
        self._index_cache = IndexCache()
        """Shared by all connections, so that memory does not grow with their number."""
        self.indexes = IndexPool(settings.endpoints)
        self._attempts = PasswordAttempts()
        self._callers = LRUCache[CallerKey, Caller](CONNECTIONS_MAX)
        self._opening: dict[CallerKey, asyncio.Task[Caller]] = {}
        self.upkeep = UpkeepCounts()
        self.anonymous = self._open("", "")

    def __len__(self) -> int:
        return len(self._callers)

    def __iter__(self) -> Iterator[Caller]:
        """Yield all connections, without counting that as a use."""
        return iter([self.anonymous, *(Cache.__getitem__(self._callers, key) for key in self._callers)])

    async def get(self, key: CallerKey, request: Request) -> Caller:
        """Return the connection for a key. Raises `SynodError` if a new one is refused."""
        caller = self._callers.get(key)
        if caller is None and key.session_id and not key.team:
            # It was accepted at sign-in, and the cluster page must work without a quorum.
            caller = await self.add(key, self._open(key.tokens[0], "", key.sign_in))
        elif caller is None:
            if key not in self._opening:
                self._opening[key] = asyncio.create_task(self._admit_first(key, request))
            caller = await asyncio.shield(self._opening[key])
        address = _address_of(request)
        if not key.session_id and address not in caller.addresses and parse_password_token(caller.token):
            async with self._attempts.limit(caller.token, address):  # or a right guess would evade the limit
                caller.addresses.add(address)
        return caller

    async def admit(self, token: str, team: str, request: Request, sign_in: str = "") -> Caller:
        """Return a new connection with a credential that the store has accepted. `add` or close it."""
        async with self._attempts.limit(token, _address_of(request)):
            caller = self._open(token, team, sign_in)
            await caller.admit(lambda: self._check_store(caller.metadata, team))
        return caller

    async def login_oidc(self, id_token: str, nonce: str, ttl_s: float, access_token: str = "") -> str:
        """Have a replica verify an ID token, and return the login that it grants. This needs no credential."""
        store = self.open_store("", self._settings.timeout_s + PROVIDER_WAIT_S)
        try:
            return await store.auth.login_oidc(id_token, nonce=nonce, ttl_s=ttl_s, access_token=access_token)
        finally:
            await store.close()

    async def add(self, key: CallerKey, caller: Caller) -> Caller:
        """Keep a connection for a key that has none, and return it."""
        evicted = self._callers.popitem()[1] if len(self._callers) == self._callers.maxsize else None
        self._callers[key] = caller
        if evicted is not None:
            await evicted.close()
        return caller

    async def discard(self, key: CallerKey, caller: Caller) -> None:
        """Close a connection, if it is still the one for its key."""
        if self._callers.get(key) is caller:
            await self._callers.pop(key).close()

    async def discard_session(self, session_id: str) -> None:
        """Close the connections of a browser."""
        keys = [key for key in self._callers if key.session_id == session_id]
        await asyncio.gather(*(self._callers.pop(key).close() for key in keys))

    async def close(self) -> None:
        """Close all connections."""
        opening = list(self._opening.values())
        for task in opening:
            task.cancel()
        await asyncio.gather(*opening, return_exceptions=True)
        await self.indexes.close()
        callers = [self.anonymous, *self._callers.values()]
        self._callers.clear()
        await asyncio.gather(*(caller.close() for caller in callers))

    async def _admit_first(self, key: CallerKey, request: Request) -> Caller:
        try:
            for token in key.tokens[:-1]:
                with suppress(Unauthenticated):
                    return await self.add(key, await self.admit(token, key.team, request))
            return await self.add(key, await self.admit(key.tokens[-1], key.team, request, key.sign_in))
        finally:
            del self._opening[key]

    def _check_store(self, metadata: AsyncMetadata, team: str) -> Awaitable[object]:
        if not self._settings.teams:
            return metadata.revision()
        return _require_team(metadata, team) if team else metadata.store.auth.whoami()

    def _open(self, token: str, team: str, sign_in: str = "") -> Caller:
        has_store = bool(team) or not self._settings.teams
        prefix = team_prefix(team) if team else self._settings.prefix
        return Caller(lambda: self._open_metadata(token, prefix), token, has_store=has_store, sign_in=sign_in)

    def open_store(self, token: str, timeout_s: float) -> AsyncStore:
        """Return a connection outside the pool, which the caller must close."""
        settings = self._settings
        return self._connect(
            settings.endpoints,
            cluster=settings.cluster,
            timeout_s=timeout_s,
            tls_authority=settings.tls_authority,
            tls_certificate=settings.tls_certificate,
            tls_key=settings.tls_key,
            token=token or (NO_TOKEN if settings.tls_certificate else ""),
            drain_s=0.0,
        )

    def _open_metadata(self, token: str, prefix: str) -> AsyncMetadata:
        metadata = AsyncMetadata(self.open_store(token, self._settings.timeout_s), prefix=prefix)
        metadata.columns = self._index_cache
        index = metadata.backend.index = self.indexes.of(prefix)
        metadata.backend.db.caches = index.caches
        metadata.backend.merger.counts = self.upkeep
        metadata.backend.pin_guard.copier.locate = partial(locate_copy, self._root, metadata.backend)
        metadata.backend.claimant.served_root = self._root.uri
        metadata.backend.sweeper.on_demand = False
        metadata.backend.db.user = ""  # `Caller` sets it from the read that confirms the rights
        return metadata


def _connect_to_shared(port: SharedPort, url: str, **options: Unpack[OptionFields]) -> AsyncStore:
    """Connect to the console's one embedded replica. A second would find its directory locked, or have other data."""
    return AsyncStore(url, make_options(options), opener=port.open)


async def _require_team(metadata: AsyncMetadata, team: str) -> None:
    """Open a team's store. A mistyped name must not create one, which an administrator's rights would allow."""
    if team not in await teams_of(metadata.store):
        raise NotFound(f"there is no team {team!r}: check the URL, or create it with `synod team add {team}`")
    await metadata.revision()


def _address_of(request: Request) -> str:
    return request.client.host if request.client else ""
