"""Repairs of a guess that the replay did not agree with.

The replay of one part stops at an operation whose answer is not what the table holds. Something of unknown outcome must
have touched the keys concerned before, or something that was guessed to have done so has not: each single change of
that kind makes another guess. Guesses are tried in the order of how far their replay gets, best first, until one gets
through or the allowance is spent. Like all guesses, a repair decides nothing by failing.

A guess differs from the one that it came from in one place, mostly shortly before the operation that was wrong. So its
replay begins there, from a copy of the table that the earlier replay left on its way, and a long history costs no more
to repair than a short one.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any, Final, TypeAlias

import msgspec

from .key_facts import KeyFacts, floor_of, keys_put, place_of, shown_items
from .models import Entry, Place
from .operations import Add, Put, Transaction, footprint_of
from .replay import Gaps, Table
from .semantics import is_inside

EVALUATIONS_MAX: Final = 100_000
"""So many operations may be carried out to repair one part, besides replaying each of them twice."""

GAPS_MAX: Final = 8
"""So many gaps are tried for one operation at one repair, the latest ones."""

CHECKPOINT_INTERVAL: Final = 16
"""A copy of the table is kept after so many operations, or an eighth of its keys, if that is more: then copying takes
little beside carrying out."""

CHECKPOINTS_MAX: Final = 32
"""So many are kept of one replay; of the older ones ever fewer."""

Guess: TypeAlias = Mapping[int, Entry]


class ReplayCheckpoint(msgspec.Struct, frozen=True):
    """The table of a replay, before the certain entry of this number was carried out."""

    number: int
    place: Place
    table: Table


Checkpoints: TypeAlias = tuple[ReplayCheckpoint, ...]


class Attempt(msgspec.Struct, frozen=True):
    """A guess, and how far its replay got."""

    guess: Guess
    copies: Checkpoints
    reached: int
    """So many certain entries agree."""
    wrong: Entry
    place: Place


class Repair:
    """One part under repair."""

    def __init__(self, facts: KeyFacts, gaps: Gaps, free: Gaps, *, fixed: Collection[int]) -> None:
        """``gaps`` are all there are, ``free`` those that no other part uses; ``fixed`` ones are beyond doubt."""
        self._facts = facts
        self._gaps = gaps
        self._free = free
        self._fixed = fixed
        self._certain = sorted(
            (
                (place_of(entry), entry.begin, number, entry)
                for number, entry in enumerate(facts.part.entries)
                if entry.certain
            ),
        )
        self._certain_on = _KeyIndex((place[0], entry) for place, _, _, entry in self._certain)
        self._uncertain_on = _KeyIndex((entry.floor, entry) for entry in facts.uncertain)
        self._reach: dict[int, frozenset[str]] = {}
        self._spent = 0
        self._allowance = EVALUATIONS_MAX + 2 * len(self._certain)

    def find(self, start: Guess) -> Guess | None:
        """A guess that the replay agrees with, or None if none was found."""
        waiting: list[tuple[int, int, int, Attempt]] = []
        visited = set()
        beginning = (ReplayCheckpoint(0, (0, 0), Table()),)
        bare = {gap: entry for gap, entry in start.items() if gap in self._fixed}
        fresh: Iterator[tuple[Guess, Checkpoints]] = iter(((dict(start), beginning), (bare, beginning)))
        before = 0
        while True:
            for guess, copies in fresh:
                name = hash(frozenset((gap, id(entry)) for gap, entry in guess.items()))
                if name in visited:
                    continue
                visited.add(name)
                attempt = self._replay(guess, copies, before)
                if attempt is None:
                    return guess
                heapq.heappush(waiting, (-attempt.reached, len(guess), len(visited), attempt))
                if self._spent > self._allowance:
                    return None
            if not waiting:
                return None
            chosen = heapq.heappop(waiting)[3]
            before, fresh = chosen.reached, self._repairs(chosen)

    def _replay(self, guess: Guess, copies: Checkpoints, before: int) -> Attempt | None:
        """Carry everything out from the last copy on. None if all answers agree.

        New copies are worth their memory only where the guess gets further than the one ``before``.
        """
        certain = self._certain
        number, table = copies[-1].number, copies[-1].table.copy()
        gaps = sorted(gap for gap in guess if (gap, 0) >= copies[-1].place)
        kept = [*copies]
        copied = number
        upcoming = 0
        while number < len(certain) or upcoming < len(gaps):
            is_guessed = upcoming < len(gaps) and (number == len(certain) or (gaps[upcoming], 0) < certain[number][0])
            place = (gaps[upcoming], 0) if is_guessed else certain[number][0]
            if number - copied >= max(CHECKPOINT_INTERVAL, len(table.items) // 8):
                kept.append(ReplayCheckpoint(number, place, table.copy()))
                copied = number
                if len(kept) > CHECKPOINTS_MAX:
                    kept = kept[: CHECKPOINTS_MAX // 2 : 2] + kept[CHECKPOINTS_MAX // 2 :]
            if is_guessed:
                entry = guess[place[0]]
                upcoming += 1
            else:
                entry = certain[number][3]
                number += 1
            self._spent += 1
            if not table.apply(entry, *place):
                reached = number - entry.certain
                return Attempt(guess, tuple(kept) if reached > before else copies, reached, entry, place)
        return None

    def _repairs(self, attempt: Attempt) -> Iterator[tuple[Guess, Checkpoints]]:
        """Guesses that differ in one operation that touches what the wrong one looked at, the nearest first."""
        guess, wrong, place = attempt.guess, attempt.wrong, attempt.place
        last = place[0] if place[1] else place[0] - 1
        unexplained = self._unexplained(guess, wrong)
        free = self._free.without(guess)
        guessed: dict[str, list[int]] = defaultdict(list)
        for gap in sorted(guess):
            for key in self._keys(guess[gap]):
                guessed[key].append(gap)
        held = {id(entry): gap for gap, entry in guess.items()}
        done: set[int] = set()
        left: set[int] = set()
        near = self._keys(wrong)
        for keys in (near, self._concerned(guess, near) - near):
            for gap in sorted({gap for key in keys for gap in guessed.get(key, ())} - left, reverse=True):
                left.add(gap)
                if gap <= last and gap not in self._fixed:
                    yield {each: other for each, other in guess.items() if each != gap}, _until(attempt.copies, gap)
            for entry in self._candidates(keys, last):
                later = held.get(id(entry))
                if id(entry) in done or (later is not None and (later <= last or later in self._fixed)):
                    continue
                done.add(id(entry))
                # Whoever is needed here may have been given away further on, where another will do.
                others = {gap: other for gap, other in guess.items() if gap != later}
                for gap in unexplained or self._places_for(entry, guessed, free, last):
                    if entry.floor <= gap <= last and gap in free:
                        yield {**others, gap: entry}, _until(attempt.copies, gap)

    def _candidates(self, keys: Collection[str], last: int) -> Iterator[Entry]:
        """Uncertain entries that touch one of the keys and were invoked by then, the latest first."""
        lists = []
        for key in sorted(keys):
            entries = self._uncertain_on.key(key)
            lists.append([entry for _, entry in reversed(entries[: bisect_right(entries, last, key=_first)])])
        return heapq.merge(*lists, key=floor_of, reverse=True)

    def _unexplained(self, guess: Guess, wrong: Entry) -> list[int]:
        """The gaps of which ``wrong`` shows an item, but at which nobody is guessed to have written."""
        if wrong.answer is None:
            return []
        shown = (item.mod for _, item in shown_items(wrong.action, wrong.answer))
        return [mod for mod in shown if mod is not None and mod in self._gaps and mod not in guess]

    def _concerned(self, guess: Guess, keys: frozenset[str]) -> frozenset[str]:
        """These keys, and those of guessed operations that may have touched them."""
        while True:
            wider = keys.union(*(self._keys(entry) for entry in guess.values() if keys & self._keys(entry)))
            if wider == keys:
                return keys
            keys = wider

    def _places_for(self, entry: Entry, guessed: Mapping[str, list[int]], free: Gaps, last: int) -> Iterator[int]:
        """Gaps where ``entry`` may have taken effect: one between any two operations that touch its keys."""
        certain = [self._certain_on.key(key) for key in self._keys(entry)]
        supposed = [guessed.get(key, []) for key in self._keys(entry)]
        written = _surely_written(entry.action)
        found = 0
        while found < GAPS_MAX:
            gap = free.before(last)
            if gap < max(entry.floor, 1):
                return
            border = entry.floor - 1
            for entries in certain:
                if index := bisect_left(entries, gap, key=_first):
                    border = max(border, entries[index - 1][0])
            for revisions in supposed:
                if index := bisect_left(revisions, gap):
                    border = max(border, revisions[index - 1])
            gap = free.after(border + 1)
            self._spent += 1
            if not any(self._facts.is_quiet(key, gap) for key in written):
                found += 1
                yield gap
            last = border

    def _keys(self, entry: Entry) -> frozenset[str]:
        known = self._reach.get(id(entry))
        if known is None:
            known = self._reach[id(entry)] = self._facts.part.touched(entry)
        return known


class _KeyIndex:
    """Entries by the keys that they touch, each with a number, in whose order they come.

    An interval may hold thousands of keys, and there may be thousands of intervals: what touches a key is put together
    when somebody asks for it.
    """

    def __init__(self, entries: Iterable[tuple[int, Entry]]) -> None:
        self._named: dict[str, list[tuple[int, Entry]]] = defaultdict(list)
        self._intervals: dict[tuple[str, str], list[tuple[int, Entry]]] = defaultdict(list)
        self._known: dict[str, list[tuple[int, Entry]]] = {}
        for numbered in entries:
            named, intervals = footprint_of(numbered[1].action)
            for key in dict.fromkeys(named):
                self._named[key].append(numbered)
            for interval in intervals:
                self._intervals[interval].append(numbered)

    def key(self, key: str) -> list[tuple[int, Entry]]:
        """What touches a key, in order."""
        if key not in self._known:
            around = [some for interval, some in self._intervals.items() if is_inside(key, *interval)]
            named = self._named.get(key, [])
            self._known[key] = list(heapq.merge(named, *around, key=_first)) if around else named
        return self._known[key]


def _first(pair: tuple[int, Entry]) -> int:
    return pair[0]


def _until(copies: Checkpoints, gap: int) -> Checkpoints:
    """Those that do not depend on what took effect at the gap."""
    return copies[: max(1, bisect_left(copies, (gap, 0), key=_place_of))]


def _place_of(copy: ReplayCheckpoint) -> Place:
    return copy.place


def _surely_written(action: Any) -> list[str]:
    """The keys that the action puts whenever it changes anything."""
    if isinstance(action, Put | Add):
        return [action.key]
    if isinstance(action, Transaction) and not action.otherwise:
        return keys_put(action.then)
    return []
