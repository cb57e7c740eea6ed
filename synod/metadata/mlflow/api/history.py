"""Metric history: all points in pages, or an evenly spaced sample.

MLflow orders a history by timestamp, and points are stored by step. So consecutive steps are gathered into a segment
of about `SEGMENT_POINTS`, which is sorted by timestamp. The order is MLflow's if the history fits one segment, or if
timestamps grow with steps, and a page reads at most its own segments.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import AsyncIterator, Sequence
from itertools import pairwise
from typing import Final

from synod.metadata.backend import Backend
from synod.metadata.metrics.series import STEP_MAX
from synod.metadata.metrics.summaries import point_order
from synod.metadata.mlflow.api.entities import Metric, json_number
from synod.metadata.mlflow.api.errors import invalid
from synod.metadata.mlflow.api.paging import decode_token, encode_token, validate_max_results
from synod.metadata.mlflow.api.runs import RunStore
from synod.metadata.mlflow.api.validation import TIME_MAX, require, validate_count
from synod.metadata.model import Point

SEGMENT_POINTS: Final = 50_000
PAGE_POINTS_MAX: Final = 1_000_000
"""A response has a page token after this many points, even if the request has no limit."""

BULK_RUNS_MAX: Final = 100
BULK_POINTS_MAX: Final = 25_000
SAMPLE_POINTS_MAX: Final = 2500


class HistoryReader:
    """Reads the points of runs. As in MLflow, an unknown run or metric has none."""

    def __init__(self, backend: Backend, runs: RunStore) -> None:
        self._db, self._series = backend.db, backend.series
        self._runs = runs

    async def page(
        self, run_id: str, key: str, max_results: int | None = None, token: str | None = None, *, at: int | None = None
    ) -> tuple[list[Metric], str | None]:
        """Return a page of points and the token of the next. All pages show one revision. Raises `MlflowError`."""
        require("metric_key", key)
        limit = PAGE_POINTS_MAX if max_results is None else max_results
        validate_max_results(limit, TIME_MAX)
        limit = min(limit, PAGE_POINTS_MAX)
        identity, revision = await self._runs.locate(run_id, at)
        first, skip = -STEP_MAX, 0
        if token:
            newest, (revision, first, skip) = revision, decode_token(token, 3)
            if not all(type(each) is int for each in (revision, first, skip)) or not 0 < revision <= newest or skip < 0:
                raise invalid("Invalid page token: pass the token of the previous page of the same history.")
        found: list[Metric] = []
        async for segment in self._segments(identity, key, revision, first):
            first = segment[0].step
            segment.sort(key=lambda each: each.time_ms)
            end = skip + limit - len(found)
            found += [Metric(key, json_number(each.value), each.time_ms, each.step) for each in segment[skip:end]]
            if end < len(segment):
                return found, encode_token([revision, first, end])
            skip = 0
        return found, None

    async def bulk(self, run_ids: Sequence[str], key: str, max_results: int = BULK_POINTS_MAX) -> list[Metric]:
        """Return the first points of several runs together, in the order of their ids. Raises `MlflowError`."""
        _validate_runs(run_ids)
        validate_max_results(max_results, TIME_MAX)
        found: list[Metric] = []
        revision = await self._db.revision()
        for run_id in sorted(set(run_ids)):
            if left := min(max_results, BULK_POINTS_MAX) - len(found):
                page, _ = await self.page(run_id, key, left, at=revision)
                found += [Metric(key, each.value, each.timestamp, each.step, run_id=run_id) for each in page]
        return found

    async def sample(
        self, run_ids: Sequence[str], key: str, max_results: int, first: int | None, last: int | None
    ) -> list[Metric]:
        """Return up to ``max_results`` points of each run between two steps, inclusive. Raises `MlflowError`."""
        _validate_runs(run_ids)
        require("metric_key", key)
        validate_max_results(max_results, SAMPLE_POINTS_MAX)
        if (first is None) != (last is None) or (first or 0) > (last or 0):
            raise invalid("Give both start_step and end_step, in ascending order, or neither.")
        bounds = (-STEP_MAX, STEP_MAX) if first is None or last is None else (first, last)
        revision = await self._db.revision()
        found: list[Metric] = []
        for run_id in run_ids:
            identity, _ = await self._runs.locate(run_id, revision)
            points = await self._sample_outline(identity, key, revision, max_results) if first is None else None
            if points is None:
                points = await self._sample_steps(identity, key, revision, max_results, bounds)
            found += [
                Metric(key, json_number(point.value), point.time_ms, point.step, run_id=run_id) for point in points
            ]
        return found

    async def _sample_outline(self, identity: int | None, key: str, revision: int, most: int) -> list[Point] | None:
        """Sample a whole metric from a bounded number of records. Returns None if its outline does not suffice."""
        if identity is None:
            return []
        points, buckets, omitted = await self._series.outline(identity, key, revision)
        if omitted:
            return None
        if buckets:
            last = max((bucket.extremes[-1] for bucket in buckets), key=point_order)
            ordered = all(left.extremes[-1].step < right.extremes[0].step for left, right in pairwise(buckets))
            if not ordered or len(buckets) < most or sum(bucket.size for bucket in buckets) <= SEGMENT_POINTS:
                return None
            points = [*(bucket.extremes[0] for bucket in buckets[:-1]), last]
            return [points[-1 - at * (len(points) - 1) // max(1, most - 1)] for at in reversed(range(most))]
        points.sort(key=point_order)
        return [points[at] for at in _sample_positions(len(points), most)]

    async def _sample_steps(
        self, identity: int | None, key: str, revision: int, most: int, bounds: tuple[int, int]
    ) -> list[Point]:
        count = sum([len(window) async for window in self._windows(identity, key, revision, *bounds)])
        wanted, seen, points = _sample_positions(count, most)[::-1], 0, []
        async for window in self._windows(identity, key, revision, *bounds):
            while wanted and wanted[-1] < seen + len(window):
                points.append(window[wanted.pop() - seen])
            seen += len(window)
        return points

    async def _segments(self, identity: int | None, key: str, revision: int, first: int) -> AsyncIterator[list[Point]]:
        segment: list[Point] = []
        async for window in self._windows(identity, key, revision, first, STEP_MAX):
            segment += window
            while len(segment) >= SEGMENT_POINTS:  # the cut must not depend on where the read began
                end = bisect_right(segment, segment[SEGMENT_POINTS - 1].step, key=lambda point: point.step)
                yield segment[:end]
                del segment[:end]
        if segment:
            yield segment

    async def _windows(
        self, identity: int | None, key: str, revision: int, first: int, last: int
    ) -> AsyncIterator[list[Point]]:
        """Yield the points from step ``first`` to ``last`` in `point_order`, in non-empty batches of whole steps."""
        first, last = max(first, -STEP_MAX), min(last, STEP_MAX)
        if identity is None or first > last:
            return
        async for batch in self._series.batches(identity, key, revision, first, last + 1):
            yield sorted(batch, key=point_order)


def _validate_runs(run_ids: Sequence[str]) -> None:
    if not run_ids:
        raise invalid("The request must specify at least one run id.")
    validate_count("run ids", len(run_ids), BULK_RUNS_MAX)


def _sample_positions(count: int, most: int) -> list[int]:
    """Return the first position of each of ``most`` buckets, but the very last position for the last bucket."""
    if count <= most:
        return list(range(count))
    size, larger = divmod(count, most)
    return [*(bucket * size + min(bucket, larger) for bucket in range(most - 1)), count - 1]
