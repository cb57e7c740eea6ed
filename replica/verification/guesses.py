"""Initial guess of the revisions at which operations with unknown outcomes took effect.

A guess is a linearization only if replaying the history in that order gives the recorded results.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Container, Sequence

from .key_facts import KeyFacts, Pin, floor_of
from .models import Entry, Part
from .replay import Gaps
from .verdict import Violation
from .write_schedule import WriteSchedule, keys_scheduled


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
        self._reserved: dict[int, tuple[KeyFacts, str]] = {}
        """The gaps at which a key was written, and whose writers are left to the schedule."""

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
        for gap, facts, entry in WriteSchedule(open_parts, self.free, self._reserved).run():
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
        expected = facts.expected_writes(pinned)
        for gap in [*valued, *sorted({*expected, *loose})]:
            for pin in filter(None, (expected.get(gap), facts.pins.get(gap))):
                if gap in self.free:
                    self._choose_writer(facts, gap, pin)
        return None

    def _choose_writer(self, facts: KeyFacts, gap: int, pin: Pin) -> None:
        """Assign the candidate invoked last, since the others may be needed at earlier gaps.

        If any write of one key will do, only reserve the gap. The schedule then chooses, and can revise its choice.
        """
        candidates = facts.candidates(pin)
        latest_first = reversed(candidates[: bisect_right(candidates, gap, key=floor_of)])
        unassigned = (entry for entry in latest_first if id(entry) not in facts.assigned_entries)
        entry = next((entry for entry in unassigned if facts.fits(entry, gap)), None)
        if entry is None:
            return
        (key, item), *others = pin.items.items()
        if others or item.value is not None or not keys_scheduled(entry):
            self._assign_gap(facts, gap, entry)
        else:
            self.free.claim(gap)
            facts.assume_write(key, gap)
            self._reserved[gap] = facts, key

    def _assign_gap(self, facts: KeyFacts, gap: int, entry: Entry) -> None:
        self.free.claim(gap)
        facts.assign(gap, entry)
        self.assigned[gap] = (facts.part, entry)
