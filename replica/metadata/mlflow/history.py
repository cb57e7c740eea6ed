"""Metric history: all points in pages, or an evenly spaced sample.

MLflow orders a history by timestamp, and points are stored by step. So consecutive windows are gathered into a segment
of about `SEGMENT_POINTS`, which is sorted by timestamp. The order is MLflow's if the history fits one segment, or if
timestamps grow with steps, and a page reads at most its own segments.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from typing import Final

from replica.metadata.backend import Backend
from replica.metadata.metrics.points import STEP_MAX
from replica.metadata.mlflow.entities import Metric, json_number
from replica.metadata.mlflow.errors import MlflowError, invalid
from replica.metadata.mlflow.paging import decode_token, encode_token, validate_max_results
from replica.metadata.mlflow.points import point_order
from replica.metadata.mlflow.runs import RunStore
from replica.metadata.mlflow.validation import TIME_MAX, require, validate_count
from replica.metadata.model import Point
from replica.metadata.storage.codec import decode_points
from replica.metadata.storage.keys import WINDOW_STEPS

SEGMENT_POINTS: Final = 50_000
PAGE_POINTS_MAX: Final = 1_000_000
"""A response has a page token after this many points, even if the request has no limit."""

BULK_RUNS_MAX: Final = 100
BULK_POINTS_MAX: Final = 25_000
SAMPLE_POINTS_MAX: Final = 2500


class HistoryReader:
    """Reads the points of runs. As in MLflow, an unknown run or metric has none."""

    def __init__(self, backend: Backend, runs: RunStore) -> None:
        self._db, self._keys = backend.db, backend.keys
        self._runs = runs

    async def page(
        self, run_id: str, key: str, max_results: int | None = None, token: str | None = None
    ) -> tuple[list[Metric], str | None]:
        """Return a page of points and the token of the next. All pages show one revision. Raises `MlflowError`."""
        require("metric_key", key)
        limit = PAGE_POINTS_MAX if max_results is None else max_results
        validate_max_results(limit, TIME_MAX)
        limit = min(limit, PAGE_POINTS_MAX)
        revision = await self._db.revision()
        first, skip = -STEP_MAX, 0
        if token:
            newest, (revision, first, skip) = revision, decode_token(token, 3)
            if not all(type(each) is int for each in (revision, first, skip)) or not 0 < revision <= newest or skip < 0:
                raise invalid("Invalid page token: pass the token of the previous page of the same history.")
        found: list[Metric] = []
        async for segment in self._segments(run_id, key, revision, first):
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
        for run_id in sorted(set(run_ids)):
            if left := min(max_results, BULK_POINTS_MAX) - len(found):
                page, _ = await self.page(run_id, key, left)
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
            count = sum([len(window) async for window in self._windows(run_id, key, revision, *bounds)])
            wanted, seen = _sample_positions(count, max_results)[::-1], 0
            async for window in self._windows(run_id, key, revision, *bounds):
                while wanted and wanted[-1] < seen + len(window):
                    point = window[wanted.pop() - seen]
                    found.append(Metric(key, json_number(point.value), point.time_ms, point.step, run_id=run_id))
                seen += len(window)
        return found

    async def _segments(self, run_id: str, key: str, revision: int, first: int) -> AsyncIterator[list[Point]]:
        segment: list[Point] = []
        async for window in self._windows(run_id, key, revision, first, STEP_MAX):
            segment += window
            if len(segment) >= SEGMENT_POINTS:
                yield segment
                segment = []
        if segment:
            yield segment

    async def _windows(self, run_id: str, key: str, revision: int, first: int, last: int) -> AsyncIterator[list[Point]]:
        """Yield the points from step ``first`` to ``last`` in `point_order`, one non-empty window at a time."""
        identity = None
        require("run_id", run_id)
        with suppress(MlflowError):
            identity = await self._runs.identify(run_id)
        first, last = max(first, -STEP_MAX), min(last, STEP_MAX)
        if identity is None or first > last:
            return
        low = self._keys.metric(identity, key, first // WINDOW_STEPS)
        high = self._keys.metric(identity, key, last // WINDOW_STEPS + 1)
        window, points = b"", list[Point]()
        async for page in self._db.scan(low, high, revision):
            for item in page:
                if item.key[:-16] != window and points:
                    yield sorted(points, key=point_order)
                    points = []
                window = item.key[:-16]
                points += [each for each in decode_points(item.value) if first <= each.step <= last]
        if points:
            yield sorted(points, key=point_order)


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
