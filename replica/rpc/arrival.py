"""Reports that a large message is still arriving, so that a slow link is not taken for a silent peer."""

from __future__ import annotations

from collections.abc import Callable
from time import monotonic
from typing import Final

REPORT_INTERVAL_S: Final = 0.1
"""A message that arrives faster than this causes no report."""


class ArrivalReporter:
    """A `Stream.on_partial` that calls ``report`` once per interval, for as long as bytes of one message arrive."""

    __slots__ = ("_due", "_report")

    def __init__(self, report: Callable[[], None]) -> None:
        self._report = report
        self._due = 0.0

    def __call__(self, *, first: bool) -> None:
        """Handle bytes that leave their message incomplete; ``first`` if they begin it."""
        now = monotonic()
        if first or now >= self._due:
            self._due = now + REPORT_INTERVAL_S
            if not first:
                self._report()
