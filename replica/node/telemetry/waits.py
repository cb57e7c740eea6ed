"""A short history of what the replica has waited for, which explains slow requests and lost leaderships.

Requests share batches, syncs and the event loop, so their waits are recorded once for all of them, and a fast request
pays nothing. Syncs and stalls are timed. The other waits are sampled by housekeeping.
"""

from __future__ import annotations

from collections import deque
from enum import StrEnum
from math import inf
from time import monotonic
from typing import Final

WAIT_MIN_S: Final = 0.02
"""A shorter wait is not recorded."""

SPANS_MAX: Final = 256
"""The spans that are remembered of each wait."""


class Wait(StrEnum):
    """What a replica waits for. Causes come before their symptoms: a sync may block the loop, and so fill a queue."""

    PAUSED = "paused"
    """No thread ran: the process was stopped, swapped out or starved of CPU."""
    DISK = "disk"
    EVENT_LOOP = "event_loop"
    ELECTION = "election"
    APPLY = "apply"
    QUEUE = "queue"
    LARGE_READS = "large_reads"


class WaitHistory:
    """Spans of time by `Wait`, on the clock of `time.monotonic`. Other threads record too, so readers copy."""

    def __init__(self) -> None:
        self._spans: dict[Wait, deque[tuple[float, float]]] = {wait: deque(maxlen=SPANS_MAX) for wait in Wait}
        self._ticks: dict[Wait, tuple[float, float]] = {}
        """For a wait that a late timer reveals: from when it would count, and when the timer is overdue."""

    def record(self, wait: Wait, seconds: float) -> None:
        """Record a wait that has lasted ``seconds`` until now."""
        if seconds >= WAIT_MIN_S:
            now, spans = monotonic(), self._spans[wait]
            if spans and spans[-1][1] >= now - seconds - WAIT_MIN_S:
                spans[-1] = min(spans[-1][0], now - seconds), now
            else:
                spans.append((now - seconds, now))

    def tick(self, wait: Wait, interval_s: float, tolerance_s: float) -> None:
        """Record that a periodic timer has fired. If it is later than the tolerance, its whole interval counts."""
        now = monotonic()
        since, overdue_at = self._ticks.get(wait, (now, inf))
        if now > overdue_at:
            self.record(wait, now - since)
        self._ticks[wait] = now, now + interval_s + tolerance_s

    def _spans_of(self, wait: Wait) -> list[tuple[float, float]]:
        """After a stall, other callbacks may run before the timer's. So a timer that is overdue counts too."""
        since, overdue_at = self._ticks.get(wait, (inf, inf))
        spans, now = list(self._spans[wait].copy()), monotonic()
        return [*spans, (since, now)] if now > overdue_at else spans

    def longest(self, wait: Wait, since: float) -> tuple[float, float]:
        """Return the start and the end of the longest wait that ended after ``since``; an empty span if none did."""
        recent = (span for span in self._spans_of(wait) if span[1] > since)
        return max(recent, key=lambda span: span[1] - span[0], default=(0.0, 0.0))

    def split(self, began: float, ended: float) -> dict[Wait, float]:
        """Return the seconds of a period by wait. A moment with several waits counts for the first of them."""
        seconds: dict[Wait, float] = {}
        spans: list[tuple[float, float]] = []
        for wait in Wait:
            spans += self._spans_of(wait)
            seconds[wait] = _covered_s(spans, began, ended) - sum(seconds.values())
        return {wait: spent_s for wait, spent_s in seconds.items() if spent_s >= WAIT_MIN_S}


def _covered_s(spans: list[tuple[float, float]], began: float, ended: float) -> float:
    total_s, reached = 0.0, began
    for start, stop in sorted(spans):
        total_s += max(0.0, min(stop, ended) - max(start, reached))
        reached = max(reached, stop)
    return total_s


def to_fields(seconds: dict[Wait, float]) -> dict[str, int]:
    """Return the result of `WaitHistory.split` as the fields of a log line."""
    return {f"{wait}_ms": round(spent_s * 1000) for wait, spent_s in seconds.items()}
