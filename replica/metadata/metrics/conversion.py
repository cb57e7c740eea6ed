"""Conversion of the chunks of layouts 1 and 2 to columns, in a store that has been raised to layout 3.

A metric's chunks move to a sequence of their own, which readers order before the remaining chunks and before all that
was logged since. Each transaction deletes the chunks that it appends. Their summaries remain valid, and stay.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from typing import Final

from replica.client import Delete, KeyValue, Range
from replica.kv.operations import prefix_end
from replica.metadata.metrics import columns, envelopes
from replica.metadata.metrics.rewrite import Rewrite, run_rewrite
from replica.metadata.metrics.series import chunk_windows
from replica.metadata.metrics.summaries import SummaryStore
from replica.metadata.storage.codec import decode_points
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import CONVERTED, hexadecimal

BATCH_CHUNKS: Final = 200
BATCH_BYTES: Final = 256 << 10


class ChunkConverter:
    """Converts chunks while other clients read and write."""

    def __init__(self, db: Database, summaries: SummaryStore) -> None:
        self._db, self._keys = db, db.keys
        self._summaries = summaries

    async def convert(self, cursor: bytes = b"") -> AsyncIterator[bytes]:
        """Convert the chunks of the objects after a cursor, and yield the next cursor after each object."""
        db, prefix = self._db, self._keys.metrics
        await db.revision()
        while True:
            following = Range(prefix + cursor, prefix_end(prefix), 1, keys_only=True, revision=db.newest_revision)
            (page,) = await db.fetch_pages([following])
            if not page.items:
                return
            owner = int(page.items[0].key[len(prefix) :][:16], 16)
            await self.convert_object(owner)
            cursor = hexadecimal(owner + 1)
            yield cursor

    async def convert_object(self, owner: int) -> None:
        """Convert the chunks of one object."""
        await self._summaries.with_summaries(self._db.newest_revision, None)
        await run_rewrite(self._db, owner, self._convert_object)

    async def _convert_object(self, rewrite: Rewrite) -> None:
        keys, begin = self._keys, len(self._keys.metrics)
        prefix = keys.metrics_of(rewrite.owner)
        batch: list[KeyValue] = []
        sequence, size = b"", 0
        async for window in chunk_windows(self._db, prefix, prefix_end(prefix), rewrite.revision):
            key = window[0].key
            target = keys.columns + key[begin : key.index(b"\x00", begin) + 1] + CONVERTED
            for chunk in window:
                if batch and (target != sequence or len(batch) >= BATCH_CHUNKS or size >= BATCH_BYTES):
                    await self._append(rewrite, sequence, batch)
                    batch, size = [], 0
                    if target == sequence:  # the next append reads this one
                        await rewrite.flush()
                batch.append(chunk)
                sequence, size = target, size + len(chunk.value)
        if batch:
            await self._append(rewrite, sequence, batch)

    async def _append(self, rewrite: Rewrite, sequence: bytes, chunks: Sequence[KeyValue]) -> None:
        points = [point for chunk in chunks for point in decode_points(chunk.value)]
        writes, filled = await columns.append_writes(self._db, sequence, points, rewrite.revision)
        await rewrite.add([*writes, *(Delete(chunk.key) for chunk in chunks)])
        if envelopes.is_due(filled):
            await rewrite.flush()
            await rewrite.add(await envelopes.extension_writes(self._db, sequence, rewrite.revision))
