"""Search of logged models. The members of the experiments are filtered and sorted in memory."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, get_args

import msgspec

from replica.metadata.backend import Backend
from replica.metadata.errors import UnknownType
from replica.metadata.identifiers import mlflow_experiment_id
from replica.metadata.mlflow.entities import Metric
from replica.metadata.mlflow.errors import invalid
from replica.metadata.mlflow.experiments import ExperimentStore
from replica.metadata.mlflow.filters import TEXT, Grammar, parse_filter
from replica.metadata.mlflow.models.entities import DatasetFilter, LoggedModel, LoggedModelInfo, ModelOrder, ModelStatus
from replica.metadata.mlflow.models.logged import LoggedModelStore
from replica.metadata.mlflow.models.mapping import to_logged_info
from replica.metadata.mlflow.paging import SortKey, paginate, validate_max_results
from replica.metadata.model import LOGGED_MODEL_TYPE, Artifact, is_deleted
from replica.metadata.objects.params import read_params
from replica.metadata.objects.tags import decode_tag
from replica.metadata.query.evaluator import select
from replica.metadata.query.syntax import LISTS, NUMERIC, Condition, Field
from replica.metadata.storage.keys import EdgeCode, trailing_id, type_range

PAGE_MODELS: Final = 50

_STATUS_PREFIX: Final = "LOGGED_MODEL_"
_STATUS_NUMBERS: Final = {
    each.removeprefix(_STATUS_PREFIX).removeprefix("STATUS_").removeprefix("UPLOAD_"): number
    for number, each in enumerate(get_args(ModelStatus))
}
_TIMES: Final = ("creation_timestamp_ms", "last_updated_timestamp_ms")
_TEXTS: Final = ("model_id", "experiment_id", "name", "artifact_uri", "model_type", "source_run_id", "status_message")

GRAMMAR: Final = Grammar(
    operators={
        **{f"attribute.{each}": NUMERIC for each in _TIMES},
        **{f"attribute.{each}": TEXT | LISTS for each in _TEXTS},
        "attribute.status": frozenset({"=", "!="}) | LISTS,
        "metric": NUMERIC,
        "param": TEXT | LISTS,
        "tag": TEXT | LISTS,
    },
    orders=frozenset((*_TIMES, *_TEXTS, "status")),
    aliases={
        "creation_time": "creation_timestamp_ms",
        "creation_timestamp": "creation_timestamp_ms",
        "last_updated_timestamp": "last_updated_timestamp_ms",
        "artifact_location": "artifact_uri",
    },
)


class _Row(msgspec.Struct):
    model: Artifact
    info: LoggedModelInfo
    metrics: list[Metric] = []
    """The points that the search needs."""


class LoggedModelSearch:
    """Searches logged models."""

    def __init__(self, backend: Backend, experiments: ExperimentStore, models: LoggedModelStore) -> None:
        self._backend, self._db = backend, backend.db
        self._experiments = experiments
        self._models = models

    async def search(
        self,
        experiment_ids: Sequence[str],
        filter: str = "",
        *,
        datasets: Sequence[DatasetFilter] = (),
        max_results: int = PAGE_MODELS,
        order_by: Sequence[ModelOrder] = (),
        token: str | None = None,
    ) -> tuple[list[LoggedModel], str | None]:
        """Return a page of models, by default the newest first, and the token of the next. Raises `MlflowError`.

        Only points on one of ``datasets`` count, and without a condition on a metric, a model must have such a point.
        """
        validate_max_results(max_results)
        if not all(each.dataset_name for each in datasets):
            raise invalid("`dataset_name` in the `datasets` clause must be specified.")
        conditions = [_with_status_numbers(each) for each in parse_filter(filter, GRAMMAR)]
        on_metrics = [each for each in conditions if each.field.entity == "metric"]
        keys = [_sort_key(each, datasets) for each in (*order_by, ModelOrder(_TIMES[0], False), ModelOrder("model_id"))]
        revision = await self._db.revision()
        rows = await self._candidates(experiment_ids, revision)
        for condition in conditions:
            if condition not in on_metrics:
                rows = select(rows, await self._values(rows, condition, revision), condition)
        needed = {each.field.key for each in on_metrics}
        needed |= {each.field_name.partition(".")[2] for each in order_by if "." in each.field_name}
        any_point = bool(datasets and not on_metrics)
        for row in rows if needed or any_point else ():
            row.metrics = await self._models.metrics(row.model, revision, None if any_point else needed)
        if any_point:
            rows = [row for row in rows if any(_is_on(each, datasets) for each in row.metrics)]
        for condition in on_metrics:
            rows = select(rows, [_latest(row.metrics, condition.field.key, datasets) for row in rows], condition)
        page, following = paginate(rows, keys, max_results, token)
        return await self._models.describe([each.model for each in page], revision), following

    async def _candidates(self, experiment_ids: Sequence[str], revision: int) -> list[_Row]:
        experiments = [await self._experiments.find(each, revision) for each in dict.fromkeys(experiment_ids)]
        try:
            number = (await self._backend.types.type_at(revision, LOGGED_MODEL_TYPE, "artifact")).number
        except UnknownType:
            return []
        rows: dict[int, _Row] = {}
        for experiment in [each for each in experiments if each is not None and not is_deleted(each)]:
            members = self._db.keys.edges_of(experiment.id, EdgeCode.MEMBERS)
            async for page in self._db.scan(*type_range(members, number), revision, keys_only=True):
                for each in await self._backend.reader.read_stored([trailing_id(item.key) for item in page], revision):
                    if isinstance(each, Artifact) and not is_deleted(each):
                        rows[each.id] = _Row(each, to_logged_info(each, {}, mlflow_experiment_id(experiment)))
        return list(rows.values())

    async def _values(self, rows: Sequence[_Row], condition: Condition, revision: int) -> list[Any]:
        entity, key = condition.field.entity, condition.field.key
        ids = [row.model.id for row in rows]
        if entity == "tag":
            items = await self._db.fetch_all([self._db.keys.tag(each, key) for each in ids], revision)
            return [decode_tag(item) for item in items]
        if entity == "param":
            params = await read_params(self._db, ids, revision, [key])
            return [str(params[each][key]) if key in params[each] else None for each in ids]
        return [_attribute(row.info, key) for row in rows]


def _attribute(info: LoggedModelInfo, name: str) -> Any:
    return get_args(ModelStatus).index(info.status) if name == "status" else getattr(info, name)


def _with_status_numbers(condition: Condition) -> Condition:
    if condition.field != Field("attribute", "status"):
        return condition
    if not set(condition.constants) <= _STATUS_NUMBERS.keys():
        raise invalid(f"Unknown model status in filter; available: {', '.join(_STATUS_NUMBERS)}.")
    return condition.map_constants(_STATUS_NUMBERS.get)


def _is_on(metric: Metric, datasets: Sequence[DatasetFilter]) -> bool:
    """Return True if a point was measured on one of the data sets. A filter without a digest matches any."""
    return not datasets or any(
        each.dataset_name in {"", metric.dataset_name} and each.dataset_digest in {"", metric.dataset_digest}
        for each in datasets
    )


def _latest(metrics: Sequence[Metric], key: str, *filters: Sequence[DatasetFilter]) -> float | None:
    """Return the value with the highest step, then timestamp, then value."""
    points = [
        (each.step or 0, each.timestamp, float(each.value))
        for each in metrics
        if each.key == key and all(_is_on(each, datasets) for datasets in filters)
    ]
    return max(points)[2] if points else None


def _sort_key(order: ModelOrder, datasets: Sequence[DatasetFilter]) -> SortKey[_Row]:
    entity, dot, key = order.field_name.partition(".")
    name = GRAMMAR.aliases.get(entity, entity)
    if (entity != "metrics") if dot else (name not in GRAMMAR.orders):
        available = ", ".join(sorted(GRAMMAR.orders))
        raise invalid(f"Invalid order by field name {order.field_name[:80]!r}; available: metrics.KEY, {available}.")
    own = [DatasetFilter(order.dataset_name, order.dataset_digest)]
    value: Callable[[_Row], Any] = (
        (lambda row: _latest(row.metrics, key, datasets, own)) if dot else (lambda row: _attribute(row.info, name))
    )
    return value, not order.ascending
