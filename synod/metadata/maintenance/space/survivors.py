"""Stores, before a deletion, what the objects that outlive it derive from the ones that it takes.

A version may read its step and metrics from its run, and a run's artifact URI follows from its oldest experiment. What
is stored here is what readers already see, so an interrupted deletion has changed nothing for them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from synod.metadata.backend import Backend
from synod.metadata.maintenance.space.planner import Step
from synod.metadata.metrics.ranking import rank_metrics
from synod.metadata.model import (
    ARTIFACT_URI,
    EXPERIMENT,
    MODEL_TYPE,
    OBJECT_BYTES_MAX,
    PURGED,
    Artifact,
    Execution,
    is_deleted,
)
from synod.metadata.model.errors import logger
from synod.metadata.model.identifiers import artifact_uri_of
from synod.metadata.runs.lifecycle.experiments import experiments_of
from synod.metadata.runs.lifecycle.trash import cause_of, find_taken_by_default, with_cause
from synod.metadata.runs.scores.version_metrics import VersionMetrics
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.codec import decode_object, encode
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder

VERSION_BYTES_MAX: Final = OBJECT_BYTES_MAX - 4096
"""Leaves a version the space for a longer name or URI."""


async def preserve_survivors(backend: Backend, steps: Sequence[Step], revision: int) -> None:
    """Make the versions of a plan's runs, and the runs of its experiments, independent of those."""
    ids = {each for step in steps for each in step.node.neighbours(EdgeCode.OUTPUTS)}
    for step in steps:
        if step.node.obj.type == EXPERIMENT:
            ids.update(step.node.neighbours(EdgeCode.MEMBERS))
    ids -= {step.node.obj.id for step in steps}
    if not ids:
        return
    survivors = await backend.reader.read_stored(sorted(ids), revision)
    await _preserve_versions(backend, (each for each in survivors if isinstance(each, Artifact)), revision)
    await _preserve_runs(backend, [each for each in survivors if isinstance(each, Execution)], revision)


async def _preserve_versions(backend: Backend, artifacts: Iterable[Artifact], revision: int) -> None:
    versions = {
        each.id: each for each in artifacts if each.type == MODEL_TYPE and each.version and each.state != PURGED
    }
    if not versions:
        return
    reader = VersionMetrics(backend)

    async def write(shown: Artifact, txn: TransactionBuilder) -> None:
        before = await backend.assets.read_artifact(txn, shown.id)
        if before.state == PURGED:
            return
        if before.revision != shown.revision:
            (shown,) = await reader.complete([before], txn.revision)
        await backend.writer.replace(txn, before, _fit(replace(shown, is_cut_off=False)))

    completed = await reader.complete(list(versions.values()), revision)
    changed = [each for each in completed if encode(replace(each, is_cut_off=False)) != encode(versions[each.id])]
    await map_concurrently(
        lambda each: backend.db.transact("keep metrics", partial(write, each), reading=True), changed
    )


def _fit(version: Artifact) -> Artifact:
    """Drop the least telling metrics, with a warning, if a run has thousands more than a version's record can hold."""
    names, total = rank_metrics(version.metrics), len(version.metrics)
    while names and len(encode(replace(version, properties={}))) > VERSION_BYTES_MAX:
        names = names[: len(names) * 3 // 4]
        version = replace(
            version,
            metrics={name: version.metrics[name] for name in names},
            metric_origins={name: version.metric_origins[name] for name in names if name in version.metric_origins},
            metric_datasets={name: version.metric_datasets[name] for name in names if name in version.metric_datasets},
        )
    if len(names) < total:
        logger.warning("%r can keep only %d of its deleted run's %d metrics", version.name, len(names), total)
    return version


async def _preserve_runs(backend: Backend, runs: Sequence[Execution], revision: int) -> None:
    # Once ``default`` is gone, only a recorded cause can tell the next `gc` to spare these.
    taken = await find_taken_by_default(backend, runs, revision)

    async def write(identity: int, txn: TransactionBuilder) -> None:
        item = await txn.get(backend.keys.object(identity))
        if item is None or not isinstance(before := decode_object(item), Execution):
            return
        uri = artifact_uri_of(before, await experiments_of(backend, txn, identity))
        after = replace(before, custom=before.custom | {ARTIFACT_URI: uri})
        if identity in taken and is_deleted(after) and cause_of(after) is None:
            after = with_cause(after, "default")
        await backend.writer.replace(txn, before, after)

    ids = [run.id for run in runs if ARTIFACT_URI not in run.custom or run.id in taken]
    await map_concurrently(lambda each: backend.db.transact("keep run", partial(write, each), reading=True), ids)
