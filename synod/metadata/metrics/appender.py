"""The appender, which writes the metric points of every caller.

Each transaction advances its writer's cursor by compare-and-swap, so a resend has no effect. Callers differ in their
cursor: `append` uses one of this client's, a spool's uploader passes that of its log to `commit`, and `append_distinct`
uses the one that all servers of MLflow's API share (`distinct`).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, pairwise
from typing import Final, TypeAlias

from cachetools import LRUCache

from replica.client import Compare, Put
from replica.client.errors import MaybeCommitted
from replica.kv.operations import Add, Added, Ranged, Simple, Transacted
from synod.metadata.legacy.chunks import METRIC_OPERATIONS, MLFLOW_METRIC_OPERATIONS, ChunkStore, pack_chunks
from synod.metadata.metrics.distinct import DistinctRows
from synod.metadata.metrics.guard import Fence, OwnerGuard
from synod.metadata.metrics.merger import Merger
from synod.metadata.metrics.rows import RowWriter, Series, pack_rows
from synod.metadata.metrics.series import SeriesReader
from synod.metadata.metrics.summaries import SummaryStore, point_order
from synod.metadata.metrics.sweeper import Sweeper
from synod.metadata.model import Object, Point
from synod.metadata.storage.database import Database
from synod.metadata.storage.transaction import TransactionBuilder

ROWS_MAX: Final = 3
"""Rows in one transaction of `Appender.append`."""

CURSORS_MAX: Final = 10_000
"""Objects for which a client keeps its cursors. For another it starts a new writer."""

TRANSACTIONS_IN_FLIGHT: Final = 8

RelatedKeys: TypeAlias = Callable[[int], Iterable[bytes]]
"""Returns the keys that a transaction will read, given the id of their object."""

ReadOwner: TypeAlias = Callable[[TransactionBuilder, RelatedKeys], Awaitable[Object]]
"""Reads the object to append to, for update. Raises if it may not be written to."""


@dataclass(slots=True)
class WriterCursor:
    """A writer's number, and the revision at which its cursor was last written; 0 if it never was."""

    writer: int
    revision: int = 0
    position: bytes | None = None
    """What the next commit stores in a cursor that others may advance too. None if only this client uses it."""
    notes: Sequence[Simple] = ()
    """Up to three writes that commit together with that position."""


class Appender:
    """Appends validated points to the metrics of any object."""

    def __init__(
        self,
        db: Database,
        chunks: ChunkStore,
        summaries: SummaryStore,
        series: SeriesReader,
        *,
        merger: Merger,
        sweeper: Sweeper,
    ) -> None:
        self._db, self._keys = db, db.keys
        self._chunks, self._merger, self._sweeper, self._rows = chunks, merger, sweeper, RowWriter(db)
        self._distinct_rows = DistinctRows(db, self._rows, summaries, series, merger)
        self._unused = LRUCache[int, list[WriterCursor]](CURSORS_MAX)
        """By owner, this client's cursors that no call is using."""

    def split(self, series: Iterable[Series], *, large: bool = False) -> Iterator[list[Series]]:
        """Split series into batches for `commit`. A ``large`` one has at least 100 series of 1,000 points."""
        if self._chunks.in_use:
            return pack_chunks(series, 0 if large else METRIC_OPERATIONS)
        return pack_rows(series, ROWS_MAX if large else 1)

    async def append(self, owner: int, series: Iterable[Series], fence: Fence | None = None) -> None:
        """Append points in as few transactions as possible. Raises `NotFound`, and `RunLost` if ``fence`` is stale."""
        await self._db.open_nearby()
        batches = deque(self.split(series, large=True))
        while batches:
            unused = self._unused.get(owner)
            cursor = unused.pop() if unused else WriterCursor(await self._db.serial())
            response = await self.commit(owner, batches[0], cursor, fence)
            self._unused.setdefault(owner, []).append(cursor)
            if response is None:
                batches = deque(self.split(chain.from_iterable(batches), large=True))
            else:
                batches.popleft()
                await self._merger.throttle(owner)
                if response.succeeded and isinstance(tails := response.results[0], Ranged):
                    await self._sweeper.assist(tails.count)
        await self._move_on_to(owner)

    async def _move_on_to(self, owner: int) -> None:
        if not self._chunks.in_use:
            await self._merger.move_on_to(owner)

    async def commit(
        self,
        owner: int,
        batch: Sequence[Series],
        cursor: WriterCursor,
        fence: Fence | None,
        on_send: Callable[[], None] = lambda: None,
    ) -> Transacted | None:
        """Append a batch and advance a cursor. Returns None after a conflict. Call `Merger.throttle` next.

        Raises:
            NotFound: there is no such object.
            RunLost: ``fence`` is given and stale.
        """
        db, guard, is_private = self._db, OwnerGuard(self._db, owner, fence), cursor.position is None
        key, revision = self._keys.cursor(owner, cursor.writer), cursor.revision
        writes: list[Simple] = [Put(key, cursor.position or b""), *cursor.notes]
        add: Add | None = None
        upload = await self._chunks.prepare(guard, cursor.writer, batch) if self._chunks.in_use else None
        if upload is not None and is_private:  # the first chunk, whose key is unique, takes the place of the cursor
            key, revision, writes = upload.writes[0].key, 0, [*upload.writes]
        elif upload is not None:
            writes[:0] = upload.writes
        elif batch:
            add, puts = await self._rows.writes(owner, cursor.writer, revision, batch)
            writes[:0] = [*(self._sweeper.count_tails() if is_private and not revision else ()), add, *puts]
        on_send()
        conditions, unanswered = (
            [Compare(key, "mod", "=", revision), *(upload.conditions if upload else ())],
            db.unanswered,
        )
        response, items = await guard.execute(writes, conditions, key, resend=is_private)
        stored = response.revision if response.succeeded else items[-1].mod_revision if items[-1] else 0
        if upload is None or not is_private:
            cursor.revision = stored  # it is older after a restore
        if response.succeeded or (is_private and stored > revision):  # a copy whose response was lost has committed
            if upload is not None:
                await self._chunks.finish(guard, cursor.writer, upload, stored)
            elif add is not None and response.succeeded:
                weight = next(result.value for result in response.results if isinstance(result, Added))
                self._merger.note_upload(owner, len(dict(batch)), add.delta, weight)
            return response
        guard.check(items)
        if upload is not None and is_private and not self._chunks.in_use and db.unanswered != unanswered:
            raise MaybeCommitted("a response was lost while the store was upgraded; the points may be stored")
        return None

    @property
    def _distinct(self) -> ChunkStore | DistinctRows:
        return self._chunks if self._chunks.in_use else self._distinct_rows

    @property
    def has_one_cursor(self) -> bool:
        """True if concurrent appends of distinct points to one object conflict, even for different metrics."""
        return not self._chunks.in_use

    def cursor_keys(self, owner: int, names: Iterable[str]) -> list[bytes]:
        """Return the keys that `write_distinct` reads first."""
        return self._distinct.cursor_keys(owner, names)

    def count_operations(self, metrics: Mapping[str, Sequence[Point]]) -> int:
        """Return an upper bound of the operations that `write_distinct` adds to a transaction."""
        return self._distinct.count_operations(metrics)

    async def write_distinct(self, txn: TransactionBuilder, owner: int, metrics: Mapping[str, Iterable[Point]]) -> None:
        """Add the points that are not stored yet to a transaction that has read their object; once for each object."""
        await self._write_distinct(txn, owner, _sort_distinct(metrics))

    async def _write_distinct(self, txn: TransactionBuilder, owner: int, series: Sequence[Series]) -> None:
        if owner not in txn.created:
            await txn.prefetch(self.cursor_keys(owner, (name for name, _ in series)))
        txn.require_unchanged(self._keys.layout, self._db.layout_revision)
        if series:
            await self._distinct.write_distinct(txn, owner, series)

    async def append_distinct(self, owner: int | ReadOwner, metrics: Mapping[str, Iterable[Point]]) -> None:
        """Like `write_distinct`, in any number of transactions. It may be repeated after an error."""

        async def commit(batch: Sequence[Series]) -> None:
            def cursors(identity: int) -> list[bytes]:
                return self.cursor_keys(identity, (name for name, _ in batch))

            async def build(txn: TransactionBuilder) -> None:
                identity = owner if isinstance(owner, int) else (await owner(txn, cursors)).id
                await self._write_distinct(txn, identity, batch)
                if isinstance(owner, int):
                    await txn.require_object(self._keys, owner)

            # No audit record: if an earlier copy of a resend has committed, the next attempt finds its points.
            await self._db.transact(None, build)

        await self._db.open_nearby()
        series = _sort_distinct(metrics)
        batches = list(pack_rows(series) if self.has_one_cursor else pack_chunks(series, MLFLOW_METRIC_OPERATIONS))
        conflict = self.has_one_cursor or any(left[-1][0] == right[0][0] for left, right in pairwise(batches))
        width = 1 if conflict else TRANSACTIONS_IN_FLIGHT
        for at in range(0, len(batches), width):
            await asyncio.gather(*map(commit, batches[at : at + width]))
        if isinstance(owner, int):
            await self._move_on_to(owner)


def _sort_distinct(metrics: Mapping[str, Iterable[Point]]) -> list[Series]:
    """Sort the points of each metric by `point_order`, and drop repeats."""
    series: list[Series] = []
    for name, given in metrics.items():
        if len(points := list(given)) > 1:
            distinct = {point_order(point): point for point in points}
            points = [distinct[order] for order in sorted(distinct)]
        if points:
            series.append((name, points))
    return series
