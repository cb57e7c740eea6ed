"""The upload of the files that wait in a spool log: in order, and past any that fail.

The log's cursor stays before the first file that failed. Later files are registered without moving it, and their
markers and unique external ids keep them from being registered twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Protocol

from msgspec.structs import replace

from synod.metadata.maintenance.space.checkpoints import checkpoint_directory
from synod.metadata.tracking.artifacts.file_copies import FileCopies
from synod.metadata.tracking.artifacts.files import StorageUnreachable, UploadFailed
from synod.metadata.tracking.settings import logger
from synod.metadata.tracking.spooling.records import Cursor, LoggedFile
from synod.metadata.tracking.spooling.spool import Batch, Log


@dataclass(slots=True, eq=False)
class WaitingFile:
    """A record of a files log, and the outcome of its last upload."""

    record: LoggedFile
    batch: Batch
    error: str = ""
    done: bool = False


class FileRegistrar(Protocol):
    """What a `FileUploader` needs of the run's `Uploader`."""

    async def is_committed(self, log: Log, batch: Batch) -> bool:
        """Return True if the log's cursor is past a batch."""

    async def store_copy(self, log: Log, record: LoggedFile) -> LoggedFile:
        """Upload a record's copy."""

    async def commit_file(self, log: Log, batch: Batch, record: LoggedFile | None, *, advance: bool) -> None:
        """Register an uploaded file."""


def waiting_files(log: Log, cursor: Cursor) -> Iterator[WaitingFile]:
    """Yield the files of a log after a cursor."""
    while (batch := log.read(cursor)) is not None:
        cursor = Cursor(batch.segment, batch.end)
        if isinstance(record := batch.records[0], LoggedFile):
            yield WaitingFile(record, batch)


def same_series(first: LoggedFile, second: LoggedFile) -> bool:
    """Return True if the order of two files decides which is the latest, or which ``keep=`` deletes."""
    return first.model == second.model and (first.name == second.name or "" != first.pattern == second.pattern)


class FileUploader:
    """One pass over the waiting files of a log. ``on_result`` is called for each file that is done or has failed."""

    def __init__(
        self, registrar: FileRegistrar, log: Log, on_result: Callable[[WaitingFile], None] = lambda _: None
    ) -> None:
        self._registrar, self._log, self._on_result = registrar, log, on_result
        self._copies = FileCopies(log.path)
        self._left: list[WaitingFile] = []

    async def upload(
        self, files: Sequence[WaitingFile], is_due: Callable[[WaitingFile], bool] = lambda _: True
    ) -> None:
        """Upload those of the log's unfinished files that are due. Raises `StorageUnreachable` and store errors."""
        for file in files:
            self._left.append(file)
            if is_due(file) and (stored := await self._store(file)) is not None:
                is_late = self._copies.is_marked(file.record, "overtaken")
                for earlier in self._left[:-1] if stored.step is None else ():
                    if _supersedes(file.record, earlier.record) and not is_late:
                        await self._retry_or_overtake(earlier)
                await self._commit(file, stored)

    async def _retry_or_overtake(self, file: WaitingFile) -> None:
        """Give a failed file its last chance to be registered before the next one of its series."""
        if self._copies.is_marked(file.record, "overtaken"):
            return
        if (stored := await self._store(file)) is not None:
            await self._commit(file, stored)
        elif not file.done:
            self._copies.mark(file.record, "overtaken")
            name = _overtaken_name(file.record)
            logger.warning("%s. A later checkpoint is stored first, so this one will become %s", file.error, name)

    async def _store(self, file: WaitingFile) -> LoggedFile | None:
        """Return the record of the uploaded file; None if it has failed or needs no upload."""
        stored = None
        if not await self._is_done(file):
            try:
                stored = await self._registrar.store_copy(self._log, file.record)
            except StorageUnreachable:
                raise
            except UploadFailed as error:
                file.error = str(error)
        if await self._is_done(file):  # also if its copy was deleted meanwhile, and only part of it uploaded
            await self._commit(file, None)
            return None
        if stored is None:
            self._on_result(file)
        return stored

    async def _is_done(self, file: WaitingFile) -> bool:
        is_done = self._copies.is_marked(file.record, "done")
        return is_done or await self._registrar.is_committed(self._log, file.batch)

    async def _commit(self, file: WaitingFile, stored: LoggedFile | None) -> None:
        if stored is not None and self._copies.is_marked(stored, "overtaken"):
            stored = replace(stored, name=_overtaken_name(stored), model=False, aliases=[], keep=0)
        await self._registrar.commit_file(self._log, file.batch, stored, advance=file is self._left[0])
        self._copies.mark(file.record, "done")
        self._left.remove(file)
        file.done, file.error = True, ""
        self._on_result(file)


def _supersedes(later: LoggedFile, earlier: LoggedFile) -> bool:
    """Return True if two files are of one series, and not parts of the same checkpoint."""
    if later.name != earlier.name and same_series(earlier, later):
        directory = checkpoint_directory(later.name, later.pattern)
        return not directory or directory != checkpoint_directory(earlier.name, earlier.pattern)
    return same_series(earlier, later)


def _overtaken_name(record: LoggedFile) -> str:
    """Return a name under which a late checkpoint is neither the latest nor counted by ``keep=``."""
    return f"overtaken/{record.name}.{record.external_id[-8:]}"
