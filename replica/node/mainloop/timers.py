"""The main loop's two timers: one for the protocol's deadlines, and one for deferred work."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

__all__ = ["ProtocolTimer", "DeferralTimer"]

TIMER_GRAIN_S: Final = 0.0005
"""uvloop rounds delays to whole milliseconds. This margin keeps a timer from firing early, which would make the loop
spin on the remaining fraction.
"""


class ProtocolTimer:
    """Fires at or before the protocol's earliest deadline."""

    __slots__ = ("_clock", "_deadline", "_handle", "_callback", "at", "events")

    def __init__(
        self, deadline: Callable[[], float | None], clock: Callable[[], float], callback: Callable[[], None]
    ) -> None:
        """``deadline`` returns the earliest deadline in ``clock`` time, or None."""
        self.events = asyncio.get_running_loop()
        self._deadline = deadline
        self._clock = clock
        self._callback = callback
        self._handle: asyncio.TimerHandle | None = None
        self.at = inf
        """When it fires; infinite if it is not set."""

    def set(self) -> None:
        """Arm the timer for the earliest deadline. An earlier setting is kept: the callback checks `is_due`."""
        deadline = self._deadline()
        if deadline is None or self.at <= deadline:
            return
        if self._handle is not None:
            self._handle.cancel()
        self.at = deadline
        remaining = deadline - self._clock()
        self._handle = self.events.call_later(remaining + TIMER_GRAIN_S if remaining > 0 else 0, self._fire)

    def _fire(self) -> None:
        self._handle, self.at = None, inf
        self._callback()

    @property
    def is_due(self) -> bool:
        """Whether a protocol deadline has passed."""
        deadline = self._deadline()
        return deadline is not None and deadline <= self._clock()

    def cancel(self) -> None:
        """Disarm the timer."""
        if self._handle is not None:
            self._handle.cancel()
            self._handle, self.at = None, inf


class DeferralTimer:
    """Bounds how long deferred work waits."""

    __slots__ = ("_due", "_events", "_callback", "handle")

    def __init__(self, callback: Callable[[], None]) -> None:
        self._events = asyncio.get_running_loop()
        self._callback = callback
        self.handle: asyncio.Handle | None = None
        """None if the timer is not set."""
        self._due = 0.0
        """When it fires. uvloop's handles for very short delays do not report that."""

    def fire_within(self, seconds: float) -> bool:
        """Fire within ``seconds``. Return False if the timer is already set to fire by then."""
        due = self._events.time() + seconds
        if self.handle is not None:
            if self._due <= due:
                return False
            self.handle.cancel()
        self.handle, self._due = self._events.call_at(due, self._fire), due
        return True

    def _fire(self) -> None:
        self.handle = None
        self._callback()

    def cancel(self) -> None:
        """Disarm the timer."""
        if self.handle is not None:
            self.handle.cancel()
            self.handle = None
