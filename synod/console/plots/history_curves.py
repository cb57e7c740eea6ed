"""Curves that a run's own metrics do not show: those of its attempts, and the beginning that a fork shares.

A long range of visible steps is drawn from the stored outline. Other points are decoded one column at a time, between
which the event loop serves other requests, and a long curve keeps only buckets of them.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from replica.text.output import printable
from synod.console.plots.curves import Curve, draw_curve
from synod.console.plots.x_metric import values_at
from synod.metadata import Point
from synod.metadata.backend import Backend
from synod.metadata.metrics.archive import Entry, EntryPool
from synod.metadata.metrics.columns import COLUMN_POINTS, by_step, decode_column
from synod.metadata.metrics.envelopes import BUCKET_POINTS_MIN, Bucket, to_buckets
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.metrics.series import STEP_MAX
from synod.metadata.runs.attempts.history import RunHistory, attribute
from synod.metadata.runs.attempts.selections import PointSelection, select_attempt, select_shared
from synod.metadata.storage.batching import batched

EXACT_POINTS_MAX: Final = 20_000
"""A longer curve is drawn from buckets until it is zoomed."""

ALL_STEPS: Final = range(-STEP_MAX, STEP_MAX + 1)


class PlotOptions(NamedTuple):
    """The metrics of a request, and how to draw them. ``x`` is the metric of the x axis, or empty."""

    names: Sequence[str]
    smoothing: float
    zoom: range | None
    x: str


async def draw_attempts(
    backend: Backend, history: RunHistory, numbers: Sequence[int], options: PlotOptions
) -> list[dict[str, Any]]:
    """Return a plot for each metric, with a curve for each of the attempts that logged it."""
    curves: dict[str, list[dict[str, Any]]] = {name: [] for name in options.names}
    for number in numbers:
        attempt = history.attempts[number - 1]
        label = printable(f"attempt {number}: {history.outcome(attempt).name or ''}".removesuffix(": "))
        for name, series in (await _draw(backend, [select_attempt(history, attempt.id)], options)).items():
            curves[name].append(series | {"run": f"attempt {number}", "label": label, "colour": number - 1})
    return [{"metric": name, "curves": curves[name]} for name in options.names]


async def draw_shared(backend: Backend, fork: int, revision: int, options: PlotOptions) -> dict[str, dict[str, Any]]:
    """Return the beginning that a fork shares with its sources, for the metrics that have one."""
    selections = [each async for each in select_shared(backend, fork, revision)]
    return await _draw(backend, selections[::-1], options)


async def _draw(
    backend: Backend, selections: Sequence[PointSelection], options: PlotOptions
) -> dict[str, dict[str, Any]]:
    x_curve = await SelectedMetric(backend, selections, options.x).overview() if options.x else None
    drawn = {}
    for name in options.names:
        metric = SelectedMetric(backend, selections, name)
        series = await draw_curve(await metric.overview(), metric.detail, options.smoothing, options.zoom)
        if not series.points:
            continue
        drawn[name] = msgspec.structs.asdict(series)
        if x_curve is not None:
            steps = series.positions if series.positions and x_curve.is_stepless else series.steps
            drawn[name]["x"] = await asyncio.to_thread(values_at, x_curve, steps)
    return drawn


class SelectedMetric:
    """Reads the points of one metric that some selections include."""

    def __init__(self, backend: Backend, selections: Sequence[PointSelection], name: str) -> None:
        self._series, self._name = backend.series, name
        self._selections = () if is_system_metric(name) else selections

    async def overview(self) -> Curve:
        """Return the curve at the resolution of a plot."""
        buckets: list[Bucket] = []
        points: list[Point] = []
        for selection in self._selections:
            stored, uncovered = await self._outline(selection)
            buckets += stored
            async for batch in self._batches(selection, uncovered):
                points += batch
                if len(points) > EXACT_POINTS_MAX:
                    buckets += to_buckets(sorted(points, key=by_step), BUCKET_POINTS_MIN)
                    points = []
        points.sort(key=by_step)
        if not buckets:
            return Curve.of_outline(points, [])
        buckets += to_buckets(points, BUCKET_POINTS_MIN)
        return await asyncio.to_thread(Curve.of_outline, [], sorted(buckets, key=_first_step))

    async def detail(self, first: int, last: int) -> AsyncIterator[list[Point]]:
        """Yield the points from step ``first`` to before ``last``, in step order."""
        points: list[Point] = []
        for selection in self._selections:
            ranges = [range(max(first, each.start), min(last, each.stop)) for each in self._visible_steps(selection)]
            async for batch in self._batches(selection, ranges):
                points += [point for point in batch if first <= point.step < last]
        yield sorted(points, key=by_step)

    def _visible_steps(self, selection: PointSelection) -> list[range]:
        return [ALL_STEPS] if self._name in selection.history.claims.names else selection.visible_steps()

    def _is_changing(self, history: RunHistory) -> bool:
        return history.is_resuming or self._name in history.journal.names

    async def _outline(self, selection: PointSelection) -> tuple[list[Bucket], list[range]]:
        """Return the stored buckets that can be used, and the visible steps that remain to be read."""
        history, ranges = selection.history, self._visible_steps(selection)
        if not ranges or self._name in history.claims.names or self._is_changing(history):
            return [], ranges
        outline = await self._series.outline(history.run.id, self._name, history.revision)
        buckets, uncovered = [], []
        for steps in ranges:
            covered = _shrink_to_buckets(steps, outline.buckets)
            inside = [bucket for bucket in outline.buckets if _first_step(bucket) in covered]
            if outline.omitted or sum(bucket.size for bucket in inside) <= EXACT_POINTS_MAX:
                uncovered.append(steps)
            else:
                buckets += inside
                uncovered += [range(steps.start, covered.start), range(covered.stop, steps.stop)]
        return buckets, uncovered

    async def _batches(self, selection: PointSelection, visible: Sequence[range]) -> AsyncIterator[list[Point]]:
        """Yield the included points: of the visible ones, at least those at some steps."""
        async for entries in self._entries(selection, visible):
            yield [point for point, attempt, hidden in entries if selection.includes(point.step, attempt, hidden)]
            await asyncio.sleep(0)

    async def _entries(self, selection: PointSelection, visible: Sequence[range]) -> AsyncIterator[Sequence[Entry]]:
        history, name = selection.history, self._name
        archives = [history.late] if selection.has_late else []
        if self._is_changing(history):
            for entries in batched(await history.entries(name), COLUMN_POINTS):
                yield entries
        else:
            archives.insert(0, history.hidden)
            claims = await asyncio.to_thread(lambda: EntryPool(history.claims.entries(name)))
            for steps in visible:
                batches = self._series.batches(history.run.id, name, history.revision, steps.start, steps.stop)
                async for batch in batches:
                    for points in batched(batch, COLUMN_POINTS):
                        yield attribute(points, claims, history.owners)
        boundaries = selection.boundaries()
        for archive in archives:
            for attempt, content in archive.columns(name):
                if any(selection.includes(step, attempt, True) for step in boundaries):
                    yield [Entry(point, attempt, True) for point in decode_column(content)]


def _shrink_to_buckets(steps: range, buckets: Sequence[Bucket]) -> range:
    """Return the widest range within ``steps`` whose ends cut no bucket. Buckets may overlap."""
    start, stop = steps.start, steps.stop
    for bucket in sorted(buckets, key=_first_step):
        if _first_step(bucket) < start <= _last_step(bucket):
            start = _last_step(bucket) + 1
    for bucket in sorted(buckets, key=_last_step, reverse=True):
        if _first_step(bucket) < stop <= _last_step(bucket):
            stop = _first_step(bucket)
    return range(start, stop)


def _first_step(bucket: Bucket) -> int:
    return bucket.extremes[0].step


def _last_step(bucket: Bucket) -> int:
    return bucket.extremes[-1].step
