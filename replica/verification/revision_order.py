"""Linearizability check without a search, using the revisions in the results as the candidate linearization.

Under a total order every result carries the revision at which its operation took effect. The order is therefore known
and only needs to be verified, in O(n log n):

1. *Real time.* An operation that began after another ended must be ordered after it. One sweep over all invocations and
   outcomes compares each operation with the highest place completed before it.
2. *Replay.* All operations are applied to one table in revision order, and their results are compared with the table's.

Operations with unknown outcomes have no revision. If a client observed such a write with its revision, that fixes its
place; if a key's version jumps, an unobserved write lies in between. `replica.verification.guesses` places operations
by these two rules and assumes that the rest never took effect. If the replay agrees, that is a valid linearization,
however it was guessed. Otherwise `replica.verification.repair` tries other guesses, and finally the affected keys go to
the search. A mismatch on keys that no unknown operation could have touched is a violation.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any

from .guesses import Guesses
from .key_facts import place_of
from .models import NEVER, Entry, Part, Place, PrecheckResult, Step
from .operations import Answer, Compact, Get, Range
from .repair import Repair
from .replay import Gaps, Table, bases
from .verdict import Violation


class RevisionOrderCheck:
    """Verifies the revision order of one history."""

    def __init__(
        self,
        *,
        parts: Sequence[Part],
        timed: Sequence[Entry],
        compactions: Sequence[Entry],
        gaps: Gaps,
        explain: Callable[[Any, Entry, int, int], str],
    ) -> None:
        """``timed`` are the entries whose places must agree with real time."""
        self._parts = parts
        self._timed = timed
        self._compactions = compactions
        self._gaps = gaps
        self._explain = explain
        self._guesses = Guesses(parts, gaps)

    def precheck(self, replay: bool) -> PrecheckResult:
        """Check all that needs no search. Without ``replay``, check only real time and compactions."""
        violation = self._real_time() or self._compaction()
        if violation is not None or not replay:
            return PrecheckResult(violation=violation, parts=self._parts)
        violation = self._guesses.assign()
        if violation is not None:
            return PrecheckResult(violation=violation)
        return self._replay()

    def conflict(self, orders: Sequence[Sequence[Step]]) -> str | None:
        """Return a message if two separately linearized parts claim the same revision, which is inconclusive."""
        searched = {id(entry) for order in orders for entry, _ in order}
        claims = {
            gap
            for gap, (part, _) in self._guesses.assigned.items()
            if gap in self._guesses.forced or not any(id(entry) in searched for entry in part.entries)
        }
        for order in orders:
            for entry, state in order:
                if entry.certain:
                    continue
                gap: int = getattr(state, "revision")  # noqa: B009 - states of these parts have one
                if gap in claims:
                    return f"every part has a linearization, but two of them need revision {gap} for themselves"
                claims.add(gap)
        return None

    # ---------------------------------------------------------------------------------------------------- real time

    def _real_time(self) -> Violation | None:
        claimed: dict[int, Entry] = {}
        moments: list[tuple[int, bool, int]] = []
        for index, entry in enumerate(self._timed):
            assert entry.place is not None
            if entry.place[1] == 0:
                first = claimed.setdefault(entry.place[0], entry)
                if first is not entry:
                    return self._pair(
                        entry, first, f"both made revision {entry.place[0]}, and a revision has one operation only"
                    )
            moments.append((entry.begin, True, index))
            if entry.end != NEVER:
                moments.append((entry.end, False, index))
        moments.sort()
        furthest: Place = (0, 0)
        reached: Entry | None = None
        for _, begins, index in moments:
            entry = self._timed[index]
            place = entry.place
            assert place is not None
            if not begins:
                if place > furthest:
                    furthest, reached = place, entry
            elif reached is not None and place < furthest:
                return self._pair(
                    entry,
                    reached,
                    f"it was invoked after {reached.operation} (operation {reached.operation.id}) had ended, but "
                    f"is at revision {place[0]} and that one at {furthest[0]}",
                )
        return None

    def _compaction(self) -> Violation | None:
        """Check that revisions compacted before a read began are refused, and that no others are."""
        ended = sorted(
            (entry.end, _compaction_revision(entry), entry) for entry in self._compactions if entry.answer is not None
        )
        floors: list[
            tuple[int, Entry]
        ] = []  # after each completed compaction: the highest compacted revision, and its operation
        for _, floor, entry in ended:
            floors.append(max(floors[-1], (floor, entry), key=itemgetter(0)) if floors else (floor, entry))
        invoked = sorted((entry.begin, _compaction_revision(entry)) for entry in self._compactions)
        highest: list[int] = []
        for _, floor in invoked:
            highest.append(max(highest[-1], floor) if highest else floor)
        for entry in self._timed:
            answer: Answer | None = entry.answer
            action = entry.action
            if not isinstance(action, Get | Range) or not action.revision or answer is None:
                continue
            if answer.failed == "compacted":
                before = bisect_left(invoked, (entry.end, 0))
                if not before or highest[before - 1] <= action.revision:
                    return _single_violation(
                        entry, "it was refused as compacted, but no compaction had reached that revision"
                    )
            elif answer.failed is None:
                before = bisect_left(ended, entry.begin, key=itemgetter(0))
                if before and floors[before - 1][0] > action.revision:
                    floor, by = floors[before - 1]
                    return self._pair(
                        entry, by, f"it reads at revision {action.revision}, which was compacted before ({floor})"
                    )
        return None

    def _pair(self, entry: Entry, other: Entry, reason: str) -> Violation:
        """Build the violation for two conflicting operations, listing all that overlap them in time."""
        first, last = min(entry.begin, other.begin), max(entry.end, other.end)
        concerned = [each for each in self._timed if each.begin <= last and each.end >= first]
        # Operations that began earlier are consistent with real time, up to the other one's place.
        before = sorted(
            (each for each in self._timed if each.begin < entry.begin and place_of(each) <= place_of(other)),
            key=place_of,
        )
        return Violation(
            where="the order of revisions",
            reason=f"{entry.operation} is out of order: {reason}",
            stuck=entry.operation.id,
            prefix=tuple(each.operation.id for each in before),
            related=(other.operation.id,),
            concerned=tuple(each.operation.id for each in concerned),
        )

    # ------------------------------------------------------------------------------------------------------ replaying

    def _replay(self) -> PrecheckResult:
        """Apply all operations in order, and try to repair the parts whose results disagree."""
        table = Table()
        wrong: dict[int, tuple[Part, Violation]] = {}
        done: dict[int, list[int]] = defaultdict(list)
        for revision, seen, _, _, entry, part in self._order():
            if id(part) in wrong:
                continue
            if table.apply(entry, revision, seen):
                done[id(part)].append(entry.operation.id)
                continue
            wrong[id(part)] = (
                part,
                Violation(
                    where=part.label,
                    reason=f"{entry.operation} cannot have taken effect at revision {revision}: "
                    + self._explain(table, entry, *bases(revision, seen)),
                    stuck=entry.operation.id,
                    prefix=tuple(done[id(part)]),
                    concerned=tuple(each.operation.id for each in part.near(entry)),
                ),
            )
        for part, violation in wrong.values():
            if all(entry.certain for entry in part.entries):
                return PrecheckResult(violation=violation)
        return PrecheckResult(
            parts=[self._with_forced_entries(part) for part, _ in wrong.values() if not self._repair(part)]
        )

    def _order(self) -> list[tuple[int, int, int, int, Entry, Part]]:
        """Return all operations sorted by place, then by invocation."""
        order: list[tuple[int, int, int, int, Entry, Part]] = []
        for part in self._parts:
            for entry in part.entries:
                if entry.certain:
                    order.append((*place_of(entry), entry.begin, len(order), entry, part))
        for gap, (part, entry) in self._guesses.assigned.items():
            order.append((gap, 0, entry.begin, len(order), entry, part))
        order.sort()
        return order

    def _repair(self, part: Part) -> bool:
        """Search for guesses under which the part's replay agrees. Return True on success."""
        supposed = self._guesses.assigned
        start = {gap: entry for gap, (owner, entry) in supposed.items() if owner is part}
        free = self._guesses.free
        for gap in start:
            free.release(gap)
        found = Repair(self._guesses.facts[id(part)], self._gaps, free, fixed=self._guesses.forced.keys()).find(start)
        for gap in start if found is None else found:
            free.claim(gap)
        if found is None:
            return False
        for gap in start:
            del supposed[gap]
        supposed.update({gap: (part, entry) for gap, entry in found.items()})
        return True

    def _with_forced_entries(self, part: Part) -> Part:
        """Return the part with its forced guesses made certain, so that the search need not rediscover them."""
        forced = {id(entry): gap for gap, entry in self._guesses.forced.items()}
        entries = []
        for entry in part.entries:
            if id(entry) in forced:
                entries.append(
                    Entry(
                        entry.operation,
                        entry.action,
                        None,
                        begin=entry.begin,
                        end=NEVER,
                        certain=True,
                        place=(forced[id(entry)], 0),
                    )
                )
            else:
                entries.append(entry)
        return part.with_entries(entries)


def _compaction_revision(entry: Entry) -> int:
    """Return the revision below which a compaction makes reads fail."""
    assert isinstance(entry.action, Compact)
    answer: Answer | None = entry.answer
    return entry.action.revision if answer is None or answer.compacted is None else answer.compacted


def _single_violation(entry: Entry, reason: str) -> Violation:
    return Violation(
        where=f"key {entry.operation.key!r}" if entry.operation.key is not None else "an interval",
        reason=f"{entry.operation} cannot have returned this result: {reason}",
        stuck=entry.operation.id,
        prefix=(),
        concerned=(entry.operation.id,),
    )
