"""The logs of commands as one, in the order that a further log gives. Pure, and the same on every replica.

An entry of the order is "that log, up to that slot". What lies at or before the slot and has a place already keeps it.
So an entry may be there twice, and a snapshot may have been taken in the middle of one.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Final

from replica.consensus.composition.merged_logs import Merge, Place
from replica.consensus.composition.sealing import to_deliver
from replica.consensus.interface import Command

LOG_BYTES: Final = 2

NOTHING: Final = Command(b"", 0, 0, 0)
"""Fills a slot that has a place in the order and no command. No client sends one without operations."""


def up_to(log: int, slot: int) -> Command:
    """An entry of the order."""
    return Command(log.to_bytes(LOG_BYTES, "big") + slot.to_bytes(8, "big"), 0, 0, 0)


class Ordering(Merge):
    """The logs from a place on; the last of them is the order."""

    def __init__(self, start: Place, *, hasty: bool = False, heedless: bool = False) -> None:
        """Both are planted mistakes. ``hasty``: an entry of the order passes for done when its first commands are
        merged; ``heedless``: nobody waits for the order."""
        super().__init__(start)
        self._hasty = hasty
        self._heedless = heedless
        self._slots = list(start.slots)
        """By log, where what was merged ends."""
        self.known = list(start.slots)
        """By log, the last slot that is known to be decided."""
        self.placed = list(start.slots[:-1])
        """By log of commands, the last slot with a place in the order."""
        self._decided: list[deque[tuple[int, tuple[Command, ...]]]] = [deque() for _ in self.placed]
        """By log of commands, the decided slots that wait."""
        self._order: deque[tuple[int, deque[tuple[int, int]]]] = deque()
        """Slots of the order that wait, with what is left of their entries: (log, slot)."""

    def decided(self, log: int, slot: int, commands: tuple[Command, ...]) -> None:
        """See the base."""
        self.known[log] = slot
        if log < len(self._decided):
            self._decided[log].append((slot, to_deliver(commands)))
            return
        entries: deque[tuple[int, int]] = deque()
        for each in commands:
            of, last = (int.from_bytes(part, "big") for part in (each.payload[:LOG_BYTES], each.payload[LOG_BYTES:]))
            entries.append((of, last))
            self.placed[of] = max(self.placed[of], last)
        self._order.append((slot, entries))

    def due(self) -> Iterator[tuple[int, tuple[Command, ...]]]:
        """See the base."""
        if self._heedless:
            self._order.extend((self._slots[-1], deque([(log, each)])) for log, each in enumerate(self.known[:-1]))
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
                        if self._hasty:
                            self._slots[-1] = slot
                        self._places.append(Place(self.position, tuple(self._slots)))
                        yield self.position, commands
                entries.popleft()
            self._slots[-1] = slot
            self._order.popleft()

    def check(self) -> None:
        """Assert that what waits follows what was merged."""
        super().check()
        for log, waiting in enumerate(self._decided):
            assert not waiting or waiting[0][0] == self._slots[log] + 1
            assert self._heedless or self._slots[log] <= self.placed[log]
        assert not self._order or self._hasty or self._heedless or self._order[0][0] == self._slots[-1] + 1
