"""Merges what has arrived late into a run's curves, which end as if the spools had been synced in their order.

In that order, each attempt hides the points from its step on, and then adds its own. An offline attempt without a step
continues after the last one, so its default steps move when an earlier attempt arrives.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from itertools import filterfalse

from msgspec.structs import replace

from synod.metadata.backend import Backend
from synod.metadata.metrics.archive import Entry, PointArchive
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.model import PURGED, Artifact
from synod.metadata.runs.attempts.cut_off import find_owner, measure_gap
from synod.metadata.runs.attempts.history import HistoryEdit, RunHistory, edit_history, sort_entries
from synod.metadata.runs.attempts.media import DEFAULT_STEP_PROPERTY, attempt_of, hide_media, move_media, read_media
from synod.metadata.runs.attempts.records import SUPERSEDED, StoredAttempt, cut_steps
from synod.metadata.storage.keys import ArchiveSection, EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder


def place_first_steps(
    attempts: Sequence[StoredAttempt], named: Mapping[str, set[int]], defaults: Mapping[str, set[int]]
) -> list[StoredAttempt]:
    """Return the attempts with the first steps that they get in their order, given the steps that each has logged.

    An offline attempt that named no step is *floating*: it continues after the last step that is visible before it. If
    a late spool adds the steps 0 to 4 in front of one, its default steps 0 and 1 become 5 and 6. ``defaults`` count
    from each attempt's first step.
    """
    placed, visible = [], set[int]()
    for attempt in attempts:
        if attempt.step is not None:
            visible = {step for step in visible if step < attempt.step}
        first_step = max(visible, default=-1) + 1 if attempt.floating else attempt.first_step
        visible |= named.get(attempt.id, set())
        visible |= {(first_step or 0) + step for step in defaults.get(attempt.id, ())}
        placed.append(replace(attempt, first_step=first_step, pending=False))
    return placed


def find_taken_steps(attempts: Sequence[StoredAttempt]) -> dict[str, float]:
    """Return for each attempt the step from which a later one has continued while connected, without naming a step.

    Such an attempt was told its first step by the store, so its steps can no longer move up. If it continued at step 3,
    and the spool of its predecessor then brings the steps 3 and 4, those are the ones that give way.
    """
    taken, least = {}, math.inf
    for attempt in reversed(attempts):
        taken[attempt.id] = least
        if attempt.step is None and not attempt.floating and attempt.first_step is not None:
            least = min(least, attempt.first_step)
    return taken


def with_gaps(attempts: Sequence[StoredAttempt], last_steps: Mapping[str, int]) -> list[StoredAttempt]:
    """Return the attempts with the gaps that they have in their order, given the highest step that each has logged."""
    measured, ends = [], list[int]()
    for attempt in attempts:
        measured.append(replace(attempt, gap=measure_gap(attempt.step, ends) if attempt.step else None))
        if attempt.step is not None:
            ends = [min(end, attempt.step - 1) for end in ends]
        if attempt.id in last_steps:
            ends.append(last_steps[attempt.id])
    return measured


class CurveMerge:
    """Decides what becomes of each point when a run's attempts change from ``before`` to ``after``. No I/O."""

    def __init__(self, before: Sequence[StoredAttempt], after: Sequence[StoredAttempt]) -> None:
        self._attempts = after
        self._shifts = {
            old.id: (new.first_step or 0) - (old.first_step or 0) for old, new in zip(before, after, strict=True)
        }
        self._cuts, self._taken = cut_steps(after, by=after), find_taken_steps(after)
        self._stragglers = {each.id for each in after if each.fence != SUPERSEDED and not each.floating}
        self._new_cuts = cut_steps(after, by=[attempt for attempt in before if attempt.pending])

    def hides(self, attempt: str, step: int, *, is_default: bool) -> bool:
        """Return True if something that an attempt gets at a step now does not become visible.

        A later attempt's ``step=`` hides it, as if it had arrived in time. At a step that a later attempt has taken
        (`find_taken_steps`), it gives way if its step is a default one, or if its attempt once owned the run and was
        fenced.
        """
        gives_way = is_default or attempt in self._stragglers
        return step >= self._cuts[attempt] or (gives_way and step >= self._taken[attempt])

    def cuts_now(self, attempt: str, step: int) -> bool:
        """Return True if a pending attempt repeats a step of an earlier one."""
        return step >= self._new_cuts[attempt]

    def merge(self, stored: Sequence[Entry], late: Sequence[Entry], defaults: Sequence[bool]) -> list[Entry]:
        """Return all points of a metric. ``defaults`` says for each stored and late one if it has a default step.

        A stored point keeps its visibility unless it moves with its floating attempt, or a pending attempt repeats its
        step. A point that is late or has moved is decided again.
        """
        merged: dict[bool, list[Entry]] = {True: [], False: []}
        for position, entry in enumerate([*stored, *late]):
            (point, attempt, hidden), is_default = entry, defaults[position]
            shift = self._shifts[attempt] if is_default else 0
            if shift or position >= len(stored):
                point = replace(point, step=point.step + shift)
                hidden = self.hides(attempt, point.step, is_default=is_default)
            merged[is_default].append(Entry(point, attempt, hidden or self.cuts_now(attempt, point.step)))
        return sort_entries(merged[True] + merged[False], self._attempts)  # default steps end at the first named one


async def merge_late_attempts(backend: Backend, run: int, progress: Callable[[], None]) -> None:
    """Apply the steps of pending attempts, and merge the late points. It may be interrupted and repeated."""
    await edit_history(backend, run, lambda history: _MergePlanner(backend, history, progress).plan(), progress)


class _MergePlanner:
    """Reads what one merge needs."""

    def __init__(self, backend: Backend, history: RunHistory, progress: Callable[[], None]) -> None:
        self._backend, self._history, self._progress = backend, history, progress
        self._defaults = PointArchive(history.section(ArchiveSection.DEFAULT_STEPS).values())
        self._first_steps = {attempt.id: attempt.first_step or 0 for attempt in history.attempts}

    async def plan(self) -> HistoryEdit | None:
        history = self._history
        if not (history.late.names or any(each.pending or each.floating for each in history.attempts)):
            return None
        names, media = await history.names(), await read_media(self._backend, history.run.id, history.revision)
        placed = await self._place(names, media)
        if placed == history.attempts and not history.late.names:
            return None
        merge, edit = CurveMerge(history.attempts, placed), HistoryEdit(history, placed)
        last_steps: dict[str, int] = {}
        for name in names:
            stored, late, defaults = await self._read_metric(name)
            merged = sort_entries(stored + late, ()) if is_system_metric(name) else merge.merge(stored, late, defaults)
            edit.set_entries(name, stored, merged)
            for point, attempt, _ in () if is_system_metric(name) else merged:
                last_steps[attempt] = max(point.step, last_steps.get(attempt, point.step))
        edit.write_attempts(each for each in with_gaps(placed, last_steps) if each not in placed)
        edit.write(dict.fromkeys(history.section(ArchiveSection.LATE)))
        # No journal covers media and versions. They change first, so that a repetition finds what is left.
        await self._merge_media(media, placed, merge)
        await self._move_versions(placed)
        return edit

    async def _move_versions(self, placed: Sequence[StoredAttempt]) -> None:
        """Move the versions that were saved at a default step along with the points of their attempt."""
        backend, history = self._backend, self._history
        with_defaults = {entry.attempt for name in self._defaults.names for entry in self._defaults.entries(name)}
        first_steps = {
            new.id: new.first_step or 0
            for old, new in zip(history.attempts, placed, strict=True)
            if old.first_step != new.first_step and new.id in with_defaults
        }
        if not first_steps:
            return

        async def move(identity: int, step: int, txn: TransactionBuilder) -> None:
            before = await backend.assets.read_artifact(txn, identity)
            if before.state != PURGED and before.step != step:
                await backend.writer.replace(txn, before, replace(before, step=step))

        for output in await backend.reader.neighbours(history.run, EdgeCode.OUTPUTS, history.revision, Artifact):
            offset, attempt = output.custom.get(DEFAULT_STEP_PROPERTY), find_owner(output, history.attempts).id
            if output.asset and type(offset) is int and attempt in first_steps:
                await backend.db.transact(
                    "update", partial(move, output.id, first_steps[attempt] + offset), reading=True
                )
                self._progress()

    async def _read_metric(self, name: str) -> tuple[list[Entry], list[Entry], list[bool]]:
        """Return the stored and the late points, and for each of them whether it has a default step."""
        stored, late = await self._history.entries(name), self._history.late.entries(name)
        left = Counter((entry.attempt, entry.point.step) for entry in self._defaults.entries(name))
        defaults = []
        for point, attempt, _ in stored + late:
            key = attempt, point.step - self._first_steps[attempt]
            defaults.append(left[key] > 0)
            if defaults[-1]:
                left[key] -= 1
        self._progress()
        return stored, late, defaults

    async def _place(self, names: Sequence[str], media: Sequence[tuple[int, Artifact]]) -> list[StoredAttempt]:
        attempts = self._history.attempts
        if not any(attempt.floating for attempt in attempts):
            return place_first_steps(attempts, {}, {})
        named_steps, default_steps = defaultdict(set), defaultdict(set)
        for name in filterfalse(is_system_metric, names):
            stored, late, defaults = await self._read_metric(name)
            for (point, attempt, _), is_default in zip(stored + late, defaults, strict=True):
                if is_default:
                    default_steps[attempt].add(point.step - self._first_steps[attempt])
                else:
                    named_steps[attempt].add(point.step)
        for step, file in media:
            attempt = attempt_of(step, file.custom, self._history.owners)
            if DEFAULT_STEP_PROPERTY in file.custom:
                default_steps[attempt].add(file.custom[DEFAULT_STEP_PROPERTY])
            else:
                named_steps[attempt].add(step)
        return place_first_steps(attempts, named_steps, default_steps)

    async def _merge_media(
        self, media: Sequence[tuple[int, Artifact]], placed: Sequence[StoredAttempt], merge: CurveMerge
    ) -> None:
        run, owners = self._history.run.id, self._history.owners
        first_steps, repeated = {attempt.id: attempt.first_step or 0 for attempt in placed}, []
        for step, file in media:
            attempt = attempt_of(step, file.custom, owners)
            if DEFAULT_STEP_PROPERTY in file.custom:
                new_step = first_steps[attempt] + file.custom[DEFAULT_STEP_PROPERTY]
                moved = file if new_step == step else await move_media(self._backend, run, file, new_step)
                self._progress()
                if merge.hides(attempt, new_step, is_default=True):
                    repeated.append(moved)
            elif merge.cuts_now(attempt, step):
                repeated.append(file)
        await hide_media(self._backend, run, repeated, owners, progress=self._progress)
