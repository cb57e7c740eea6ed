"""Curves as they are drawn: read once, continued as they grow, smoothed whole, then thinned with their extremes kept.

A curve may have millions of points and a screen some thousand pixels. `thin` cuts it into intervals of equal numbers of
points and keeps of each the first, the last, the smallest and the greatest, so that no peak disappears. Smoothing goes
over all points before that; a smoothed curve of thinned points would be another curve.

What was read is kept, within bounds. Points lie in chunks that never change (`replica.metadata.metrics.points`), so the
names of the chunks say what is new, and the curve is read again from the first step that may be concerned. Those names
are read with the rights of whoever asks, before anything that is kept is shown.
"""

from __future__ import annotations

import asyncio
import math
from array import array
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Sequence
from typing import Final

import msgspec

from replica.metadata import AsyncMetadata
from replica.metadata.storage.keys import WINDOW_STEPS

DRAWN_MAX: Final = 2000
"""Points of one curve that are sent to a page."""

KEPT_POINTS_MAX: Final = 4_000_000
"""Points that are kept in memory, of all curves together."""

WINDOW_DIGITS: Final = 13
"""Of a chunk's name, the part that says which window of steps it lies in."""


class Curve:
    """All points of one metric, in the order of steps."""

    def __init__(self) -> None:
        self.steps = array("q")
        self.values = array("d")
        self.times = array("q")
        self.chunks: frozenset[bytes] = frozenset()
        self.busy = asyncio.Lock()

    def cut(self, step: int) -> None:
        """Forget what stands at ``step`` and behind it."""
        at = bisect_left(self.steps, step)
        del self.steps[at:], self.values[at:], self.times[at:]


class Drawn(msgspec.Struct, frozen=True, kw_only=True):
    """A curve as a page gets it. Values that are no finite numbers are None."""

    steps: list[int]
    times: list[int]
    values: list[float | None]
    smooth: list[float | None]
    points: int
    """How many there are, drawn or not."""
    strange: int
    """How many of them are no finite numbers."""


class Curves:
    """The curves that were looked at of late."""

    def __init__(self) -> None:
        self._kept: OrderedDict[tuple[bytes, int, str], Curve] = OrderedDict()

    async def draw(
        self, metadata: AsyncMetadata, identity: int, name: str, *, revision: int, smoothing: float = 0.0
    ) -> Drawn:
        """One metric of one object, as of a revision."""
        key = (metadata.keys.prefix, identity, name)
        curve = self._kept.setdefault(key, Curve())
        self._kept.move_to_end(key)
        async with curve.busy:
            await _go_on(curve, metadata, identity, name, revision)
            drawn = await asyncio.to_thread(draw, curve.steps, curve.times, curve.values, smoothing)
        self._forget()
        return drawn

    def _forget(self) -> None:
        total = sum(len(curve.steps) for curve in self._kept.values())
        while total > KEPT_POINTS_MAX and len(self._kept) > 1:
            total -= len(self._kept.popitem(last=False)[1].steps)


async def _go_on(curve: Curve, metadata: AsyncMetadata, identity: int, name: str, revision: int) -> None:
    """Read what a curve has become."""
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
    first = min(int(each[:WINDOW_DIGITS], 16) for each in changed) * WINDOW_STEPS
    curve.cut(first)
    curve.chunks = frozenset()  # until it is whole again, should the store go away now
    async for point in metadata.metric(identity, name, first=first, at=revision):
        curve.steps.append(point.step)
        curve.values.append(point.value)
        curve.times.append(point.time_ms)
    curve.chunks = chunks


def draw(steps: Sequence[int], times: Sequence[int], values: Sequence[float], smoothing: float) -> Drawn:
    """What a page draws of a curve."""
    smooth = smoothed(values, smoothing) if smoothing else values
    kept = sorted({*thin(values, DRAWN_MAX), *(thin(smooth, DRAWN_MAX) if smoothing else ())})
    return Drawn(
        steps=[steps[at] for at in kept],
        times=[times[at] for at in kept],
        values=[_finite(values[at]) for at in kept],
        smooth=[_finite(smooth[at]) for at in kept] if smoothing else [],
        points=len(steps),
        strange=sum(not math.isfinite(each) for each in values),
    )


def thin(values: Sequence[float], most: int) -> list[int]:
    """Places of at most ``most`` values from which a line looks like one through all of them, ascending."""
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


def smoothed(values: Sequence[float], weight: float) -> list[float]:
    """The exponential moving average, corrected for its beginning; what is no number stays, and does not count."""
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
