"""Data structures for replaying a history in revision order: the key-value table, and the unclaimed revisions."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator

from .models import Entry
from .operations import CHECKED_FAILURES, Answer
from .semantics import Item, agrees, evaluate, is_inside


class Gaps:
    """The revisions that no operation has claimed yet.

    Claimed revisions are stored as sorted intervals, so a long interval is skipped in one step and a claim costs a
    binary search.
    """

    def __init__(self, claimed: Iterable[int] = ()) -> None:
        self._starts: list[int] = []
        self._ends: list[int] = []
        for revision in sorted(claimed):
            if self._ends and self._ends[-1] >= revision - 1:
                self._ends[-1] = revision
            else:
                self._starts.append(revision)
                self._ends.append(revision)

    def copy(self) -> Gaps:
        """Return an independent copy."""
        gaps = Gaps()
        gaps._starts, gaps._ends = [*self._starts], [*self._ends]
        return gaps

    def after(self, first: int) -> int:
        """Return the first gap at or after ``first``."""
        index = bisect_right(self._starts, first) - 1
        if index >= 0 and self._ends[index] >= first:
            return self._ends[index] + 1
        return first

    def before(self, last: int) -> int:
        """Return the last gap at or before ``last``; 0 or less if there is none."""
        index = bisect_right(self._starts, last) - 1
        if index >= 0 and self._ends[index] >= last:
            return self._starts[index] - 1
        return last

    def claim(self, revision: int) -> None:
        """Remove a revision from the gaps."""
        index = bisect_right(self._starts, revision)  # the next interval
        joins_before = index > 0 and self._ends[index - 1] == revision - 1
        joins_after = index < len(self._starts) and self._starts[index] == revision + 1
        if joins_before and joins_after:
            self._ends[index - 1] = self._ends[index]
            del self._starts[index], self._ends[index]
        elif joins_before:
            self._ends[index - 1] = revision
        elif joins_after:
            self._starts[index] = revision
        else:
            self._starts.insert(index, revision)
            self._ends.insert(index, revision)

    def release(self, revision: int) -> None:
        """Make a claimed revision a gap again."""
        index = bisect_right(self._starts, revision) - 1
        first, last = self._starts[index], self._ends[index]
        intervals = [(first, revision - 1), (revision + 1, last)]
        left = [(start, end) for start, end in intervals if start <= end]
        self._starts[index : index + 1] = [start for start, _ in left]
        self._ends[index : index + 1] = [end for _, end in left]

    def without(self, claimed: Iterable[int]) -> Gaps:
        """Return a copy in which these revisions are claimed as well."""
        gaps = self.copy()
        for revision in claimed:
            if revision in gaps:
                gaps.claim(revision)
        return gaps

    def __contains__(self, revision: int) -> bool:
        return revision > 0 and self.after(revision) == revision


class Table:
    """The mutable state of a replay."""

    def __init__(self) -> None:
        self.items: dict[str, Item] = {}
        self._changed: dict[str, int] = {}
        self._known: list[str] = []  # keys that were ever written, in order

    def copy(self) -> Table:
        """Return an independent copy."""
        table = Table()
        table.items, table._changed, table._known = self.items.copy(), self._changed.copy(), self._known.copy()
        return table

    def item(self, key: str) -> Item | None:
        return self.items.get(key)

    def changed(self, first: str, last: str, revision: int) -> bool:
        return any(self._changed[key] > revision for key in self._within(first, last))

    def inside(self, first: str, last: str) -> Iterator[str]:
        return (key for key in self._within(first, last) if key in self.items)

    def _within(self, first: str, last: str) -> Iterator[str]:
        known = self._known
        end = bisect_left(known, last) if last else len(known)
        return (known[index] for index in range(bisect_left(known, first), end) if is_inside(known[index], first, last))

    def write(self, draft: dict[str, Item | None], revision: int) -> None:
        for key, item in draft.items():
            if key not in self._changed:
                insort(self._known, key)
            self._changed[key] = revision
            if item is None:
                self.items.pop(key, None)
            else:
                self.items[key] = item

    def apply(self, entry: Entry, revision: int, seen: int) -> bool:
        """Apply ``entry`` at its place. Return False, changing nothing, if its result is impossible there."""
        answer: Answer | None = entry.answer
        if answer is not None and answer.failed is not None and answer.failed not in CHECKED_FAILURES:
            return True
        base, own = bases(revision, seen)
        evaluated, draft = evaluate(self, entry.action, base, own)
        valid = bool(draft) != bool(seen) and (answer is None or agrees(answer, evaluated, entry.action))
        if valid:
            self.write(draft, own)
        return valid


def bases(revision: int, seen: int) -> tuple[int, int]:
    """Return the revision that an operation at this place reads, and the one that it creates if it writes."""
    return (revision, revision + 1) if seen else (revision - 1, revision)
