"""The order of what runs have logged. No I/O.

What was logged while connected is ordered by its commits, so no clock decides. A change of an alias that was requested
while disconnected is ordered by its `ClockReading`, if that proves anything.

A run's outputs sort by attempt and then by revision. Only those that were uploaded from a spool after its process had
ended sort by time and spool. The outputs of an attempt that is uploaded after its successor get `LATE_PROPERTY`, and a
creation time between those of the outputs before and after them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import NamedTuple

from synod.metadata.model import Artifact, OutputPosition
from synod.metadata.model.clocks import ClockReading, is_later

Arrival = tuple[int, int]
"""The creation time and the revision of an output."""


class Stamp(NamedTuple):
    """When a change was requested, and from which spool, if any. Of two stamps, the greater is the later."""

    time_ms: int = 0
    spool: str = ""


class AliasChange(NamedTuple):
    """A request to move or remove an alias."""

    stamp: Stamp
    requested_at: int
    """The store's revision when it was requested; 0 if the client was disconnected, or used another store."""
    clock: ClockReading | None = None
    """When it was requested. Releases up to 0.11.0 recorded none."""

    def follows(self, other: AliasChange) -> bool:
        """Return True if this one was provably requested later. Of two changes, neither may follow the other."""
        if self.stamp.spool and self.stamp.spool == other.stamp.spool:
            return self.stamp > other.stamp
        if self.requested_at and other.requested_at:
            return self.requested_at > other.requested_at
        return is_later(self.clock, other.clock)


def sort_outputs(outputs: Iterable[Artifact]) -> list[Artifact]:
    """Return outputs of one run in the order in which they were logged."""
    listed = list(outputs)
    order = logging_order([(each.create_time_ms, each.created) for each in listed], [each.position for each in listed])
    return [listed[index] for index in order]


def logging_order(arrivals: Sequence[Arrival], positions: Sequence[OutputPosition | None]) -> list[int]:
    """Return the indexes of a run's outputs, oldest first. One without a position is placed by its arrival."""
    by_arrival = sorted(range(len(arrivals)), key=arrivals.__getitem__)
    ordered = _sort_positions({index: position for index in by_arrival if (position := positions[index])})
    keys = [(arrival, 0) for arrival in arrivals]
    earliest = max(arrivals, default=(0, 0))
    for age, index in enumerate(reversed(ordered)):
        earliest = min(earliest, arrivals[index])  # an output is no newer than those that were logged after it
        keys[index] = earliest, -age
    return sorted(by_arrival, key=keys.__getitem__)


def _sort_positions(positions: dict[int, OutputPosition]) -> list[int]:
    """Sort by attempt and then by stamp. As in a hybrid logical clock, a connected output's stamp never goes back."""
    by_commit = sorted(positions, key=lambda index: (positions[index].attempt_ms, positions[index].revision))
    keys: dict[int, tuple[int, Stamp]] = {}
    for attempt_ms, indexes in groupby(by_commit, lambda index: positions[index].attempt_ms):
        newest, last_connected = Stamp(), dict[str, Stamp]()
        for index in indexes:
            position = positions[index]
            stamp = Stamp(position.time_ms, position.spool)
            newest = max(newest, stamp)
            if not position.is_late:
                last_connected[position.spool] = newest
            keys[index] = attempt_ms, max(stamp, last_connected.get(position.spool, stamp))
    return sorted(by_commit, key=keys.__getitem__)
