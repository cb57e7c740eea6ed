"""Confirms a caller's rights with the cluster during each request.

The replicas authorize what the console reads from them, but neither its caches nor the artifact root. So a response
leaves only after a linearizable read has shown that its caller may read the whole metadata store. That read runs
beside the request's own, and adds a consensus round only if the request needs the rights to use the artifact root.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Final, TypeVar

from replica.client.auth import SignIns
from replica.client.errors import Closed, PermissionDenied, Unauthenticated, Unavailable, WrongCluster
from replica.client.options import Consistency
from replica.client.store import is_replaceable
from replica.kv.auth.records import FULL_RIGHTS, Rights
from replica.kv.operations import prefix_end
from synod.metadata import AsyncMetadata
from synod.metadata.model.errors import TeamRemoved
from synod.metadata.storage.database import token_name, user_name

T = TypeVar("T")

_LOG: Final = logging.getLogger(__name__)

_REQUEST_RIGHTS: Final[ContextVar[asyncio.Task[Rights] | None]] = ContextVar("request_rights")


async def request_rights() -> Rights:
    """Return the confirmed rights of the current request's caller. Only for handlers inside `Caller.serve`."""
    confirmation = _REQUEST_RIGHTS.get()
    return FULL_RIGHTS if confirmation is None else await asyncio.shield(confirmation)


class ClusterReplaced(Unavailable):
    """A request went to a cluster that is gone, and the console has connected to its successor."""

    advice = "reload the page or repeat the request: ids from after the backup may now name other objects"


class Caller:
    """A store connection with one credential. Without one, the replicas allow either everything or nothing.

    If a restored cluster replaces the store's own, ``connect`` is called again and the credential is checked again.
    Caches belong to a connection, or record the cluster's identity, so none outlives a restore.
    """

    def __init__(
        self, connect: Callable[[], AsyncMetadata], token: str, *, has_store: bool = True, sign_in: str = ""
    ) -> None:
        """Connect with a credential.

        Args:
            has_store: if False, the connection serves no metadata, and any valid credential will do.
            sign_in: the id of a shared session, whose record is confirmed together with the rights.
        """
        self._connect = connect
        metadata = self.metadata = connect()
        self.token = token
        self.name = ""
        """The authenticated user, or ``token:NAME`` for a token without one; empty if there is neither."""
        self.rights: Rights | None = None if token else FULL_RIGHTS
        """As last confirmed; None after a denial."""
        self.confirmed_at = time.monotonic()
        """When it connected, or its rights were last confirmed."""
        self.addresses: set[str] = set()
        """The hosts that have presented its password."""
        self._prefix = metadata.keys.prefix.decode()
        self._has_store = has_store
        self._sign_in = sign_in
        self._anonymous = not token
        self._check: Callable[[], Awaitable[object]] | None = None
        self._must_check = False
        """Its team was removed. Opening the store without the check of `admit` would create it again."""

    @property
    def may_read_store(self) -> bool:
        """Whether it serves a metadata store, and was not denied access when last confirmed."""
        return self._has_store and self.rights is not None and not self._must_check

    async def admit(self, check: Callable[[], Awaitable[object]]) -> None:
        """Check the credential, and then call ``check``. Closes the connection if either raises."""
        self._check = check
        try:
            await self.serve(check)
        except BaseException:
            await self.close()
            raise

    async def close(self) -> None:
        """Close the connection."""
        await self.metadata.store.close()

    async def serve(self, handle: Callable[[], Awaitable[T]], *, may_write: bool = False) -> T:
        """Run a request's handler. `Unauthenticated` or `PermissionDenied` replaces its result, or its error.

        Raises `ClusterReplaced` if the request may be repeated with the new `metadata`.
        """
        metadata = self.metadata
        try:
            # The replicas authorize a write by its token, which is still valid after a shared session has ended.
            return await self._serve(handle, confirm_first=may_write and bool(self._sign_in))
        except TeamRemoved as error:
            if metadata is self.metadata:
                self.metadata, self._must_check = self._connect(), True
                await metadata.store.close()
            raise ClusterReplaced(error.reason) from None
        except (WrongCluster, Closed) as error:
            if metadata is self.metadata:
                if isinstance(error, Closed) or not is_replaceable(metadata.store):
                    raise
                await self._reconnect()
            raise ClusterReplaced("the cluster was restored from a backup or replaced") from None

    async def confirm_sign_in(self, consistency: Consistency = "linearizable") -> None:
        """Raise `Unauthenticated` if this is the connection of a shared session that has ended."""
        store = self.metadata.store
        if not self._sign_in or await SignIns(store).has(self._sign_in, consistency):
            return
        if (await store.auth.whoami()).required:  # disabling authentication removes the records
            raise Unauthenticated("the session has ended")

    async def _reconnect(self) -> None:
        previous, self.metadata = self.metadata.store, self._connect()
        self.rights = FULL_RIGHTS if self._anonymous else None
        self.confirmed_at = time.monotonic()
        _LOG.warning("another cluster has replaced %s at %s: connecting again", previous.cluster, previous.url)
        await previous.close()

    async def _serve(self, handle: Callable[[], Awaitable[T]], *, confirm_first: bool) -> T:
        confirmation = None if self._anonymous else asyncio.create_task(self._confirm())
        token = _REQUEST_RIGHTS.set(confirmation)
        try:
            if confirm_first or self.rights is None:
                await request_rights()
            if self._must_check and self._check is not None:
                await self._check()
                self._must_check = False
            return await handle()
        finally:
            _REQUEST_RIGHTS.reset(token)
            if confirmation is not None:
                await confirmation

    async def _confirm(self) -> Rights:
        first = self._prefix.encode()
        try:
            if self._sign_in:
                rights, _ = await asyncio.gather(self._read_rights(), self.confirm_sign_in())
            else:
                rights = await self._read_rights()
        except (Unauthenticated, PermissionDenied):
            self.rights = None
            raise
        if self._has_store and not rights.readable.covers(first, prefix_end(first)):
            self.rights = None
            raise PermissionDenied(f"{rights.subject} may not read all keys of the metadata store, {self._prefix!r}")
        self.rights, self.confirmed_at = rights, time.monotonic()
        backend = self.metadata.backend
        if self._has_store and backend.index is not None:
            backend.index.lend(backend.db)
        return rights

    async def _read_rights(self) -> Rights:
        metadata = self.metadata
        identity = await metadata.store.auth.whoami()
        metadata.backend.db.pins.note_identity(identity)
        if name := user_name(identity):
            self.name = metadata.actor = metadata.backend.db.user = name
            metadata.backend.db.token = token_name(identity)
        return identity.rights
