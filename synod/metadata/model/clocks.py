"""Readings of a host's clocks, which say whether one event is provably later than another.

Two wall-clock times of different hosts prove nothing. So a reading also records which clock it is of, and how wrong
that can be. Two readings of one clock are ordered by it. Those of two clocks are ordered only if a time service such
as NTP has bounded the error of both, and they lie further apart than those errors.
"""

from __future__ import annotations

import hashlib
import os
import socket
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from replica.ownership.process import Kernel, current_kernel
from replica.system.platforms import now
from synod.metadata.model import now_ms

UNSYNCHRONIZED_MS: Final = 16_000
"""The error at which a kernel stops counting, because no time service disciplines its clock."""

DRIFT: Final = 500e-6
"""How fast the error of a clock may grow, as NTP assumes it."""


class ClockReading(msgspec.Struct, frozen=True, array_like=True):
    """A moment, as one host has seen it."""

    clock: str
    """Names the clock: one boot of a Linux kernel, or elsewhere a host."""
    time_ms: int
    uptime_us: int = 0
    """The clock that is never set; 0 if it is unknown, or if `clock` does not name a boot."""
    error_ms: int | None = None
    """The most by which `time_ms` is wrong, according to the host's time service; None without one."""

    def at(self, time_ms: int) -> ClockReading:
        """Return the reading of the moment at which the same wall clock showed another time."""
        elapsed_ms, error_ms = time_ms - self.time_ms, self.error_ms
        if error_ms is not None:
            error_ms = min(error_ms + round(abs(elapsed_ms) * DRIFT), UNSYNCHRONIZED_MS)
        return ClockReading(self.clock, time_ms, self.uptime_us and self.uptime_us + 1000 * elapsed_ms, error_ms)


def lead_ms(reading: ClockReading | None, other: ClockReading | None) -> tuple[float, int] | None:
    """Return how much later a reading is than another, and the error of that; None if nothing relates their clocks."""
    if reading is None or other is None:
        return None
    if reading.clock == other.clock:
        if reading.uptime_us and other.uptime_us:
            return (reading.uptime_us - other.uptime_us) / 1000, 0
        return reading.time_ms - other.time_ms, 0
    if reading.error_ms is None or other.error_ms is None:
        return None
    return reading.time_ms - other.time_ms, reading.error_ms + other.error_ms


def is_later(reading: ClockReading | None, other: ClockReading | None) -> bool:
    """Return True if a reading is provably later than another. False does not mean that it is earlier."""
    lead = lead_ms(reading, other)
    return lead is not None and lead[0] > lead[1]


def read_clock() -> ClockReading:
    """Return the reading of this moment."""
    kernel = current_kernel()
    uptime_us = int(now() * 1e6) if kernel.boot_id else 0
    return ClockReading(name_clock(kernel, socket.gethostname()), now_ms(), uptime_us, _read_error_ms())


def name_clock(kernel: Kernel, host: str) -> str:
    """Return a name for a process's clock. A host name is the last resort: a pod keeps its name on another machine."""
    name = f"{kernel.boot_id} {kernel.time_namespace}" if kernel.boot_id else host
    return hashlib.sha256(name.encode(errors="replace")).hexdigest()[:16]


def _read_error_ms() -> int | None:
    """Return the kernel's bound on the error of its wall clock, by which ``timedatectl`` calls it synchronized."""
    if sys.platform in {"linux", "darwin"}:
        with suppress(ImportError, OSError, AttributeError):
            import ctypes

            if _may_be_killed_for_asking():
                return None
            adjust = getattr(ctypes.CDLL(None), "adjtimex" if sys.platform == "linux" else "ntp_adjtime")
            timex = (ctypes.c_long * 64)()  # modes, offset, frequency, maximum error in µs, ...; modes 0 only reads
            if adjust(timex) >= 0 and 0 < timex[3] < 1000 * UNSYNCHRONIZED_MS:
                return int(timex[3]) // 1000 + 1
    return None


def _may_be_killed_for_asking() -> bool:
    """Return True in a systemd service that filters system calls. ``@system-service`` answers this one with SIGSYS."""
    return "INVOCATION_ID" in os.environ and b"Seccomp:\t2" in Path("/proc/self/status").read_bytes()
