"""The steps of the migration that concern metric points: summaries for layout 1, and columns in place of chunks.

A metric's chunks become a sequence of columns of their own, which readers order before the remaining chunks and before
all that was logged since. Their summaries stay.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Final

from replica.client import Compare, Delete, KeyValue, Put
from replica.kv.operations import Transaction, prefix_end
from synod.metadata.legacy.chunks import ChunkReader
from synod.metadata.metrics import columns, envelopes
from synod.metadata.metrics.rewrite import Rewrite, run_rewrite
from synod.metadata.metrics.summaries import WriterSummary, add_points, replacement_writes
from synod.metadata.storage import point_keys
from synod.metadata.storage.database import Database
from synod.metadata.storage.id_scan import distinct_ids
from synod.metadata.storage.keys import leading_id
from synod.metadata.storage.point_keys import decode_chunk

BACKFILL_WRITER: Final = (1 << 64) - 1
BACKFILL_SUMMARIES: Final = 30

BATCH_CHUNKS: Final = 200
BATCH_BYTES: Final = 256 << 10
"""What one transaction converts."""


async def backfill_summaries(db: Database) -> None:
    """Summarize all chunks, unless that is done. Concurrent backfills write the same, until one is complete."""
    keys, pending = db.keys, dict[tuple[int, str], WriterSummary]()
    (done,), revision = await db.snapshot([keys.summarised])
    if done is not None:
        return

    async def flush() -> None:
        writes = [
            write
            for (owner, _), summary in pending.items()
            for write in replacement_writes(keys, owner, None, summary, writer=BACKFILL_WRITER)
        ]
        pending.clear()
        if writes:
            await db.execute(Transaction((Compare(keys.summarised, "exists", "=", 0),), tuple(writes), ()))

    async for page in db.scan(keys.metrics, prefix_end(keys.metrics), revision, page=64):
        for item in page:
            if name := point_keys.chunk_name(keys, item.key):  # hashed names were introduced with summaries
                metric = leading_id(keys.metrics, item.key), name
                if metric not in pending and len(pending) >= BACKFILL_SUMMARIES:
                    await flush()
                pending[metric] = add_points(pending.get(metric), name, decode_chunk(item.value), item.create_revision)
    await flush()
    await db.execute(Put(keys.summarised, b""))


async def convert_chunks(db: Database, cursor: bytes) -> AsyncIterator[bytes]:
    """Convert the chunks of the objects after a cursor while others read and write. Yields the cursor after each."""
    await db.revision()
    async for owner, following in distinct_ids(db, db.keys.metrics, cursor):
        await convert_object(db, owner)
        yield following


async def convert_object(db: Database, owner: int) -> None:
    """Convert the chunks that one object still has."""
    await run_rewrite(db, owner, partial(_convert_object, db))


async def _convert_object(db: Database, rewrite: Rewrite) -> None:
    prefix = db.keys.metrics_of(rewrite.owner)
    batch: list[KeyValue] = []
    sequence, size = b"", 0
    async for window in ChunkReader(db).windows(prefix, prefix_end(prefix), rewrite.revision):
        target = point_keys.converted_sequence(db.keys, window[0].key)
        for chunk in window:
            if batch and (target != sequence or len(batch) >= BATCH_CHUNKS or size >= BATCH_BYTES):
                await _convert(db, rewrite, sequence, batch)
                batch, size = [], 0
                if target == sequence:  # the next append reads this one
                    await rewrite.flush()
            batch.append(chunk)
            sequence, size = target, size + len(chunk.value)
    if batch:
        await _convert(db, rewrite, sequence, batch)


async def _convert(db: Database, rewrite: Rewrite, sequence: bytes, chunks: Sequence[KeyValue]) -> None:
    points = [point for chunk in chunks for point in decode_chunk(chunk.value)]
    writes, filled = await columns.append_writes(db, sequence, points, rewrite.revision)
    await rewrite.add([*writes, *(Delete(chunk.key) for chunk in chunks)])
    if envelopes.is_due(filled):
        await rewrite.flush()
        await rewrite.add(await envelopes.extension_writes(db, sequence, rewrite.revision))
