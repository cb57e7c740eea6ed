"""Automatic compaction: the leader periodically proposes to discard old revisions.

Compaction goes through the log, so all replicas discard the same revisions at the same position. Only the leader's
clock determines what is proposed. Every replica samples its revision periodically, so that a new leader
knows the age of revisions. A restarted replica continues from the samples that it saved.

A lost or rejected proposal is not retried; the next check supersedes it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from replica.node.config import CompactionPolicy

__all__ = ["Compactor"]


class Compactor:
    """Proposes compactions according to a retention policy. Not thread-safe."""

    def __init__(
        self,
        policy: CompactionPolicy,
        *,
        clock: Callable[[], float],
        revisions: Callable[[], tuple[int, int]],
        is_leader: Callable[[], bool],
        propose: Callable[[int], None],
    ) -> None:
        """``revisions`` returns the current and the oldest readable revision. ``propose`` may fail silently."""
        self.policy = policy
        self._clock = clock
        self._revisions = revisions
        self._is_leader = is_leader
        self._propose = propose
        self.samples: deque[tuple[float, int]] = deque()
        """(time, revision), oldest first."""

    def check(self) -> None:
        """Sample the revision, and propose a compaction if one is due. Call every ``every_s``."""
        revision, compacted = self._revisions()
        now = self._clock()
        if self.policy.keep_s:
            if not self.samples or self.samples[-1][1] < revision:
                self.samples.append((now, revision))
            # Keep only the newest of the samples that are old enough.
            while len(self.samples) > 1 and self.samples[1][0] <= now - self.policy.keep_s:
                self.samples.popleft()
        target = self._target(now, revision)
        if target > compacted and self._is_leader():
            self._propose(target)

    def _target(self, now: float, revision: int) -> int:
        """Return the oldest revision that either bound keeps, or 0 to keep all."""
        target = revision
        if self.policy.keep_revisions:
            target = min(target, revision - self.policy.keep_revisions)
        if self.policy.keep_s:
            sampled_at, sampled = self.samples[0]
            target = min(target, sampled if sampled_at <= now - self.policy.keep_s else 0)
        return max(target, 0)
