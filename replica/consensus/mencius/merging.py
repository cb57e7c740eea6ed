"""Several logs as one: turn by turn, round by round. Pure, and the same on every replica.

A slot of a log takes the next round of that log. If there is a skip in it, the log goes on at a later round. A turn is
due when every other log is known to have nothing before it.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Final

from replica.consensus.composition.merged_logs import Merge, Place
from replica.consensus.composition.sealing import is_last_word, to_deliver
from replica.consensus.interface import Command

SKIP_SESSION: Final = 0


def skip(until: int) -> Command:
    """The command that takes a log to a round. No client sends one without operations."""
    return Command(until.to_bytes(8, "big"), SKIP_SESSION, 0, 0)


class Merging(Merge):
    """The logs from a place on."""

    def __init__(self, start: Place, *, hasty: bool = False) -> None:
        """``hasty`` is a planted mistake: who says nothing is not waited for."""
        super().__init__(start)
        self._hasty = hasty
        self._slots = list(start.slots)
        self._rounds = list(start.rounds)
        """By log, where what was merged ends."""
        self.heard = list(start.rounds)
        """By log, the first round that nothing decided is known of."""
        self._turns: list[deque[tuple[int, int, int, tuple[Command, ...]]]] = [deque() for _ in start.slots]
        """By log, the turns that wait: slot, round, the round after it, commands."""

    def decided(self, log: int, slot: int, commands: tuple[Command, ...]) -> None:
        """See the base."""
        first = self.heard[log]
        skips = (each for each in commands if not (each.count or is_last_word(each)))
        until = max((int.from_bytes(each.payload, "big") for each in skips), default=0)
        said = to_deliver(commands)
        after = max(first + bool(said), until)
        self.heard[log] = after
        self._turns[log].append((slot, first, after, said))

    def due(self) -> Iterator[tuple[int, tuple[Command, ...]]]:
        """See the base."""
        while True:
            # The first turn that waits, and the first that might still come: a log without one may say something next.
            log = min(
                range(len(self._turns)),
                key=lambda each: (self._turns[each][0][1] if self._turns[each] else self.heard[each], each),
            )
            if not self._turns[log]:
                silent = [each for each, turns in enumerate(self._turns) if turns]
                if not (self._hasty and silent):
                    return
                log = silent[0]
            slot, _, after, said = self._turns[log].popleft()
            self._slots[log], self._rounds[log] = slot, after
            if said:
                self.position += 1
                self._places.append(Place(self.position, tuple(self._slots), tuple(self._rounds)))
                yield self.position, said

    def check(self) -> None:
        """Assert that turns wait in order."""
        super().check()
        for log, turns in enumerate(self._turns):
            assert self._hasty or all(turn[1] >= self._rounds[log] for turn in turns)
            assert not turns or turns[-1][2] == self.heard[log]
