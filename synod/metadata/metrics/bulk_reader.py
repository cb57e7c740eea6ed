"""Reads of all points of many objects, with a few concurrent requests for each object instead of for each metric."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from replica.client import KeyValue
from synod.metadata.metrics.columns import by_step, decode_column
from synod.metadata.metrics.rows import Tail, TailReader
from synod.metadata.metrics.series import ChunkSource, SeriesReader
from synod.metadata.metrics.summaries import decode_summary, watermark_of
from synod.metadata.model import Point
from synod.metadata.storage.batching import batched, map_concurrently
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import CONVERTED, MERGED_WRITER, trailing_id
from synod.metadata.storage.point_keys import chunk_name, decode_chunk, parse_column

OBJECTS_AT_ONCE: Final = 32

OBJECT_BYTES_MAX: Final = 2 << 20
"""An object with more bytes of columns, or of chunks, is streamed one metric at a time."""

METRIC_POINTS_MAX: Final = 200_000
"""A metric with more points in its columns is streamed."""

TAIL_WEIGHT_MAX: Final = 4096
"""A heavier tail is not read ahead."""


class _StoredPoints(NamedTuple):
    """What was read ahead for one object. None stands for too much."""

    summaries: list[KeyValue]
    columns: list[KeyValue] | None
    chunks: list[KeyValue] | None
    tail: Tail | None


class BulkPointReader:
    """Reads the points of whole objects, in the order of `SeriesReader.batches`."""

    def __init__(self, db: Database, tails: TailReader, chunks: ChunkSource, series: SeriesReader) -> None:
        self._db, self._keys = db, db.keys
        self._tails, self._chunks, self._series = tails, chunks, series

    async def read(self, owners: Sequence[int], revision: int) -> AsyncIterator[tuple[int, str, list[Point]]]:
        """Yield an owner, a metric's name and a batch of its points, by owner and then by name."""
        if not owners:
            return
        counters = {trailing_id(item.key): item for item in await self._db.read_prefix(self._keys.tails, revision)}
        for group in batched(owners, OBJECTS_AT_ONCE):
            found = await map_concurrently(lambda owner: self._read_ahead(owner, counters.get(owner), revision), group)
            for owner, stored in zip(group, found, strict=True):
                async for name, points in self._metrics(owner, stored, revision):
                    yield owner, name, points

    async def _read_ahead(self, owner: int, counter: KeyValue | None, revision: int) -> _StoredPoints:
        summaries, columns, chunks = await asyncio.gather(
            self._db.read_prefix(self._keys.summaries_of(owner), revision),
            self._read_bounded(self._keys.columns_of(owner), revision),
            self._read_bounded(self._keys.metrics_of(owner), revision),
        )
        if counter is None:
            return _StoredPoints(summaries, columns, chunks, Tail())
        is_light = int(counter.value) <= TAIL_WEIGHT_MAX
        return _StoredPoints(
            summaries, columns, chunks, await self._tails.load(counter, revision) if is_light else None
        )

    async def _read_bounded(self, prefix: bytes, revision: int) -> list[KeyValue] | None:
        items, size = [], 0
        async for page in self._db.scan_prefix(prefix, revision):
            items += page
            if (size := size + sum(len(item.key) + len(item.value) for item in page)) > OBJECT_BYTES_MAX:
                return None
        return items

    async def _metrics(
        self, owner: int, stored: _StoredPoints, revision: int
    ) -> AsyncIterator[tuple[str, list[Point]]]:
        keys, tail = self._keys, stored.tail or await self._tails.read(owner, revision)
        names = {*tail.names, *(decode_summary(item.value).name for item in stored.summaries)}
        if stored.chunks is None:
            names |= await self._chunks.names(owner, revision)
        else:
            names.update(filter(None, (chunk_name(keys, item.key) for item in stored.chunks)))
        summaries = {item.key: item for item in stored.summaries}
        columns, chunks = self._by_metric(stored.columns or ()), self._by_metric(stored.chunks or ())
        for name in sorted(names):
            converted = keys.sequence(owner, name, CONVERTED)
            metric = keys.metric_in(converted)
            size = sum(parse_column(item.key).size for item in columns[metric])
            if stored.columns is None or stored.chunks is None or size > METRIC_POINTS_MAX:
                async for batch in self._series.batches(owner, name, revision):
                    yield name, batch
                continue
            sources = [decode_column(item.value) for item in columns[metric] if item.key.startswith(converted)]
            sources += [decode_chunk(item.value) for item in sorted(chunks[metric], key=attrgetter("create_revision"))]
            sources += [decode_column(item.value) for item in columns[metric] if not item.key.startswith(converted)]
            if tail.rows:
                sources.append(tail.points(name, watermark_of(summaries.get(keys.summary(owner, name, MERGED_WRITER)))))
            yield name, sorted([point for points in sources for point in points], key=by_step)

    def _by_metric(self, items: Sequence[KeyValue]) -> defaultdict[bytes, list[KeyValue]]:
        groups = defaultdict(list)
        for item in items:
            groups[self._keys.metric_in(item.key)].append(item)
        return groups
