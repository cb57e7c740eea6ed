"""What a spool cannot bring to the store: what a restore has lost, and the records of a process that was fenced."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Any, Final

from synod.metadata.backend import Backend
from synod.metadata.model import RESERVED
from synod.metadata.model.errors import NotFound
from synod.metadata.runs.attempts.rollback import existed_at, is_newer_than_restore, shares_ids
from synod.metadata.runs.lifecycle.records import Header
from synod.metadata.tracking.artifacts.files import is_stored
from synod.metadata.tracking.spooling.records import Cursor, Input, LoggedFile, Record, Tags
from synod.metadata.tracking.spooling.spool import Log

GAP_TAG: Final = "synod.restore_gap"
"""Marks a run that may lack records which it logged between a backup and its restore."""


def read_unsent(log: Log, cursor: Cursor) -> tuple[list[Record], Cursor]:
    """Return the user's tags, inputs and files after a cursor, and the end of the log."""
    unsent = []
    while (batch := log.read(cursor)) is not None:
        if describe_unsent(batch.records[0]):
            unsent.append(batch.records[0])
        cursor = Cursor(batch.segment, batch.end)
    return unsent, cursor


def describe_unsent(record: Record) -> list[str]:
    """Name what the user has logged in a record, if a run's earlier attempt has no place for it."""
    match record:
        case Tags(values):
            return [f"the tag {name!r}" for name in values if not name.startswith(RESERVED)]
        case Input(ref):
            return [f"the input {ref!r}"]
        case LoggedFile() if not record.registered:
            return [f"{record.name} (its files are at {record.uri})" if record.uri else record.name]
    return []


def predates_restore(record: LoggedFile, header: Header) -> bool:
    """Return True if a record's files were uploaded for the store as it was before a restore."""
    return header.restored_ms > 0 and not record.copy and f"/{header.store}/" not in record.uri


async def require_files(record: LoggedFile, options: Mapping[str, Any] | None) -> None:
    """Raise `NotFound` if the files of a record are gone, so that no version is registered without them."""
    if not await asyncio.to_thread(is_stored, record.uri, options):
        deleted = ", or were deleted by keep=" if record.keep else ""
        raise NotFound(f"they were lost in the restore{deleted}")


async def require_input(backend: Backend, header: Header, record: Input, identity: int, *, replay: bool) -> None:
    """Raise `NotFound` if a restore or a change of stores has given an input's id or name to another object."""
    store = backend.files.identity
    # A run that started in an outage does not know whether the store was restored before it got there.
    if not (header.restored_ms or (record.exact and store.id != store.original)):
        if replay and record.exact and not await existed_at(backend, identity, record.time_ms, exact=True):
            raise NotFound(f"the input {record.ref} was deleted, or belongs to another store")
        return
    time_ms = record.time_ms or header.created_ms  # release 0.4.0 recorded no time
    has_only_old_id = isinstance(record.ref, int) and not record.exact and time_ms < header.restored_ms
    is_unknown = has_only_old_id and (not shares_ids(backend, header) or await is_newer_than_restore(backend, identity))
    if is_unknown or not await existed_at(backend, identity, time_ms, exact=record.exact):
        raise NotFound(f"the input {record.ref} was lost in the restore")


async def report_gap(backend: Backend, header: Header, report: Callable[[str], object]) -> None:
    """Report that a log begins after the cursor that the restored store has for it."""
    await backend.tags.tag(header.id, {GAP_TAG: "true"})
    report(
        f"run {header.id}: some of what it logged between the backup and the restore is no longer in the spool, and "
        f"may be lost. The run has the tag {GAP_TAG}"
    )
