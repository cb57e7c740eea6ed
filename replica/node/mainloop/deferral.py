"""The delay of the deferral timer, which bounds the work that no client waits for.

Each expiry wakes the process and applies with cold CPU caches. So under a trickle of writes, a replica whose state has
no readers waits longer, and applies more at once. The scheduler is correct for any delay. A write, a linearizable
read or an open watch does not wait for the timer. A new watch may, for events that were decided before it was opened.
Measured gain: a fifth of a follower's CPU time during small uploads.
"""

from __future__ import annotations

from math import inf
from typing import Final

from replica.driver.scheduler import DEFERRAL_S, EAGER_APPLY_OPERATIONS

LONG_DEFERRAL_S: Final = 0.04

READER_S: Final = 10.0
"""How long after a read the delay stays short, because a stale read sees only what has been applied."""

TRICKLE_OPERATIONS_PER_S: Final = EAGER_APPLY_OPERATIONS / LONG_DEFERRAL_S / 2
"""Above this rate, a long delay would collect a batch whose apply delays the next vote."""


class DeferralPolicy:
    """Chooses each delay from the replica's counters."""

    def __init__(self) -> None:
        self._reads = self._applied = 0
        self._read_at = self._counted_at = -inf
        self._is_trickle = False

    def choose_delay_s(self, now: float, *, reads: int, applied: int) -> float:
        """Return the delay, given the totals of the reads that were served and the operations that were applied."""
        if reads != self._reads:
            self._reads, self._read_at = reads, now
        if (elapsed_s := now - self._counted_at) >= LONG_DEFERRAL_S:
            self._is_trickle = applied - self._applied <= TRICKLE_OPERATIONS_PER_S * elapsed_s
            self._applied, self._counted_at = applied, now
        return LONG_DEFERRAL_S if self._is_trickle and now - self._read_at > READER_S else DEFERRAL_S
