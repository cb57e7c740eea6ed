"""The records of traces, clustered by experiment and time, with indexes of ids, terms and durations.

A *term* is the hash of a field and its value.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Sequence
from typing import Final

import msgspec

from replica.client import KeyValue
from replica.kv.operations import prefix_end
from synod.metadata.model import now_ms
from synod.metadata.model.errors import InvalidValue
from synod.metadata.storage.database import Database
from synod.metadata.storage.trace_keys import TIME_MS_MAX, TraceKeys, pointer_to, position
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.traces.model import MODEL_ID, NAME_TAG, SESSION, SOURCE_RUN, USER, TraceInfo, TraceRecord

RECORD_BYTES_MAX: Final = 1 << 20

PAGE_RECORDS: Final = 512

TERMS_MAX: Final = 64
OVERFLOW: Final = b"0" * 16
"""The only term of a trace with more than `TERMS_MAX`, which would not fit a transaction. Every lookup reads it too."""

_INDEXED_KEYS: Final = frozenset({NAME_TAG, SESSION, USER, MODEL_ID})
_records: Final = msgspec.json.Decoder(TraceRecord)


class PendingLinks(msgspec.Struct):
    """The runs that were linked to a trace that has not arrived, and the time of the last link."""

    runs: list[str]
    time_ms: int


def decode_links(item: KeyValue) -> PendingLinks:
    """Decode the value at a `TraceKeys.links`."""
    return msgspec.json.decode(item.value, type=PendingLinks)


def decode_record(item: KeyValue) -> TraceRecord:
    """Decode a record. The result is the caller's to change."""
    return _records.decode(item.value)


def term(entity: str, key: str, value: str) -> bytes:
    """Return the term of a field's value. Terms may collide, so readers check the records."""
    return hashlib.sha256(f"{entity}\0{key}\0{value}".encode()).hexdigest()[:16].encode()


def is_indexed(key: str) -> bool:
    """Return True if the tag or metadata with this key has terms. Most of MLflow's own are the same in all traces."""
    return key in _INDEXED_KEYS or not key.startswith("mlflow.")


SESSION_ASSESSED: Final = term("assessment", SESSION, "")
"""The term of a trace that holds an assessment of its whole session."""


def _terms(info: TraceInfo) -> set[bytes]:
    fields = [("tag", key, value) for key, value in info.tags.items() if is_indexed(key)]
    fields += [("metadata", key, value) for key, value in info.metadata.items() if is_indexed(key)]
    fields += [("attribute", "run_id", run) for run in (*info.runs, info.metadata.get(SOURCE_RUN)) if run is not None]
    fields += [("attribute", "prompt", prompt) for prompt in info.prompts]
    if info.client_request_id is not None:
        fields.append(("attribute", "client_request_id", info.client_request_id))
    if info.state == "ERROR":
        fields.append(("attribute", "status", info.state))
    terms = {term(*field) for field in fields}
    if any(SESSION in assessment.metadata for assessment in info.assessments):
        terms.add(SESSION_ASSESSED)
    return terms if len(terms) <= TERMS_MAX else {OVERFLOW}


class TraceTable:
    """Reads and writes records, and keeps their indexes."""

    def __init__(self, db: Database) -> None:
        self._db, self.keys = db, TraceKeys(db.keys)

    def record_key(self, experiment: int, info: TraceInfo) -> bytes:
        """Return the key of a trace's record."""
        return self.keys.entry(experiment, position(info.time_ms, info.trace_id))

    def entries(self, record: TraceRecord) -> dict[bytes, bytes]:
        """Return all keys of a trace, with their values."""
        info, experiment = record.info, record.experiment
        place = position(info.time_ms, info.trace_id)
        return {
            self.record_key(experiment, info): msgspec.json.encode(record),
            self.keys.id(info.trace_id): pointer_to(experiment, place),
            self.keys.duration_entry(experiment, info.duration_ms, place): b"",
            **{self.keys.entry(experiment, place, each): b"" for each in _terms(info)},
        }

    async def read_for_update(self, txn: TransactionBuilder, trace_id: str) -> KeyValue | None:
        """Read a trace's record, and require that it is unchanged at commit."""
        pointer = await txn.get(self.keys.id(trace_id))
        return None if pointer is None else await txn.get(self.keys.record(pointer.value))

    def write(self, txn: TransactionBuilder, before: KeyValue | None, after: TraceRecord | None) -> None:
        """Create, replace or delete a record. Raises `InvalidValue`."""
        if after is not None and not 0 <= after.info.time_ms <= TIME_MS_MAX:
            raise InvalidValue(f"the time of a trace must be in the years 1970 to 9999, not {after.info.time_ms} ms")
        old = {} if before is None else self.entries(decode_record(before))
        new = {} if after is None else self.entries(after)
        for key in old.keys() - new.keys():
            txn.delete(key)
        for key, value in new.items():
            if len(value) > RECORD_BYTES_MAX:
                raise InvalidValue(
                    f"the summary of a trace, with its tags and assessments, has at most {RECORD_BYTES_MAX >> 20} MiB; "
                    "put large values in spans"
                )
            if old.get(key) != value:
                txn.put(key, value)

    async def add_pending_link(self, txn: TransactionBuilder, trace_id: str, run_id: str) -> None:
        """Link a run to a trace that has not arrived."""
        item = await txn.get(self.keys.links(trace_id))
        runs = [] if item is None else decode_links(item).runs
        txn.put(self.keys.links(trace_id), msgspec.json.encode(PendingLinks(sorted({run_id, *runs}), now_ms())))

    async def pop_pending_links(self, txn: TransactionBuilder, trace_id: str) -> list[str]:
        """Remove the links that preceded a trace, and return their runs."""
        if (item := await txn.get(self.keys.links(trace_id))) is None:
            return []
        txn.delete(item.key)
        return decode_links(item).runs

    async def read(self, trace_ids: Sequence[str], at: int | None = None) -> tuple[list[TraceRecord], int]:
        """Return the records of those traces that exist, in the given order, and the revision."""
        if not trace_ids:
            return [], await self._db.at(at)
        pointers, revision = await self._db.snapshot([self.keys.id(each) for each in dict.fromkeys(trace_ids)], at)
        return await self.fetch([item.value for item in pointers if item is not None], revision), revision

    async def pages(self, revision: int, experiment: int | None = None) -> AsyncIterator[list[TraceRecord]]:
        """Yield the records of one experiment or of all, each experiment's newest first."""
        prefix = self._db.keys.traces if experiment is None else self.keys.entry(experiment)
        async for page in self._db.scan(prefix, prefix_end(prefix), revision, page=PAGE_RECORDS):
            yield [decode_record(item) for item in page]

    async def scan(
        self,
        experiment: int,
        bounds: tuple[bytes, bytes],
        revision: int,
        *,
        having: bytes = b"",
        reverse: bool = False,
        page: int = PAGE_RECORDS,
    ) -> AsyncIterator[list[TraceRecord]]:
        """Yield the records in a range of positions; with ``having``, those with that term."""
        if bounds[0] >= bounds[1]:
            return
        first, last = (self.keys.entry(experiment, bound, having) for bound in bounds)
        async for items in self._db.scan(first, last, revision, reverse=reverse, page=page):
            if having:
                yield await self.fetch([self.keys.pointer(item.key) for item in items], revision)
            else:
                yield [decode_record(item) for item in items]

    async def scan_longest(
        self, experiment: int, first: tuple[int | None, bytes] | None, revision: int, page: int
    ) -> AsyncIterator[list[TraceRecord]]:
        """Yield records by descending duration and then by position, from the pair ``first`` on."""
        prefix = self.keys.durations_of(experiment)
        begin = prefix if first is None else self.keys.duration_entry(experiment, *first)
        async for items in self._db.scan(begin, prefix_end(prefix), revision, page=page):
            yield await self.fetch([self.keys.pointer(item.key) for item in items], revision)

    async def fetch(self, pointers: Sequence[bytes], revision: int) -> list[TraceRecord]:
        """Return the records that exist."""
        items = await self._db.fetch_all([self.keys.record(pointer) for pointer in pointers], revision)
        return [decode_record(item) for item in items if item is not None]
