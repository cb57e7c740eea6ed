"""The metric points of layouts 1 and 2: how they are written, read, summarized, truncated and converted.

A *chunk* has up to `CHUNK_POINTS` points of one metric, within one window of `WINDOW_STEPS` steps. Its key has the
window and a unique serial number. Each writer keeps a summary of its own points of each metric, and rewrites it and its
index entries with every chunk. Stores of layout 1 lack the summaries of their older chunks until these are backfilled.

In a store that has been raised to layout 3, a metric's chunks are converted to a sequence of columns of their own,
which readers order before the remaining chunks and before all that was logged since. Their summaries stay.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

import msgspec
from cachetools import LRUCache

from replica.client import Compare, Delete, KeyValue, Put
from replica.kv.operations import Transaction, prefix_end
from synod.metadata.metrics import columns, envelopes
from synod.metadata.metrics.guard import OPERATIONS_MAX, Fence, OwnerGuard
from synod.metadata.metrics.rewrite import Rewrite, run_rewrite
from synod.metadata.metrics.rows import Series
from synod.metadata.metrics.summaries import (
    WriterSummary,
    add_points,
    dated_summary,
    decode_summary,
    point_order,
    replacement_writes,
)
from synod.metadata.model import Point
from synod.metadata.model.errors import StaleRevision
from synod.metadata.storage import point_keys
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import Database
from synod.metadata.storage.id_scan import distinct_ids
from synod.metadata.storage.keys import LAYOUT_3, MLFLOW_WRITER, leading_id
from synod.metadata.storage.transaction import TransactionBuilder, Write

WINDOW_STEPS: Final = 4096
CHUNK_POINTS: Final = 1000

CHUNKS_MAX: Final = 100
"""Chunks in one transaction."""

METRIC_OPERATIONS: Final = 8
"""Operations for a metric besides its chunks: its summary's condition and write, and three index entries replaced."""

MLFLOW_METRIC_OPERATIONS: Final = METRIC_OPERATIONS + 2
"""MLflow's latest point has a fourth entry."""

UPLOAD_OPERATIONS: Final = OPERATIONS_MAX - 7
"""Leaves space for a cursor's condition, write, read and notes, and for the condition on the fence key."""

CACHED_WRITERS_MAX: Final = 1000

BACKFILL_WRITER: Final = (1 << 64) - 1
BACKFILL_SUMMARIES: Final = 30

BATCH_CHUNKS: Final = 200
BATCH_BYTES: Final = 256 << 10
"""What one transaction converts."""

PAGE_CHUNKS: Final = 256
NAMES_PAGE_KEYS: Final = 64

decode_chunk: Final = msgspec.msgpack.Decoder(list[Point]).decode


class ChunkUpload(NamedTuple):
    """A transaction that appends chunks, which are its first writes, and the index entries to delete after it."""

    conditions: list[Compare]
    writes: list[Write]
    stale: list[Write]
    known: dict[bytes, KeyValue | None]
    """The writer's summaries before it, and the fence key, which changes before they are truncated."""


def by_window(points: Iterable[Point]) -> list[list[Point]]:
    """Group points by window, in ascending order."""
    windows: dict[int, list[Point]] = {}
    for point in points:
        windows.setdefault(point.step // WINDOW_STEPS, []).append(point)
    return [windows[window] for window in sorted(windows)]


def _cut(series: Iterable[Series]) -> Iterator[Series]:
    for name, points in series:
        is_in_one = points and points[0].step // WINDOW_STEPS == points[-1].step // WINDOW_STEPS
        for window in [points] if is_in_one else by_window(points):
            for at in range(0, len(window), CHUNK_POINTS):
                yield name, window[at : at + CHUNK_POINTS]


def pack_chunks(series: Iterable[Series], metric_operations: int) -> Iterator[list[Series]]:
    """Split series into batches of chunks that fit a transaction, with so many more operations for each metric."""
    batch: list[Series] = []
    operations = 0
    for name, points in _cut(series):
        if len(batch) == CHUNKS_MAX or operations + 1 + metric_operations > UPLOAD_OPERATIONS:
            yield batch
            batch, operations = [], 0
        operations += 1 if batch and batch[-1][0] == name else 1 + metric_operations
        batch.append((name, points))
    if batch:
        yield batch


def first_changed_step(before: frozenset[bytes], after: frozenset[bytes]) -> int:
    """Return a step before which a metric is the same, given two different results of `ChunkStore.list_keys`."""
    return point_keys.window_number(min(before ^ after)) * WINDOW_STEPS


class ChunkStore:
    """Everything that a client does with chunks."""

    def __init__(self, db: Database) -> None:
        self._db, self._keys = db, db.keys
        self._known = LRUCache[tuple[int, int], dict[bytes, KeyValue | None]](CACHED_WRITERS_MAX)
        """By owner and writer, `ChunkUpload.known` after the last upload. After a failed one it is read again."""
        self._summarized_since = 0
        """The revision since which every point is summarized; 0 while unknown."""

    @property
    def in_use(self) -> bool:
        """True if new points are written as chunks, as far as this client knows."""
        return self._db.layout < LAYOUT_3

    # Appending

    async def prepare(self, guard: OwnerGuard, writer: int, series: Sequence[Series]) -> ChunkUpload:
        """Return the transaction that appends a batch of `pack_chunks`.

        If it has no space for the index entries, the new ones are written now. Even after a crash the index then only
        has extra entries, which are harmless.
        """
        keys = {name: self._keys.summary(guard.owner, name, writer) for name, _ in series}
        fence, known = self._keys.fence(guard.owner), self._known.pop((guard.owner, writer), {})
        if unknown := [key for key in (fence, *keys.values()) if key not in known]:
            known.update(zip(unknown, await self._db.fetch_nearby(unknown), strict=True))
        fits = len(series) + METRIC_OPERATIONS * len(keys) <= UPLOAD_OPERATIONS
        compared = [fence, *keys.values()] if fits else [fence]
        conditions = [Compare(key, "mod", "=", item.mod_revision if (item := known[key]) else 0) for key in compared]
        writes = await self._writes(guard.owner, writer, series, {name: known[key] for name, key in keys.items()})
        if len(writes) <= UPLOAD_OPERATIONS:
            return ChunkUpload(conditions, writes, [], known)
        entries = [write for write in writes if write.key.startswith(self._keys.values)]
        await guard.write_all([write for write in entries if isinstance(write, Put)])  # or else the upload fails too
        writes = [write for write in writes if not write.key.startswith(self._keys.values)]
        return ChunkUpload(conditions, writes, [write for write in entries if isinstance(write, Delete)], known)

    async def finish(self, guard: OwnerGuard, writer: int, upload: ChunkUpload, revision: int) -> None:
        """Complete an upload that has committed at a revision."""
        for write in upload.writes:
            if write.key in upload.known and isinstance(write, Put):
                upload.known[write.key] = KeyValue(write.key, write.value, revision, revision, 1)
        self._known[guard.owner, writer] = upload.known
        await guard.write_all(upload.stale)

    def forget(self, owner: int) -> None:
        """Drop the cached summaries of an object's metrics."""
        for pair in [pair for pair in self._known if pair[0] == owner]:
            del self._known[pair]

    async def _writes(
        self, owner: int, writer: int, series: Iterable[Series], summaries: Mapping[str, KeyValue | None]
    ) -> list[Write]:
        """Return the writes of chunks, and those that extend the writer's summaries by them."""
        keys, from_mlflow = self._keys, writer == MLFLOW_WRITER
        writes: list[Write] = []
        added: dict[str, list[Point]] = {}
        for name, points in _cut(series):
            window = keys.metric(owner, name, points[0].step // WINDOW_STEPS)
            time_ms = max(point.time_ms for point in points) if from_mlflow else None
            writes.append(Put(point_keys.chunk_key(window, await self._db.serial(), time_ms), encode(points)))
            added.setdefault(name, []).extend(points)
        for name, points in added.items():
            stored = summaries[name]
            after = add_points(
                None if stored is None else dated_summary(stored), name, points, 0, from_mlflow=from_mlflow
            )
            writes += replacement_writes(keys, owner, stored, after, writer=writer)
        return writes

    # Appending distinct points. Each metric's summary serves as the cursor that all servers of MLflow's API share.

    def count_operations(self, metrics: Mapping[str, Sequence[Point]]) -> int:
        """Return an upper bound of the operations that `write_distinct` adds to a transaction."""
        return sum(
            MLFLOW_METRIC_OPERATIONS + len(by_window(points)) + len(points) // CHUNK_POINTS
            for points in metrics.values()
        )

    def cursor_keys(self, owner: int, names: Iterable[str]) -> list[bytes]:
        """Return the keys that `write_distinct` reads first."""
        return [self._keys.summary(owner, name, MLFLOW_WRITER) for name in names]

    async def write_distinct(self, txn: TransactionBuilder, owner: int, series: Sequence[Series]) -> None:
        """Add those points to a transaction that MLflow's API has not stored. Their summaries cover the lookups."""
        summaries: dict[str, KeyValue | None] = {}
        new: list[Series] = []
        for name, points in _cut(series):
            key = self._keys.summary(owner, name, MLFLOW_WRITER)
            item = summaries[name] = None if owner in txn.created else await txn.get(key)
            new.append((name, await self._unstored(owner, item, points, txn.revision) if item else points))
        txn.extend(await self._writes(owner, MLFLOW_WRITER, new, summaries))

    async def _unstored(self, owner: int, item: KeyValue, chunk: list[Point], revision: int) -> list[Point]:
        """Look up the points within the summary's bounds, in the chunks that are at least as recent."""
        summary = decode_summary(item.value)
        doubtful = [each.time_ms for each in chunk if each.step <= summary.step and each.time_ms <= summary.time_max_ms]
        if not doubtful:
            return chunk
        window = self._keys.metric(owner, summary.name, chunk[0].step // WINDOW_STEPS)
        pages = self._db.scan(point_keys.chunk_key(window, 0, min(doubtful)), prefix_end(window), revision)
        stored = {point_order(point) async for page in pages for each in page for point in decode_chunk(each.value)}
        return [point for point in chunk if point_order(point) not in stored]

    # Reading

    async def read(self, owner: int, name: str, revision: int, first: int, last: int) -> AsyncIterator[list[Point]]:
        """Yield the points of each window that has steps from ``first`` to before ``last``, by step and commit."""
        low = self._keys.metric(owner, name, first // WINDOW_STEPS)
        high = self._keys.metric(owner, name, (last - 1) // WINDOW_STEPS + 1)
        async for chunks in self._windows(low, high, revision):
            yield sorted([point for chunk in chunks for point in decode_chunk(chunk.value)], key=columns.by_step)

    async def list_keys(self, owner: int, name: str, revision: int) -> frozenset[bytes]:
        """Return the keys of a metric's chunks."""
        pages = self._db.scan_prefix(self._keys.metric(owner, name), revision, keys_only=True)
        return frozenset([item.key async for page in pages for item in page])

    async def names(self, owner: int, revision: int) -> set[str]:
        """Return the names in the keys of chunks, since layout 1 has no summaries. It has no hashed names either."""
        first = self._keys.metrics_of(owner)
        last, names = prefix_end(first), set[str]()
        # A page may hold many short metrics; the rest of a long one is skipped.
        while page := await anext(self._db.scan(first, last, revision, keys_only=True, page=NAMES_PAGE_KEYS), None):
            names.update(filter(None, (point_keys.chunk_name(self._keys, item.key) for item in page)))
            first = point_keys.after_metric(self._keys, page[-1].key)
        return names

    async def _windows(self, first: bytes, last: bytes, revision: int) -> AsyncIterator[list[KeyValue]]:
        """Yield the chunks of each window in a key range, in commit order."""
        window: list[KeyValue] = []
        async for page in self._db.scan(first, last, revision, page=PAGE_CHUNKS):
            for chunk in page:
                if window and point_keys.window_prefix(chunk.key) != point_keys.window_prefix(window[0].key):
                    yield sorted(window, key=attrgetter("create_revision"))
                    window = []
                window.append(chunk)
        if window:
            yield sorted(window, key=attrgetter("create_revision"))

    # Summaries

    async def summarized_revision(self, revision: int, at: int | None) -> int:
        """See `SummaryStore.with_summaries`. The upgrade locks out the releases that append without a summary."""
        if not self._summarized_since:
            key = self._keys.summarised
            item = await self._db.get_key(key, revision) or await self._db.get_key(key)
            if item is None and at is None:
                await self._db.upgrade_layout()
                await self._backfill(await self._db.revision())
                await self._db.execute(Put(key, b""))
                item = await self._db.get_key(key)
            self._summarized_since = 0 if item is None else item.create_revision
        if 0 < self._summarized_since <= revision:
            return revision
        if at is None:
            return await self._db.revision()
        since = f"revision {self._summarized_since}" if self._summarized_since else "the next query without at="
        raise StaleRevision(f"metric summaries are available from {since} on", self._summarized_since)

    async def _backfill(self, revision: int) -> None:
        """Read all points and write their summaries. Concurrent backfills write the same, until one is complete."""
        keys, pending = self._keys, dict[tuple[int, str], WriterSummary]()

        async def flush() -> None:
            writes = [
                write
                for (owner, _), summary in pending.items()
                for write in replacement_writes(keys, owner, None, summary, writer=BACKFILL_WRITER)
            ]
            pending.clear()
            if writes:
                await self._db.execute(Transaction((Compare(keys.summarised, "exists", "=", 0),), tuple(writes), ()))

        async for page in self._db.scan(keys.metrics, prefix_end(keys.metrics), revision, page=64):
            for item in page:
                if name := point_keys.chunk_name(keys, item.key):  # hashed names were introduced with summaries
                    metric = leading_id(keys.metrics, item.key), name
                    if metric not in pending and len(pending) >= BACKFILL_SUMMARIES:
                        await flush()
                    pending[metric] = add_points(
                        pending.get(metric), name, decode_chunk(item.value), item.create_revision
                    )
        await flush()

    # Truncation and conversion

    async def remove(self, owner: int, name: str, goes: Callable[[Point], bool], fence: Fence, revision: int) -> None:
        """Remove points of a metric, unless the store has left these layouts."""
        keys, prefix = self._keys, self._keys.metric(owner, name)
        writes: list[Write] = []
        kept: WriterSummary | None = None
        async for page in self._db.scan(prefix, prefix_end(prefix), revision, page=64):
            for item in page:
                points = decode_chunk(item.value)
                if left := [point for point in points if not goes(point)]:
                    kept = add_points(kept, name, left, item.create_revision)
                if len(left) < len(points):
                    writes.append(Put(item.key, encode(left)) if left else Delete(item.key))
        if writes:
            for item in await self._db.read_prefix(keys.summaries_of(owner, name), revision):
                writes += replacement_writes(keys, owner, item, None)
            if kept is not None:
                writes += replacement_writes(keys, owner, None, kept, writer=await self._db.serial())
            while self.in_use and not await OwnerGuard(self._db, owner, fence).write_all(writes):
                pass
        self.forget(owner)

    async def convert(self, cursor: bytes = b"") -> AsyncIterator[bytes]:
        """Convert the chunks of the objects after a cursor, and yield the next cursor after each object."""
        await self._db.revision()
        async for owner, following in distinct_ids(self._db, self._keys.metrics, cursor):
            await self.convert_object(owner)
            yield following

    async def convert_object(self, owner: int) -> None:
        """Convert the chunks of one object while other clients read and write."""
        await self.summarized_revision(self._db.newest_revision, None)
        await run_rewrite(self._db, owner, self._convert_object)

    async def _convert_object(self, rewrite: Rewrite) -> None:
        prefix = self._keys.metrics_of(rewrite.owner)
        batch: list[KeyValue] = []
        sequence, size = b"", 0
        async for window in self._windows(prefix, prefix_end(prefix), rewrite.revision):
            target = point_keys.converted_sequence(self._keys, window[0].key)
            for chunk in window:
                if batch and (target != sequence or len(batch) >= BATCH_CHUNKS or size >= BATCH_BYTES):
                    await self._convert(rewrite, sequence, batch)
                    batch, size = [], 0
                    if target == sequence:  # the next append reads this one
                        await rewrite.flush()
                batch.append(chunk)
                sequence, size = target, size + len(chunk.value)
        if batch:
            await self._convert(rewrite, sequence, batch)

    async def _convert(self, rewrite: Rewrite, sequence: bytes, chunks: Sequence[KeyValue]) -> None:
        points = [point for chunk in chunks for point in decode_chunk(chunk.value)]
        writes, filled = await columns.append_writes(self._db, sequence, points, rewrite.revision)
        await rewrite.add([*writes, *(Delete(chunk.key) for chunk in chunks)])
        if envelopes.is_due(filled):
            await rewrite.flush()
            await rewrite.add(await envelopes.extension_writes(self._db, sequence, rewrite.revision))
