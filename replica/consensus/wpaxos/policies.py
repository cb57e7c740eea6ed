"""Migration policies: decide from the zones of an object's accesses when it should move.

A policy sees the zone of every access, including the owner's, and names the zone that should own the object, if any.
`Consecutive` (by default three in a row) leaves an object in place if two zones alternate. `Majority` evaluates one
window of accesses at a time. `MovingAverage` weights recent accesses more, and requires a clear lead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

LEAD: Final = 0.6
"""The weighted share that a zone needs under `MovingAverage`. It exceeds one half, so that two equally active zones do
not pass an object back and forth.
"""


class Policy(Protocol):
    """An owner's access statistics for one object."""

    def accessed(self, zone: str) -> str | None:
        """Record an access from ``zone``. Return the zone that should own the object, or None to keep it."""


class Consecutive:
    """Moves after ``count`` consecutive accesses from one other zone. With 1, it follows the last access."""

    __slots__ = ("_own", "_count", "_zone", "_streak")

    def __init__(self, own: str, count: int) -> None:
        self._own = own
        self._count = count
        self._zone = own
        self._streak = 0

    def accessed(self, zone: str) -> str | None:
        self._streak = self._streak + 1 if zone == self._zone else 1
        self._zone = zone
        return zone if zone != self._own and self._streak >= self._count else None


class Majority:
    """Moves to a zone that made more than half of a window of accesses."""

    def __init__(self, own: str, window: int) -> None:
        self._own = own
        self._window = window
        self._seen: dict[str, int] = {}
        self._accesses = 0

    def accessed(self, zone: str) -> str | None:
        self._seen[zone] = self._seen.get(zone, 0) + 1
        self._accesses += 1
        if self._accesses < self._window:
            return None
        most = max(self._seen, key=lambda each: self._seen[each])
        count = self._seen[most]
        self._seen = {}
        self._accesses = 0
        return most if most != self._own and 2 * count > self._window else None


class MovingAverage:
    """Moves to a zone that clearly leads an exponential moving average over about ``window`` accesses."""

    def __init__(self, own: str, window: int) -> None:
        self._own = own
        self._weight = 2 / (window + 1)
        self._shares: dict[str, float] = {own: 1.0}

    def accessed(self, zone: str) -> str | None:
        shares = {each: share * (1 - self._weight) for each, share in self._shares.items()}
        shares[zone] = shares.get(zone, 0.0) + self._weight
        self._shares = shares
        return zone if zone != self._own and shares[zone] > LEAD else None


POLICIES: Final[dict[str, Callable[[str, int, int], Policy]]] = {
    "immediate": lambda own, after, window: Consecutive(own, 1),
    "consecutive": lambda own, after, window: Consecutive(own, after),
    "majority": lambda own, after, window: Majority(own, window),
    "average": lambda own, after, window: MovingAverage(own, window),
}
"""Policy factories by name. Each takes the owner's zone, ``steal_after`` and ``steal_window``."""
