"""Idempotent appends of metric points in layout 3.

All servers share one cursor for each object, and every append compares it. It holds the greatest step and timestamp,
which shows for nearly every point that it is new. The summaries show that for most others; the rest are looked up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextvars import Context

import msgspec

from replica.metadata.backend import Backend
from replica.metadata.metrics.rows import TAIL_WEIGHT, Chunk, pack_rows
from replica.metadata.metrics.series import STEP_MAX
from replica.metadata.metrics.summaries import WriterSummary, point_order
from replica.metadata.model import Point
from replica.metadata.storage.codec import encode
from replica.metadata.storage.keys import MLFLOW_WRITER
from replica.metadata.storage.transaction import TransactionBuilder


class _Cursor(msgspec.Struct, frozen=True, array_like=True):
    """Upper bounds of the points that MLflow's API has stored, and the weight of its rows since a merge was due."""

    step: int = -STEP_MAX - 1
    time_ms: int = 0
    weight: int = 0

    def may_hold(self, point: Point) -> bool:
        return point.step <= self.step and point.time_ms <= self.time_ms


_cursors = msgspec.msgpack.Decoder(_Cursor)


class RowLog:
    """Writes the points that are not yet stored as a row, and has the rows merged."""

    def __init__(self, backend: Backend) -> None:
        self._backend, self._keys = backend, backend.keys

    async def write(self, txn: TransactionBuilder, identity: int, chunks: Sequence[Chunk]) -> None:
        """Add distinct points to a transaction that has read their object. Call it once for each object."""
        key = self._keys.cursor(identity, MLFLOW_WRITER)
        item, cursor = None, _Cursor()
        if identity not in txn.created:
            item = await txn.get(key)
            stored = None if item is None else _cursors.decode(item.value)
            # The cursor covers these reads. In the read set, they would conflict with every merge.
            work = self._prepare(identity, stored, chunks, txn.revision)
            cursor, chunks = await asyncio.create_task(work, context=Context())
        if not chunks:
            return
        sequence = item.mod_revision if item else 0
        add, puts = await self._backend.points.rows.writes(identity, MLFLOW_WRITER, sequence, pack_rows(chunks))
        txn.add(add.key, add.delta)
        for put in puts:
            txn.put(put.key, put.value)
        step = max(cursor.step, *(points[-1].step for _, points in chunks))
        time_ms = max(cursor.time_ms, *(point.time_ms for _, points in chunks for point in points))
        txn.put(key, encode(_Cursor(step, time_ms, cursor.weight % TAIL_WEIGHT + add.delta)))

    async def _prepare(
        self, identity: int, cursor: _Cursor | None, chunks: Sequence[Chunk], revision: int
    ) -> tuple[_Cursor, Sequence[Chunk]]:
        """Start the merges that are due, and return the cursor and the new points."""
        db, merger, summaries = self._backend.db, self._backend.merger, self._backend.summaries
        db.observe(revision)
        if cursor is None:  # there may be points of an earlier layout
            (written,), (tails,) = await asyncio.gather(
                summaries.read([identity], None, revision),
                db.fetch_pages([msgspec.structs.replace(merger.count_tails, revision=revision)]),
            )
            cursor = _bounds(written)
            await merger.limit_tails(tails.count)
        elif cursor.weight >= TAIL_WEIGHT:
            await merger.wait(identity)  # backpressure, if the previous merge is still running
            merger.start(identity)
        doubtful = {name: list[WriterSummary]() for name, points in chunks if any(map(cursor.may_hold, points))}
        if not doubtful:
            return cursor, chunks
        for summary in (await summaries.read([identity], doubtful, revision))[0]:
            doubtful[summary.name].append(summary)
        lookups = (self._new_points(identity, chunk, _bounds(doubtful.get(chunk[0], ())), revision) for chunk in chunks)
        return cursor, [chunk for chunk in await asyncio.gather(*lookups) if chunk[1]]

    async def _new_points(self, identity: int, chunk: Chunk, bounds: _Cursor, revision: int) -> Chunk:
        name, points = chunk
        steps = [point.step for point in points if bounds.may_hold(point)]
        if not steps:
            return chunk
        new = {point_order(point): point for point in points}
        async for batch in self._backend.series.batches(identity, name, revision, steps[0], steps[-1] + 1):
            for point in batch:
                new.pop(point_order(point), None)
        return name, list(new.values())


def _bounds(summaries: Sequence[WriterSummary]) -> _Cursor:
    own = [summary for summary in summaries if summary.latest is not None]
    if not own:
        return _Cursor()
    return _Cursor(max(summary.step for summary in own), max(summary.time_max_ms for summary in own))
