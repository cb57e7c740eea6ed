"""Best-first search that repairs a guess about unknown outcomes after the replay has rejected it.

A replay in revision order stops at an operation whose recorded result differs from the replayed state. Either an
operation with an unknown outcome touched those keys earlier, or one that was assumed to did not. Each such single
change yields a new guess. Guesses are tried in order of how far their replay gets, until one succeeds or the budget is
spent. A failed repair proves nothing.

A guess differs from its parent in one place, usually just before the mismatch. Its replay therefore resumes from a
saved copy of the parent's state, so a long history costs no more to repair than a short one.
"""

from __future__ import annotations

import heapq
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from operator import attrgetter, itemgetter
from typing import Any, Final, TypeAlias

import msgspec

from .key_facts import KeyFacts, floor_of, keys_put, place_of, shown_items
from .models import Entry, Place
from .operations import Add, Put, Transaction, footprint_of
from .replay import Gaps, Table
from .semantics import is_inside

EVALUATIONS_MAX: Final = 100_000
"""Operations that may be evaluated to repair one part, in addition to two full replays."""

GAPS_MAX: Final = 8
"""Gaps tried per operation and repair step: the latest ones."""

CHECKPOINT_INTERVAL: Final = 16
"""Operations between checkpoints, or an eighth of the table's size if that is more, so that copying stays cheap."""

CHECKPOINTS_MAX: Final = 32
"""Checkpoints kept per replay. Older ones are thinned out."""

Guess: TypeAlias = Mapping[int, Entry]


class ReplayCheckpoint(msgspec.Struct, frozen=True):
    """The replay's table just before the certain entry with this number."""

    number: int
    place: Place
    table: Table


Checkpoints: TypeAlias = tuple[ReplayCheckpoint, ...]


class Attempt(msgspec.Struct, frozen=True):
    """A guess, and how far its replay got."""

    guess: Guess
    checkpoints: Checkpoints
    reached: int
    """Number of certain entries whose results agree."""
    wrong: Entry
    place: Place


class Repair:
    """The repair of one part."""

    def __init__(self, facts: KeyFacts, gaps: Gaps, free: Gaps, *, fixed: Collection[int]) -> None:
        """``gaps`` holds all gaps, ``free`` those that no other part uses, and ``fixed`` the forced ones."""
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
        """Return a guess that the replay accepts, or None if none was found."""
        waiting: list[tuple[int, int, int, Attempt]] = []
        visited = set()
        beginning = (ReplayCheckpoint(0, (0, 0), Table()),)
        bare = {gap: entry for gap, entry in start.items() if gap in self._fixed}
        fresh: Iterator[tuple[Guess, Checkpoints]] = iter(((dict(start), beginning), (bare, beginning)))
        before = 0
        while True:
            for guess, checkpoints in fresh:
                name = hash(frozenset((gap, id(entry)) for gap, entry in guess.items()))
                if name in visited:
                    continue
                visited.add(name)
                attempt = self._replay(guess, checkpoints, before)
                if attempt is None:
                    return guess
                heapq.heappush(waiting, (-attempt.reached, len(guess), len(visited), attempt))
                if self._spent > self._allowance:
                    return None
            if not waiting:
                return None
            chosen = heapq.heappop(waiting)[3]
            before, fresh = chosen.reached, self._repairs(chosen)

    def _replay(self, guess: Guess, checkpoints: Checkpoints, before: int) -> Attempt | None:
        """Replay from the last checkpoint. Return None if all results agree.

        New checkpoints are kept only if the guess gets further than its parent, which reached ``before``.
        """
        certain = self._certain
        number, table = checkpoints[-1].number, checkpoints[-1].table.copy()
        gaps = sorted(gap for gap in guess if (gap, 0) >= checkpoints[-1].place)
        kept = [*checkpoints]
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
                return Attempt(guess, tuple(kept) if reached > before else checkpoints, reached, entry, place)
        return None

    def _repairs(self, attempt: Attempt) -> Iterator[tuple[Guess, Checkpoints]]:
        """Yield guesses that differ in one operation on the mismatched operation's keys, nearest first."""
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
                    yield (
                        {each: other for each, other in guess.items() if each != gap},
                        _until(attempt.checkpoints, gap),
                    )
            for entry in self._candidates(keys, last):
                later = held.get(id(entry))
                if id(entry) in done or (later is not None and (later <= last or later in self._fixed)):
                    continue
                done.add(id(entry))
                # The operation needed here may be assigned to a later gap, where another one will do.
                others = {gap: other for gap, other in guess.items() if gap != later}
                for gap in unexplained or self._places_for(entry, guessed, free, last):
                    if entry.floor <= gap <= last and gap in free:
                        yield {**others, gap: entry}, _until(attempt.checkpoints, gap)

    def _candidates(self, keys: Collection[str], last: int) -> Iterator[Entry]:
        """Return the uncertain entries that touch one of the keys and were invoked by ``last``, latest first."""
        lists = []
        for key in sorted(keys):
            entries = self._uncertain_on.key(key)
            lists.append([entry for _, entry in reversed(entries[: bisect_right(entries, last, key=itemgetter(0))])])
        return heapq.merge(*lists, key=floor_of, reverse=True)

    def _unexplained(self, guess: Guess, wrong: Entry) -> list[int]:
        """Return the gaps at which ``wrong`` observed a write that the guess does not assign."""
        if wrong.answer is None:
            return []
        shown = (item.mod for _, item in shown_items(wrong.action, wrong.answer))
        return [mod for mod in shown if mod is not None and mod in self._gaps and mod not in guess]

    def _concerned(self, guess: Guess, keys: frozenset[str]) -> frozenset[str]:
        """Return these keys, plus all keys connected to them through guessed operations."""
        while True:
            wider = keys.union(*(self._keys(entry) for entry in guess.values() if keys & self._keys(entry)))
            if wider == keys:
                return keys
            keys = wider

    def _places_for(self, entry: Entry, guessed: Mapping[str, list[int]], free: Gaps, last: int) -> Iterator[int]:
        """Yield gaps where ``entry`` may have taken effect: one between any two operations on its keys."""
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
                if index := bisect_left(entries, gap, key=itemgetter(0)):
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
    """Index of numbered entries by the keys that they touch, in order of their numbers.

    There may be thousands of ranges with thousands of keys each, so a key's list is built on first use.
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
        """Return the entries that touch a key, in order."""
        if key not in self._known:
            around = [some for interval, some in self._intervals.items() if is_inside(key, *interval)]
            named = self._named.get(key, [])
            self._known[key] = list(heapq.merge(named, *around, key=itemgetter(0))) if around else named
        return self._known[key]


def _until(checkpoints: Checkpoints, gap: int) -> Checkpoints:
    """Return the checkpoints that do not depend on the operation at ``gap``."""
    return checkpoints[: max(1, bisect_left(checkpoints, (gap, 0), key=attrgetter("place")))]


def _surely_written(action: Any) -> list[str]:
    """Return the keys that the action puts whenever it changes anything."""
    if isinstance(action, Put | Add):
        return [action.key]
    if isinstance(action, Transaction) and not action.otherwise:
        return keys_put(action.then)
    return []
