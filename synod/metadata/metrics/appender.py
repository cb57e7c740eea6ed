"""The appender, which writes the metric points of every caller.

Each transaction advances its writer's cursor by compare-and-swap, so a resend has no effect. Callers differ in their
cursor: `append` uses one of this client's, a spool's uploader passes that of its log to `commit`, and `append_distinct`
uses the one that all servers of MLflow's API share (`distinct`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from cachetools import LRUCache

from replica.client import Compare, Put
from replica.kv.operations import Add, Added, Ranged, Simple, Transacted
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
        summaries: SummaryStore,
        series: SeriesReader,
        *,
        merger: Merger,
        sweeper: Sweeper,
    ) -> None:
        self._db, self._keys = db, db.keys
        self._merger, self._sweeper, self._rows = merger, sweeper, RowWriter(db)
        self._distinct = DistinctRows(db, self._rows, summaries, series, merger)
        self._unused = LRUCache[int, list[WriterCursor]](CURSORS_MAX)
        """By owner, this client's cursors that no call is using."""

    def split(self, series: Iterable[Series], *, large: bool = False) -> Iterator[list[Series]]:
        """Split series into batches for `commit`. A ``large`` one has at least 100 series of 1,000 points."""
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
            if response is not None:
                batches.popleft()
                await self._merger.throttle(owner)
                if response.succeeded and isinstance(tails := response.results[0], Ranged):
                    await self._sweeper.assist(tails.count)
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
        guard, is_private = OwnerGuard(self._db, owner, fence), cursor.position is None
        key, revision = self._keys.cursor(owner, cursor.writer), cursor.revision
        writes: list[Simple] = [Put(key, cursor.position or b""), *cursor.notes]
        add: Add | None = None
        if batch:
            add, puts = await self._rows.writes(owner, cursor.writer, revision, batch)
            writes[:0] = [*(self._sweeper.count_tails() if is_private and not revision else ()), add, *puts]
        on_send()
        response, items = await guard.execute(writes, [Compare(key, "mod", "=", revision)], key, resend=is_private)
        # After a restore, the stored revision is older.
        stored = cursor.revision = (
            response.revision if response.succeeded else items[-1].mod_revision if items[-1] else 0
        )
        if response.succeeded or (is_private and stored > revision):  # a copy whose response was lost has committed
            if add is not None and response.succeeded:
                weight = next(result.value for result in response.results if isinstance(result, Added))
                self._merger.note_upload(owner, len(dict(batch)), add.delta, weight)
            return response
        guard.check(items)
        return None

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
        for batch in pack_rows(_sort_distinct(metrics)):
            await commit(batch)
        if isinstance(owner, int):
            await self._merger.move_on_to(owner)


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
