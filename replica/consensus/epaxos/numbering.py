"""The numbers of a replica's own instances, reserved ahead so that a proposal need not wait for the own disk.

A proposal under a number that is durably reserved leaves at once, and leader and voters sync at the same time. A crash
may then make the leader forget what others have heard. That does no harm:

- The number is not used again: after a restart every reserved number counts as used, and is recovered like any instance
  whose leader is lost.
- The leader has not decided it: a decision holds when it is durable, and is never written before the own vote.
- It can't tell any more what the proposal interferes with, so it takes it to interfere with everything: whatever it
  proposes or pre-accepts from then on depends on all reserved numbers.
- It does not name the proposal when it is asked what speaks against another (`recovery`). Where that matters, f others
  have pre-accepted the proposal, and a quorum that validates has one of them, since it lacks the other's leader.

The price is a restart: what this replica proposes or pre-accepts first waits for the recovery of the reserved numbers.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from replica.consensus.interface import Put, Ticket

from .instances import Instances
from .messages import FLOOR_TABLE, RESERVED_KEY, Reservation
from .state import EPaxosState

AHEAD_MAX: Final = 4
"""Numbers reserved beyond the last one that was used. Each costs a restart a recovery."""


class NumberReservation:
    """What one replica has reserved."""

    def __init__(self, core: EPaxosState, instances: Instances) -> None:
        self._core = core
        self._instances = instances
        self._space = instances.by_member[core.replica]
        self._reserved: deque[tuple[int, Ticket]] = deque()
        """Up to which number, and under which ticket; ascending."""

    def restore(self) -> None:
        """After a restart: what was reserved may have been proposed. Raises `CorruptRecord`."""
        core, instances, space = self._core, self._instances, self._space
        record = core.stable.get(FLOOR_TABLE, RESERVED_KEY)
        if not isinstance(record, Reservation):
            return
        if "forgotten proposal meets nothing" not in core.bugs:
            instances.conflicts.raise_floor([record.number if each is space else 0 for each in instances.spaces])
        for number in range(space.executed + 1, record.number + 1):
            if not space.has_executed(number):
                instance = instances.obtain(core.replica, number)
                if instance.value is None:
                    instance.due = core.now  # whatever is proposed next waits for it

    def ticket_of(self, number: int) -> Ticket:
        """What must be durable before anybody hears of a number that has just been used; asked in ascending order."""
        reserved = self._reserved
        while reserved and reserved[0][0] < number:
            reserved.popleft()
        return reserved[0][1] if reserved else self._core.written

    def reserve(self) -> None:
        """Something was proposed in this turn: reserve the next numbers.

        Never more than the window has room for, since the end of an epoch counts on that bound (`ending`).
        """
        core, space = self._core, self._space
        number = space.highest + min(AHEAD_MAX, core.options.window_instances - len(space.live))
        if number > max(space.highest, self._reserved[-1][0] if self._reserved else 0):
            core.writes.append(Put(FLOOR_TABLE, RESERVED_KEY, Reservation(number)))
            self._reserved.append((number, core.written))
