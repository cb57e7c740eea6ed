"""Follows a store's writes with one watch, and records them in the index's file."""

from __future__ import annotations

import asyncio
import sqlite3
import time
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

import msgspec

from replica.client import Get, KeyValue, Range
from replica.client.errors import Compacted, FutureRevision, SynodError, Unsupported
from replica.client.transport.background import spawn_background
from replica.kv.operations import Got, WatchBatch, prefix_end
from synod.metadata.index.changes import ChangeParser, ChangeSet
from synod.metadata.index.sql import IndexLost, SqlFile, scalar
from synod.metadata.model.errors import StaleRevision
from synod.metadata.storage.database import Database

REOPEN_AFTER_S: Final = 0.05
"""A reopened watch that reports nothing for so long is reopened again, at doubling intervals: its replica may lag."""

IDLE_AFTER_S: Final = 0.05


@dataclass(slots=True)
class Statistics:
    """The work that an index has done."""

    events: int = 0
    """Written and deleted keys that the watch has reported."""
    changes: int = 0
    """Changes that were recorded for them."""
    search_loads: int = 0
    upkeep_loads: int = 0
    """Values that were read from the store, for a search and in the background."""
    bypasses: int = 0
    """Searches that did not wait for the watch."""
    rebuilds: int = 0
    warmups: int = 0
    """Completed passes that fill it in the background."""


class Checkpoint(msgspec.Struct, frozen=True):
    """A position in a store's history, and a key by which to recognize that history."""

    cluster: str
    revision: int
    key: bytes
    checksum: int


class Feed:
    """The changes after a checkpoint. The watch borrows the connection of a search that waits for it."""

    def __init__(self, file: SqlFile, db: Database, checkpoint: Checkpoint, statistics: Statistics) -> None:
        self.checkpoint = checkpoint
        """Every transaction that is submitted from now on sees the changes up to this one."""
        self.position = checkpoint.revision
        """Changes up to this revision have been received."""
        self.changed_partitions: set[str] = set()
        self._file, self._keys, self._statistics = file, db.keys, statistics
        self._parser = ChangeParser(db.keys)
        self._changes = ChangeSet()
        self._marker = checkpoint.key, checkpoint.checksum
        self._backlogs: dict[object, list[ChangeSet]] = {}
        self._lender = db
        self._watching: asyncio.Task[SynodError] | None = None
        self._advanced = asyncio.Event()
        self._is_closed = self._is_paused = False
        self._opened_for = 0
        """A revision that existed when the watch was opened."""
        self._active_at = 0.0
        self._reopen_after_s = REOPEN_AFTER_S

    @classmethod
    async def open(cls, file: SqlFile, db: Database, revision: int, statistics: Statistics) -> Feed:
        """Continue from the file's checkpoint, or in an empty file from ``revision``."""
        if content := await file.run(lambda connection: scalar(connection, "SELECT content FROM checkpoint")):
            try:
                return cls(file, db, msgspec.msgpack.decode(content, type=Checkpoint), statistics)
            except msgspec.MsgspecError:
                raise IndexLost("its checkpoint is damaged") from None
        audit = db.keys.audit
        (page,) = await db.fetch_pages([Range(audit, prefix_end(audit), 1, reverse=True, revision=revision)])
        key, item = (page.items[0].key, page.items[0]) if page.items else (db.keys.unwritten, None)
        feed = cls(file, db, Checkpoint(db.incarnation, revision, key, _checksum(item)), statistics)
        await file.run(lambda connection: _save(connection, feed.checkpoint))
        return feed

    @property
    def lender(self) -> Database | None:
        """The connection of the watch, while that runs."""
        return None if self._watching is None or self._watching.done() else self._lender

    @property
    def is_idle(self) -> bool:
        """Whether the watch has caught up and gone silent. Its position then lags only by writes to other prefixes."""
        has_caught_up = self.lender is not None and self.position >= self._opened_for
        return has_caught_up and time.monotonic() - self._active_at > IDLE_AFTER_S

    @property
    def needs_connection(self) -> bool:
        """Whether the watch has ended for a reason that another connection may not have."""
        return self.lender is None and not self._is_paused and not isinstance(self._error, Compacted | Unsupported)

    @property
    def _error(self) -> SynodError | None:
        """What has ended the watch, which must not be running."""
        return None if self._watching is None or self._watching.cancelled() else self._watching.result()

    def start(self, db: Database, revision: int) -> None:
        """Start the watch, unless it runs. ``revision`` is one that the store has reached."""
        if self._is_closed:
            raise IndexLost("it was closed")
        if self.lender is None:
            self._is_paused = False
            self._lender, self._opened_for, self._active_at = db, revision, time.monotonic()
            self._watching = spawn_background(asyncio.get_running_loop(), self._watch(db), "synod-index-feed")

    def close(self) -> None:
        """End the watch for good. Waiting searches raise `IndexLost`."""
        self._is_closed = True
        self.stop()

    def stop(self) -> None:
        """End the watch."""
        if self._watching is not None:
            self._watching.cancel()
            self._watching = None

    def pause(self) -> None:
        """End the watch until `resume` or a search. The writes meanwhile then arrive together, which costs less."""
        self._is_paused = self.lender is not None
        if self._is_paused:
            self.stop()

    async def resume(self, stall_s: float) -> None:
        """If the watch is paused, start it on its last connection, and receive what has been written."""
        if self._is_paused:
            db = self._lender
            self.start(db, db.newest_revision)
            await self.wait_for(db, await db.revision(), stall_s)

    async def verify(self, db: Database) -> None:
        """Raise `IndexLost` unless the checkpoint lies in the store's history, which a restore or rollback replaces."""
        checkpoint = self.checkpoint
        if db.incarnation != checkpoint.cluster:
            raise IndexLost("it belongs to another cluster")
        try:
            got = await db.store.read(Get(checkpoint.key, checkpoint.revision))
        except Compacted:
            raise IndexLost("the changes since its last update have been compacted") from None
        except FutureRevision:
            raise IndexLost("the store was rolled back") from None
        assert isinstance(got, Got)
        if _checksum(got.item) != checkpoint.checksum:
            raise IndexLost("the store was rolled back")

    async def wait_for(self, db: Database, revision: int, stall_s: float) -> bool:
        """Receive the changes up to a revision. Returns False if the watch makes no progress for ``stall_s``."""
        if self.position >= revision:
            return True
        self.start(db, revision)
        is_announced = await self._has_put(db, revision)
        deadline = time.monotonic() + stall_s
        while (before := self.position) < revision:
            if self.lender is None and not self._restart(db, revision):
                return False
            if not is_announced:
                self._request_progress(db, revision)
            self._advanced.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(REOPEN_AFTER_S):
                    await self._advanced.wait()
            if self.position > before:
                deadline = time.monotonic() + stall_s
            elif time.monotonic() > deadline:
                return False
        return True

    def flush(self) -> None:
        """Advance the checkpoint to the position. First `verify` it: a watch resumes in whatever history it finds."""
        if self.position == self.checkpoint.revision:
            return
        changes, self._changes = self._changes, ChangeSet()
        checkpoint = self.checkpoint = Checkpoint(self.checkpoint.cluster, self.position, *self._marker)
        self._statistics.changes += len(changes)
        for backlog in self._backlogs.values():
            backlog.append(changes)

        def record(connection: sqlite3.Connection) -> list[str]:
            _save(connection, checkpoint)
            return changes.record(connection)

        def note(done: asyncio.Future[list[str]]) -> None:
            if not done.cancelled() and done.exception() is None:  # the next transaction raises the error
                self.changed_partitions.update(done.result())

        self._file.submit(record).add_done_callback(note)

    @contextmanager
    def backlog(self) -> Iterator[list[ChangeSet]]:
        """Collect what is flushed during the block, to record it again for entries that are added meanwhile."""
        owner = object()
        try:
            yield self._backlogs.setdefault(owner, [])
        finally:
            del self._backlogs[owner]

    def _restart(self, db: Database, revision: int) -> bool:
        """Replace a watch that has ended. Returns False if the replicas have no watches."""
        error = self._error
        if isinstance(error, Compacted):
            raise IndexLost("the changes since its last update have been compacted")
        if isinstance(error, Unsupported):
            return False
        if error is not None and self._lender is db:
            raise error
        self.start(db, revision)
        return True

    async def _has_put(self, db: Database, revision: int) -> bool:
        written = Range(*self._parser.span, 1, keys_only=True, revision=revision, changed_since=revision - 1)
        try:
            (page,) = await db.fetch_pages([written])
        except StaleRevision:
            return False
        return any(item.mod_revision == revision for item in page.items)

    def _request_progress(self, db: Database, revision: int) -> None:
        """Reopen the watch, unless that is under way.

        A watch is silent about revisions that wrote only other keys, but reports its position when it has caught up.
        """
        is_answered = self.position >= self._opened_for
        if is_answered or time.monotonic() - self._active_at > self._reopen_after_s:
            self._reopen_after_s = REOPEN_AFTER_S if is_answered else 2 * self._reopen_after_s
            self.stop()
            self.start(db, revision)

    async def _watch(self, db: Database) -> SynodError:
        first, last = self._parser.span
        watch = db.store.watch(first=first, last=last, revision=self.position + 1, progress=True)
        try:
            while True:
                self._receive(await watch.next())
        except SynodError as error:
            self._advanced.set()
            return error
        finally:
            watch.close()

    def _receive(self, batch: WatchBatch) -> None:
        if batch.revision <= self.position:
            return
        self._parser.add(self._changes, batch)
        self._statistics.events += len(batch.events)
        if written := [event.item for event in batch.events if not event.deleted]:
            # Another history is least likely to repeat an audit record, whose key is random, or else a long value.
            marker = max(written, key=lambda item: (item.key.startswith(self._keys.audit), len(item.value)))
            self._marker = marker.key, _checksum(marker)
        elif any(event.item.key == self._marker[0] for event in batch.events):
            self._marker = self._marker[0], _checksum(None)
        self.position, self._active_at = batch.revision, time.monotonic()
        self._advanced.set()


def _checksum(item: KeyValue | None) -> int:
    return -1 if item is None else zlib.crc32(item.value, zlib.crc32(b"%d" % item.mod_revision))


def _save(connection: sqlite3.Connection, checkpoint: Checkpoint) -> None:
    connection.execute("REPLACE INTO checkpoint (rowid, content) VALUES (1, ?)", (msgspec.msgpack.encode(checkpoint),))
