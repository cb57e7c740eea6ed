"""Guesses about the resumes of earlier releases. They are consulted only where the fact was not recorded."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol, TypeVar

from synod.metadata.assets.media_names import parse_media_name
from synod.metadata.model import (
    DELETED_PROPERTY,
    Artifact,
    Execution,
    Point,
)
from synod.metadata.model.errors import StaleRevision
from synod.metadata.objects.past_reader import state_at
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.database import Database


class Attempt(Protocol):
    """See `runs.attempts.records.StoredAttempt`."""

    @property
    def time_ms(self) -> int: ...

    @property
    def step(self) -> int | None: ...

    @property
    def hides(self) -> bool: ...

    @property
    def is_creator(self) -> bool: ...


A = TypeVar("A", bound=Attempt)


async def is_resumed_since_deletion(db: Database, run: Execution, attempts: Sequence[Attempt], revision: int) -> bool:
    """Return True if a job has resumed a run after the time of its soft deletion, as a client of 0.4.0 can."""
    deleted_ms = run.custom[DELETED_PROPERTY]
    if isinstance(deleted_ms, int) and any(
        each.time_ms > deleted_ms for each in attempts if not each.is_creator and not each.hides
    ):
        return True
    # Its `md.resume` records no attempt, but it writes the fence while the run has the mark.
    (item, fence), _ = await db.snapshot([db.keys.object(run.id), db.keys.fence(run.id)], revision)
    with suppress(StaleRevision):
        if item is not None and fence is not None and (then := await state_at(db, item, fence.mod_revision)):
            return bool(decode_object(then).custom.get(DELETED_PROPERTY) == deleted_ms)
    return False


def guess_exported_attempts(attempts: Sequence[A], updated_ms: int) -> list[A]:
    """Return those of a run's attempts that an export of 0.4.0 has seen. It lists none, but each updated the run."""
    return [attempt for attempt in attempts if attempt.is_creator or attempt.time_ms <= updated_ms]


def guess_discarded(resume: Attempt, step: int, logged_ms: int, *, is_repeated: bool) -> bool:
    """Return True if a resume that deleted what it cut off is why a source lacks a point or a file of its copy.

    That is so if it was logged before the resume, or, since clocks differ, if the source ``is_repeated`` at such steps.
    """
    has_cut = not resume.hides and resume.step is not None and step >= resume.step
    return has_cut and (is_repeated or logged_ms <= resume.time_ms)


def guess_logged_ms(file: Artifact) -> int:
    """Return when media were logged. They may have waited in a spool until their creation."""
    name = parse_media_name(file.name or "")
    return file.create_time_ms if name is None else min(name.time_ms, file.create_time_ms)


class UnrecordedResume:
    """Finds a resume in one metric of a run from an export of 0.4.0: it shows in a later point for the same step."""

    def __init__(self) -> None:
        self._time_ms: int | None = None

    def discarded(self, point: Point, stored_ms: int | None) -> bool:
        """Return True if the resume has discarded a point. Pass them in step order, with the time of a stored one."""
        if self._time_ms is None and stored_ms is not None and stored_ms >= point.time_ms:
            self._time_ms = stored_ms
        return self._time_ms is not None and point.time_ms <= self._time_ms
