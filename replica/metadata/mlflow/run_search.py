"""The search of runs: filters and sorts the rows of a `RunCache`, then reads the runs of one page.

In the default order, conditions are tested on growing batches until the page is full, so a filter that many runs match
reads few values. In any other order, the leading rows are tried first, and all rows are sorted only if those do not
fill the page.
"""

from __future__ import annotations

import heapq
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import compress, repeat
from operator import eq
from typing import Any, Final

from replica.metadata.backend import Backend
from replica.metadata.identifiers import mlflow_experiment_id
from replica.metadata.mlflow.entities import DELETED, DatasetSummary, Run, ViewType
from replica.metadata.mlflow.errors import invalid
from replica.metadata.mlflow.experiments import ExperimentStore, normalize_id
from replica.metadata.mlflow.filters import ATTRIBUTE, TEXT, Grammar, parse_filter, parse_order_by
from replica.metadata.mlflow.paging import (
    SortKey,
    has_null,
    position_after,
    sort_items,
    token_after,
    validate_max_results,
)
from replica.metadata.mlflow.run_cache import DEFAULT_ORDER, Row, RunCache
from replica.metadata.mlflow.run_columns import DATASETS, UNINDEXED, ColumnLoader
from replica.metadata.mlflow.run_reader import RunReader
from replica.metadata.mlflow.validation import validate_count
from replica.metadata.model import Context
from replica.metadata.query.evaluator import compile_condition, select
from replica.metadata.query.syntax import LISTS, NULLS, NUMERIC, Condition, Field, Order

_ATTRIBUTES: Final = {
    "run_id": TEXT | LISTS,
    **dict.fromkeys(("run_name", "user_id", "status", "artifact_uri"), TEXT),
    **dict.fromkeys(("start_time", "end_time"), NUMERIC),
}

GRAMMAR: Final = Grammar(
    operators={
        **{f"attribute.{name}": operators for name, operators in _ATTRIBUTES.items()},
        **{f"dataset.{name}": TEXT | LISTS for name in ("name", "digest", "context")},
        "metric": NUMERIC,
        "param": TEXT | NULLS,
        "tag": TEXT | NULLS,
    },
    orders=frozenset({"metric", "param", "tag", *(f"attribute.{name}" for name in _ATTRIBUTES)}),
    aliases={
        **dict.fromkeys(("created", "Created"), "start_time"),
        **dict.fromkeys(("run name", "Run name", "Run Name"), "run_name"),
    },
)

EXPERIMENTS_MAX: Final = 10_000
DATASET_EXPERIMENTS_MAX: Final = 20
DATASETS_MAX: Final = 1000

FIRST_BATCH: Final = 256

SAMPLE_RANK: Final = 16
"""The bound of the leading rows is the value with this rank in a sample."""

_COSTS: Final = {ATTRIBUTE: 0, "metric": 1, "tag": 1, "param": 2, "dataset": 3}
"""Conditions are tested in this order: in memory, with an index, by one read, by a range read."""

_STAGE: Final = Field(ATTRIBUTE, "lifecycle_stage")
_VIEWS: Final = {
    "ACTIVE_ONLY": [Condition(_STAGE, "!=", DELETED)],
    "DELETED_ONLY": [Condition(_STAGE, "=", DELETED)],
    "ALL": [],
}

_NEWEST_FIRST: Final = Order(Field(ATTRIBUTE, "start_time"), descending=True)
_TIE_BREAKERS: Final[list[SortKey[Row]]] = [
    (lambda row: row.info.start_time, True),
    (lambda row: row.info.run_id, False),
]


class RunSearch:
    """Searches the runs of experiments. Each page shows one revision."""

    def __init__(self, backend: Backend, experiments: ExperimentStore, reader: RunReader) -> None:
        self._experiments = experiments
        self._reader = reader
        self._cache = RunCache(backend, experiments)
        self._columns = ColumnLoader(backend, self._cache)

    async def search(
        self,
        experiment_ids: Sequence[str],
        source: str = "",
        *,
        order_by: Sequence[str] = (),
        view: ViewType = "ACTIVE_ONLY",
        max_results: int = 1000,
        token: str | None = None,
    ) -> tuple[list[Run], str | None]:
        """Return a page of runs, and the token of the next. Raises `MlflowError`."""
        validate_max_results(max_results)
        validate_count("experiment ids", len(experiment_ids), EXPERIMENTS_MAX)
        conditions = sorted(parse_filter(source, GRAMMAR), key=lambda each: _COSTS[each.field.entity])
        orders = parse_order_by(order_by, GRAMMAR)
        if len({each.field for each in orders}) < len(orders):
            raise invalid(f"order_by contains duplicate fields: {list(order_by)}.")
        if orders == [_NEWEST_FIRST]:
            orders = []
        fields = {each.field for each in conditions} | {each.field for each in orders}
        metrics = {field for field in fields if field.entity == "metric"}
        while True:
            async with self._open(experiment_ids) as experiments:
                rows = await self._rows(experiments)
                page, keys = await self._page(rows, [*conditions, *_VIEWS[view]], orders, max_results + 1, token)
                next_token = token_after(page[max_results - 1], keys) if len(page) > max_results else None
                revision = self._cache.revision
                cached = {row.id: self._cache.runs.get(row.id) for row in page[:max_results]}
            runs = await self._read_uncached(cached, revision)
            if not self._columns.correct(metrics, runs, revision):
                return list(runs.values()), next_token

    async def _read_uncached(self, page: dict[int, Run | None], revision: int) -> dict[int, Run]:
        missing = [identity for identity, run in page.items() if run is None]
        for identity, linked in (await self._reader.read_linked(missing, revision)).items():
            linked.run.inputs.model_inputs.clear()  # MLflow returns these only for a single run
            page[identity] = linked.run
            if revision == self._cache.revision:
                self._cache.runs.add(identity, linked)
        return {identity: run for identity, run in page.items() if run is not None}

    async def datasets(self, experiment_ids: Sequence[str]) -> list[DatasetSummary]:
        """Return the distinct data sets and contexts that the runs of experiments used. Raises `MlflowError`."""
        if not experiment_ids:
            raise invalid("The request must specify at least one experiment id.")
        validate_count("experiment ids", len(experiment_ids), DATASET_EXPERIMENTS_MAX)
        async with self._open(experiment_ids) as experiments:
            rows = await self._rows(experiments)
            used = await self._columns.load(DATASETS, rows)
            found = dict.fromkeys(DatasetSummary(row.info.experiment_id, **each) for row in rows for each in used(row))
        return list(found)[:DATASETS_MAX]

    @asynccontextmanager
    async def _open(self, experiment_ids: Sequence[str]) -> AsyncIterator[list[Context]]:
        """Lock the cache at a current revision, and yield those of the experiments that exist."""
        wanted = dict.fromkeys(map(normalize_id, experiment_ids))
        # The round precedes the lock, so that concurrent searches do not wait for each other's.
        earlier, revision = self._cache.revision, await self._reader.revision()
        async with self._cache.lock:
            if revision >= earlier:  # else the store was replaced
                revision = max(revision, self._cache.revision)
            await self._cache.advance(revision)
            if len(wanted) == 1:
                experiment = await self._experiments.find(next(iter(wanted)), revision)
                yield [] if experiment is None else [experiment]
            else:
                experiments = await self._experiments.all(revision)
                yield [experiment for experiment in experiments if mlflow_experiment_id(experiment) in wanted]

    async def _rows(self, experiments: Sequence[Context]) -> list[Row]:
        tables = [await self._cache.rows(each) for each in experiments]
        if len(tables) == 1:
            return tables[0]
        # A native run may belong to several experiments.
        return sorted({row.id: row for each in tables for row in each}.values(), key=DEFAULT_ORDER)

    async def _page(
        self, rows: list[Row], conditions: Sequence[Condition], orders: Sequence[Order], count: int, token: str | None
    ) -> tuple[list[Row], list[SortKey[Row]]]:
        """Return the first ``count`` matches after a token, and the keys that they are sorted by."""
        leading = max(FIRST_BATCH, 4 * count)
        if orders and not token and _COSTS[orders[0].field.entity] <= 1 and len(rows) > 4 * leading:
            # Halves the CPU time of a sorted search of 20,000 runs.
            candidates = _leading(rows, await self._columns.values(orders[0].field, rows), leading, orders[0])
            page, keys = await self._sorted_page(candidates, conditions, orders, count, token)
            if len(page) == count:
                return page, keys
        return await self._sorted_page(rows, conditions, orders, count, token)

    async def _sorted_page(
        self, rows: list[Row], conditions: Sequence[Condition], orders: Sequence[Order], count: int, token: str | None
    ) -> tuple[list[Row], list[SortKey[Row]]]:
        if orders:
            # Sorting needs a value of every row, so first apply the conditions that are no more expensive than that.
            cost = max(1, *(_COSTS[each.field.entity] for each in orders))
            rows = await self._matching(rows, [each for each in conditions if _COSTS[each.field.entity] <= cost])
            conditions = [each for each in conditions if _COSTS[each.field.entity] > cost]
        # A metric without an index entry may be NaN or missing, which matters only among such values.
        exact = has_null(token, len(orders) + len(_TIE_BREAKERS))
        while True:
            keys = [(await self._columns.load(field, rows, exact=exact), descending) for field, descending in orders]
            ordered = sort_items(rows, keys) if keys else rows
            keys += _TIE_BREAKERS
            at = position_after(ordered, keys, token)
            page: list[Row] = []
            size = max(FIRST_BATCH, count)
            while len(page) < count and at < len(ordered):
                page += await self._matching(ordered[at : at + size], conditions)
                at, size = at + size, 4 * size
            page = page[:count]
            if exact or not any(key(row) is UNINDEXED for key, _ in keys[: len(orders)] for row in page):
                return page, keys
            exact = True

    async def _matching(self, rows: list[Row], conditions: Sequence[Condition]) -> list[Row]:
        for condition in conditions:
            field = condition.field
            # NaN satisfies only `!=`, so no other operator has to tell it from a missing value.
            values = await self._columns.values(field, rows, exact=condition.operator == "!=")
            if field.entity == "dataset":
                test = compile_condition(condition)
                rows = list(compress(rows, [any(test(used[field.key]) for used in inputs) for inputs in values]))
            elif condition.operator == "=":
                rows = list(compress(rows, map(eq, values, repeat(condition.value))))
            else:
                rows = select(rows, values, condition)
        return rows


def _leading(rows: Sequence[Row], values: Sequence[Any], count: int, order: Order) -> list[Row]:
    """Return about ``count`` rows, unsorted, whose values precede those of all other rows."""
    stride = max(1, count // SAMPLE_RANK)
    sample = [value for value in values[::stride] if value is not None and value == value]  # noqa: PLR0124 - NaN
    if not sample:
        return []
    if order.descending:
        bound = heapq.nlargest(count // stride, sample)[-1]
        return list(compress(rows, [value is not None and value >= bound for value in values]))
    bound = heapq.nsmallest(count // stride, sample)[-1]
    return list(compress(rows, [value is not None and value <= bound for value in values]))
