"""Peers that are being sent a snapshot: this replica takes none itself until they have had time to go on from there.

A snapshot of one's own truncates the log. Under load one is due every second or two, while a large state takes longer
to be sent: its receiver would find that what follows it is gone already, ask for the next one, and never catch up.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from replica.transport import SnapshotSource

CATCHING_UP_S: Final = 10.0
"""What a peer that has been sent a snapshot may take to install it and to ask for what follows."""

CATCHING_UP_SHARE: Final = 2.0
"""And so many times as long as the snapshot was on its way, to make up for what was written meanwhile."""

KEPT_BYTES_MAX: Final = 512 << 20
"""With so much written to the log since the last snapshot, one is taken all the same."""


class OutgoingSnapshot:
    """A snapshot on its way to a peer (`replica.transport.SnapshotSource`)."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._began = clock()
        self._source: SnapshotSource | None = None
        self.awaited_until: float | None = None
        """None while it is being sent."""

    def of(self, source: SnapshotSource) -> OutgoingSnapshot:
        """It is read from ``source``."""
        self._source = source
        return self

    @property
    def total_bytes(self) -> int:
        """See `replica.transport.SnapshotSource`."""
        assert self._source is not None
        return self._source.total_bytes

    def read(self, size: int, /) -> bytes:
        """See `replica.transport.SnapshotSource`."""
        assert self._source is not None
        return self._source.read(size)

    def close(self) -> None:
        """See `replica.transport.SnapshotSource`."""
        if self._source is not None:
            self._source.close()
        now = self._clock()
        self.awaited_until = now + CATCHING_UP_S + CATCHING_UP_SHARE * (now - self._began)


class LogRetention:
    """The snapshots that are being sent, or were a moment ago."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._sent: list[OutgoingSnapshot] = []

    def begin(self) -> OutgoingSnapshot:
        """One is about to be sent. It must be closed, whatever becomes of it."""
        sent = OutgoingSnapshot(self._clock)
        self._sent.append(sent)
        return sent

    def needs_log(self, written: int) -> bool:
        """Would a peer miss the log that a snapshot truncates? ``written``: to the log, since the last snapshot."""
        if self._sent:
            now = self._clock()
            self._sent = [sent for sent in self._sent if sent.awaited_until is None or now < sent.awaited_until]
        return bool(self._sent) and written < KEPT_BYTES_MAX
