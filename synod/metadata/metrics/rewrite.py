"""Optimistic rewrites of an object's columns and summaries, which may take several transactions.

Every transaction requires that the object exists, and that no other rewrite has changed it since this one's last read
or commit. Uploads touch neither range, so they never conflict with a rewrite. Each transaction leaves a state from
which any client can start again, as this one does after a conflict or a lost response.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from replica.client import Put, Unchanged
from replica.client.errors import Compacted, Conflict
from replica.kv.operations import Condition, Simple, prefix_end
from synod.metadata.metrics.guard import OPERATIONS_MAX, Fence, OwnerGuard
from synod.metadata.model.errors import NotFound
from synod.metadata.storage.database import ATTEMPTS, PAUSE_MAX_S, Database

WRITES_MAX: Final = OPERATIONS_MAX - 5
BYTES_MAX: Final = 1 << 20


class Rewrite:
    """One attempt, which packs groups of writes into transactions. Its methods raise `Conflict`."""

    def __init__(self, db: Database, owner: int, revision: int, fence: Fence | None) -> None:
        self._db, self.owner = db, owner
        self.guard = OwnerGuard(db, owner, fence)
        self.revision = revision
        """The revision to read at. It includes the writes that were flushed."""
        self._writes: list[Simple] = []
        self._bytes = 0

    async def add(self, writes: Sequence[Simple]) -> None:
        """Enqueue writes that must commit together."""
        size = sum([len(write.value) for write in writes if type(write) is Put])
        if len(self._writes) + len(writes) > WRITES_MAX or self._bytes + size > BYTES_MAX:
            await self.flush()
        self._writes += writes
        self._bytes += size

    async def flush(self) -> None:
        """Commit the enqueued writes."""
        if self._writes:
            await self.commit((), ())

    async def commit(self, conditions: Sequence[Condition], writes: Sequence[Simple]) -> None:
        """Commit the enqueued writes and these, under up to three more conditions. A conflict leaves the queue."""
        if writes and len(self._writes) + len(writes) > WRITES_MAX:
            await self.flush()
        prefixes = (self._db.keys.columns_of(self.owner), self._db.keys.summaries_of(self.owner))
        unchanged = [Unchanged(prefix, prefix_end(prefix), self.revision) for prefix in prefixes]
        response, _ = await self.guard.execute((*self._writes, *writes), (*conditions, *unchanged))
        if not response.succeeded:
            raise Conflict(f"another client has rewritten the points of object {self.owner}")
        self.revision, self._writes, self._bytes = response.revision, [], 0


async def run_rewrite(
    db: Database, owner: int, work: Callable[[Rewrite], Awaitable[None]], fence: Fence | None = None
) -> None:
    """Repeat ``work`` until it meets no conflict, or the object is deleted. It sees all that this client has seen.

    Raises:
        RunLost: ``fence`` is given and stale.
        Conflict: every attempt conflicted.
    """
    revision = db.newest_revision
    for attempt in range(ATTEMPTS):
        rewrite = Rewrite(db, owner, revision, fence)
        try:
            await work(rewrite)
            return await rewrite.flush()
        except (Conflict, Compacted):
            await asyncio.sleep(PAUSE_MAX_S * random.random() * attempt / 8)
        items, revision = await db.snapshot(rewrite.guard.keys)
        try:
            rewrite.guard.check(items)
        except NotFound:
            return None
    raise Conflict(f"rewriting the points of object {owner} conflicted with other clients {ATTEMPTS} times")
