"""Measures, from outside, the most CPU time that a replica's event loop uses at once.

The loop runs in the process's main thread, and acknowledges an HTTP/2 PING as soon as it polls its sockets. So the CPU
time that this thread uses between two acknowledgments is an upper bound of every iteration between them. It exceeds
the longest by about `POLL_S`. Syncs and waits for a CPU do not count.
"""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final

from bench.micro.harness import TIMEOUT_S
from replica.rpc import frames

POLL_S: Final = 0.005
"""A loop is pinged once it has used this much CPU time. So the probe costs it about one percent."""

KEEPALIVE_S: Final = 1.0


class LoopProbe:
    """A connection to the client port of the replica with the process id ``pid``."""

    def __init__(self, pid: int, address: str) -> None:
        host, _, port = address.rpartition(":")
        self._statistics = Path(f"/proc/{pid}/schedstat")
        self._socket = socket.create_connection((host, int(port)), TIMEOUT_S)
        self._reader = self._socket.makefile("rb")
        self._socket.sendall(frames.PREFACE + frames.settings({}) + frames.frame(frames.SETTINGS, frames.ACK, 0))
        self._acknowledged_cpu_s = self._ping()

    def watch(self, stop: threading.Event) -> float:
        """Return the most CPU seconds between two acknowledgments, once ``stop`` is set."""
        longest_s, pinged_at, is_last = 0.0, time.monotonic(), False
        while not is_last:
            is_last = stop.wait(POLL_S)
            is_busy = self._read_cpu_s() - self._acknowledged_cpu_s >= POLL_S
            if is_busy or time.monotonic() - pinged_at > KEEPALIVE_S:
                previous_s, self._acknowledged_cpu_s = self._acknowledged_cpu_s, self._ping()
                longest_s, pinged_at = max(longest_s, self._acknowledged_cpu_s - previous_s), time.monotonic()
        return longest_s

    def close(self) -> None:
        """Close the connection."""
        self._reader.close()
        self._socket.close()

    def _read_cpu_s(self) -> float:
        return int(self._statistics.read_bytes().split()[0]) / 1e9

    def _ping(self) -> float:
        """Return the loop's CPU time at the acknowledgment."""
        self._socket.sendall(frames.frame(frames.PING, 0, 0, bytes(8)))
        while header := self._reader.read(frames.FRAME_HEADER_BYTES):
            size_high, size_low, kind, flags, _ = frames.FRAME_HEADER.unpack(header)
            self._reader.read(size_high << 8 | size_low)
            if kind == frames.PING and flags & frames.ACK:
                return self._read_cpu_s()
        raise ConnectionError("a replica closed the connection that probes its event loop")


@contextmanager
def probing_loops(replicas: Mapping[int, str]) -> Iterator[list[float]]:
    """Probe replicas, given by process id and client address. Afterwards the list has each one's `LoopProbe.watch`."""
    stop, longest_s = threading.Event(), list[float]()
    with ExitStack() as stack, ThreadPoolExecutor(len(replicas) or 1) as threads:
        probes = [stack.enter_context(closing(LoopProbe(pid, address))) for pid, address in replicas.items()]
        watches = [threads.submit(probe.watch, stop) for probe in probes]
        try:
            yield longest_s
        finally:
            stop.set()
        longest_s += [watch.result() for watch in watches]
