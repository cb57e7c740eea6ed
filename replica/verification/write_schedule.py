"""Heuristic that matches operations with unknown outcomes to the unobserved writes that key versions imply.

If a key's version rose by more than the known writes (a *jump*), each missing write needs an operation that writes the
key and a *gap* (an unclaimed revision) between the two observations. One operation may explain jumps of several keys,
or write one key twice, and no two operations can share a gap. A write whose revision is known, but not its value, is a
jump with a *reserved* gap. A conditional put must be the key's first write after the revision that it expects.

With puts alone, using them in order of invocation and assigning gaps by earliest deadline first finds a schedule of
unit jobs if one exists. Transactions make it hard: two keys may have been written by one transaction or by two puts,
and gaps may run out. The first schedule therefore prefers transactions, which need fewer gaps. If it leaves a write
unexplained, only that write's neighbourhood is removed and rebuilt at random (*large neighbourhood search*, P. Shaw,
1998). The cost thus grows with the number of unexplained writes, not with the length of the history.
"""

from __future__ import annotations

import heapq
import random
from bisect import bisect_left, bisect_right, insort
from collections import Counter, defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final

from .key_facts import Jump, KeyFacts, keys_put
from .models import Entry
from .operations import Put, Transaction
from .replay import Gaps

ATTEMPTS_MAX: Final = 256
"""Maximum rebuilds of the neighbourhood of one unexplained write."""

MOVES_MIN: Final = 50_000
MOVES_PER_ENTRY: Final = 20
"""The repair may move `MOVES_MIN` operations, plus this many per uncertain operation."""

CANDIDATES_MAX: Final = 32
"""Transactions considered for one jump: the latest ones invoked before it."""

RECENT: Final = 8
"""Number of operations that count as invoked shortly before a jump."""

REACH_MIN: Final = 4
"""Assignments on either side of a jump in its smallest neighbourhood."""

RELEASED_MAX: Final = 128
"""Maximum size of a neighbourhood."""

CHAIN_MAX: Final = 16
"""Maximum length of a chain of assignments that leads away from a jump."""

DISPLACED_MAX: Final = 32
"""Gaps that the search for an augmenting path may try."""

FOREVER: Final = 1 << 60


class Assignment:
    """An operation's assumed gap, its allowed range (``release`` to ``bound``), and the jumps that it explains."""

    __slots__ = ("bound", "gap", "jumps", "number", "release")

    def __init__(self, number: int, jumps: Sequence[Jump], release: int, bound: int) -> None:
        self.number = number
        self.jumps = jumps
        self.release = release
        self.bound = bound
        self.gap = 0


class WriteSchedule:
    """A guess of which operations made the missing writes of some parts. Claims the gaps that it uses."""

    def __init__(
        self, open_parts: Iterable[KeyFacts], gaps: Gaps, reserved: Mapping[int, tuple[KeyFacts, str]]
    ) -> None:
        """``reserved`` has the key that was written at each gap that the caller has claimed for it."""
        self._gaps = gaps
        self._reserved = {
            gap: Jump(key, gap - 1, gap + 1, 1, facts.write_before(key, gap), gap)
            for gap, (facts, key) in reserved.items()
        }
        self._draw = random.Random(0)
        self._moves = MOVES_MIN
        self._jumps: dict[str, list[Jump]] = {}
        self._last_seen: dict[str, int] = {}
        """By key, the revision after which its versions are unknown."""
        self._entries: list[tuple[KeyFacts, Entry]] = []
        self._keys: list[Counter[str]] = []
        """For each entry, how often it writes each key."""
        self._puts: dict[str, list[tuple[int, int]]] = defaultdict(list)
        """By key, the unassigned puts as sorted (floor, number) pairs."""
        self._transactions: dict[str, list[tuple[int, int]]] = defaultdict(list)
        self._swaps: dict[str, list[tuple[int, int]]] = defaultdict(list)
        """The same for conditional puts, with the expected revision in place of the floor."""
        self._placed: dict[int, Assignment] = {}
        self._order: list[int] = []
        """The used gaps, sorted."""
        self._assigned_by_key: dict[str, list[tuple[int, int, int]]] = defaultdict(list)
        """By key, the assigned operations as sorted (floor, number, gap) triples."""
        self._written: dict[str, list[int]] = defaultdict(list)
        """By key, the used gaps, sorted."""
        self._successors: dict[tuple[str, int], Assignment] = {}
        """The assigned conditional puts, by key and expected revision."""
        for facts in open_parts:
            self._moves += MOVES_PER_ENTRY * len(facts.uncertain)
            jumps, last_seen = facts.jumps()
            self._jumps.update(jumps)
            self._last_seen.update(last_seen)
            for entry in facts.uncertain:
                if id(entry) not in facts.assigned_entries:
                    self._enter(facts, entry)

    def _enter(self, facts: KeyFacts, entry: Entry) -> None:
        if not (keys := keys_scheduled(entry)):
            return
        self._entries.append((facts, entry))
        self._keys.append(Counter(keys))
        self._free(len(self._entries) - 1)

    def run(self) -> Iterator[tuple[int, KeyFacts, Entry]]:
        """Yield each used gap with the operation assigned to it."""
        everything = [*self._reserved.values(), *(jump for jumps in self._jumps.values() for jump in jumps)]
        self._assign(everything, 1.0)
        unexplained = deque(jump for jump in everything if jump.missing)
        while unexplained and self._moves > 0:
            jump = unexplained.popleft()
            if jump.missing:
                unexplained.extend(self._repair(jump))
                if jump.missing and self._moves > MOVES_MIN:
                    unexplained.append(jump)  # a long history has budget left to retry it
        for gap in self._reserved.keys() - self._placed.keys():
            self._gaps.release(gap)
        for gap in self._order:
            yield gap, *self._entries[self._placed[gap].number]

    # ----------------------------------------------------------------------------------------------------- construction

    def _assign(self, jumps: Iterable[Jump], transaction_bias: float, skip_share: float = 0.0) -> list[Assignment]:
        """Explain as many missing writes of these jumps as possible.

        Transactions are preferred to puts with probability ``transaction_bias``, and are used anyway if puts run out.
        Conditional puts come before plain ones, except for a random ``skip_share`` of them, which come last.
        """
        assignments: list[Assignment] = []
        for jump in sorted(jumps, key=_last_of):
            if self._draw.random() < transaction_bias:
                assignments += self._assign_transactions(jump)
            assignments += self._assign_conditional_puts(jump, skip_share)
            puts = self._puts[jump.key]
            while jump.missing and puts and puts[0][0] < jump.last:
                # At a reserved gap the latest put will do, which leaves the others a wider choice of gaps.
                floor, number = puts[bisect_left(puts, (jump.last, 0)) - 1 if jump.gap else 0]
                assignments.append(self._take(number, [jump], max(jump.first + 1, floor), jump.last - 1))
            if jump.missing:
                assignments += self._assign_transactions(jump)
            if jump.missing and skip_share:
                assignments += self._assign_conditional_puts(jump, 0.0)
        return self._place(assignments)

    def _assign_conditional_puts(self, jump: Jump, skip_share: float) -> Iterator[Assignment]:
        """Assign conditional puts, which can only take effect before the key's next write."""
        waiting = self._swaps[jump.key]
        for wanted, number in waiting[bisect_left(waiting, (jump.mod, 0)) : bisect_left(waiting, (jump.last, 0))]:
            if not jump.missing:
                return
            if skip_share and self._draw.random() < skip_share:
                continue
            facts, entry = self._entries[number]
            is_write = wanted in {jump.mod, facts.write_before(jump.key, wanted + 1)}
            if is_write and (jump.key, wanted) not in self._successors:
                first = max(jump.first, wanted, entry.floor - 1) + 1
                last = min(jump.last, self._used_after(jump.key, wanted)) - 1
                if not jump.gap:
                    last = min(last, (facts.write_after(jump.key, wanted) or FOREVER) - 1)
                if (jump.gap or self._gaps.after(first)) <= facts.last_writable(jump.key, last) and first <= last:
                    yield self._take(number, [jump], first, last)

    def _used_after(self, key: str, revision: int) -> int:
        """Return the first used gap after a revision at which the key is written."""
        written = self._written[key]
        index = bisect_right(written, revision)
        return written[index] if index < len(written) else FOREVER

    def _assign_transactions(self, jump: Jump) -> Iterator[Assignment]:
        """Assign transactions that explain this jump and a jump of every other key that they write."""
        waiting = self._transactions[jump.key]
        end = bisect_left(waiting, (jump.last, 0))
        candidates = waiting[max(0, end - CANDIDATES_MAX) : end]
        if self._placed:  # a neighbourhood: another order each time
            self._draw.shuffle(candidates)
        for floor, number in candidates:
            if not jump.missing:
                return
            first, last = max(jump.first + 1, floor), jump.last - 1
            served = [jump]
            for key, total in self._keys[number].items():
                if not (times := total - (key == jump.key)):
                    continue
                is_same = key == jump.key and not jump.gap
                found = jump if is_same else self._overlapping_jump(key, times, first, last)
                if found is None or (found.missing < times + is_same and found.last < FOREVER):
                    break
                first, last = max(first, found.first + 1), min(last, found.last - 1)
                if found.last < FOREVER:
                    served += [found] * times
            else:
                if not jump.gap or self._quiet_until(number, jump.gap) < jump.gap:
                    yield self._take(number, served, first, last)

    def _overlapping_jump(self, key: str, times: int, first: int, last: int) -> Jump | None:
        """Return an interval between ``first`` and ``last`` in which the key may have ``times`` unobserved writes."""
        jumps = self._jumps.get(key, [])
        for index in range(bisect_right(jumps, first, key=_last_of), len(jumps)):
            if jumps[index].first >= last:
                break
            if jumps[index].missing >= times:
                return jumps[index]
        seen = self._last_seen.get(key, 0)
        return Jump(key, seen, FOREVER, 0) if seen < last else None

    def _place(self, assignments: list[Assignment]) -> list[Assignment]:
        """Give each assignment a gap in its range, earliest deadline first. Return those that got one."""
        waiting = [(each.release, number, each) for number, each in enumerate(assignments) if not each.jumps[0].gap]
        heapq.heapify(waiting)
        owners = {each.jumps[0].gap: each for each in assignments if each.jumps[0].gap}
        late: list[Assignment] = []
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
                late.append(heapq.heappop(ready)[2])
            if not ready:
                continue
            _, number, assignment = heapq.heappop(ready)
            if (quiet := self._quiet_until(assignment.number, gap)) >= gap:
                heapq.heappush(waiting, (quiet + 1, number, assignment))
                continue
            owners[gap] = assignment
            gap += 1
        for assignment in late:
            if not self._displace(assignment, owners, set()):
                self._drop(assignment)
        return self._commit(owners)

    def _commit(self, owners: Mapping[int, Assignment]) -> list[Assignment]:
        """Use the gaps, and return the assignments. Drop each conditional put that another write has got ahead of."""
        placed = []
        for gap in sorted(owners):
            assignment = owners[gap]
            expected = self._expected(assignment.number)
            if expected is not None and self._used_after(*expected) < gap:
                self._drop(assignment)
            else:
                self._assign_gap(assignment, gap)
                placed.append(assignment)
        return placed

    def _displace(self, assignment: Assignment, owners: dict[int, Assignment], tried: set[int]) -> bool:
        """Find a gap by moving others along an augmenting path. Deadlines alone miss it where ranges have holes."""
        gap = self._gaps.after(assignment.release)
        while gap <= assignment.bound and len(tried) < DISPLACED_MAX:
            if (quiet := self._quiet_until(assignment.number, gap)) < gap and gap not in tried:
                tried.add(gap)
                if gap not in owners or self._displace(owners[gap], owners, tried):
                    owners[gap] = assignment
                    return True
            gap = self._gaps.after(max(gap, quiet) + 1)
        return False

    def _quiet_until(self, number: int, gap: int) -> int:
        """Like `KeyFacts.quiet_until`, for an operation's keys. A key is quiet before a conditional put too."""
        facts, _ = self._entries[number]
        until = 0
        for key in self._keys[number]:
            until = max(until, facts.quiet_until(key, gap))
            successor = self._successors.get((key, facts.write_before(key, gap)))
            if successor is not None and successor.number != number:
                until = max(until, (successor.gap or successor.release) - 1)
        return until

    # ----------------------------------------------------------------------------------------------------------- repair

    def _repair(self, target: Jump) -> list[Jump]:
        """Rebuild the neighbourhood of an unexplained write. Return the other jumps that this leaves unexplained."""
        reach = REACH_MIN
        concerned: dict[int, Jump] = {}
        for attempt in range(ATTEMPTS_MAX):
            if attempt % 16 == 15:
                reach = 2 * reach if 2 * reach < RELEASED_MAX else REACH_MIN
            old = self._follow_chain(target) if attempt % 2 else self._neighbourhood(target, reach)
            jumps = {id(jump): jump for assignment in old for jump in assignment.jumps} | {id(target): target}
            self._moves -= len(old) + len(jumps)
            if self._moves < 0:
                break
            before = sum(jump.missing for jump in jumps.values())
            for assignment in old:
                self._remove(assignment)
            # A conditional put may take the gap that another write needs, so half of the attempts vary their choice.
            new = self._assign(jumps.values(), self._draw.random(), max(0.0, self._draw.uniform(-1, 1)))
            # A gap that is saved here may be the one that a distant write lacks.
            if (sum(jump.missing for jump in jumps.values()), len(new)) <= (before, len(old)):
                concerned |= jumps
                if not target.missing:
                    break
                continue
            for assignment in new:
                self._remove(assignment)
            for assignment in old:
                restored = self._take(assignment.number, assignment.jumps, assignment.release, assignment.bound)
                self._assign_gap(restored, assignment.gap)
        return [jump for jump in concerned.values() if jump.missing and jump is not target]

    def _neighbourhood(self, target: Jump, reach: int) -> list[Assignment]:
        """Return the assignments within the jump, or up to ``reach`` before or after it.

        The neighbourhood of one rival is included.
        """
        intervals = [(target.first, target.last), *((gap, gap) for gap in self._draw_rival(target))]
        gaps: list[int] = []
        for first, last in intervals:
            begin = max(0, bisect_left(self._order, first) - reach)
            gaps += self._order[begin : bisect_right(self._order, last) + reach]
        gaps = sorted(set(gaps))
        if len(gaps) > RELEASED_MAX:
            gaps = self._draw.sample(gaps, RELEASED_MAX)
        return [self._placed[gap] for gap in gaps]

    def _draw_rival(self, jump: Jump) -> Iterator[int]:
        """Yield the gap of one operation that could explain the jump, but may be assigned to another.

        A recent one is preferred, since most operations take effect soon.
        """
        others = self._assigned_by_key[jump.key]
        if end := bisect_left(others, (jump.last, 0, 0)):
            first = max(0, end - RECENT) if self._draw.random() < 0.8 else 0
            yield others[self._draw.randrange(first, end)][2]

    def _follow_chain(self, target: Jump) -> list[Assignment]:
        """Return assignments that can pass a gap on to the jump, each to the next, and a few within the last's range.

        Wide ranges carry a shortage of gaps far from the choice that has caused it.
        """
        first, last, is_backward = target.first, target.last, self._draw.random() < 0.75
        gaps: list[int] = []
        for _ in range(self._draw.randint(1, CHAIN_MAX)):
            inside = self._order[bisect_left(self._order, first) : bisect_right(self._order, last)]
            ranges = [(self._placed[gap].release, self._placed[gap].bound, gap) for gap in inside]
            if not (wider := [each for each in ranges if (each[0] < first if is_backward else each[1] > last)]):
                break
            first, last, gap = self._draw.choice(wider)
            gaps += [gap, *self._draw_rival(self._placed[gap].jumps[0])]
        at = bisect_left(self._order, self._draw.uniform(first, last))
        gaps += self._order[max(0, at - REACH_MIN) : at + REACH_MIN]
        return [self._placed[gap] for gap in sorted(set(gaps))]

    # ------------------------------------------------------------------------------------------------------ bookkeeping

    def _take(self, number: int, jumps: Sequence[Jump], release: int, bound: int) -> Assignment:
        """Remove an operation from the free lists, and count it against each of these jumps."""
        waiting, place = self._waiting(number)
        for key in self._keys[number]:
            del waiting[key][bisect_left(waiting[key], place)]
        for jump in jumps:
            jump.missing -= 1
        for key in self._keys[number]:
            bound = self._entries[number][0].last_writable(key, bound)
        assignment = Assignment(number, jumps, release, bound)
        if (expected := self._expected(number)) is not None:
            self._successors[expected] = assignment
        return assignment

    def _drop(self, assignment: Assignment) -> None:
        """Undo `_take`."""
        for jump in assignment.jumps:
            jump.missing += 1
        if (expected := self._expected(assignment.number)) is not None:
            del self._successors[expected]
        self._free(assignment.number)

    def _free(self, number: int) -> None:
        waiting, place = self._waiting(number)
        for key in self._keys[number]:
            insort(waiting[key], place)

    def _waiting(self, number: int) -> tuple[dict[str, list[tuple[int, int]]], tuple[int, int]]:
        """Return the free list for an operation, and its sort key in that list."""
        _, entry = self._entries[number]
        if (expected := self._expected(number)) is not None:
            return self._swaps, (expected[1], number)
        return self._transactions if isinstance(entry.action, Transaction) else self._puts, (entry.floor, number)

    def _expected(self, number: int) -> tuple[str, int] | None:
        """Return the key of a conditional put and the revision that it expects; None for other operations."""
        action = self._entries[number][1].action
        return (action.key, action.if_revision) if isinstance(action, Put) and action.if_revision is not None else None

    def _assign_gap(self, assignment: Assignment, gap: int) -> None:
        assignment.gap = gap
        if gap not in self._reserved:
            self._gaps.claim(gap)
        self._placed[assignment.gap] = assignment
        insort(self._order, assignment.gap)
        place = self._entries[assignment.number][1].floor, assignment.number, assignment.gap
        for key in self._keys[assignment.number]:
            insort(self._written[key], gap)
            insort(self._assigned_by_key[key], place)

    def _remove(self, assignment: Assignment) -> None:
        del self._placed[assignment.gap]
        del self._order[bisect_left(self._order, assignment.gap)]
        place = self._entries[assignment.number][1].floor, assignment.number, assignment.gap
        for key in self._keys[assignment.number]:
            del self._assigned_by_key[key][bisect_left(self._assigned_by_key[key], place)]
            del self._written[key][bisect_left(self._written[key], assignment.gap)]
        if assignment.gap not in self._reserved:
            self._gaps.release(assignment.gap)
        self._drop(assignment)


def keys_scheduled(entry: Entry) -> list[str]:
    """Return the keys that an operation puts, if the schedule can use it."""
    action = entry.action
    if isinstance(action, Transaction):
        return [] if action.conditions else keys_put(action.then)
    return keys_put((action,))


def _last_of(jump: Jump) -> int:
    return jump.last
