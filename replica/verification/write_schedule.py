"""Which operations of unknown outcome made the writes that versions count, and at which revisions.

Where the version of a key has gone up by more than the known writes, somebody unseen wrote it in between: a *jump*.
Each missing write wants an operation that writes the key, and a gap between the two revisions. One operation may serve
jumps of several keys at once, or write one key twice, and no two can share a gap.

Theory of operation
-------------------
Puts alone would be easy: those that were invoked first serve first, and gaps go to whoever has the earliest bound,
which finds a schedule of unit jobs if there is one. What makes it hard are transactions: whether one of them or two
puts served two keys is open, and gaps may run out. So a first schedule prefers transactions, which need fewer gaps.
Where it leaves a write unexplained, only the neighbourhood is taken apart and put together in other ways drawn at
random (the *large neighbourhood search* of P. Shaw, 1998). What is far away stays, and the cost grows with the number
of faults and not with the length of the history.
"""

from __future__ import annotations

import heapq
import random
from bisect import bisect_left, bisect_right, insort
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from .key_facts import Jump, KeyFacts, keys_put
from .models import Entry
from .operations import Add, Put, Transaction
from .replay import Gaps

ATTEMPTS_MAX: Final = 256
"""So often the neighbourhood of one unexplained write is put together anew."""

MOVES_MIN: Final = 50_000
MOVES_PER_ENTRY: Final = 20
"""So many operations are moved in search of a better schedule, at least, and for each of unknown outcome."""

CANDIDATES_MAX: Final = 32
"""So many transactions are considered for one jump, those invoked last before it."""

RECENT: Final = 8
"""So many operations count as invoked shortly before a jump."""

RELEASED_MAX: Final = 128
"""So many operations are taken apart at once."""

FOREVER: Final = 1 << 60


class Assignment:
    """An operation that is supposed to have taken effect at a gap, and the jumps that it explains."""

    __slots__ = ("bound", "gap", "jumps", "number", "release")

    def __init__(self, number: int, jumps: Sequence[Jump], release: int, bound: int) -> None:
        self.number = number
        self.jumps = jumps
        self.release = release
        self.bound = bound
        self.gap = 0


class WriteSchedule:
    """A guess who made the missing writes of some parts. Claims the gaps that it uses."""

    def __init__(self, open_parts: Iterable[KeyFacts], gaps: Gaps) -> None:
        self._gaps = gaps
        self._draw = random.Random(0)
        self._moves = MOVES_MIN
        self._jumps: dict[str, list[Jump]] = {}
        self._last_seen: dict[str, int] = {}
        """Nothing is known of a key's versions behind this revision."""
        self._entries: list[tuple[KeyFacts, Entry]] = []
        self._keys: list[Counter[str]] = []
        """How often each of them writes which key."""
        self._puts: dict[str, list[tuple[int, int]]] = defaultdict(list)
        """What is free to serve a key, as floor and number, in order."""
        self._transactions: dict[str, list[tuple[int, int]]] = defaultdict(list)
        self._swaps: dict[str, list[tuple[int, int]]] = defaultdict(list)
        """Puts on condition that the key was last written at a revision, which stands in the place of the floor."""
        self._placed: dict[int, Assignment] = {}
        self._order: list[int] = []
        """The gaps that are used, in order."""
        self._assigned_by_key: dict[str, list[tuple[int, int, int]]] = defaultdict(list)
        """Who serves a key, as floor, number and gap, in order."""
        for facts in open_parts:
            self._moves += MOVES_PER_ENTRY * len(facts.uncertain)
            jumps, last_seen = facts.jumps()
            self._jumps.update(jumps)
            self._last_seen.update(last_seen)
            for entry in facts.uncertain:
                if id(entry) not in facts.assigned_entries:
                    self._enter(facts, entry)

    def _enter(self, facts: KeyFacts, entry: Entry) -> None:
        action = entry.action
        if isinstance(action, Add | Put):
            keys = [action.key]
        elif isinstance(action, Transaction) and not action.conditions:
            keys = keys_put(action.then)
        else:
            return
        self._entries.append((facts, entry))
        self._keys.append(Counter(keys))
        self._free(len(self._entries) - 1)

    def run(self) -> Iterator[tuple[int, KeyFacts, Entry]]:
        """Gaps, and who is supposed to have taken effect there."""
        everything = [jump for jumps in self._jumps.values() for jump in jumps]
        self._assign(everything, 1.0)
        faults = deque(jump for jump in everything if jump.missing)
        while faults and self._moves > 0:
            jump = faults.popleft()
            if jump.missing:
                faults.extend(self._repair(jump))
                if jump.missing and self._moves > MOVES_MIN:
                    faults.append(jump)  # a long history has some time left for it
        for gap in self._order:
            yield gap, *self._entries[self._placed[gap].number]

    # -------------------------------------------------------------------------------------------------- one schedule

    def _assign(self, jumps: Iterable[Jump], transaction_bias: float) -> list[Assignment]:
        """Explain the missing writes of these jumps, as far as that succeeds.

        Transactions are preferred to puts with the probability ``transaction_bias``, and taken anyway where puts are
        missing.
        """
        assignments: list[Assignment] = []
        for jump in sorted(jumps, key=_last_of):
            assignments += self._assign_conditional_puts(jump)
            if jump.missing and self._draw.random() < transaction_bias:
                assignments += self._assign_transactions(jump)
            puts = self._puts[jump.key]
            while jump.missing and puts and puts[0][0] < jump.last:
                floor, number = puts[0]
                assignments.append(self._take(number, [jump], max(jump.first + 1, floor), jump.last - 1))
            if jump.missing:
                assignments += self._assign_transactions(jump)
        return self._place(assignments)

    def _assign_conditional_puts(self, jump: Jump) -> Iterator[Assignment]:
        """Conditional puts that must have taken effect there if they did: before the next write of the key."""
        waiting = self._swaps[jump.key]
        for wanted, number in waiting[bisect_left(waiting, (jump.mod, 0)) : bisect_left(waiting, (jump.last, 0))]:
            if not jump.missing:
                return
            facts, entry = self._entries[number]
            if wanted == jump.mod or facts.is_write(jump.key, wanted):
                first = max(jump.first, wanted, entry.floor - 1) + 1
                last = min(jump.last, facts.write_after(jump.key, wanted) or jump.last) - 1
                if first <= last:
                    yield self._take(number, [jump], first, last)

    def _assign_transactions(self, jump: Jump) -> Iterator[Assignment]:
        """Transactions that serve this jump, and one of each other key that they write."""
        waiting = self._transactions[jump.key]
        end = bisect_left(waiting, (jump.last, 0))
        candidates = waiting[max(0, end - CANDIDATES_MAX) : end]
        if self._placed:  # a neighbourhood: another order each time
            self._draw.shuffle(candidates)
        for floor, number in candidates:
            if not jump.missing:
                return
            first, last = max(jump.first + 1, floor), jump.last - 1
            served: list[Jump] = []
            for key, times in self._keys[number].items():
                found = jump if key == jump.key else self._overlapping_jump(key, times, first, last)
                if found is None or (found.missing < times and found.last < FOREVER):
                    break
                first, last = max(first, found.first + 1), min(last, found.last - 1)
                if found.last < FOREVER:
                    served += [found] * times
            else:
                yield self._take(number, served, first, last)

    def _overlapping_jump(self, key: str, times: int, first: int, last: int) -> Jump | None:
        """A time between ``first`` and ``last`` in which somebody unseen may have written the key so often."""
        jumps = self._jumps.get(key, [])
        for index in range(bisect_right(jumps, first + 1, key=_last_of), len(jumps)):
            if jumps[index].first >= last:
                break
            if jumps[index].missing >= times:
                return jumps[index]
        seen = self._last_seen.get(key, 0)
        return Jump(key, seen, FOREVER, 0) if seen < last else None

    def _place(self, assignments: list[Assignment]) -> list[Assignment]:
        """Each takes a gap between its bounds; whoever has the earliest bound goes first. Returns those with one."""
        waiting = [(assignment.release, number, assignment) for number, assignment in enumerate(assignments)]
        heapq.heapify(waiting)
        placed: list[Assignment] = []
        ready: list[tuple[int, int, Assignment]] = []
        gap = 0
        while waiting or ready:
            if not ready:
                gap = max(gap, waiting[0][0])
            gap = self._gaps.after(gap)
            while waiting and waiting[0][0] <= gap:
                _, number, assignment = heapq.heappop(waiting)
                heapq.heappush(ready, (assignment.bound, number, assignment))
            while ready and ready[0][0] < gap:
                self._drop(heapq.heappop(ready)[2])
            if not ready:
                continue
            _, number, assignment = heapq.heappop(ready)
            facts, _ = self._entries[assignment.number]
            quiet = max(facts.quiet_until(key, gap) for key in self._keys[assignment.number])
            if quiet >= gap:
                heapq.heappush(waiting, (quiet + 1, number, assignment))
                continue
            assignment.gap = gap
            placed.append(assignment)
            gap += 1
        for assignment in placed:
            self._assign_gap(assignment)
        return placed

    # --------------------------------------------------------------------------------------------------- its repair

    def _repair(self, fault: Jump) -> list[Jump]:
        """Take apart what is near an unexplained write, and put it together otherwise. Returns new faults elsewhere."""
        reach = 4  # places
        concerned: dict[int, Jump] = {}
        for attempt in range(ATTEMPTS_MAX):
            if attempt % 16 == 15:
                reach *= 2
            old = self._neighbourhood(fault, reach)
            jumps = {id(jump): jump for assignment in old for jump in assignment.jumps} | {id(fault): fault}
            self._moves -= len(old) + len(jumps)
            if self._moves < 0:
                break
            before = sum(jump.missing for jump in jumps.values())
            for assignment in old:
                self._remove(assignment)
            new = self._assign(jumps.values(), self._draw.random())
            if sum(jump.missing for jump in jumps.values()) <= before:
                concerned |= jumps
                if not fault.missing:
                    break
                continue
            for assignment in new:
                self._remove(assignment)
            for assignment in old:
                self._take(assignment.number, assignment.jumps, assignment.release, assignment.bound)
                self._assign_gap(assignment)
        return [jump for jump in concerned.values() if jump.missing and jump is not fault]

    def _neighbourhood(self, fault: Jump, reach: int) -> list[Assignment]:
        """What was placed within the jump, or so many places before and behind it.

        Whoever could serve it may have been given to another jump of the same key: so the neighbourhood of one of
        these belongs to it, too. Mostly it is one that was invoked shortly before, as most operations take effect soon.
        """
        intervals = [(fault.first, fault.last)]
        others = self._assigned_by_key[fault.key]
        if end := bisect_left(others, (fault.last, 0, 0)):
            first = max(0, end - RECENT) if self._draw.random() < 0.8 else 0
            gap = others[self._draw.randrange(first, end)][2]
            intervals.append((gap, gap))
        gaps: list[int] = []
        for first, last in intervals:
            begin = max(0, bisect_left(self._order, first) - reach)
            gaps += self._order[begin : bisect_right(self._order, last) + reach]
        gaps = sorted(set(gaps))
        if len(gaps) > RELEASED_MAX:
            gaps = self._draw.sample(gaps, RELEASED_MAX)
        return [self._placed[gap] for gap in gaps]

    # ------------------------------------------------------------------------------------------------- who is where

    def _take(self, number: int, jumps: Sequence[Jump], release: int, bound: int) -> Assignment:
        """An operation is no longer free, and explains a write of each of these jumps."""
        waiting, place = self._waiting(number)
        for key in self._keys[number]:
            del waiting[key][bisect_left(waiting[key], place)]
        for jump in jumps:
            jump.missing -= 1
        return Assignment(number, jumps, release, bound)

    def _drop(self, assignment: Assignment) -> None:
        """The opposite."""
        for jump in assignment.jumps:
            jump.missing += 1
        self._free(assignment.number)

    def _free(self, number: int) -> None:
        waiting, place = self._waiting(number)
        for key in self._keys[number]:
            insort(waiting[key], place)

    def _waiting(self, number: int) -> tuple[dict[str, list[tuple[int, int]]], tuple[int, int]]:
        """Among whom it waits to be needed, and its place there."""
        _, entry = self._entries[number]
        if isinstance(entry.action, Put) and entry.action.if_revision is not None:
            return self._swaps, (entry.action.if_revision, number)
        return self._transactions if isinstance(entry.action, Transaction) else self._puts, (entry.floor, number)

    def _assign_gap(self, assignment: Assignment) -> None:
        self._gaps.claim(assignment.gap)
        self._placed[assignment.gap] = assignment
        insort(self._order, assignment.gap)
        place = self._entries[assignment.number][1].floor, assignment.number, assignment.gap
        for key in {jump.key for jump in assignment.jumps}:
            insort(self._assigned_by_key[key], place)

    def _remove(self, assignment: Assignment) -> None:
        del self._placed[assignment.gap]
        del self._order[bisect_left(self._order, assignment.gap)]
        place = self._entries[assignment.number][1].floor, assignment.number, assignment.gap
        for key in {jump.key for jump in assignment.jumps}:
            del self._assigned_by_key[key][bisect_left(self._assigned_by_key[key], place)]
        self._gaps.release(assignment.gap)
        self._drop(assignment)


def _last_of(jump: Jump) -> int:
    return jump.last
