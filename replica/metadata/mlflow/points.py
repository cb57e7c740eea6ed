"""Idempotent appends of metric points. MLflow sends no request id, so a point's content identifies it.

Layout 3 is written by `rows`. The rest of this module writes the earlier layouts.

All servers write a metric under one writer number, and every append compares the revision of that writer's summary, so
appends to one metric are serialized. The summary holds the greatest step and timestamp, which shows for nearly every
point that it is new. Any other point is looked up: the key of a chunk ends in its greatest timestamp, so only the
chunks of the point's window that are at least as recent are read. Comparing the summary covers those chunks too.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from itertools import groupby, zip_longest
from typing import Final, TypeAlias

import msgspec

from replica.kv.operations import TRANSACTION_OPERATIONS_MAX, prefix_end
from replica.metadata.backend import Backend
from replica.metadata.metrics.points import CHUNK_POINTS, CHUNKS_MAX
from replica.metadata.metrics.rows import Chunk, pack_rows
from replica.metadata.metrics.summaries import (
    WriterSummary,
    decode_summary,
    latest_point,
    merge_summaries,
    point_order,
    summarize,
)
from replica.metadata.mlflow.rows import RowLog
from replica.metadata.model import Object, Point
from replica.metadata.storage.codec import decode_points, encode
from replica.metadata.storage.keys import LAYOUT_3, MLFLOW_WRITER, WINDOW_STEPS
from replica.metadata.storage.transaction import TransactionBuilder

METRIC_OPERATIONS: Final = 10
"""Operations for a metric besides its chunks: its summary's condition and write, and four index entries replaced."""

ROW_OPERATIONS: Final = 5
"""In layout 3, for all metrics of a batch: the cursor's condition and write, the tail counter, and up to two rows."""

OWNER_OPERATIONS: Final = 8
"""Operations of a transaction besides those of its metrics."""

TRANSACTIONS_IN_FLIGHT: Final = 8

_Series: TypeAlias = tuple[str, list[list[Point]]]
"""A metric's name and chunks, in `point_order`."""

RelatedKeys: TypeAlias = Callable[[int], Iterable[bytes]]
"""Returns the keys that a transaction will read, given the id of their object."""

ReadOwner: TypeAlias = Callable[[TransactionBuilder, RelatedKeys], Awaitable[Object]]
"""Reads the object to append to, for update. Raises if it may not be written to."""


def latest_points(summaries: Iterable[WriterSummary]) -> dict[str, Point]:
    """Return the latest point of each metric, given the summaries of all writers."""
    found: dict[str, Point] = {}
    for summary in summaries:
        point = latest_point(summary)
        if summary.name not in found or point_order(point) > point_order(found[summary.name]):
            found[summary.name] = point
    return found


def count_operations(metrics: Mapping[str, Sequence[Point]], layout: int) -> int:
    """Return an upper bound of the operations that `PointLog.write` adds to a transaction."""
    if layout >= LAYOUT_3:
        return ROW_OPERATIONS if metrics else 0
    return sum(
        METRIC_OPERATIONS + len({point.step // WINDOW_STEPS for point in points}) + len(points) // CHUNK_POINTS
        for points in metrics.values()
    )


class PointLog:
    """Appends points to the metrics of any object, skipping those that a `PointLog` has stored before."""

    def __init__(self, backend: Backend) -> None:
        self._db, self._keys = backend.db, backend.keys
        self._summaries = backend.summaries
        self._rows = RowLog(backend)

    async def append(self, owner: int | ReadOwner, metrics: Mapping[str, Iterable[Point]]) -> None:
        """Append validated points. A large batch takes several transactions, and may be repeated after an error."""
        await self._db.open_nearby()
        if self._db.layout >= LAYOUT_3:
            for row in pack_rows(_row_chunks(metrics)):
                await self._commit(owner, [(name, [points]) for name, points in row])
            return
        # The pieces of one metric would conflict, so each round has one piece of each.
        for pieces in zip_longest(*(_split(name, points) for name, points in metrics.items())):
            groups = list(_group([each for each in pieces if each is not None]))
            for at in range(0, len(groups), TRANSACTIONS_IN_FLIGHT):
                commits = [self._commit(owner, each) for each in groups[at : at + TRANSACTIONS_IN_FLIGHT]]
                await (commits[0] if len(commits) == 1 else asyncio.gather(*commits))

    async def write(self, txn: TransactionBuilder, identity: int, metrics: Mapping[str, Iterable[Point]]) -> None:
        """Add validated points to a transaction that has read their object, and has `count_operations` to spare."""
        if identity not in txn.created:
            await txn.prefetch(self.summary_keys(identity, metrics))
        if self._db.layout >= LAYOUT_3:
            await self._write_group(txn, identity, [(name, [points]) for name, points in _row_chunks(metrics)])
        else:
            await self._write_group(txn, identity, [(name, _to_chunks(points)) for name, points in metrics.items()])

    async def _write_group(self, txn: TransactionBuilder, identity: int, group: Sequence[_Series]) -> None:
        txn.require_unchanged(self._keys.layout, self._db.layout_revision)
        if self._db.layout < LAYOUT_3:
            for series in group:
                await self._write_series(txn, identity, series)
        elif group:
            await self._rows.write(txn, identity, [(name, points) for name, chunks in group for points in chunks])

    def summary_keys(self, identity: int, names: Iterable[str]) -> list[bytes]:
        """Return the keys that an append to these metrics reads."""
        if self._db.layout >= LAYOUT_3:
            return [self._keys.cursor(identity, MLFLOW_WRITER)] if any(names) else []
        return [self._keys.summary(identity, name, MLFLOW_WRITER) for name in names]

    async def _commit(self, owner: int | ReadOwner, group: Sequence[_Series]) -> None:
        def summaries(identity: int) -> list[bytes]:
            return self.summary_keys(identity, (name for name, _ in group))

        async def build(txn: TransactionBuilder) -> None:
            identity = owner if isinstance(owner, int) else (await owner(txn, summaries)).id
            await txn.prefetch(summaries(identity))
            if isinstance(owner, int):
                await txn.require_object(self._keys, owner)
            await self._write_group(txn, identity, group)

        # No audit record: if an earlier copy of a resent transaction has committed, the next attempt finds its points.
        await self._db.transact(None, build)

    async def _write_series(self, txn: TransactionBuilder, identity: int, series: _Series) -> None:
        """Write the new points of a metric, and add them to its summary."""
        name, chunks = series
        key = self._keys.summary(identity, name, MLFLOW_WRITER)
        item = None if identity in txn.created else await txn.get(key)
        before = None if item is None else decode_summary(item.value)
        if before is not None and item is not None:
            before = msgspec.structs.replace(before, revision=before.revision or item.mod_revision)
            chunks = [
                new for chunk in chunks if (new := await self._without_stored(identity, before, chunk, txn.revision))
            ]
        if not chunks:
            return
        time_max_ms = 0 if before is None else before.time_max_ms
        for chunk in chunks:
            time_ms = max(each.time_ms for each in chunk)
            time_max_ms = max(time_max_ms, time_ms)
            serial = (await self._db.serial()).to_bytes(7)
            txn.put(self._chunks_since(identity, name, chunk[0].step, time_ms) + serial, encode(chunk))
        after, latest = summarize(name, [each for chunk in chunks for each in chunk]), chunks[-1][-1]
        if before is not None:
            after, latest = merge_summaries(before, after), max(latest, before.latest or latest, key=point_order)
        after = msgspec.structs.replace(after, latest=latest, time_max_ms=time_max_ms)
        old, new_entries = (self._summaries.index_entries(identity, MLFLOW_WRITER, each) for each in (before, after))
        txn.put(key, encode(after))
        for entry in new_entries.keys() - old.keys():
            txn.put(entry)
        for entry in old.keys() - new_entries.keys():
            txn.delete(entry)

    async def _without_stored(
        self, identity: int, summary: WriterSummary, chunk: list[Point], revision: int
    ) -> list[Point]:
        doubtful = [each.time_ms for each in chunk if each.step <= summary.step and each.time_ms <= summary.time_max_ms]
        if not doubtful:
            return chunk
        step = chunk[0].step
        first = self._chunks_since(identity, summary.name, step, min(doubtful))
        last = prefix_end(self._keys.metric(identity, summary.name, step // WINDOW_STEPS))
        new = {point_order(each): each for each in chunk}
        async for page in self._db.scan(first, last, revision):
            for item in page:
                for each in decode_points(item.value):
                    new.pop(point_order(each), None)
        return list(new.values())

    def _chunks_since(self, identity: int, name: str, step: int, time_ms: int) -> bytes:
        """Return a chunk's key up to its serial number. The suffix has the same 16 bytes as that of a native chunk."""
        return self._keys.metric(identity, name, step // WINDOW_STEPS) + b"t" + max(0, time_ms).to_bytes(8)


def _to_chunks(points: Iterable[Point]) -> list[list[Point]]:
    """Sort a metric's points, drop repeats, and cut them into chunks."""
    distinct = {point_order(each): each for each in points}
    chunks: list[list[Point]] = []
    for _, grouped in groupby(map(distinct.__getitem__, sorted(distinct)), key=lambda each: each.step // WINDOW_STEPS):
        window = list(grouped)
        chunks += [window[at : at + CHUNK_POINTS] for at in range(0, len(window), CHUNK_POINTS)]
    return chunks


def _row_chunks(metrics: Mapping[str, Iterable[Point]]) -> Iterator[Chunk]:
    """Like `_to_chunks` for each metric, without regard to windows."""
    for name, points in metrics.items():
        distinct = [point for chunk in _to_chunks(points) for point in chunk]
        for at in range(0, len(distinct), CHUNK_POINTS):
            yield name, distinct[at : at + CHUNK_POINTS]


def _split(name: str, points: Iterable[Point]) -> list[_Series]:
    """Cut a metric's chunks into pieces that fit a transaction."""
    chunks, size = _to_chunks(points), CHUNKS_MAX // 2
    return [(name, chunks[at : at + size]) for at in range(0, len(chunks), size)]


def _group(pieces: Iterable[_Series]) -> Iterator[list[_Series]]:
    """Pack pieces of different metrics into transactions."""
    group: list[_Series] = []
    chunks = 0
    for piece in pieces:
        chunks += len(piece[1])
        if (
            chunks > CHUNKS_MAX // 2
            or OWNER_OPERATIONS + chunks + METRIC_OPERATIONS * (len(group) + 1) > TRANSACTION_OPERATIONS_MAX
        ):
            yield group
            group, chunks = [], len(piece[1])
        group.append(piece)
    yield group
