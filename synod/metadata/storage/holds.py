"""Holds: leases that defer automatic compaction, for a read of one revision that may outlast the retention time.

A hold is recognized by its id, which lies in a reserved range.
"""

from __future__ import annotations

import asyncio
import secrets
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from typing import Final

from replica.client import AsyncLease, AsyncStore, SynodError
from replica.client.transport.background import spawn_background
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
        self._lease = ScopedLease(store, HOLD_TTL_S, new_hold_id())
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> None:
        with suppress(SynodError):
            await self._stack.enter_async_context(self._lease)

    async def __aexit__(self, *exc_info: object) -> None:
        with suppress(SynodError):  # it expires
            await self._stack.aclose()


class ScopedLease:
    """A lease that is revoked after its block, or left to expire if the event loop is ending.

    `asyncio.run` cancels all tasks, those of the connection too, and then waits for the blocks that were unfinished.
    A revocation would get no reply there, and wait out its timeout. An idle task shows whether that has happened.
    """

    def __init__(self, store: AsyncStore, ttl_s: float, lease: int = 0) -> None:
        self._store, self._ttl_s, self._id = store, ttl_s, lease

    async def __aenter__(self) -> AsyncLease:
        self._lease = await self._store.lease(self._ttl_s, lease=self._id)
        self._idle = spawn_background(asyncio.get_running_loop(), asyncio.Event().wait(), "synod-scoped-lease")
        return self._lease

    async def __aexit__(self, *exc_info: object) -> None:
        if self._idle.cancelling():
            self._lease.abandon()
        else:
            self._idle.cancel()
            await self._lease.__aexit__(*exc_info)
