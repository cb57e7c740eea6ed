"""Lease expiry timers, kept outside the replicated state and acted on by the leader.

The state machine stores each lease's TTL and latest renewal, but has no clock. Each replica records, by its own clock,
when it applied the latest grant or renewal. When a lease expires at the leader, the leader proposes a revocation that
names the renewal it saw, so a renewal that is decided first keeps the lease. Clock errors and leader changes can thus
end a lease early or late, but never differently on two replicas. The timers err on the late side:

- A new leader gives every lease its full TTL, because it cannot know which keep-alives its predecessor received.
- A replica that was paused (stopped, swapped out) extends all leases by the pause, because keep-alives may have been
  waiting for it. So does a leader that could not accept proposals for a while. It does not restart the TTLs, or no
  lease would expire under sustained overload.

A proposal may be lost or rejected. It is retried after `RETRY_S` if the lease still exists and was not renewed.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from math import inf
from typing import Final

import msgspec

from replica.kv.leases import Leases
from replica.kv.operations import AnyResult, LeaseDescribed, LeasesListed, RevokeLease

__all__ = ["TICK_S", "LeaseExpiry"]

TICK_S: Final = 0.1
"""Interval between expiry checks, while there are leases."""

LATE_S: Final = 1.0
"""A longer gap between two checks means that the process was paused."""

RETRY_S: Final = 2.0
"""Delay before a revocation is proposed again."""

PROPOSED_MAX: Final = 256
"""Maximum number of revocations proposed per check."""

EXAMINED_MAX: Final = 8192
"""Maximum number of timers examined per check."""

SLACK: Final = 64
"""Stale timers that may stay in the heap, in addition to one per lease, before it is rebuilt."""


class LeaseExpiry:
    """The lease timers of a replica. Not thread-safe."""

    def __init__(
        self,
        leases: Callable[[], Leases],
        *,
        clock: Callable[[], float],
        term: Callable[[], str],
        propose: Callable[[list[RevokeLease]], None],
    ) -> None:
        """``leases`` returns the current lease table. ``term`` returns a unique id of this replica's leadership, or an
        empty string while it is not the leader or cannot propose. ``propose`` may fail silently.
        """
        self._leases = leases
        self._clock = clock
        self._term_of = term
        self._propose = propose
        self._term = ""
        """The latest term in which this replica was the leader."""
        self._unable_since: float | None = None
        """Since when this replica has been unable to propose."""
        self._deadlines: dict[int, float] = {}
        self._timers: list[tuple[float, int]] = []
        self._checked_at = clock()
        self._paused_s = 0.0
        """Total time that did not count against leases. Deadlines are in clock time minus this."""
        self._term_began = -inf
        """Every lease has its full TTL from this time."""

    @property
    def needed(self) -> bool:
        """Whether there are leases or timers to check."""
        return bool(self._timers) or len(self._leases()) > 0

    def observe(self) -> None:
        """Restart the timers of the leases that were granted or renewed."""
        leases = self._leases()
        now = self._clock() - self._paused_s
        for lease in leases.touched:
            self._set_deadline(lease, now + leases.require(lease).ttl_ms / 1000)
        leases.touched.clear()
        if len(self._timers) > 2 * len(leases) + SLACK:
            self._rebuild(leases)

    def _set_deadline(self, lease: int, deadline: float) -> None:
        known = self._deadlines.get(lease)
        self._deadlines[lease] = deadline
        # A timer that fires early is rescheduled, so only an earlier deadline needs a new one.
        if known is None or deadline < known:
            heapq.heappush(self._timers, (deadline, lease))

    def _rebuild(self, leases: Leases) -> None:
        self._deadlines = {lease: deadline for lease, deadline in self._deadlines.items() if lease in leases}
        self._timers = [(deadline, lease) for lease, deadline in self._deadlines.items()]
        heapq.heapify(self._timers)

    def tick(self) -> None:
        """Propose the revocation of expired leases. Call every `TICK_S` while there are leases."""
        leases = self._leases()
        self.observe()
        now = self._clock()
        checked_at, self._checked_at = self._checked_at, now
        term = self._term_of()
        if not term:
            if self._unable_since is None:
                self._unable_since = checked_at
            return
        unable_since, self._unable_since = self._unable_since, None
        if term != self._term:
            self._term = term
            self._term_began = now - self._paused_s
        elif unable_since is not None or now - checked_at > LATE_S:
            self._paused_s += now - (checked_at if unable_since is None else unable_since)
        self._expire(leases, now - self._paused_s)

    def idle(self) -> None:
        """Record that checks were skipped for lack of leases, so that the gap does not count as a pause."""
        self._checked_at = self._clock()

    def _expire(self, leases: Leases, now: float) -> None:
        ended: list[RevokeLease] = []
        for _ in range(EXAMINED_MAX):
            if not self._timers or self._timers[0][0] > now or len(ended) >= PROPOSED_MAX:
                break
            _, lease = heapq.heappop(self._timers)
            known = leases.get(lease)
            if known is None:
                self._deadlines.pop(lease, None)
                continue
            deadline = max(self._deadlines[lease], self._term_began + known.ttl_ms / 1000)
            if deadline > now:
                heapq.heappush(self._timers, (deadline, lease))
                continue
            ended.append(RevokeLease(lease, known.renewal))
            heapq.heappush(self._timers, (now + RETRY_S, lease))
        if ended:
            self._propose(ended)

    def annotate(self, result: AnyResult) -> AnyResult:
        """Add the remaining TTL, as this replica sees it, to a result that describes leases."""
        match result:
            case LeaseDescribed():
                return self._with_remaining_time(result)
            case LeasesListed():
                return msgspec.structs.replace(result, leases=tuple(map(self._with_remaining_time, result.leases)))
            case _:
                return result

    def _with_remaining_time(self, described: LeaseDescribed) -> LeaseDescribed:
        remaining_ms = self.remaining_ms(described.lease, described.ttl_ms)
        return described if remaining_ms is None else msgspec.structs.replace(described, remaining_ms=remaining_ms)

    def remaining_ms(self, lease: int, ttl_ms: int) -> int | None:
        """Return a lease's remaining TTL as this replica sees it, or None if the lease has no timer yet."""
        deadline = self._deadlines.get(lease)
        if deadline is None:
            return None
        deadline = max(deadline, self._term_began + ttl_ms / 1000)
        return max(0, round((deadline + self._paused_s - self._clock()) * 1000))
