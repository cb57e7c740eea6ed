"""Reads the past states of objects, from old revisions or else from their records, and backfills those records."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress
from typing import Final

from replica.client import Compare, KeyValue, Put, Range
from replica.client.ranges import successor
from replica.kv.operations import Transaction, prefix_end
from synod.metadata.model.errors import StaleRevision
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import trailing_id
from synod.metadata.storage.past_states import as_past_item

PAGE_KEYS: Final = 64


async def earlier_states(db: Database, item: KeyValue, revision: int) -> AsyncGenerator[KeyValue, None]:
    """Yield the known states of an object before ``item``, newest first. Records are read at ``revision``."""
    if item.mod_revision == item.create_revision:
        return
    identity = trailing_id(item.key)
    first, last = db.keys.past_states_of(identity), db.keys.past_state(identity, item.mod_revision)
    async for page in db.scan(first, last, revision, reverse=True, page=PAGE_KEYS):
        for record in page:
            item = as_past_item(item, record)
            yield item
    async for state in _uncompacted_states(db, item):
        yield state


async def _uncompacted_states(db: Database, item: KeyValue | None) -> AsyncIterator[KeyValue]:
    with suppress(StaleRevision):
        while item is not None and item.mod_revision > item.create_revision:
            if (item := await db.get_key(item.key, item.mod_revision - 1)) is not None:
                yield item


async def state_at(db: Database, item: KeyValue, at: int) -> KeyValue | None:
    """Return an object's state at the earlier revision ``at``, or None if it was created later.

    Raises:
        StaleRevision: the state was compacted before the store recorded past states.
    """
    if at < item.create_revision:
        return None
    if at >= item.mod_revision:
        return item
    try:
        return await db.get_key(item.key, at)
    except StaleRevision:
        identity = trailing_id(item.key)
        first, last = db.keys.past_states_of(identity), db.keys.past_state(identity, at + 1)
        (page,) = await db.fetch_pages([Range(first, last, 1, reverse=True)])
        if not page.items:
            raise
        return as_past_item(item, page.items[0])


async def backfill_past_states(db: Database, cursor: bytes) -> AsyncIterator[bytes]:
    """Record the uncompacted past states of the objects after ``cursor``. Yields the cursor after each page."""

    async def backfill(item: KeyValue) -> None:
        exists = Compare(item.key, "exists", "=", 1)
        async for state in earlier_states(db, item, 0):  # newest first, so an interruption leaves no gap
            key = db.keys.past_state(trailing_id(item.key), state.mod_revision)
            await db.execute(Transaction((exists, Compare(key, "exists", "=", 0)), (Put(key, state.value),), ()))

    async for page in db.scan(cursor or db.keys.objects, prefix_end(db.keys.objects), 0, page=PAGE_KEYS):
        await asyncio.gather(*map(backfill, page))
        yield successor(page[-1].key)
