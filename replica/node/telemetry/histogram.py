"""Histograms with fixed bounds, as cheap as counting."""

from __future__ import annotations

import threading
from bisect import bisect_right
from collections.abc import Callable
from functools import partial

from prometheus_client.core import HistogramMetricFamily

__all__ = ["Histogram"]


class Histogram:
    """A histogram: how many observations fell below each bound, and their sum. For any thread.

    Observations are only noted. They are counted in by whoever reads, and by `fold`, which keeps them few.
    """

    __slots__ = ("_bounds", "_counts", "_folding", "_noted", "_total", "observe")

    def __init__(self, bounds: tuple[float, ...]) -> None:
        self._bounds = bounds
        self._counts = [0] * (len(bounds) + 1)
        """Observations up to each bound, then all."""
        self._total = 0.0
        self._noted: list[float] = []
        self._folding = threading.Lock()
        self.observe: Callable[[float], None] = self._noted.append

    def fold(self) -> tuple[list[int], float]:
        """Count in what was noted. Returns how many observations there were up to each bound and in all, and their
        sum."""
        with self._folding:
            noted = sorted(self._noted)
            del self._noted[: len(noted)]
            below = [*map(partial(bisect_right, noted), self._bounds), len(noted)]
            self._counts = [before + more for before, more in zip(self._counts, below, strict=True)]
            self._total += sum(noted)
            return self._counts, self._total

    @property
    def count(self) -> int:
        """How many observations there were."""
        return self.fold()[0][-1]

    @property
    def total(self) -> float:
        """Their sum."""
        return self.fold()[1]

    def family(self, name: str, text: str) -> HistogramMetricFamily:
        """As Prometheus wants it: cumulative."""
        counts, total = self.fold()
        names = [*(repr(float(bound)) for bound in self._bounds), "+Inf"]
        buckets = [(bound, float(count)) for bound, count in zip(names, counts, strict=True)]
        return HistogramMetricFamily(name, text, buckets=buckets, sum_value=total)
