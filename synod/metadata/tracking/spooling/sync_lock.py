"""Lets the spools of one job be uploaded one at a time, since each may fence the others or move their default steps."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Final

from replica.client import Compare, Put
from replica.client.errors import SynodError
from replica.kv.operations import Transaction
from synod.metadata.storage.database import Database

TTL_S: Final = 10.0
POLL_S: Final = 0.2


@asynccontextmanager
async def sync_lock(db: Database, run: int | str, progress: Callable[[], None]) -> AsyncIterator[None]:
    """Hold the lock of a run. Unlike `AsyncStore.lock`, it needs no rights outside the metadata store's prefix."""
    await db.open_nearby()
    key, lease = db.keys.sync_lock(run), await db.store.lease(TTL_S)
    try:
        while True:
            holder = await db.get_key(key)
            progress()
            if holder is None:
                await db.execute(Transaction((Compare(key, "exists", "=", 0),), (Put(key, b"", lease=lease.id),), ()))
            elif holder.lease == lease.id:
                break
            else:
                await asyncio.sleep(POLL_S)
        yield
    finally:
        with suppress(SynodError):  # it expires
            await lease.revoke()
