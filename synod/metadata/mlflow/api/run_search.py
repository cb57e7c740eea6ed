"""The search of runs, in the derived index."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from synod.metadata.backend import Backend
from synod.metadata.index.definitions import Partition
from synod.metadata.index.engine import DerivedIndex
from synod.metadata.index.view import View
from synod.metadata.mlflow.api.entities import DELETED, DatasetSummary, Run, ViewType
from synod.metadata.mlflow.api.errors import invalid
from synod.metadata.mlflow.api.experiments import ExperimentStore, normalize_id
from synod.metadata.mlflow.api.filters import ATTRIBUTE, TEXT, Grammar, parse_filter, parse_order_by
from synod.metadata.mlflow.api.indexed_search import search_page
from synod.metadata.mlflow.api.paging import validate_max_results
from synod.metadata.mlflow.api.run_projections import RunProjections
from synod.metadata.mlflow.api.run_reader import RunReader
from synod.metadata.mlflow.api.validation import validate_count
from synod.metadata.model import Context
from synod.metadata.model.identifiers import DEFAULT_EXPERIMENT_ID, mlflow_experiment_id
from synod.metadata.query.indexed_runs import RunPartitions
from synod.metadata.query.syntax import LISTS, NULLS, NUMERIC, Condition, Field, Order
from synod.metadata.storage.batching import map_concurrently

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

FOUND_EXPERIMENTS_MAX: Final = 100
"""So many experiments are looked up one by one. For more, all are listed."""

_STAGE: Final = Field(ATTRIBUTE, "lifecycle_stage")
_VIEWS: Final = {
    "ACTIVE_ONLY": Condition(_STAGE, "!=", DELETED),
    "DELETED_ONLY": Condition(_STAGE, "=", DELETED),
    "ALL": Condition(_STAGE, "IS NOT NULL"),
}

_DEFAULT_ORDER: Final = (Order(Field(ATTRIBUTE, "start_time"), descending=True), Order(Field(ATTRIBUTE, "run_id")))
"""It also breaks the ties of any other order."""


class RunSearch:
    """Searches the runs of experiments. Each page shows one revision."""

    def __init__(
        self, backend: Backend, experiments: ExperimentStore, reader: RunReader, index: DerivedIndex | None = None
    ) -> None:
        self._db, self._index = backend.db, index or backend.index or DerivedIndex()
        self._experiments = experiments
        self._reader = reader
        self._partitions = RunPartitions(backend)
        self._projections = RunProjections(backend, reader)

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
        conditions = [*parse_filter(source, GRAMMAR), _VIEWS[view]]
        orders = parse_order_by(order_by, GRAMMAR)
        if len({each.field for each in orders}) < len(orders):
            raise invalid(f"order_by contains duplicate fields: {list(order_by)}.")
        orders = [*([] if orders == [_DEFAULT_ORDER[0]] else orders), *_DEFAULT_ORDER]
        experiments, revision = await self._find_experiments(experiment_ids)
        partitions = [partition for each in experiments for partition in self._partitions_of(each)]
        read = partial(self._read_page, conditions, orders, max_results, token)
        return await self._index.read(self._db, partitions, revision, read)

    async def datasets(self, experiment_ids: Sequence[str]) -> list[DatasetSummary]:
        """Return the distinct data sets and contexts that the runs of experiments used. Raises `MlflowError`."""
        if not experiment_ids:
            raise invalid("The request must specify at least one experiment id.")
        validate_count("experiment ids", len(experiment_ids), DATASET_EXPERIMENTS_MAX)
        experiments, revision = await self._find_experiments(experiment_ids)
        found: list[DatasetSummary] = []
        for each in experiments:
            read = partial(self._read_datasets, mlflow_experiment_id(each))
            found += await self._index.read(self._db, self._partitions_of(each), revision, read)
        return found[:DATASETS_MAX]

    async def _find_experiments(self, experiment_ids: Sequence[str]) -> tuple[list[Context], int]:
        """Return those of the experiments that exist, and the newest revision."""
        wanted = dict.fromkeys(map(normalize_id, experiment_ids))
        revision = await self._reader.revision()
        if len(wanted) > FOUND_EXPERIMENTS_MAX:
            return [
                each for each in await self._experiments.all(revision) if mlflow_experiment_id(each) in wanted
            ], revision
        found = await map_concurrently(lambda each: self._experiments.find(each, revision), list(wanted))
        return [each for each in found if each is not None], revision

    def _partitions_of(self, experiment: Context) -> list[Partition]:
        own = [self._partitions.of_context(experiment.id)] if experiment.id else []
        return [*own, self._partitions.unassigned] if mlflow_experiment_id(experiment) == DEFAULT_EXPERIMENT_ID else own

    async def _read_page(
        self, conditions: Sequence[Condition], orders: Sequence[Order], count: int, token: str | None, view: View
    ) -> tuple[list[Run], str | None]:
        projections = self._projections
        tests = [(projections.of(each.field), each) for each in conditions]
        keys = [(projections.of(field), descending) for field, descending in orders]
        page, token = await search_page(view, tests, keys, count, token)
        runs, metrics = await view.values(projections.run, page), await view.values(projections.metrics, page)
        replace = msgspec.structs.replace
        return [
            replace(run, data=replace(run.data, metrics=own)) for run, own in zip(runs, metrics, strict=True)
        ], token

    async def _read_datasets(self, experiment_id: str, view: View) -> list[DatasetSummary]:
        projection = self._projections.of(Field("dataset", ""))
        await view.load(projection)
        entries = sorted(await view.entries(), key=lambda entry: -entry.key)
        view.unlock()
        used = await view.values(projection, entries)
        return list(dict.fromkeys(DatasetSummary(experiment_id, **each) for own in used for each in own))
