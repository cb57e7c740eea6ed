"""Metric curves for plots: an incremental cache, smoothing, and downsampling that preserves extremes.

A curve may have millions of points. `downsample` splits it into buckets of equal size and keeps the first, last,
minimum and maximum of each (the M4 method), so no peak disappears. Smoothing uses all points, before downsampling.

A long curve is read already in buckets (`synod.metadata.metrics.envelopes`), and smoothing uses their means. A curve
that has no outline is cached, and reread from the first step that has changed. What has changed is read with the
visitor's permissions before anything is served from the cache.
"""

from __future__ import annotations

import asyncio
import math
from array import array
from bisect import bisect_left
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from itertools import accumulate
from typing import Final

import msgspec
from cachetools import LRUCache

from synod.metadata import AsyncMetadata, Point
from synod.metadata.metrics.envelopes import Bucket
from synod.metadata.metrics.series import Outline

DRAWN_MAX: Final = 2000
"""The most points of one curve that are sent to a page."""

DETAIL_POINTS_MAX: Final = 200_000
"""A zoomed range with more points is drawn from stored buckets."""

STEPLESS_DETAIL_POINTS_MAX: Final = 1_000_000
"""Points are stored by step, so the detail of a curve without steps reads all of it."""

WARM_UP_POINTS: Final = 1000
"""Points before a zoomed range that its smoothing includes."""

CACHED_POINTS_MAX: Final = 4_000_000
CACHED_CURVES_MAX: Final = 4000
"""The cache's capacity, over all curves."""


class Curve:
    """All points of one metric in step order, or, if it has ``buckets``, the mean of each."""

    def __init__(self) -> None:
        self.steps = array("q")
        self.values = array("d")
        self.times = array("q")
        self.records: frozenset[bytes] = frozenset()
        self.buckets: Sequence[Bucket] = ()
        self.lock = asyncio.Lock()

    @classmethod
    def of_outline(cls, points: Sequence[Point], buckets: Sequence[Bucket]) -> Curve:
        """Return the curve of either points or buckets, given in step order."""
        curve = cls()
        curve.buckets = buckets
        curve.extend(points or sorted(map(_mean_point, buckets), key=lambda mean: mean.step))
        return curve

    @property
    def is_stepless(self) -> bool:
        """True if several points all have the same step, as when they are logged without one."""
        if self.buckets:
            return self.buckets[0].extremes[0].step == max(bucket.extremes[-1].step for bucket in self.buckets)
        return len(self.steps) > 1 and self.steps[0] == self.steps[-1]

    def x_values(self) -> Sequence[int]:
        """Return the step of each value or, if there are no steps, its position in the order of logging."""
        if not self.is_stepless:
            return self.steps
        return [_mean_point(bucket).step for bucket in _numbered(self.buckets)] or range(len(self.steps))

    def extend(self, points: Sequence[Point]) -> None:
        self.steps.fromlist([point.step for point in points])
        self.values.fromlist([point.value for point in points])
        self.times.fromlist([point.time_ms for point in points])

    def truncate(self, step: int) -> None:
        """Drop the points from ``step`` on."""
        at = bisect_left(self.steps, step)
        del self.steps[at:], self.values[at:], self.times[at:]


class PlotSeries(msgspec.Struct, frozen=True, kw_only=True):
    """A downsampled curve, as sent to a page. NaN and infinities are None."""

    steps: list[int]
    times: list[int]
    values: list[float | None]
    smooth: list[float | None]
    points: int
    """The number of points before downsampling."""
    non_finite: int
    """How many of those are NaN or infinite."""
    positions: list[int] | None = None
    """For a curve without steps, each point's number in the order of logging."""


class CurveCache:
    """An LRU cache of curves."""

    def __init__(self) -> None:
        self._curves = LRUCache[tuple[str, bytes, int, str], Curve](CACHED_POINTS_MAX, _cache_weight)

    async def draw(
        self,
        metadata: AsyncMetadata,
        identity: int,
        name: str,
        *,
        revision: int,
        smoothing: float = 0.0,
        zoom: range | None = None,
    ) -> PlotSeries:
        """Return one metric of one object, as of a revision. ``zoom`` selects steps, or positions if it has none."""
        async with self.read(metadata, identity, name, revision) as curve:
            read = partial(metadata.backend.series.batches, identity, name, revision)
            return await draw_curve(curve, read, smoothing, zoom)

    @asynccontextmanager
    async def read(self, metadata: AsyncMetadata, identity: int, name: str, revision: int) -> AsyncIterator[Curve]:
        """Yield a metric as of a revision. It is valid until the block ends."""
        series = metadata.backend.series
        outline = await series.outline(identity, name, revision)
        if outline.points or outline.buckets:
            curve = Curve()
            if outline.omitted:  # the store is being upgraded
                async for batch in series.batches(identity, name, revision):
                    curve.extend(batch)
            else:
                curve = Curve.of_outline(outline.points, outline.buckets)
            yield curve
            return
        key = (metadata.backend.db.incarnation, metadata.keys.prefix, identity, name)
        curve = self._curves.setdefault(key, Curve())
        async with curve.lock:
            await _refresh(curve, outline, partial(series.batches, identity, name, revision))
            yield curve
        self._curves[key] = curve  # with its new weight


def _cache_weight(curve: Curve) -> int:
    """Return a curve's share of the cache. One that exceeds the capacity is kept alone."""
    return min(max(len(curve.steps), CACHED_POINTS_MAX // CACHED_CURVES_MAX), CACHED_POINTS_MAX)


async def _refresh(curve: Curve, outline: Outline, read: Callable[[int], AsyncIterator[list[Point]]]) -> None:
    """Bring a cached curve up to the records that an outline omits, given a function that reads from a step on."""
    if outline.omitted == curve.records:
        return
    first = outline.changed_from(curve.records)
    curve.truncate(first)
    curve.records = frozenset()  # if the read below fails, the next refresh starts over
    async for batch in read(first):
        curve.extend(batch)
    curve.records = outline.omitted


async def draw_curve(
    curve: Curve, read: Callable[[int, int], AsyncIterator[list[Point]]], smoothing: float, zoom: range | None
) -> PlotSeries:
    """Draw a curve. If it has only buckets, ``read`` yields the points of a range of steps."""
    if curve.buckets:
        series = await _draw_long_curve(curve, read, smoothing, zoom)
    else:
        series = await asyncio.to_thread(draw, curve.x_values(), curve.times, curve.values, smoothing, zoom)
    if curve.is_stepless:
        return msgspec.structs.replace(series, positions=series.steps, steps=[curve.steps[0]] * len(series.steps))
    return series


async def _draw_long_curve(
    curve: Curve, read: Callable[[int, int], AsyncIterator[list[Point]]], smoothing: float, zoom: range | None
) -> PlotSeries:
    """Draw a curve from its buckets or, if few enough points are in view, from the points that ``read`` yields."""
    buckets = _numbered(curve.buckets) if curve.is_stepless else curve.buckets
    if zoom is None:
        return await asyncio.to_thread(draw_buckets, buckets, smoothing)
    visible = [each for each in buckets if each.extremes[0].step < zoom.stop and each.extremes[-1].step >= zoom.start]
    is_too_long = curve.is_stepless and sum(each.size for each in buckets) > STEPLESS_DETAIL_POINTS_MAX
    if not visible or is_too_long or sum(each.size for each in visible[1:-1]) > DETAIL_POINTS_MAX:
        return await asyncio.to_thread(draw_buckets, visible, smoothing)
    if curve.is_stepless:
        first = last = curve.steps[0]
    else:
        warm_up = WARM_UP_POINTS // buckets[0].size + 1 if smoothing else 0
        first = buckets[max(0, buckets.index(visible[0]) - warm_up)].extremes[0].step
        last = max(each.extremes[-1].step for each in visible)
    detail = Curve()
    async for batch in read(first, last + 1):
        detail.extend(batch)
    x_values = detail.x_values() if curve.is_stepless else detail.steps
    return await asyncio.to_thread(draw, x_values, detail.times, detail.values, smoothing, zoom)


def _numbered(buckets: Sequence[Bucket]) -> list[Bucket]:
    """Replace steps by positions in the order of logging. Within a bucket, those are estimated from the times."""
    numbered = []
    for start, bucket in zip(accumulate((each.size for each in buckets), initial=0), buckets, strict=False):
        times = [point.time_ms for point in bucket.extremes]
        marks = times if times == sorted(set(times)) else range(len(times))
        scale = (bucket.size - 1) / max(1, marks[-1] - marks[0])
        extremes = [
            Point(start + round((mark - marks[0]) * scale), point.value, point.time_ms)
            for mark, point in zip(marks, bucket.extremes, strict=True)
        ]
        numbered.append(bucket._replace(extremes=extremes))
    return numbered


def draw(
    steps: Sequence[int], times: Sequence[int], values: Sequence[float], smoothing: float, zoom: range | None = None
) -> PlotSeries:
    """Smooth and downsample a curve, or its steps in ``zoom``."""
    start, end = (0, len(steps)) if zoom is None else (bisect_left(steps, zoom.start), bisect_left(steps, zoom.stop))
    warm_up = min(start, WARM_UP_POINTS)
    smooth = moving_average(values[start - warm_up : end], smoothing)[warm_up:] if smoothing else []
    steps, times, values = steps[start:end], times[start:end], values[start:end]
    kept = sorted({*downsample(values, DRAWN_MAX), *(downsample(smooth, DRAWN_MAX) if smoothing else ())})
    return PlotSeries(
        steps=[steps[at] for at in kept],
        times=[times[at] for at in kept],
        values=[_finite(values[at]) for at in kept],
        smooth=[_finite(smooth[at]) for at in kept] if smoothing else [],
        points=len(steps),
        non_finite=sum(not math.isfinite(each) for each in values),
    )


def draw_buckets(buckets: Sequence[Bucket], smoothing: float) -> PlotSeries:
    """Like `draw`. For smoothing, every point of a bucket counts as its mean."""
    drawn: list[tuple[Point, float]] = []
    mean, seen = 0.0, 0.0
    for bucket in buckets:
        weight = smoothing**bucket.finite
        mean, seen = mean * weight + bucket.mean * (1 - weight), seen * weight + (1 - weight)
        drawn += [(point, mean / seen if bucket.finite and seen else math.nan) for point in bucket.extremes]
    drawn.sort(key=lambda pair: pair[0].step)
    kept = [drawn[at] for at in downsample([point.value for point, _ in drawn], DRAWN_MAX)]
    return PlotSeries(
        steps=[point.step for point, _ in kept],
        times=[point.time_ms for point, _ in kept],
        values=[_finite(point.value) for point, _ in kept],
        smooth=[_finite(smooth) for _, smooth in kept] if smoothing else [],
        points=sum(bucket.size for bucket in buckets),
        non_finite=sum(bucket.size - bucket.finite for bucket in buckets),
    )


def _mean_point(bucket: Bucket) -> Point:
    first, last = bucket.extremes[0], bucket.extremes[-1]
    return Point((first.step + last.step) // 2, bucket.mean if bucket.finite else math.nan, last.time_ms)


def downsample(values: Sequence[float], most: int) -> list[int]:
    """Return the ascending indexes of at most ``most`` values that preserve the shape of the line."""
    count = len(values)
    if count <= most:
        return list(range(count))
    parts = max(1, most // 4)
    kept: set[int] = set()
    for part in range(parts):
        first, last = part * count // parts, (part + 1) * count // parts
        kept |= {first, last - 1}
        some = values[first:last]
        lowest, greatest = min(some, key=_low), max(some, key=_high)
        kept |= {first + some.index(each) for each in (lowest, greatest) if not math.isnan(each)}
    return sorted(kept)


def _low(value: float) -> float:
    return math.inf if math.isnan(value) else value


def _high(value: float) -> float:
    return -math.inf if math.isnan(value) else value


def moving_average(values: Sequence[float], weight: float) -> list[float]:
    """Return the bias-corrected exponential moving average. Non-finite values pass through and are not averaged."""
    result: list[float] = []
    mean, seen = 0.0, 0.0
    for value in values:
        if not math.isfinite(value):
            result.append(value)
            continue
        mean = mean * weight + value * (1 - weight)
        seen = seen * weight + (1 - weight)
        result.append(mean / seen)
    return result


def _finite(value: float) -> float | None:
    return value if math.isfinite(value) else None
