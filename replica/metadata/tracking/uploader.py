"""The uploader, which applies the records of a run's spool (its on-disk buffer) to the store, each exactly once.

Every transaction advances the log's cursor (committed position) by compare-and-swap. A transaction that is repeated
after a lost response, or that races with another uploader, therefore fails, and the uploader continues from the stored
cursor. Any call may be cancelled or fail at any point, and be repeated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from replica.client import Compare, Put
from replica.client.errors import InvalidArgument, SynodError
from replica.kv.operations import Transacted, Transaction
from replica.metadata.backend import Backend
from replica.metadata.errors import AlreadyExists, InvalidValue, NotFound, RunLost, UnitTooLarge, WrongState
from replica.metadata.model import COMPLETE, FAILED, FILE_TYPE, Artifact, Execution
from replica.metadata.objects import staging
from replica.metadata.objects.params import write_params
from replica.metadata.objects.tags import decode_tag
from replica.metadata.objects.writer import updated_object
from replica.metadata.storage.codec import decode_object, encode
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.tracking import points
from replica.metadata.tracking.files import store_files
from replica.metadata.tracking.heartbeat import Heartbeat
from replica.metadata.tracking.lifecycle import (
    create_run,
    define_built_in,
    is_unfinished,
    lease_ended,
    require_owned_run,
    write_state,
)
from replica.metadata.tracking.outputs import Publication
from replica.metadata.tracking.records import Cursor, End, Header, Input, LoggedFile, Params, Points, Record, Tags
from replica.metadata.tracking.registry import register_file
from replica.metadata.tracking.settings import logger
from replica.metadata.tracking.spool import Batch, Log
from replica.platforms import now

PERMANENT_ERRORS: Final = (InvalidArgument, AlreadyExists, NotFound, UnitTooLarge, WrongState)
"""Errors that a retry of the same record would raise again."""

ERROR_CHARACTERS_MAX: Final = 2000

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
    """

    def __init__(
        self,
        backend: Backend,
        header: Header,
        *,
        heartbeat: Heartbeat | None = None,
        storage_options: Mapping[str, Any] | None = None,
        report: Callable[[str], object] = logger.warning,
    ) -> None:
        self.backend = backend
        self.header = header
        self.progress_at = 0.0
        """When the store last committed something."""
        self.points = 0
        """Points committed by this uploader."""
        self.publish_error: SynodError | None = None
        """The error that rejected the run's outputs, and so failed the run."""
        self._heartbeat = heartbeat
        self._storage_options = storage_options
        self._report = report
        self._positions: dict[int, Position] = {}
        self._verified = heartbeat is not None and header.id != 0

    async def register(self) -> None:
        """Find the run in the store, or create it if it started without one. Raises `RunLost`."""
        if self._verified:
            return
        backend = self.backend
        await backend.db.open()
        if not self.header.id:
            found = await self._create()
            self.header = msgspec.structs.replace(self.header, id=found.id, created_ms=found.create_time_ms)
        await require_owned_run(backend, TransactionBuilder(backend.db, reading=True), self.header)
        self._verified, self.progress_at = True, now()

    async def _create(self) -> Execution:
        begin, heartbeat = self.header.begin, self._heartbeat
        assert begin is not None
        try:
            created = await create_run(self.backend, begin, 0 if heartbeat is None else await heartbeat.grant())
        except AlreadyExists as error:  # its external id is unique to it: an earlier attempt has created it
            found = await self.backend.reader.get(error.id)
            assert isinstance(found, Execution)
            return found
        if heartbeat is not None:
            heartbeat.attach()
        return created

    async def upload(self, log: Log) -> Cursor:
        """Commit everything that is in a log.

        Raises:
            RunLost: the run was resumed or deleted, or may not complete.
            UploadFailed: the storage of artifacts cannot be written.
        """
        await self.register()
        if log.writer not in self._positions:
            await self._reload(log)
        while True:
            cursor = self._positions[log.writer].cursor
            batch = log.read(cursor)
            if batch is None:
                log.trim(cursor)
                return cursor
            if isinstance(batch.records[0], Points):
                await self._upload_points(log, batch)
            else:
                await self._upload_record(log, batch)
            self.progress_at = now()

    def forget(self, log: Log) -> None:
        """Drop the cached cursor of a log that was removed."""
        self._positions.pop(log.writer, None)

    async def _reload(self, log: Log) -> None:
        item = await self.backend.db.get_key(self.backend.keys.cursor(self.header.id, log.writer))
        found = Position(Cursor(), 0) if item is None else Position(_cursors.decode(item.value), item.mod_revision)
        self._positions[log.writer] = found

    async def _upload_points(self, log: Log, batch: Batch) -> None:
        backend, keys, run = self.backend, self.backend.keys, self.header.id
        records = [each for each in batch.records if isinstance(each, Points)]
        cursor, revision = self._positions[log.writer]
        total = sum(len(each.values) for each in records)
        done = cursor.points if (cursor.segment, cursor.offset) == (batch.segment, batch.offset) else 0
        if done and batch.end != cursor.end:
            # The cursor counts points in the order of the whole batch, so a part of it cannot be matched up.
            raise WrongState(
                f"{log.path} is incomplete: it lacks records that the store has partly committed. "
                "Upload a complete copy of it, or delete it with synod md sync --discard"
            )
        key = keys.cursor(run, log.writer)
        for chunks in points.split(records, done):
            count = sum(len(some) for _, some in chunks)
            done += count
            after = Cursor(batch.segment, batch.offset, batch.end, done) if done < total else _cursor_after(batch)
            conditions = (
                Compare(key, "mod", "=", revision),
                Compare(keys.object(run), "exists", "=", 1),
                Compare(keys.fence(run), "mod", "=", self.header.turn),
                Compare(keys.layout, "mod", "=", backend.db.layout_revision),
            )
            writes = (*await points.writes_for(backend, run, log.writer, chunks), Put(key, encode(after)))
            response = await backend.db.store.execute(Transaction(conditions, writes, ()))
            assert isinstance(response, Transacted)
            if not response.succeeded:
                await require_owned_run(backend, TransactionBuilder(backend.db, reading=True), self.header)
                backend.db.check_layout(await backend.db.get_key(keys.layout))
                await self._reload(log)
                return
            revision = response.revision
            self._positions[log.writer] = Position(after, revision)
            self.points, self.progress_at = self.points + count, now()
            if not after.points:
                return
        raise AssertionError("a cursor counts fewer points than its batch has")

    async def _upload_record(self, log: Log, batch: Batch) -> None:
        (record,) = batch.records
        if isinstance(record, End):
            await self._end(log, batch, record)
            return
        try:
            await self._commit(log, batch, *await self._prepare(log, record))
        except PERMANENT_ERRORS as error:
            await self._commit(log, batch, "skip record", _nothing)
            what = f"{record.name} (its files are at {record.uri})" if isinstance(record, LoggedFile) else record
            self._report(f"run {self.header.id}: the store rejected {what}: {error.reason}")

    async def _commit(
        self, log: Log, batch: Batch, action: str, write: Callable[[TransactionBuilder], Awaitable[list[int] | None]]
    ) -> None:
        """Apply a record together with the cursor after it, unless the cursor has moved."""
        backend, header = self.backend, self.header
        keys, revision = backend.keys, self._positions[log.writer].revision
        key = keys.cursor(header.id, log.writer)

        async def build(txn: TransactionBuilder) -> None:
            await txn.prefetch((key, keys.object(header.id), keys.fence(header.id)))
            item = await txn.get(key)
            if revision == (0 if item is None else item.mod_revision):
                await require_owned_run(backend, txn, header)
                outputs = await write(txn)
                txn.put(key, encode(msgspec.structs.replace(_cursor_after(batch), outputs=outputs or [])))

        await backend.db.transact(action, build, reading=True)
        await self._reload(log)

    async def _prepare(self, log: Log, record: Record) -> tuple[str, Callable[[TransactionBuilder], Awaitable[None]]]:
        """Return the audit action of a record, and the function that adds it to a transaction."""
        backend, run = self.backend, self.header.id
        if isinstance(record, LoggedFile):
            stored = await self._store_files(log, record)
            await (backend.assets.version_type("model") if record.model else define_built_in(backend, FILE_TYPE))
            return "log model" if record.model else "log artifact", lambda txn: register_file(backend, txn, run, stored)

        async def write(txn: TransactionBuilder) -> None:
            match record:
                case Params(values):
                    write_params(backend.db, txn, run, values)
                case Tags(values):
                    await txn.prefetch(backend.keys.tag(run, name) for name in values)
                    for name, value in values.items():
                        before = decode_tag(await txn.get(backend.keys.tag(run, name)))
                        backend.tags.write_tag(txn, run, name, before, value)
                case Input(ref, role):
                    used = ref if isinstance(ref, int) else (await backend.assets.resolve(ref)).id
                    await backend.types.expect_kind(used, "artifact")
                    await backend.writer.link(txn, "input", used, run, role)
            txn.touched[run] = None

        return {Params: "log parameters", Tags: "tag"}.get(type(record), "put input"), write

    async def _store_files(self, log: Log, record: LoggedFile) -> LoggedFile:
        """Upload the record's files if they are still in the spool, and return the updated record."""
        if not record.copy:
            return record
        path = (log.path / record.copy).resolve()
        if not path.is_relative_to(log.path.resolve()):
            raise InvalidValue(f"its copy {record.copy!r} lies outside the spool")
        return await asyncio.to_thread(store_files, record, path, self.header.key, self._storage_options)

    async def _end(self, log: Log, batch: Batch, end: End) -> None:
        run = self.header.id
        try:
            if end.outputs:
                await staging.roll_back(self.backend.db, run)
            try:
                await self._commit_end(log, batch, end, Publication(self.backend, run, end.outputs))
            except UnitTooLarge:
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
            before = await require_owned_run(backend, txn, header)
            if end.state == COMPLETE and needs_lease and is_unfinished(before):
                await txn.require_present(backend.keys.run_markers(header.id)[1], lambda: lease_ended(header.id))
            if not is_unfinished(before):
                if end.state == COMPLETE:
                    raise RunLost(f"execution {header.id} is {before.state}")
                return []
            typedef = await backend.types.type_in(txn, "execution", before.type)
            changes = {"properties": end.properties, "custom": end.custom}
            after = updated_object(typedef, before, changes, state=end.state, error=end.error)
            outputs = await publication.write(txn)
            await write_state(backend, txn, before, after, end.time_ms)
            return outputs

        await self._commit(log, batch, "complete execution" if end.state == COMPLETE else "end execution", write)

    async def artifact(self, external_id: str) -> Artifact | None:
        """Return the artifact that a `LoggedFile` record created, or None."""
        item = await self.backend.db.get_key(self.backend.keys.external(external_id))
        found = None if item is None else await self.backend.reader.get(int(item.value))
        return found if isinstance(found, Artifact) else None

    async def result(self, cursor: Cursor) -> tuple[Execution | None, list[Artifact | None]]:
        """Return the current state of the run and of the outputs that a cursor names."""
        keys = [self.backend.keys.object(each) for each in (self.header.id, *cursor.outputs)]
        run, *outputs = [
            None if item is None else decode_object(item) for item in await self.backend.db.fetch_all(keys, 0)
        ]
        return run if isinstance(run, Execution) else None, [
            each if isinstance(each, Artifact) else None for each in outputs
        ]


def _cursor_after(batch: Batch) -> Cursor:
    return Cursor(batch.segment, batch.end)


async def _nothing(_txn: TransactionBuilder) -> None:
    pass
