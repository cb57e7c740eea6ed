"""`DerivedIndex`: gives searches current views, and rebuilds the index when it cannot be trusted."""

from __future__ import annotations

import asyncio
import logging
import secrets
import sqlite3
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from replica.client.errors import SynodError, Unavailable
from replica.client.transport.background import spawn_background
from synod.metadata.index.definitions import Partition, Projection
from synod.metadata.index.feed import Feed, Statistics
from synod.metadata.index.locks import LockTable, ViewLock, ViewOutdated
from synod.metadata.index.partitions import SCRATCH, drop, drop_scratch, sizes_of, update_members
from synod.metadata.index.sql import CACHE_BYTES, IndexLost, SqlFile, scalar, used_bytes
from synod.metadata.index.throttle import THROTTLE
from synod.metadata.index.view import View
from synod.metadata.storage.caches import StoreCaches
from synod.metadata.storage.database import Database
from synod.metadata.storage.reused_objects import reusing_objects

T = TypeVar("T")

BEHIND_REVISIONS: Final = 2000
SMALL_ENTRIES: Final = 1000
"""While the index is so many revisions behind, a search of so few entries reads them from the store."""

REVISIONS_PER_ENTRY: Final = 10
"""So does a larger search if there are so many revisions to replay for each entry, which would take longer."""

REPLAYED_REVISIONS_MAX: Final = 1_000_000
"""An index that is further behind is rebuilt."""

STALL_S: Final = 2.0
"""How long a search waits for a watch that reports nothing. A large search waits five times as long."""

PROGRESS_TIMEOUT_S: Final = 0.5
"""How long a search waits for an idle watch to report its position, before it counts the index as behind."""

UPKEEP_INTERVAL_S: Final = 1.0
UPKEEP_SHARE: Final = 0.2
"""The share of the time in which values may be reloaded in the background."""

PAUSING_REVISIONS: Final = range(20, BEHIND_REVISIONS // 4)
"""After an interval with so many writes and no search, the watch is paused for the next. Fewer writes cost little,
and more arrive in batches anyway. The upper limit also keeps a search from finding the index far behind.
"""

RECENT_S: Final = 600.0
RECENT_MAX: Final = 256
"""The projections that searches have used within that time, and at most so many, are reloaded in the background."""

FILE_BYTES_MAX: Final = 4 << 30
"""Beyond that, the least recently used partitions are deleted."""

ATTEMPTS: Final = 4

_LOG: Final = logging.getLogger(__name__)


class _Generation(NamedTuple):
    """The index between two rebuilds."""

    file: SqlFile
    feed: Feed


class _RecentUse(NamedTuple):
    partition: Partition
    projection: Projection
    time: float


class DerivedIndex:
    """The index of one metadata store. Use it on one event loop, with any connections that may read the whole store.

    Args:
        stem: the path of its file, without a suffix. By default the file is temporary.
        release: the program's version. The file of another is not trusted.
        follow: keep up with the store in the background, until `close`. Otherwise each search catches up.
        cache_bytes: returns the current limit of its page cache.
    """

    def __init__(
        self,
        stem: Path | None = None,
        *,
        release: str = "",
        follow: bool = False,
        statistics: Statistics | None = None,
        cache_bytes: Callable[[], int] = lambda: CACHE_BYTES,
    ) -> None:
        self.statistics = statistics or Statistics()
        self.caches = StoreCaches()
        """The other caches of the connections that share the index. They are discarded with it."""
        self.searches = 0
        """The number in progress."""
        self.size_bytes = 0
        self.warm_until = 0.0
        """The monotonic time at which a console should next fill it."""
        self._stem, self._release, self._follow = stem, release, follow
        self._cache_bytes = cache_bytes
        self._searched_at = 0.0
        self._generation: _Generation | None = None
        self._opening = asyncio.Lock()
        self._locks = LockTable()
        self._recent: dict[tuple[str, str], _RecentUse] = {}
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def is_open(self) -> bool:
        """Whether a search has opened the file."""
        return self._generation is not None

    async def read(
        self, db: Database, partitions: Sequence[Partition], revision: int, use: Callable[[View], Awaitable[T]]
    ) -> T:
        """Call ``use`` with a view at ``revision`` or later, and again if the view is outdated or the index rebuilt.

        The index authorizes nothing: ``db`` must have read ``revision`` for this request.
        """
        self.searches += 1
        reason = ""
        try:
            for _ in range(ATTEMPTS):
                generation = None
                try:
                    generation = await self._open(db, revision)
                    with reusing_objects(db):
                        return await self._read(generation, db, partitions, revision, use)
                except IndexLost as error:
                    reason = str(error)
                    await self._discard(generation, error)
            raise Unavailable(f"the search index cannot be built: {reason}")
        finally:
            self.searches -= 1
            self._searched_at = time.monotonic()
            if not (self._follow or self.searches or self._generation is None):
                self._generation.feed.stop()

    def lend(self, db: Database) -> None:
        """Offer a connection that may read the whole store, in case the watch has lost its own."""
        if self._follow and self._generation is not None and self._generation.feed.needs_connection:
            self._generation.feed.start(db, db.newest_revision)

    async def is_behind(self, db: Database, revision: int) -> bool:
        """Return True if a large search at this revision would wait long for the index. It begins to catch up."""
        generation = None
        try:
            generation = await self._open(db, revision)
            if revision - generation.feed.position <= BEHIND_REVISIONS:
                return False
            return await self._verify(generation.feed, db, revision) > BEHIND_REVISIONS
        except IndexLost as error:
            await self._discard(generation, error)
            return False

    async def holds(self, db: Database, partitions: Sequence[Partition]) -> bool:
        """Return True if the partitions have been listed, and the index is not far behind what ``db`` has seen."""
        names = {each.name for each in partitions}
        if not await self.is_behind(db, db.newest_revision) and self._generation is not None:
            with suppress(IndexLost):
                return len(await self._generation.file.run(partial(sizes_of, names))) == len(names)
        return False

    async def close(self) -> None:
        """Stop the background work and close the file. A later search opens it again."""
        async with self._opening:
            tasks, self._tasks = self._tasks, []
            for task in tasks:
                task.cancel()
            generation, self._generation = self._generation, None
            self._recent.clear()
            if generation is not None:
                generation.feed.close()
                await generation.file.close()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _open(self, db: Database, revision: int) -> _Generation:
        async with self._opening:
            if self._generation is None:
                file = SqlFile(self._stem, self._release)
                file.cache_bytes = self._cache_bytes()
                try:
                    await file.run(drop_scratch)
                    self._generation = _Generation(file, await Feed.open(file, db, revision, self.statistics))
                except BaseException as error:
                    await file.close(delete=isinstance(error, IndexLost))
                    raise
            if self._follow and not self._tasks:
                work = self._repeat(self._flush, 1.0), self._repeat(self._reload_recent, UPKEEP_SHARE)
                self._tasks = [spawn_background(asyncio.get_running_loop(), each, "synod-index") for each in work]
            return self._generation

    async def _discard(self, generation: _Generation | None, error: IndexLost) -> None:
        if error.is_disk_failure:
            self._stem = None
        async with self._opening:
            if generation is not None and generation is self._generation:
                _LOG.log(logging.WARNING if self._follow else logging.DEBUG, "rebuilding the search index: %s", error)
                self.statistics.rebuilds += 1
                self.caches.clear()
                self.warm_until = 0.0
                self._generation = None
                self._recent.clear()
                generation.feed.close()
                await generation.file.close(delete=True)

    async def _read(
        self,
        generation: _Generation,
        db: Database,
        partitions: Sequence[Partition],
        revision: int,
        use: Callable[[View], Awaitable[T]],
    ) -> T:
        if not await self._catch_up(generation, db, partitions, revision):
            return await self._bypass(generation.file, partitions, revision, use)
        return await self._use_view(generation, partitions, use, partial(self._note_search, partitions))

    async def _verify(self, feed: Feed, db: Database, revision: int) -> int:
        """Return by how many revisions the feed is behind. Raises `IndexLost` unless it can catch up."""
        await feed.verify(db)
        if revision - feed.position > REPLAYED_REVISIONS_MAX:
            raise IndexLost(f"it is {revision - feed.position} revisions behind")
        if self._follow:
            feed.start(db, revision)
        if revision - feed.position > BEHIND_REVISIONS and feed.is_idle:
            await feed.wait_for(db, revision, PROGRESS_TIMEOUT_S)
        return revision - feed.position

    async def _catch_up(
        self, generation: _Generation, db: Database, partitions: Sequence[Partition], revision: int
    ) -> bool:
        """Record the changes up to a revision. Returns False if the search should not wait for that."""
        file, feed = generation
        behind = await self._verify(feed, db, revision)
        if behind > BEHIND_REVISIONS or not await feed.wait_for(db, revision, STALL_S):
            size = sum(await file.run(partial(sizes_of, [each.name for each in partitions])))
            if size <= max(SMALL_ENTRIES, behind // REVISIONS_PER_ENTRY):
                if behind > BEHIND_REVISIONS and not self._follow:
                    raise IndexLost(f"it is {behind} revisions behind")
                return False
            if not await feed.wait_for(db, revision, 5 * STALL_S):
                return False
        feed.flush()
        return True

    async def _use_view(
        self,
        generation: _Generation,
        partitions: Sequence[Partition],
        use: Callable[[View], Awaitable[T]],
        note: Callable[[View], None],
    ) -> T:
        """Lock partitions, and call ``use`` with their view at the checkpoint. ``note`` receives each used view."""
        file, feed = generation
        preloaded: set[str] = set()
        while True:
            async with ViewLock(self._locks, (each.name for each in partitions)) as lock:
                with feed.backlog() as backlog:
                    revision = feed.checkpoint.revision
                    ids = await update_members(file, partitions, revision, backlog)
                    view = View(file, ids.values(), revision, backlog, lock=lock, preloaded=preloaded)
                    try:
                        return await use(view)
                    except ViewOutdated:
                        preloaded |= view.unlocked_for
                    finally:
                        note(view)

    async def _bypass(
        self, file: SqlFile, partitions: Sequence[Partition], revision: int, use: Callable[[View], Awaitable[T]]
    ) -> T:
        """Serve a search from scratch partitions, which owe nothing to the feed."""
        self.statistics.bypasses += 1
        prefix = SCRATCH + secrets.token_hex(8)
        scratch = [each._replace(name=prefix + each.name, topics=()) for each in partitions]
        try:
            ids = await update_members(file, scratch, revision, [])
            view = View(file, ids.values(), revision, [], lock=ViewLock(LockTable(), ()))
            result = await use(view)
            self._note_search((), view)
            return result
        finally:
            with suppress(IndexLost):
                await asyncio.shield(file.run(partial(drop, [each.name for each in scratch])))

    def _note_search(self, partitions: Sequence[Partition], view: View) -> None:
        throttle = THROTTLE.get()
        if throttle is not None:
            throttle.loads += view.loads
            self._note_upkeep(view)
            return
        self.statistics.search_loads += view.loads
        if self._follow:
            self._note_use(partitions, view)

    def _note_upkeep(self, view: View) -> None:
        self.statistics.upkeep_loads += view.loads

    def _note_use(self, partitions: Sequence[Partition], view: View) -> None:
        for partition in partitions[:RECENT_MAX]:
            for name, projection in view.complete.items():
                self._recent.pop((partition.name, name), None)
                self._recent[partition.name, name] = _RecentUse(partition, projection, time.monotonic())
        while len(self._recent) > RECENT_MAX:
            del self._recent[next(iter(self._recent))]

    async def _repeat(self, work: Callable[[_Generation], Awaitable[None]], share: float) -> None:
        THROTTLE.set(None)  # it is inherited from the search that opened the index
        pause_s = UPKEEP_INTERVAL_S
        while True:
            await asyncio.sleep(pause_s)
            start, generation = time.monotonic(), self._generation
            try:
                if generation is not None:
                    await work(generation)
            except IndexLost as error:
                await self._discard(generation, error)
            except SynodError as error:  # the next search lends its own connection
                _LOG.debug("the search index cannot be updated: %s", error)
            except Exception:  # noqa: BLE001 - the task must go on
                _LOG.exception("updating the search index failed")
            pause_s = max(UPKEEP_INTERVAL_S, (time.monotonic() - start) * (1 / share - 1))

    async def _flush(self, generation: _Generation) -> None:
        file, feed = generation
        await feed.resume(STALL_S)
        if (revisions := feed.position - feed.checkpoint.revision) and (db := feed.lender) is not None:
            await feed.verify(db)
            feed.flush()
            is_searched = self.searches or time.monotonic() - self._searched_at < UPKEEP_INTERVAL_S
            if revisions in PAUSING_REVISIONS and not is_searched:
                feed.pause()
        file.cache_bytes = self._cache_bytes()
        self.size_bytes = await file.run(used_bytes)
        if self.size_bytes > FILE_BYTES_MAX and (name := await file.run(_least_recently_used)):
            async with ViewLock(self._locks, [name]):
                self._recent = {key: use for key, use in self._recent.items() if use.partition.name != name}
                await file.run(partial(drop, [name]))

    async def _reload_recent(self, generation: _Generation) -> None:
        changed, generation.feed.changed_partitions = generation.feed.changed_partitions, set()
        for key, use in list(self._recent.items()):
            try:
                if time.monotonic() - use.time > RECENT_S:
                    self._forget(key, use)
                elif use.partition.name in changed:
                    load = partial(View.load, projection=use.projection)
                    await self._use_view(generation, [use.partition], load, self._note_upkeep)
            except SynodError:  # its connection has ended, or the store is unavailable
                self._forget(key, use)

    def _forget(self, key: tuple[str, str], use: _RecentUse) -> None:
        if self._recent.get(key) is use:
            del self._recent[key]


def _least_recently_used(connection: sqlite3.Connection) -> str | None:
    query = "SELECT name FROM partitions WHERE name NOT GLOB ? ORDER BY used LIMIT 1"
    name: str | None = scalar(connection, query, [f"{SCRATCH}*"])
    return name
