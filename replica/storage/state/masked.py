"""Skips the rows of a lower part that tombstones mask, and remembers long ranges of them.

Deleted rows stay in their layer until it is merged, and a seek that lands on one has to walk to the next live row. A
lower part never changes, and a masked row never becomes visible again: a later write of its key goes to the top. So a
range that was walked once can be jumped over for as long as the part exists, like a range tombstone kept in memory.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from operator import attrgetter
from typing import Any, Final, NamedTuple

from replica.kv.steps import CostMeter

RANGE_ROWS_MIN: Final = 16
"""A shorter range is not remembered."""

RANGES_MAX: Final = 4096
"""Ranges remembered per part and table. Beyond it, the shorter half is forgotten."""

ROWS_PER_COST: Final = 4
"""Walking over this many rows costs as much as reading one record."""


class _Range(NamedTuple):
    first: bytes
    last: bytes
    rows: int


_first, _last, _rows = attrgetter("first"), attrgetter("last"), attrgetter("rows")


class MaskedRanges:
    """The known ranges of masked rows in one table of one immutable part."""

    def __init__(self, meter: CostMeter) -> None:
        self._meter = meter
        self._ranges: list[_Range] = []
        """Disjoint and ascending. Both ends are rows of the part."""
        self.walked = 0
        """The cursor movements of the last `skip`."""

    def skip(self, cursor: Any, tombstones: Sequence[Any], bound: bytes, *, reverse: bool = False) -> bytes | None:
        """Move a positioned cursor to the nearest row that ``tombstones`` do not mask, and return its key.

        Returns None if there is no such row up to and including ``bound``; an empty one is the end of the table.
        """
        key: bytes = cursor.key()
        start = end = key
        advance = cursor.prev if reverse else cursor.next
        ahead = self._range_ahead(key, reverse)
        live, walked, rows = None, 0, 0
        while not bound or (key >= bound if reverse else key <= bound):
            if ahead is not None and ahead.first <= key <= ahead.last:
                end, rows = ahead.first if reverse else ahead.last, rows + ahead.rows
                cursor.set_key(end)
                more = advance()
                ahead = self._range_ahead(cursor.key(), reverse)
            elif any([above.set_key(key) for above in tombstones]):  # noqa: C419 - a generator is slower
                end, rows = key, rows + 1
                more = advance()
            else:
                live = key
                break
            walked += 1
            if not more:
                break
            key = cursor.key()
        self.walked = walked
        self._meter.records += walked // ROWS_PER_COST
        if rows >= RANGE_ROWS_MIN:
            self._remember(min(start, end), max(start, end), rows)
        return live

    def _range_ahead(self, key: bytes, reverse: bool) -> _Range | None:
        """Return the range that holds ``key``, or else the next one in the direction of the walk."""
        ranges = self._ranges
        index = bisect_right(ranges, key, key=_first) - 1 if reverse else bisect_left(ranges, key, key=_last)
        return ranges[index] if 0 <= index < len(ranges) else None

    def _remember(self, first: bytes, last: bytes, rows: int) -> None:
        ranges = self._ranges
        low, high = bisect_left(ranges, first, key=_last), bisect_right(ranges, last, key=_first)
        if low < high:
            first, last = min(first, ranges[low].first), max(last, ranges[high - 1].last)
        ranges[low:high] = [_Range(first, last, rows)]
        if len(ranges) > RANGES_MAX:
            self._ranges = sorted(sorted(ranges, key=_rows)[RANGES_MAX // 2 :])
