"""When what has been applied is committed to the state's environment."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable
from typing import Final

from replica.node.stored import Stored

__all__ = ["StateCommits"]

STATE_COMMIT_OPERATIONS: Final = 200_000
"""So many operations are committed to the state without waiting for the time to pass."""

STATE_COMMIT_DELAYS_MAX: Final = 4
"""A busy loop may put a commit of the state off so often, by a quarter of its interval each time."""

BUSY_OPERATIONS: Final = 4096
"""A loop that has applied so many since the last look counts as busy: a commit costs it the same, however late."""

SCAVENGE_INTERVALS: Final = 0.25
"""While compaction has left something behind, the next commit, which removes a piece of it, is due after so much of the
interval.
"""

STATE_COMMIT_SHARE_MIN: Final = 0.75
"""Each commit of the state is due when between this share and all of its interval, or of its size, has passed. Replicas
apply the same at the same time: were it the same share for all, they would commit together, and a majority would stand
still instead of one of them.
"""


class StateCommits:
    """The commits of one replica's state. On the event loop's thread."""

    def __init__(self, replica: Stored, consider_snapshot: Callable[[], tuple[float, float]]) -> None:
        """``consider_snapshot`` is called when a snapshot may have become due. It says when to call it again at the
        latest: after how many more operations, and at how many bytes written to the log."""
        self._replica = replica
        self._consider_snapshot = consider_snapshot
        self._uncommitted = 0
        self._timer: asyncio.TimerHandle | None = None
        self._seen = 0
        """What was uncommitted when a commit was last put off."""
        self._delays = 0
        self._share = random.uniform(STATE_COMMIT_SHARE_MIN, 1.0)
        self._committed_bytes = 0
        """What the log had been given when the state was last committed."""
        self._snapshot_in: float = 0
        self._snapshot_at_bytes: float = 0

    def applied(self, operations: int) -> None:
        """A turn has applied something: see that it is committed, and that the log does not grow without
        end.
        """
        self._uncommitted += operations
        replica = self._replica
        share = self._share
        written = replica.writer.statistics.bytes
        if (
            self._uncommitted >= share * STATE_COMMIT_OPERATIONS
            or written - self._committed_bytes >= share * replica.config.storage.state_commit_bytes
        ):
            self.commit()
        elif self._timer is None:
            self._commit_in(share)
        self._snapshot_in -= operations
        if self._snapshot_in <= 0 or written >= self._snapshot_at_bytes:
            self._snapshot_in, self._snapshot_at_bytes = self._consider_snapshot()

    def _due(self) -> None:
        self._timer = None
        replica = self._replica
        fresh, self._seen = self._uncommitted - self._seen, self._uncommitted
        if (replica.loop.busy or fresh >= BUSY_OPERATIONS) and self._delays < STATE_COMMIT_DELAYS_MAX:
            self._delays += 1
            self._commit_in(0.25)
            return
        self.commit()
        if replica.storage.wasteful and not replica.machine.scavenging:
            self._consider_snapshot()  # nothing more may come

    def _commit_in(self, intervals: float) -> None:
        seconds = intervals * self._replica.config.storage.state_commit_ms / 1000
        self._timer = asyncio.get_running_loop().call_later(seconds, self._due)

    def commit(self) -> None:
        """Commit what has been applied to the state environment."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._delays = self._seen = self._uncommitted = 0
        self._snapshot_in = 0  # a commit may remove much, and positions without operations are not counted
        self._share = random.uniform(STATE_COMMIT_SHARE_MIN, 1.0)
        replica = self._replica
        self._committed_bytes = replica.writer.statistics.bytes
        if replica.loop.halted:
            return
        try:
            replica.machine.commit()
        except Exception as error:  # noqa: BLE001 - a timer calls this: nobody else would hear of it
            replica.fail(error)
            return
        replica.metrics.state_commits += 1
        if replica.machine.scavenging:
            # Nothing more may come (a full store takes no puts), and the space would not be freed.
            self._commit_in(SCAVENGE_INTERVALS)

    def learned(self, operations: int) -> None:
        """A replica that has no loop yet has applied what it was taught."""
        self._uncommitted += operations
        if self._uncommitted >= STATE_COMMIT_OPERATIONS:
            self._uncommitted = 0
            self._replica.machine.commit()

    def forget(self) -> None:
        """Nothing waits to be committed: the state was committed by others, or replaced."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._uncommitted = 0
