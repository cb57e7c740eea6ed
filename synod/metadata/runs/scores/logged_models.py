"""The step and the metrics that MLflow's client has given the logged model from which a version was registered."""

from __future__ import annotations

import asyncio
import re
from bisect import bisect_left
from collections.abc import Mapping, Sequence
from operator import attrgetter
from typing import NamedTuple

from synod.metadata.assets.file_tree import is_within
from synod.metadata.backend import Backend
from synod.metadata.metrics.names import parse_series_name
from synod.metadata.metrics.summaries import WriterSummary
from synod.metadata.model import LOGGED_MODEL_TYPE, Artifact
from synod.metadata.storage.batching import IN_FLIGHT, batched
from synod.metadata.storage.keys import EdgeCode


class Source(NamedTuple):
    """What a version was registered from: a logged model, or else files of its run."""

    step: int | None
    time_ms: int
    """When it was logged."""
    metrics: Mapping[str, float] = {}
    datasets: Mapping[str, str] = {}


class Origin(NamedTuple):
    """A version from MLflow's API, and the id of its run. A logged model outlives its run."""

    version: Artifact
    run: int | None


async def read_sources(backend: Backend, origins: Sequence[Origin], revision: int) -> dict[int, Source]:
    """Return the sources of those versions that have one, by id."""
    if not origins:
        return {}
    candidates = await _read_neighbours(backend, [each.version.id for each in origins], EdgeCode.DEPENDENCIES, revision)
    by_run: dict[int, list[Artifact]] = {}
    for version, run in origins:
        if run and version.uri.rstrip("/") and _logged_model_among(candidates[version.id]) is None:
            by_run.setdefault(run, []).append(version)
    for runs in batched(by_run, IN_FLIGHT):
        for run, outputs in (await _read_neighbours(backend, runs, EdgeCode.OUTPUTS, revision)).items():
            files = sorted((each for each in outputs if not each.asset), key=_as_directory)
            for version in by_run[run]:
                candidates[version.id] += _files_within(files, version.uri.rstrip("/"))
    sources: dict[int, Source] = {}
    logged: list[tuple[Origin, Artifact]] = []
    for origin in origins:
        version, own = origin.version, candidates[origin.version.id]
        if (model := _logged_model_among(own)) is not None:
            logged.append((origin, model))
        elif own:
            logged_ms = max(each.update_time_ms for each in own)
            sources[version.id] = Source(version.step, min(logged_ms, version.create_time_ms))
    return sources | await _describe_models(backend, logged, revision)


async def _read_neighbours(
    backend: Backend, ids: Sequence[int], code: bytes, revision: int
) -> dict[int, list[Artifact]]:
    """Return for each object the artifacts at the other ends of its edges with a code, in id order."""
    edges = await backend.reader.neighbour_ids(ids, code, revision)
    others = sorted({other for own in edges.values() for other in own})
    found = {each.id: each for each in await backend.assets.artifacts(others, revision)}
    return {identity: [found[other] for other in own if other in found] for identity, own in edges.items()}


def _logged_model_among(artifacts: Sequence[Artifact]) -> Artifact | None:
    return next((each for each in artifacts if each.type == LOGGED_MODEL_TYPE), None)


def _as_directory(file: Artifact) -> str:
    return f"{file.uri}/"


def _files_within(files: Sequence[Artifact], directory: str) -> list[Artifact]:
    """Return the files at or below a directory in id order, given them sorted by `_as_directory`."""
    begin = end = bisect_left(files, f"{directory}/", key=_as_directory)
    while end < len(files) and is_within(files[end].uri, directory):
        end += 1
    return sorted(files[begin:end], key=attrgetter("id"))


async def _describe_models(
    backend: Backend, logged: Sequence[tuple[Origin, Artifact]], revision: int
) -> dict[int, Source]:
    """Return the sources of versions, given the logged model of each."""
    keys = {
        version.id: backend.keys.edge_at(run, EdgeCode.OUTPUTS, model.id) for (version, run), model in logged if run
    }
    ids = sorted({model.id for _, model in logged})
    edges, stored = await asyncio.gather(
        backend.db.fetch_all(list(keys.values()), revision), backend.summaries.read(ids, None, revision)
    )
    steps = {identity: output_step(edge.value.decode()) for identity, edge in zip(keys, edges, strict=True) if edge}
    summaries = dict(zip(ids, stored, strict=True))
    return {
        version.id: _describe_model(model, steps.get(version.id, 0), summaries[model.id])
        for (version, _), model in logged
    }


def _describe_model(model: Artifact, step: int, summaries: Sequence[WriterSummary]) -> Source:
    """Return a logged model's values. Of those of one metric on several data sets, the last one counts."""
    # Step 0 is the client's default, for which it also attributes the run's first points to the model.
    own = [each for each in summaries if step or each.step or each.time_ms >= model.create_time_ms]
    metrics, datasets = {}, dict[str, str]()
    for summary in sorted(own, key=lambda each: (each.step, each.time_ms)):
        name, _, dataset, digest = parse_series_name(summary.name, None)
        metrics[name] = summary.last
        datasets.pop(name, None)
        if dataset:  # the client calls every unnamed one "dataset", so only the digest tells those apart
            datasets[name] = f"{dataset} ({digest})" if digest else dataset
    step = step or max((each.step for each in own), default=0)
    return Source(step or None, model.create_time_ms, metrics, datasets)


def output_role(step: int) -> str:
    """Return the role of the edge from a run to a model that it logged at a step."""
    return f"model at step {step}" if step else "model"


def output_step(role: str) -> int:
    """Return the step of an output edge: the inverse of `output_role`."""
    match = re.fullmatch(r"model at step (-?[0-9]{1,19})", role)
    return int(match.group(1)) if match else 0
