"""WPaxos log compaction: discards the votes and object copies (images) that a local snapshot covers.

Votes that were cast together share a record, which is discarded once all of them are covered. After each snapshot the
records are scanned incrementally, so that no step takes long. The objects and positions of the records written since
the previous snapshot are cached, within a bound; the rest is read from disk.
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
"""The pause between increments, independent of the tick: compaction must outpace new votes."""

STEP_ITEMS_MAX: Final = 8192
"""Votes and images examined in one step, plus at most one record."""

STEP_BYTES_MAX: Final = 16 << 20
"""Bytes examined in one step."""

RECENT_MAX: Final = 1 << 18
"""Cached votes, at about 50 bytes each. A record counts as `RECORD_VOTES` more."""

RECORD_VOTES: Final = 4

_name = attrgetter("name")


class _VoteSummary(NamedTuple):
    """The objects and positions in a record of votes."""

    number: int
    logs: Sequence[ObjectLog]
    positions: list[int]


class LogCompactor:
    """The progress of one replica's compaction."""

    def __init__(self, state: WPaxosState, logs: Logs) -> None:
        self._state = state
        self._logs = logs
        self._frontier: dict[str, int] = {}
        self._left: deque[tuple[str, bytes, bytes]] = deque()
        """The key range that remains to be scanned in each table."""
        self._recent: deque[_VoteSummary] = deque()
        """Summaries of the latest consecutive records written since the last snapshot."""
        self._recent_votes = 0
        self._cached: deque[_VoteSummary] = deque()
        """Summaries from before the last snapshot that remain to be examined."""
        logs.on_recorded = self._remember

    def _remember(self, number: int, logs: Sequence[ObjectLog], positions: list[int]) -> None:
        self._recent.append(_VoteSummary(number, logs, positions))
        self._recent_votes += RECORD_VOTES + len(positions)
        while self._recent_votes > RECENT_MAX:
            self._recent_votes -= RECORD_VOTES + len(self._recent.popleft().positions)

    def covered(self, frontier: dict[str, int]) -> None:
        """Start discarding everything up to ``frontier``, which a durable local snapshot covers."""
        self._frontier = frontier
        self._cached, self._recent, self._recent_votes = self._recent, deque(), 0
        end = slot_key(self._cached[0].number) if self._cached else self._logs.next_key
        self._left = deque([(LOG_TABLE, b"", LAST_KEY), (IMAGES_TABLE, b"", LAST_KEY), (VOTES_TABLE, b"", end)])

    def forget(self) -> None:
        """Stop, because a peer's snapshot replaced the state and the covered records may be needed again."""
        self._frontier = {}
        self._left.clear()
        self._cached.clear()

    def tick(self) -> None:
        """Perform one increment."""
        items, size = STEP_ITEMS_MAX, STEP_BYTES_MAX
        while self._left and items > 0 and size > 0:
            table, first, last = self._left.popleft()
            spans: list[list[bytes]] = [[]]
            for key, record in self._state.scan(table, first, last):
                if items <= 0 or size <= 0:
                    self._left.appendleft((table, key, last))
                    break
                count, length, covered = self._inspect(key, record)
                items -= count
                size -= length
                if covered:
                    spans[-1].append(key)
                elif spans[-1]:
                    spans.append([])
            self._state.writes += [Discard(table, span[0], span[-1] + b"\x00") for span in spans if span]
        if self._cached:
            self._scan_cached(items)
        if self._left or self._cached:
            self._state.timer(DISCARD_TIMER, self._state.now + PAUSE_S)
        else:
            self._frontier = {}

    def _scan_cached(self, items: int) -> None:
        spans: list[list[int]] = [[]]
        while self._cached and items > 0:
            number, logs, positions = self._cached.popleft()
            items -= len(positions)
            if all(map(le, positions, map(self._frontier.get, map(_name, logs), repeat(0)))):
                spans[-1].append(number)
            elif spans[-1]:
                spans.append([])
        self._state.writes += [
            Discard(VOTES_TABLE, slot_key(span[0]), slot_key(span[-1] + 1)) for span in spans if span
        ]

    def _inspect(self, key: bytes, record: Record) -> tuple[int, int, bool]:
        """Return a record's number of votes or images, its size, and whether it can be discarded."""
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
