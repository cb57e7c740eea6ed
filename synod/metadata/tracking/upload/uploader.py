"""The uploader, which applies the records of a run's spool (its on-disk buffer) to the store, each exactly once.

Every transaction advances the log's cursor (committed position) by compare-and-swap. A transaction that is repeated
after a lost response, or that races with another uploader, therefore fails, and the uploader continues from the stored
cursor. Any call may be cancelled or fail at any point, and be repeated.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Any, Final, TypeVar

import msgspec

from synod.metadata.backend import Backend
from synod.metadata.model import (
    DATASET_REFERENCE_TYPE,
    Artifact,
    Execution,
)
from synod.metadata.objects.params import write_params
from synod.metadata.runs.attempts.late_attempts import merge_late_attempts
from synod.metadata.runs.lifecycle.records import End, Header
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.tracking.artifacts.file_uploader import FileRegistrar, FileUploader, waiting_files
from synod.metadata.tracking.artifacts.files import UploadFailed
from synod.metadata.tracking.processes.heartbeat import Heartbeat
from synod.metadata.tracking.recorder import Recorder
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.records import (
    Cursor,
    Input,
    LoggedFile,
    Params,
    Points,
    Record,
    Tags,
)
from synod.metadata.tracking.spooling.spool import Batch, Log
from synod.metadata.tracking.upload.cursors import Cursors, Write, cursor_after
from synod.metadata.tracking.upload.destination import PERMANENT_ERRORS, Destination
from synod.metadata.tracking.upload.endings import EndWriter
from synod.metadata.tracking.upload.inputs import InputWriter
from synod.metadata.tracking.upload.late_models import RunOutputs
from synod.metadata.tracking.upload.logged_files import FileWriter
from synod.metadata.tracking.upload.losses import (
    predates_restore,
)
from synod.metadata.tracking.upload.points import PointWriter
from synod.metadata.tracking.upload.progress import Progress
from synod.metadata.tracking.upload.registration import Registration

R = TypeVar("R")

FILE_ERRORS_SHOWN: Final = 5


class Uploader:
    """Uploads for one run, on one event loop.

    Args:
        heartbeat: of the run's owner. Without it the uploader acts for a process that is elsewhere or gone.
        report: called with a description of each record that the store rejects and that is skipped.
        replay: the spool was left behind. If a later attempt has resumed the run, it is uploaded as a `Backfill`.
        on_transfer: called repeatedly while a file is uploaded, which the caller should not take for a stall.
        live: the recorder of this process, if it still logs to the run.
    """

    def __init__(
        self,
        backend: Backend,
        header: Header,
        *,
        heartbeat: Heartbeat | None = None,
        storage_options: Mapping[str, Any] | None = None,
        report: Callable[[str], object] = logger.warning,
        replay: bool = False,
        on_transfer: Callable[[], None] = lambda: None,
        live: Recorder | None = None,
        shared: RunOutputs | None = None,
    ) -> None:
        self.run = Destination(
            backend=backend,
            header=header,
            heartbeat=heartbeat,
            storage_options=storage_options,
            report=report,
            replay=replay,
            live=live,
            shared=RunOutputs() if shared is None else shared,
            connected=not replay,
        )
        self.progress = Progress(on_transfer)
        self.cursors = Cursors(self.run, self.progress)
        self.points = PointWriter(self.run, self.cursors, self.progress)
        self.ending = EndWriter(self.run, self.cursors, self.progress)
        self._registration = Registration(self.run, self.progress)
        self._files = FileWriter(self.run, self.progress)
        self._inputs = InputWriter(self.run)
        self._for_files: Uploader | None = None

    @property
    def backend(self) -> Backend:
        """The store that is written to."""
        return self.run.backend

    @property
    def header(self) -> Header:
        """The run, as far as it is known in that store."""
        return self.run.header

    def move_to(self, backend: Backend) -> None:
        """Continue in another cluster, and forget what was known of the previous one."""
        self.run.backend, self._for_files = backend, None
        self.cursors.clear()
        self._registration.reset()
        if self.run.heartbeat is not None and not self.header.id:
            self.run.heartbeat.move_to(backend, self.header)

    async def register(self) -> None:
        """Find the run in the store, or create it if it started without one. Raises `RunLost`."""
        await self._registration.register()

    async def while_answered(self, work: Coroutine[Any, Any, R], timeout_s: float) -> R:
        """Await an upload, however slow the link. Raises `TimeoutError` if nothing moves for ``timeout_s``."""
        return await self.progress.while_answered(self.backend, work, timeout_s)

    async def upload(self, log: Log) -> Cursor:
        """Commit everything that is in a log.

        Raises:
            RunLost: the run was resumed or deleted, or may not complete.
            UploadFailed: some files cannot be written to their storage; the others are committed.
        """
        try:
            cursor = await self._upload(log)
            if self.run.backfill is not None:
                await merge_late_attempts(self.backend, self.header.id, self.progress.note_work)
            if self.run.changes is not None:
                self.run.changes.flush()
            return cursor
        finally:
            self._files.flush()

    async def _upload(self, log: Log) -> Cursor:
        await self.register()
        await self.cursors.load(log)
        if log.kind == "files":
            files = list(waiting_files(log, self.cursors[log].cursor))
            await FileUploader(self, log).upload(files)
            if errors := [file.error for file in files if not file.done]:
                more = f"; and {len(errors) - FILE_ERRORS_SHOWN} more" if len(errors) > FILE_ERRORS_SHOWN else ""
                raise UploadFailed("; ".join(errors[:FILE_ERRORS_SHOWN]) + more)
            return self.cursors[log].cursor
        while True:
            cursor = self.cursors[log].cursor
            batch = log.read(cursor)
            if batch is None:
                log.trim(cursor)
                return cursor
            if isinstance(first := batch.records[0], Points):
                await self.points.upload(log, batch)
            elif isinstance(first, LoggedFile) and first.registered and not predates_restore(first, self.header):
                passed = msgspec.structs.replace(cursor_after(batch), outputs=cursor.outputs)
                self.cursors[log] = self.cursors[log]._replace(cursor=passed)  # without a write
            else:
                await self._upload_record(log, batch)
            self.progress.note_commit()

    async def run_file_work(self, work: Callable[[FileRegistrar], Coroutine[Any, Any, None]], timeout_s: float) -> None:
        """Upload files through an uploader of their own, whose progress does not hide a stall of this one."""
        if self._for_files is None:
            self._for_files = Uploader(
                self.backend,
                self.header,
                storage_options=self.run.storage_options,
                live=self.run.live,
                shared=self.run.shared,
            )
        await self._for_files.while_answered(work(self._for_files), timeout_s)

    async def is_committed(self, log: Log, batch: Batch) -> bool:
        """Return True if the log's cursor is past a batch."""
        return await self.cursors.is_committed(log, batch)

    async def store_copy(self, log: Log, record: LoggedFile) -> LoggedFile:
        """Upload the record's files if they are still in the spool, and return the updated record."""
        return await self._files.store_copy(log, record)

    async def commit_file(self, log: Log, batch: Batch, record: LoggedFile | None, *, advance: bool) -> None:
        """Register an uploaded file, or with None skip its record. The cursor moves only with ``advance``."""
        applied = record is None and not advance
        while not applied and not await self.is_committed(log, batch):
            cursor = self.cursors[log].cursor
            span = batch if advance else Batch([], cursor.segment, cursor.offset, cursor.offset)
            if record is None:
                applied = await self.cursors.skip(log, span)
            else:
                applied = await self._upload_record(log, span._replace(records=[record]))
                if applied and self.run.live is not None:
                    self.run.live.note_registered(record)
            self.progress.note_commit()

    async def _upload_record(self, log: Log, batch: Batch) -> bool:
        """Apply or skip a record. Returns False if the cursor had moved."""
        (record,) = batch.records
        if self.run.changes is not None and isinstance(record, Params):
            self.run.changes.note_params(record.values)
        if self.run.backfill is not None and isinstance(record, Params | End):
            action = "log parameters" if isinstance(record, Params) else "record attempt"
            return await self.cursors.commit(log, batch, action, partial(self.run.backfill.write, record))
        if self.run.backfill is not None:
            record = self.run.backfill.filter_record(record)
        if isinstance(record, End):
            await self.ending.upload(log, batch, record)
            return True
        try:
            applied = await self.cursors.commit(
                log, batch, *await self._prepare(log, record), prefetch=self._keys_read(record)
            )
        except PERMANENT_ERRORS as error:
            applied = await self.cursors.skip(log, batch)
            if isinstance(record, Input):
                self.run.report(f"run {self.header.id}: the store rejected the input {record.ref!r}: {error.reason}")
            # A file may have been registered ahead of the cursor.
            elif not isinstance(record, LoggedFile) or await self.artifact(record.external_id) is None:
                what = f"{record.name} (its files are at {record.uri})" if isinstance(record, LoggedFile) else record
                self.run.report(f"run {self.header.id}: the store rejected {what}: {error.reason}")
        else:
            if isinstance(record, LoggedFile):
                await self._files.finish(record, applied=applied)
        return applied

    def _keys_read(self, record: Record) -> list[bytes]:
        """Return the keys that applying a record reads first."""
        keys = self.backend.keys
        if isinstance(record, Input) and isinstance(record.ref, int):
            return [keys.object(record.ref), keys.edge_at(self.header.id, EdgeCode.INPUTS, record.ref)]
        if isinstance(record, Tags):
            return [keys.tag(self.header.id, name) for name in record.values]
        return self._files.keys_read(record) if isinstance(record, LoggedFile) else []

    async def _prepare(self, log: Log, record: Record) -> tuple[str, Write]:
        """Return the audit action of a record, and the function that adds it to a transaction."""
        if isinstance(record, LoggedFile):
            return await self._files.prepare(log, record)
        backend, run = self.backend, self.header.id
        if isinstance(record, Input) and record.data is not None:
            await backend.types.define_built_in(DATASET_REFERENCE_TYPE)

        async def write(txn: TransactionBuilder) -> None:
            match record:
                case Params(values):
                    write_params(backend.db, txn, run, values)
                case Tags(values):
                    await backend.tags.write_tags(txn, run, values)
                case Input():
                    await self._inputs.write(txn, record)
            txn.touched[run] = None

        return {Params: "log parameters", Tags: "tag"}.get(type(record), "put input"), write

    async def artifact(self, external_id: str) -> Artifact | None:
        """Return the artifact that a `LoggedFile` record created, or None."""
        db, key = self.backend.db, self.backend.keys.external(external_id)
        item = (await db.fetch_nearby([key]))[0] or await db.get_key(key)
        self.progress.note_answer()
        if item is None:
            return None
        (created,) = await self.backend.reader.read_stored([int(item.value)], db.newest_revision)
        return created if isinstance(created, Artifact) else None

    async def result(self, cursor: Cursor, *, nearby: bool = False) -> tuple[Execution | None, list[Artifact | None]]:
        """Return the run and the outputs that a cursor names: current, or with ``nearby`` as of the last commit."""
        db = self.backend.db
        keys = [db.keys.object(identity) for identity in (self.header.id, *cursor.outputs)]
        items = await (db.fetch_nearby(keys) if nearby else db.fetch_all(keys, 0))
        run, *outputs = [None if item is None else decode_object(item) for item in items]
        return run if isinstance(run, Execution) else None, [
            each if isinstance(each, Artifact) else None for each in outputs
        ]
