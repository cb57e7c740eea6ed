"""Imports the points and attempts of a run that was resumed, in the source or here. `attempts.copy_merge` decides.

The target has hidden or corrected a point if it has an attempt that the source lacks, or a later point for the same
step. After a resume by a release that records no attempt, the points of an older source arrive hidden.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from synod.metadata.assets.media_names import parse_media_name
from synod.metadata.backend import Backend
from synod.metadata.legacy.resumes import guess_logged_ms
from synod.metadata.metrics.archive import Entry, EntryPool, PointArchive
from synod.metadata.metrics.journal import missing_points
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.model import REPEATED_NAMES, RUNNING, Point
from synod.metadata.objects.params import BATCH_PARAMS, put_params, read_params
from synod.metadata.runs.attempts.copy_merge import AttemptMerge, pair_entries
from synod.metadata.runs.attempts.history import (
    HistoryEdit,
    RunHistory,
    attribute,
    edit_history,
    encode_params,
    sort_entries,
)
from synod.metadata.runs.attempts.media import attempt_of, hide_media, read_media
from synod.metadata.runs.attempts.records import Outcome, StepOwners, StoredAttempt
from synod.metadata.runs.lifecycle.editing import rename_run
from synod.metadata.storage.batching import batched
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.transfer.attempts import compare_attempts, source_attempts, to_stored
from synod.metadata.transfer.plan import Decision
from synod.metadata.transfer.records import ObjectRecord, unescape_floats
from synod.metadata.transfer.report import ImportReport

DISCARDED: Final = "points that were discarded or replaced here"
NAMES_SHOWN: Final = 3


class ResumedRunLoader:
    """Collects the points of one run, compressed, and merges them with those of its copy.

    Args:
        media: the names of the run's visible media in the source.
    """

    def __init__(self, backend: Backend, record: ObjectRecord, decision: Decision, media: set[str]) -> None:
        self._backend, self._record, self._decision, self._media = backend, record, decision, media
        self.attempt_ids = {attempt.id for attempt in source_attempts(record)} if record.uid else set()
        self._points = {kind: PointArchive() for kind in ("", "hidden", "claimed")}
        self._planned = ImportReport()
        """What the last plan does."""

    def add(self, kind: str, attempt: str, name: str, points: Sequence[Point]) -> None:
        """Collect the points of a record, with the results of `parse_owner`."""
        self._points[kind].add(name, (Entry(point, attempt) for point in points))

    async def load(self, report: ImportReport) -> None:
        """Merge what was collected. The visible points of an added run are in the store already."""
        backend, decision = self._backend, self._decision
        if not report.dry_run:
            await edit_history(backend, decision.id, self._prepare)
        elif decision.action != "add":
            await self._plan(await RunHistory.read(backend, decision.id, await backend.db.revision()))
        if decision.action != "add":
            report.added += self._planned.added
            report.there += self._planned.there
            report.left_out += self._planned.left_out
            report.conflicts += self._planned.conflicts
        self._points = {kind: PointArchive() for kind in self._points}

    async def _prepare(self, history: RunHistory) -> HistoryEdit:
        """Plan the edit, and first change what no journal covers. That is repeated until the attempts are recorded."""
        merge, edit = await self._plan(history)
        if merge.new:
            await self._hide_media(history, merge)
            if merge.attempts[-1].id == merge.new[-1].id and self._record.history:
                await self._follow_source(history)
        return edit

    async def _plan(self, history: RunHistory) -> tuple[AttemptMerge, HistoryEdit]:
        assert self._decision.provenance is not None
        merge, owners = compare_attempts(self._record, history, self._decision.provenance)
        names = sorted({*await history.names(), *(name for each in self._points.values() for name in each.names)})
        self._planned = ImportReport()
        theirs_wins = await self._choose_side(history, merge, owners, names)
        edit = HistoryEdit(history, self._with_last_outcome(merge.attempts))
        for name in names:
            ours, theirs = await history.entries(name), self._entries(name, owners)
            pairs = pair_entries(ours, theirs)
            if is_system_metric(name):
                merged = sort_entries(ours + [pair.theirs for pair in pairs if pair.theirs and not pair.ours], ())
            else:
                merged = merge.merge(pairs, theirs_wins=theirs_wins)
            edit.set_entries(name, ours, merged)
            self._count(*([entry.point for entry in each if not entry.hidden] for each in (ours, theirs, merged)))
        for record in self._record.history if self._record.uid else ():
            attempt = to_stored(record).id
            params = self._record.params if record is self._record.history[-1] else record.params
            if attempt != merge.attempts[-1].id and not history.params(attempt):
                edit.write(encode_params(attempt, unescape_floats(params)))
        return merge, edit

    def _entries(self, name: str, owners: StepOwners) -> list[Entry]:
        visible = self._points[""].points(name)
        claims = EntryPool(self._points["claimed"].entries(name))
        return attribute(visible, claims, owners) + self._points["hidden"].entries(name, hidden=True)

    def _with_last_outcome(self, attempts: Sequence[StoredAttempt]) -> list[StoredAttempt]:
        """Record how the source's last attempt has ended, since the run keeps the state that it has here."""
        record, last = self._record, source_attempts(self._record)[-1].id
        if record.state == RUNNING or not record.uid:
            return list(attempts)
        outcome = Outcome(record.name, record.state, record.error)
        return [
            replace(each, outcome=outcome) if each.id == last and each.imported and each.outcome is None else each
            for each in attempts
        ]

    async def _choose_side(
        self, history: RunHistory, merge: AttemptMerge, owners: StepOwners, names: Sequence[str]
    ) -> bool:
        """Return True if conflicting metrics show the source's curves: it has got further, and nothing trains here."""
        if not any(attempt.diverged_from for attempt in merge.attempts):
            return False
        conflicting, last_steps = [], [-math.inf, -math.inf]
        for name in names:
            sides = await history.entries(name), self._entries(name, owners)
            if not is_system_metric(name) and merge.conflict(pair_entries(*sides)):
                conflicting.append(name)
                for side, entries in enumerate(sides):
                    last_steps[side] = max(last_steps[side], *(each.point.step for each in entries if not each.hidden))
        theirs_wins = last_steps[1] > last_steps[0] and history.run.state != RUNNING
        if conflicting:
            more = f" and {len(conflicting) - NAMES_SHOWN} more" if len(conflicting) > NAMES_SHOWN else ""
            shown = "the source's curves, which reach further" if theirs_wins else "the curves that it had here"
            self._planned.conflicts.append(
                f"{history.run.label} was continued both here and in the source, at the same steps of "
                f"{', '.join(conflicting[:NAMES_SHOWN])}{more}. It shows {shown}, and both are kept: "
                f"synod md attempts {history.run.id}"
            )
        return theirs_wins

    def _count(self, before: list[Point], source: list[Point], after: list[Point]) -> None:
        """Count the source's visible points by what becomes of them."""
        added, left_out = len(missing_points(after, before)), len(missing_points(source, after))
        self._planned.added += Counter(points=added)
        self._planned.there += Counter(points=len(source) - added - left_out)
        self._planned.left_out += Counter({DISCARDED: left_out})

    async def _hide_media(self, history: RunHistory, merge: AttemptMerge) -> None:
        """Hide the media that a new attempt has hidden in the source."""
        hidden_there = {name for attempt in self._record.history for name in attempt.hidden_media}
        slots = {name[:3] for name in map(parse_media_name, self._media) if name is not None}  # kind, key and step
        files = []
        for step, file in await read_media(self._backend, history.run.id, history.revision):
            attempt, name = attempt_of(step, file.custom, history.owners), parse_media_name(file.name or "")
            if file.name in self._media or not merge.cuts_off(attempt, step):
                continue
            is_repeated = name is not None and name[:3] in slots
            if file.name in hidden_there or merge.was_deleted(
                attempt, step, guess_logged_ms(file), is_repeated=is_repeated
            ):
                files.append(file)
        await hide_media(self._backend, history.run.id, files, history.owners)

    async def _follow_source(self, history: RunHistory) -> None:
        """Take over the name and the parameters that the new attempts have changed, unless they were changed here."""
        backend, record, run = self._backend, self._record, history.run
        ids = [to_stored(each).id for each in record.history]
        if history.attempts[-1].id not in ids:
            return
        # The copy is of one of these. An import by an earlier release has not recorded which.
        bases = record.history[ids.index(history.attempts[-1].id) : -1]
        ours = (await read_params(backend.db, [run.id], history.revision))[run.id]
        earlier, after = [unescape_floats(base.params) for base in bases], unescape_floats(record.params)
        unchanged = [name for name, value in ours.items() if any((name, value) in each.items() for each in earlier)]
        changes = {name: after[name] for name in unchanged if name in after and after[name] != ours[name]}
        await put_params(backend.db, "import", run.id, changes)

        async def remove(names: Sequence[str], txn: TransactionBuilder) -> None:
            for name in names:
                txn.delete(backend.keys.param(run.id, name))
            txn.touched[run.id] = None

        for names in batched((name for name in unchanged if name not in after), BATCH_PARAMS):
            await backend.db.transact("import", partial(remove, names))
        has_base_name = any(base.outcome and base.outcome.name == run.name for base in bases)
        if has_base_name and record.name not in {None, run.name} and run.type in REPEATED_NAMES:
            await rename_run(backend, run.id, record.name or "")
