"""Imports the points that were logged in MLflow to a run which an export has also written to."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import groupby

from synod.metadata.metrics.series import STEP_MAX
from synod.metadata.mlflow.importer.copies.limits import names_by_key, point_key
from synod.metadata.mlflow.importer.job import ImportJob, is_point
from synod.metadata.mlflow.importer.source import metric_value
from synod.metadata.model import Point
from synod.metadata.runs.attempts.records import read_attempts
from synod.metadata.runs.attempts.selections import read_shared


async def import_new_points(job: ImportJob, given: str, run: int, was_here: Callable[[str], bool]) -> set[str]:
    """Add the points that a run lacks, under the names that its metrics have here. Returns the source's keys.

    A resume hides or renumbers points, and MLflow keeps them. So a resumed run gets no points of a metric that
    ``was_here``: they cannot be told from those that it has given up.
    """
    backend, revision = job.backend, await job.metadata.revision()
    shared = await read_shared(backend, run, None, revision)
    names = names_by_key({*shared, *await job.metadata.metric_names(run)})
    is_resumed = await job.read(job.keys.fence(run)) is not None or len(await read_attempts(backend, run, revision)) > 1
    keys = set()
    async for batch in job.source.batches("metrics", given):
        rows = [row for row in batch if is_point(row["key"], row["step"], row["timestamp"])]
        job.leave("metrics", "points whose step or name is out of range", len(batch) - len(rows))
        for key, group in groupby(rows, lambda row: str(row["key"])):
            keys.add(key)
            points = [
                Point(row["step"], metric_value(row["value"], is_nan=row["is_nan"]), row["timestamp"]) for row in group
            ]
            missing = points
            for name in names.get(key, ()):
                missing = await _select_missing(job, run, name, missing, shared.get(name, []))
            job.count("points", there=len(points) - len(missing))
            job.imported("metrics", len(points) - len(missing))
            if is_resumed and was_here(key):
                job.leave("metrics", "points of exported runs that a resume may have hidden here", len(missing))
            else:
                await job.add_points(run, [(names.get(key, [key])[0], each) for each in missing], fresh=True)
                job.imported("metrics", len(missing))
    return keys


async def _select_missing(
    job: ImportJob, run: int, name: str, points: list[Point], shared: Sequence[Point]
) -> list[Point]:
    """Return the points that are neither in a run's curve, nor in the beginning that it shares with its source."""
    if not points:
        return []
    missing = {point_key(each.step, each.time_ms, each.value): each for each in points}
    steps = [each.step for each in points]
    last = max(steps) + 1 if max(steps) < STEP_MAX else None
    stored = [each async for each in job.metadata.metric(run, name, first=min(steps), last=last)]
    for each in (*shared, *stored):
        missing.pop(point_key(each.step, each.time_ms, each.value), None)
    return list(missing.values())
