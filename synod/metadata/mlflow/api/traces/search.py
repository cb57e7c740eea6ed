"""`TraceSearch`: finds traces.

The store keeps traces in the order of time, of duration, and of time for each term. A search that a few pages in those
orders answer never waits for the derived index. Any other goes there.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final, TypeVar

from synod.metadata.backend import Backend
from synod.metadata.index.definitions import Entry
from synod.metadata.index.engine import DerivedIndex
from synod.metadata.index.view import View
from synod.metadata.mlflow.api.errors import invalid
from synod.metadata.mlflow.api.experiments import ExperimentStore
from synod.metadata.mlflow.api.filters import parse_filter
from synod.metadata.mlflow.api.indexed_search import search_page
from synod.metadata.mlflow.api.paging import (
    SortKey,
    decode_token,
    paginate,
    position_after,
    sort_items,
    validate_max_results,
)
from synod.metadata.mlflow.api.traces.conventions import expected_spans
from synod.metadata.mlflow.api.traces.projections import Selection, TraceProjections
from synod.metadata.mlflow.api.traces.query import (
    DEFAULT_ORDER,
    EXPERIMENT_ID,
    GRAMMAR,
    LONGEST_FIRST,
    TIME,
    Check,
    TraceFilter,
    getter,
    parse_orders,
)
from synod.metadata.mlflow.api.traces.span_index import SpanIndex
from synod.metadata.mlflow.api.validation import validate_count
from synod.metadata.model.identifiers import mlflow_experiment_id
from synod.metadata.query.syntax import Order
from synod.metadata.runs.lifecycle.experiments import experiments_among
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.trace_keys import TIME_MS_MAX, position
from synod.metadata.traces.files import merge_spans
from synod.metadata.traces.model import SESSION, Span, TraceRecord
from synod.metadata.traces.records import OVERFLOW, SESSION_ASSESSED
from synod.metadata.traces.store import TraceStore, split_by_size

T = TypeVar("T")

PAGE_TRACES_MAX: Final = 500
EXPERIMENTS_MAX: Final = 1000

SCANNED_PAGES_MAX: Final = 2
FILTERED_PAGE_MIN: Final = 64
"""Pages of each range in the store that a search reads before it turns to the index, and their least size."""


class TraceSearch:
    """Reads traces. Methods raise `MlflowError`."""

    def __init__(self, backend: Backend, traces: TraceStore, experiments: ExperimentStore, index: DerivedIndex) -> None:
        self._backend = backend
        self._traces, self._table, self._experiments = traces, traces.table, experiments
        self._index = index
        self.projections = TraceProjections(backend.db, traces.table)
        self.span_index = SpanIndex(traces, self.projections)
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
            uploaded = await asyncio.to_thread(self._traces.files.read_uploaded_spans, record)
            return merge_spans([*(uploaded or ()), *spans])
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
        bounds = _resume(wanted, orders, token) if token and by_time else wanted.positions
        experiments, revision = await self.locate(experiment_ids)
        await self.add_sessions(wanted, experiments, revision)
        keys, records = [_sort_key(order, experiments) for order in orders], None
        if orders == LONGEST_FIRST and not source:
            records = await self._longest(experiments, revision, max_results, token)
        elif wanted.ids is not None and not wanted.span_checks:
            named, _ = await self._table.read(list(filter(None, wanted.ids)), revision)
            records = [each for each in named if each.experiment in experiments and wanted.matches(each.info)]
        elif (by_time or wanted.term) and not wanted.span_checks:
            scan = _Scan(wanted, orders, keys, max_results, token)
            streams = [
                self._table.scan(each, bounds, revision, having=having, reverse=scan.reverse, page=scan.page_size)
                for each in experiments
                for having in ((wanted.term, OVERFLOW) if wanted.term else (b"",))
            ]
            records = scan.best if all(await map_concurrently(scan.consume, streams)) else None
        if records is not None:
            records, token = paginate(records, keys, max_results, token)
        else:
            read = partial(self._read_page, experiments, wanted, orders, count=max_results, token=token)
            records, token = await self.read_index(experiments, revision, read, with_spans=bool(wanted.span_checks))
        return [(experiments[record.experiment], record) for record in records], token

    async def read_index(
        self, experiments: Mapping[int, str], revision: int, use: Callable[[View], Awaitable[T]], *, with_spans: bool
    ) -> T:
        """Call ``use`` with a view of the experiments' traces."""
        partitions = self.projections.partitions(experiments, with_spans=with_spans)
        return await self._index.read(self._backend.db, partitions, revision, use)

    async def add_sessions(self, wanted: TraceFilter, experiments: Mapping[int, str], revision: int) -> None:
        """Give a filter the assessments of whole sessions, if it needs them."""
        if (sessions := wanted.session_assessments) is not None:
            always = position(TIME_MS_MAX), position(-1)
            for experiment, having in ((each, term) for each in experiments for term in (SESSION_ASSESSED, OVERFLOW)):
                async for records in self._table.scan(experiment, always, revision, having=having):
                    for info in (record.info for record in records if record.info.metadata.get(SESSION)):
                        shared = (each for each in info.assessments if SESSION in each.metadata)
                        sessions.setdefault(info.metadata[SESSION], []).extend(shared)

    async def select(self, view: View, experiments: Mapping[int, str], wanted: TraceFilter) -> Selection:
        """Return all traces whose summaries match."""
        period = Selection.between(view, experiments, wanted.positions)
        # That range is exact for the inclusive bounds that charts have.
        exact = {"=", "<=", ">="}
        checks = [
            each
            for each in wanted.checks
            if not (
                each.field == TIME
                and each.condition
                and each.condition.operator in exact
                and isinstance(each.condition.value, int)
            )
        ]
        if not checks:
            return period
        return Selection.of(await self.projections.filter(view, await period.entries(view), checks, experiments))

    async def matching_spans(self, view: View, traces: Selection, checks: Sequence[Check]) -> dict[int, int]:
        """Like `SpanIndex.matches`, for a selection that need not be loaded."""
        await self.span_index.load(view, traces)
        entries, candidates = await traces.entries(view), await self.span_index.narrow(view, checks)
        return await self.span_index.matches(
            view, entries if candidates is None else list({*entries} & {*candidates}), checks
        )

    async def _read_page(
        self,
        experiments: Mapping[int, str],
        wanted: TraceFilter,
        orders: Sequence[Order],
        view: View,
        *,
        count: int,
        token: str | None,
    ) -> tuple[list[TraceRecord], str | None]:
        projections, spans = self.projections, self.span_index
        period = Selection.between(view, experiments, wanted.positions)
        is_loaded = bool(wanted.span_checks) and await spans.load(view, period, if_few=True)

        async def residual(entries: Sequence[Entry]) -> list[Entry]:
            entries = await projections.filter(
                view, entries, (each for each in wanted.checks if not each.condition), experiments
            )
            if not wanted.span_checks:
                return entries
            if not is_loaded:
                await spans.load(view, Selection.of(entries))
            matched = set((await spans.matches(view, entries, wanted.span_checks)).values())
            return [each for each in entries if each.id in matched]

        tests = [(projections.of(each.field, experiments), each.condition) for each in wanted.checks if each.condition]
        keys = [(projections.of(field, experiments), descending) for field, descending in orders]
        among = await spans.narrow(view, wanted.span_checks) if is_loaded else None
        page, token = await search_page(view, tests, keys, count, token, among=among, residual=residual)
        return await self._table.fetch([bytes.fromhex(each.key) for each in page], view.revision), token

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


class _Scan:
    """Collects one page, and one more trace, from ranges that are each in the order of time."""

    def __init__(
        self,
        wanted: TraceFilter,
        orders: list[Order],
        keys: Sequence[SortKey[TraceRecord]],
        count: int,
        token: str | None,
    ) -> None:
        self._wanted, self._orders, self._keys, self._count, self._token = wanted, orders, keys, count, token
        self._by_time = orders[0].field == TIME
        self.reverse = self._by_time and not orders[0].descending
        self.page_size = max(count + 2, FILTERED_PAGE_MIN if wanted.checks else 0)
        self.best: list[TraceRecord] = []

    async def consume(self, stream: AsyncIterator[list[TraceRecord]]) -> bool:
        """Read a range as far as it can matter. Returns False if that takes too many pages."""
        keys, pages = self._keys, 0
        async for page in stream:
            matches = sort_items([each for each in page if self._wanted.matches(each.info)], keys)
            self.best = sort_items(self.best + matches[position_after(matches, keys, self._token) :], keys)[
                : self._count + 1
            ]
            if (
                self._by_time
                and page
                and len(self.best) > self._count
                and _is_past(page[-1], self.best[-1], self._orders)
            ):
                break
            if (pages := pages + 1) == SCANNED_PAGES_MAX and len(page) == self.page_size:
                return False
        return True


def _resume(wanted: TraceFilter, orders: list[Order], token: str) -> tuple[bytes, bytes]:
    """Return the positions that remain after a page of a search in the order of time."""
    (first, last), (time_ms, second, *_) = wanted.positions, decode_token(token, len(orders))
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
    if order.field == EXPERIMENT_ID:
        return (lambda record: int(experiments[record.experiment])), order.descending
    read = getter(order.field)
    return (lambda record: read(record.info)), order.descending
