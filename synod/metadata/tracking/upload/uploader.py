"""The uploader, which applies the records of a run's spool (its on-disk buffer) to the store, each exactly once.

Every transaction advances the log's cursor (committed position) by compare-and-swap. A transaction that is repeated
after a lost response, or that races with another uploader, therefore fails, and the uploader continues from the stored
cursor. Any call may be cancelled or fail at any point, and be repeated.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from replica.client import KeyValue, Put
from replica.client.errors import InvalidArgument, SynodError
from replica.client.store import seconds_since_transfer
from replica.client.transport.interface import is_starting
from replica.kv.operations import Simple
from replica.system.platforms import now
from synod.metadata.attempts.creation import built_in_types, create_run, prepare_run, record_spool
from synod.metadata.attempts.forks import without_required_source
from synod.metadata.attempts.history import encode_params
from synod.metadata.attempts.late_attempts import merge_late_attempts
from synod.metadata.attempts.media import (
    ATTEMPT_PROPERTY,
    DEFAULT_STEP_PROPERTY,
    IMAGES_TAG,
    TABLES_TAG,
    write_media,
)
from synod.metadata.attempts.notes import (
    ChangeWarning,
    ClaimWriter,
    identify_attempt,
    points_before,
)
from synod.metadata.attempts.rollback import Rebinder, existed_at, needs_rebinding
from synod.metadata.attempts.starter import AttemptStarter, ImportedAttempt, Predecessor, bind_run
from synod.metadata.backend import Backend
from synod.metadata.errors import AlreadyExists, NotFound, RunLost, UnitTooLarge, WrongState
from synod.metadata.lifecycle.outputs import Publication
from synod.metadata.lifecycle.records import ERROR_CHARACTERS_MAX, End, Header
from synod.metadata.lifecycle.states import require_owned_run, run_keys, write_result
from synod.metadata.metrics.appender import WriterCursor
from synod.metadata.metrics.archive import encode_block
from synod.metadata.metrics.rows import Series
from synod.metadata.model import (
    ARCHIVED,
    COMPLETE,
    FAILED,
    FILE_TYPE,
    MODEL_TYPE,
    RESERVED,
    WRITER_PROPERTY,
    AnyObject,
    Artifact,
    Execution,
    join_roles,
)
from synod.metadata.objects import staging
from synod.metadata.objects.params import put_params, write_params
from synod.metadata.scores.later_values import move_notes, store_choice
from synod.metadata.space.checkpoints import Retention, read_superseded, without_cut_off
from synod.metadata.space.deleter import default_policy, delete_selection
from synod.metadata.space.planner import Scope
from synod.metadata.space.reports import REASONS
from synod.metadata.storage import archive_keys
from synod.metadata.storage.codec import decode_object, encode
from synod.metadata.storage.keys import ArchiveSection, EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.tracking.artifacts.file_uploader import FileRegistrar, FileUploader, waiting_files
from synod.metadata.tracking.artifacts.files import UnusableSource, UploadFailed, root_of_upload, store_files
from synod.metadata.tracking.processes.heartbeat import Heartbeat
from synod.metadata.tracking.processes.ranks import join_attempt
from synod.metadata.tracking.recorder import Recorder
from synod.metadata.tracking.settings import LOCAL_ANSWER_TIMEOUT_S, LOCAL_URL, logger
from synod.metadata.tracking.spooling.records import (
    Cursor,
    Input,
    LoggedFile,
    Params,
    Points,
    Record,
    Tags,
    default_steps,
    file_with_absolute_step,
    later_values,
    to_series,
    with_absolute_step,
)
from synod.metadata.tracking.spooling.spool import Batch, Log, LogWriter
from synod.metadata.tracking.upload.backfill import Backfill, can_backfill, plan_backfill
from synod.metadata.tracking.upload.late_models import OutputRegistrar, RunOutputs, attempt_keys
from synod.metadata.tracking.upload.losses import (
    describe_unsent,
    predates_restore,
    read_unsent,
    report_gap,
    require_files,
    require_input,
)

R = TypeVar("R")

PERMANENT_ERRORS: Final = (InvalidArgument, AlreadyExists, NotFound, UnitTooLarge, WrongState)
"""Errors that a retry of the same record would raise again."""

FILE_ERRORS_SHOWN: Final = 5
TRANSFER_TICK_S: Final = 0.05

PARENT_TIMEOUT_S: Final = 10.0
"""How long a run that a restore has lost waits for its parent to come back."""

_cursors = msgspec.msgpack.Decoder(Cursor)


class Position(NamedTuple):
    """A cursor and the revision at which it was written; 0 if it never was."""

    cursor: Cursor
    revision: int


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
        self.backend = backend
        self.header = header
        self.progress_at = 0.0
        """When the store last committed something."""
        self.points = 0
        """Points committed by this uploader."""
        self.publish_error: SynodError | None = None
        """The error that rejected the run's outputs, and so failed the run."""
        self._answered_at = 0.0
        """When the store last answered a step that commits nothing."""
        self._heartbeat = heartbeat
        self._storage_options = storage_options
        self._report = report
        self._replay = replay
        self._on_transfer = on_transfer
        self._live = live
        self.backfill: Backfill | None = None
        self.connected = not replay
        """The process has had the store since the start of its run."""
        self._changes: ChangeWarning | None = None
        self._claims: dict[int, ClaimWriter] = {}
        self._prune_problem = ""
        self._late_inputs: set[str] = set()
        self._checked_inputs: set[int] = set()
        self._shared = RunOutputs() if shared is None else shared
        self._outputs = OutputRegistrar(report, self._shared, replay=replay)
        self._for_files: Uploader | None = None
        self._positions: dict[int, Position] = {}
        self._verified = heartbeat is not None and header.id != 0

    def move_to(self, backend: Backend) -> None:
        """Continue in another cluster, and forget what was known of the previous one."""
        self.backend, self._for_files, self._positions, self._verified = backend, None, {}, False
        if self._heartbeat is not None and not self.header.id:
            self._heartbeat.move_to(backend, self.header)

    async def register(self) -> None:
        """Find the run in the store, or create it if it started without one. Raises `RunLost`."""
        if self._verified:
            return
        backend = self.backend
        await backend.db.open_nearby()
        self._answered_at = now()
        if await needs_rebinding(backend, self.header):
            await self._rebind()
        if self.header.id or not await self._create():
            if self._replay and (backfill := await plan_backfill(backend, self.header, self._note_work)) is not None:
                self.backfill, self.header = backfill, backfill.header
            await require_owned_run(backend, TransactionBuilder(backend.db, reading=True), self.header)
        if self._heartbeat is not None:
            self._heartbeat.move_to(backend, self.header)
        self._verified, self.progress_at = True, now()

    async def _rebind(self) -> None:
        """Continue the run in a store that was restored from a backup."""
        backend, live = self.backend, self._live
        header = await Rebinder(backend, self.header, self._report, PARENT_TIMEOUT_S if live else 0.0).rebind()
        if live is not None and 0 not in live.log.reader.segments():
            await require_owned_run(backend, TransactionBuilder(backend.db, reading=True), header)
            await put_params(backend.db, "log parameters", header.id, live.logged_params.copy())
        self.header, self._answered_at = header, now()

    async def _create(self) -> bool:
        """Create, resume or join the run, and learn its id. Returns False unless this call has taken ownership."""
        begin, heartbeat = self.header.begin, self._heartbeat
        if self.header.attempt is not None and self.header.attempt.launch.rank:
            self.header = await join_attempt(self.backend, self.header, replay=self._replay)
            return False
        assert begin is not None
        if not self.connected:
            begin = without_required_source(begin)
            self.header = msgspec.structs.replace(self.header, begin=begin)
        grant = None if heartbeat is None else heartbeat.grant
        lease = await prepare_run(self.backend, grant)
        self._answered_at = now()
        for name in built_in_types(begin):  # in a new store, each takes a round
            await self.backend.types.define_built_in(name)
            self._answered_at = now()
        if self.header.attempt is not None:
            starter = AttemptStarter(
                self.backend, self.header, lease, self._note_work, connected=self.connected, grant=grant
            )
            self.header = await starter.start()
            self.compare_with(starter.predecessor, begin.name)
            if starter.leased and heartbeat is not None:
                heartbeat.attach()
            return starter.leased
        extend = partial(record_spool, self.backend, self.header.key) if heartbeat is None else None
        try:
            self.header = bind_run(self.backend, self.header, await create_run(self.backend, begin, lease, extend))
        except AlreadyExists as error:  # its external id is unique to it
            if self._replay:
                await self._refuse_imported(error.id)
            self.header = bind_run(self.backend, self.header, await self.backend.reader.get(error.id))
            return False
        if heartbeat is not None:
            heartbeat.attach()
        return True

    async def _refuse_imported(self, identity: int) -> None:
        """Raise `RunLost` for a run that came from another store, without the cursors that say what it has."""
        keys = self.backend.keys
        (imported, uploaded), _ = await self.backend.db.snapshot(
            [keys.provenance(identity), keys.spool(self.header.key)]
        )
        if imported is not None and uploaded is None:
            raise ImportedAttempt.of(identity)

    def compare_with(self, predecessor: Predecessor | None, name: str | None) -> None:
        """Warn if what is uploaded from now on, under this name, looks like another training than the one before."""
        attempt = self.header.attempt or self.header.resume
        if predecessor is not None and attempt is not None:
            self._changes = ChangeWarning(self.header.id, predecessor, name, attempt.step)

    def _note_work(self) -> None:
        self.note_answer()
        self._on_transfer()

    def note_answer(self) -> None:
        """Record that the store has answered a request on behalf of this run."""
        self._answered_at = now()

    async def while_answered(self, work: Coroutine[Any, Any, R], timeout_s: float) -> R:
        """Await an upload, however slow the link. Raises `TimeoutError` if nothing moves for ``timeout_s``."""
        store = self.backend.db.store
        if store.url.startswith(LOCAL_URL):
            timeout_s = max(timeout_s, LOCAL_ANSWER_TIMEOUT_S)

        def progress_at() -> float:
            if is_starting(store._port):
                return now()
            return max(self.progress_at, self._answered_at, now() - seconds_since_transfer(store))

        return await unless_stalled(work, timeout_s, progress_at)

    def add_new(self, log: Log) -> None:
        """Note that a log has just been created, so that the store need not be asked for its cursor."""
        self._positions[log.writer] = _position(None)

    async def upload(self, log: Log) -> Cursor:
        """Commit everything that is in a log.

        Raises:
            RunLost: the run was resumed or deleted, or may not complete.
            UploadFailed: some files cannot be written to their storage; the others are committed.
        """
        try:
            cursor = await self._upload(log)
            if self.backfill is not None:
                await merge_late_attempts(self.backend, self.header.id, self._note_work)
            if self._changes is not None:
                self._changes.flush()
            return cursor
        finally:
            self._outputs.flush()

    async def _upload(self, log: Log) -> Cursor:
        await self.register()
        if log.writer not in self._positions:
            await self._reload(log)
        if log.kind == "files":
            files = list(waiting_files(log, self._positions[log.writer].cursor))
            await FileUploader(self, log).upload(files)
            if errors := [file.error for file in files if not file.done]:
                more = f"; and {len(errors) - FILE_ERRORS_SHOWN} more" if len(errors) > FILE_ERRORS_SHOWN else ""
                raise UploadFailed("; ".join(errors[:FILE_ERRORS_SHOWN]) + more)
            return self._positions[log.writer].cursor
        while True:
            cursor = self._positions[log.writer].cursor
            batch = log.read(cursor)
            if batch is None:
                log.trim(cursor)
                return cursor
            if isinstance(first := batch.records[0], Points):
                await self._upload_points(log, batch)
            elif isinstance(first, LoggedFile) and first.registered and not predates_restore(first, self.header):
                passed = msgspec.structs.replace(_cursor_after(batch), outputs=cursor.outputs)
                self._positions[log.writer] = self._positions[log.writer]._replace(cursor=passed)  # without a write
            else:
                await self._upload_record(log, batch)
            self.progress_at = now()

    async def hide_unsent_points(self, writer: LogWriter) -> bool:
        """Keep the points and parameters of a process that a resume has fenced, under its attempt.

        Its tags, inputs and files would change the run, so they wait in the log for a `Backfill`. A log has one cursor,
        which the points move past them, so they are first appended again. Returns False if the log is still needed.
        Raises `RunLost`.
        """
        if not await existed_at(self.backend, self.header.id, self.header.created_ms, exact=True):
            return True
        log = writer.reader
        await self._reload(log)
        unsent, end = read_unsent(log, self._positions[log.writer].cursor)
        kept = unsent if can_backfill(self.header) else []
        for each in kept:
            writer.append(each)
        while (batch := log.read(self._positions[log.writer].cursor)) is not None:
            if kept and (batch.segment, batch.offset) >= (end.segment, end.offset):
                break
            if isinstance(record := batch.records[0], Points):
                await self._upload_points(log, batch, hidden=True)
                continue
            if isinstance(record, Params):
                await self._archive_params(record)
            self._positions[log.writer] = self._positions[log.writer]._replace(cursor=_cursor_after(batch))
        if kept:
            cursor, revision = self._positions[log.writer]
            passed = WriterCursor(log.writer, revision, encode(cursor), [])
            await self.backend.appender.commit(self.header.id, [], passed, None, self.note_answer)
        if unsent:
            names = ", ".join(dict.fromkeys(name for each in unsent for name in describe_unsent(each)))
            outcome = "stay in its spool" if kept else "are not recorded"
            self._report(f"run {self.header.id} no longer belongs to this process, so these {outcome}: {names}")
        return not kept

    async def _archive_params(self, record: Params) -> None:
        """Add parameters to those of the attempt. It needs no cursor, because a repetition changes nothing."""
        db, run, (attempt, _) = self.backend.db, self.header.id, self._attempt
        batches = encode_params(attempt, record.values, await db.revision())

        async def build(txn: TransactionBuilder) -> None:
            await txn.require_object(db.keys, run)
            for key, value in batches.items():
                txn.put(db.keys.archive(run, key), value)

        await db.transact("log parameters", build)
        self.note_answer()

    async def run_file_work(self, work: Callable[[FileRegistrar], Coroutine[Any, Any, None]], timeout_s: float) -> None:
        """Upload files through an uploader of their own, whose progress does not hide a stall of this one."""
        if self._for_files is None:
            self._for_files = Uploader(
                self.backend,
                self.header,
                storage_options=self._storage_options,
                live=self._live,
                shared=self._shared,
            )
        await self._for_files.while_answered(work(self._for_files), timeout_s)

    async def is_committed(self, log: Log, batch: Batch) -> bool:
        """Return True if the log's cursor is past a batch."""
        if log.writer not in self._positions:
            await self._reload(log)
        cursor = self._positions[log.writer].cursor
        return (cursor.segment, cursor.offset) >= (batch.segment, batch.end)

    async def commit_file(self, log: Log, batch: Batch, record: LoggedFile | None, *, advance: bool) -> None:
        """Register an uploaded file, or with None skip its record. The cursor moves only with ``advance``."""
        applied = record is None and not advance
        while not applied and not await self.is_committed(log, batch):
            cursor = self._positions[log.writer].cursor
            span = batch if advance else Batch([], cursor.segment, cursor.offset, cursor.offset)
            if record is None:
                applied = await self._commit(log, span, "skip record", _nothing)
            else:
                applied = await self._upload_record(log, span._replace(records=[record]))
                if applied and self._live is not None:
                    self._live.note_registered(record)
            self.progress_at = now()

    def forget(self, log: Log) -> None:
        """Drop the cached cursor of a log that was removed."""
        self._positions.pop(log.writer, None)

    async def _reload(self, log: Log) -> None:
        self._claims.pop(log.writer, None)
        first_segment = min(log.segments(), default=0)  # listed first: another uploader may commit and trim
        position = _position(await self.backend.db.get_key(self.backend.keys.cursor(self.header.id, log.writer)))
        if self.header.restored_ms and position.cursor.segment < first_segment:
            await report_gap(self.backend, self.header, self._report)
        self._positions[log.writer], self._answered_at = position, now()

    async def _upload_points(self, log: Log, batch: Batch, *, hidden: bool = False) -> None:
        backend, run = self.backend, self.header.id
        fence = None if hidden else self.header.turn
        records = [with_absolute_step(each, self.header) for each in batch.records if isinstance(each, Points)]
        cursor, revision = self._positions[log.writer]
        total = sum(len(each.values) for each in records)
        done = cursor.points if (cursor.segment, cursor.offset) == (batch.segment, batch.offset) else 0
        if done and batch.end != cursor.end:
            # The cursor counts points in the order of the whole batch, so a part of it cannot be matched up.
            raise WrongState(
                f"{log.path} is incomplete: it lacks records that the store has partly committed. "
                "Upload a complete copy of it, or delete it with synod md sync --discard"
            )
        for logged in backend.appender.split(to_series(records, done)):
            series = logged if self.backfill is None and not hidden else []
            notes = self._note_points(log.writer, revision, logged, () if done else batch.records, hidden=hidden)
            done += sum(len(some) for _, some in logged)
            after = Cursor(batch.segment, batch.offset, batch.end, done) if done < total else _cursor_after(batch)
            writer, response = WriterCursor(log.writer, revision, encode(after), notes), None
            with suppress(NotFound):  # reported below, as the loss of the run
                response = await backend.appender.commit(run, series, writer, fence, self.note_answer)
            if response is None:
                await require_owned_run(backend, TransactionBuilder(backend.db, reading=True), self.header)
                await self._reload(log)
                return
            revision = response.revision
            self._positions[log.writer] = Position(after, revision)
            self.points, self.progress_at = self.points + sum(len(some) for _, some in logged), now()
            with backend.merger.reporting_progress(self._note_progress):
                await backend.merger.throttle(run)
            if not after.points:
                return
        raise AssertionError("a cursor counts fewer points than its batch has")

    @property
    def _attempt(self) -> tuple[str, float]:
        """See `identify_attempt`."""
        return identify_attempt(self.header) if self.backfill is None else (self.backfill.attempt.id, math.inf)

    def _note_points(
        self, writer: int, revision: int, series: Sequence[Series], records: Sequence[Record], *, hidden: bool
    ) -> list[Simple]:
        """Return what the run's archive gets of an upload, which is usually nothing."""
        attempt, first_step = self._attempt

        def key(section: bytes) -> bytes:
            return self.backend.keys.archive(self.header.id, archive_keys.uploaded_block(section, writer, revision))

        writes: list[Simple] = []
        if later := later_values(records):
            writes.append(Put(key(ArchiveSection.LATER_VALUES), encode(later)))
            self._shared.has_notes = True
        if hidden:
            return [*writes, Put(key(ArchiveSection.HIDDEN), encode_block(attempt, series))]
        if self._replay and (defaults := default_steps(records)):
            writes.append(Put(key(ArchiveSection.DEFAULT_STEPS), encode_block(attempt, defaults)))
        if self.backfill is not None:
            writes.append(Put(key(ArchiveSection.LATE), encode_block(attempt, series)))
        elif claimed := points_before(first_step, series):
            writes += self._claims.setdefault(writer, ClaimWriter()).writes(
                key(ArchiveSection.CLAIMS), attempt, claimed
            )
            if self._changes is not None:
                self._changes.note_earlier_steps()
        return writes

    def _note_progress(self) -> None:
        self.progress_at = now()

    async def _upload_record(self, log: Log, batch: Batch) -> bool:
        """Apply or skip a record. Returns False if the cursor had moved."""
        (record,) = batch.records
        if self._changes is not None and isinstance(record, Params):
            self._changes.note_params(record.values)
        if self.backfill is not None and isinstance(record, Params | End):
            action = "log parameters" if isinstance(record, Params) else "record attempt"
            return await self._commit(log, batch, action, partial(self.backfill.write, record))
        if self.backfill is not None:
            record = self.backfill.filter_record(record)
        if isinstance(record, End):
            self.backend.merger.finish(self.header.id)  # its round overlaps with that of the result
            await self._end(log, batch, record)
            if record.notes:
                await store_choice(self.backend, self.header.id, record.notes, self._note_work)
            with self.backend.merger.reporting_progress(self._note_progress):
                await self.backend.merger.wait(self.header.id)
            return True
        try:
            applied = await self._commit(log, batch, *await self._prepare(log, record), prefetch=self._inputs(record))
        except PERMANENT_ERRORS as error:
            applied = await self._commit(log, batch, "skip record", _nothing)
            if isinstance(record, Input):
                self._report(f"run {self.header.id}: the store rejected the input {record.ref!r}: {error.reason}")
            # A file may have been registered ahead of the cursor.
            elif not isinstance(record, LoggedFile) or await self.artifact(record.external_id) is None:
                what = f"{record.name} (its files are at {record.uri})" if isinstance(record, LoggedFile) else record
                self._report(f"run {self.header.id}: the store rejected {what}: {error.reason}")
        else:
            if isinstance(record, LoggedFile) and record.model and applied:
                self._outputs.note_committed(record)
            if isinstance(record, LoggedFile) and record.keep:
                await self._prune(record)
        return applied

    async def _prune(self, record: LoggedFile) -> None:
        """Delete the checkpoints that a record supersedes. If that fails, the next checkpoint makes up for it."""
        backend, run = self.backend, self.header.id

        async def select(revision: int) -> list[int]:
            self._answered_at = now()
            outputs = await backend.reader.neighbours(run, EdgeCode.OUTPUTS, revision, Artifact)
            own = [output for output in outputs if bool(output.asset) == record.model]
            own = await without_cut_off(backend, run, own, revision)
            retention = Retention(record.keep, record.pattern, record.checkpoint.keep_best)
            ids = await read_superseded(
                backend, run, own, retention, revision, warn=self._shared.warn_once, as_saved=True
            )
            protected = {output.id for output in own if self._outputs.is_protected(output)}
            return [identity for identity in ids if identity not in protected]

        try:
            policy = await default_policy(backend.db, self._storage_options, record.location)
            report = await delete_selection(backend, select, Scope(sweep=True), policy)
            problems = [*report.errors, *(REASONS[reason] for reason in report.files_left)]
        except SynodError as error:
            problems = [error.reason]
        if problems and problems[0] != self._prune_problem:
            self._prune_problem = problems[0]
            logger.warning("run %s: earlier checkpoints of %s were not removed: %s", run, record.name, problems[0])

    async def _commit(
        self,
        log: Log,
        batch: Batch,
        action: str,
        write: Callable[[TransactionBuilder], Awaitable[list[int] | None]],
        *,
        prefetch: Sequence[bytes] = (),
    ) -> bool:
        """Apply a record together with the cursor after it. Returns False, with no effect, if the cursor has moved."""
        backend, header = self.backend, self.header
        keys, revision = backend.keys, self._positions[log.writer].revision
        key = keys.cursor(header.id, log.writer)

        async def build(txn: TransactionBuilder) -> Position | Cursor:
            self._answered_at = now()
            stored = _position(await txn.get(key))
            if stored.revision != revision:
                return stored
            await require_owned_run(backend, txn, header)
            cursor = msgspec.structs.replace(_cursor_after(batch), outputs=await write(txn) or [])
            txn.put(key, encode(cursor))
            self._answered_at = now()
            return cursor

        self._answered_at = now()
        inputs = (key, *run_keys(backend, header.id), *prefetch)
        reached, committed = await backend.db.commit(action, build, prefetch=inputs)
        self._positions[log.writer] = reached if isinstance(reached, Position) else Position(reached, committed)
        return not isinstance(reached, Position)

    def _inputs(self, record: Record) -> list[bytes]:
        """Return the keys that applying a record reads first."""
        keys = self.backend.keys
        if isinstance(record, Input) and isinstance(record.ref, int):
            return [keys.object(record.ref), keys.edge_at(self.header.id, EdgeCode.INPUTS, record.ref)]
        if isinstance(record, Tags):
            return [keys.tag(self.header.id, name) for name in record.values]
        if isinstance(record, LoggedFile) and record.model:
            return [
                *attempt_keys(self.backend, self.header),
                keys.asset_name(record.name),
                *map(keys.alias, record.aliases),
            ]
        if isinstance(record, LoggedFile) and record.step is not None:
            return [keys.tag(self.header.id, name) for name in (IMAGES_TAG, TABLES_TAG)]
        return attempt_keys(self.backend, self.header) if isinstance(record, LoggedFile) else []

    async def _prepare(self, log: Log, record: Record) -> tuple[str, Callable[[TransactionBuilder], Awaitable[None]]]:
        """Return the audit action of a record, and the function that adds it to a transaction."""
        backend, run = self.backend, self.header.id
        if isinstance(record, LoggedFile):
            if predates_restore(record, self.header):
                access = await backend.db.artifact_root.locate(record.location, self._storage_options)
                await require_files(record, access.options)
            stored = await self.store_copy(log, record)
            await backend.types.define_built_in(MODEL_TYPE if record.model else FILE_TYPE)
            backend.writer.add_root(stored.location or root_of_upload(stored.uri))
            fields = {name: getattr(stored, name) for name in ("uri", "digest", "external_id", "properties")}
            fields["create_time_ms"] = 0 if self.backfill is None else self.backfill.create_time_ms
            if (attempt := self.header.attempt) is not None and stored.uri.endswith("/") and not stored.model:
                fields["properties"] = stored.properties | {WRITER_PROPERTY: f"{attempt.owner}/{attempt.launch.rank}"}
            aside = ""
            if self.backfill is not None and stored.name in self.backfill.files:
                aside = f"attempt-{self.backfill.attempt.key:.8}/{stored.name}"
                await backend.types.define_built_in(FILE_TYPE)
            if (step := stored.step) is not None:
                own, first_step = self._attempt
                if step < first_step or DEFAULT_STEP_PROPERTY in stored.properties:
                    fields["properties"] = stored.properties | {ATTEMPT_PROPERTY: own}
                if self.backfill is not None and self.backfill.hides(stored):
                    return "log artifact", partial(self.backfill.write_hidden, stored)
                return "log artifact", lambda txn: write_media(backend, txn, run, aside or stored.name, step, **fields)
            action = "log model" if stored.model else "log artifact"
            return action, lambda txn: self._outputs.write(backend, txn, self.header, stored, aside, **fields)

        async def write(txn: TransactionBuilder) -> None:
            match record:
                case Params(values):
                    write_params(backend.db, txn, run, values)
                case Tags(values):
                    await backend.tags.write_tags(txn, run, values)
                case Input(ref, role):
                    if isinstance(ref, int):
                        item = await txn.peek(backend.keys.object(ref))
                        used, found = ref, None if item is None else decode_object(item)
                    else:
                        found = await self._resolve_input(ref, txn.revision)
                        used = found.id
                    await require_input(backend, self.header, record, used, replay=self._replay)
                    await backend.types.expect_kind(used, "artifact")
                    edge = await txn.peek(backend.keys.edge_at(run, EdgeCode.INPUTS, used))
                    roles = join_roles("" if edge is None else edge.value.decode(), role)
                    await backend.writer.link(txn, "input", used, run, roles)
                    await self._warn_if_archived(found, txn.revision)
            txn.touched[run] = None

        return {Params: "log parameters", Tags: "tag"}.get(type(record), "put input"), write

    async def _warn_if_archived(self, found: AnyObject | None, revision: int) -> None:
        """Warn once if an input is archived, or is a package with an archived part."""
        if not isinstance(found, Artifact) or found.id in self._checked_inputs:
            return
        used = [found]
        if found.type == RESERVED + "package":
            used += await self.backend.reader.neighbours(found, EdgeCode.DEPENDENCIES, revision, Artifact)
        self._checked_inputs.add(found.id)
        for each in used:
            if each.state == ARCHIVED:
                logger.warning("run %s uses %r, which is archived", self.header.id, each.name or each.label)

    async def _resolve_input(self, name: str, revision: int) -> Artifact:
        """Return an input, and report it if its name may have meant another artifact when it was logged."""
        used = await self.backend.resolver.resolve(name, at=revision)
        is_fixed = used.name in {name, f"{name}.0.0"} or name == used.label or name.lstrip("#").isdecimal()
        if not is_fixed and name not in self._late_inputs:
            self._late_inputs.add(name)
            self._report(
                f"run {self.header.id}: its input {name!r} is recorded as {used.label}, which has that name now. "
                "If the name has moved since, the run used another artifact; to avoid this, log a version's number"
            )
        return used

    async def store_copy(self, log: Log, record: LoggedFile) -> LoggedFile:
        """Upload the record's files if they are still in the spool, and return the updated record."""
        if not record.copy:
            return record
        path = (log.path / record.copy).resolve()
        if not path.is_relative_to(log.path.resolve()):
            raise UnusableSource(f"the copy {record.copy!r} of {record.name} lies outside the spool")
        record = file_with_absolute_step(record, self.header)
        header = msgspec.structs.replace(self.header, store=await self.backend.files.identity.ensure())
        target = await self.backend.db.artifact_root.upload_target(record.location, self._storage_options)
        transfer = asyncio.create_task(
            asyncio.to_thread(store_files, record, path, header, target, quiet=not self._replay)
        )
        try:
            while not transfer.done():  # the storage's driver has its own timeouts
                await asyncio.wait([transfer], timeout=TRANSFER_TICK_S)
                self.note_answer()
                self._on_transfer()
            return transfer.result()
        finally:
            transfer.cancel()

    async def _end(self, log: Log, batch: Batch, end: End) -> None:
        run = self.header.id
        try:
            try:
                await self._commit_end(log, batch, end, Publication(self.backend, run, end.outputs))
            except UnitTooLarge:
                await staging.roll_back(self.backend.db, run)
                publication = Publication(self.backend, run, end.outputs)
                await publication.stage()
                await self._commit_end(log, batch, end, publication)
        except RunLost:
            await staging.roll_back(self.backend.db, run)
            raise
        except PERMANENT_ERRORS as error:
            await staging.roll_back(self.backend.db, run)
            if self._heartbeat is None:
                raise  # the result stays in the spool, so that the conflict can be resolved first
            self.publish_error = error
            failed = End(FAILED, f"{type(error).__name__}: {error}"[:ERROR_CHARACTERS_MAX], end.time_ms)
            await self._commit_end(log, batch, failed, Publication(self.backend, run, ()))

    async def _commit_end(self, log: Log, batch: Batch, end: End, publication: Publication) -> None:
        backend, header, heartbeat = self.backend, self.header, self._heartbeat
        needs_lease = end.fenced or (heartbeat is not None and not heartbeat.may_reclaim)

        async def write(txn: TransactionBuilder) -> list[int]:
            is_first = await write_result(backend, txn, header, end, needs_lease=needs_lease)
            if self._shared.has_notes:
                await move_notes(backend, txn, header.id)
            if end.notes:
                block = archive_keys.uploaded_block(ArchiveSection.LATER_VALUES, log.writer, txn.revision)
                txn.put(backend.keys.archive(header.id, block), encode(end.notes))
            return await publication.write(txn) if is_first else []

        action = "complete execution" if end.state == COMPLETE else "end execution"
        await self._commit(log, batch, action, write, prefetch=[backend.keys.staging(header.id)] if end.outputs else [])

    async def artifact(self, external_id: str) -> Artifact | None:
        """Return the artifact that a `LoggedFile` record created, or None."""
        db, key = self.backend.db, self.backend.keys.external(external_id)
        item = (await db.fetch_nearby([key]))[0] or await db.get_key(key)
        self._answered_at = now()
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


async def unless_stalled(work: Coroutine[Any, Any, R], timeout_s: float, progress_at: Callable[[], float]) -> R:
    """Await ``work``. Cancels it and raises `TimeoutError` once it has made no progress for ``timeout_s``."""
    task, began = asyncio.create_task(work), now()
    try:
        while not task.done() and (left_s := max(began, progress_at()) + timeout_s - now()) > 0:
            await asyncio.wait([task], timeout=left_s)
        if not task.done():
            raise TimeoutError
        return task.result()
    finally:
        task.cancel()


def _position(item: KeyValue | None) -> Position:
    return Position(Cursor(), 0) if item is None else Position(_cursors.decode(item.value), item.mod_revision)


def _cursor_after(batch: Batch) -> Cursor:
    return Cursor(batch.segment, batch.end)


async def _nothing(_txn: TransactionBuilder) -> None:
    pass
