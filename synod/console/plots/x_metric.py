"""The x values of a plot whose x axis is another metric, such as ``epoch`` or ``tokens``."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Sequence

from synod.console.plots.curves import Curve


def values_at(curve: Curve, steps: Sequence[int]) -> list[float | None]:
    """Return a metric's last value at or before each step, or None if it has no finite one there.

    Of a long curve only buckets are known, so its values are interpolated between their extremes.
    """
    known: Sequence[int] = curve.x_values()
    values: Sequence[float] = curve.values
    if curve.buckets and not curve.is_stepless:
        points = sorted((point for bucket in curve.buckets for point in bucket.extremes), key=lambda point: point.step)
        known, values = [point.step for point in points], [point.value for point in points]

    def value_at(step: int) -> float:
        at = bisect_right(known, step) - 1
        if at < 0:
            return math.nan
        if not curve.buckets or known[at] == step or at + 1 == len(known):
            return values[at]
        return values[at] + (values[at + 1] - values[at]) * (step - known[at]) / (known[at + 1] - known[at])

    return [value if math.isfinite(value) else None for value in map(value_at, steps)]
