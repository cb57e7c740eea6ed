"""What the derived index holds of runs for MLflow's API: the fields of a search, and the runs of its pages."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from replica.kv.operations import Range, prefix_end
from synod.metadata.backend import Backend
from synod.metadata.index.definitions import Aspect, Cell, Projection, Ranking
from synod.metadata.metrics.summaries import latest_points, statistic_index
from synod.metadata.mlflow.api import mapping
from synod.metadata.mlflow.api.entities import Metric, Run
from synod.metadata.mlflow.api.filters import ATTRIBUTE
from synod.metadata.mlflow.api.mapping import RUN_NAME_TAG, SPELLING
from synod.metadata.mlflow.api.run_reader import RunReader
from synod.metadata.model import LOGGED_MODEL_TYPE, Artifact, Execution
from synod.metadata.model.identifiers import PARENT_TAG
from synod.metadata.objects.params import decode_param
from synod.metadata.objects.spellings import format_param
from synod.metadata.query.syntax import Field
from synod.metadata.runs.lifecycle.experiments import read_experiments_of_all
from synod.metadata.storage.index_keys import Index, number_of, parse_numbers
from synod.metadata.storage.keys import EdgeCode, trailing_id

_ATTRIBUTE_ASPECTS: Final = {"status": (Aspect.LIVENESS,), "artifact_uri": (Aspect.EDGES,)}
"""What an attribute depends on besides the object."""


class RunProjections:
    """Defines the projections, and reads their values from the store."""

    def __init__(self, backend: Backend, reader: RunReader) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._reader, self._read_tag = reader, backend.tags.read_tag
        aspects = (Aspect.OBJECT, Aspect.LIVENESS, Aspect.PARAMS, Aspect.TAGS, Aspect.EDGES)
        self.run = Projection("mlflow run", aspects, self._load_runs, Run | None)
        """A run without its metrics, which change far more often."""
        self.metrics = Projection("mlflow run metrics", (Aspect.METRICS,), reader.read_metrics, list[Metric])

    def of(self, field: Field) -> Projection:
        """Return the projection of a field. That of ``dataset`` without a key has all fields of each data set."""
        name, key = f"mlflow run {field.entity} {field.key}", field.key
        if field.entity == ATTRIBUTE:
            return Projection(
                name, (Aspect.OBJECT, *_ATTRIBUTE_ASPECTS.get(key, ())), partial(self._load_attribute, key)
            )
        if field.entity == "metric":
            load, rank = partial(self._load_metric, key), partial(self._rank_metric, key)
            return Projection(name, (Aspect.METRICS,), load, is_small=True, rank=rank)
        if field.entity == "param":
            return Projection(name, (Aspect.PARAMS, Aspect.TAGS), partial(self._load_param, key))
        if field.entity == "dataset":
            return Projection(name, (Aspect.EDGES,), partial(self._load_datasets, key))
        if key == RUN_NAME_TAG:
            return Projection(name, (Aspect.OBJECT,), self._load_names)
        if key == mapping.USER_TAG:
            return Projection(name, (Aspect.TAGS, Aspect.OBJECT), self._load_users)
        if key == PARENT_TAG:
            return Projection(name, (Aspect.TAGS, Aspect.EDGES), self._load_parents)
        return Projection(name, (Aspect.TAGS,), partial(self._load_tag, key))

    async def _load_runs(self, ids: Sequence[int], revision: int) -> list[Cell | None]:
        runs = await self._reader.read_linked(ids, revision, with_metrics=False)
        cells = {}
        for identity, (run, dependencies) in runs.items():
            run.inputs.model_inputs.clear()  # MLflow returns these only for a single run
            cells[identity] = Cell(run, depends=[(each, Aspect.OBJECT) for each in dependencies])
        return list(map(cells.get, ids))

    async def _load_attribute(self, name: str, ids: Sequence[int], revision: int) -> list[Any]:
        reader = self._backend.reader
        runs = await (reader.objects_at if name == "status" else reader.read_stored)(ids, revision)
        experiments = await read_experiments_of_all(self._backend, ids, revision) if name == "artifact_uri" else {}
        return [
            getattr(mapping.to_run_info(run, experiments.get(run.id, ())), name) if isinstance(run, Execution) else None
            for run in runs
        ]

    async def _load_names(self, ids: Sequence[int], revision: int) -> list[str | None]:
        return [name or None for name in await self._load_attribute("run_name", ids, revision)]

    async def _load_metric(self, name: str, ids: Sequence[int], revision: int) -> list[float | None]:
        summaries = await self._backend.summaries.read(ids, [name], revision)
        return [latest_points(items)[name].value if items else None for items in summaries]

    async def _rank_metric(self, name: str, descending: bool, length: int, revision: int) -> Ranking:
        """Read the store's index of last values, which has the latest too. It misses only the runs with a tail."""
        numbers = [each.number for each in await self._backend.types.types_at(revision, "execution")]
        prefixes = [Index(self._keys.value_index(each, statistic_index("last", name)), 32).numbers for each in numbers]
        spans = [Range(each, prefix_end(each), length, descending, True, revision=revision) for each in prefixes]
        (tails,), pages = await asyncio.gather(
            self._db.fetch_pages([Range(self._keys.tails, prefix_end(self._keys.tails), length, revision=revision)]),
            self._db.fetch_pages(spans),
        )
        if tails.more:
            return Ranking([], [])
        ranked: list[tuple[int, int]] = []
        for prefix, page in zip(prefixes, pages, strict=True):
            ranked += zip(*parse_numbers(prefix, page.items), strict=True)
        ranked.sort(reverse=descending)
        # Up to the length of a page that was cut, no type's entries are missing.
        complete = min([length, *(len(page.items) for page in pages if page.more)])
        unranked = [trailing_id(item.key) for item in tails.items]
        return Ranking([(number_of(rank), run) for rank, run in ranked[:complete]], unranked)

    async def _load_param(self, name: str, ids: Sequence[int], revision: int) -> list[str | None]:
        items = await self._db.fetch_all([self._keys.param(each, name) for each in ids], revision)
        values = {each: decode_param(item.value)[1] for each, item in zip(ids, items, strict=True) if item is not None}
        spellings = dict(zip(values, await self._read_tag(SPELLING + name, list(values), revision), strict=True))
        return [format_param(values[each], spellings[each]) if each in values else None for each in ids]

    async def _load_tag(self, name: str, ids: Sequence[int], revision: int) -> list[str | None]:
        return [None] * len(ids) if name.startswith(SPELLING) else await self._read_tag(name, ids, revision)

    async def _load_users(self, ids: Sequence[int], revision: int) -> list[str | None]:
        tags = await self._read_tag(mapping.USER_TAG, ids, revision)
        runs = await self._backend.reader.read_stored(ids, revision)
        return [
            mapping.native_user(run) if tag is None and isinstance(run, Execution) else tag
            for tag, run in zip(tags, runs, strict=True)
        ]

    async def _load_parents(self, ids: Sequence[int], revision: int) -> list[str | None]:
        """Read the tag, or else the edge, which is all that a native run has."""
        tags = dict(zip(ids, await self._read_tag(PARENT_TAG, ids, revision), strict=True))
        untagged = [each for each, tag in tags.items() if tag is None]
        edges = await self._backend.reader.neighbour_ids(untagged, EdgeCode.PARENT_RUN, revision)
        parents = {each: own[0] for each, own in edges.items() if own}
        runs = await self._backend.reader.read_stored(set(parents.values()), revision)
        run_ids = {each.id: each.mlflow_id for each in runs if isinstance(each, Execution)}
        return [run_ids.get(parents[each]) if each in parents else tags[each] for each in ids]

    async def _load_datasets(self, key: str, ids: Sequence[int], revision: int) -> list[Cell]:
        edges = await self._db.fetch_prefixes([self._keys.edges_of(each, EdgeCode.INPUTS) for each in ids], revision)
        inputs = [[(trailing_id(item.key), item.value) for item in own] for own in edges]
        used = await self._backend.reader.read_stored({other for own in inputs for other, _ in own}, revision)
        datasets = {
            each.id: mapping.to_dataset(each)
            for each in used
            if isinstance(each, Artifact) and each.type != LOGGED_MODEL_TYPE
        }

        def describe(identity: int, role: bytes) -> Any:
            tags = {each.key: each.value for each in mapping.input_tags(role.decode())}
            dataset = datasets[identity]
            fields = {"name": dataset.name, "digest": dataset.digest, "context": tags.get(mapping.CONTEXT_TAG)}
            return fields[key] if key else fields

        return [
            Cell(
                [describe(*edge) for edge in own if edge[0] in datasets],
                depends=[(other, Aspect.OBJECT) for other, _ in own],
            )
            for own in inputs
        ]
