"""Resumption of a run in another process, with fencing of the previous writer.

Resuming rewrites the run's fence key, whose revision is the new fencing token. Every write of a run, points included,
is conditional on its token, so a process that was wrongly presumed dead can no longer write.

What a step cuts off is first copied to the archive, and then removed from the curves.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Final, NamedTuple

import msgspec

from replica.client import Compare, Put
from replica.client.errors import Conflict
from synod.metadata.assets.media_names import STEP_PROPERTY
from synod.metadata.backend import Backend
from synod.metadata.metrics.archive import EntryPool, PointArchive
from synod.metadata.metrics.guard import OwnerGuard
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.metrics.points import CURVES_AT_ONCE
from synod.metadata.model import COMPLETE, LATER_FAILURE_TAG, RUNNING, TRACEBACK_TAGS, Execution, Point, is_deleted
from synod.metadata.model.errors import RunLost, WrongState, resumed_elsewhere
from synod.metadata.runs.attempts.cut_off import lowest_near_step
from synod.metadata.runs.attempts.history import attribute
from synod.metadata.runs.attempts.media import hide_media, read_media
from synod.metadata.runs.attempts.records import NO_FENCE, StepOwners, read_attempts, with_creator
from synod.metadata.runs.lifecycle.experiments import read_contexts
from synod.metadata.runs.lifecycle.states import read_run, write_state
from synod.metadata.runs.lifecycle.trash import revive
from synod.metadata.storage import archive_keys
from synod.metadata.storage.batching import map_concurrently
from synod.metadata.storage.keys import ArchiveSection
from synod.metadata.storage.transaction import TransactionBuilder

GUEST_ADVICE: Final = "An evaluation can use synod.get_run({run}).log() and .log_artifact(), which take no run over"


class _UnfinishedJournal(Conflict):
    """The run has a journal that must be applied before it is resumed."""


class ResumedRun(NamedTuple):
    """The state in which a resumed run continues."""

    execution: Execution
    turn: int
    """The fencing token."""
    contexts: list[int]


async def resume_run(
    backend: Backend,
    identity: int,
    lease: int,
    step: int | None,
    *,
    reopen: bool = False,
    extend: Callable[[TransactionBuilder, Execution], Awaitable[None]] | None = None,
    progress: Callable[[], None] = lambda: None,
    last_steps: dict[str, int] | None = None,
) -> ResumedRun:
    """Set an execution running again under a lease, and hide its points and media from ``step`` on.

    With ``lease`` 0 it has no heartbeat yet. ``extend`` adds to the transaction that fences the previous process.
    ``last_steps`` receives the end of each curve that reached `lowest_near_step`. Raises `WrongState`.
    """
    key, marker = backend.keys.fence(identity), backend.keys.archive(identity, ArchiveSection.MARKER)
    contexts: list[int] = []
    truncate_at, is_repeated = step, False
    failure_tags = (*TRACEBACK_TAGS, LATER_FAILURE_TAG) if reopen else TRACEBACK_TAGS  # only a complete run has that
    versions: dict[int, int] = {}  # that each attempt would give the fence key, by the revision of its reads

    async def build(txn: TransactionBuilder) -> Execution:
        nonlocal contexts, truncate_at, is_repeated
        before = await read_run(backend, txn, identity)
        journal = await txn.get(marker)
        if journal is not None and journal.value:
            raise _UnfinishedJournal(f"the attempts of {before.label} are being rewritten")
        if extend is not None:
            await extend(txn, before)
        if before.state == COMPLETE and not reopen:
            raise already_complete(before)
        contexts = await read_contexts(backend, txn, identity)
        earlier = await txn.get(key)
        versions[txn.revision] = 1 if earlier is None else earlier.version + 1
        steps = [step] if step is not None else []
        if earlier is not None and earlier.value:
            steps.append(int(earlier.value))  # an earlier truncation is unfinished
            is_repeated = True
        truncate_at = min(steps, default=None)
        txn.put(key, b"" if truncate_at is None else b"%d" % truncate_at)
        await backend.tags.write_tags(txn, identity, dict.fromkeys(failure_tags))
        after = msgspec.structs.replace(await revive(backend, txn, before, contexts), state=RUNNING, error="")
        return await write_state(backend, txn, before, after, lease=lease)

    inputs = (
        backend.keys.object(identity),
        key,
        marker,
        *(backend.keys.tag(identity, name) for name in failure_tags),
    )
    execution = None
    while execution is None:
        try:
            execution = await backend.db.transact("resume execution", build, prefetch=inputs)
        except _UnfinishedJournal:
            await backend.journals.finish(identity, progress)
    fence = execution.revision
    if truncate_at is not None:
        revision, ends = fence, {} if last_steps is None else last_steps
        while not await _hide(backend, execution, truncate_at, revision, progress, ends=ends, is_repeated=is_repeated):
            revision, is_repeated = await _finish_journals(backend, identity, progress), True
        version = versions[max(each for each in versions if each < fence)]
        fence = await _end_truncation(backend, identity, fence, version)
    return ResumedRun(execution, fence, contexts)


async def _finish_journals(backend: Backend, run: int, progress: Callable[[], None]) -> int:
    """Return a revision at which no edit of a run's history is under way."""
    while True:
        (marker,), revision = await backend.db.snapshot([backend.keys.archive(run, ArchiveSection.MARKER)])
        if marker is None or not marker.value:
            return revision
        await backend.journals.finish(run, progress)


async def _hide(
    backend: Backend,
    run: Execution,
    step: int,
    revision: int,
    progress: Callable[[], None],
    *,
    ends: dict[str, int],
    is_repeated: bool,
) -> bool:
    """Hide the points and media from ``step`` on that a run has at a revision, under the fence of its resume.

    Returns False if a sync has edited the history before all points were copied. That edit may have hidden or moved
    some of them, so that their copies would be duplicates. A later edit takes the copies into account (`HistoryEdit`).
    """
    db, keys, fence = backend.db, backend.keys, run.revision

    async def read_section(section: bytes) -> PointArchive:
        return PointArchive(item.value for item in await db.read_prefix(keys.archive(run.id, section), revision))

    attempts, claims, names, media = await asyncio.gather(
        read_attempts(backend, run.id, revision),
        read_section(ArchiveSection.CLAIMS),
        backend.points.metric_names(run.id, at=revision),
        read_media(backend, run.id, revision),
    )
    owners = StepOwners(with_creator(attempts, run.create_time_ms))
    earlier_copies = await read_section(ArchiveSection.HIDDEN) if is_repeated else PointArchive()
    hidden = PointArchive()

    async def copy(name: str) -> None:
        claimed, copied = EntryPool(claims.entries(name)), EntryPool(earlier_copies.entries(name))
        async for batch in backend.series.batches(run.id, name, revision, lowest_near_step(step)):
            ends[name] = batch[-1].step
            points = [point for point in batch if point.step >= step]
            hidden.add(name, (each for each in attribute(points, claimed, owners) if copied.take(each.point) is None))
            progress()
        progress()

    def copies_of(name: str) -> Iterator[Point]:
        return chain(hidden.points(name), earlier_copies.points(name))

    await map_concurrently(copy, [name for name in names if not is_system_metric(name)], CURVES_AT_ONCE)
    unedited = Compare(keys.archive(run.id, ArchiveSection.MARKER), "mod", "<", revision + 1)
    for key, block in archive_keys.name_blocks(ArchiveSection.HIDDEN, hidden.to_blocks(), revision).items():
        guard = OwnerGuard(db, run.id, fence)
        response, items = await guard.execute([Put(keys.archive(run.id, key), block)], [unedited])
        if not response.succeeded:
            guard.check(items)
            return False
        progress()
    await backend.truncator.truncate(run.id, step, fence, copies_of, progress)
    files = [file for logged_at, file in media if logged_at >= step]
    await hide_media(backend, run.id, files, owners, fence=fence, progress=progress)
    return True


def already_complete(run: Execution) -> WrongState:
    """Return the error for resuming a complete run."""
    deleted = ". It is marked as deleted: to reuse its key, delete it permanently" if is_deleted(run) else ""
    return WrongState(
        f"{run.label} is {COMPLETE}, so it cannot be resumed; pass reopen=True to continue it anyway{deleted}. "
        "A run is completed when the process that started it exits, also if that is a child process. "
        + GUEST_ADVICE.format(run=run.id)
    )


async def read_fence(backend: Backend, identity: int) -> int:
    """Return a run's current fencing token."""
    item = await backend.db.get_key(backend.keys.fence(identity))
    return NO_FENCE if item is None else item.mod_revision


async def next_step(backend: Backend, identity: int) -> int:
    """Return the step after the greatest one of a run that this client has just resumed; 0 if it has logged none."""
    revision = await backend.summaries.with_summaries(backend.db.newest_revision, None)
    (summaries,), media = await asyncio.gather(
        backend.summaries.read([identity], None, revision), read_media(backend, identity, revision)
    )
    steps = [summary.step for summary in summaries if not is_system_metric(summary.name)]
    steps += [step for step, file in media if STEP_PROPERTY in file.custom]
    return max(steps, default=-1) + 1


async def _end_truncation(backend: Backend, identity: int, fence: int, version: int) -> int:
    """Clear the step from this version of the fence key, and return the new fencing token. Raises `RunLost`."""
    key = backend.keys.fence(identity)
    with suppress(RunLost):  # a resend is fenced by its own first copy
        if revision := await backend.points.write_owned(identity, [Put(key, b"")], fence):
            return revision
    item = await backend.db.get_key(key)
    if item is None or item.value or item.version != version + 1:  # another resume would have kept the step
        raise resumed_elsewhere(identity)
    return item.mod_revision
