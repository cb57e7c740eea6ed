"""The leader's policy on which followers are responders. It affects only liveness, never safety.

A follower is *late* if a write has long waited for its vote, or if its log is a lease behind. Its lease is then not
renewed. A follower that has left the roster must stay healthy for a probation, which doubles each time it leaves.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from math import inf
from typing import Final, NamedTuple

import msgspec

from replica.consensus.interface import ReplicaId
from replica.consensus.multipaxos.log import Log
from replica.consensus.multipaxos.state import PaxosState

from .options import RENEWALS_PER_LEASE, BodegaOptions

VOTE_RENEWALS_MAX: Final = 3
"""A vote is late after this many renewal intervals."""

PROBATION_LEASES_MIN: Final = 2
PROBATION_LEASES_MAX: Final = 32
"""The longest probation. A responder that has lasted this long starts again with the shortest."""


class LogSample(NamedTuple):
    """The leader's log at one renewal."""

    proposed: int
    decided: int


class FollowerHealth(msgspec.Struct):
    """One follower's record under this leader."""

    requested_at: float = -inf
    healthy_since: float = -inf
    admitted_at: float | None = None
    """None while it is no responder."""
    probation_leases: int = 0


class RosterPolicy:
    """Decides whose lease requests the leader grants."""

    def __init__(self, state: PaxosState, options: BodegaOptions, log: Log) -> None:
        self._state = state
        self._log = log
        self._lease_s = options.roster_lease_s
        self._samples: deque[LogSample] = deque(maxlen=RENEWALS_PER_LEASE + 1)
        self._followers: dict[ReplicaId, FollowerHealth] = {}
        self.departures = 0

    def reset(self) -> None:
        """Forget the previous ballot."""
        self._samples.clear()
        self._followers.clear()

    def sample(self, proposed: int) -> None:
        """Record the leader's progress. Call once per renewal interval."""
        self._samples.appendleft(LogSample(proposed, self._log.decided))

    def admits(self, follower: ReplicaId, delivered: int) -> bool:
        """Record a follower's request, and return True if it should be granted."""
        now, health = self._state.now, self._followers.setdefault(follower, FollowerHealth())
        late = self._is_behind(delivered) or self._owes_vote(follower)
        if late or now > health.requested_at + self._lease_s:
            health.healthy_since = now
        health.requested_at = now
        if late:
            return False
        if health.admitted_at is None and now >= health.healthy_since + health.probation_leases * self._lease_s:
            health.admitted_at = now
        return health.admitted_at is not None

    def on_roster(self, responders: Collection[ReplicaId]) -> None:
        """Start the probation of the followers that are no longer among the `responders`."""
        now = self._state.now
        for follower, health in self._followers.items():
            if health.admitted_at is None or follower in responders:
                continue
            lasted = now >= health.admitted_at + PROBATION_LEASES_MAX * self._lease_s
            doubled = 0 if lasted else min(2 * health.probation_leases, PROBATION_LEASES_MAX)
            self._followers[follower] = FollowerHealth(probation_leases=max(doubled, PROBATION_LEASES_MIN))
            self.departures += 1

    def _is_behind(self, delivered: int) -> bool:
        return not self._samples or delivered < self._samples[-1].decided

    def _owes_vote(self, follower: ReplicaId) -> bool:
        slot = self._log.decided + 1
        if len(self._samples) <= VOTE_RENEWALS_MAX or slot > self._samples[VOTE_RENEWALS_MAX].proposed:
            return False
        entry = self._log.window.entries.get(slot)
        return entry is not None and entry.acks is not None and follower not in entry.acks
