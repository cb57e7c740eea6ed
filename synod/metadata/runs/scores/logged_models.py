"""The step and the metrics that MLflow's client has given the logged model from which a version was registered."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from synod.metadata.assets.file_tree import is_within
from synod.metadata.backend import Backend
from synod.metadata.metrics.names import parse_series_name
from synod.metadata.metrics.summaries import WriterSummary
from synod.metadata.model import LOGGED_MODEL_TYPE, Artifact
from synod.metadata.storage.keys import EdgeCode


class Source(NamedTuple):
    """What a version was registered from: a logged model, or else files of its run."""

    step: int | None
    time_ms: int
    """When it was logged."""
    metrics: Mapping[str, float] = {}
    datasets: Mapping[str, str] = {}


async def read_source(
    backend: Backend, version: Artifact, run: int | None, outputs: Sequence[Artifact], revision: int
) -> Source | None:
    """Return the source of a version from MLflow's API, given its run's outputs. A logged model outlives its run."""
    sources = await backend.reader.neighbours(version, EdgeCode.DEPENDENCIES, revision, Artifact)
    directory = version.uri.rstrip("/")
    sources += [each for each in outputs if directory and not each.asset and is_within(each.uri, directory)]
    model = next((each for each in sources if each.type == LOGGED_MODEL_TYPE), None)
    if model is None:
        logged_ms = max((each.update_time_ms for each in sources), default=0)
        return Source(version.step, min(logged_ms, version.create_time_ms)) if sources else None
    edges, (summaries,) = await asyncio.gather(
        backend.db.fetch_all([backend.keys.edge_at(run, EdgeCode.OUTPUTS, model.id)] if run else [], revision),
        backend.summaries.read([model.id], None, revision),
    )
    return _describe_model(model, output_step(edges[0].value.decode()) if edges and edges[0] else 0, summaries)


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
