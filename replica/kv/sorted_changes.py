"""A cache of the change log that is sorted by key, so that the watches which catch up share one scan.

The log is read in blocks of consecutive writes. A watch finds its keys in a block by binary search, so it pays for the
events that it receives, and for one lookup per block. A revision's writes never change, so no block becomes stale.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from operator import itemgetter
from typing import Final

from .history import History
from .operations import WatchBatch
from .steps import SCANNED_KEYS_PER_COST
from .watch_events import WatchCursor, WatchFilter, WatchPage, build_watch_page, read_watch_page

BLOCK_WRITES_MAX: Final = 1024

SHORT_BLOCK_WRITES: Final = 128
"""A shorter block at the end of the log is read again when the log has grown, so that tiny blocks do not pile up."""

CACHE_BYTES_MAX: Final = 16 << 20
"""About 100,000 writes with short keys. Beyond it, the blocks that were read first are evicted."""

WRITE_OVERHEAD_BYTES: Final = 144
BLOCK_OVERHEAD_BYTES: Final = 512

_revision_of: Final = itemgetter(0)
_key_of: Final = itemgetter(1)


class _Block:
    """The writes between two cursors. It ends inside a revision only if it holds nothing but a part of that one."""

    __slots__ = ("_by_key", "_writes", "end", "may_grow", "size", "start")

    def __init__(self, history: History, start: WatchCursor, until: int) -> None:
        writes, after, skipped = history.changes_page(start.after, start.writes, until, BLOCK_WRITES_MAX)
        history.meter.records += len(writes) // SCANNED_KEYS_PER_COST
        self._writes = writes
        self._by_key = sorted(writes, key=_key_of)
        self.start = start
        self.end = WatchCursor(after, skipped)
        self.may_grow = after == until and len(writes) < SHORT_BLOCK_WRITES
        self.size = BLOCK_OVERHEAD_BYTES + WRITE_OVERHEAD_BYTES * len(writes) + sum(map(len, map(_key_of, writes)))

    def find(self, selection: WatchFilter, after: int) -> list[int]:
        """Return the revisions above ``after`` that wrote a key of the watched interval, in order."""
        by_key = self._by_key
        low = bisect_left(by_key, selection.first, key=_key_of)
        if low == len(by_key) or (selection.last and by_key[low][1] >= selection.last):
            return []
        high = bisect_left(by_key, selection.last, low, key=_key_of) if selection.last else len(by_key)
        revisions = sorted(set(map(_revision_of, by_key[low:high])))
        return revisions[bisect_right(revisions, after) :]

    def select(self, revisions: list[int], limit: int) -> tuple[list[tuple[int, bytes]], int]:
        """Return all writes of as many ``revisions`` as fit in ``limit``, and the revision that this reaches."""
        selected: list[tuple[int, bytes]] = []
        high = 0
        for revision in revisions:
            low = bisect_left(self._writes, (revision,), high)
            high = bisect_left(self._writes, (revision + 1,), low)
            if len(selected) + high - low > limit:
                return selected, revision - 1
            selected += self._writes[low:high]
        return selected, self.end.after


class SortedChanges:
    """Recently read blocks of a replica's change log. Blocks may overlap."""

    def __init__(self, cost_max: int) -> None:
        """A page ends without events once the history's meter has reached ``cost_max``."""
        self._cost_max = cost_max
        self._blocks: dict[WatchCursor, _Block] = {}
        self._starts: list[WatchCursor] = []
        self.size = 0
        """The approximate memory of the blocks, in bytes."""

    def clear(self) -> None:
        """Free all blocks."""
        self._blocks.clear()
        self._starts.clear()
        self.size = 0

    def read_page(
        self,
        history: History,
        selection: WatchFilter,
        place: WatchCursor,
        *,
        until: int,
        writes_max: int,
        bytes_max: int,
    ) -> WatchPage:
        """Like `read_watch_page`, but skip the revisions without a watched key. ``until`` must never decrease."""
        # A client that has received a part of a revision waits for its end, even if that has no events.
        unfinished = place.writes > 0
        block = self._cached(place) or self._load_at(history, place, until)
        while True:
            revisions = block.find(selection, place.after)
            history.meter.records += 1
            if revisions:
                break
            if unfinished and not block.end.writes:
                return WatchPage(block.end, [WatchBatch(place.after + 1, ())])
            place = block.end
            # A watch that read on alone would evict the blocks that the watches behind it need next.
            if (following := self._cached(place)) is None or history.meter.cost >= self._cost_max:
                return WatchPage(place)
            block = following
        if not (place.writes or block.end.writes):
            writes, reached = block.select(revisions, writes_max)
            if writes:
                history.meter.records += len(writes) // SCANNED_KEYS_PER_COST
                return build_watch_page(history, selection, place, writes, WatchCursor(reached), bytes_max=bytes_max)
            place = WatchCursor(reached)
        # The next revision takes several pages, whose cursors count its writes in their original order.
        return read_watch_page(history, selection, place, until=until, writes_max=writes_max, bytes_max=bytes_max)

    def _preceding(self, place: WatchCursor) -> _Block | None:
        index = bisect_right(self._starts, place)
        return self._blocks[self._starts[index - 1]] if index else None

    def _cached(self, place: WatchCursor) -> _Block | None:
        """Return the cached block that holds the first write after ``place``, if any."""
        block = self._preceding(place)
        return block if block is not None and place < block.end else None

    def _load_at(self, history: History, place: WatchCursor, until: int) -> _Block:
        short = self._preceding(place)
        if short is not None and short.end == place and short.may_grow and history.has_changes_after(short.start.after):
            self._evict(short.start)
            if place < (grown := self._load(history, short.start, until)).end:
                return grown
        return self._load(history, place, until)

    def _load(self, history: History, start: WatchCursor, until: int) -> _Block:
        block = _Block(history, start, until)
        while self._blocks and self.size + block.size > CACHE_BYTES_MAX:
            self._evict(next(iter(self._blocks)))
        self._blocks[start] = block
        insort(self._starts, start)
        self.size += block.size
        return block

    def _evict(self, start: WatchCursor) -> None:
        self.size -= self._blocks.pop(start).size
        del self._starts[bisect_left(self._starts, start)]
