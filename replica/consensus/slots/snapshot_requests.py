"""Snapshot requests of a lagging replica: at most one is outstanding, and it is repeated only after a timeout."""

from __future__ import annotations

from typing import Final

from replica.consensus.interface import ReplicaId, SnapshotWish
from replica.consensus.step import StepState

SNAPSHOT_TIMEOUT_S: Final = 10.0
"""A request that was neither fulfilled nor reported unavailable may be repeated after this long."""


class SnapshotRequester:
    """Tracks the outstanding snapshot request."""

    def __init__(self, state: StepState) -> None:
        self._state = state
        self._requested_at: float | None = None
        self._frontier = 0

    def is_pending(self, reached: int) -> bool:
        """Return True if a snapshot beyond position `reached` was requested and has not timed out."""
        return (
            self._requested_at is not None
            and reached < self._frontier
            and self._state.now < self._requested_at + SNAPSHOT_TIMEOUT_S
        )

    def request(self, peer: ReplicaId, frontier: int) -> None:
        """Request a snapshot from `peer` that covers `frontier`."""
        self._requested_at, self._frontier = self._state.now, frontier
        self._state.effects.snapshot_wish = SnapshotWish(peer, frontier)

    def forget(self) -> None:
        """Clear the request: the snapshot was installed, or is unavailable."""
        self._requested_at = None
