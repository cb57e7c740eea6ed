"""The one computation of a model version's step and metrics, for every call, filter, command and page.

Each of these overrides the ones before it:

1. what its record has: the values that were passed to `Run.log_model`, or logged at its step before;
2. what its process has logged at its step afterwards (`later_values`);
3. for a version from MLflow's API that has neither, the metrics of its logged model (`logged_models`);
4. the last points that ``log_metrics`` has given the version itself.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, TypeVar

from msgspec.structs import replace

from synod.metadata.assets.ordering import sort_outputs
from synod.metadata.backend import Backend
from synod.metadata.legacy.curve_metrics import Moment, guess_moment, infer_from_curves, mark_inferred
from synod.metadata.legacy.intervals import without_intervals
from synod.metadata.legacy.readings import readings_of, with_readings
from synod.metadata.metrics.summaries import WriterSummary, merge_by_name
from synod.metadata.model import (
    DETAILS_PROPERTY,
    AnyObject,
    Artifact,
    Execution,
    MetricOrigin,
    MetricSummary,
    Ref,
    asset_name_of,
    has_stated_scores,
    is_model_version,
)
from synod.metadata.model.arguments import id_of
from synod.metadata.model.errors import InvalidValue, logger
from synod.metadata.runs.attempts.cut_off import split_cut_off, stated_step
from synod.metadata.runs.attempts.records import NO_FENCE, StoredAttempt, decode_attempt, in_order, with_creator
from synod.metadata.runs.scores.later_values import merge_notes, notes_of, with_later_values
from synod.metadata.runs.scores.logged_models import Origin, Source, read_sources
from synod.metadata.runs.scores.ordering import describe_doubt, parse_order, require_metric, sort_versions
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.id_scan import read_groups
from synod.metadata.storage.keys import EdgeCode

T = TypeVar("T", bound=AnyObject)

COMPUTED_FIELDS: Final = ("step", "metrics", "metric_origins", "metric_datasets", "is_cut_off")


class VersionMetrics:
    """Reads versions with their steps and metrics."""

    def __init__(self, backend: Backend) -> None:
        self._backend, self._db, self._keys = backend, backend.db, backend.keys

    async def model_versions(
        self, name: str | None = None, *, run: Ref | None = None, order_by: str | None = None, at: int | None = None
    ) -> list[Artifact]:
        """Return the versions of a model, of a run, or of both, with their ``step`` and ``metrics``; no purged ones.

        Args:
            order_by: ``metrics.NAME``, ``step`` or ``version``, descending after ``-``; by default the oldest is first.
                Versions without a number there come last, and of equal ones the older comes first. By a metric, the
                versions that a resume has cut off (``is_cut_off``) follow all others. A warning names the versions
                that lack the metric, and says if it was measured on different data sets.
                ``run.metrics.NAME`` is the last value of each version's run. Of equal ones, the newer comes first.

        Raises:
            NotFound: there is no such model or run.
            InvalidValue: there are versions, but none has the metric to order by.
        """
        backend, revision = self._backend, await self._db.at(at)
        if run is not None:
            await backend.types.expect_kind(id_of(run), "execution")
            await backend.reader.get(run, at=revision)
            outputs = sort_outputs(await backend.reader.neighbours(run, EdgeCode.OUTPUTS, revision, Artifact))
            found = [output for output in outputs if name in {None, asset_name_of(output)}]
        elif name is not None:
            found = await backend.assets.versions(name, at=revision)
        else:
            raise InvalidValue("name a model, or give run=")
        versions = await self.complete(list(filter(is_model_version, found)), revision)
        if order_by is None:
            return versions
        order, run_values = parse_order(order_by), None
        if order.field == "run.metrics":
            run_values = await self._read_run_values(versions, order.name, revision)
        elif order.field == "metrics":
            require_metric(versions, order)
            if doubt := describe_doubt(versions, order.name):
                logger.warning("%s", doubt)
        return sort_versions(versions, order_by, run_values)

    async def _read_run_values(self, versions: Sequence[Artifact], name: str, revision: int) -> dict[int, float]:
        """Return the last value of a metric in each version's run. Raises `InvalidValue` if no run has one."""
        by_run = await self._group_by_run([each.id for each in versions], revision)
        summaries = await self._backend.summaries.read(list(by_run), [name], revision)
        ends = {run: merge_by_name(own).get(name) for run, own in zip(by_run, summaries, strict=True)}
        values = {identity: end.last for run, end in ends.items() if end for identity in by_run[run]}
        if versions and not values:
            raise InvalidValue(f"no run of these versions has the metric {name!r}")
        return values

    async def with_metrics(self, objects: Iterable[T], revision: int) -> list[T]:
        """Return objects of any kind, with the computed fields of the model versions among them as of a revision.

        The versions are read again, because the caller may have read them before their later values were moved.
        """
        listed = list(objects)
        if not (ids := [each.id for each in listed if is_model_version(each)]):
            return listed
        stored = filter(is_model_version, await self._backend.assets.artifacts(ids, revision))
        fields = {
            each.id: {name: getattr(each, name) for name in COMPUTED_FIELDS}
            for each in await self.complete(list(stored), revision)
        }
        return [replace(each, **fields[each.id]) if each.id in fields else each for each in listed]

    async def complete(
        self, versions: Sequence[Artifact], revision: int, names: Collection[str] | None = None
    ) -> list[Artifact]:
        """Return versions with ``is_cut_off``, their steps, and their current metrics, at least the named ones."""
        return list(map(mark_inferred, await self.for_retention(versions, revision, names)))

    async def for_retention(
        self, versions: Sequence[Artifact], revision: int, names: Collection[str] | None
    ) -> list[Artifact]:
        """Like `complete`, with the origins that an earlier release has recorded, by which it spared candidates."""
        completed = {each.id: each if each.metrics else replace(each, step=stated_step(each)) for each in versions}
        by_run, scores = await asyncio.gather(
            self._group_by_run(list(completed), revision),
            self._backend.summaries.read(list(completed), None, revision),  # one range each, however many names
        )
        prefixes = [self._keys.attempt(run, "") for run in by_run] + [notes_of(self._backend, run) for run in by_run]
        stored = await read_groups(self._db, prefixes, revision)
        attempts: dict[int, list[StoredAttempt]] = {}
        for run, records, notes in zip(by_run, stored[: len(by_run)], stored[len(by_run) :], strict=True):
            attempts[run], later = in_order(decode_attempt(item.value) for item in records), merge_notes(notes)
            completed |= {each: with_later_values(completed[each], later) for each in by_run[run]}

        completed |= await self._derive(completed, by_run, attempts, revision, names)
        for run, ids in by_run.items():
            _, cut_off = split_cut_off([completed[each] for each in ids], with_creator(attempts[run], 0))
            completed |= {each.id: replace(each, is_cut_off=True) for own in cut_off.values() for each in own}
        return list(map(_with_scores, completed.values(), scores, [*scores[:1], *scores]))

    async def as_recorded(self, versions: Sequence[Artifact], revision: int) -> list[Artifact]:
        """Return versions with the later values that their records still lack, for a copy that has no notes."""
        completed = {version.id: version for version in versions}
        by_run = await self._group_by_run([each.id for each in versions if each.metrics or each.position], revision)
        stored = await self._db.fetch_prefixes([notes_of(self._backend, run) for run in by_run], revision)
        for ids, notes in zip(by_run.values(), stored, strict=True):
            later = merge_notes(notes)
            completed |= {each: with_later_values(completed[each], later) for each in ids}
        return list(completed.values())

    async def _group_by_run(self, ids: Sequence[int], revision: int) -> dict[int, list[int]]:
        """Return the ids of versions by the id of the run that produced them, if one did."""
        by_run: dict[int, list[int]] = {}
        for identity, runs in (await self._backend.reader.neighbour_ids(ids, EdgeCode.PRODUCERS, revision)).items():
            if runs:
                by_run.setdefault(runs[0], []).append(identity)
        return by_run

    async def _derive(
        self,
        versions: Mapping[int, Artifact],
        by_run: Mapping[int, Sequence[int]],
        attempts: Mapping[int, Sequence[StoredAttempt]],
        revision: int,
        names: Collection[str] | None,
    ) -> dict[int, Artifact]:
        """Return the versions that get the values of their logged models or, if they are old, of their runs' curves."""
        lacking = {run: list(filter(_reads_elsewhere, map(versions.__getitem__, ids))) for run, ids in by_run.items()}
        stored = await self._backend.reader.read_stored([run for run, own in lacking.items() if own], revision)
        runs = [run for run in stored if isinstance(run, Execution)]
        produced = {identity for ids in by_run.values() for identity in ids}
        origins = [Origin(each, run.id) for run in runs for each in lacking[run.id] if each.position is None]
        origins += [Origin(each, None) for each in versions.values() if each.id not in produced]
        registered = [each for each in origins if DETAILS_PROPERTY in each.version.custom]
        sources = await read_sources(self._backend, registered, revision)

        async def infer(run: Execution) -> list[Artifact]:
            old = [
                (each, Moment(*sources[each.id][:2]) if each.id in sources else guess_moment(run, each))
                for each in lacking[run.id]
                if not has_stated_scores(each)
            ]
            return await self._infer(run, attempts[run.id], old, revision, names)

        with_old = [run for run in runs if not all(map(has_stated_scores, lacking[run.id]))]
        inferred = {each.id: each for own in await map_concurrently(infer, with_old) for each in own}
        return inferred | {
            identity: _with_source(inferred.get(identity, versions[identity]), source)
            for identity, source in sources.items()
        }

    async def _infer(
        self,
        run: Execution,
        attempts: Sequence[StoredAttempt],
        versions: Sequence[tuple[Artifact, Moment]],
        revision: int,
        names: Collection[str] | None,
    ) -> list[Artifact]:
        """Add the values of a run's curves to its old versions."""
        backend = self._backend
        resumes = [(each.time_ms, each.step) for each in attempts if each.fence != NO_FENCE and each.step is not None]
        logged, (summaries,) = await asyncio.gather(
            backend.points.metric_names(run, at=revision), backend.summaries.read([run.id], names, revision)
        )
        merged = merge_by_name(summaries)
        ends = {name: merged.get(name) for name in logged if names is None or name in names}
        return await infer_from_curves(backend.series, run.id, versions, ends=ends, resumes=resumes, revision=revision)


def summaries_of_version(version: Artifact, own: Mapping[str, MetricSummary]) -> dict[str, MetricSummary]:
    """Return a completed version's metrics as queries compare them, given the summaries of its own points."""
    step, summaries = version.step or 0, {}
    for name, value in version.metrics.items():
        extreme = None if math.isnan(value) else value
        summaries[name] = MetricSummary(last=value, step=step, min=extreme, min_step=step, max=extreme, max_step=step)
    return {**summaries, **own}


def _reads_elsewhere(version: Artifact) -> bool:
    """Return True if a version takes its values from a logged model or, if it is old, from its run."""
    return not version.metrics and (DETAILS_PROPERTY in version.custom or not has_stated_scores(version))


def _with_source(version: Artifact, source: Source) -> Artifact:
    step = source.step if version.step is None else version.step
    return _with_passed(replace(version, step=step), dict(source.metrics), source.datasets)


def _with_passed(version: Artifact, values: dict[str, float], datasets: Mapping[str, str]) -> Artifact:
    """Return a version with values that a caller has logged for this very model."""
    origins: dict[str, MetricOrigin] = dict.fromkeys(values, "passed")
    others = {name: dataset for name, dataset in version.metric_datasets.items() if name not in values}
    return replace(
        version,
        metrics=version.metrics | values,
        metric_origins=version.metric_origins | origins,
        metric_datasets={**others, **datasets},
    )


def _with_scores(version: Artifact, summaries: Sequence[WriterSummary], previous: Sequence[WriterSummary]) -> Artifact:
    """Return a version with the last value of each metric that was logged to the version itself.

    Args:
        previous: the summaries of the version before it. The first version passes its own.
    """
    if not summaries:
        return version
    scores = {name: end.last for name, end in merge_by_name(summaries).items()}
    unscored = {name: each for name, each in readings_of(version.custom).items() if name not in scores}
    version = without_intervals(version, scores, {each.name for each in previous})
    return _with_passed(with_readings(version, unscored), scores, {})
