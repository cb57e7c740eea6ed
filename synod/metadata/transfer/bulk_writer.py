"""Writes whole metrics as columns and summaries, so that an import leaves no rows to read back and merge."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from replica.client.errors import Compacted, Conflict
from synod.metadata.backend import Backend
from synod.metadata.metrics import columns, envelopes
from synod.metadata.metrics.archive import PointKey, point_key
from synod.metadata.metrics.merger import MERGE_POINTS_MAX, OBJECTS_AT_ONCE
from synod.metadata.metrics.rewrite import Rewrite
from synod.metadata.metrics.summaries import add_points, decode_summary, replacement_writes
from synod.metadata.model import Point
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.keys import MERGED

BUFFERED_POINTS_MAX: Final = 250_000
"""With so many, the buffer is flushed before the next metric."""


class BulkPointWriter:
    """Buffers the points of metrics that had none. Add those of one object consecutively, and `flush` at the end."""

    def __init__(self, backend: Backend) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._buffer: dict[int, dict[str, list[Point]]] = {}
        self._size = 0
        self._begun: set[tuple[int, str]] = set()
        """The metrics of the last object of which a part has been written."""

    def has_buffered(self, owner: int) -> bool:
        """Return True if points of an object are not written yet."""
        return owner in self._buffer

    async def add(self, owner: int, name: str, points: Sequence[Point]) -> None:
        """Add validated points. Raises `NotFound` if an object has been deleted."""
        if self._is_full(owner, name, len(points)):
            begun = self._begun | {(owner, each) for each in self._buffer.get(owner, ())}
            await self.flush()
            self._begun = {each for each in begun if each[0] == owner}
        self._buffer.setdefault(owner, {}).setdefault(name, []).extend(points)
        self._size += len(points)

    async def flush(self) -> None:
        """Write the buffered points."""
        await map_concurrently(self._write, list(self._buffer))
        self._buffer, self._size = {}, 0

    def _is_full(self, owner: int, name: str, count: int) -> bool:
        if owner not in self._buffer and len(self._buffer) >= OBJECTS_AT_ONCE:
            return True
        buffered = len(self._buffer.get(owner, {}).get(name, ()))
        if buffered:
            return buffered + count > MERGE_POINTS_MAX or self._size >= 2 * BUFFERED_POINTS_MAX
        return self._size >= BUFFERED_POINTS_MAX

    async def _write(self, owner: int) -> None:
        backend, first, appended = self._backend, {}, {}
        for name, points in self._buffer[owner].items():
            if (owner, name) in self._begun or len(points) > MERGE_POINTS_MAX:
                appended[name] = points
            else:
                first[name] = points
        with suppress(Conflict, Compacted):
            if first:
                await self._write_columns(owner, first)
                first = {}
        if first:  # another client has written too, or a response was lost
            appended |= await self._unwritten(owner, first)
        if appended:
            await backend.appender.append(owner, appended.items())
            await backend.merger.wait(owner)
            await backend.merger.merge(owner)

    async def _write_columns(self, owner: int, metrics: Mapping[str, list[Point]]) -> None:
        """Write each metric atomically. Rows that are uploaded meanwhile lie above its watermark, and stay visible."""
        db, keys, revision = self._db, self._keys, self._db.newest_revision
        summaries, tail = await db.fetch_prefixes([keys.summaries_of(owner), keys.tail(owner)], revision)
        if tail or any(decode_summary(item.value).name in metrics for item in summaries):
            raise Conflict(f"another client has written points of object {owner}")
        rewrite, long_sequences = Rewrite(db, owner, revision, None), []
        for name, points in metrics.items():
            sequence = keys.sequence(owner, name, MERGED)
            writes, filled = columns.column_writes(sequence, points)
            summary = add_points(None, name, points, revision)
            await rewrite.add([*writes, *replacement_writes(keys, owner, None, summary, watermark=revision)])
            if envelopes.is_due(filled):
                long_sequences.append(sequence)
        await rewrite.flush()
        for sequence in long_sequences:
            await rewrite.add(await envelopes.extension_writes(db, sequence, rewrite.revision))
        await rewrite.flush()

    async def _unwritten(self, owner: int, metrics: Mapping[str, list[Point]]) -> dict[str, list[Point]]:
        revision, missing = await self._db.revision(), dict[str, list[Point]]()
        for name, points in metrics.items():
            batches = self._backend.series.batches(owner, name, revision)
            stored = Counter([point_key(point) async for batch in batches for point in batch])
            if own := subtract_points(points, stored):
                missing[name] = own
        return missing


def subtract_points(points: Sequence[Point], stored: Counter[PointKey]) -> list[Point]:
    """Return the points that are not in ``stored``, and remove the others from it."""
    missing = []
    for point in points:
        if stored[key := point_key(point)]:
            stored[key] -= 1
        else:
            missing.append(point)
    return missing
