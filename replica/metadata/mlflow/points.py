"""Idempotent appends of metric points. MLflow sends no request id, so a point's content identifies it.

All servers write a metric under one writer number, and every append compares the revision of that writer's summary, so
appends to one metric are serialized. The summary holds the greatest step and timestamp, which shows for nearly every
point that it is new. Any other point is looked up: the key of a chunk ends in its greatest timestamp, so only the
chunks of the point's window that are at least as recent are read.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import groupby, zip_longest
from typing import Final, TypeAlias

import msgspec

from replica.client import Compare, Delete, KeyValue, Put
from replica.client.errors import Conflict
from replica.kv.operations import TRANSACTION_OPERATIONS_MAX, Condition, Simple, Transacted, Transaction, prefix_end
from replica.metadata.backend import Backend
from replica.metadata.errors import missing_object
from replica.metadata.metrics.points import CHUNK_POINTS, CHUNKS_MAX
from replica.metadata.metrics.summaries import WriterSummary, decode_summary, merge_summaries, summarize
from replica.metadata.model import Point
from replica.metadata.storage.codec import decode_points, encode
from replica.metadata.storage.database import ATTEMPTS, PAUSE_FIRST_S, PAUSE_MAX_S
from replica.metadata.storage.keys import WINDOW_STEPS

WRITER: Final = (1 << 64) - 2
"""The writer number of the summaries."""

METRIC_OPERATIONS: Final = 10
"""Operations for a metric besides its chunks: its summary's condition and write, and four index entries replaced."""

TRANSACTIONS_IN_FLIGHT: Final = 8

_Series: TypeAlias = tuple[str, list[list[Point]]]
"""A metric's name and chunks, in `point_order`."""

OwnerCheck: TypeAlias = Callable[[KeyValue | None], object]
"""Raises if the stored object may not be written to."""


def point_order(point: Point) -> tuple[int, int, float, bool]:
    """Return the identity of a point, and its sort key. The greatest point is MLflow's latest; NaN counts as 0."""
    nan = math.isnan(point.value)
    return point.step, point.time_ms, 0.0 if nan else point.value, nan


def latest_points(items: Iterable[KeyValue]) -> dict[str, Point]:
    """Return the latest point of each metric, given the stored summaries of all writers."""
    found: dict[str, Point] = {}
    for item in items:
        summary = decode_summary(item.value)
        point = summary.latest or Point(summary.step, summary.last, summary.time_ms)
        if summary.name not in found or point_order(point) > point_order(found[summary.name]):
            found[summary.name] = point
    return found


class PointLog:
    """Appends points to the metrics of any object, skipping those that a `PointLog` has stored before."""

    def __init__(self, backend: Backend) -> None:
        self._db, self._keys = backend.db, backend.keys
        self._summaries = backend.summaries
        self._random = random.Random()

    async def append(
        self, identity: int, metrics: Mapping[str, Iterable[Point]], check: OwnerCheck | None = None
    ) -> None:
        """Append validated points. A large batch takes several transactions, and may be repeated after an error."""
        await self._db.open()
        # The pieces of one metric would conflict, so each round has one piece of each.
        for pieces in zip_longest(*(_split(name, points) for name, points in metrics.items())):
            groups = list(_group([each for each in pieces if each is not None]))
            for at in range(0, len(groups), TRANSACTIONS_IN_FLIGHT):
                commits = [self._commit(identity, each, check) for each in groups[at : at + TRANSACTIONS_IN_FLIGHT]]
                await (commits[0] if len(commits) == 1 else asyncio.gather(*commits))

    async def _commit(self, identity: int, group: Sequence[_Series], check: OwnerCheck | None) -> None:
        db, keys = self._db, self._keys
        wanted = [keys.object(identity), *(keys.summary(identity, name, WRITER) for name, _ in group)]
        for attempt in range(ATTEMPTS):
            owner, *stored = await db.fetch_all(wanted, 0)
            if check is not None:
                check(owner)
            if owner is None:
                raise missing_object(identity)
            conditions: list[Condition] = [
                Compare(owner.key, "mod", "=", owner.mod_revision),
                Compare(keys.layout, "mod", "=", db.layout_revision),
            ]
            writes: list[Simple] = []
            for series, key, item in zip(group, wanted[1:], stored, strict=True):
                conditions.append(Compare(key, "mod", "=", item.mod_revision if item else 0))
                writes += await self._writes(identity, series, key, item)
            if not writes:
                return
            # If an earlier copy of a resent transaction has committed, the next attempt finds its points.
            response = await db.execute(Transaction(tuple(conditions), tuple(writes)))
            assert isinstance(response, Transacted)
            if response.succeeded:
                return
            db.check_layout(await db.get_key(keys.layout))
            await asyncio.sleep(min(PAUSE_FIRST_S * 2**attempt, PAUSE_MAX_S) * self._random.random())
        raise Conflict(f"logging metrics conflicted with other writers {ATTEMPTS} times")

    async def _writes(self, identity: int, series: _Series, key: bytes, item: KeyValue | None) -> list[Simple]:
        """Return the writes that add the new points of a metric to its stored summary."""
        name, chunks = series
        before = None if item is None else decode_summary(item.value)
        if before is not None and item is not None:
            before = msgspec.structs.replace(before, revision=before.revision or item.mod_revision)
            chunks = [new for chunk in chunks if (new := await self._without_stored(identity, before, chunk))]
        if not chunks:
            return []
        writes: list[Simple] = []
        time_max_ms = 0 if before is None else before.time_max_ms
        for chunk in chunks:
            time_ms = max(each.time_ms for each in chunk)
            time_max_ms = max(time_max_ms, time_ms)
            serial = (await self._db.serial()).to_bytes(7)
            writes.append(Put(self._chunks_since(identity, name, chunk[0].step, time_ms) + serial, encode(chunk)))
        after, latest = summarize(name, [each for chunk in chunks for each in chunk]), chunks[-1][-1]
        if before is not None:
            after, latest = merge_summaries(before, after), max(latest, before.latest or latest, key=point_order)
        after = msgspec.structs.replace(after, latest=latest, time_max_ms=time_max_ms)
        old, new_entries = (self._summaries.index_entries(identity, WRITER, each) for each in (before, after))
        writes.append(Put(key, encode(after)))
        writes += [Put(entry, b"") for entry in new_entries if entry not in old]
        writes += [Delete(entry) for entry in old if entry not in new_entries]
        return writes

    async def _without_stored(self, identity: int, summary: WriterSummary, chunk: list[Point]) -> list[Point]:
        doubtful = [each.time_ms for each in chunk if each.step <= summary.step and each.time_ms <= summary.time_max_ms]
        if not doubtful:
            return chunk
        step = chunk[0].step
        first = self._chunks_since(identity, summary.name, step, min(doubtful))
        last = prefix_end(self._keys.metric(identity, summary.name, step // WINDOW_STEPS))
        new = {point_order(each): each for each in chunk}
        async for page in self._db.scan(first, last, 0):
            for item in page:
                for each in decode_points(item.value):
                    new.pop(point_order(each), None)
        return list(new.values())

    def _chunks_since(self, identity: int, name: str, step: int, time_ms: int) -> bytes:
        """Return a chunk's key up to its serial number. The suffix has the same 16 bytes as that of a native chunk."""
        return self._keys.metric(identity, name, step // WINDOW_STEPS) + b"t" + max(0, time_ms).to_bytes(8)


def _split(name: str, points: Iterable[Point]) -> list[_Series]:
    """Sort a metric's points, drop repeats, and cut them into pieces that fit a transaction."""
    distinct = {point_order(each): each for each in points}
    chunks: list[list[Point]] = []
    for _, grouped in groupby(map(distinct.__getitem__, sorted(distinct)), key=lambda each: each.step // WINDOW_STEPS):
        window = list(grouped)
        chunks += [window[at : at + CHUNK_POINTS] for at in range(0, len(window), CHUNK_POINTS)]
    size = CHUNKS_MAX // 2
    return [(name, chunks[at : at + size]) for at in range(0, len(chunks), size)]


def _group(pieces: Iterable[_Series]) -> Iterator[list[_Series]]:
    """Pack pieces of different metrics into transactions."""
    group: list[_Series] = []
    chunks = 0
    for piece in pieces:
        chunks += len(piece[1])
        if chunks > CHUNKS_MAX // 2 or 2 + chunks + METRIC_OPERATIONS * (len(group) + 1) > TRANSACTION_OPERATIONS_MAX:
            yield group
            group, chunks = [], len(piece[1])
        group.append(piece)
    yield group
