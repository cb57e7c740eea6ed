"""Holds: leases that defer automatic compaction, for a read of one revision that may outlast the retention time."""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from replica.client import AsyncStore, SynodError
from replica.kv.operations import HOLD_LEASES

HOLD_TTL_S: Final = 60.0


def new_hold_id() -> int:
    """Return an id that makes its lease a hold."""
    return secrets.choice(HOLD_LEASES)


@asynccontextmanager
async def hold_revisions(store: AsyncStore) -> AsyncIterator[None]:
    """Keep the revisions that are readable now from automatic compaction during the block, if the client may write.

    A hold takes no revision. If it cannot be granted or is overridden, a read may raise `StaleRevision` as usual.
    """
    lease = None
    with suppress(SynodError):
        lease = await store.lease(HOLD_TTL_S, lease=new_hold_id())
    try:
        yield
    finally:
        if lease is not None:
            with suppress(SynodError):  # it expires
                await lease.revoke()
