"""`TraceSearch`: finds traces. In the order of an index it stops when the page is full; in any other it reads all."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Final

from replica.metadata.backend import Backend
from replica.metadata.batching import map_concurrently
from replica.metadata.identifiers import mlflow_experiment_id
from replica.metadata.lifecycle.experiments import experiments_among
from replica.metadata.mlflow.errors import invalid
from replica.metadata.mlflow.experiments import ExperimentStore
from replica.metadata.mlflow.filters import ATTRIBUTE, parse_filter
from replica.metadata.mlflow.paging import (
    SortKey,
    decode_token,
    paginate,
    position_after,
    sort_items,
    validate_max_results,
)
from replica.metadata.mlflow.traces.query import (
    DEFAULT_ORDER,
    GRAMMAR,
    LONGEST_FIRST,
    TIME,
    TraceFilter,
    getter,
    parse_orders,
)
from replica.metadata.mlflow.validation import validate_count
from replica.metadata.query.syntax import Field, Order
from replica.metadata.storage.trace_keys import TIME_MS_MAX, position
from replica.metadata.traces.files import merge_spans
from replica.metadata.traces.model import SESSION, SIZE_STATS, Span, TraceRecord, parse_json
from replica.metadata.traces.records import OVERFLOW, PAGE_RECORDS, SESSION_ASSESSED
from replica.metadata.traces.store import TraceStore, split_by_size

PAGE_TRACES_MAX: Final = 500
EXPERIMENTS_MAX: Final = 1000


def expected_spans(record: TraceRecord) -> int:
    """Return the number of spans that a complete trace has at least."""
    match parse_json(record.info.metadata.get(SIZE_STATS)):
        case {"num_spans": int(count)}:
            return max(count, 1)
    return 1


class TraceSearch:
    """Reads traces. Methods raise `MlflowError`."""

    def __init__(self, backend: Backend, traces: TraceStore, experiments: ExperimentStore) -> None:
        self._backend = backend
        self._traces, self._table, self._experiments = traces, traces.table, experiments
        self._native_ids: dict[str, int] = {}

    async def read(self, trace_ids: Sequence[str]) -> list[tuple[str, TraceRecord]]:
        """Return the traces that exist, each with MLflow's id of its experiment."""
        records, revision = await self._table.read(trace_ids)
        found = await experiments_among(self._backend, [record.experiment for record in records], revision)
        return [(mlflow_experiment_id(found[each.experiment]), each) for each in records if each.experiment in found]

    async def spans(self, record: TraceRecord) -> list[Span]:
        """Return a trace's spans. If OTLP has not brought them all, the client may have uploaded them as a file."""
        return await self._complete(record, await self._traces.spans(record))

    async def _complete(self, record: TraceRecord, spans: list[Span]) -> list[Span]:
        if len(spans) < expected_spans(record):
            return merge_spans(await asyncio.to_thread(self._traces.files.read_uploaded_spans, record) + spans)
        return spans

    async def locate(self, experiment_ids: Sequence[str]) -> tuple[dict[int, str], int]:
        """Return MLflow's ids of the experiments that exist by native id, and the newest revision."""
        validate_count("experiments", len(experiment_ids), EXPERIMENTS_MAX)
        db = self._traces.backend.db
        known = [(self._native_ids[each], each) for each in experiment_ids if each in self._native_ids]
        # An experiment keeps its id, so the round that chooses the revision can also confirm the known ones.
        items, revision = await db.snapshot([db.keys.object(native_id) for native_id, _ in known] or [db.keys.layout])
        located = dict(pair for pair, item in zip(known, items, strict=False) if item is not None)
        unknown = sorted(set(experiment_ids).difference(located.values()))
        for found in filter(None, await map_concurrently(lambda each: self._experiments.find(each, revision), unknown)):
            located[found.id] = mlflow_experiment_id(found)
            self._native_ids[located[found.id]] = found.id
        return located, revision

    async def search(
        self, experiment_ids: Sequence[str], source: str, order_by: Sequence[str], max_results: int, token: str | None
    ) -> tuple[list[tuple[str, TraceRecord]], str | None]:
        """Return a page of traces as `read` does, and the token of the next."""
        validate_max_results(max_results, PAGE_TRACES_MAX)
        wanted, orders = TraceFilter(parse_filter(source, GRAMMAR)), parse_orders(order_by)
        by_time = orders[0].field == TIME
        bounds = _resume(wanted, orders, token) if token and by_time else _bounds(wanted)
        experiments, revision = await self.locate(experiment_ids)
        keys = [_sort_key(order, experiments) for order in orders]
        if orders == LONGEST_FIRST and not source:
            records, token = paginate(
                await self._longest(experiments, revision, max_results, token), keys, max_results, token
            )
            return [(experiments[record.experiment], record) for record in records], token
        size = min(max(max_results + 2, 64 if source else 0), PAGE_RECORDS) if by_time else PAGE_RECORDS
        reverse = by_time and not orders[0].descending
        best: list[TraceRecord] = []

        async def consume(stream: AsyncIterator[list[TraceRecord]]) -> None:
            async for page in stream:
                matches = sort_items(await self._select(wanted, page), keys)
                best[:] = sort_items(best + matches[position_after(matches, keys, token) :], keys)[: max_results + 1]
                if by_time and page and len(best) > max_results and _is_past(page[-1], best[-1], orders):
                    return

        streams = await self._streams(experiments, wanted, bounds, revision, page=size, reverse=reverse)
        await map_concurrently(consume, streams)
        records, token = paginate(best, keys, max_results, None)
        return [(experiments[record.experiment], record) for record in records], token

    async def matching(
        self, experiments: Mapping[int, str], wanted: TraceFilter, revision: int
    ) -> AsyncIterator[list[TraceRecord]]:
        """Yield all matches, in no particular order."""
        for stream in await self._streams(experiments, wanted, _bounds(wanted), revision):
            async for page in stream:
                yield await self._select(wanted, page)

    async def with_spans(self, records: Sequence[TraceRecord]) -> AsyncIterator[tuple[TraceRecord, list[Span]]]:
        """Yield each record with its spans, of which few are in memory at once."""
        for group in split_by_size(records):
            stored = list(zip(group, await self._traces.spans_of_all(group), strict=True))
            for pair in zip(group, await map_concurrently(lambda each: self._complete(*each), stored), strict=True):
                yield pair

    async def _longest(
        self, experiments: Mapping[int, str], revision: int, count: int, token: str | None
    ) -> list[TraceRecord]:
        """Return more than ``count`` traces of each experiment from its index of durations, if it has so many."""
        first = None
        match decode_token(token, len(LONGEST_FIRST)) if token else None:
            case [int() | None as duration_ms, int(time_ms), str(trace_id)]:
                first = duration_ms, position(time_ms, trace_id)
        scans = [self._table.scan_longest(experiment, first, revision, count + 2) for experiment in experiments]
        pages = await map_concurrently(lambda scan: anext(scan, list[TraceRecord]()), scans)
        return [record for page in pages for record in page]

    async def _streams(
        self,
        experiments: Mapping[int, str],
        wanted: TraceFilter,
        bounds: tuple[bytes, bytes],
        revision: int,
        *,
        page: int = PAGE_RECORDS,
        reverse: bool = False,
    ) -> list[AsyncIterator[list[TraceRecord]]]:
        """Return disjoint streams of candidates, each with its pages in the order of time."""

        async def by_id(trace_ids: list[str]) -> AsyncIterator[list[TraceRecord]]:
            records, _ = await self._table.read(list(filter(None, trace_ids)), revision)
            yield [record for record in records if record.experiment in experiments]

        if (sessions := wanted.session_assessments) is not None:
            always = position(TIME_MS_MAX), position(-1)
            for experiment, having in ((each, term) for each in experiments for term in (SESSION_ASSESSED, OVERFLOW)):
                async for records in self._table.scan(experiment, always, revision, having=having):
                    for info in (record.info for record in records if record.info.metadata.get(SESSION)):
                        shared = (each for each in info.assessments if SESSION in each.metadata)
                        sessions.setdefault(info.metadata[SESSION], []).extend(shared)
        if wanted.ids is not None:
            return [by_id(wanted.ids)]
        return [
            self._table.scan(experiment, bounds, revision, having=having, reverse=reverse, page=page)
            for experiment in experiments
            for having in ((wanted.term, OVERFLOW) if wanted.term else (b"",))
        ]

    async def _select(self, wanted: TraceFilter, records: Sequence[TraceRecord]) -> list[TraceRecord]:
        matches = [record for record in records if wanted.matches(record.info)]
        if not wanted.span_tests:
            return matches
        return [record async for record, spans in self.with_spans(matches) if any(map(wanted.matches_span, spans))]


def _bounds(wanted: TraceFilter) -> tuple[bytes, bytes]:
    return position(wanted.latest_ms), position(wanted.earliest_ms - 1)


def _resume(wanted: TraceFilter, orders: list[Order], token: str) -> tuple[bytes, bytes]:
    """Return the positions that remain after a page of a search in the order of time."""
    (first, last), (time_ms, second, *_) = _bounds(wanted), decode_token(token, len(orders))
    if not isinstance(time_ms, int):
        raise invalid("Invalid page token: it belongs to a search with another order.")
    if orders[0].descending:
        return max(first, position(time_ms, str(second) if orders == DEFAULT_ORDER else "")), last
    return first, min(last, position(time_ms - 1))


def _is_past(scanned: TraceRecord, worst: TraceRecord, orders: list[Order]) -> bool:
    """Return True if no trace that a scan reaches after ``scanned`` can sort before ``worst``."""
    if scanned.info.time_ms == worst.info.time_ms:
        return orders == DEFAULT_ORDER and scanned.info.trace_id >= worst.info.trace_id
    return (scanned.info.time_ms < worst.info.time_ms) == orders[0].descending


def _sort_key(order: Order, experiments: Mapping[int, str]) -> SortKey[TraceRecord]:
    if order.field == Field(ATTRIBUTE, "experiment_id"):
        return (lambda record: int(experiments[record.experiment])), order.descending
    read = getter(order.field)
    return (lambda record: read(record.info)), order.descending
