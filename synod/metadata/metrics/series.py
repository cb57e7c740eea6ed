"""Reads of one metric at a revision, in any layout.

In commit order, its points are in converted columns, in chunks, in merged columns and in the object's tail. A read
looks in all four, because the store may be migrated at any time.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections import deque
from collections.abc import AsyncIterator
from operator import attrgetter, itemgetter
from typing import Final, NamedTuple, Protocol

from replica.client.ranges import FEW_KEYS
from replica.kv.operations import prefix_end
from synod.metadata.metrics.columns import by_step, decode_column, list_columns, read_columns
from synod.metadata.metrics.envelopes import Bucket, decode_envelope, to_buckets
from synod.metadata.metrics.rows import TailReader
from synod.metadata.metrics.summaries import watermark_of
from synod.metadata.model import Point
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import CONVERTED, MERGED, MERGED_WRITER
from synod.metadata.storage.point_keys import column_bound, first_step_of_window

STEP_MAX: Final = (1 << 48) - 1


class ChunkSource(Protocol):
    """The points of layouts 1 and 2; see `legacy.chunks.ChunkReader`."""

    def read(self, owner: int, name: str, revision: int, first: int, last: int) -> AsyncIterator[list[Point]]: ...

    async def list_keys(self, owner: int, name: str, revision: int) -> frozenset[bytes]: ...

    async def names(self, owner: int, revision: int) -> set[str]: ...


class Outline(NamedTuple):
    """A metric for a plot, in step order: all its ``points`` if it is short, or else ``buckets`` of them."""

    points: list[Point]
    buckets: list[Bucket]
    omitted: frozenset[bytes]
    """Names the records that have no outline. If there are any, the metric must be read with `SeriesReader.batches`."""

    def changed_from(self, omitted: frozenset[bytes]) -> int:
        """Return the step from which the omitted points differ from those of another outline."""
        return max(-STEP_MAX, first_step_of_window(min(omitted ^ self.omitted)))


class SeriesReader:
    """Reads the points of a metric."""

    def __init__(self, db: Database, tails: TailReader, chunks: ChunkSource) -> None:
        self._db, self._keys = db, db.keys
        self._tails, self._chunks = tails, chunks

    async def batches(
        self, owner: int, name: str, revision: int, first: int = -STEP_MAX, last: int = STEP_MAX + 1
    ) -> AsyncIterator[list[Point]]:
        """Yield the points from step ``first`` to before ``last``, by step and then in commit order.

        No batch is empty, and all points of a step are in one. Only columns whose steps overlap are in memory together.
        """
        if first >= last:
            return
        pending: list[tuple[bytes, list[Point]]] = []

        def take(bound: int) -> list[Point]:
            batch: list[Point] = []
            for _, points in sorted(pending, key=itemgetter(0)):
                end = bisect_left(points, bound, key=by_step)
                batch += points[bisect_left(points, first, key=by_step) : end]
                del points[:end]
            pending[:] = [source for source in pending if source[1]]
            return sorted(batch, key=by_step)

        async for rank, points in self._sources(owner, name, revision, first, last):
            if batch := take(min(points[0].step, last)):
                yield batch
            pending.append((rank, points))
        if batch := take(last):
            yield batch

    async def _sources(
        self, owner: int, name: str, revision: int, first: int, last: int
    ) -> AsyncIterator[tuple[bytes, list[Point]]]:
        """Yield sorted lists of points in the order of their first steps, each with its rank in commit order."""
        prefix = self._keys.columns_of(owner, name)
        windows = self._chunks.read(owner, name, revision, first, last)
        listed, unmerged, window = await asyncio.gather(
            list_columns(self._db, prefix, revision), self._unmerged(owner, name, revision), _next(windows)
        )
        wanted = [column for column in listed if column.first_step < last and column.last_step >= first]
        wanted.sort(key=attrgetter("first_step"))
        # A column that begins before ``first`` still does so once it is cut, which is all that the order needs.
        starts, stored = deque(column.first_step for column in wanted), read_columns(self._db, wanted, revision, first)
        while starts or window or unmerged:
            step = min([points[0].step for points in (window, unmerged) if points], default=STEP_MAX)
            if starts and starts[0] <= step:
                starts.popleft()
                column, points = await anext(stored)
                yield column.key, points
            elif window and window[0].step == step:
                yield self._keys.sequence(owner, name, MERGED), window
                window = await _next(windows)
            else:
                yield prefix_end(prefix), unmerged
                unmerged = []

    async def outline(self, owner: int, name: str, revision: int) -> Outline:
        """Return a metric at the resolution of a plot, from a bounded number of records."""
        sequences = [self._keys.sequence(owner, name, origin) for origin in (CONVERTED, MERGED)]

        async def read(sequence: bytes) -> tuple[list[Point], list[Bucket]]:
            envelope = decode_envelope(await self._db.get_key(self._keys.envelope(sequence), revision))
            pages = self._db.scan(column_bound(sequence, envelope.end), prefix_end(sequence), revision, page=FEW_KEYS)
            uncovered = [point async for page in pages for item in page for point in decode_column(item.value)]
            return uncovered, envelope.buckets

        (converted, older), (merged, newer), unmerged, omitted = await asyncio.gather(
            read(sequences[0]),
            read(sequences[1]),
            self._unmerged(owner, name, revision),
            self._chunks.list_keys(owner, name, revision),
        )
        if not older and not newer:
            return Outline(sorted(converted + merged + unmerged, key=by_step), [], omitted)
        size = max(bucket.size for bucket in older + newer)
        buckets = older + to_buckets(sorted(converted, key=by_step), size)
        buckets += newer + to_buckets(sorted(merged + unmerged, key=by_step), size)
        return Outline([], sorted(buckets, key=lambda bucket: bucket.extremes[0].step), omitted)

    async def _unmerged(self, owner: int, name: str, revision: int) -> list[Point]:
        tail, summary = await asyncio.gather(
            self._tails.read(owner, revision),
            self._db.get_key(self._keys.summary(owner, name, MERGED_WRITER), revision),
        )
        return sorted(tail.points(name, watermark_of(summary)), key=by_step)


async def _next(windows: AsyncIterator[list[Point]]) -> list[Point]:
    return await anext(windows, [])
