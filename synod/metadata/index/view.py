"""`View`: some partitions of the index at one revision, for one search."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Sequence
from functools import partial
from itertools import compress
from typing import Any, Final, TypeVar

from synod.metadata.index.cells import CellTable, id_of, listed, select_entries
from synod.metadata.index.changes import ChangeSet
from synod.metadata.index.definitions import Aspect, Entry, Key, Projection
from synod.metadata.index.locks import ViewLock
from synod.metadata.index.ranks import CLASSES, UNORDERED, Rank, class_of, rank_of
from synod.metadata.index.scans import Bound, RankScan, select_bounds
from synod.metadata.index.sql import SqlFile, scalar, to_json
from synod.metadata.index.throttle import THROTTLE
from synod.metadata.storage.batching import batched

T = TypeVar("T")

LOADED_KEYS: Final = 250
"""Values that are read from the store at once."""

LOCKED_LOADS_MAX: Final = 100
"""A view unlocks its partitions before it reads more values from the store."""

READ_CELLS: Final = 250
SCANNED_ENTRIES_MAX: Final = 4000


class View:
    """Reads the index, and loads from the store what it lacks. Valid only while `DerivedIndex.read` runs.

    `values` and `filter` need no lock. The other methods lock the partitions again, and may raise `ViewOutdated`.

    Args:
        preloaded: the projections for which earlier views of this search have unlocked. This one does not, so that
            the search ends however many others there are.
    """

    def __init__(
        self,
        file: SqlFile,
        partitions: Collection[int],
        revision: int,
        backlog: list[ChangeSet],
        *,
        lock: ViewLock,
        preloaded: Collection[str] = (),
    ) -> None:
        self.revision = revision
        self.members = f"entries.member AND entries.partition IN {listed(partitions)}"
        """The condition in SQL that selects the view's rows of the table ``entries``."""
        self.complete: dict[str, Projection] = {}
        """The projections that `load` has made current."""
        self.loads = 0
        """The number of values that were read from the store."""
        self._file, self._partitions, self._backlog = file, partitions, backlog
        self._lock, self._preloaded = lock, preloaded
        self.unlocked_for: set[str] = set()

    def unlock(self) -> None:
        """Let other searches use the partitions. Call it once the page is chosen, before reading its `values`."""
        self._lock.release()

    async def run(self, job: Callable[[sqlite3.Connection], T]) -> T:
        """Run a transaction on the index's thread. Cancellation interrupts it."""
        await self._lock.reacquire()
        return await self._file.run(job)

    async def entries(self, keys: Iterable[Key] | None = None) -> list[Entry]:
        """Return all members, or those with one of these keys, in no order."""
        source, parameters = f"entries WHERE {self.members}", []
        if keys is not None:
            source = f"json_each(?) CROSS JOIN entries ON entries.key = value WHERE {self.members}"
            parameters = [to_json(keys)]
        return _distinct(await self.run(lambda connection: select_entries(connection, source, parameters)))

    async def load(self, projection: Projection) -> None:
        """Make a projection current for all members. It costs what has changed since the last time."""
        if projection.name in self.complete:
            return
        cells = self._cells(projection)
        if outdated := await self.run(cells.outdated):
            self._unlock_if_many(projection, outdated)
            for batch in batched(sorted(outdated, key=lambda entry: entry.key), _batch_size(projection)):
                if self._lock.is_held:
                    await self._reload(projection, batch)
                else:
                    await self._reload_once(projection, batch)
            await self.run(cells.mark_complete)
        self.complete[projection.name] = projection

    async def count_unloaded(self, projection: Projection) -> int:
        """Return the number of members in the partitions for which `load` has never completed a projection."""
        query = (
            f"SELECT total(size) FROM partitions WHERE id IN {listed(self._partitions)} AND id NOT IN"
            f" (SELECT partition FROM projections WHERE projection = {id_of(projection)} AND revision > 0)"
        )
        return int(await self.run(lambda connection: scalar(connection, query)))

    async def values(self, projection: Projection, entries: Sequence[Entry]) -> list[Any]:
        """Return the value of each entry."""
        found: dict[int, Any] = {}
        for batch in batched(entries, READ_CELLS):
            cells = self._cells(projection)
            are_current = self._lock.is_held and projection.name in self.complete
            found |= await self._file.run(partial(cells.read, batch, are_current=are_current))
            missing = sorted((each for each in batch if each.id not in found), key=lambda entry: entry.key)
            self._unlock_if_many(projection, missing)
            for some in batched(missing, LOADED_KEYS):
                found |= cells.decode([each.id for each in some], b"".join(await self._reload(projection, some)))
                await self._pause()
        return [found[each.id] for each in entries]

    async def filter(self, entries: Sequence[Entry], projection: Projection, test: Callable[[Any], Any]) -> list[Entry]:
        """Return the entries whose values pass a test, which runs on another thread."""
        found: list[Entry] = []
        for batch in batched(entries, READ_CELLS):
            values = await self.values(projection, batch)
            found += await asyncio.to_thread(list, compress(batch, map(test, values)))
        return found

    async def scan(
        self, order: Projection, *, descending: bool = False, start: Any = ..., bounds: Iterable[Bound] = (), count: int
    ) -> AsyncGenerator[list[Entry], None]:
        """Yield the members in batches, each of which sorts after the previous one. A batch itself is unsorted.

        Numbers come first, then texts, then all other values. It may yield members that lie before ``start`` or
        outside the bounds, and omits no other.

        Args:
            start: the value to begin at.
            count: the size of the first batch.
        """
        narrowing = select_bounds(bounds)
        for projection, _ in narrowing:
            await self.load(projection)
        ranks = RankScan(self._partitions, narrowing)
        if narrowing and (few := await self.run(ranks.few)) is not None:
            yield _distinct(few)
            return
        await self.load(order)
        begin = None if start is ... else rank_of(start)
        for span in CLASSES[-1:] if begin in UNORDERED else CLASSES:
            first, last = reversed(span) if descending else span
            if begin is not None and span is not UNORDERED and class_of(begin) is span:
                first = begin
            skipped: Rank | None = None
            while True:
                entries, skipped = await self.run(partial(ranks.batch, order, (first, last), skipped, count))
                if entries:
                    yield _distinct(entries)
                    count = max(count, min(4 * count, SCANNED_ENTRIES_MAX))
                if skipped is None:
                    break
                first = skipped

    async def changed_after(self, revision: int, aspects: Iterable[Aspect]) -> set[Key] | None:
        """Return the keys that have joined, or changed in one of these aspects, after a revision.

        Returns None if the index cannot tell: it did not exist yet, or a key has been deleted under one of the
        partitions' topics since, even if it has come back.
        """

        def read(connection: sqlite3.Connection) -> set[Key] | None:
            query = f"SELECT max(max(listed, removed)) FROM partitions WHERE id IN {listed(self._partitions)}"
            if (scalar(connection, query) or 0) > revision:
                return None
            source = (
                "entries WHERE member AND id IN (SELECT entry FROM changes WHERE revision > ?"
                f" AND partition IN {listed(self._partitions)} AND aspect IN {listed([Aspect.ANY, *aspects])})"
            )
            return {entry.key for entry in select_entries(connection, source, [revision])}

        return set() if revision == self.revision else await self.run(read)

    def _cells(self, projection: Projection) -> CellTable:
        return CellTable(projection, self._partitions, self.revision, self._lock.pin(id_of(projection)))

    def _unlock_if_many(self, projection: Projection, entries: Sequence[Entry]) -> None:
        is_slow = len(entries) > (LOCKED_LOADS_MAX if THROTTLE.get() is None else 0)
        if is_slow and projection.name not in self._preloaded:
            self.unlocked_for.add(projection.name)
            self.unlock()

    async def _pause(self) -> None:
        throttle = THROTTLE.get()
        if throttle is not None and not self._lock.is_held:
            await throttle.pause()

    async def _reload_once(self, projection: Projection, entries: Sequence[Entry]) -> None:
        """Reload those of the entries that no other search has reloaded meanwhile."""
        async with self._lock.for_loading(projection.name):
            if outdated := await self._file.run(partial(self._cells(projection).outdated_among, entries)):
                await self._reload(projection, outdated)
        await self._pause()

    async def _reload(self, projection: Projection, entries: Sequence[Entry]) -> list[bytes]:
        keys = sorted({entry.key for entry in entries})
        loaded = dict(zip(keys, await projection.load(keys, self.revision), strict=True))
        self.loads += len(keys)
        values = [loaded[entry.key] for entry in entries]
        return await self._file.run(partial(self._cells(projection).write, entries, values, self._backlog))


def _batch_size(projection: Projection) -> int:
    return LOADED_KEYS * (8 if projection.is_small and THROTTLE.get() is None else 1)


def _distinct(entries: list[Entry]) -> list[Entry]:
    """Keep one entry of a key that is in several partitions."""
    return list({entry.key: entry for entry in entries}.values())
