"""`TraceStore`: keeps the records of traces and their files consistent, and reads and writes whole traces."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias
from weakref import WeakValueDictionary

import msgspec

from replica.client.errors import NotCommitted
from synod.filestore.errors import ContentError, NoData
from synod.metadata.backend import Backend
from synod.metadata.model import now_ms
from synod.metadata.storage.addresses import root_uri
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.claims import ClaimReader
from synod.metadata.storage.database import Database
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.traces.files import TRACE_BYTES_MAX, UPLOADED_SPANS, TraceFiles, digest_of, merge_spans
from synod.metadata.traces.model import COST, DERIVED_TAGS, TOKEN_USAGE, Span, SpanBatch, Trace, TraceRecord
from synod.metadata.traces.records import TraceTable, decode_record

Change: TypeAlias = Callable[[TransactionBuilder, TraceRecord | None], Awaitable[TraceRecord | None]]
"""Given a trace's record, returns the new one; None stands for no trace. It may be called repeatedly."""

BATCHES_MAX: Final = 32
"""A trace with more span files has its last ones merged."""

UNCOMMITTED_MS: Final = 3_600_000
"""A younger file may belong to a transaction that has yet to commit, so gc leaves it whatever the grace period."""


class WrittenBatch(NamedTuple):
    """A span file that no record names yet, and what is needed to write it again."""

    batch: SpanBatch
    spans: Sequence[Span]
    time_ms: int
    """When the write began."""


def split_by_size(records: Iterable[TraceRecord]) -> list[list[TraceRecord]]:
    """Split records into groups whose spans may be in memory together."""
    groups: list[list[TraceRecord]] = []
    size = 0
    for record in records:
        if not groups or size > TRACE_BYTES_MAX // 8 or len(groups[-1]) == 32:
            groups.append([])
            size = 0
        groups[-1].append(record)
        size += sum(batch.size for batch in record.batches)
    return groups


async def open_traces(
    backend: Backend, artifacts: str | os.PathLike[str] | None = None, storage_options: Mapping[str, Any] | None = None
) -> TraceStore:
    """Return a store's traces, with their files in the roots that `find_roots` returns."""
    _, options = await backend.db.artifact_root.locate(artifacts, storage_options, write=True)
    return TraceStore(backend, await find_roots(backend.db, artifacts), options)


async def find_roots(db: Database, artifacts: str | os.PathLike[str] | None = None) -> list[str]:
    """Return where the files of traces may be: in ``artifacts``, the root last written to, and the defaults."""
    await db.open_nearby()
    (recorded,) = await db.fetch_nearby([db.keys.trace_root])
    last_used, default = recorded.value.decode() if recorded else "", (await db.artifact_root.locate()).root
    return list(filter(None, [os.fspath(artifacts or ""), last_used, default, root_uri(None)]))


class TraceStore:
    """The traces of one metadata store, with their files in ``roots``. Use it on one event loop.

    Invariant: every span file that a trace's current record names exists. Files and records share no transaction, so
    the order of steps keeps it:

    - A file is written before the commit that names it, and is never changed. If that commit is so late that gc may
      have taken the file for garbage, the writer replaces it by a new one before it reports success.
    - A file is removed only after the commit that drops it, or if certainly none has named it. After a request
      without an answer it stays, and so does a dropped one while a backup may read it.

    A crash can therefore leave a file that no record names, which garbage collection finds. A reader with an outdated
    record can miss a file, and then reads the record again.
    """

    def __init__(
        self, backend: Backend, roots: Sequence[str], storage_options: Mapping[str, Any] | None = None
    ) -> None:
        self.backend, self._db, self._keys = backend, backend.db, backend.keys
        self.table = TraceTable(backend.db)
        self.files = TraceFiles(roots, backend.keys.prefix.decode(), storage_options)
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._root_recorded = False

    async def update(self, trace_id: str, change: Change, prefetch: Sequence[bytes] = ()) -> TraceRecord | None:
        """Change one record in one transaction, and return the result."""
        root, recorded = self.files.roots[0], await self._db.artifact_root.recorded(refresh=False)
        is_external = recorded is not None and recorded.root != root

        async def build(txn: TransactionBuilder) -> tuple[TraceRecord | None, bool]:
            before = await self.table.read_for_update(txn, trace_id)
            after = await change(txn, None if before is None else decode_record(before))
            if is_external and after and (before is None or after.batches != decode_record(before).batches):
                after.external_root = root
            self.table.write(txn, before, after)
            created = before is None and after is not None
            if created and not self._root_recorded:
                txn.put(self._keys.trace_root, root.encode())
            return after, created

        keys = [self.table.keys.id(trace_id), self.table.keys.links(trace_id), *prefetch]
        # A client sends the parts of a trace concurrently. Queueing them is cheaper than their conflicts.
        async with self._locks.setdefault(trace_id, asyncio.Lock()):
            record, created = await self._db.transact(None, build, prefetch=keys)
        self._root_recorded |= created
        return record

    async def commit_batch(
        self, trace_id: str, written: WrittenBatch, change: Change, prefetch: Sequence[bytes] = ()
    ) -> TraceRecord | None:
        """Like `update`, for a change that may add a new file. Removes the file if no record ever named it."""
        batch, unanswered, unused = written.batch, self._db.unanswered, False
        try:
            record = await self.update(trace_id, change, prefetch)
            unused = record is None or batch not in record.batches
        except NotCommitted:
            unused = True
            raise
        finally:
            if unused and unanswered == self._db.unanswered:
                with suppress(OSError, ContentError):  # gc finds it
                    await asyncio.to_thread(self.files.remove_batches, [batch])
        return await self._rewrite_if_late(record, written)

    async def _rewrite_if_late(self, record: TraceRecord | None, written: WrittenBatch) -> TraceRecord | None:
        """Replace a file whose commit was late. Half of `UNCOMMITTED_MS` is left for the difference of clocks."""
        if record is None or written.batch not in record.batches or now_ms() - written.time_ms < UNCOMMITTED_MS // 2:
            return record
        again = await self.write_batch(written.spans)

        async def replace(_txn: TransactionBuilder, current: TraceRecord | None) -> TraceRecord | None:
            if current is not None:
                current.batches = [again.batch if each == written.batch else each for each in current.batches]
            return current

        return await self.commit_batch(record.info.trace_id, again, replace)

    async def write_batch(self, spans: Sequence[Span]) -> WrittenBatch:
        """Write a span file, for `commit_batch`."""
        store, time_ms = await self.backend.files.identity.ensure(), now_ms()
        return WrittenBatch(await asyncio.to_thread(self.files.write_batch, store, spans), spans, time_ms)

    async def spans(self, record: TraceRecord) -> list[Span]:
        """Return the spans in a trace's batches; none if it has been deleted since. Raises `ContentError`."""
        while record.batches:
            try:
                return await asyncio.to_thread(self.files.read_batches, record.batches)
            except NoData:
                current, _ = await self.table.read([record.info.trace_id])
                if not current:
                    break
                if current[0].batches == record.batches:
                    raise
                record = current[0]  # its files were merged
        return []

    async def spans_of_all(self, records: Sequence[TraceRecord]) -> list[list[Span]]:
        """Like `spans`, for several traces. Local files are read by one thread, and remote ones concurrently."""
        if self.files.is_local:
            with suppress(NoData):
                return await asyncio.to_thread(lambda: [self.files.read_batches(each.batches) for each in records])
        return await map_concurrently(self.spans, records)

    async def compact(self, record: TraceRecord) -> None:
        """Merge a trace's last files. An earlier one joins only if it is not much larger, so few are rewritten."""
        merged = record.batches[-2:]
        for earlier in reversed(record.batches[:-2]):
            if earlier.size > 2 * sum(batch.size for batch in merged) and len(merged) >= BATCHES_MAX // 2:
                break
            merged.insert(0, earlier)
        try:
            written = await self.write_batch(await asyncio.to_thread(self.files.read_batches, merged))
        except NoData:  # another writer has merged them
            return
        where = slice(len(record.batches) - len(merged), len(record.batches))

        async def replace(_txn: TransactionBuilder, current: TraceRecord | None) -> TraceRecord | None:
            if current is not None and current.batches[where] == merged:
                current.batches[where] = [written.batch]
            return current

        result = await self.commit_batch(record.info.trace_id, written, replace)
        if result and written.batch in result.batches:
            await self._release(merged)

    async def is_pinned(self) -> bool:
        """Return True if a backup may still read files that this client has seen dropped."""
        return bool(await self._db.read_prefix(self._keys.pins, self._db.newest_revision))

    async def write_all(self, experiment: int, traces: Sequence[Trace]) -> int:
        """Store whole traces in place of any with their ids, and return how many differed. Raises `InvalidValue`."""
        await self.backend.files.identity.ensure()
        records, _ = await self.table.read([trace.info.trace_id for trace in traces])
        known = {record.info.trace_id: record for record in records}
        return sum(await map_concurrently(partial(self._write_whole, experiment, known), traces))

    async def _write_whole(self, experiment: int, known: Mapping[str, TraceRecord], trace: Trace) -> bool:
        before, spans = known.get(trace.info.trace_id), merge_spans(trace.spans)
        tags = {key: value for key, value in trace.info.tags.items() if key not in DERIVED_TAGS}
        record = TraceRecord(
            experiment,
            self.backend.files.identity.id,
            msgspec.structs.replace(trace.info, tags=tags),
            before.batches if before else [],
            has_root=any(not span.parent_span_id for span in spans),
            has_usage=TOKEN_USAGE in trace.info.metadata or COST in trace.info.metadata,
            replacements=before.replacements if before else 0,
        )
        if before and before.logged_to == experiment:  # a repeated import does not undo a move
            record.experiment, record.logged_to = before.experiment, experiment
        uploaded = trace.files.get(UPLOADED_SPANS)
        if before and uploaded is not None and await asyncio.to_thread(self.files.has_other_spans, record, uploaded):
            record.replacements += 1
        if trace.files:
            await asyncio.to_thread(self.files.write_uploads, record, trace.files)
        digests = [digest_of(msgspec.json.encode(spans))] if spans else []
        is_same = before is not None and record == msgspec.structs.replace(before, external_root="")
        if is_same and [batch.digest for batch in record.batches] == digests:
            return False
        written = await self.write_batch(spans) if spans else None
        record.batches = [written.batch] if written else []

        async def replace(txn: TransactionBuilder, _current: TraceRecord | None) -> TraceRecord:
            await txn.require_object(self._keys, record.experiment)
            return record

        stored = await self.update(trace.info.trace_id, replace)
        if written:
            await self._rewrite_if_late(stored, written)
        await self._release(before.batches if before else [])
        return True

    async def _release(self, batches: Sequence[SpanBatch]) -> None:
        """Remove files that their record has dropped, or leave them to gc. A store and its copies share files."""
        own = [batch for batch in batches if batch.store == self.backend.files.identity.id]
        if own and not await self.is_pinned():
            claims = ClaimReader(self.backend.files.identity, self.files.options)
            with suppress(OSError, ContentError):
                await asyncio.to_thread(self.files.remove_batches, own, claims)
