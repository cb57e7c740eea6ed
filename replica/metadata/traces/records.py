"""The records of traces, clustered by experiment and time, with indexes of ids, terms and durations.

A *position* is the inverted start time followed by the id, so that key order is MLflow's default order: newest first.
A *term* is the hash of a field and its value.
"""

from __future__ import annotations

import hashlib
from collections.abc import AsyncIterator, Sequence
from typing import Final

import msgspec

from replica.client import KeyValue
from replica.kv.operations import prefix_end
from replica.metadata.errors import InvalidValue
from replica.metadata.storage.database import Database
from replica.metadata.storage.keys import hexadecimal
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.traces.model import MODEL_ID, NAME_TAG, SESSION, SOURCE_RUN, USER, TraceInfo, TraceRecord

RECORD_BYTES_MAX: Final = 1 << 20
ID_BYTES_MAX: Final = 200
TIME_MS_MAX: Final = 253_402_300_799_999
"""The end of the year 9999, and of the timestamps of Protocol Buffers."""

PAGE_RECORDS: Final = 512

TERMS_MAX: Final = 64
OVERFLOW: Final = b"0" * 16
"""The only term of a trace with more than `TERMS_MAX`, which would not fit a transaction. Every lookup reads it too."""

_DURATIONS: Final = b"~"
_INDEXED_KEYS: Final = frozenset({NAME_TAG, SESSION, USER, MODEL_ID})
_records: Final = msgspec.json.Decoder(TraceRecord)


class PendingLinks(msgspec.Struct):
    """The runs that were linked to a trace that has not arrived, and the time of the last link."""

    runs: list[str]
    time_ms: int


def decode_links(item: KeyValue) -> PendingLinks:
    """Decode the value at a `TraceTable.links_key`."""
    return msgspec.json.decode(item.value, type=PendingLinks)


def decode_record(item: KeyValue) -> TraceRecord:
    """Decode a record. The result is the caller's to change."""
    return _records.decode(item.value)


def position(time_ms: int, trace_id: str = "") -> bytes:
    """Return the position of a trace; without an id, the first one of that time."""
    return hexadecimal(TIME_MS_MAX + 1 - max(-1, min(time_ms, TIME_MS_MAX + 1))) + trace_id.encode()


def duration_rank(duration_ms: int | None) -> bytes:
    """Return 16 digits that sort the longest trace first, and one without a duration last."""
    return b"f" * 16 if duration_ms is None else hexadecimal((1 << 62) - max(-(1 << 62), min(duration_ms, 1 << 62)))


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
        self._db, self._keys = db, db.keys

    def id_key(self, trace_id: str) -> bytes:
        """Return the key that points at a trace's record. Raises `InvalidValue`."""
        if not 0 < len(encoded := trace_id.encode()) <= ID_BYTES_MAX:
            raise InvalidValue(f"a trace id has 1 to {ID_BYTES_MAX} bytes, not {len(encoded)}")
        return self._keys.trace_ids + encoded

    def record_key(self, experiment: int, info: TraceInfo) -> bytes:
        """Return the key of a trace's record."""
        return self._keys.traces + hexadecimal(experiment) + position(info.time_ms, info.trace_id)

    def links_key(self, trace_id: str) -> bytes:
        """Return the key of the runs that were linked to a trace before it arrived."""
        return self._keys.trace_links + trace_id.encode()

    def entries(self, record: TraceRecord) -> dict[bytes, bytes]:
        """Return all keys of a trace, with their values."""
        info, experiment = record.info, hexadecimal(record.experiment)
        place = position(info.time_ms, info.trace_id)
        return {
            self.record_key(record.experiment, info): msgspec.json.encode(record),
            self.id_key(info.trace_id): experiment + place,
            self._keys.trace_terms + experiment + _DURATIONS + duration_rank(info.duration_ms) + place: b"",
            **{self._keys.trace_terms + experiment + each + place: b"" for each in _terms(info)},
        }

    async def read_for_update(self, txn: TransactionBuilder, trace_id: str) -> KeyValue | None:
        """Read a trace's record, and require that it is unchanged at commit."""
        pointer = await txn.get(self.id_key(trace_id))
        return None if pointer is None else await txn.get(self._keys.traces + pointer.value)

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

    async def read(self, trace_ids: Sequence[str], at: int | None = None) -> tuple[list[TraceRecord], int]:
        """Return the records of those traces that exist, in the given order, and the revision."""
        if not trace_ids:
            return [], await self._db.at(at)
        pointers, revision = await self._db.snapshot([self.id_key(each) for each in dict.fromkeys(trace_ids)], at)
        return await self._fetch([item.value for item in pointers if item is not None], revision), revision

    async def pages(self, revision: int, experiment: int | None = None) -> AsyncIterator[list[TraceRecord]]:
        """Yield the records of one experiment or of all, each experiment's newest first."""
        prefix = self._keys.traces + (b"" if experiment is None else hexadecimal(experiment))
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
        owner = hexadecimal(experiment)
        prefix = (self._keys.trace_terms if having else self._keys.traces) + owner + having
        async for items in self._db.scan(prefix + bounds[0], prefix + bounds[1], revision, reverse=reverse, page=page):
            if having:
                yield await self._fetch([owner + item.key[len(prefix) :] for item in items], revision)
            else:
                yield [decode_record(item) for item in items]

    async def scan_longest(
        self, experiment: int, first: bytes, revision: int, page: int
    ) -> AsyncIterator[list[TraceRecord]]:
        """Yield records in the order of `duration_rank` and position, from ``first`` on."""
        owner = hexadecimal(experiment)
        prefix = self._keys.trace_terms + owner + _DURATIONS
        async for items in self._db.scan(prefix + first, prefix_end(prefix), revision, page=page):
            yield await self._fetch([owner + item.key[len(prefix) + 16 :] for item in items], revision)

    async def _fetch(self, pointers: Sequence[bytes], revision: int) -> list[TraceRecord]:
        items = await self._db.fetch_all([self._keys.traces + pointer for pointer in pointers], revision)
        return [decode_record(item) for item in items if item is not None]
