"""Initial guess of the revisions at which operations with unknown outcomes took effect.

A guess is a linearization only if replaying the history in that order gives the recorded results.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Container, Sequence
from itertools import islice

from .key_facts import KeyFacts, floor_of
from .models import Entry, Part
from .replay import Gaps
from .verdict import Violation
from .write_schedule import RECENT, WriteSchedule


class Guesses:
    """An assignment of uncertain operations to gaps (unclaimed revisions)."""

    def __init__(self, parts: Sequence[Part], gaps: Gaps) -> None:
        self._parts = parts
        self._gaps = gaps
        self.free = gaps.copy()
        """The gaps without an assigned operation."""
        self.assigned: dict[int, tuple[Part, Entry]] = {}
        self.forced: dict[int, Entry] = {}
        """The assignments for which there is no other candidate."""
        self.facts: dict[int, KeyFacts] = {}
        """By `id` of each part that has uncertain entries."""

    def assign(self) -> Violation | None:
        """Assign uncertain operations to the gaps at which they must have taken effect.

        Return a violation if no assignment can explain some item: no operation can have written it, or it was out of
        date.
        """
        open_parts = []
        owners: dict[int, KeyFacts] = {}
        for part in self._parts:
            facts = KeyFacts(part, self._gaps)
            if (violation := facts.find_contradiction()) is not None:
                return violation
            if facts.uncertain:
                for gap in facts.pins:
                    if (owner := owners.setdefault(gap, facts)) is not facts:
                        return facts.shared_gap_violation(gap, owner.pins[gap])
                open_parts.append(facts)
                self.facts[id(part)] = facts
        for facts in open_parts:
            if (violation := self._pin(facts, owners)) is not None:
                return violation
        for gap, facts, entry in WriteSchedule(open_parts, self.free).run():
            facts.assign(gap, entry)
            self.assigned[gap] = (facts.part, entry)
        return None

    def _pin(self, facts: KeyFacts, pinned: Container[int]) -> Violation | None:
        """Assign a writer to every observed write, starting with those that have one candidate or a known value.

        ``pinned`` holds the gaps at which any part observed a write.
        """
        loose: list[int] = []
        valued: list[int] = []
        for gap, pin in sorted(facts.pins.items()):
            candidates = facts.candidates(pin)
            count = bisect_right(candidates, gap, key=floor_of)
            if not count:
                return facts.unwritten_violation(gap, pin)
            if count == 1:
                if id(candidates[0]) in facts.assigned_entries:
                    return facts.repetition_violation(gap, candidates[0])
                self.forced[gap] = candidates[0]
                self._assign_gap(facts, gap, candidates[0])
            elif all(item.value is not None for item in pin.items.values()):
                valued.append(gap)
            else:
                loose.append(gap)
        # The revision that a conditional put expects was probably a write of its key, even if no result shows it.
        others = facts.expected_writes(pinned) | {gap: facts.pins[gap] for gap in loose}
        for gap, pin in [*((gap, facts.pins[gap]) for gap in valued), *sorted(others.items())]:
            candidates = facts.candidates(pin)
            self._assign_latest(facts, gap, candidates[: bisect_right(candidates, gap, key=floor_of)])
        return None

    def _assign_latest(self, facts: KeyFacts, gap: int, candidates: Sequence[Entry]) -> None:
        """Assign the candidate invoked last, since the others may be needed at earlier gaps."""
        unassigned = (entry for entry in reversed(candidates) if id(entry) not in facts.assigned_entries)
        recent = list(islice((entry for entry in unassigned if facts.fits(entry, gap)), RECENT))
        if not recent:
            return
        # Gaps are scarce, so a transaction is best. Plain puts may be too, and then a conditional one cannot wait.
        plain = [entry for entry in recent if not facts.may_block(entry, gap)]
        saving = [entry for entry in recent[:2] if facts.saves_gap(entry, gap)]
        self._assign_gap(facts, gap, (saving or (plain if len(plain) > 1 else recent))[0])

    def _assign_gap(self, facts: KeyFacts, gap: int, entry: Entry) -> None:
        if gap not in self.assigned:
            self.free.claim(gap)
            facts.assign(gap, entry)
            self.assigned[gap] = (facts.part, entry)
