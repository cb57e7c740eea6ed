"""Removal of a run's metric points from a given step on, for a run that is resumed at that step.

This may take many transactions. The step is first recorded in the run's fence key (`lifecycle.resume`), so if the
process dies, the next resume finishes the removal.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from itertools import filterfalse

import msgspec

from replica.client import Delete, Put
from replica.kv.operations import Simple
from replica.metadata.metrics import columns, envelopes
from replica.metadata.metrics.conversion import ChunkConverter
from replica.metadata.metrics.merger import Merger
from replica.metadata.metrics.names import is_system_metric
from replica.metadata.metrics.points import WRITES_MAX, LayoutUpgraded, PointStore
from replica.metadata.metrics.rewrite import Rewrite, run_rewrite
from replica.metadata.metrics.summaries import (
    SummaryStore,
    WriterSummary,
    add_points,
    combine_writers,
    decode_summary,
    merge_summaries,
    summarize,
    watermark_of,
)
from replica.metadata.storage.codec import decode_points, encode
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import LAYOUT_3, MERGED_WRITER, trailing_id


class PointTruncator:
    """Removes the points of a run from a given step on."""

    def __init__(
        self, db: Database, points: PointStore, summaries: SummaryStore, merger: Merger, converter: ChunkConverter
    ) -> None:
        self._db, self._keys = db, db.keys
        self._points = points
        self._summaries, self._merger, self._converter = summaries, merger, converter

    async def truncate(self, identity: int, step: int, fence: int) -> None:
        """Remove a run's points from ``step`` on, and rebuild its summaries."""
        (layout,), revision = await self._db.snapshot([self._keys.layout])
        self._db.check_layout(layout)
        if self._db.layout < LAYOUT_3:
            with suppress(LayoutUpgraded):
                await self._truncate_chunks(identity, step, fence, revision)
                return
        await self._converter.convert_object(identity)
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
                await rewrite.add(self._summaries.replacement_writes(owner, item, None, 0))
        last = [] if highest is merged else self._summaries.replacement_writes(owner, highest, None, 0)
        await rewrite.add(last + self._summaries.replacement_writes(owner, merged, kept, watermark))
        return {column.sequence for column in listed if column.size == columns.COLUMN_POINTS}

    async def _truncate_chunks(self, identity: int, step: int, fence: int, revision: int) -> None:
        for name in filterfalse(is_system_metric, await self._points.metric_names(identity, at=revision)):
            begin = self._keys.metric(identity, name)
            changes: list[Simple] = []
            kept: WriterSummary | None = None
            async for page in self._db.scan(begin, begin[:-1] + b"\x01", revision, page=64):
                for item in page:
                    points = decode_points(item.value)
                    left = [each for each in points if each.step < step]
                    if left:
                        new = msgspec.structs.replace(summarize(name, left), revision=item.create_revision)
                        kept = new if kept is None else merge_summaries(kept, new)
                    if len(left) < len(points):
                        changes.append(Put(item.key, encode(left)) if left else Delete(item.key))
            if changes:
                changes += await self._replace_summaries(identity, name, kept, revision)
                for at in range(0, len(changes), WRITES_MAX):
                    await self._points.write_owned(identity, changes[at : at + WRITES_MAX], fence, chunks=True)
        self._points.forget_summaries(identity)

    async def _replace_summaries(
        self, identity: int, name: str, kept: WriterSummary | None, revision: int
    ) -> list[Simple]:
        """Return the writes that replace all writers' summaries of a metric with ``kept``."""
        prefix = self._keys.summaries_of(identity, name)
        changes: dict[bytes, Simple] = {}
        for item in await self._db.read_prefix(prefix, revision):
            changes |= {key: Delete(key) for key in (item.key, *self._summaries.stored_entries(identity, item))}
        if kept is not None:
            writer = await self._db.serial()
            key = self._keys.summary(identity, name, writer)
            changes[key] = Put(key, encode(kept))
            changes |= {key: Put(key, b"") for key in self._summaries.index_entries(identity, writer, kept)}
        return list(changes.values())
