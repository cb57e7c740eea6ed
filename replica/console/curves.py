"""Metric curves for plots: an incremental cache, smoothing, and downsampling that preserves extremes.

A curve may have millions of points. `downsample` splits it into buckets of equal size and keeps the first, last,
minimum and maximum of each (the M4 method), so no peak disappears. Smoothing uses all points, before downsampling.

Points are stored in immutable chunks (`replica.metadata.metrics.points`), so the chunk names show what changed, and a
cached curve is reread from the first affected step. The names are read with the visitor's permissions before anything
is served from the cache.
"""

from __future__ import annotations

import asyncio
import math
from array import array
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Final

import msgspec

from replica.metadata import AsyncMetadata
from replica.metadata.metrics.points import STEP_MAX
from replica.metadata.storage.keys import WINDOW_STEPS, window_of

DRAWN_MAX: Final = 2000
"""The most points of one curve that are sent to a page."""

CACHED_POINTS_MAX: Final = 4_000_000
CACHED_CURVES_MAX: Final = 4000
"""The cache's capacity, over all curves."""


class Curve:
    """All points of one metric, in the order of steps."""

    def __init__(self) -> None:
        self.steps = array("q")
        self.values = array("d")
        self.times = array("q")
        self.chunks: frozenset[bytes] = frozenset()
        self.lock = asyncio.Lock()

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


class CurveCache:
    """An LRU cache of curves."""

    def __init__(self) -> None:
        self._curves: OrderedDict[tuple[bytes, int, str], Curve] = OrderedDict()

    async def draw(
        self, metadata: AsyncMetadata, identity: int, name: str, *, revision: int, smoothing: float = 0.0
    ) -> PlotSeries:
        """Return one metric of one object, as of a revision."""
        async with self.read(metadata, identity, name, revision) as curve:
            return await asyncio.to_thread(draw, curve.steps, curve.times, curve.values, smoothing)

    @asynccontextmanager
    async def read(self, metadata: AsyncMetadata, identity: int, name: str, revision: int) -> AsyncIterator[Curve]:
        """Yield all points of a metric as of a revision. They are valid until the block ends."""
        key = (metadata.keys.prefix, identity, name)
        curve = self._curves.setdefault(key, Curve())
        self._curves.move_to_end(key)
        async with curve.lock:
            await _refresh(curve, metadata, identity, name, revision)
            yield curve
        self._evict()

    def _evict(self) -> None:
        total = sum(len(curve.steps) for curve in self._curves.values())
        while (total > CACHED_POINTS_MAX or len(self._curves) > CACHED_CURVES_MAX) and len(self._curves) > 1:
            total -= len(self._curves.popitem(last=False)[1].steps)


async def _refresh(curve: Curve, metadata: AsyncMetadata, identity: int, name: str, revision: int) -> None:
    """Bring a cached curve up to ``revision``."""
    begin = metadata.keys.metric(identity, name)
    chunks = frozenset(
        [
            item.key[len(begin) :]
            async for page in metadata.scan(begin, begin[:-1] + b"\x01", revision, keys_only=True)
            for item in page
        ]
    )
    changed = chunks ^ curve.chunks
    if not changed:
        return
    first = max(-STEP_MAX, window_of(min(changed)) * WINDOW_STEPS)
    curve.truncate(first)
    curve.chunks = frozenset()  # if the read below fails, the next refresh starts over
    async for point in metadata.metric(identity, name, first=first, at=revision):
        curve.steps.append(point.step)
        curve.values.append(point.value)
        curve.times.append(point.time_ms)
    curve.chunks = chunks


def draw(steps: Sequence[int], times: Sequence[int], values: Sequence[float], smoothing: float) -> PlotSeries:
    """Smooth and downsample a curve."""
    smooth = moving_average(values, smoothing) if smoothing else values
    kept = sorted({*downsample(values, DRAWN_MAX), *(downsample(smooth, DRAWN_MAX) if smoothing else ())})
    return PlotSeries(
        steps=[steps[at] for at in kept],
        times=[times[at] for at in kept],
        values=[_finite(values[at]) for at in kept],
        smooth=[_finite(smooth[at]) for at in kept] if smoothing else [],
        points=len(steps),
        non_finite=sum(not math.isfinite(each) for each in values),
    )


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
