"""Removal of points from a run's visible curves. The caller has copied those that must stay readable (`archive`).

This may take many transactions. The step is first recorded in the run's fence key (`attempts.resume`), so if the
process dies, the next resume finishes the removal.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import TypeAlias

from replica.client import Delete
from synod.metadata.metrics import columns, envelopes
from synod.metadata.metrics.archive import point_key
from synod.metadata.metrics.guard import Fence
from synod.metadata.metrics.merger import Merger
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.metrics.rewrite import Rewrite, run_rewrite
from synod.metadata.metrics.summaries import (
    WriterSummary,
    add_points,
    combine_writers,
    decode_summary,
    replacement_writes,
    watermark_of,
)
from synod.metadata.model import Point
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import MERGED_WRITER, trailing_id

_Predicate: TypeAlias = Callable[[Point], bool]
_Selector: TypeAlias = Callable[[str, int], _Predicate | None]
"""Says which points of a metric go, if any, given its name and a bound of its steps."""


class PointTruncator:
    """Removes points of a run. It sees what this client has seen."""

    def __init__(self, db: Database, merger: Merger, convert_chunks: Callable[[int], Awaitable[None]]) -> None:
        self._db, self._keys = db, db.keys
        self._merger, self._convert_chunks = merger, convert_chunks

    async def truncate(
        self,
        identity: int,
        step: int,
        fence: Fence,
        only: Callable[[str], Iterable[Point]] | None = None,
        progress: Callable[[], None] = lambda: None,
    ) -> None:
        """Remove a run's points from ``step`` on, and rebuild its summaries.

        With ``only``, just the points go that it returns for their metric. So what others append meanwhile stays.
        """

        def select(name: str, last_step: int) -> _Predicate | None:
            progress()
            if last_step < step or is_system_metric(name):
                return None
            if only is None:
                return lambda point: point.step >= step
            keys = set(map(point_key, only(name)))
            return (lambda point: point.step >= step and point_key(point) in keys) if keys else None

        await self._convert_chunks(identity)  # only columns can be cut
        await self._merger.merge(identity)
        await run_rewrite(self._db, identity, partial(self._truncate_columns, select, progress), fence)

    async def _truncate_columns(self, select: _Selector, progress: Callable[[], None], rewrite: Rewrite) -> None:
        stored = await self._db.read_prefix(self._keys.summaries_of(rewrite.owner), rewrite.revision)
        long_sequences: set[bytes] = set()
        for name, summary in combine_writers(stored).items():
            if goes := select(name, summary.step):
                long_sequences |= await self._truncate_metric(rewrite, name, goes, progress)
        await rewrite.flush()
        for sequence in sorted(long_sequences):
            await rewrite.add(await envelopes.extension_writes(self._db, sequence, rewrite.revision))
            progress()

    async def _truncate_metric(
        self, rewrite: Rewrite, name: str, goes: _Predicate, progress: Callable[[], None]
    ) -> set[bytes]:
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
            progress()
            if left := [point for point in points if not goes(point)]:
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
