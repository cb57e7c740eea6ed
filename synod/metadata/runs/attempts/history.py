"""A run's history: its attempts, and all that each has logged, visible or hidden. Also the one way to rewrite it."""

from __future__ import annotations

import zlib
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import msgspec

from replica.client import Unchanged
from replica.client.errors import Compacted, Conflict
from replica.kv.operations import prefix_end
from synod.metadata.backend import Backend
from synod.metadata.metrics.archive import Entry, EntryPool, PointArchive
from synod.metadata.metrics.columns import by_step
from synod.metadata.metrics.journal import Journal
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.model import Execution, Point
from synod.metadata.model.errors import InvalidValue
from synod.metadata.objects.params import batches
from synod.metadata.runs.attempts.records import (
    Outcome,
    StepOwners,
    StoredAttempt,
    decode_attempt,
    in_order,
    last_owner,
    with_creator,
)
from synod.metadata.storage import archive_keys
from synod.metadata.storage.codec import encode
from synod.metadata.storage.database import ATTEMPTS
from synod.metadata.storage.keys import ArchiveSection

UNKNOWN: Final = "UNKNOWN"

_REWRITTEN: Final = (ArchiveSection.HIDDEN, ArchiveSection.CLAIMS, ArchiveSection.LATE)


def attribute(points: Iterable[Point], claims: EntryPool, owners: StepOwners) -> list[Entry]:
    """Return visible points with their attempts."""
    return [claims.take(point) or Entry(point, owners[point.step]) for point in points]


def sort_entries(entries: Iterable[Entry], attempts: Sequence[StoredAttempt]) -> list[Entry]:
    """Sort by step and then by attempt, so that the newest attempt has the last value of a step."""
    positions = {attempt.id: position for position, attempt in enumerate(attempts)}
    return sorted(entries, key=lambda entry: (entry.point.step, positions.get(entry.attempt, 0)))


def encode_params(attempt: str, params: Mapping[str, Any], revision: int = 0) -> dict[bytes, bytes]:
    """Return the relative keys and values that keep parameters of an attempt. Later revisions override earlier ones."""
    return {
        archive_keys.params_batch(attempt, revision, number): zlib.compress(encode(batch))
        for number, batch in enumerate(batches(params))
    }


class RunHistory:
    """The history of a run at one revision, as if a journal that is committed had been applied."""

    def __init__(self, backend: Backend, run: Execution, revision: int, stored: dict[bytes, bytes]) -> None:
        self._backend, self._stored = backend, stored
        self.run, self.revision = run, revision
        name = stored.get(ArchiveSection.MARKER)
        self.journal = Journal(self.section(ArchiveSection.JOURNALS + name).values() if name else ())
        for part in self.journal.parts:
            for key, value in part.writes:
                if value is None:
                    stored.pop(key, None)
                else:
                    stored[key] = value
        recorded = in_order(map(decode_attempt, self.section(ArchiveSection.ATTEMPTS).values()))
        self.attempts = with_creator(recorded, run.create_time_ms)
        self.current = self.attempts[self.attempts.index(last_owner(self.attempts)) :]
        """The attempts whose parameters the run has: the last one, and the one before it until that has started."""
        self.is_resuming = self.attempts[-1].fence is None
        """A resume is unfinished, and may have copied points to the hidden ones that it has yet to remove."""
        self.owners = StepOwners(self.attempts)
        self.hidden, self.claims, self.late = (PointArchive(self.section(each).values()) for each in _REWRITTEN)

    @classmethod
    async def read(cls, backend: Backend, identity: int, revision: int) -> RunHistory:
        """Raises `NotFound`, or `InvalidValue` for an object that is no run."""
        run = await backend.reader.get(identity, at=revision)
        if not isinstance(run, Execution):
            raise InvalidValue(f"{run.label} is not a run, so it has no attempts")
        items = await backend.db.read_prefix(backend.keys.attempts_of(identity), revision)
        return cls(backend, run, revision, {backend.keys.relative_to_archive(item.key): item.value for item in items})

    def of_beginning(self) -> RunHistory:
        """Return a history whose only hidden points are the copy of a fork's beginning (`beginnings`)."""
        blocks = {ArchiveSection.HIDDEN + key: block for key, block in self.section(ArchiveSection.SHARED).items()}
        return RunHistory(self._backend, self.run, self.revision, blocks)

    def section(self, prefix: bytes) -> dict[bytes, bytes]:
        """Return the relative keys with a prefix, in order, and their values."""
        return {key: self._stored[key] for key in sorted(key for key in self._stored if key.startswith(prefix))}

    def outcome(self, attempt: StoredAttempt) -> Outcome:
        """Return an attempt's name and state."""
        if attempt.outcome is not None:
            return attempt.outcome
        if attempt == self.attempts[-1]:
            return Outcome(self.run.name, self.run.state, self.run.error)
        return Outcome(self.run.name, UNKNOWN, "")

    def params(self, attempt: str) -> dict[str, Any]:
        """Return the last parameters of an attempt that has a successor."""
        params: dict[str, Any] = {}
        for content in self.section(archive_keys.params_of(attempt)).values():
            params |= msgspec.msgpack.decode(zlib.decompress(content))
        return params

    async def names(self) -> list[str]:
        """Return the names of the metrics of all attempts."""
        visible = await self._backend.points.metric_names(self.run.id, at=self.revision)
        return sorted({*visible, *self.hidden.names, *self.late.names, *self.journal.names})

    async def entries(self, name: str) -> list[Entry]:
        """Return a metric's visible points in their order, and then the hidden ones; not those that are `late`."""
        stored = self._backend.series.batches(self.run.id, name, self.revision)
        points = self.journal.preview(name, [point async for batch in stored for point in batch])
        visible = attribute(points, EntryPool(self.claims.entries(name)), self.owners)
        hidden = self.hidden.entries(name, hidden=True)
        if self.is_resuming:
            copied = EntryPool(visible)
            hidden = [entry for entry in hidden if copied.take(entry.point) is None]
        return visible + hidden

    async def points_of(self, attempt: str, name: str) -> list[Point]:
        """Return all points of a metric that an attempt has logged, in step order."""
        entries = await self.entries(name) + self.late.entries(name)
        return sorted((entry.point for entry in entries if entry.attempt == attempt), key=by_step)


class HistoryEdit:
    """The next state of a history, with these ``attempts``. Call `set_entries` for every metric."""

    def __init__(self, history: RunHistory, attempts: Sequence[StoredAttempt]) -> None:
        self._history, self._owners = history, StepOwners(attempts)
        self._hidden, self._claims = PointArchive(), PointArchive()
        self._journal, self._has_changes = Journal(), False
        self.write_attempts(attempt for attempt in attempts if attempt not in history.attempts)

    def write_attempts(self, changed: Iterable[StoredAttempt]) -> None:
        """Replace the records of attempts."""
        self.write({ArchiveSection.ATTEMPTS + attempt.key.encode(): encode(attempt) for attempt in changed})

    def write(self, values: Mapping[bytes, bytes | None]) -> None:
        """Set relative keys, or delete those with the value None."""
        for key, value in values.items():
            self._journal.write(key, value)

    def set_entries(self, name: str, before: Sequence[Entry], after: Sequence[Entry]) -> None:
        """Replace the points of a metric. The visible ones must be in step order."""
        if self._history.is_resuming:  # it relies on its copies, which this edit replaces
            copies = EntryPool(self._history.hidden.entries(name))
            after = [entry._replace(hidden=True) if copies.take(entry.point) else entry for entry in after]
        visible = [entry for entry in after if not entry.hidden]
        curve = [entry.point for entry in visible]
        self._journal.edit(name, [entry.point for entry in before if not entry.hidden], curve)
        self._has_changes |= len(before) != len(after)
        self._hidden.add(name, (entry for entry in after if entry.hidden))
        if not is_system_metric(name):
            self._claims.add(name, (entry for entry in visible if entry.attempt != self._owners[entry.point.step]))

    def to_journal(self) -> Journal:
        """Return the change, which has no parts if nothing changes."""
        history = self._history
        if self._journal.parts or self._has_changes:
            for section, archive in ((ArchiveSection.HIDDEN, self._hidden), (ArchiveSection.CLAIMS, self._claims)):
                self.write(archive_keys.name_blocks(section, archive.to_blocks(), history.revision))
                self.write(dict.fromkeys(history.section(section)))
        return self._journal


async def edit_history(
    backend: Backend,
    identity: int,
    plan: Callable[[RunHistory], Awaitable[HistoryEdit | None]],
    progress: Callable[[], None] = lambda: None,
) -> None:
    """Change a run's history as ``plan`` says, whole or not at all. After a conflict it is asked again."""
    for _ in range(ATTEMPTS):
        with suppress(Compacted):
            history = await RunHistory.read(backend, identity, await backend.db.revision())
            progress()
            if history.journal.parts:
                await backend.journals.finish(identity, progress)
                continue
            edit = await plan(history)
            journal = Journal() if edit is None else edit.to_journal()
            if not journal.parts:
                return
            sections = ArchiveSection.ATTEMPTS, ArchiveSection.MARKER, ArchiveSection.HIDDEN
            prefixes = [backend.keys.fence(identity), *(backend.keys.archive(identity, each) for each in sections)]
            unchanged = [Unchanged(prefix, prefix_end(prefix), history.revision) for prefix in prefixes]
            if await backend.journals.commit(identity, journal, unchanged):
                await backend.journals.finish(identity, progress)
                return
    raise Conflict(f"changing the attempts of run {identity} conflicted with other clients {ATTEMPTS} times")
