"""Restores the media that a resume has hidden. They are no objects, so the import of a snapshot leaves them out."""

from __future__ import annotations

from collections.abc import Container
from functools import partial
from typing import NamedTuple

from synod.metadata.backend import Backend
from synod.metadata.model import FILE_TYPE, Artifact
from synod.metadata.runs.attempts.history import RunHistory
from synod.metadata.runs.attempts.media import read_hidden_media, read_media, write_hidden_media
from synod.metadata.storage.transaction import TransactionBuilder
from synod.metadata.transfer.attempts import to_stored
from synod.metadata.transfer.backup.placement import FilePlacement
from synod.metadata.transfer.planner import ImportPlanner
from synod.metadata.transfer.records import ObjectRecord, unescape_floats


class _Missing(NamedTuple):
    run: str
    """Its id in the backup."""
    attempt: str
    file: ObjectRecord


class HiddenMediaRestorer:
    """Call `place` before the files are copied, and `write` once the runs are in the store."""

    def __init__(self, backend: Backend, planner: ImportPlanner, placement: FilePlacement) -> None:
        self._backend, self._planner, self._placement = backend, planner, placement
        self._missing: list[_Missing] = []

    async def place(self, saved: Container[str]) -> None:
        """Plan the copies of the hidden files that the catalog has ``saved``, and that their runs lack here."""
        for run in [each for each in self._planner.selected() if any(one.hidden_files for one in each.history)]:
            present = await self._names_here(run)
            for attempt in run.history:
                for file in attempt.hidden_files:
                    if file.id not in saved or file.name in present:
                        continue
                    fields = {name: getattr(file, name) for name in ("id", "name", "uri", "digest", "custom")}
                    record = ObjectRecord(kind="artifact", type=FILE_TYPE, **fields)
                    await self._placement.place(record, f"{run.uid}/{file.name}", None)
                    self._missing.append(_Missing(run.id, to_stored(attempt).id, record))

    async def _names_here(self, run: ObjectRecord) -> set[str | None]:
        """Return the names of a run's media here. A visible one is hidden by the import, with the bytes that it has."""
        backend, decision = self._backend, self._planner.plan.decisions[run.id]
        if decision.action == "add":
            return set()
        history = await RunHistory.read(backend, decision.id, await backend.db.revision())
        hidden = await read_hidden_media(backend, history)
        visible = await read_media(backend, decision.id, history.revision)
        return {file.name for files in hidden.values() for file in files} | {file.name for _, file in visible}

    async def write(self) -> None:
        """Record the files under their attempts. As in the source, `gc` frees them after its grace period."""
        for missing in self._missing:
            await self._backend.db.transact("import", partial(self._write, missing))

    async def _write(self, missing: _Missing, txn: TransactionBuilder) -> None:
        run, moved = self._planner.plan.decisions[missing.run].id, self._placement.relocate(missing.file)
        custom = unescape_floats(moved.custom)
        file = Artifact(id=0, type=FILE_TYPE, name=moved.name, uri=moved.uri, digest=moved.digest, custom=custom)
        await txn.require_object(self._backend.keys, run)
        await write_hidden_media(self._backend, txn, run, missing.attempt, file)
