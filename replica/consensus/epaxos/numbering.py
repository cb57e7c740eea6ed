"""Reservation of EPaxos instance numbers, so that a proposal need not wait for the leader's disk.

A proposal under a durably reserved number is sent at once, and the leader and acceptors sync in parallel. After a crash
the leader may have forgotten a proposal that others received. That is safe:

- The number is not reused. After a restart every reserved number counts as used, and is recovered like any instance
  whose leader has failed.
- The leader has not decided it. A decision holds once it is durable, and is never written before the leader's vote.
- The leader no longer knows the proposal's keys, so it assumes that it interferes with everything: whatever it proposes
  or pre-accepts from then on depends on all reserved numbers.
- The leader omits the proposal when it validates another instance (`recovery`). Where that matters, f other replicas
  have pre-accepted the proposal, and a validating quorum includes one of them, since it lacks the other instance's
  leader.

The cost is at a restart: this replica's first proposals and pre-accepts wait for the recovery of the reserved numbers.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from replica.consensus.interface import Put, Ticket

from .instances import Instances
from .messages import FLOOR_TABLE, RESERVED_KEY, Reservation
from .state import EPaxosState

AHEAD_MAX: Final = 4
"""Numbers reserved beyond the last used one. Each costs one recovery at a restart."""


class NumberReservation:
    """One replica's reserved instance numbers."""

    def __init__(self, state: EPaxosState, instances: Instances) -> None:
        self._state = state
        self._instances = instances
        self._space = instances.by_member[state.replica]
        self._reserved: deque[tuple[int, Ticket]] = deque()
        """The last number and the ticket of each reservation, ascending."""

    def restore(self) -> None:
        """After a restart, treat every reserved number as possibly proposed. Raises `CorruptRecord`."""
        state, instances, space = self._state, self._instances, self._space
        record = state.stable.get(FLOOR_TABLE, RESERVED_KEY)
        if not isinstance(record, Reservation):
            return
        self._depend_on_reserved(record.number)
        for number in range(space.executed + 1, record.number + 1):
            if not space.has_executed(number):
                instance = instances.obtain(state.replica, number)
                if instance.value is None:
                    instance.due = state.now  # the next proposal waits for it

    def _depend_on_reserved(self, number: int) -> None:
        self._instances.conflicts.raise_floor([number if each is self._space else 0 for each in self._instances.spaces])

    def ticket_of(self, number: int) -> Ticket:
        """Return the ticket that must be durable before a newly used number is sent. Call in ascending order."""
        reserved = self._reserved
        while reserved and reserved[0][0] < number:
            reserved.popleft()
        return reserved[0][1] if reserved else self._state.written

    def reserve(self) -> None:
        """Reserve the next numbers, after a step that proposed.

        Never reserve beyond the window, because the end of an epoch relies on that bound (`epoch_end`).
        """
        state, space = self._state, self._space
        number = space.highest + min(AHEAD_MAX, state.options.window_instances - len(space.live))
        if number > max(space.highest, self._reserved[-1][0] if self._reserved else 0):
            state.writes.append(Put(FLOOR_TABLE, RESERVED_KEY, Reservation(number)))
            self._reserved.append((number, state.written))
