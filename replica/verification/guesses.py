"""Guesses where operations of unknown outcome took effect, to be proved right by a replay.

Nothing in here decides anything: a guess that a replay bears out is a linearization, however it was come by, and one
that it does not bear out is none.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence

from .key_facts import KeyFacts, floor_of
from .models import Entry, Part
from .replay import Gaps
from .verdict import Violation
from .write_schedule import WriteSchedule


class Guesses:
    """Gaps, and what is supposed to have taken effect there."""

    def __init__(self, parts: Sequence[Part], gaps: Gaps) -> None:
        self._parts = parts
        self._gaps = gaps
        self.free = gaps.copy()
        """Those at which nobody is supposed to have taken effect."""
        self.assigned: dict[int, tuple[Part, Entry]] = {}
        self.forced: dict[int, Entry] = {}
        """Those among them that can have been written by nobody else."""
        self.facts: dict[int, KeyFacts] = {}
        """By the identity of parts that have uncertain entries."""

    def assign(self) -> Violation | None:
        """Give operations of unknown outcome the gaps at which they must have taken effect.

        Finds what no guess could explain on the way: an item that nobody can have written, or that was out of date.
        """
        open_parts = []
        for part in self._parts:
            facts = KeyFacts(part, self._gaps)
            if (violation := facts.find_contradiction()) is not None:
                return violation
            if facts.uncertain:
                if (violation := self._pin(facts)) is not None:
                    return violation
                open_parts.append(facts)
                self.facts[id(part)] = facts
        for gap, facts, entry in WriteSchedule(open_parts, self.free).run():
            facts.assign(gap, entry)
            self.assigned[gap] = (facts.part, entry)
        return None

    def _pin(self, facts: KeyFacts) -> Violation | None:
        """What somebody saw was written by somebody; those who are known by what they wrote come first."""
        loose: list[int] = []
        for gap, pin in sorted(facts.pins.items()):
            candidates = facts.candidates(pin)
            count = bisect_right(candidates, gap, key=floor_of)
            if not count:
                return facts.unwritten_violation(gap, pin)
            if count == 1:
                self.forced[gap] = candidates[0]
                self._assign_gap(facts, gap, candidates[0])
            elif all(item.value is not None for item in pin.items.values()):
                self._assign_latest(facts, gap, candidates[:count])
            else:
                loose.append(gap)
        for gap in loose:
            candidates = facts.candidates(facts.pins[gap])
            self._assign_latest(facts, gap, candidates[: bisect_right(candidates, gap, key=floor_of)])
        return None

    def _assign_latest(self, facts: KeyFacts, gap: int, candidates: Sequence[Entry]) -> None:
        """The candidate that was invoked last: others may be needed at an earlier gap."""
        for entry in reversed(candidates):
            if id(entry) not in facts.assigned_entries and facts.fits(entry, gap):
                self._assign_gap(facts, gap, entry)
                return

    def _assign_gap(self, facts: KeyFacts, gap: int, entry: Entry) -> None:
        if gap not in self.assigned:
            self.free.claim(gap)
            facts.assign(gap, entry)
            self.assigned[gap] = (facts.part, entry)
