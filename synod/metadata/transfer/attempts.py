"""The attempts of a run in an export.

The run's record lists them. Its hidden points and its claims follow its visible points, as those of the objects
``ID/hidden/ATTEMPT`` and ``ID/claimed/ATTEMPT``. The object ``ID/shared/source`` is
the copy of its beginning that a fork has of a deleted source.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable
from typing import Final

from msgspec.structs import replace

from synod.metadata.backend import Backend
from synod.metadata.legacy.resumes import guess_exported_attempts
from synod.metadata.model.errors import InvalidValue
from synod.metadata.objects.puts import ENDED
from synod.metadata.runs.attempts.beginnings import read_beginning
from synod.metadata.runs.attempts.copy_merge import AttemptMerge
from synod.metadata.runs.attempts.history import RunHistory
from synod.metadata.runs.attempts.media import attempt_of, backup_id, list_hidden_media, read_hidden_media
from synod.metadata.runs.attempts.records import (
    CREATOR,
    NO_FENCE,
    SUPERSEDED,
    StepOwners,
    StoredAttempt,
    in_order,
    with_creator,
)
from synod.metadata.runs.lifecycle.records import Launch
from synod.metadata.storage.batching import batched
from synod.metadata.storage.codec import encode
from synod.metadata.transfer.provenance import UNKNOWN_STEP, Provenance, inherited
from synod.metadata.transfer.records import (
    AttemptNote,
    AttemptRecord,
    HiddenFile,
    ObjectRecord,
    PointsRecord,
    escape_floats,
)

POINTS_PER_RECORD: Final = 1000

_ATTEMPT: Final = r"[\w-]{1,128}"
_ARCHIVED: Final = re.compile(rf"([0-9]+)/(hidden|claimed|shared)/({_ATTEMPT})")


def parse_owner(record: PointsRecord) -> tuple[str, str, str]:
    """Return the id of the object that has these points, and unless they are its curve, their kind and attempt."""
    match = _ARCHIVED.fullmatch(record.object)
    return (record.object, "", "") if match is None else (match[1], match[2], match[3])


def validate_attempts(run: ObjectRecord) -> None:
    """Raise `InvalidValue` unless the attempts in a record can be stored and told apart."""
    if not run.history:
        return
    attempts = list(map(to_stored, run.history))
    is_valid = (
        len(attempts) == len({each.id for each in attempts}) == len({each.key for each in attempts})
        and all(re.fullmatch(_ATTEMPT, each.key) for each in attempts)
        and all(each.outcome.state in ENDED for each in attempts if each.outcome)
    )
    try:
        encode(run.history)
    except OverflowError:
        is_valid = False
    if not is_valid:
        raise InvalidValue(f"the attempts of run {run.id[:80]} are damaged: export it again. Nothing was added")


def export_attempts(history: RunHistory) -> list[AttemptRecord]:
    """Return the records of a run's attempts. The parameters of the last one are the run's."""
    media = list_hidden_media(history)
    return [
        AttemptRecord(
            key=attempt.key,
            time_ms=attempt.time_ms,
            is_creator=attempt.id == CREATOR,
            step=attempt.step,
            first_step=attempt.first_step,
            hides=attempt.hides,
            diverged_from=attempt.diverged_from,
            gap=attempt.gap,
            clock=attempt.clock,
            predecessors=attempt.predecessors,
            outcome=attempt.outcome,
            params=escape_floats(history.params(attempt.id)),
            hidden_media=sorted(file.name or "" for file in media[attempt.id]),
        )
        for attempt in history.attempts
    ]


async def export_attempts_with_files(backend: Backend, history: RunHistory) -> list[AttemptRecord]:
    """Like `export_attempts`, with the records of the hidden media that `gc` has not freed."""
    media, records = await read_hidden_media(backend, history), []
    for attempt, record in zip(history.attempts, export_attempts(history), strict=True):
        files = [
            HiddenFile(
                id=str(backup_id(history.run.id, attempt.id, file)),
                name=file.name or "",
                uri=file.uri,
                digest=file.digest,
                custom=escape_floats(file.custom),
            )
            for file in media[attempt.id]
        ]
        records.append(replace(record, hidden_files=files))
    return records


async def export_beginning(backend: Backend, fork: int, revision: int) -> AsyncIterator[PointsRecord]:
    """Yield the copy of a fork's beginning, if it has one."""
    beginning = await read_beginning(backend, fork, revision)
    for name in beginning.names:
        rows = ((point.step, escape_floats(point.value), point.time_ms) for point in beginning.points(name))
        for batch in batched(rows, POINTS_PER_RECORD):
            yield PointsRecord(object=f"{fork}/shared/source", metric=name, points=batch)


async def export_points(history: RunHistory) -> AsyncIterator[PointsRecord]:
    """Yield all points of a run."""
    run, owners = str(history.run.id), StepOwners(list(map(to_stored, export_attempts(history))))
    for name in await history.names():
        rows = defaultdict(list)
        for point, attempt, hidden in await history.entries(name) + history.late.entries(name, hidden=True):
            row = point.step, escape_floats(point.value), point.time_ms
            rows[f"{run}/hidden/{attempt}" if hidden else run].append(row)
            if not hidden and attempt != owners[point.step]:
                rows[f"{run}/claimed/{attempt}"].append(row)
        for owner, points in rows.items():
            for batch in batched(points, POINTS_PER_RECORD):
                yield PointsRecord(object=owner, metric=name, points=batch)


def to_stored(record: AttemptRecord) -> StoredAttempt:
    """Return an attempt as the store of an import records it. No process joins or continues it there."""
    return StoredAttempt(
        key=record.key,
        launch=Launch(name=record.key),
        time_ms=record.time_ms,
        step=record.step,
        fence=NO_FENCE if record.is_creator else SUPERSEDED,
        first_step=record.first_step,
        outcome=record.outcome,
        hides=record.hides,
        imported=True,
        diverged_from=record.diverged_from,
        gap=record.gap,
        clock=record.clock,
        predecessors=record.predecessors,
    )


def from_notes(notes: Iterable[AttemptNote]) -> list[StoredAttempt]:
    """Return the attempts in a list of short notes, oldest first."""
    attempts = (
        to_stored(AttemptRecord(key=key, time_ms=time_ms, is_creator=step is None, step=step, first_step=step or 0))
        for key, step, time_ms in inherited(notes)
    )
    return in_order({attempt.id: attempt for attempt in attempts}.values())


def source_attempts(run: ObjectRecord) -> list[StoredAttempt]:
    """Return the attempts that an export lists for a run."""
    attempts = list(map(to_stored, run.history)) if run.uid else []
    known = {attempt.id for attempt in attempts}
    noted = [attempt for attempt in from_notes(run.attempts) if attempt.id not in known]
    return with_creator(in_order(attempts + noted), run.create_time_ms)


def is_resumed(run: ObjectRecord, here: Provenance | None) -> bool:
    """Return True if a run has more than one attempt, in the source or here."""
    notes = [*run.attempts, *(here.attempts if here else ())]
    return bool(run.uid and run.history) or bool(here and here.is_resumed) or any(n.step is not None for n in notes)


def compare_attempts(run: ObjectRecord, history: RunHistory, here: Provenance) -> tuple[AttemptMerge, StepOwners]:
    """Return the merge of a run with its copy here, and the owners of the steps in the source."""
    recorded = {attempt.id for attempt in history.attempts}
    noted = [attempt for attempt in from_notes(here.attempts) if attempt.id not in recorded]
    ours = in_order(history.attempts + noted)
    theirs = source_attempts(run) if run.uid else guess_exported_attempts(ours, run.update_time_ms)
    their_keys = {note.key for note in run.attempts}
    is_cut_anywhere = any(
        note.key not in their_keys if run.uid else note.time_ms > run.update_time_ms
        for note in here.attempts
        if note.step == UNKNOWN_STEP
    )
    merge = AttemptMerge(ours, theirs, unrecorded={each.id for each in noted}, is_cut_anywhere=is_cut_anywhere)
    return merge, StepOwners(theirs)


class MediaFilter:
    """Finds the media of a run in the source whose steps its copy here has repeated."""

    def __init__(self, run: ObjectRecord, history: RunHistory, here: Provenance) -> None:
        merge, self._owners = compare_attempts(run, history, here)
        self._cuts = merge.own_cuts
        self._hidden = {file.name for files in list_hidden_media(history).values() for file in files}

    def hides(self, file: ObjectRecord, step: int) -> bool:
        return file.name in self._hidden or step >= self._cuts[attempt_of(step, file.custom, self._owners)]
