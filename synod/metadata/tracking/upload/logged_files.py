"""Uploads the files, models and media of a run, and deletes the checkpoints that they supersede."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

import msgspec

from replica.client.errors import SynodError
from synod.metadata.maintenance.space.checkpoints import Retention, read_superseded, without_cut_off
from synod.metadata.maintenance.space.deleter import default_policy, delete_selection
from synod.metadata.maintenance.space.planner import Scope
from synod.metadata.maintenance.space.reports import REASONS
from synod.metadata.model import (
    FILE_TYPE,
    MODEL_TYPE,
    WRITER_PROPERTY,
    Artifact,
)
from synod.metadata.runs.attempts.media import (
    ATTEMPT_PROPERTY,
    DEFAULT_STEP_PROPERTY,
    IMAGES_TAG,
    TABLES_TAG,
    write_media,
)
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.tracking.artifacts.files import UnusableSource, root_of_upload, store_files
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.log_liveness import writer_clock
from synod.metadata.tracking.spooling.records import (
    LoggedFile,
    file_with_absolute_step,
)
from synod.metadata.tracking.spooling.spool import Log
from synod.metadata.tracking.upload.cursors import Write
from synod.metadata.tracking.upload.destination import Destination
from synod.metadata.tracking.upload.late_models import OutputRegistrar, attempt_keys, logged_ms
from synod.metadata.tracking.upload.losses import (
    predates_restore,
    require_files,
)
from synod.metadata.tracking.upload.progress import Progress

TRANSFER_TICK_S: Final = 0.05


class FileWriter:
    """Writes the `LoggedFile` records of one run."""

    def __init__(self, run: Destination, progress: Progress) -> None:
        self._run = run
        self._progress = progress
        self._outputs = OutputRegistrar(run.report, run.shared, replay=run.replay)
        self._prune_problem = ""

    def keys_read(self, record: LoggedFile) -> list[bytes]:
        """Return the keys that applying a record reads first."""
        backend, header = self._run.backend, self._run.header
        keys = backend.keys
        if record.model:
            return [*attempt_keys(backend, header), keys.asset_name(record.name), *map(keys.alias, record.aliases)]
        if record.step is not None:
            return [keys.tag(header.id, name) for name in (IMAGES_TAG, TABLES_TAG)]
        return attempt_keys(backend, header)

    async def prepare(self, log: Log, record: LoggedFile) -> tuple[str, Write]:
        """Store a record's files. Return its audit action, and the function that adds it to a transaction."""
        backend, run = self._run.backend, self._run.header.id
        if predates_restore(record, self._run.header):
            access = await backend.db.artifact_root.locate(record.location, self._run.storage_options)
            await require_files(record, access.options)
        stored = await self.store_copy(log, record)
        if stored.model and stored.clock is None:
            stored = msgspec.structs.replace(stored, clock=writer_clock(log.path, logged_ms(self._run.header, stored)))
        await backend.types.define_built_in(MODEL_TYPE if record.model else FILE_TYPE)
        backend.writer.add_root(stored.location or root_of_upload(stored.uri))
        fields = {name: getattr(stored, name) for name in ("uri", "digest", "external_id", "properties")}
        fields["create_time_ms"] = 0 if self._run.backfill is None else self._run.backfill.create_time_ms
        if (attempt := self._run.header.attempt) is not None and stored.uri.endswith("/") and not stored.model:
            fields["properties"] = stored.properties | {WRITER_PROPERTY: f"{attempt.owner}/{attempt.launch.rank}"}
        aside = ""
        if self._run.backfill is not None and stored.name in self._run.backfill.files:
            aside = f"attempt-{self._run.backfill.attempt.key:.8}/{stored.name}"
            await backend.types.define_built_in(FILE_TYPE)
        if (step := stored.step) is not None:
            own, first_step = self._run.attempt
            if step < first_step or DEFAULT_STEP_PROPERTY in stored.properties:
                fields["properties"] = stored.properties | {ATTEMPT_PROPERTY: own}
            if self._run.backfill is not None and self._run.backfill.hides(stored):
                return "log artifact", partial(self._run.backfill.write_hidden, stored)
            return "log artifact", lambda txn: write_media(backend, txn, run, aside or stored.name, step, **fields)
        action = "log model" if stored.model else "log artifact"
        return action, lambda txn: self._outputs.write(backend, txn, self._run.header, stored, aside, **fields)

    async def store_copy(self, log: Log, record: LoggedFile) -> LoggedFile:
        """Upload the record's files if they are still in the spool, and return the updated record."""
        if not record.copy:
            return record
        path = (log.path / record.copy).resolve()
        if not path.is_relative_to(log.path.resolve()):
            raise UnusableSource(f"the copy {record.copy!r} of {record.name} lies outside the spool")
        record = file_with_absolute_step(record, self._run.header)
        header = msgspec.structs.replace(self._run.header, store=await self._run.backend.files.identity.ensure())
        target = await self._run.backend.db.artifact_root.upload_target(record.location, self._run.storage_options)
        transfer = asyncio.create_task(
            asyncio.to_thread(store_files, record, path, header, target, quiet=not self._run.replay)
        )
        try:
            while not transfer.done():  # the storage's driver has its own timeouts
                await asyncio.wait([transfer], timeout=TRANSFER_TICK_S)
                self._progress.note_work()
            return transfer.result()
        finally:
            transfer.cancel()

    async def finish(self, record: LoggedFile, *, applied: bool) -> None:
        """Do what follows the commit of a record. ``applied`` is False if its cursor had moved."""
        if record.model and applied:
            self._outputs.note_committed(record)
        if record.keep:
            await self._prune(record)

    def flush(self) -> None:
        """Give the reports that were collected during an upload."""
        self._outputs.flush()

    async def _prune(self, record: LoggedFile) -> None:
        """Delete the checkpoints that a record supersedes. If that fails, the next checkpoint makes up for it."""
        backend, run = self._run.backend, self._run.header.id

        async def select(revision: int) -> list[int]:
            self._progress.note_answer()
            outputs = await backend.reader.neighbours(run, EdgeCode.OUTPUTS, revision, Artifact)
            own = [output for output in outputs if bool(output.asset) == record.model]
            own = await without_cut_off(backend, run, own, revision)
            retention = Retention(record.keep, record.pattern, record.checkpoint.keep_best)
            ids = await read_superseded(backend, run, own, retention, revision, warn=self._run.shared.warn_once)
            protected = {output.id for output in own if self._outputs.is_protected(output)}
            return [identity for identity in ids if identity not in protected]

        try:
            policy = await default_policy(backend.db, self._run.storage_options, record.location)
            report = await delete_selection(backend, select, Scope(sweep=True), policy)
            problems = [*report.errors, *(REASONS[reason] for reason in report.files_left)]
        except SynodError as error:
            problems = [error.reason]
        if problems and problems[0] != self._prune_problem:
            self._prune_problem = problems[0]
            logger.warning("run %s: earlier checkpoints of %s were not removed: %s", run, record.name, problems[0])
