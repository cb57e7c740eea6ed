"""`SpanIndex`: copies spans from their files into the derived index, and finds those that pass a filter.

A span file never changes, so a trace's rows stay valid while its record names the same files, and a further file adds
to them. An uploaded ``traces.json`` changes no record: each search looks for those that incomplete traces still await.
Only an upload or an import that overwrites one changes the record.
"""

from __future__ import annotations

import asyncio
import json
import sqlite3
import zlib
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from synod.metadata.index.cells import select_entries
from synod.metadata.index.definitions import Aspect, Entry, Projection
from synod.metadata.index.sql import insert_rows, scalar, to_json
from synod.metadata.index.view import View
from synod.metadata.mlflow.api.traces import trigrams
from synod.metadata.mlflow.api.traces.conventions import expected_spans, span_field, to_text
from synod.metadata.mlflow.api.traces.fact_tables import SPANS
from synod.metadata.mlflow.api.traces.projections import Selection, TraceProjections
from synod.metadata.mlflow.api.traces.query import SPAN_LABELS, Check, span_content, span_value
from synod.metadata.storage.batching import batched, map_concurrently
from synod.metadata.traces.files import merge_spans
from synod.metadata.traces.model import SIZE_STATS, Span, TraceInfo, TraceRecord
from synod.metadata.traces.store import TraceStore, split_by_size

UNREAD_MAX: Final = 500
"""With more traces whose files are unread, a search reads them only until its page is full."""

CANDIDATES_MAX: Final = 50_000
"""Trigrams that more traces have do not narrow a search."""

TRACES_AT_ONCE: Final = 500
CONTENT_CHARACTERS_MAX: Final = 4 << 20
"""Of the spans that are written or tested together."""

_CURRENT, _AWAITS_UPLOAD, _UNREAD = range(3)

_SCHEMA: Final = (
    *SPANS.schema,
    # `record` has what locates a trace's files, and `digests` those that have been read.
    (
        "CREATE TABLE IF NOT EXISTS span_sources"
        " (entry INTEGER PRIMARY KEY REFERENCES entries ON DELETE CASCADE, record TEXT, digests TEXT, state INTEGER)"
    ),
    "CREATE INDEX IF NOT EXISTS span_sources_by_state ON span_sources (state)",
    (
        "CREATE TABLE IF NOT EXISTS span_contents"
        " (id INTEGER PRIMARY KEY REFERENCES span_facts ON DELETE CASCADE, span_id TEXT, size INTEGER, content BLOB)"
    ),
)
_LISTED: Final = "(SELECT value FROM json_each(?))"


class _Source(msgspec.Struct, array_like=True):
    entry: int
    record: TraceRecord
    digests: list[str] | None
    """None if the rows cannot be extended by further files."""


class _Encoded(NamedTuple):
    entry: int
    span_id: str
    facts: list[Any]
    size: int
    content: bytes
    words: str


class SpanIndex:
    """The spans of the traces in a view. Methods raise `ContentError` for a missing or damaged file."""

    def __init__(self, traces: TraceStore, projections: TraceProjections) -> None:
        self._traces, self._projections = traces, projections

    async def load(self, view: View, traces: Selection, *, if_few: bool = False) -> bool:
        """Make the rows of traces current. With ``if_few``, return False instead if many have unread files."""
        await traces.load(view, self._sources())
        states = await view.run(partial(_read_states, traces))
        if if_few and list(states.values()).count(_UNREAD) > UNREAD_MAX:
            return False
        for entries in batched(states, TRACES_AT_ONCE):
            await self._read_files(view, await view.run(partial(_read_sources, entries)))
        return True

    async def narrow(self, view: View, checks: Sequence[Check]) -> list[Entry] | None:
        """Return at least those of the loaded traces that have a span that passes the checks, or None for all."""
        if (query := trigrams.to_query(each.condition for each in checks if each.condition)) is None:
            return None
        source = (
            "(SELECT DISTINCT entry FROM span_words CROSS JOIN span_facts ON span_facts.id = span_words.rowid"
            f" CROSS JOIN entries ON entries.id = entry WHERE span_words MATCH ? AND {view.members}"
            f" LIMIT {CANDIDATES_MAX}) CROSS JOIN entries ON id = entry"
        )
        found = await view.run(lambda connection: select_entries(connection, source, [query]))
        return found if len(found) < CANDIDATES_MAX else None

    async def matches(self, view: View, entries: Sequence[Entry], checks: Sequence[Check]) -> dict[int, int]:
        """Return the spans of loaded traces that pass all checks: the id of each one's entry, by that of its row."""
        labels = [each for each in checks if each.field.key in SPAN_LABELS]
        others = [each for each in checks if each.field.key not in SPAN_LABELS]
        found: dict[int, int] = {}
        for batch in batched(entries, TRACES_AT_ONCE):
            rows = await view.run(partial(_read_labels, Selection.of(batch), labels))
            rows = await asyncio.to_thread(_test_labels, rows, labels)
            passed = {row[0]: row[1] for row in rows}
            for ids in _by_size([(row[0], row[2]) for row in rows]) if others else ():
                contents = await view.run(partial(_read_contents, ids))
                for failed in await asyncio.to_thread(_failing, contents, others):
                    del passed[failed]
            found |= passed
        return found

    def _sources(self) -> Projection:
        schema = list(_SCHEMA)
        if definition := trigrams.table_definition():
            schema += (
                f"CREATE VIRTUAL TABLE IF NOT EXISTS span_words {definition}",
                (
                    "CREATE TRIGGER IF NOT EXISTS span_deletion AFTER DELETE ON span_facts"
                    " BEGIN DELETE FROM span_words WHERE rowid = old.id; END"
                ),
            )
        load = partial(self._projections.load, _encode_source)
        return Projection("trace files", (Aspect.OBJECT,), load, write=_write_sources, schema=schema)

    async def _read_files(self, view: View, sources: Sequence[_Source]) -> None:
        by_id = {source.record.info.trace_id: source for source in sources}
        for group in split_by_size(source.record for source in sources):
            own = [by_id[record.info.trace_id] for record in group]
            kept = [_count_kept(source) for source in own]
            unread = [
                msgspec.structs.replace(each, batches=each.batches[at:]) for each, at in zip(group, kept, strict=True)
            ]
            spans = await self._traces.spans_of_all(unread)
            await view.run(partial(_begin, [source.entry for source, at in zip(own, kept, strict=True) if not at]))
            await self._write(view, {source.entry: some for source, some in zip(own, spans, strict=True)}, replace=True)
            await self._add_uploads(view, await view.run(partial(_finish, own)))

    async def _add_uploads(self, view: View, sources: Sequence[_Source]) -> None:
        read = self._traces.files.read_uploaded_spans
        files = await map_concurrently(lambda source: asyncio.to_thread(read, source.record), sources)
        found = zip(sources, files, strict=True)
        if uploads := {source.entry: merge_spans(spans) for source, spans in found if spans is not None}:
            await view.run(partial(_forget_digests, list(uploads), _UNREAD))  # in case this is interrupted
            await self._write(view, uploads, replace=False)
            await view.run(partial(_forget_digests, list(uploads), _CURRENT))

    async def _write(self, view: View, spans: Mapping[int, Sequence[Span]], *, replace: bool) -> None:
        """Add spans in short transactions. ``replace`` says whether they prevail over rows with the same ids."""
        if any(spans.values()):
            encoded = await asyncio.to_thread(
                lambda: [_encode(entry, each) for entry in spans for each in spans[entry]]
            )
            for some in _by_size([(each, each.size) for each in encoded]):
                await view.run(partial(_insert, some, replace))


def _encode_source(record: TraceRecord) -> str:
    metadata = {key: value for key, value in record.info.metadata.items() if key == SIZE_STATS}
    info = TraceInfo(trace_id=record.info.trace_id, time_ms=record.info.time_ms, metadata=metadata)
    source = TraceRecord(record.experiment, record.store, info, record.batches, replacements=record.replacements)
    return msgspec.json.encode(source).decode()


def _write_sources(connection: sqlite3.Connection, entries: Sequence[Entry], records: Sequence[str]) -> None:
    connection.execute(
        f"INSERT INTO span_sources SELECT json_extract(value, '$[0]'), json_extract(value, '$[1]'), 'null', {_UNREAD}"
        " FROM json_each(?) WHERE true ON CONFLICT (entry)"
        " DO UPDATE SET record = excluded.record, state = excluded.state WHERE record != excluded.record",
        [to_json((entry.id, record) for entry, record in zip(entries, records, strict=True))],
    )


def _read_states(traces: Selection, connection: sqlite3.Connection) -> dict[int, int]:
    """Return the state of each of the traces that is not current."""
    if scalar(connection, f"SELECT 1 FROM span_sources WHERE state > {_CURRENT} LIMIT 1") is None:
        return {}
    query = (
        f"SELECT json_group_object(entry, state) FROM ({traces.query}) AS chosen"
        f" CROSS JOIN span_sources ON entry = chosen.id WHERE +state > {_CURRENT}"
    )
    return msgspec.json.decode(scalar(connection, query, [traces.argument]), type=dict[int, int])


def _read_sources(entries: Sequence[int], connection: sqlite3.Connection) -> list[_Source]:
    row = "'[' || entry || ',' || record || ',' || digests || ']'"
    query = f"SELECT group_concat({row}) FROM span_sources WHERE entry IN {_LISTED}"
    return msgspec.json.decode(f"[{scalar(connection, query, [to_json(entries)])}]", type=list[_Source])


def _count_kept(source: _Source) -> int:
    """Return how many of a trace's first files its rows already have."""
    read = source.digests or []
    return len(read) if [batch.digest for batch in source.record.batches[: len(read)]] == read else 0


def _begin(entries: Sequence[int], connection: sqlite3.Connection) -> None:
    connection.execute(f"DELETE FROM span_facts WHERE entry IN {_LISTED}", [to_json(entries)])
    _forget_digests(entries, _UNREAD, connection)


def _finish(sources: Sequence[_Source], connection: sqlite3.Connection) -> list[_Source]:
    """Record that the files of traces have been read, and return those that still lack spans."""
    query = (
        "SELECT json_group_object(entry, spans)"
        f" FROM (SELECT entry, count(*) AS spans FROM span_facts WHERE entry IN {_LISTED} GROUP BY entry)"
    )
    counts = msgspec.json.decode(
        scalar(connection, query, [to_json(each.entry for each in sources)]), type=dict[int, int]
    )
    short = {each.entry: each for each in sources if counts.get(each.entry, 0) < expected_spans(each.record)}
    rows = [
        (
            each.entry,
            msgspec.json.encode(each.record).decode(),
            to_json(batch.digest for batch in each.record.batches),
            _AWAITS_UPLOAD if each.entry in short else _CURRENT,
        )
        for each in sources
    ]
    insert_rows(connection, "REPLACE INTO span_sources", rows)
    return list(short.values())


def _forget_digests(entries: Sequence[int], state: int, connection: sqlite3.Connection) -> None:
    connection.execute(
        f"UPDATE span_sources SET digests = 'null', state = ? WHERE entry IN {_LISTED}", [state, to_json(entries)]
    )


def _encode(entry: int, span: Span) -> _Encoded:
    content = span_content(span)
    texts = [
        content,
        *(span_field(span, key) for key in SPAN_LABELS),
        *(to_text(span.attribute(key)) for key in span.attributes),
    ]
    facts = SPANS.row(span.start_time_unix_nano // 1_000_000, span)
    return _Encoded(
        entry, span.span_id.hex(), facts, len(content), zlib.compress(content.encode(), 1), trigrams.to_words(texts)
    )


def _insert(spans: Sequence[_Encoded], replace: bool, connection: sqlite3.Connection) -> None:
    query = (
        "SELECT json_group_object(entry || ' ' || span_id, id)"
        f" FROM span_facts CROSS JOIN span_contents USING (id) WHERE entry IN {_LISTED}"
    )
    stored = msgspec.json.decode(scalar(connection, query, [to_json({each.entry for each in spans})]))
    earlier = [stored.get(f"{each.entry} {each.span_id}") for each in spans]
    first = 1 + (scalar(connection, "SELECT max(id) FROM span_facts") or 0)
    if replace:
        connection.execute(f"DELETE FROM span_facts WHERE id IN {_LISTED}", [to_json(filter(None, earlier))])
    new = list(enumerate((each for each, row in zip(spans, earlier, strict=True) if replace or row is None), first))
    insert_rows(connection, "INSERT INTO span_facts", [(row, each.entry, *each.facts) for row, each in new])
    insert_rows(
        connection, "INSERT INTO span_contents", [(row, each.span_id, each.size, each.content) for row, each in new]
    )
    if trigrams.table_definition():
        insert_rows(connection, "INSERT INTO span_words (rowid, words)", [(row, each.words) for row, each in new])


def _read_labels(traces: Selection, checks: Sequence[Check], connection: sqlite3.Connection) -> list[list[Any]]:
    """Return the row, the entry and the size of each span, and then the label that each check tests."""
    columns = " || ',' || ".join(["facts.id", "entry", "size", *(f"span_{each.field.key}" for each in checks)])
    query = (
        f"SELECT group_concat('[' || {columns} || ']') FROM ({traces.query}) AS chosen"
        " CROSS JOIN span_facts AS facts ON entry = chosen.id CROSS JOIN span_contents ON span_contents.id = facts.id"
    )
    rows: list[list[Any]] = json.loads(f"[{scalar(connection, query, [traces.argument]) or ''}]")
    return rows


def _test_labels(rows: Sequence[list[Any]], checks: Sequence[Check]) -> list[list[Any]]:
    return [row for row in rows if all(check.test(label) for check, label in zip(checks, row[3:], strict=True))]


def _read_contents(ids: Sequence[int], connection: sqlite3.Connection) -> dict[int, str]:
    query = f"SELECT json_group_object(id, hex(content)) FROM span_contents WHERE id IN {_LISTED}"
    return msgspec.json.decode(scalar(connection, query, [to_json(ids)]), type=dict[int, str])


def _failing(contents: Mapping[int, str], checks: Sequence[Check]) -> list[int]:
    def passes(compressed: str) -> bool:
        content = zlib.decompress(bytes.fromhex(compressed)).decode()
        return all(check.test(span_value(content, check.field)) for check in checks)

    return [row for row, compressed in contents.items() if not passes(compressed)]


def _by_size(items: Sequence[tuple[Any, int]]) -> Iterator[list[Any]]:
    """Split items, given with their sizes, into groups of about `CONTENT_CHARACTERS_MAX`."""
    group, total = [], 0
    for item, size in items:
        group.append(item)
        if (total := total + size) >= CONTENT_CHARACTERS_MAX:
            yield group
            group, total = [], 0
    if group:
        yield group
