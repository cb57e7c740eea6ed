"""Postpones log truncation while a peer receives a snapshot and catches up from it.

Taking a snapshot truncates the log. Under load one is due every second or two, while sending a large state takes
longer. The receiver would find the following entries gone, request the next snapshot, and never catch up.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replica.transport import SnapshotSource

CATCH_UP_S: Final = 10.0
"""Time allowed for a peer to install a snapshot and request the following entries."""

CATCH_UP_FACTOR: Final = 2.0
"""Additional time, as a multiple of the transfer time, for the entries written meanwhile."""

RETAINED_BYTES_MAX: Final = 512 << 20
"""After this many bytes of log writes, a snapshot is taken regardless."""


class OutgoingSnapshot:
    """A `replica.transport.SnapshotSource` that records when its transfer ends."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._began = clock()
        self._source: SnapshotSource | None = None
        self.retain_until: float | None = None
        """None during the transfer."""

    def wrap(self, source: SnapshotSource) -> OutgoingSnapshot:
        """Set the source to read from, and return self."""
        self._source = source
        return self

    @property
    def total_bytes(self) -> int:
        assert self._source is not None
        return self._source.total_bytes

    def read(self, size: int, /) -> bytes:
        assert self._source is not None
        return self._source.read(size)

    def close(self) -> None:
        if self._source is not None:
            self._source.close()
        now = self._clock()
        self.retain_until = now + CATCH_UP_S + CATCH_UP_FACTOR * (now - self._began)


class LogRetention:
    """Tracks current and recent snapshot transfers."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._sent: list[OutgoingSnapshot] = []

    def begin(self) -> OutgoingSnapshot:
        """Register a transfer. The caller must close the result, even on failure."""
        sent = OutgoingSnapshot(self._clock)
        self._sent.append(sent)
        return sent

    def needs_log(self, written: int) -> bool:
        """Return True if a peer still needs the log. ``written`` is the log growth since the last snapshot."""
        if self._sent:
            now = self._clock()
            self._sent = [sent for sent in self._sent if sent.retain_until is None or now < sent.retain_until]
        return bool(self._sent) and written < RETAINED_BYTES_MAX
