"""The values of a version that a release up to 0.11.0 has stored without metrics.

Those releases read them from the run's curves: at the version's step, or else at the time when it was logged. Such a
version keeps showing them, marked as inferred.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from synod.metadata.legacy.readings import choose_metrics, choose_origins, readings_of
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.metrics.series import STEP_MAX, SeriesReader
from synod.metadata.metrics.summaries import WriterSummary
from synod.metadata.model import RUNNING, Artifact, Execution, MetricOrigin, Point, end_time_of, has_stated_scores
from synod.metadata.storage.batching import map_concurrently

NEAR_STEPS: Final = 100
"""A version's points are first looked for among so many steps before its own, or before the end of the curve."""


class Moment(NamedTuple):
    """Where in its run a version was logged. The time counts only if the step is unknown, and is 0 if unknown too."""

    step: int | None
    time_ms: int

    def follows(self, end: WriterSummary) -> bool:
        """Return True if a metric had its last point by then."""
        return 0 < end.time_ms <= self.time_ms if self.step is None else end.step <= self.step


def guess_moment(run: Execution, version: Artifact) -> Moment:
    """Return the moment of a version that was not registered from another output of its run."""
    if version.position is not None:
        return Moment(version.step, version.position.time_ms)
    # A version that arrived after the end of its run, as from a spool, may have been logged at any time.
    was_live = run.state == RUNNING or version.create_time_ms <= (end_time_of(run) or 0)
    return Moment(version.step, version.create_time_ms if was_live or version.step is not None else 0)


async def infer_from_curves(
    series: SeriesReader,
    run: int,
    versions: Sequence[tuple[Artifact, Moment]],
    *,
    ends: Mapping[str, WriterSummary | None],
    resumes: Sequence[tuple[int, int]],
    revision: int,
) -> list[Artifact]:
    """Return a run's versions with its last points up to their moments.

    Args:
        ends: the metrics to read, each with its summary if it has one.
        resumes: the time and the step of each resume.
    """
    moments, wanted = [moment for _, moment in versions], [name for name in ends if not _is_system(name)]
    columns = await map_concurrently(
        lambda name: _read_points(series, run, name, ends[name], moments, revision=revision), wanted
    )
    derived = []
    for index, (version, moment) in enumerate(versions):
        points = {name: column[index] for name, column in zip(wanted, columns, strict=True) if index in column}
        step = moment.step
        if step is None:
            step = max((point.step for point in points.values()), default=None)
        since_ms = version.position.attempt_ms if version.position else moment.time_ms
        cuts = [resumed_at for time_ms, resumed_at in resumes if time_ms > since_ms]
        # After a resume from an earlier step, the curves are no longer those that led to this version.
        if cuts and (moment.step is None or min(cuts) < max(moment.step, 1)):
            step, points = moment.step, {}
        derived.append(_with_points(replace(version, step=step), points, moment))
    return derived


def mark_inferred(version: Artifact) -> Artifact:
    """Mark an old version's ``logged`` values as inferred too. Their steps may have matched only by default."""
    if has_stated_scores(version) or "logged" not in version.metric_origins.values():
        return version
    origins: dict[str, MetricOrigin] = {
        name: "inferred" if origin == "logged" else origin for name, origin in version.metric_origins.items()
    }
    return replace(version, metric_origins=origins)


async def _read_points(
    series: SeriesReader, run: int, name: str, end: WriterSummary | None, moments: Sequence[Moment], *, revision: int
) -> dict[int, Point]:
    """Return a metric's last point up to each moment that has one, by index, in at most one pass over its curve."""
    known = {at: each for at, each in enumerate(moments) if each.step is not None or each.time_ms}
    if end is not None and all(each.follows(end) for each in known.values()):
        return dict.fromkeys(known, Point(end.step, end.last))  # as for a final model, which needs no curve
    last_step = max((STEP_MAX if each.step is None else each.step for each in known.values()), default=STEP_MAX)
    last, near = min(last_step, STEP_MAX) + 1, -STEP_MAX
    if end is not None:
        lowest = min([end.step, *(each.step for each in known.values() if each.step is not None)])
        near = max(lowest - NEAR_STEPS, near)
    # The point with the highest step counts, so the curve before ``near`` matters only to a moment that has none after.
    found = await _find_last_points(series.batches(run, name, revision, near, last), moments)
    if len(found) < len(moments):
        return await _find_last_points(series.batches(run, name, revision, last=near), moments) | found
    return found


async def _find_last_points(batches: AsyncIterator[list[Point]], moments: Sequence[Moment]) -> dict[int, Point]:
    by_step = _LastPoints({at: each.step for at, each in enumerate(moments) if each.step is not None})
    by_time = _LastPoints({at: each.time_ms for at, each in enumerate(moments) if each.step is None})
    async for batch in batches:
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


def _with_points(version: Artifact, points: Mapping[str, Point], moment: Moment) -> Artifact:
    """Return a version that has recorded no metrics, with its run's last points up to its moment."""
    readings = readings_of(version.custom)
    metrics = choose_metrics({name: point.value for name, point in points.items()}, readings)
    origins: dict[str, MetricOrigin] = {
        name: "logged" if point.step == moment.step else "inferred" for name, point in points.items()
    }
    return replace(version, metrics=metrics, metric_origins=choose_origins(origins, readings))


def _is_system(name: str) -> bool:
    return is_system_metric(name) or name.startswith("system/")  # MLflow's
