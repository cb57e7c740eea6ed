"""Simulated monotonic clock of one replica, with offset, drift and forward jumps.

A protocol gets ``now`` from its replica's clock, never from the simulation's time. The clock has an arbitrary origin (a
monotonic clock restarts with the machine), may run fast or slow, and may jump ahead, but never goes back.
"""

from __future__ import annotations


class Clock:
    """Maps simulation time to a replica's local time. Piecewise linear and strictly increasing."""

    __slots__ = ("_base", "_origin", "rate")

    def __init__(self, now: float, *, origin: float = 0.0, rate: float = 1.0) -> None:
        """At simulation time ``now`` the clock reads ``origin``; it advances ``rate`` seconds per simulated second."""
        if rate <= 0:
            raise ValueError(f"the clock rate must be positive, not {rate}")
        self._base = now
        self._origin = origin
        self.rate = rate

    def read(self, now: float) -> float:
        """Return the local time at simulation time ``now``."""
        return self._origin + (now - self._base) * self.rate

    def world_time(self, local: float) -> float:
        """Return the simulation time at which the clock will read ``local``, at its current rate."""
        return self._base + (local - self._origin) / self.rate

    def set_rate(self, now: float, rate: float) -> None:
        """Change the rate from ``now`` on."""
        if rate <= 0:
            raise ValueError(f"the clock rate must be positive, not {rate}")
        self._origin = self.read(now)
        self._base = now
        self.rate = rate

    def jump(self, now: float, ahead: float) -> None:
        """Skip ``ahead`` seconds."""
        if ahead < 0:
            raise ValueError("a monotonic clock cannot jump backwards")
        self._origin = self.read(now) + ahead
        self._base = now
