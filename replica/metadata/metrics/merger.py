"""The merger, which moves an object's rows into columns, and updates its summaries and their index entries.

One transaction appends a metric's points and raises its *watermark*, the revision of the last merged row. Readers
ignore the metric in rows up to that revision, so a merge of many metrics may stop between any two transactions. The
rows are deleted last, oldest first. Any client may merge at any time.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import Context
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final

from replica.client import Compare, Delete, KeyValue, Range
from replica.client.errors import Conflict, SynodError
from replica.client.ranges import successor
from replica.client.transport.background import spawn_background
from replica.kv.operations import Add, Added, DeleteRange, Ranged, Simple, Transacted, prefix_end
from replica.metadata.batching import batched, map_concurrently
from replica.metadata.metrics import columns, envelopes
from replica.metadata.metrics.rewrite import WRITES_MAX, Rewrite, run_rewrite
from replica.metadata.metrics.rows import TAIL_WEIGHT, Row, Tail, TailReader, row_weight
from replica.metadata.metrics.summaries import add_rows, decode_summary, replacement_writes, watermark_of
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import MERGED, MERGED_WRITER, trailing_id

METRICS_AT_ONCE: Final = 32
OBJECTS_AT_ONCE: Final = 16

MERGE_POINTS_MAX: Final = 100_000
"""Points of one metric in one transaction, unless a single upload has more."""

IDLE_TAILS_MAX: Final = 64
"""Tails of objects without a lease. Every search of metrics reads them, so a new writer that finds more merges them."""

_SWEEP: Final = 0
"""In place of an object's id, names the task that merges idle tails."""

_logger: Final = logging.getLogger("synod.tracking")


class Merger:
    """Merges tails, on request or in the background."""

    def __init__(self, db: Database, tails: TailReader) -> None:
        self._db, self._keys = db, db.keys
        self._tails = tails
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._leased_tails = 0
        self._listeners: list[Callable[[], None]] = []
        self.count_tails = Range(db.keys.tails, prefix_end(db.keys.tails), count_only=True)
        """The read that a writer adds to its first upload."""

    async def merge(self, owner: int) -> None:
        """Merge at least those rows of an object that this client has written or seen."""
        await run_rewrite(self._db, owner, self._merge)
        self._tails.forget(owner)

    async def merge_all(self) -> int:
        """Merge every tail, and return their number."""
        owners = await self._tails.owners(await self._db.revision())
        await self._merge_many(owners)
        return len(owners)

    async def merge_idle(self, revision: int, most: int | None = None) -> None:
        """Merge the tails of the objects that hold no lease, least recently written first."""
        counters = sorted(await self._db.read_prefix(self._keys.tails, revision), key=attrgetter("mod_revision"))
        owners = [trailing_id(item.key) for item in counters]
        liveness = await self._db.fetch_all([self._keys.run_markers(owner)[1] for owner in owners], revision)
        idle = [owner for owner, item in zip(owners, liveness, strict=True) if item is None or not item.lease]
        self._leased_tails = len(owners) - len(idle)
        await self._merge_many(idle[:most])

    async def after_upload(self, owner: int, response: Transacted) -> None:
        """Start the merges that a committed upload has made due. Waits only if merging is far behind (backpressure)."""
        for result in response.results:
            if isinstance(result, Ranged):
                await self.limit_tails(result.count)
            elif isinstance(result, Added) and result.value >= TAIL_WEIGHT:
                self.start(owner)
                if result.value >= 2 * TAIL_WEIGHT:
                    await self.wait(owner)

    async def limit_tails(self, count: int) -> None:
        """Start merging idle tails if the store has too many, with the same backpressure."""
        idle = count - self._leased_tails
        if idle > IDLE_TAILS_MAX:
            self._spawn(_SWEEP, lambda: self.merge_idle(self._db.newest_revision, IDLE_TAILS_MAX))
            if idle > 2 * IDLE_TAILS_MAX:
                await self.wait(_SWEEP)

    def start(self, owner: int) -> None:
        """Merge in the background, unless that is under way. After a failure the rows remain for the next merge."""
        self._spawn(owner, partial(self.merge, owner))

    async def wait(self, owner: int | None = None) -> None:
        """Wait for the background merge of an object, or for all."""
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
        """Like `start`, for a run that ends: a merge that is under way is replaced by one of all rows."""
        if (task := self._tasks.pop(owner, None)) is not None:
            task.cancel()
        self.start(owner)

    def _spawn(self, key: int, work: Callable[[], Awaitable[None]]) -> None:
        async def run() -> None:
            try:
                await work()
            except SynodError as error:
                _logger.debug("merging metric points is postponed: %s", error)
            finally:
                if self._tasks.get(key) is task:
                    del self._tasks[key]

        if key not in self._tasks:
            # In an empty context, its reads cannot join a transaction that the caller is building.
            task = self._tasks[key] = Context().run(spawn_background, asyncio.get_running_loop(), run(), "synod-merge")

    async def _merge_many(self, owners: Sequence[int]) -> None:
        await map_concurrently(self.merge, owners, OBJECTS_AT_ONCE)

    async def _merge(self, rewrite: Rewrite) -> None:
        tail = await self._tails.read(rewrite.owner, rewrite.revision)
        grown: set[bytes] = set()
        for part in _split(tail):
            await rewrite.flush()
            names = part.names
            for batch in batched(names, METRICS_AT_ONCE):
                keys = [self._keys.summary(rewrite.owner, name, MERGED_WRITER) for name in batch]
                stored = await self._db.fetch_all(keys, rewrite.revision)
                plan = partial(self._metric_writes, rewrite, part, grown)
                for writes in await asyncio.gather(*map(plan, batch, stored)):
                    await rewrite.add(writes)
                self._report_progress()
        if tail.rows:
            await self._delete_rows(rewrite, tail)
        for sequence in sorted(grown):
            await rewrite.add(await envelopes.extension_writes(self._db, sequence, rewrite.revision))
            self._report_progress()

    def _report_progress(self) -> None:
        for listener in self._listeners:
            listener()

    async def _metric_writes(
        self, rewrite: Rewrite, tail: Tail, grown: set[bytes], name: str, stored: KeyValue | None
    ) -> list[Simple]:
        """Return the writes that merge one metric. Adds its sequence to ``grown`` if its envelope is due."""
        watermark = watermark_of(stored)
        rows = tail.rows_of(name, watermark)
        if not rows:
            return []
        sequence = self._keys.sequence(rewrite.owner, name, MERGED)
        writes, filled = await columns.append_writes(
            self._db, sequence, tail.points(name, watermark), rewrite.revision, empty=stored is None
        )
        if envelopes.is_due(filled):
            grown.add(sequence)
        summary = add_rows(None if stored is None else decode_summary(stored.value), name, rows)
        return [*writes, *replacement_writes(self._keys, rewrite.owner, stored, summary, watermark=rows[-1].revision)]

    async def _delete_rows(self, rewrite: Rewrite, tail: Tail) -> None:
        counter, prefix = self._keys.tail(rewrite.owner), self._keys.rows_of(rewrite.owner)
        (current,) = await self._db.fetch_nearby([counter])
        if current is not None and current.mod_revision == tail.revision:
            with suppress(Conflict):
                unchanged = Compare(counter, "mod", "=", tail.revision)
                await rewrite.commit([unchanged], [DeleteRange(prefix, prefix_end(prefix)), Delete(counter)])
                return
        # Newer rows stay. If the oldest row exists, no other merge has deleted any of these.
        size = len(tail.rows) if len({row.writer for row in tail.rows}) < WRITES_MAX else WRITES_MAX - 1
        for rows in batched(tail.rows, size):
            writes: list[Simple] = [Add(counter, -sum(row_weight(row.metrics) for row in rows))]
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
        longest = sum(max(map(len, row.metrics.values())) for row in upload)
        if not parts or size + longest > MERGE_POINTS_MAX:
            parts.append([])
            size = 0
        parts[-1] += upload
        size += longest
    return list(map(Tail, parts))
