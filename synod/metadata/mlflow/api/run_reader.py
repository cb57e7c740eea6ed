"""Reads whole runs, with their latest metrics, parameters, tags, inputs and outputs, at one revision."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from replica.client import KeyValue
from synod.metadata.backend import Backend
from synod.metadata.metrics.summaries import latest_points
from synod.metadata.mlflow.api import mapping
from synod.metadata.mlflow.api.entities import (
    DatasetInput,
    Metric,
    ModelInput,
    ModelOutput,
    Pair,
    Run,
    RunData,
    RunInputs,
    RunOutputs,
    json_number,
)
from synod.metadata.mlflow.api.mapping import RUN_NAME_TAG, SPELLING
from synod.metadata.mlflow.api.runs import RunStore, missing_run
from synod.metadata.model import EXPERIMENT, LOGGED_MODEL_TYPE, AnyObject, Artifact, Context, Execution
from synod.metadata.model.identifiers import MODEL_PREFIX, PARENT_TAG
from synod.metadata.objects.params import decode_param
from synod.metadata.objects.spellings import format_param
from synod.metadata.objects.tags import decode_tag_pair
from synod.metadata.runs.scores.logged_models import output_step
from synod.metadata.storage.keys import EdgeCode, trailing_id, type_number

READ_RUNS: Final = 256
"""Runs that are read concurrently."""


class LinkedRun(NamedTuple):
    """A run, and what the index needs to invalidate it."""

    run: Run
    dependencies: list[int]
    """Its inputs, and the contexts among which its home is chosen. What it shows of other neighbours never changes."""


class RunReader:
    """Assembles MLflow's `Run` from native objects."""

    def __init__(self, backend: Backend, runs: RunStore) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys
        self._runs = runs

    async def get(self, run_id: str) -> Run:
        """Return a run in any lifecycle stage. Raises `MlflowError`."""
        identity, revision = await self._runs.locate(run_id)
        revision = await self._backend.summaries.with_summaries(revision, None)
        for run in (await self.read([identity] if identity else [], revision)).values():
            if run.info.run_id == run_id:
                return run
        raise missing_run(run_id)

    async def revision(self) -> int:
        """Return the newest revision. A store of layout 1 is first migrated, because it has no metric summaries."""
        return await self._backend.summaries.with_summaries(await self._db.revision(), None)

    async def read(self, ids: Sequence[int], revision: int) -> dict[int, Run]:
        """Return the runs with these native ids that exist."""
        return {identity: linked.run for identity, linked in (await self.read_linked(ids, revision)).items()}

    async def read_linked(
        self, ids: Sequence[int], revision: int, *, with_metrics: bool = True
    ) -> dict[int, LinkedRun]:
        """Like `read`, for the index."""
        found: dict[int, LinkedRun] = {}
        neighbours: dict[int, AnyObject | None] = {}
        keys = self._keys
        for at in range(0, len(ids), READ_RUNS):
            batch = ids[at : at + READ_RUNS]
            prefixes = (keys.params_of, keys.tags_of, keys.edges_of)
            objects, latest, (params, tags, edges) = await asyncio.gather(
                self._backend.reader.objects_at(batch, revision),
                self.read_metrics(batch if with_metrics else [], revision),
                asyncio.gather(*(self._db.fetch_prefixes(list(map(each, batch)), revision) for each in prefixes)),
            )
            links = [await self._links(each, revision) for each in edges]
            missing = list({other for each in links for _, other, _ in each} - neighbours.keys())
            neighbours.update(zip(missing, await self._backend.reader.read_stored(missing, revision), strict=True))
            metrics = dict(zip(batch, latest, strict=False))
            for run, *parts, linked in zip(objects, params, tags, links, strict=True):
                if isinstance(run, Execution):
                    contexts = [other for code, other, _ in linked if code == EdgeCode.CONTEXTS]
                    inputs = [other for code, other, _ in linked if code == EdgeCode.INPUTS]
                    found[run.id] = LinkedRun(
                        _assemble(run, metrics.get(run.id, []), parts, linked, neighbours),
                        inputs + contexts if len(contexts) > 1 else inputs,
                    )
        return found

    async def read_metrics(self, ids: Sequence[int], revision: int) -> list[list[Metric]]:
        """Return the latest point of each metric of each run."""
        return [
            [
                Metric(name, json_number(point.value), point.time_ms, point.step)
                for name, point in latest_points(own).items()
            ]
            for own in await self._backend.summaries.read(ids, None, revision)
        ]

    async def _links(self, edges: Sequence[KeyValue], revision: int) -> list[tuple[bytes, int, str]]:
        """Return the code, the other end and the role of the edges that MLflow shows."""
        found = []
        for item in edges:
            code = self._db.keys.edge_code(item.key)
            if code in {EdgeCode.CONTEXTS, EdgeCode.PARENT_RUN, EdgeCode.INPUTS, EdgeCode.OUTPUTS}:
                other = trailing_id(item.key)
                # A run may have many files, which need not be read.
                if code != EdgeCode.OUTPUTS or await self._is_logged_model(other, revision):
                    found.append((code, other, item.value.decode()))
        return found

    async def _is_logged_model(self, identity: int, revision: int) -> bool:
        return (await self._backend.types.type_named(type_number(identity), revision)).name == LOGGED_MODEL_TYPE


def _assemble(
    run: Execution,
    metrics: list[Metric],
    parts: Sequence[Sequence[KeyValue]],
    links: Sequence[tuple[bytes, int, str]],
    neighbours: Mapping[int, AnyObject | None],
) -> Run:
    params, stored_tags = parts
    tags = dict([decode_tag_pair(item.value) for item in stored_tags])
    experiments = []
    inputs, outputs = RunInputs(), RunOutputs()
    for code, other, role in links:
        match neighbours[other]:
            case Context() as context if context.type == EXPERIMENT:
                experiments.append(context)
            case Execution() as parent:
                tags.setdefault(PARENT_TAG, parent.mlflow_id)
            case Artifact() as model if model.type == LOGGED_MODEL_TYPE:
                model_id = (model.external_id or "").removeprefix(MODEL_PREFIX)
                if code == EdgeCode.OUTPUTS:
                    outputs.model_outputs.append(ModelOutput(model_id, output_step(role)))
                else:
                    inputs.model_inputs.append(ModelInput(model_id))
            case Artifact() as dataset:
                inputs.dataset_inputs.append(DatasetInput(mapping.to_dataset(dataset), mapping.input_tags(role)))
    if run.name:
        tags[RUN_NAME_TAG] = run.name
    if user := mapping.native_user(run):
        tags.setdefault(mapping.USER_TAG, user)
    data = RunData(
        metrics,
        [
            Pair(name, format_param(value, tags.get(SPELLING + name)))
            for name, value in [decode_param(item.value) for item in params]
        ],
        [Pair(name, value) for name, value in tags.items() if not name.startswith(SPELLING)],
    )
    return Run(mapping.to_run_info(run, experiments), data, inputs, outputs)
