"""Discarding what a snapshot of the own state covers.

Votes that were given together are one record, which goes when all of them are covered. Nothing is remembered of what
lies on the disk: after each snapshot the tables are read through, a stretch at a time so that no turn takes long.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from replica.consensus.interface import Discard, Record

from .log import Logs
from .messages import IMAGES_TABLE, LAST_KEY, LOG_TABLE, VOTES_TABLE, EntryRecord, ImageRecord, VotesRecord
from .state import Core

DISCARD_TIMER: Final = "discard"

PAUSE_S: Final = 0.02
"""Between two stretches, however seldom the ticks are: votes must go faster than they can come."""

STRETCH_MAX: Final = 8192
"""Votes and images looked at in one turn, or a record more."""

STRETCH_BYTES_MAX: Final = 16 << 20
"""And their bytes."""


class Discarding:
    """What one replica has yet to look through."""

    def __init__(self, core: Core, logs: Logs) -> None:
        self._core = core
        self._logs = logs
        self._frontier: dict[str, int] = {}
        self._left: deque[tuple[str, bytes, bytes]] = deque()
        """Tables, with the interval of keys that is left of each."""

    def covered(self, frontier: dict[str, int]) -> None:
        """A durable snapshot of the own state covers ``frontier``: nothing at or before it is needed on disk."""
        self._frontier = frontier
        self._left = deque(
            [(LOG_TABLE, b"", LAST_KEY), (IMAGES_TABLE, b"", LAST_KEY), (VOTES_TABLE, b"", self._logs.next_key)]
        )

    def forget(self) -> None:
        """The state is another: what the last snapshot of the own one covered may be needed again."""
        self._frontier = {}
        self._left.clear()

    def tick(self) -> None:
        """Go on for a stretch."""
        items, size = STRETCH_MAX, STRETCH_BYTES_MAX
        while self._left and items > 0 and size > 0:
            table, first, last = self._left.popleft()
            runs: list[list[bytes]] = [[]]
            for key, record in self._core.scan(table, first, last):
                if items <= 0 or size <= 0:
                    self._left.appendleft((table, key, last))
                    break
                count, length, covered = self._judge(record)
                items -= count
                size -= length
                if covered:
                    runs[-1].append(key)
                elif runs[-1]:
                    runs.append([])
            self._core.writes += [Discard(table, run[0], run[-1] + b"\x00") for run in runs if run]
        if self._left:
            self._core.timer(DISCARD_TIMER, self._core.now + PAUSE_S)
        else:
            self._frontier = {}

    def _judge(self, record: Record) -> tuple[int, int, bool]:
        """How many votes or images it holds, their bytes, and whether it may go."""
        reach = self._frontier.get
        if isinstance(record, VotesRecord):
            votes = record.proposals
            needed = [each for each in votes if each.position > reach(each.name, 0)]
            return len(votes), sum([len(each.value) for each in votes]), not needed
        assert isinstance(record, EntryRecord | ImageRecord)
        covered = record.position <= reach(record.name, 0)
        if isinstance(record, EntryRecord):
            return 1, len(record.value), covered
        if covered:
            self._logs[record.name].image = 0
        return 1, len(record.image), covered
