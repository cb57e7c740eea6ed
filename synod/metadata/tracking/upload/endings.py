"""Commits the end of a run, together with the outputs that it publishes."""

from __future__ import annotations

from replica.client.errors import SynodError
from synod.metadata.model import (
    COMPLETE,
    FAILED,
)
from synod.metadata.model.errors import RunLost, UnitTooLarge
from synod.metadata.objects import staging
from synod.metadata.runs.lifecycle.outputs import Publication
from synod.metadata.runs.lifecycle.records import ERROR_CHARACTERS_MAX, End
from synod.metadata.runs.lifecycle.states import write_result
from synod.metadata.runs.scores.later_values import move_notes, store_choice
from synod.metadata.storage import archive_keys
from synod.metadata.storage.codec import encode
from synod.metadata.storage.keys import ArchiveSection
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.tracking.spooling.spool import Batch, Log
from synod.metadata.tracking.upload.cursors import Cursors
from synod.metadata.tracking.upload.destination import PERMANENT_ERRORS, Destination
from synod.metadata.tracking.upload.progress import Progress


class EndWriter:
    """Writes the `End` record of one run."""

    def __init__(self, run: Destination, cursors: Cursors, progress: Progress) -> None:
        self._run = run
        self._cursors = cursors
        self._progress = progress
        self.publish_error: SynodError | None = None
        """The error that rejected the run's outputs, and so failed the run."""

    async def upload(self, log: Log, batch: Batch, end: End) -> None:
        """End the run, and wait until its points are merged."""
        run = self._run
        run.backend.merger.finish(run.header.id)  # its round overlaps with that of the result
        await self._end(log, batch, end)
        if end.notes:
            await store_choice(run.backend, run.header.id, end.notes, self._progress.note_work)
        with run.backend.merger.reporting_progress(self._progress.note_commit):
            await run.backend.merger.wait(run.header.id)

    async def _end(self, log: Log, batch: Batch, end: End) -> None:
        run = self._run.header.id
        try:
            try:
                await self._commit_end(log, batch, end, Publication(self._run.backend, run, end.outputs))
            except UnitTooLarge:
                await staging.roll_back(self._run.backend.db, run)
                publication = Publication(self._run.backend, run, end.outputs)
                await publication.stage()
                await self._commit_end(log, batch, end, publication)
        except RunLost:
            await staging.roll_back(self._run.backend.db, run)
            raise
        except PERMANENT_ERRORS as error:
            await staging.roll_back(self._run.backend.db, run)
            if self._run.heartbeat is None:
                raise  # the result stays in the spool, so that the conflict can be resolved first
            self.publish_error = error
            failed = End(FAILED, f"{type(error).__name__}: {error}"[:ERROR_CHARACTERS_MAX], end.time_ms)
            await self._commit_end(log, batch, failed, Publication(self._run.backend, run, ()))

    async def _commit_end(self, log: Log, batch: Batch, end: End, publication: Publication) -> None:
        backend, header, heartbeat = self._run.backend, self._run.header, self._run.heartbeat
        needs_lease = end.fenced or (heartbeat is not None and not heartbeat.may_reclaim)

        async def write(txn: TransactionBuilder) -> list[int]:
            is_first = await write_result(backend, txn, header, end, needs_lease=needs_lease)
            if self._run.shared.has_notes:
                await move_notes(backend, txn, header.id)
            if end.notes:
                block = archive_keys.uploaded_block(ArchiveSection.LATER_VALUES, log.writer, txn.revision)
                txn.put(backend.keys.archive(header.id, block), encode(end.notes))
            return await publication.write(txn) if is_first else []

        action = "complete execution" if end.state == COMPLETE else "end execution"
        await self._cursors.commit(
            log, batch, action, write, prefetch=[backend.keys.staging(header.id)] if end.outputs else []
        )
