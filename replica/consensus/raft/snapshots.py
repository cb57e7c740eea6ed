"""Raft state transfer: continues from a peer's installed snapshot, or handles a failed fetch.

Raft compares logs by the term of their last entry, so a snapshot's metadata (`Mark`) records that term. It also records
the current term of the replica that took it, which is at least the term in which that entry was committed. A replica
that installs the snapshot adopts this term. Otherwise it could follow the leader of an earlier term, which may have
different entries at these indexes, and help to commit them.
"""

from __future__ import annotations

from replica.consensus.notices import StepDownCause
from replica.consensus.slots.snapshot_requests import SnapshotRequester

from .follower import Follower
from .leadership import Leadership
from .log import Log
from .messages import decode_mark
from .state import RaftState


class Snapshots:
    """Handles the outcome of a snapshot request."""

    def __init__(
        self,
        state: RaftState,
        log: Log,
        leadership: Leadership,
        follower: Follower,
        snapshot_requests: SnapshotRequester,
    ) -> None:
        self._state = state
        self._log = log
        self._leadership = leadership
        self._follower = follower
        self._snapshot_requests = snapshot_requests

    def on_installed(self, frontier: int, data: bytes) -> None:
        """Continue from an installed snapshot. Raises `CorruptRecord` if its mark is unreadable."""
        leadership, mark = self._leadership, decode_mark(data)
        if self._state.leads:
            # The request predates the campaign. Entries in flight up to the frontier will not be delivered here, so
            # their clients must be notified.
            leadership.step_down(None, StepDownCause.LOG_BEHIND)
        leadership.enter(mark.term)
        self._log.install(frontier, mark.last_term)
        leadership.matched = max(leadership.matched, min(frontier, self._log.last))
        self._snapshot_requests.forget()
        self._follower.resume()

    def on_unavailable(self) -> None:
        """Give up on the snapshot. The leader will send `SnapshotHint` again."""
        self._snapshot_requests.forget()
