"""Records that a client has overwritten a trace's ``traces.json``, so that every search index reads it again."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from typing import Final

from replica.kv.operations import prefix_end
from synod.metadata.storage.file_paths import STORES, hash_path
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.traces.files import UPLOADED_SPANS
from synod.metadata.traces.model import TraceRecord
from synod.metadata.traces.store import TraceStore

_SPANS_PATH: Final = re.compile(rf"{STORES}/[^/]+/traces/files/t-([^/]+)/{re.escape(UPLOADED_SPANS)}")


def is_uploaded_spans(path: str) -> bool:
    """Return True if a path in the artifact root is that of a trace's ``traces.json``."""
    return _SPANS_PATH.fullmatch(path) is not None


async def note_replacement(traces: TraceStore, path: str) -> None:
    """Count a replacement of such a file in the record of its trace, if that exists."""

    async def count(_txn: TransactionBuilder, record: TraceRecord | None) -> TraceRecord | None:
        if record is not None:
            record.replacements += 1
        return record

    match = _SPANS_PATH.fullmatch(path)
    assert match is not None
    async for trace_id in _candidate_ids(traces, path):
        if hash_path(trace_id).decode() == match[1]:
            await traces.update(trace_id, count)
            return


async def _candidate_ids(traces: TraceStore, path: str) -> AsyncIterator[str]:
    """The path has only a hash of the id. MLflow 3 derives the id from the spans; any other takes a scan of all ids."""
    for span in (await asyncio.to_thread(traces.files.read_spans_at, path) or [])[:1]:
        yield f"tr-{span.trace_id.hex()}"
    db, prefix = traces.backend.db, traces.backend.keys.trace_ids
    async for page in db.scan(prefix, prefix_end(prefix), await db.revision(), keys_only=True):
        for item in page:
            yield item.key.removeprefix(prefix).decode()
