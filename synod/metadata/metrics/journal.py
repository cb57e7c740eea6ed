"""A redo log for changes to a run's curves and archive that take many transactions, and must not be left half done.

The parts of a journal are staged first. One transaction then names it in the run's *journal marker*, which commits it:
readers of the archive apply it to what they read, and any client may apply it to the store. The marker's revision is
the fencing token of the client that does. A live training keeps appending meanwhile, since edits name exact points.
"""

from __future__ import annotations

import asyncio
import random
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from replica.client import Delete, Put
from replica.client.errors import Compacted, Conflict
from replica.kv.operations import Condition, DeleteRange, prefix_end
from synod.metadata.metrics.appender import Appender
from synod.metadata.metrics.archive import BLOCK_BYTES, Entry, EntryPool, point_key
from synod.metadata.metrics.columns import COLUMN_POINTS, by_step, decode_column, encode_column
from synod.metadata.metrics.guard import OPERATIONS_MAX, FencingKey, OwnerGuard, write_fenced
from synod.metadata.metrics.rows import Series
from synod.metadata.metrics.series import STEP_MAX, SeriesReader
from synod.metadata.metrics.truncation import PointTruncator
from synod.metadata.model import Point
from synod.metadata.model.errors import RunLost
from synod.metadata.storage import archive_keys
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import ATTEMPTS, PAUSE_MAX_S, Database
from synod.metadata.storage.keys import ArchiveSection

APPENDED_POINTS_MAX: Final = 100_000
"""Points of several metrics that are collected for one append."""


class _Part(msgspec.Struct, array_like=True):
    writes: list[tuple[bytes, bytes | None]] = []
    """Keys below the run's attempts, and their values; None deletes one."""
    edits: list[tuple[str, bytes, bytes]] = []
    """A metric, points to remove, and points to have afterwards."""


_decode_part: Final = msgspec.msgpack.Decoder(_Part).decode


class Journal:
    """A change, as it is built or read. Its keys are relative to `Keys.attempts_of`."""

    def __init__(self, stored_parts: Iterable[bytes] = ()) -> None:
        self.parts = list(map(_decode_part, stored_parts))
        self._last_bytes = BLOCK_BYTES
        """The size of the last part. It starts as full, so that the first addition opens a part."""
        self._edits: dict[str, list[tuple[bytes, bytes]]] = defaultdict(list)
        """The edits of the stored parts, by metric. A journal is either built or read: `edit` adds nothing here."""
        for part in self.parts:
            for name, removed, wanted in part.edits:
                self._edits[name].append((removed, wanted))

    def write(self, key: bytes, value: bytes | None) -> None:
        """Add the write of a key, or with None its deletion."""
        self._reserve(len(key) + len(value or b"")).writes.append((key, value))

    def edit(self, name: str, before: Sequence[Point], after: Sequence[Point]) -> None:
        """Add the change of a curve. A step is rewritten unless it only gains points after those that it has."""
        steps: dict[int, tuple[list[Point], list[Point]]] = defaultdict(lambda: ([], []))
        for side, points in enumerate((before, after) if before != after else ()):
            for point in points:
                steps[point.step][side].append(point)
        removed: list[Point] = []
        wanted: list[Point] = []
        for _, (old, new) in sorted(steps.items()):
            old_keys, new_keys = list(map(point_key, old)), list(map(point_key, new))
            if old_keys != new_keys:
                wanted += new
            if old_keys != new_keys[: len(old)]:
                removed += old + new  # an interrupted client may have added some of the new ones
        for at in range(0, max(len(removed), len(wanted)), COLUMN_POINTS):
            first, second = (encode_column(points[at : at + COLUMN_POINTS]) for points in (removed, wanted))
            self._reserve(len(name) + len(first) + len(second)).edits.append((name, first, second))

    def _reserve(self, size: int) -> _Part:
        if self._last_bytes >= BLOCK_BYTES or len(self.parts[-1].writes) >= OPERATIONS_MAX:
            self.parts.append(_Part())
            self._last_bytes = 0
        self._last_bytes += size
        return self.parts[-1]

    @property
    def names(self) -> list[str]:
        """The metrics that a stored journal changes."""
        return list(self._edits)

    def read_edit(self, name: str) -> tuple[list[Point], list[Point]]:
        """Return the points to remove from a metric, and those that it must have afterwards, in step order."""
        edits = self._edits.get(name, ())
        removed, wanted = ([point for edit in edits for point in decode_column(edit[side])] for side in (0, 1))
        return removed, wanted

    def preview(self, name: str, stored: list[Point]) -> list[Point]:
        """Return a curve as it will be once the journal is applied."""
        if name not in self._edits:
            return stored
        removed, wanted = self.read_edit(name)
        removed_keys = set(map(point_key, removed))
        kept = [point for point in stored if point_key(point) not in removed_keys]
        return sorted(kept + missing_points(wanted, kept), key=by_step)


def missing_points(wanted: Iterable[Point], stored: Iterable[Point]) -> list[Point]:
    """Return the points that a curve lacks. One that is wanted twice must be stored twice."""
    pool = EntryPool([Entry(point, "") for point in stored])
    return [point for point in wanted if pool.take(point) is None]


class JournalWriter:
    """Commits and applies journals.

    The marker is the only state:

        marker            readers of the archive see
        absent or empty   what is stored; staged parts mean nothing
        a journal's name  what is stored, with that journal applied

    Invariant: the second line gives the same result however much of the journal has reached the store, because
    replaying it is idempotent. So `_apply` may stop anywhere, and another client starts it again from the top. The
    marker is set together with the last part, and emptied only after the last edit. Until then, a plain `SeriesReader`
    may see a curve half edited.
    """

    def __init__(self, db: Database, series: SeriesReader, appender: Appender, truncator: PointTruncator) -> None:
        self._db, self._keys = db, db.keys
        self._series, self._appender, self._truncator = series, appender, truncator

    async def commit(self, run: int, journal: Journal, conditions: Sequence[Condition]) -> bool:
        """Return False if a condition has failed, or a response was lost. Then call `finish`. Raises `NotFound`."""
        name = uuid.uuid4().hex.encode()
        writes = [
            Put(self._keys.archive(run, archive_keys.journal_part(name, number)), encode(part))
            for number, part in enumerate(journal.parts)
        ]
        marker = Put(self._keys.archive(run, ArchiveSection.MARKER), name)
        for write in writes:
            guard = OwnerGuard(self._db, run, None)
            response, items = await guard.execute([write, marker] if write is writes[-1] else [write], conditions)
            if not response.succeeded:
                guard.check(items)
                return False
        return True

    async def finish(self, run: int, progress: Callable[[], None]) -> None:
        """Apply a run's committed journal, if it has one. It takes over from any other client that does."""
        key = self._keys.archive(run, ArchiveSection.MARKER)
        for attempt in range(ATTEMPTS):
            marker = await self._db.get_key(key)
            if marker is None or not marker.value:
                return
            guard = OwnerGuard(self._db, run, FencingKey(key, marker.mod_revision))
            with suppress(RunLost, Compacted):
                response, items = await guard.execute([Put(key, marker.value)])
                if response.succeeded:
                    await self._apply(run, marker.value, FencingKey(key, response.revision), progress)
                    return
                guard.check(items)
            await asyncio.sleep(PAUSE_MAX_S * random.random() * 2 ** min(attempt, 10))  # lets the other client finish
        raise Conflict(f"other clients keep rewriting the attempts of run {run}")

    async def _apply(self, run: int, name: bytes, fence: FencingKey, progress: Callable[[], None]) -> None:
        db, absolute = self._db, partial(self._keys.archive, run)
        parts = await db.read_prefix(absolute(ArchiveSection.JOURNALS + name), fence.revision)
        journal, journals = Journal(item.value for item in parts), absolute(ArchiveSection.JOURNALS)
        for part in journal.parts:
            writes = [
                Delete(absolute(key)) if value is None else Put(absolute(key), value) for key, value in part.writes
            ]
            await write_fenced(db, run, writes, fence)
            progress()
        await self._truncator.truncate(run, -STEP_MAX, fence, lambda metric: journal.read_edit(metric)[0], progress)
        batch: list[Series] = []
        size = 0
        for metric in journal.names:
            wanted = journal.read_edit(metric)[1]
            if wanted:
                stored = self._series.batches(run, metric, db.newest_revision, wanted[0].step, wanted[-1].step + 1)
                wanted = missing_points(wanted, [point async for points in stored for point in points])
            if wanted:
                batch.append((metric, wanted))
                size += len(wanted)
            if size >= APPENDED_POINTS_MAX:
                await self._appender.append(run, batch, fence)
                batch, size = [], 0
            progress()
        await self._appender.append(run, batch, fence)
        # The marker stays, so that its revision tells a later commit whether it has read the current state.
        await write_fenced(db, run, [DeleteRange(journals, prefix_end(journals)), Put(fence.key, b"")], fence)
