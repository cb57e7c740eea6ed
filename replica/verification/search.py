"""Linearizability search for one independent part of a history: the Wing and Gong algorithm with Lowe's improvements.

J. M. Wing and C. Gong, "Testing and verifying concurrent objects" (1993); G. Lowe, "Testing for linearizability"
(2017). A depth-first search repeatedly linearizes an operation that no remaining operation precedes, and steps the
model. The remaining invocations and outcomes form a doubly linked list in time order, so removing and restoring an
operation takes a few assignments. An operation is eligible if its invocation comes before the first outcome in the
list. A *configuration* is the set of linearized operations plus the model's state. Each is visited once, because its
continuations do not depend on how it was reached.

Four optimisations make histories with many unknown outcomes tractable:

* The set is stored as the length of its fully linearized prefix plus a bitset, which is never much wider than the
  number of clients.
* A read-only operation that is possible now is linearized at once, without alternatives: it can be moved to the front
  of any continuation.
* An operation with an unknown outcome is linearized only if it changes the outcome of the next one. A linearization
  with the fewest such operations has this property, since any other could be removed. Among identical operations the
  earliest goes first. A configuration is skipped if one was visited with the same certain operations, the same state
  and a subset of the uncertain ones.
* If the certain operations have a *place* in revision order, they are linearized in that order. The list then holds
  only outcomes, and the next operation is eligible if it was invoked before the first of them.

Trying uncertain operations last is a heuristic that does not affect the verdict. A *guided* search tries only the entry
with the lowest hint: a linearization that it finds is valid, but its failure proves nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Any, Final

import msgspec

from .models import NEVER, Entry, Part, State, Step
from .verdict import Budget, Verdict

CLOCK_STATES: Final = 256
"""States explored between reads of the clock."""


class BudgetUsage(msgspec.Struct):
    """The budget consumed by all searches so far. ``clock`` is read only if the budget limits time."""

    budget: Budget
    clock: Callable[[], float]
    states: int = 0
    started: float = 0.0

    def __post_init__(self) -> None:
        if self.budget.seconds is not None:
            self.started = self.clock()

    @property
    def timed_out(self) -> bool:
        """True if the time limit has passed."""
        return self.budget.seconds is not None and self.clock() - self.started > self.budget.seconds


class SearchResult(msgspec.Struct, frozen=True):
    """The outcome of searching one part."""

    verdict: Verdict
    order: tuple[Step, ...]
    """The linearization or, for a violation, the longest linearizable prefix."""
    stuck: Entry | None = None
    """The operation that prevents extending that prefix."""
    state: State = None
    """The state after that prefix."""


class _Chain:
    """A linearization as a reversed linked list, so that common prefixes are shared."""

    __slots__ = ("before", "entry", "state")

    def __init__(self, before: _Chain | None, entry: Entry, state: State) -> None:
        self.before = before
        self.entry = entry
        self.state = state


def _steps(chain: _Chain | None) -> tuple[Step, ...]:
    found: list[Step] = []
    while chain is not None:
        found.append((chain.entry, chain.state))
        chain = chain.before
    return tuple(reversed(found))


class Search:
    """The search of one part."""

    def __init__(self, part: Part, *, guided: bool = False) -> None:
        self._part = part
        self._guided = guided
        certain = [entry for entry in part.entries if entry.certain]
        self._places = [entry.place for entry in certain if entry.place is not None]
        self._placed = bool(certain) and len(self._places) == len(certain)
        if self._placed:
            certain.sort(key=lambda entry: (entry.place, entry.begin))
            self._places.sort()
        else:
            certain.sort(key=attrgetter("begin"))
        self._certain = certain
        self._uncertain = sorted((entry for entry in part.entries if not entry.certain), key=attrgetter("begin"))
        self._link()
        self._pair_twins()

    def _link(self) -> None:
        """Node 0 is the head; the invocation of certain entry i is node 2i+1, its outcome 2i+2."""
        nodes: list[tuple[int, int]] = []
        for index, entry in enumerate(self._certain):
            if not self._placed:
                nodes.append((entry.begin, 2 * index + 1))
            # Missing outcomes go at the end, in distinct positions.
            nodes.append((entry.end + index if entry.end == NEVER else entry.end, 2 * index + 2))
        nodes.sort()
        size = 2 * len(self._certain) + 1
        self._after = [0] * size
        self._before = [0] * size
        previous = 0
        for _, node in nodes:
            self._after[previous] = node
            self._before[node] = previous
            previous = node
        self._after[previous] = 0
        self._before[0] = previous

    def _pair_twins(self) -> None:
        """For each uncertain entry, find the identical earlier one that must be linearized first (-1 if none)."""
        latest: dict[Any, int] = {}
        self._twin: list[int] = []
        for index, entry in enumerate(self._uncertain):
            self._twin.append(latest.get(entry.action, -1))
            latest[entry.action] = index

        self._givers: dict[Any, list[int]] = {}
        if self._part.indexed:
            for index, entry in enumerate(self._uncertain):
                self._givers.setdefault(self._part.gives(entry), []).append(index)

    def run(self, allowance: int, usage: BudgetUsage) -> SearchResult:
        """Search, exploring at most ``allowance`` states and within the budget's time."""
        part = self._part
        certain = self._certain
        after, before = self._after, self._before
        lists = 1 if self._placed else 2  # list nodes per entry: its outcome only, or its invocation too
        left = len(certain)
        base = 0
        done = 0
        used = 0
        state: Any = part.initial
        previous: Any = None  # the state before the last entry, if that was an uncertain one
        chain: _Chain | None = None
        seen: dict[tuple[int, int, Any], int | list[int]] = {}
        stack: list[tuple[Any, ...]] = []
        best: tuple[_Chain | None, Entry, Any] | None = None
        best_left = left + 1
        explored = 0
        candidates = self._candidates(state, previous, base, done, used)
        while left:
            chosen = next(candidates, None)
            if chosen is None:
                if left < best_left:
                    best_left = left
                    best = (chain, certain[self._blocking()], state)
                if not stack:
                    assert best is not None
                    usage.states += explored
                    longest, stuck, reached = best
                    return SearchResult(Verdict.VIOLATION, _steps(longest), stuck, reached)
                candidates, node, base, done, used, state, previous, chain = stack.pop()
                if node:
                    left += 1
                    for each in (node, node + 1)[-lists:]:
                        after[before[each]] = each
                        before[after[each]] = each
                continue
            index, is_certain, new = chosen
            if is_certain:
                new_done = done | 1 << (index - base)
                whole = (~new_done & (new_done + 1)).bit_length() - 1  # number of trailing ones
                new_base, new_done = base + whole, new_done >> whole
                new_used = used
            else:
                new_base, new_done = base, done
                new_used = used | 1 << index
            key = (new_base, new_done, new)
            visited = seen.get(key)
            if visited is None:
                seen[key] = new_used
            elif isinstance(visited, int):
                if visited & new_used == visited:
                    continue
                seen[key] = [visited, new_used]
            else:
                if any(each & new_used == each for each in visited):
                    continue
                visited.append(new_used)
            explored += 1
            if explored > allowance or (not explored % CLOCK_STATES and usage.timed_out):
                usage.states += explored
                return SearchResult(Verdict.UNKNOWN, ())
            node = 2 * index + 1 if is_certain else 0
            stack.append((candidates, node, base, done, used, state, previous, chain))
            if is_certain:
                entry = certain[index]
                left -= 1
                for each in (node + 1, node)[:lists]:
                    after[before[each]] = after[each]
                    before[after[each]] = before[each]
                previous = None
            else:
                entry = self._uncertain[index]
                previous = state
            base, done, used, state = new_base, new_done, new_used, new
            chain = _Chain(chain, entry, new)
            candidates = self._candidates(state, previous, base, done, used)
        usage.states += explored
        return SearchResult(Verdict.OK, _steps(chain))

    def _blocking(self) -> int:
        """Return the remaining certain entry with the earliest outcome."""
        node = self._after[0]
        while node & 1:
            node = self._after[node]
        return (node - 2) >> 1

    def _candidates(
        self, state: Any, previous: Any, base: int, done: int, used: int
    ) -> Iterator[tuple[int, bool, Any]]:
        """Yield the entries that can be linearized next: index, whether it is certain, and the resulting state.

        The linked list must be unchanged whenever the iterator resumes. Backtracking guarantees that.
        """
        step = self._part.step
        certain = self._certain
        available: list[tuple[int, Any]] = []
        possible: list[tuple[int, bool, Any]] = []
        first_outcome = certain[self._blocking()].end
        upcoming = self._next_by_place(base, done, first_outcome) if self._placed else self._next_by_time()
        for index in self._hinted(upcoming) if self._guided else upcoming:
            entry = certain[index]
            new = step(state, entry)
            available.append((index, new))
            if new is not None and (previous is None or step(previous, entry) != new):
                if entry.passive and new == state:
                    yield index, True, new
                    return
                possible.append((index, True, new))
        yield from possible
        if self._uncertain and available:
            yield from self._uncertain_candidates(state, previous, used, available, first_outcome)

    def _next_by_time(self) -> Iterator[int]:
        """Yield the certain entries that were invoked before the first remaining outcome."""
        after = self._after
        node = after[0]
        while node & 1:
            yield node >> 1
            node = after[node]

    def _hinted(self, upcoming: Iterable[int]) -> list[int]:
        """Keep the entries with the lowest hint for their key, or without one."""
        hints = {index: self._certain[index].hint for index in upcoming}
        lowest = dict(sorted(filter(None, hints.values()), reverse=True)).items()
        return [index for index, hint in hints.items() if hint is None or hint in lowest]

    def _next_by_place(self, base: int, done: int, first_outcome: int) -> Iterator[int]:
        """Yield the eligible entries at the lowest remaining place."""
        places, certain = self._places, self._certain
        place = places[base]
        index = base
        while index < len(places) and places[index] == place:
            if not done >> (index - base) & 1 and certain[index].begin < first_outcome:
                yield index
            index += 1

    def _uncertain_candidates(
        self, state: Any, previous: Any, used: int, available: list[tuple[int, Any]], first_outcome: int
    ) -> Iterator[tuple[int, bool, Any]]:
        part = self._part
        certain = self._certain
        ahead = certain[available[0][0]]
        for index in self._useful(available):
            entry = self._uncertain[index]
            if entry.begin >= first_outcome:
                if part.indexed:
                    continue
                return
            if used >> index & 1 or (self._twin[index] >= 0 and not used >> self._twin[index] & 1):
                continue
            without = None if previous is None else tuple(part.effects(previous, entry, ahead))
            for new in part.effects(state, entry, ahead):
                if new != state and (without is None or new not in without):
                    yield index, False, new

    def _useful(self, available: list[tuple[int, Any]]) -> Iterable[int]:
        """Return the uncertain entries that might enable an available entry that is currently impossible."""
        part = self._part
        if not part.indexed:
            return range(len(self._uncertain))
        needs = [part.needs(self._certain[index]) for index, after in available if after is None]
        return [index for need in dict.fromkeys(needs) for index in self._givers.get(need, ())]
