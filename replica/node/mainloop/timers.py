"""The two timers of a loop: the protocol's, and the one for what can wait."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

__all__ = ["ProtocolTimer", "DeferralTimer"]

TIMER_GRAIN_S: Final = 0.0005
"""uvloop counts in whole milliseconds, rounded. With so much more a timer is never called before it is due: the loop
would ask for the rest of the time, be given none, and come round without a pause until it is over.
"""


class ProtocolTimer:
    """Rings when the protocol's earliest timer is due, or before."""

    __slots__ = ("_clock", "_deadline", "_handle", "_ring", "at", "events")

    def __init__(
        self, deadline: Callable[[], float | None], clock: Callable[[], float], ring: Callable[[], None]
    ) -> None:
        """``deadline`` says when the earliest timer is due, by ``clock``; None while there is none."""
        self.events = asyncio.get_running_loop()
        self._deadline = deadline
        self._clock = clock
        self._ring = ring
        self._handle: asyncio.TimerHandle | None = None
        self.at = inf
        """When it rings; infinite while it is not set."""

    def set(self) -> None:
        """Ring when the earliest timer is due. An alarm that is set for earlier serves: who hears it looks again."""
        deadline = self._deadline()
        if deadline is None or self.at <= deadline:
            return
        if self._handle is not None:
            self._handle.cancel()
        self.at = deadline
        remaining = deadline - self._clock()
        self._handle = self.events.call_later(remaining + TIMER_GRAIN_S if remaining > 0 else 0, self._due)

    def _due(self) -> None:
        self._handle, self.at = None, inf
        self._ring()

    @property
    def rightly(self) -> bool:
        """Is a timer due now?"""
        deadline = self._deadline()
        return deadline is not None and deadline <= self._clock()

    def cancel(self) -> None:
        """Ring no more, unless it is set again."""
        if self._handle is not None:
            self._handle.cancel()
            self._handle, self.at = None, inf


class DeferralTimer:
    """Ends in time for what can wait, but not for ever."""

    __slots__ = ("_due", "_events", "_over", "handle")

    def __init__(self, over: Callable[[], None]) -> None:
        self._events = asyncio.get_running_loop()
        self._over = over
        self.handle: asyncio.Handle | None = None
        """None while nothing waits."""
        self._due = 0.0
        """When that is; uvloop's own handles do not say so where there was next to no time left."""

    def end_within(self, seconds: float) -> bool:
        """End so soon, or before; False if it ends before already."""
        due = self._events.time() + seconds
        if self.handle is not None:
            if self._due <= due:
                return False
            self.handle.cancel()
        self.handle, self._due = self._events.call_at(due, self._ended), due
        return True

    def _ended(self) -> None:
        self.handle = None
        self._over()

    def cancel(self) -> None:
        """Do not end, unless something comes to wait again."""
        if self.handle is not None:
            self.handle.cancel()
            self.handle = None
