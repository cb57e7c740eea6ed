"""Confirms a caller's rights with the cluster during each request.

The replicas authorize what the console reads from them, but neither its caches nor the artifact root. So a response
leaves only after a linearizable read has shown that its caller may read the whole metadata store. That read runs
beside the request's own, and adds no consensus round.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Final, TypeVar

from replica.client.errors import PermissionDenied, Unauthenticated, Unsupported
from replica.kv.auth.records import FULL_RIGHTS, Level, Rights
from replica.kv.auth.rights import token_rights
from replica.kv.operations import Range, prefix_end
from replica.metadata import AsyncMetadata

T = TypeVar("T")

_REQUEST_RIGHTS: Final[ContextVar[asyncio.Task[Rights] | None]] = ContextVar("request_rights")


async def request_rights() -> Rights:
    """Return the confirmed rights of the current request's caller. Only for handlers inside `Caller.serve`."""
    confirmation = _REQUEST_RIGHTS.get()
    return FULL_RIGHTS if confirmation is None else await asyncio.shield(confirmation)


class Caller:
    """A store connection with one credential. Without one, the replicas allow either everything or nothing."""

    def __init__(self, metadata: AsyncMetadata, *, anonymous: bool) -> None:
        self.metadata = metadata
        self.rights: Rights | None = FULL_RIGHTS if anonymous else None
        """As last confirmed; None after a denial."""
        self._prefix = metadata.keys.prefix.decode()
        self._anonymous = anonymous

    async def admit(self) -> None:
        """Check the credential. Closes the connection if that raises."""
        try:
            await self.serve(self.metadata.revision)
        except BaseException:
            await self.metadata.store.close()
            raise

    async def serve(self, handle: Callable[[], Awaitable[T]]) -> T:
        """Run a request's handler. `Unauthenticated` or `PermissionDenied` replaces its result, or its error."""
        confirmation = None if self._anonymous else asyncio.create_task(self._confirm())
        token = _REQUEST_RIGHTS.set(confirmation)
        try:
            if self.rights is None:
                await request_rights()
            return await handle()
        finally:
            _REQUEST_RIGHTS.reset(token)
            if confirmation is not None:
                await confirmation

    async def _confirm(self) -> Rights:
        first = self._prefix.encode()
        try:
            rights = await self._read_rights(first)
        except (Unauthenticated, PermissionDenied):
            self.rights = None
            raise
        if not rights.readable.covers(first, prefix_end(first)):
            self.rights = None
            raise PermissionDenied(f"{rights.subject} may not read all keys of the metadata store, {self._prefix!r}")
        self.rights = rights
        return rights

    async def _read_rights(self, prefix: bytes) -> Rights:
        store = self.metadata.store
        with suppress(Unsupported):
            return (await store.auth.whoami()).rights
        # Replicas of release 0.3.0 cannot report rights, so probe the token's keys. They check its role at each write.
        with suppress(PermissionDenied):
            await store.read(Range(b"", b"", 1, keys_only=True), consistency="linearizable")
            return token_rights("of this request", Level.WRITE, [])
        await store.read(Range(prefix, prefix_end(prefix), 1, keys_only=True), consistency="linearizable")
        return token_rights("of this request", Level.WRITE, [prefix])
