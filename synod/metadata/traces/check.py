"""Verification of the records of traces, their indexes, and their span files."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

from synod.filestore.errors import ContentError
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.database import Database
from synod.metadata.traces.files import TraceFiles
from synod.metadata.traces.model import SpanBatch
from synod.metadata.traces.records import TraceTable, decode_record


async def record_faults(db: Database, revision: int) -> AsyncIterator[str]:
    """Yield the faults of the keys. A trace may outlive its experiment, until the next garbage collection."""
    table, expected = TraceTable(db), dict[bytes, bytes]()
    async for page in db.scan_prefix(db.keys.traces, revision):
        for item in page:
            try:
                entries = table.entries(decode_record(item))
            except (ValueError, InvalidValue) as error:
                yield f"{item.key!r} cannot be read: {error}"
                continue
            if entries.pop(item.key, None) is None or any(key in expected for key in entries):
                yield f"the trace at {item.key!r} is misplaced or stored twice"
            expected |= entries
    for prefix in (db.keys.trace_ids, db.keys.trace_terms):
        async for page in db.scan_prefix(prefix, revision):
            for item in page:
                if expected.pop(item.key, None) != item.value:
                    yield f"the index entry {item.key!r} matches no trace"
    for key in expected:
        yield f"{key!r} is missing"


async def file_faults(db: Database, files: TraceFiles, revision: int, *, quick: bool) -> tuple[int, list[str]]:
    """Return the number of span files, and their faults. A ``quick`` check compares only sizes, of local files."""
    if quick and not files.is_local:
        return 0, []
    table, batches = TraceTable(db), list[tuple[str, SpanBatch]]()
    async for page in db.scan_prefix(db.keys.traces, revision):
        for item in page:
            try:
                record = decode_record(item)
            except ValueError:  # `record_faults` reports it
                continue
            batches += [(record.info.trace_id, batch) for batch in record.batches]

    def verify(batch: SpanBatch) -> None:
        path = files.batch_path(batch)
        if not quick:
            files.read_batches([batch])
        elif batch.stored_size not in {file.size for stored in files.stored(path) for file in stored.files().values()}:
            raise ContentError(f"the span file {path} is missing or has another size")

    async def fault(owned: tuple[str, SpanBatch]) -> str:
        trace_id, batch = owned
        try:
            await asyncio.to_thread(verify, batch)
        except (ContentError, OSError) as error:
            if any(batch in record.batches for record in (await table.read([trace_id]))[0]):  # not deleted since
                return f"trace {trace_id}: {error}"
        return ""

    return len(batches), list(filter(None, await map_concurrently(fault, batches)))
