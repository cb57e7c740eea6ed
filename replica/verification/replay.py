"""The replay: operations carried out in the order of revisions on one table."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator

from .models import Entry
from .operations import CHECKED_FAILURES, Answer
from .semantics import Item, agrees, evaluate, is_inside


class Gaps:
    """The revisions that nobody has claimed so far.

    What is claimed is kept as rows of neighbours, in order: long rows are passed in one step, and a claim costs a
    search among the rows.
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
        """Gaps of their own."""
        gaps = Gaps()
        gaps._starts, gaps._ends = [*self._starts], [*self._ends]
        return gaps

    def after(self, first: int) -> int:
        """The first gap that is not before ``first``."""
        index = bisect_right(self._starts, first) - 1
        if index >= 0 and self._ends[index] >= first:
            return self._ends[index] + 1
        return first

    def before(self, last: int) -> int:
        """The last gap that is not behind ``last``; 0 or less if there is none."""
        index = bisect_right(self._starts, last) - 1
        if index >= 0 and self._ends[index] >= last:
            return self._starts[index] - 1
        return last

    def claim(self, revision: int) -> None:
        """Take a gap away."""
        index = bisect_right(self._starts, revision)  # the row behind it
        joins_before = index > 0 and self._ends[index - 1] == revision - 1
        joins_behind = index < len(self._starts) and self._starts[index] == revision + 1
        if joins_before and joins_behind:
            self._ends[index - 1] = self._ends[index]
            del self._starts[index], self._ends[index]
        elif joins_before:
            self._ends[index - 1] = revision
        elif joins_behind:
            self._starts[index] = revision
        else:
            self._starts.insert(index, revision)
            self._ends.insert(index, revision)

    def release(self, revision: int) -> None:
        """Make a claimed revision a gap again."""
        index = bisect_right(self._starts, revision) - 1
        first, last = self._starts[index], self._ends[index]
        rows = [(first, revision - 1), (revision + 1, last)]
        left = [(start, end) for start, end in rows if start <= end]
        self._starts[index : index + 1] = [start for start, _ in left]
        self._ends[index : index + 1] = [end for _, end in left]

    def without(self, claimed: Iterable[int]) -> Gaps:
        """The gaps that are left when these are claimed as well."""
        gaps = self.copy()
        for revision in claimed:
            if revision in gaps:
                gaps.claim(revision)
        return gaps

    def __contains__(self, revision: int) -> bool:
        return revision > 0 and self.after(revision) == revision


class Table:
    """The one state of the replay."""

    def __init__(self) -> None:
        self.items: dict[str, Item] = {}
        self._changed: dict[str, int] = {}
        self._known: list[str] = []  # keys that were ever written, in order

    def copy(self) -> Table:
        """The same state, to go on from."""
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
        """Carry ``entry`` out at its place. False, and nothing changed, if it cannot have answered so there."""
        answer: Answer | None = entry.answer
        if answer is not None and answer.failed is not None and answer.failed not in CHECKED_FAILURES:
            return True
        base, own = bases(revision, seen)
        evaluated, draft = evaluate(self, entry.action, base, own)
        if seen:
            right = not draft and (answer is None or agrees(answer, evaluated, entry.action))
        else:
            right = bool(draft) and (answer is None or agrees(answer, evaluated, entry.action))
        if right:
            self.write(draft, own)
        return right


def bases(revision: int, seen: int) -> tuple[int, int]:
    """The revision that an operation at this place finds, and the one that it takes if it changes something."""
    return (revision, revision + 1) if seen else (revision - 1, revision)
