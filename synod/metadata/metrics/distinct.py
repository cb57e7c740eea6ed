"""Deduplication of points by their content, for MLflow's API, which sends no request id.

All servers share one cursor for each object, and every append compares it. It holds the greatest step and timestamp,
which shows for nearly every point that it is new. The summaries show that for most others; the rest are looked up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextvars import Context
from functools import partial
from typing import Final

import msgspec

from synod.metadata.metrics.merger import Merger
from synod.metadata.metrics.rows import RowWriter, Series
from synod.metadata.metrics.series import STEP_MAX, SeriesReader
from synod.metadata.metrics.summaries import SummaryStore, WriterSummary, point_order
from synod.metadata.model import Point
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import MLFLOW_WRITER
from synod.metadata.storage.transaction import TransactionBuilder

BATCH_OPERATIONS: Final = 5
"""For all metrics of a batch: the cursor's condition and write, the tail counter, and up to two rows."""


class _Cursor(msgspec.Struct, frozen=True, array_like=True):
    """Upper bounds of the points that MLflow's API has stored."""

    step: int = -STEP_MAX - 1
    time_ms: int = 0

    def may_hold(self, point: Point) -> bool:
        return point.step <= self.step and point.time_ms <= self.time_ms


_cursors = msgspec.msgpack.Decoder(_Cursor)


class DistinctRows:
    """Writes the points that are not yet stored as rows, and has the rows merged."""

    def __init__(
        self, db: Database, rows: RowWriter, summaries: SummaryStore, series: SeriesReader, merger: Merger
    ) -> None:
        self._db, self._keys = db, db.keys
        self._rows, self._summaries, self._series = rows, summaries, series
        self._merger = merger

    def count_operations(self, metrics: Mapping[str, Sequence[Point]]) -> int:
        """Return an upper bound of the operations that `write_distinct` adds to a transaction."""
        return BATCH_OPERATIONS if metrics else 0

    def cursor_keys(self, owner: int, names: Iterable[str]) -> list[bytes]:
        """Return the keys that `write_distinct` reads first."""
        return [self._keys.cursor(owner, MLFLOW_WRITER)] if any(names) else []

    async def write_distinct(self, txn: TransactionBuilder, owner: int, series: Sequence[Series]) -> None:
        """Add distinct points to a transaction that has read their object. Call it once for each object."""
        key = self._keys.cursor(owner, MLFLOW_WRITER)
        item, cursor = None, _Cursor()
        if owner not in txn.created:
            item = await txn.get(key)
            stored = None if item is None else _cursors.decode(item.value)
            await self._merger.throttle(owner)
            if stored is None or any(stored.may_hold(point) for _, points in series for point in points):
                # The cursor covers these reads. In the read set, they would conflict with every merge.
                work = self._prepare(owner, stored, series, txn.revision)
                cursor, series = await asyncio.create_task(work, context=Context())
            else:
                cursor = stored
        if not series:
            return
        sequence = item.mod_revision if item else 0
        add, puts = await self._rows.writes(owner, MLFLOW_WRITER, sequence, series)
        txn.add(add.key, add.delta, partial(self._merger.note_upload, owner, len(series), add.delta))
        txn.extend(puts)
        step = max(cursor.step, *[points[-1].step for _, points in series])
        time_ms = max(cursor.time_ms, *[point.time_ms for _, points in series for point in points])
        txn.put(key, encode(_Cursor(step, time_ms)))

    async def _prepare(
        self, owner: int, cursor: _Cursor | None, series: Sequence[Series], revision: int
    ) -> tuple[_Cursor, Sequence[Series]]:
        """Return the cursor and the new points."""
        db, summaries = self._db, self._summaries
        db.observe(revision)
        if cursor is None:  # there may be points that were stored without one
            cursor = _bounds((await summaries.read([owner], None, revision))[0])
        doubtful = {name: list[WriterSummary]() for name, points in series if any(map(cursor.may_hold, points))}
        if not doubtful:
            return cursor, series
        for summary in (await summaries.read([owner], doubtful, revision))[0]:
            doubtful[summary.name].append(summary)
        lookups = (self._new_points(owner, one, _bounds(doubtful.get(one[0], ())), revision) for one in series)
        return cursor, [one for one in await asyncio.gather(*lookups) if one[1]]

    async def _new_points(self, owner: int, one: Series, bounds: _Cursor, revision: int) -> Series:
        name, points = one
        steps = [point.step for point in points if bounds.may_hold(point)]
        if not steps:
            return one
        new = {point_order(point): point for point in points}
        async for batch in self._series.batches(owner, name, revision, steps[0], steps[-1] + 1):
            for point in batch:
                new.pop(point_order(point), None)
        return name, list(new.values())


def _bounds(summaries: Sequence[WriterSummary]) -> _Cursor:
    own = [summary for summary in summaries if summary.latest is not None]
    if not own:
        return _Cursor()
    return _Cursor(max(summary.step for summary in own), max(summary.time_max_ms for summary in own))
