"""A rate limit for log lines that keeps the worst of what it omits."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import inf
from time import monotonic
from typing import Final, NamedTuple

from .logs import Logger

LOG_INTERVAL_S: Final = 5.0

ESCALATION: Final = 2.0
"""A line that is this many times worse than the last one is not delayed, because the process may not live to log it."""


class _Line(NamedTuple):
    severity: float
    at: float
    fields: Callable[[], Mapping[str, object]]


class RateLimitedLine:
    """Logs one message at once, and then the worst occurrence of each `LOG_INTERVAL_S`.

    ``omitted_before`` counts the occurrences since the last line that are not shown. A delayed line has ``ago_s``.
    """

    def __init__(self, log: Logger, event: str) -> None:
        self._log = log
        self._event = event
        self._logged_at = -inf
        self._logged_severity = 0.0
        self._worst: _Line | None = None
        self._count = 0

    def offer(self, severity: float, fields: Callable[[], Mapping[str, object]]) -> None:
        """Record an occurrence. ``fields`` is called only if it is logged, which may be later."""
        self._count += 1
        if self._worst is None or severity >= self._worst.severity:
            self._worst = _Line(severity, monotonic(), fields)
        self.flush(force=severity > ESCALATION * self._logged_severity)

    def flush(self, *, force: bool = False) -> None:
        """Log the worst occurrence that is held back, if the interval has passed. Call this periodically."""
        if self._worst is None:
            return
        worst, now = self._worst, monotonic()
        if force or now - self._logged_at >= LOG_INTERVAL_S:
            ago_s = round(now - worst.at, 1)
            delay = {"ago_s": ago_s} if ago_s else {}
            self._log.info(self._event, **worst.fields(), omitted_before=self._count - 1, **delay)
            self._logged_at, self._logged_severity, self._worst, self._count = now, worst.severity, None, 0
