"""What the derived index holds of logged models: those of each experiment, and the fields of a search."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import compress
from typing import Any, get_args

from synod.metadata.backend import Backend
from synod.metadata.index import topics
from synod.metadata.index.definitions import Aspect, Cell, Partition, Projection
from synod.metadata.metrics.names import parse_series_name
from synod.metadata.metrics.summaries import latest_points, point_order
from synod.metadata.mlflow.api.models.entities import DatasetFilter, LoggedModel, ModelStatus
from synod.metadata.mlflow.api.models.logged import LoggedModelStore
from synod.metadata.mlflow.api.models.mapping import to_logged_info
from synod.metadata.model import Artifact, Point, is_deleted
from synod.metadata.objects.params import read_params
from synod.metadata.query.syntax import Field
from synod.metadata.storage.id_scan import list_ids
from synod.metadata.storage.keys import EdgeCode, type_number


class LoggedProjections:
    """Defines the partitions and projections, and reads them from the store."""

    def __init__(self, backend: Backend, models: LoggedModelStore) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._models = models
        self.active = Projection("logged model active", (Aspect.OBJECT,), self._load_active)
        """True, or None for a model that is deleted."""
        aspects = (Aspect.OBJECT, Aspect.TAGS, Aspect.PARAMS, Aspect.METRICS, Aspect.EDGES)
        self.model = Projection("logged model", aspects, self._load_models, LoggedModel)
        """For the active models of a page."""

    def partition(self, experiment: int, number: int) -> Partition:
        """Return the members of an experiment that have the type with this number."""

        async def select(ids: Sequence[int], revision: int) -> Iterable[int]:
            ids = [each for each in ids if type_number(each) == number]
            edges = [self._keys.edge_at(experiment, EdgeCode.MEMBERS, each) for each in ids]
            return compress(ids, await self._db.fetch_all(edges, revision))

        members = partial(list_ids, self._db, self._keys.edges_of(experiment, EdgeCode.MEMBERS), [number])
        return Partition(f"logged models:{experiment}", [topics.of_context(experiment)], members, select)

    def of(self, field: Field) -> Projection:
        """Return the projection of an attribute, a tag or a parameter. A status is given as its number."""
        name = f"logged model {field.entity} {field.key}"
        if field.entity == "tag":
            return Projection(name, (Aspect.TAGS,), partial(self._backend.tags.read_tag, field.key))
        if field.entity == "param":
            return Projection(name, (Aspect.PARAMS,), partial(self._load_param, field.key))
        if field.key == "experiment_id":
            return Projection(name, (Aspect.EDGES,), self._load_homes)
        return Projection(name, (Aspect.OBJECT,), partial(self._load_attribute, field.key))

    def metric(self, key: str | None, *filters: Sequence[DatasetFilter]) -> Projection:
        """Return the latest value of a metric, or of any, among the points that pass each list of data sets."""
        labels = [[(each.dataset_name, each.dataset_digest) for each in datasets] for datasets in filters]
        name = f"logged model metric {json.dumps([key, *labels])}"
        return Projection(name, (Aspect.METRICS,), partial(self._load_metric, key, filters))

    async def _load_models(self, ids: Sequence[int], revision: int) -> list[Cell]:
        models = await self._models.describe(await self._backend.assets.artifacts(ids, revision), revision)
        return await self._depend_on_contexts(ids, models, revision)

    async def _load_homes(self, ids: Sequence[int], revision: int) -> list[Cell]:
        return await self._depend_on_contexts(ids, await self._models.experiment_ids(ids, revision), revision)

    async def _depend_on_contexts(self, ids: Sequence[int], values: Sequence[Any], revision: int) -> list[Cell]:
        """The home of a model in several experiments can change when one of those is renamed or deleted."""
        contexts = await self._backend.reader.neighbour_ids(ids, EdgeCode.CONTEXTS, revision)
        return [
            Cell(value, depends=[(each, Aspect.OBJECT) for each in contexts[model] if len(contexts[model]) > 1])
            for model, value in zip(ids, values, strict=True)
        ]

    async def _load_active(self, ids: Sequence[int], revision: int) -> list[bool | None]:
        models = await self._backend.reader.read_stored(ids, revision)
        return [(isinstance(each, Artifact) and not is_deleted(each)) or None for each in models]

    async def _load_attribute(self, name: str, ids: Sequence[int], revision: int) -> list[Any]:
        def read(model: Artifact) -> Any:
            value = getattr(to_logged_info(model, {}), name)
            return get_args(ModelStatus).index(value) if name == "status" else value

        models = await self._backend.reader.read_stored(ids, revision)
        return [read(each) if isinstance(each, Artifact) else None for each in models]

    async def _load_param(self, name: str, ids: Sequence[int], revision: int) -> list[str | None]:
        params = await read_params(self._db, ids, revision, [name])
        return [str(params[each][name]) if name in params[each] else None for each in ids]

    async def _load_metric(
        self, key: str | None, filters: Sequence[Sequence[DatasetFilter]], ids: Sequence[int], revision: int
    ) -> list[float | None]:
        def counts(series: str) -> bool:
            own_key, _, name, digest = parse_series_name(series, None)
            return key in {None, own_key} and all(_is_on(name, digest, datasets) for datasets in filters)

        def latest(points: dict[str, Point]) -> float | None:
            counted = [point for series, point in points.items() if counts(series)]
            return max(counted, key=point_order).value if counted else None

        return [latest(latest_points(each)) for each in await self._backend.summaries.read(ids, None, revision)]


def _is_on(name: str | None, digest: str | None, datasets: Sequence[DatasetFilter]) -> bool:
    """Return True if a data set is one of ``datasets``, or there are none. A filter without a digest matches any."""
    return not datasets or any(
        each.dataset_name in {"", name} and each.dataset_digest in {"", digest} for each in datasets
    )
