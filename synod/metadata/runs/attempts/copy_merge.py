"""Merges two copies of a run by their lists of attempts, as git compares branches. No I/O, and no point is lost.

| The lists | The store |
| --- | --- |
| are equal | gets the points that it lacks |
| the source's is a prefix | gets them too, but hidden from the step of its own resume on |
| the store's is a prefix | gets the source's attempts, and hides what the source has hidden |
| have diverged | gets both. A metric in which they have logged the same step shows one side, and hides the other |
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from synod.metadata.legacy.resumes import guess_discarded
from synod.metadata.metrics.archive import Entry, point_key
from synod.metadata.runs.attempts.history import sort_entries
from synod.metadata.runs.attempts.records import (
    StepOwners,
    StoredAttempt,
    cut_steps,
    have_diverged,
    in_order,
)


class Pair(NamedTuple):
    """One point, as the store and as the source have it."""

    ours: Entry | None
    theirs: Entry | None


def pair_entries(ours: Sequence[Entry], theirs: Sequence[Entry]) -> list[Pair]:
    """Match equal points, within an attempt where possible. Those that only the store has come last."""
    unmatched, matches = dict(enumerate(ours)), dict[int, Entry]()
    for by_attempt in (True, False):
        positions = defaultdict(list)
        for position, entry in reversed(unmatched.items()):
            positions[point_key(entry.point), entry.attempt if by_attempt else ""].append(position)
        for position, entry in enumerate(theirs):
            equal = positions.get((point_key(entry.point), entry.attempt if by_attempt else ""))
            if equal and position not in matches:
                matches[position] = unmatched.pop(equal.pop())
    pairs = [Pair(matches.get(position), entry) for position, entry in enumerate(theirs)]
    return pairs + [Pair(entry, None) for entry in unmatched.values()]


class AttemptMerge:
    """The attempts of both copies in one list, and what that means for their points.

    Args:
        unrecorded: the store's attempts of which it has only a note, and so does not know the points.
        is_cut_anywhere: the store's run was resumed at a step that nothing has recorded.
    """

    def __init__(
        self,
        ours: Sequence[StoredAttempt],
        theirs: Sequence[StoredAttempt],
        *,
        unrecorded: Collection[str] = (),
        is_cut_anywhere: bool = False,
    ) -> None:
        our_ids, their_ids = {each.id for each in ours}, {each.id for each in theirs}
        self.own = [each for each in ours if each.id not in their_ids]
        self.new = [each for each in theirs if each.id not in our_ids]
        self.attempts = self._combine(ours, theirs, unrecorded)
        self._learned = {*unrecorded, *(each.id for each in self.new)}
        self._by_id, self._owners = {each.id: each for each in self.attempts}, StepOwners(self.attempts)
        self._new_cuts = cut_steps(self.attempts, by=self.new)
        self.own_cuts = cut_steps(self.attempts, by=self.own)
        """By attempt, the step from which the store has resumed it without the source's knowledge."""
        if is_cut_anywhere:
            self.own_cuts = dict.fromkeys(self.own_cuts, -math.inf)

    def _combine(
        self, ours: Sequence[StoredAttempt], theirs: Sequence[StoredAttempt], unrecorded: Collection[str]
    ) -> list[StoredAttempt]:
        """Insert each new attempt after its predecessor in the source. The store's own ones stay last."""
        combined, position = list(ours), 0
        for attempt in theirs:
            ids = [each.id for each in combined]
            if attempt.id in ids:
                at = ids.index(attempt.id)
                known = combined[at]
                if attempt.id in unrecorded:
                    combined[at] = replace(attempt, key=known.key, time_ms=known.time_ms)
                elif known.outcome is None and attempt is not theirs[-1] and (self.new or at + 1 < len(ids)):
                    combined[at] = replace(known, outcome=attempt.outcome)
                position = max(position, at + 1)
                continue
            added = replace(attempt, diverged_from=[*attempt.diverged_from, *(each.id for each in self.own)])
            if position < len(combined):  # leave a time for each of the other new ones
                others = len(self.new) - self.new.index(attempt)
                added = replace(added, time_ms=min(added.time_ms, combined[position].time_ms - others))
            if position and added.order <= combined[position - 1].order:
                added = replace(added, time_ms=combined[position - 1].time_ms + 1)
            combined.insert(position, added)
            position += 1
        return in_order(combined)

    def merge(self, pairs: Sequence[Pair], *, theirs_wins: bool = False) -> list[Entry]:
        """Return all points of a metric. ``theirs_wins`` says which curve it shows if the two `conflict`."""
        merged = self._merge(pairs)
        if self.conflict(pairs, merged):
            winners = (pair.theirs if theirs_wins else pair.ours for pair in pairs)
            merged = [
                entry._replace(hidden=winner is None or winner.hidden)
                for entry, winner in zip(merged, winners, strict=True)
            ]
        return sort_entries(merged, self.attempts)

    def conflict(self, pairs: Sequence[Pair], merged: Sequence[Entry] | None = None) -> bool:
        """Return True if the source adds to a metric in which diverged attempts have logged the same step."""
        if not any(attempt.diverged_from for attempt in self.attempts):
            return False
        merged = self._merge(pairs) if merged is None else merged
        if all(pair.ours is not None or entry.hidden for pair, entry in zip(pairs, merged, strict=True)):
            return False
        our_attempts = defaultdict(list)
        for ours, theirs in pairs:
            if ours is not None and not ours.hidden and (theirs is None or theirs.hidden):
                our_attempts[ours.point.step].append(self._by_id[ours.attempt])
        shown = (pair.theirs for pair in pairs if pair.theirs is not None and not pair.theirs.hidden)
        return any(
            have_diverged(self._by_id[entry.attempt], other)
            for entry in shown
            for other in our_attempts.get(entry.point.step, ())
        )

    def _merge(self, pairs: Sequence[Pair]) -> list[Entry]:
        """Return one entry for each pair, regardless of conflicts.

        A point that both have is hidden if it is here, or if a new attempt has hidden it there. One that only the
        source has is hidden if it is there, or if the store has resumed the run below its step meanwhile. For one that
        only the store has, see `_keep`.
        """
        only_ours = [pair.ours for pair in pairs if pair.ours is not None and pair.theirs is None]
        only_theirs = [pair.theirs for pair in pairs if pair.theirs is not None and pair.ours is None]
        cuts = self._cuts_in_metric({entry.attempt for entry in only_ours})
        new_steps = {entry.point.step for entry in only_theirs}
        is_repeated = any(
            point.step in new_steps and point.step >= self._new_cuts[attempt]
            for point, attempt, hidden in only_ours
            if not hidden
        )
        merged = []
        for ours, theirs in pairs:
            if ours is not None and theirs is not None:
                attempt = theirs.attempt if theirs.attempt in self._learned else ours.attempt
                is_cut = theirs.hidden and theirs.point.step >= self._new_cuts[attempt]
                merged.append(Entry(ours.point, attempt, ours.hidden or is_cut))
            elif theirs is not None:
                merged.append(theirs._replace(hidden=theirs.hidden or theirs.point.step >= cuts[theirs.attempt]))
            elif ours is not None:
                merged.append(self._keep(ours, is_repeated=is_repeated))
        return merged

    def _cuts_in_metric(self, writers: Collection[str]) -> dict[str, float]:
        """Like `own_cuts`. An attempt without a step has also taken the further steps of each metric that it logs."""
        continued = [
            replace(each, step=each.first_step) if each.step is None and each.id in writers else each
            for each in self.attempts
        ]
        if continued == self.attempts:
            return self.own_cuts
        return {each: min(step, self.own_cuts[each]) for each, step in cut_steps(continued, by=self.own).items()}

    def _keep(self, entry: Entry, *, is_repeated: bool) -> Entry:
        """Return a point that the source lacks. No resume there has cut it off, unless one that deleted points."""
        point = entry.point
        if entry.hidden or point.step < self._new_cuts[entry.attempt]:
            return entry
        if self.was_deleted(entry.attempt, point.step, point.time_ms, is_repeated=is_repeated):
            return entry._replace(hidden=True)
        return entry._replace(attempt=self._owners[point.step])

    def cuts_off(self, attempt: str, step: int) -> bool:
        """Return True if one of the new attempts repeats a step of another."""
        return step >= self._new_cuts[attempt]

    def was_deleted(self, attempt: str, step: int, logged_ms: int, *, is_repeated: bool) -> bool:
        """Return True if the source seems to lack something because an earlier release has resumed the run."""
        return self.cuts_off(attempt, step) and any(
            guess_discarded(resume, step, logged_ms, is_repeated=is_repeated) for resume in self.new
        )
