"""The SDPaxos merger: interleaves the command logs deterministically, as the order log dictates.

An order entry is a pair (log, slot) that orders the log up to that slot. Slots that already have a position keep it, so
an entry may be duplicated, and a snapshot may be taken in the middle of one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Final

from replica.consensus.composition.merged_logs import MergePoint, Merger
from replica.consensus.composition.sealing import deliverable
from replica.consensus.interface import Command

LOG_BYTES: Final = 2

FILLER: Final = Command(b"", 0, 0, 0)
"""A no-op for a slot that was ordered but has no command. It has no operations, so no client can send it."""


def order_entry(log: int, slot: int) -> Command:
    """Return the order entry for `log` up to `slot`."""
    return Command(log.to_bytes(LOG_BYTES, "big") + slot.to_bytes(8, "big"), 0, 0, 0)


class SequencedMerger(Merger):
    """Merges the logs from a merge point on. The last log is the order log."""

    def __init__(self, start: MergePoint) -> None:
        super().__init__(start)
        self._slots = list(start.slots)
        """The last merged slot of each log."""
        self.known = list(start.slots)
        """The last slot of each log known to be decided."""
        self.placed = list(start.slots[:-1])
        """The last ordered slot of each command log."""
        self._decided: list[deque[tuple[int, tuple[Command, ...]]]] = [deque() for _ in self.placed]
        """The decided but unmerged slots of each command log."""
        self._order: deque[tuple[int, deque[tuple[int, int]]]] = deque()
        """The unmerged order slots, each with its remaining (log, slot) entries."""

    def decided(self, log: int, slot: int, commands: tuple[Command, ...]) -> None:
        self.known[log] = slot
        if log < len(self._decided):
            self._decided[log].append((slot, deliverable(commands)))
            return
        entries: deque[tuple[int, int]] = deque()
        for each in commands:
            of, last = (int.from_bytes(part, "big") for part in (each.payload[:LOG_BYTES], each.payload[LOG_BYTES:]))
            entries.append((of, last))
            self.placed[of] = max(self.placed[of], last)
        self._order.append((slot, entries))

    def due(self) -> Iterator[tuple[int, tuple[Command, ...]]]:
        while self._order:
            slot, entries = self._order[0]
            while entries:
                log, last = entries[0]
                while self._slots[log] < last:
                    if not self._decided[log]:
                        return
                    self._slots[log], commands = self._decided[log].popleft()
                    if commands:
                        self.position += 1
                        self._points.append(MergePoint(self.position, tuple(self._slots)))
                        yield self.position, commands
                entries.popleft()
            self._slots[-1] = slot
            self._order.popleft()

    def check(self) -> None:
        """Assert that the unmerged slots directly follow the merged ones."""
        super().check()
        for log, waiting in enumerate(self._decided):
            assert not waiting or waiting[0][0] == self._slots[log] + 1
            assert self._slots[log] <= self.placed[log]
        assert not self._order or self._order[0][0] == self._slots[-1] + 1
