"""Holds: leases that defer automatic compaction, for a read of one revision that may outlast the retention time."""

from __future__ import annotations

import secrets
from contextlib import AbstractAsyncContextManager, suppress
from typing import Final

from replica.client import AsyncLease, AsyncStore, SynodError
from replica.kv.operations import HOLD_LEASES

HOLD_TTL_S: Final = 60.0


def new_hold_id() -> int:
    """Return an id that makes its lease a hold."""
    return secrets.choice(HOLD_LEASES)


def hold_revisions(store: AsyncStore) -> AbstractAsyncContextManager[None]:
    """Keep the revisions that are readable now from automatic compaction during the block, if the client may write.

    A hold takes no revision. If it cannot be granted or is overridden, a read may raise `StaleRevision` as usual.
    """
    return _Hold(store)


class _Hold:
    """A class, since an ending loop would close a generator concurrently with the unfinished export that uses it."""

    def __init__(self, store: AsyncStore) -> None:
        self._store = store
        self._lease: AsyncLease | None = None

    async def __aenter__(self) -> None:
        with suppress(SynodError):
            self._lease = await self._store.lease(HOLD_TTL_S, lease=new_hold_id())

    async def __aexit__(self, *exc_info: object) -> None:
        if self._lease is not None:
            with suppress(SynodError):  # it expires
                await self._lease.revoke()
