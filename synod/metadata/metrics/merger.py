"""The merger, which moves an object's rows into columns, and updates its summaries and their index entries.

One transaction appends a metric's points and raises its *watermark*, the revision of the last merged row. Readers
ignore the metric in rows up to that revision, so a merge of many metrics may stop between any two transactions. The
rows are deleted last, oldest first. Any client may merge at any time, but a writer maintains only the objects that it
writes to: it stores their tail summaries, and merges a tail when that is worth its cost. `sweeper` merges the rest.

Merges, truncation and conversion require that the object's columns and summaries are unchanged, so they conflict with
each other, but not with uploads. A writer merges in the background, and waits only once its tail is twice the due size.
Upkeep is thus constant for each point: it is read back once for a tail summary, and once for the merge.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final

from cachetools import LRUCache

from replica.client import Compare, Delete, KeyValue, Range
from replica.client.errors import Conflict, SynodError
from replica.client.ranges import successor
from replica.client.transport.background import spawn_background
from replica.kv.operations import Add, DeleteRange, Simple, prefix_end
from synod.metadata.metrics import columns, envelopes
from synod.metadata.metrics.rewrite import WRITES_MAX, Rewrite, run_rewrite
from synod.metadata.metrics.rows import TAIL_WEIGHT, Row, Tail
from synod.metadata.metrics.summaries import (
    SummaryStore,
    collect_rows,
    decode_summary,
    replacement_writes,
    watermark_of,
)
from synod.metadata.metrics.tail_summaries import summary_weight
from synod.metadata.storage.batching import batched, map_concurrently
from synod.metadata.storage.database import Database
from synod.metadata.storage.keys import MERGED, MERGED_WRITER, trailing_id

METRICS_AT_ONCE: Final = 32
OBJECTS_AT_ONCE: Final = 16

PROBED_METRICS_MIN: Final = 64
"""With so many metrics, a merge first checks whether the object has any summary, which spares a read of each."""

MERGE_POINTS_MAX: Final = 100_000
"""Points of one metric in one transaction, unless a single upload has more."""

WIDE_METRICS: Final = 1024
"""A merge writes five keys for each metric. So a wider tail grows in proportion, to 64 points of each metric."""

TAIL_GROWTH_MAX: Final = 16
"""However wide it is, a tail is merged at this multiple of `TAIL_WEIGHT`, about a million points."""

IDLE_TAILS_MAX: Final = 64
"""Every search of metrics reads all tails, so a client leaves no more behind, and a store with more is swept."""

WRITTEN_OBJECTS_MAX: Final = 10_000

_logger: Final = logging.getLogger("synod.tracking")


@dataclass(slots=True)
class UpkeepCounts:
    """What merging has done. Several clients may share one."""

    uploads: int = 0
    summaries: int = 0
    """Tail summaries stored."""
    merges: int = 0
    merged_metrics: int = 0
    merged_points: int = 0
    swept: int = 0
    """Those of the merges that a sweep has made."""


def merge_weight(width: int) -> int:
    """Return the weight at which a tail of so many metrics is merged."""
    return min(max(TAIL_WEIGHT, TAIL_WEIGHT * width // WIDE_METRICS), TAIL_WEIGHT * TAIL_GROWTH_MAX)


class Merger:
    """Merges tails, on request or in the background."""

    def __init__(self, db: Database, summaries: SummaryStore) -> None:
        self._db, self._keys = db, db.keys
        self._tails, self._tail_summaries = summaries.tails, summaries.tail_summaries
        self.counts = UpkeepCounts()
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._overdue: set[int] = set()
        """The objects whose writers must wait for their task."""
        self._written = LRUCache[int, bool](WRITTEN_OBJECTS_MAX)
        self._recent: deque[int] = deque()
        self._listeners: list[Callable[[], None]] = []

    async def merge(self, owner: int) -> None:
        """Merge at least those rows of an object that this client has written or seen."""
        await run_rewrite(self._db, owner, self._merge)
        self._tails.forget(owner)
        self._tail_summaries.forget(owner)

    async def merge_all(self) -> int:
        """Merge every tail, and return their number."""
        owners = await self._tails.owners(await self._db.revision())
        await map_concurrently(self.merge, owners, OBJECTS_AT_ONCE)
        return len(owners)

    async def merge_idle(self, revision: int) -> None:
        """Merge the tails of all objects that hold no lease."""
        counters = await self._db.read_prefix(self._keys.tails, revision)
        await map_concurrently(self.merge, await self.unleased(counters, revision), OBJECTS_AT_ONCE)

    async def unleased(self, counters: Iterable[KeyValue], revision: int) -> list[int]:
        """Return the objects of those tail counters that hold no lease, least recently written first."""
        owners = [trailing_id(item.key) for item in sorted(counters, key=attrgetter("mod_revision"))]
        liveness = await self._db.fetch_all([self._keys.run_markers(owner)[1] for owner in owners], revision)
        return [owner for owner, item in zip(owners, liveness, strict=True) if item is None or not item.lease]

    def note_upload(self, owner: int, width: int, added: int, weight: int) -> None:
        """Start what is due now that an upload of ``width`` metrics has ``added`` to a tail, which has ``weight``."""
        self.counts.uploads += 1
        width = max(width, self._tail_summaries.width(owner))
        due, interval = merge_weight(width), summary_weight(width)
        if weight >= due or weight // interval > (weight - added) // interval:
            self.spawn(owner, partial(self._maintain, owner))
        if weight >= 2 * due:
            self._overdue.add(owner)

    async def throttle(self, owner: int) -> None:
        """Wait if the merge of an object is far behind its uploads (backpressure)."""
        if owner in self._overdue:
            await self.wait(owner)

    async def move_on_to(self, owner: int) -> None:
        """Note a write outside a run's own process, and merge the object that was new `IDLE_TAILS_MAX` objects ago.

        So a client that goes through many objects leaves few tails. One that keeps writing to many merges each once.
        """
        if self._written.get(owner):
            return
        self._written[owner] = True
        self._recent.append(owner)
        if len(self._recent) > IDLE_TAILS_MAX:
            self.finish(left := self._recent.popleft())
            if len(self._tasks) > OBJECTS_AT_ONCE:
                await self.wait(left)

    def is_busy(self, key: int) -> bool:
        """Return True if background work with this key is under way."""
        return key in self._tasks

    async def wait(self, owner: int | None = None) -> None:
        """Wait for the background work on an object, or for all."""
        if tasks := [task for key, task in self._tasks.items() if owner in {None, key}]:
            await asyncio.wait(tasks)

    @contextmanager
    def reporting_progress(self, listener: Callable[[], None]) -> Iterator[None]:
        """Call ``listener`` after each batch of metrics, so that the caller can tell a long merge from a stall."""
        self._listeners.append(listener)
        try:
            yield
        finally:
            self._listeners.remove(listener)

    def finish(self, owner: int) -> None:
        """Merge all rows of an object in the background, in place of any work on it that is under way."""
        if (task := self._tasks.pop(owner, None)) is not None:
            task.cancel()
        self.spawn(owner, partial(self.merge, owner))

    def spawn(self, key: int, work: Callable[[], Awaitable[None]]) -> None:
        """Start background work, unless some with this key is under way. If it fails, the rows stay as they are."""

        async def run() -> None:
            try:
                await work()
            except SynodError as error:
                _logger.debug("merging metric points is postponed: %s", error)
            finally:
                if self._tasks.get(key) is task:
                    del self._tasks[key]
                    self._overdue.discard(key)

        if key not in self._tasks:
            # In an empty context, its reads cannot join a transaction that the caller is building.
            task = self._tasks[key] = Context().run(spawn_background, asyncio.get_running_loop(), run(), "synod-merge")

    async def _maintain(self, owner: int) -> None:
        """Merge a tail if that is due at its actual width, which other writers add to. Otherwise store its summary."""
        revision = self._db.newest_revision
        if (counter := await self._db.get_key(self._keys.tail(owner), revision)) is None:
            return
        summary = await self._tail_summaries.read(counter, revision)
        if summary.extent.weight >= merge_weight(len(summary.metrics)):
            await self.merge(owner)
        else:
            self._tails.forget(owner)
            self.counts.summaries += await self._tail_summaries.write(owner, summary)

    async def _merge(self, rewrite: Rewrite) -> None:
        tail = await self._tails.read(rewrite.owner, rewrite.revision)
        grown: set[bytes] = set()
        for part in _split(tail):
            await rewrite.flush()
            names = part.names
            is_first = len(names) >= PROBED_METRICS_MIN and not await self._has_summaries(rewrite)
            for batch in batched(names, METRICS_AT_ONCE):
                stored = [None] * len(batch) if is_first else await self._summaries_of(rewrite, batch)
                plans = map(partial(self._metric_writes, rewrite, part, grown), batch, stored)
                # A new metric reads nothing, so it needs no task.
                for writes in await asyncio.gather(*plans) if any(stored) else [await plan for plan in plans]:
                    await rewrite.add(writes)
                self._report_progress()
        if tail.rows:
            await self._delete_rows(rewrite, tail)
            self.counts.merges += 1
            self.counts.merged_metrics += len(tail.names)
            self.counts.merged_points += tail.size
        for sequence in sorted(grown):
            await rewrite.add(await envelopes.extension_writes(self._db, sequence, rewrite.revision))
            self._report_progress()

    async def _summaries_of(self, rewrite: Rewrite, names: Iterable[str]) -> Sequence[KeyValue | None]:
        keys = [self._keys.summary(rewrite.owner, name, MERGED_WRITER) for name in names]
        return await self._db.fetch_all(keys, rewrite.revision)

    async def _has_summaries(self, rewrite: Rewrite) -> bool:
        prefix = self._keys.summaries_of(rewrite.owner)
        (page,) = await self._db.fetch_pages([Range(prefix, prefix_end(prefix), 1, revision=rewrite.revision)])
        return bool(page.items)

    def _report_progress(self) -> None:
        for listener in self._listeners:
            listener()

    async def _metric_writes(
        self, rewrite: Rewrite, tail: Tail, grown: set[bytes], name: str, stored: KeyValue | None
    ) -> list[Simple]:
        """Return the writes that merge one metric. Adds its sequence to ``grown`` if its envelope is due."""
        rows = tail.rows_of(name, watermark_of(stored))
        if not rows:
            return []
        summary, points = collect_rows(None if stored is None else decode_summary(stored.value), name, rows)
        sequence = self._keys.sequence(rewrite.owner, name, MERGED)
        writes, filled = (
            columns.column_writes(sequence, points)
            if stored is None
            else await columns.append_writes(self._db, sequence, points, rewrite.revision)
        )
        if envelopes.is_due(filled):
            grown.add(sequence)
        return [*writes, *replacement_writes(self._keys, rewrite.owner, stored, summary, watermark=rows[-1].revision)]

    async def _delete_rows(self, rewrite: Rewrite, tail: Tail) -> None:
        counter, prefix = self._keys.tail(rewrite.owner), self._keys.rows_of(rewrite.owner)
        outdated = Delete(self._keys.tail_summary(rewrite.owner))
        (current,) = await self._db.fetch_nearby([counter])
        if current is not None and current.mod_revision == tail.revision:
            with suppress(Conflict):
                unchanged = Compare(counter, "mod", "=", tail.revision)
                await rewrite.commit([unchanged], [DeleteRange(prefix, prefix_end(prefix)), Delete(counter), outdated])
                return
        # Newer rows stay. If the oldest row exists, no other merge has deleted any of these.
        size = len(tail.rows) if len({row.writer for row in tail.rows}) < WRITES_MAX - 1 else WRITES_MAX - 2
        for rows in batched(tail.rows, size):
            writes: list[Simple] = [Add(counter, -sum(row.weight for row in rows)), outdated]
            for _, written in groupby(sorted(rows, key=attrgetter("key")), key=attrgetter("writer")):
                keys = [row.key for row in written]
                writes.append(DeleteRange(keys[0], successor(keys[-1])))
            conditions = [Compare(rows[0].key, "exists", "=", 1), Compare(counter, "mod", ">", tail.revision)]
            await rewrite.commit(conditions, writes)


def _split(tail: Tail) -> list[Tail]:
    """Cut a tail between uploads, so that each metric of a part fits a transaction."""
    if tail.size <= MERGE_POINTS_MAX:
        return [tail]
    parts: list[list[Row]] = []
    size = 0
    for _, rows in groupby(tail.rows, key=attrgetter("revision")):
        upload = list(rows)
        longest = sum(1 if row.size == len(row.metrics) else max(map(len, row.metrics.values())) for row in upload)
        if not parts or size + longest > MERGE_POINTS_MAX:
            parts.append([])
            size = 0
        parts[-1] += upload
        size += longest
    return list(map(Tail, parts))
