"""Removal of a run's metric points from a given step on, for a run that is resumed at that step.

This may take many transactions. The step is first recorded in the run's fence key (`lifecycle.resume`), so if the
process dies, the next resume finishes the removal.
"""

from __future__ import annotations

from functools import partial
from itertools import filterfalse

from replica.client import Delete
from replica.metadata.metrics import columns, envelopes
from replica.metadata.metrics.chunks import ChunkStore
from replica.metadata.metrics.merger import Merger
from replica.metadata.metrics.names import is_system_metric
from replica.metadata.metrics.points import PointStore
from replica.metadata.metrics.rewrite import Rewrite, run_rewrite
from replica.metadata.metrics.summaries import (
    WriterSummary,
    add_points,
    combine_writers,
    decode_summary,
    replacement_writes,
    watermark_of,
)
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import MERGED_WRITER, trailing_id


class PointTruncator:
    """Removes the points of a run from a given step on."""

    def __init__(self, db: Database, points: PointStore, merger: Merger, chunks: ChunkStore) -> None:
        self._db, self._keys = db, db.keys
        self._points, self._merger, self._chunks = points, merger, chunks

    async def truncate(self, identity: int, step: int, fence: int) -> None:
        """Remove a run's points from ``step`` on, and rebuild its summaries."""
        (layout,), revision = await self._db.snapshot([self._keys.layout])
        self._db.check_layout(layout)
        if self._chunks.in_use:
            names = filterfalse(is_system_metric, await self._points.metric_names(identity, at=revision))
            if await self._chunks.truncate(identity, names, step, fence, revision):
                return
        await self._chunks.convert_object(identity)
        await self._merger.merge(identity)
        await run_rewrite(self._db, identity, partial(self._truncate_columns, step), fence)

    async def _truncate_columns(self, step: int, rewrite: Rewrite) -> None:
        stored = await self._db.read_prefix(self._keys.summaries_of(rewrite.owner), rewrite.revision)
        long_sequences: set[bytes] = set()
        for name, summary in combine_writers(stored).items():
            if summary.step >= step and not is_system_metric(name):
                long_sequences |= await self._truncate_metric(rewrite, name, step)
        await rewrite.flush()
        for sequence in sorted(long_sequences):
            await rewrite.add(await envelopes.extension_writes(self._db, sequence, rewrite.revision))

    async def _truncate_metric(self, rewrite: Rewrite, name: str, step: int) -> set[bytes]:
        """Cut a metric's columns, and return the sequences that may need a new envelope.

        The summaries change last, so after an interruption they still show that the metric is unfinished.
        """
        db, owner, revision = self._db, rewrite.owner, rewrite.revision
        stored = await db.read_prefix(self._keys.summaries_of(owner, name), revision)
        from_mlflow = any(decode_summary(item.value).latest for item in stored)
        merged = next((item for item in stored if trailing_id(item.key) == MERGED_WRITER), None)
        watermark = watermark_of(merged)
        listed = await columns.list_columns(db, self._keys.columns_of(owner, name), revision)
        kept: WriterSummary | None = None
        async for column, points in columns.read_columns(db, listed, revision):
            if left := [point for point in points if point.step < step]:
                # Any revision before that of the next row will do, since no other summary remains.
                kept = add_points(kept, name, left, max(watermark, 1), from_mlflow=from_mlflow)
            if len(left) < len(points):
                shorter = [columns.put_column(column.sequence, column.number, left)] if left else []
                await rewrite.add([Delete(self._keys.envelope(column.sequence)), Delete(column.key), *shorter])
        *others, highest = sorted(stored, key=lambda item: decode_summary(item.value).step)
        for item in others:
            if item is not merged:
                await rewrite.add(replacement_writes(self._keys, owner, item, None))
        last = [] if highest is merged else replacement_writes(self._keys, owner, highest, None)
        await rewrite.add(last + replacement_writes(self._keys, owner, merged, kept, watermark=watermark))
        return {column.sequence for column in listed if column.size == columns.COLUMN_POINTS}
