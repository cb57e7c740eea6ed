"""Event loop lag monitor: measures how late timers fire, and logs the requests that block the loop."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from .logs import Logger
from .metrics import NodeMetrics
from .rate_limit import RateLimitedLine

OVERRUN_S: Final = 0.1
"""A slice that takes longer, or a timer that is later, is logged."""


OBSERVED_COST_MIN: Final = 32
"""Cheaper slices, which are the vast majority, are not recorded."""

_KEY_BYTES_SHOWN: Final = 80


class LagMonitor:
    """Feeds the histograms of event-loop lag and slice cost, and logs overruns."""

    def __init__(self, metrics: NodeMetrics, log: Logger) -> None:
        self._metrics = metrics
        self._log = log
        self._blocked = RateLimitedLine(log, "the event loop was blocked")
        self._overran = RateLimitedLine(log, "a request overran its slice")

    def timer_fired(self, late_s: float) -> None:
        """Record that a periodic timer fired ``late_s`` late."""
        self._metrics.loop_lag_seconds.observe(max(0.0, late_s))
        if late_s > OVERRUN_S:
            self._blocked.offer(late_s, lambda: {"ms": round(late_s * 1000)})

    def slice_ended(self, cost: int, seconds: float, describe: Callable[[], str]) -> None:
        """Record a slice of the request that ``describe`` names."""
        if cost >= OBSERVED_COST_MIN:
            self._metrics.slice_records.observe(cost)
            self._metrics.slice_records.fold()
        if seconds > OVERRUN_S:
            fields = {"ms": round(seconds * 1000), "request": describe(), "records": cost}
            self._overran.offer(seconds, lambda: fields)

    def flush(self, *, force: bool = False) -> None:
        """Log what the rate limits have held back, and fold the samples. Call this periodically."""
        self._metrics.loop_lag_seconds.fold()
        self._blocked.flush(force=force)
        self._overran.flush(force=force)


def describe_keys(kind: str, *keys: bytes) -> str:
    """Name a request for the log by its kind and the escaped beginnings of its keys, never by a value."""
    return " ".join([kind, *(repr(key[:_KEY_BYTES_SHOWN])[1:] for key in keys)])
