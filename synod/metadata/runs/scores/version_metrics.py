"""The steps and metrics of model versions.

`Run.log_model` records both. A version from MLflow's API or an earlier release has neither, and a process may not know
the metrics. They are then read from the run's curves: at the version's step, or else at the time when it was logged.

Two kinds of values override those, the second also the first: what the attempt has logged at the version's step after
the save (`later_values`), and the last points that `AsyncMetadata.log_metrics` has given the version itself.
"""

from __future__ import annotations

import asyncio
import math
import re
from bisect import bisect_left
from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from synod.metadata.assets.file_tree import is_within
from synod.metadata.assets.ordering import sort_outputs
from synod.metadata.backend import Backend
from synod.metadata.metrics.names import is_system_metric, parse_series_name
from synod.metadata.metrics.series import STEP_MAX
from synod.metadata.metrics.summaries import WriterSummary, merge_summaries
from synod.metadata.model import (
    DETAILS_PROPERTY,
    LOGGED_MODEL_TYPE,
    MODEL_TYPE,
    PURGED,
    RUNNING,
    Artifact,
    Execution,
    MetricOrigin,
    Point,
    Ref,
    asset_name_of,
    end_time_of,
)
from synod.metadata.model.arguments import as_text, id_of
from synod.metadata.model.errors import InvalidValue, logger
from synod.metadata.runs.attempts.cut_off import split_cut_off, stated_step
from synod.metadata.runs.attempts.records import (
    NO_FENCE,
    StoredAttempt,
    decode_attempt,
    in_order,
    with_creator,
)
from synod.metadata.runs.scores.intervals import has_doubtful_interval, without_intervals
from synod.metadata.runs.scores.later_values import merge_notes, notes_of, with_later_values
from synod.metadata.runs.scores.origins import choose_origins
from synod.metadata.runs.scores.readings import choose_metrics, readings_of, with_readings
from synod.metadata.runs.scores.stray_values import is_unaligned
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.keys import EdgeCode, trailing_id


class _Moment(NamedTuple):
    """Where in its run a version was logged. The time counts only if the step is unknown, and is 0 if unknown too."""

    step: int | None
    time_ms: int
    metrics: dict[str, float]
    """Those that MLflow's client has logged for the model itself."""
    datasets: Mapping[str, str] = {}

    def follows(self, end: WriterSummary) -> bool:
        """Return True if a metric had its last point by then."""
        return 0 < end.time_ms <= self.time_ms if self.step is None else end.step <= self.step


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
                versions that a resume has cut off (``is_cut_off``) follow all others. If the metric may belong to
                either of two versions, or was measured on different data sets, a warning says so.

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
        found = [each for each in found if each.type == MODEL_TYPE and each.version and each.state != PURGED]
        versions = await self.complete(found, revision)
        if order_by is None:
            return versions
        metric = ordered_metric(order_by)
        known = sorted({each for version in versions for each in version.metrics})
        if versions and metric and metric not in known:
            raise InvalidValue(f"no version has the metric {metric!r}; they have {', '.join(known[:20]) or 'none'}")
        if doubt := describe_doubt(versions, metric):
            logger.warning("%s", doubt)
        return sort_versions(versions, order_by)

    async def complete(
        self, versions: Sequence[Artifact], revision: int, names: Collection[str] | None = None
    ) -> list[Artifact]:
        """Return versions with ``is_cut_off``, their steps, and their current metrics, at least the named ones."""
        completed = {each.id: each if each.metrics else replace(each, step=stated_step(each)) for each in versions}
        by_run, scores = await asyncio.gather(
            self._group_by_run(list(completed), revision),
            self._backend.summaries.read(list(completed), None, revision),  # one range each, however many names
        )
        prefixes = [self._keys.attempt(run, "") for run in by_run] + [notes_of(self._backend, run) for run in by_run]
        stored = await self._db.fetch_prefixes(prefixes, revision)
        attempts: dict[int, list[StoredAttempt]] = {}
        for run, records, notes in zip(by_run, stored[: len(by_run)], stored[len(by_run) :], strict=True):
            attempts[run], later = in_order(decode_attempt(item.value) for item in records), merge_notes(notes)
            completed |= {each: with_later_values(completed[each], later) for each in by_run[run]}

        async def derive(run: Execution) -> list[Artifact]:
            lacking = [completed[each] for each in by_run[run.id] if not completed[each].metrics]
            return await self._derive(run, attempts[run.id], lacking, revision, names)

        unrecorded = [run for run, ids in by_run.items() if not all(completed[each].metrics for each in ids)]
        runs = await self._backend.reader.read_stored(unrecorded, revision)
        for derived in await map_concurrently(derive, [run for run in runs if isinstance(run, Execution)]):
            completed |= {version.id: version for version in derived}
        produced = {identity for ids in by_run.values() for identity in ids}
        orphans = [each for each in completed.values() if each.id not in produced and DETAILS_PROPERTY in each.custom]
        for orphan in await map_concurrently(lambda each: self._derive_without_run(each, revision), orphans):
            completed[orphan.id] = orphan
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
        prefixes = [self._keys.edges_of(identity, EdgeCode.PRODUCERS) for identity in ids]
        by_run: dict[int, list[int]] = {}
        for identity, edges in zip(ids, await self._db.fetch_prefixes(prefixes, revision), strict=True):
            if edges:
                by_run.setdefault(trailing_id(edges[0].key), []).append(identity)
        return by_run

    async def _derive(
        self,
        run: Execution,
        attempts: Sequence[StoredAttempt],
        versions: Sequence[Artifact],
        revision: int,
        names: Collection[str] | None,
    ) -> list[Artifact]:
        """Read the steps and metrics of a run's versions from its curves."""
        backend, outputs = self._backend, []
        if any(DETAILS_PROPERTY in version.custom for version in versions):
            outputs = await backend.reader.neighbours(run, EdgeCode.OUTPUTS, revision, Artifact)
        moments, logged, (summaries,) = await asyncio.gather(
            map_concurrently(lambda version: self._read_moment(run, version, outputs, revision), versions),
            backend.points.metric_names(run, at=revision),
            backend.summaries.read([run.id], names, revision),
        )
        ends = _merge(summaries)
        wanted = [name for name in logged if (names is None or name in names) and not _is_system(name)]
        columns = await map_concurrently(
            lambda name: self._read_points(run.id, name, ends.get(name), moments, revision), wanted
        )
        derived = []
        for index, (version, moment) in enumerate(zip(versions, moments, strict=True)):
            points = {name: column[index] for name, column in zip(wanted, columns, strict=True) if index in column}
            step = moment.step
            if step is None:
                step = max((point.step for point in points.values()), default=None)
            since_ms = version.position.attempt_ms if version.position else moment.time_ms
            later = [each for each in attempts if each.time_ms > since_ms and each.fence != NO_FENCE]
            cuts = [each.step for each in later if each.step is not None]
            # After a resume from an earlier step, the curves are no longer those that led to this version.
            if cuts and (moment.step is None or min(cuts) < max(moment.step, 1)):
                step, points = moment.step, {}
            derived.append(_with_points(replace(version, step=step), points, moment))
        return derived

    async def _derive_without_run(self, version: Artifact, revision: int) -> Artifact:
        """Add the values of a version's logged model, which outlives its run and may still be evaluated."""
        for source in await self._backend.reader.neighbours(version, EdgeCode.DEPENDENCIES, revision, Artifact):
            if source.type == LOGGED_MODEL_TYPE:
                (summaries,) = await self._backend.summaries.read([source.id], None, revision)
                moment = _moment_of_logged_model(source, 0, summaries)
                step = moment.step if version.step is None else version.step
                return _with_passed(replace(version, step=step), moment.metrics, moment.datasets)
        return version

    async def _read_moment(
        self, run: Execution, version: Artifact, outputs: Sequence[Artifact], revision: int
    ) -> _Moment:
        if version.position is not None:
            return _Moment(version.step, version.position.time_ms, {})
        if DETAILS_PROPERTY in version.custom:  # MLflow's client registers what the run has logged before
            sources = await self._backend.reader.neighbours(version, EdgeCode.DEPENDENCIES, revision, Artifact)
            directory = version.uri.rstrip("/")
            sources += [each for each in outputs if directory and not each.asset and is_within(each.uri, directory)]
            for source in sources:
                if source.type == LOGGED_MODEL_TYPE:
                    return await self._read_logged_model(run.id, source, revision)
            if sources:
                logged_ms = max(each.update_time_ms for each in sources)
                return _Moment(version.step, min(logged_ms, version.create_time_ms), {})
        # A version that arrived after the end of its run, as from a spool, may have been logged at any time.
        was_live = run.state == RUNNING or version.create_time_ms <= (end_time_of(run) or 0)
        return _Moment(version.step, version.create_time_ms if was_live or version.step is not None else 0, {})

    async def _read_logged_model(self, run: int, model: Artifact, revision: int) -> _Moment:
        edge, (summaries,) = await asyncio.gather(
            self._db.get_key(self._keys.edge_at(run, EdgeCode.OUTPUTS, model.id), revision),
            self._backend.summaries.read([model.id], None, revision),
        )
        return _moment_of_logged_model(model, output_step(edge.value.decode()) if edge else 0, summaries)

    async def _read_points(
        self, run: int, name: str, end: WriterSummary | None, moments: Sequence[_Moment], revision: int
    ) -> dict[int, Point]:
        """Return a metric's last point up to each moment that has one, by index, in one pass over its curve."""
        known = {at: each for at, each in enumerate(moments) if each.step is not None or each.time_ms}
        if end is not None and all(each.follows(end) for each in known.values()):
            return dict.fromkeys(known, Point(end.step, end.last))  # as for a final model, which needs no curve
        by_step = _LastPoints({at: each.step for at, each in enumerate(moments) if each.step is not None})
        by_time = _LastPoints({at: each.time_ms for at, each in enumerate(moments) if each.step is None})
        last_step = max((STEP_MAX if each.step is None else each.step for each in known.values()), default=STEP_MAX)
        async for batch in self._backend.series.batches(run, name, revision, last=min(last_step, STEP_MAX) + 1):
            for point in batch:
                by_step.add(point.step, point)
                if point.time_ms:
                    by_time.add(point.time_ms, point)
        return by_step.result() | by_time.result()


class _LastPoints:
    """For each of several bounds, the point with the highest step among those whose key does not exceed it."""

    def __init__(self, bounds: dict[int, int]) -> None:
        self._indexes = sorted(bounds, key=bounds.__getitem__)
        self._bounds = sorted(bounds.values())
        self._by_interval: dict[int, Point] = {}

    def add(self, key: int, point: Point) -> None:
        """Add a point. Points come in the order of their steps."""
        self._by_interval[bisect_left(self._bounds, key)] = point

    def result(self) -> dict[int, Point]:
        found: dict[int, Point] = {}
        last = None
        for interval, index in enumerate(self._indexes):
            point = self._by_interval.get(interval)
            if point is not None and (last is None or point.step >= last.step):
                last = point
            if last is not None:
                found[index] = last
        return found


def ordered_metric(order_by: str) -> str:
    """Return the metric that an order of versions names, if any. Raises `InvalidValue` for an unknown field."""
    field = as_text("an order", order_by).removeprefix("-")
    if field in {"step", "version"}:
        return ""
    namespace, _, name = field.partition(".")
    if namespace != "metrics" or not name:
        raise InvalidValue(f"cannot order versions by {field!r}; available: metrics.NAME, step, version")
    is_quoted = len(name) > 2 and name[0] == name[-1] and name[0] in '`"'
    return name[1:-1] if is_quoted else name


def describe_doubt(versions: Sequence[Artifact], metric: str) -> str:
    """Return a warning if the order of versions by a metric may mislead; otherwise nothing."""
    return ". ".join(filter(None, [_describe_datasets(versions, metric), _describe_readings(versions, metric)]))


def _describe_datasets(versions: Sequence[Artifact], metric: str) -> str:
    datasets = sorted({each.metric_datasets.get(metric, "") for each in versions if metric in each.metrics})
    if len(datasets) < 2:
        return ""
    shown = ", ".join(repr(each) if each else "an unnamed one" for each in datasets[:5]) + ", …" * (len(datasets) > 5)
    return (
        f"The order by {metric!r} mixes values from different data sets: {shown}. A version shows the value that was "
        "logged last. To compare versions on one data set, log its metric under a name of its own"
    )


def _describe_readings(versions: Sequence[Artifact], metric: str) -> str:
    readings = (readings_of(version.custom).get(metric) for version in versions)
    has_two = any(each and each.before != each.after for each in readings) or has_doubtful_interval(versions, metric)
    if not has_two and not any(is_unaligned(version, metric) for version in versions):
        return ""
    return (
        f"The order by {metric!r} may be off by one version: the training's calls leave open whether a value was "
        "measured on the version before it or on the one after it. To resolve that, pass metrics= to log_model"
    )


def sort_versions(versions: Sequence[Artifact], order_by: str) -> list[Artifact]:
    """Sort versions as `VersionMetrics.model_versions` describes."""
    metric, sign = ordered_metric(order_by), -1 if order_by.startswith("-") else 1

    def key(version: Artifact) -> tuple[bool, bool, float]:
        value: float | None = int(version.version)
        if metric:
            value = version.metrics.get(metric)
        elif order_by.endswith("step"):
            value = version.step
        is_last = bool(metric) and version.is_cut_off
        if value is None or math.isnan(value):
            return is_last, True, 0
        return is_last, False, sign * value

    return sorted(versions, key=key)


def _moment_of_logged_model(model: Artifact, step: int, summaries: Sequence[WriterSummary]) -> _Moment:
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
    return _Moment(step or None, model.create_time_ms, metrics, datasets)


def _with_points(version: Artifact, points: Mapping[str, Point], moment: _Moment) -> Artifact:
    """Return a version that has recorded no metrics, with its run's last points up to its moment."""
    readings = readings_of(version.custom)
    metrics = choose_metrics({name: point.value for name, point in points.items()}, readings)
    origins: dict[str, MetricOrigin] = {
        name: "logged" if point.step == moment.step else "inferred" for name, point in points.items()
    }
    version = replace(version, metrics=metrics, metric_origins=choose_origins(origins, readings))
    return _with_passed(version, moment.metrics, moment.datasets)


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
    scores = {name: end.last for name, end in _merge(summaries).items()}
    unscored = {name: each for name, each in readings_of(version.custom).items() if name not in scores}
    version = without_intervals(version, scores, {each.name for each in previous})
    return _with_passed(with_readings(version, unscored), scores, {})


def _merge(summaries: Sequence[WriterSummary]) -> dict[str, WriterSummary]:
    """Return one summary for each metric."""
    merged: dict[str, WriterSummary] = {}
    for summary in summaries:
        merged[summary.name] = merge_summaries(merged.get(summary.name, summary), summary)
    return merged


def _is_system(name: str) -> bool:
    return is_system_metric(name) or name.startswith("system/")  # MLflow's


def output_role(step: int) -> str:
    """Return the role of the edge from a run to a model that it logged at a step."""
    return f"model at step {step}" if step else "model"


def output_step(role: str) -> int:
    """Return the step of an output edge: the inverse of `output_role`."""
    match = re.fullmatch(r"model at step (-?[0-9]{1,19})", role)
    return int(match.group(1)) if match else 0
