"""MultiPaxos state transfer: continues from a peer's installed snapshot, or handles a failed fetch."""

from __future__ import annotations

from replica.consensus.notices import StepDownCause

from .catchup import CatchUpService
from .leadership import Leadership
from .log import Log
from .state import PaxosState, Role


class Snapshots:
    """Handles the outcome of a snapshot request."""

    def __init__(self, state: PaxosState, log: Log, leadership: Leadership, catchups: CatchUpService) -> None:
        self._state = state
        self._log = log
        self._leadership = leadership
        self._catchups = catchups

    def on_installed(self, frontier: int, _mark: bytes) -> None:
        """Continue from an installed snapshot."""
        if self._state.role is Role.LEADING:
            # The request predates the campaign, and a replica outside the quorum knew of more decisions. The slots that
            # this leader proposed again are already decided, so it steps down.
            self._leadership.step_down(None, StepDownCause.LOG_BEHIND)
        self._log.install(frontier)
        self._catchups.on_snapshot()

    def on_unavailable(self) -> None:
        """Give up on the snapshot. A new leader that needed it steps down."""
        self._catchups.on_snapshot()
        if self._state.role is Role.RECOVERING:
            self._leadership.step_down(None, StepDownCause.LOG_BEHIND)
