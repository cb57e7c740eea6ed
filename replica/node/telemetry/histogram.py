"""A fixed-bucket Prometheus histogram whose ``observe`` is only a list append."""

from __future__ import annotations

import threading
from bisect import bisect_right
from collections.abc import Callable
from functools import partial

from prometheus_client.core import HistogramMetricFamily


class Histogram:
    """A thread-safe histogram with fixed bucket bounds.

    Observations are buffered, and added to the buckets on every read and by `fold`, which bounds the buffer.
    """

    __slots__ = ("_bounds", "_counts", "_lock", "_buffer", "_total", "observe")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self._bounds = bounds
        self._counts = [0] * (len(bounds) + 1)
        """Cumulative count for each bound, then the total count."""
        self._total = 0.0
        self._buffer: list[float] = []
        self._lock = threading.Lock()
        self.observe: Callable[[float], None] = self._buffer.append

    def fold(self) -> tuple[list[int], float]:
        """Add the buffered observations to the buckets. Return the cumulative counts and the sum."""
        with self._lock:
            if not self._buffer:
                return self._counts, self._total
            buffered = sorted(self._buffer)
            del self._buffer[: len(buffered)]
            below = [*map(partial(bisect_right, buffered), self._bounds), len(buffered)]
            self._counts = [before + more for before, more in zip(self._counts, below, strict=True)]
            self._total += sum(buffered)
            return self._counts, self._total

    @property
    def count(self) -> int:
        """The number of observations."""
        return self.fold()[0][-1]

    @property
    def total(self) -> float:
        """The sum of the observations."""
        return self.fold()[1]

    def buckets(self) -> tuple[list[tuple[str, float]], float]:
        """Return the cumulative count for each bound's label, and the sum."""
        counts, total = self.fold()
        names = [*(repr(float(bound)) for bound in self._bounds), "+Inf"]
        return [(bound, float(count)) for bound, count in zip(names, counts, strict=True)], total

    def family(self, name: str, text: str) -> HistogramMetricFamily:
        """Return the histogram as a Prometheus metric family."""
        buckets, total = self.buckets()
        return HistogramMetricFamily(name, text, buckets=buckets, sum_value=total)
