"""Search of logged models, in the derived index."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, get_args

from synod.metadata.backend import Backend
from synod.metadata.index.definitions import Projection
from synod.metadata.index.engine import DerivedIndex
from synod.metadata.index.view import View
from synod.metadata.mlflow.api.errors import invalid
from synod.metadata.mlflow.api.experiments import ExperimentStore
from synod.metadata.mlflow.api.filters import ATTRIBUTE, ORDERS_MAX, TEXT, Grammar, parse_filter
from synod.metadata.mlflow.api.indexed_search import search_page
from synod.metadata.mlflow.api.models.entities import DatasetFilter, LoggedModel, ModelOrder, ModelStatus
from synod.metadata.mlflow.api.models.logged import LoggedModelStore
from synod.metadata.mlflow.api.models.logged_projections import LoggedProjections
from synod.metadata.mlflow.api.paging import validate_max_results
from synod.metadata.mlflow.api.validation import validate_count
from synod.metadata.model import LOGGED_MODEL_TYPE, is_deleted
from synod.metadata.query.syntax import LISTS, NUMERIC, Condition, Field
from synod.metadata.storage.batching import map_concurrently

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

_PRESENT: Final = Condition(Field("", ""), "IS NOT NULL")


class LoggedModelSearch:
    """Searches logged models."""

    def __init__(
        self, backend: Backend, experiments: ExperimentStore, models: LoggedModelStore, index: DerivedIndex
    ) -> None:
        self._backend, self._db = backend, backend.db
        self._experiments = experiments
        self._models, self._index = models, index
        self._projections = LoggedProjections(backend, models)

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
        validate_count("fields in order_by", len(order_by), ORDERS_MAX)
        conditions = [_with_status_numbers(each) for each in parse_filter(filter, GRAMMAR)]
        projections, on_metrics = self._projections, any(each.field.entity == "metric" for each in conditions)
        tests = [
            (
                projections.metric(each.field.key, datasets)
                if each.field.entity == "metric"
                else projections.of(each.field),
                each,
            )
            for each in conditions
        ]
        tests.append((projections.active, _PRESENT))
        if datasets and not on_metrics:
            tests.append((projections.metric(None, datasets), _PRESENT))
        orders = [*order_by, ModelOrder(_TIMES[0], False), ModelOrder("model_id")]
        keys = [(self._sort_projection(each, datasets), not each.ascending) for each in orders]
        revision = await self._db.revision()
        if on_metrics or datasets or any("." in each.field_name for each in order_by):
            revision = await self._backend.summaries.with_summaries(revision, None)
        wanted = list(dict.fromkeys(experiment_ids))
        experiments = await map_concurrently(lambda each: self._experiments.find(each, revision), wanted)
        if (typedef := await self._backend.types.find_type("artifact", LOGGED_MODEL_TYPE, revision)) is None:
            return [], None
        active = [each for each in experiments if each is not None and not is_deleted(each)]

        async def read(view: View) -> tuple[list[LoggedModel], str | None]:
            page, following = await search_page(view, tests, keys, max_results, token)
            return await view.values(projections.model, page), following

        partitions = [projections.partition(each.id, typedef.number) for each in active]
        return await self._index.read(self._db, partitions, revision, read)

    def _sort_projection(self, order: ModelOrder, datasets: Sequence[DatasetFilter]) -> Projection:
        entity, dot, key = order.field_name.partition(".")
        name = GRAMMAR.aliases.get(entity, entity)
        if (entity != "metrics") if dot else (name not in GRAMMAR.orders):
            available = ", ".join(sorted(GRAMMAR.orders))
            raise invalid(
                f"Invalid order by field name {order.field_name[:80]!r}; available: metrics.KEY, {available}."
            )
        if not dot:
            return self._projections.of(Field(ATTRIBUTE, name))
        own = [[DatasetFilter(order.dataset_name, order.dataset_digest)]] * bool(
            order.dataset_name or order.dataset_digest
        )
        return self._projections.metric(key, datasets, *own)


def _with_status_numbers(condition: Condition) -> Condition:
    if condition.field != Field("attribute", "status"):
        return condition
    if not set(condition.constants) <= _STATUS_NUMBERS.keys():
        raise invalid(f"Unknown model status in filter; available: {', '.join(_STATUS_NUMBERS)}.")
    return condition.map_constants(_STATUS_NUMBERS.get)
