"""Discarding what a snapshot of the own state covers.

Votes that were given together are one record, which goes when all of them are covered. After each snapshot the records
are gone through, a stretch at a time so that no turn takes long. Of those since the last one the objects and positions
are remembered, within a bound; all else is read from the disk.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from itertools import repeat
from operator import attrgetter, le
from typing import Final, NamedTuple

from replica.consensus.interface import Discard, Record
from replica.consensus.slots.window import slot_key

from .log import Logs, ObjectLog
from .messages import IMAGES_TABLE, LAST_KEY, LOG_TABLE, VOTES_TABLE, EntryRecord, ImageRecord, VotesRecord
from .state import WPaxosState

DISCARD_TIMER: Final = "discard"

PAUSE_S: Final = 0.02
"""Between two stretches, however seldom the ticks are: votes must go faster than they can come."""

STEP_ITEMS_MAX: Final = 8192
"""Votes and images looked at in one turn, or a record more."""

STEP_BYTES_MAX: Final = 16 << 20
"""And their bytes."""

RECENT_MAX: Final = 1 << 18
"""Votes that are remembered, at some 50 bytes each; a record counts as `RECORD_VOTES` more."""

RECORD_VOTES: Final = 4

_name = attrgetter("name")


class _VoteSummary(NamedTuple):
    """A record of votes."""

    number: int
    logs: Sequence[ObjectLog]
    positions: list[int]


class LogCompactor:
    """What one replica has yet to look through."""

    def __init__(self, core: WPaxosState, logs: Logs) -> None:
        self._core = core
        self._logs = logs
        self._frontier: dict[str, int] = {}
        self._left: deque[tuple[str, bytes, bytes]] = deque()
        """Tables, with the interval of keys that is left of each."""
        self._recent: deque[_VoteSummary] = deque()
        """The last records, without gaps, as far as they were written since the last snapshot."""
        self._recent_votes = 0
        self._recalled: deque[_VoteSummary] = deque()
        """What is left of those before it."""
        logs.on_recorded = self._remember

    def _remember(self, number: int, logs: Sequence[ObjectLog], positions: list[int]) -> None:
        self._recent.append(_VoteSummary(number, logs, positions))
        self._recent_votes += RECORD_VOTES + len(positions)
        while self._recent_votes > RECENT_MAX:
            self._recent_votes -= RECORD_VOTES + len(self._recent.popleft().positions)

    def covered(self, frontier: dict[str, int]) -> None:
        """A durable snapshot of the own state covers ``frontier``: nothing at or before it is needed on disk."""
        self._frontier = frontier
        self._recalled, self._recent, self._recent_votes = self._recent, deque(), 0
        end = slot_key(self._recalled[0].number) if self._recalled else self._logs.next_key
        self._left = deque([(LOG_TABLE, b"", LAST_KEY), (IMAGES_TABLE, b"", LAST_KEY), (VOTES_TABLE, b"", end)])

    def forget(self) -> None:
        """The state is another: what the last snapshot of the own one covered may be needed again."""
        self._frontier = {}
        self._left.clear()
        self._recalled.clear()

    def tick(self) -> None:
        """Go on for a stretch."""
        items, size = STEP_ITEMS_MAX, STEP_BYTES_MAX
        while self._left and items > 0 and size > 0:
            table, first, last = self._left.popleft()
            runs: list[list[bytes]] = [[]]
            for key, record in self._core.scan(table, first, last):
                if items <= 0 or size <= 0:
                    self._left.appendleft((table, key, last))
                    break
                count, length, covered = self._judge(key, record)
                items -= count
                size -= length
                if covered:
                    runs[-1].append(key)
                elif runs[-1]:
                    runs.append([])
            self._core.writes += [Discard(table, run[0], run[-1] + b"\x00") for run in runs if run]
        if self._recalled:
            self._go_through_recalled(items)
        if self._left or self._recalled:
            self._core.timer(DISCARD_TIMER, self._core.now + PAUSE_S)
        else:
            self._frontier = {}

    def _go_through_recalled(self, items: int) -> None:
        runs: list[list[int]] = [[]]
        while self._recalled and items > 0:
            number, logs, positions = self._recalled.popleft()
            items -= len(positions)
            if all(map(le, positions, map(self._frontier.get, map(_name, logs), repeat(0)))):
                runs[-1].append(number)
            elif runs[-1]:
                runs.append([])
        self._core.writes += [Discard(VOTES_TABLE, slot_key(run[0]), slot_key(run[-1] + 1)) for run in runs if run]

    def _judge(self, key: bytes, record: Record) -> tuple[int, int, bool]:
        """How many votes or images it holds, their bytes, and whether it may go."""
        reach = self._frontier.get
        if isinstance(record, VotesRecord):
            votes = record.votes(key)
            needed = [each for each, _ in votes if each.position > reach(each.name, 0)]
            return len(votes), len(record.encoded), not needed
        assert isinstance(record, EntryRecord | ImageRecord)
        covered = record.position <= reach(record.name, 0)
        if isinstance(record, EntryRecord):
            return 1, len(record.value), covered
        if covered:
            self._logs[record.name].image = 0
        return 1, len(record.image), covered
