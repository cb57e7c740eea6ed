"""Run-length encoded map from Raft log index to term, whose size grows only with the number of elections.

Terms never decrease along a log. The map starts at the floor: the last discarded index, whose term is still known from
the log or from a snapshot.
"""

from __future__ import annotations

from bisect import bisect_right


class Terms:
    """The terms of the indexes from ``floor`` on."""

    def __init__(self, floor: int, term: int) -> None:
        self._firsts = [floor]
        self._terms = [term]

    @property
    def floor(self) -> int:
        """The first index whose term is known."""
        return self._firsts[0]

    @property
    def floor_term(self) -> int:
        """The term at the floor."""
        return self._terms[0]

    @property
    def last_term(self) -> int:
        """The term of the last entry."""
        return self._terms[-1]

    def at(self, index: int) -> int:
        """Return the term at `index`, which must not be below the floor. The end of the log is not checked."""
        assert index >= self._firsts[0], f"the term at {index} is not known, only from {self._firsts[0]} on"
        return self._terms[bisect_right(self._firsts, index) - 1]

    def begin(self, index: int, term: int) -> None:
        """Record that `term` starts at `index`."""
        assert index > self._firsts[-1], f"a term starts at {index}, not after the previous one at {self._firsts[-1]}"
        assert term > self._terms[-1], f"term {term} follows term {self._terms[-1]}"
        self._firsts.append(index)
        self._terms.append(term)

    def first_of(self, index: int) -> int:
        """Return the first known index with the same term as `index`."""
        return self._firsts[bisect_right(self._firsts, index) - 1]

    def last_at_most(self, term: int, last: int) -> int:
        """Return the last index up to `last` whose term is at most `term`, or else the floor."""
        segment = bisect_right(self._terms, term)
        if segment == 0:
            return self._firsts[0]
        end = self._firsts[segment] - 1 if segment < len(self._firsts) else last
        return min(end, last)

    def cut(self, index: int) -> None:
        """Forget the indexes from ``index`` on."""
        assert index > self._firsts[0], f"the terms from {index} on include the floor {self._firsts[0]}"
        while self._firsts[-1] >= index:
            self._firsts.pop()
            self._terms.pop()

    def raise_floor(self, floor: int) -> None:
        """Forget the indexes before `floor`."""
        segment = bisect_right(self._firsts, floor) - 1
        assert segment >= 0, f"the floor cannot go back from {self._firsts[0]} to {floor}"
        term = self._terms[segment]
        del self._firsts[: segment + 1], self._terms[: segment + 1]
        self._firsts.insert(0, floor)
        self._terms.insert(0, term)
