"""Uploads metric points: to a run's curves, or to its archive if their attempt no longer owns the run."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from replica.client import Put
from replica.kv.operations import Simple
from synod.metadata.metrics.appender import WriterCursor
from synod.metadata.metrics.archive import encode_block
from synod.metadata.metrics.rows import Series
from synod.metadata.model.errors import NotFound, WrongState
from synod.metadata.runs.attempts.history import encode_params
from synod.metadata.runs.attempts.notes import (
    ClaimWriter,
    points_before,
)
from synod.metadata.runs.attempts.rollback import existed_at
from synod.metadata.runs.lifecycle.states import require_owned_run
from synod.metadata.storage import archive_keys
from synod.metadata.storage.codec import encode
from synod.metadata.storage.keys import ArchiveSection
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.tracking.spooling.records import (
    Cursor,
    Params,
    Points,
    Record,
    default_steps,
    later_values,
    to_series,
    with_absolute_step,
)
from synod.metadata.tracking.spooling.spool import Batch, Log, LogWriter
from synod.metadata.tracking.upload.backfill import can_backfill
from synod.metadata.tracking.upload.cursors import Cursors, Position, cursor_after
from synod.metadata.tracking.upload.destination import Destination
from synod.metadata.tracking.upload.losses import (
    describe_unsent,
    read_unsent,
)
from synod.metadata.tracking.upload.progress import Progress


class PointWriter:
    """Writes the `Points` records of one run."""

    def __init__(self, run: Destination, cursors: Cursors, progress: Progress) -> None:
        self._run = run
        self._cursors = cursors
        self._progress = progress
        self.count = 0
        """The points committed so far."""

    async def upload(self, log: Log, batch: Batch, *, hidden: bool = False) -> None:
        """Commit a batch of points, in as many parts as it needs. ``hidden`` keeps them out of the curves."""
        backend, run = self._run.backend, self._run.header.id
        fence = None if hidden else self._run.header.turn
        records = [with_absolute_step(each, self._run.header) for each in batch.records if isinstance(each, Points)]
        cursor, revision = self._cursors[log]
        total = sum(len(each.values) for each in records)
        done = cursor.points if (cursor.segment, cursor.offset) == (batch.segment, batch.offset) else 0
        if done and batch.end != cursor.end:
            # The cursor counts points in the order of the whole batch, so a part of it cannot be matched up.
            raise WrongState(
                f"{log.path} is incomplete: it lacks records that the store has partly committed. "
                "Upload a complete copy of it, or delete it with synod md sync --discard"
            )
        for logged in backend.appender.split(to_series(records, done)):
            series = logged if self._run.backfill is None and not hidden else []
            notes = self._note_points(log.writer, revision, logged, () if done else batch.records, hidden=hidden)
            done += sum(len(some) for _, some in logged)
            after = Cursor(batch.segment, batch.offset, batch.end, done) if done < total else cursor_after(batch)
            writer, response = WriterCursor(log.writer, revision, encode(after), notes), None
            with suppress(NotFound):  # reported below, as the loss of the run
                response = await backend.appender.commit(run, series, writer, fence, self._progress.note_answer)
            if response is None:
                await require_owned_run(backend, TransactionBuilder(backend.db, reading=True), self._run.header)
                await self._cursors.reload(log)
                return
            revision = response.revision
            self._cursors[log] = Position(after, revision)
            self.count += sum(len(some) for _, some in logged)
            self._progress.note_commit()
            with backend.merger.reporting_progress(self._progress.note_commit):
                await backend.merger.throttle(run)
            if not after.points:
                return
        raise AssertionError("a cursor counts fewer points than its batch has")

    def _note_points(
        self, writer: int, revision: int, series: Sequence[Series], records: Sequence[Record], *, hidden: bool
    ) -> list[Simple]:
        """Return what the run's archive gets of an upload, which is usually nothing."""
        attempt, first_step = self._run.attempt

        def key(section: bytes) -> bytes:
            return self._run.backend.keys.archive(
                self._run.header.id, archive_keys.uploaded_block(section, writer, revision)
            )

        writes: list[Simple] = []
        if later := later_values(records):
            writes.append(Put(key(ArchiveSection.LATER_VALUES), encode(later)))
            self._run.shared.has_notes = True
        if hidden:
            return [*writes, Put(key(ArchiveSection.HIDDEN), encode_block(attempt, series))]
        if self._run.replay and (defaults := default_steps(records)):
            writes.append(Put(key(ArchiveSection.DEFAULT_STEPS), encode_block(attempt, defaults)))
        if self._run.backfill is not None:
            writes.append(Put(key(ArchiveSection.LATE), encode_block(attempt, series)))
        elif claimed := points_before(first_step, series):
            writes += self._cursors.claims.setdefault(writer, ClaimWriter()).writes(
                key(ArchiveSection.CLAIMS), attempt, claimed
            )
            if self._run.changes is not None:
                self._run.changes.note_earlier_steps()
        return writes

    async def hide_unsent(self, writer: LogWriter) -> bool:
        """Keep the points and parameters of a process that a resume has fenced, under its attempt.

        Its tags, inputs and files would change the run, so they wait in the log for a `Backfill`. A log has one cursor,
        which the points move past them, so they are first appended again. Returns False if the log is still needed.
        Raises `RunLost`.
        """
        if not await existed_at(self._run.backend, self._run.header.id, self._run.header.created_ms, exact=True):
            return True
        log = writer.reader
        await self._cursors.reload(log)
        unsent, end = read_unsent(log, self._cursors[log].cursor)
        kept = unsent if can_backfill(self._run.header) else []
        for each in kept:
            writer.append(each)
        while (batch := log.read(self._cursors[log].cursor)) is not None:
            if kept and (batch.segment, batch.offset) >= (end.segment, end.offset):
                break
            if isinstance(record := batch.records[0], Points):
                await self.upload(log, batch, hidden=True)
                continue
            if isinstance(record, Params):
                await self._archive_params(record)
            self._cursors[log] = self._cursors[log]._replace(cursor=cursor_after(batch))
        if kept:
            cursor, revision = self._cursors[log]
            passed = WriterCursor(log.writer, revision, encode(cursor), [])
            await self._run.backend.appender.commit(self._run.header.id, [], passed, None, self._progress.note_answer)
        if unsent:
            names = ", ".join(dict.fromkeys(name for each in unsent for name in describe_unsent(each)))
            outcome = "stay in its spool" if kept else "are not recorded"
            self._run.report(
                f"run {self._run.header.id} no longer belongs to this process, so these {outcome}: {names}"
            )
        return not kept

    async def _archive_params(self, record: Params) -> None:
        """Add parameters to those of the attempt. It needs no cursor, because a repetition changes nothing."""
        db, run, (attempt, _) = self._run.backend.db, self._run.header.id, self._run.attempt
        batches = encode_params(attempt, record.values, await db.revision())

        async def build(txn: TransactionBuilder) -> None:
            await txn.require_object(db.keys, run)
            for key, value in batches.items():
                txn.put(db.keys.archive(run, key), value)

        await db.transact("log parameters", build)
        self._progress.note_answer()
