"""Measures the CPU time and the peak memory of process trees."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import psutil

from bench.micro.harness import TIMEOUT_S, peak_bytes, process_family

IDLE_WINDOW_S: Final = 0.2
IDLE_CORES: Final = 0.2
"""Servers that use less in a window are idle. Three idle replicas use about a quarter of it."""


class Usage(NamedTuple):
    """The CPU time of some processes, and the sum of their peak resident sizes."""

    cpu_s: float
    peak_bytes: int


class Meter:
    """Measures processes and their descendants from now on. One that joins ``roots`` later counts from its start."""

    def __init__(self, roots: Sequence[int]) -> None:
        self._roots = roots
        for pid in self._processes():
            with suppress(FileNotFoundError, ProcessLookupError):
                Path(f"/proc/{pid}/clear_refs").write_text("5", encoding="ascii")  # resets the peak resident size
        self._began_s = self._cpu_s()

    def read(self) -> Usage:
        """Return the usage so far."""
        return Usage(self._cpu_s() - self._began_s, sum(map(peak_bytes, self._processes())))

    def read_when_idle(self) -> Usage:
        """Wait for the work that was deferred, and return the usage without the idle window that shows its end."""
        deadline, last = time.monotonic() + TIMEOUT_S, self.read()
        while self._roots:
            time.sleep(IDLE_WINDOW_S)
            now = self.read()
            if now.cpu_s - last.cpu_s < IDLE_CORES * IDLE_WINDOW_S:
                break
            if time.monotonic() > deadline:
                raise TimeoutError(f"the servers are still busy after {TIMEOUT_S:.0f} s")
            last = now
        return last

    def _processes(self) -> list[int]:
        return [pid for root in self._roots for pid in process_family(root)]

    def _cpu_s(self) -> float:
        total_s = 0.0
        for pid in self._processes():
            with suppress(psutil.NoSuchProcess, OSError):  # it has ended, and counts among its parent's children
                times = psutil.Process(pid).cpu_times()
                # This is the clock of `clock_getcpuclockid`. /proc counts ticks of 10 ms, and some tasks take two.
                total_s += time.clock_gettime(~pid << 3 | 2) + times.children_user + times.children_system
        return total_s
