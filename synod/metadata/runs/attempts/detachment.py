"""Makes an attempt a run of its own. Each step may be repeated, since the new objects have derived external ids."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial

from synod.metadata.assets.media_names import step_of
from synod.metadata.backend import Backend
from synod.metadata.metrics.archive import Entry
from synod.metadata.metrics.journal import missing_points
from synod.metadata.metrics.names import is_system_metric
from synod.metadata.model import (
    DETAILS_PROPERTY,
    FAILED,
    FILE_TYPE,
    MODEL_TYPE,
    REPEATED_NAMES,
    RUNNING,
    Artifact,
    Execution,
)
from synod.metadata.model.errors import AlreadyExists, NotFound, WrongState, logger
from synod.metadata.model.results import RunAttempt
from synod.metadata.objects.file_registry import path_of
from synod.metadata.objects.params import put_params
from synod.metadata.runs.attempts.creation import create_run
from synod.metadata.runs.attempts.cut_off import split_cut_off
from synod.metadata.runs.attempts.forks import ATTEMPT_TAG, SOURCE_TAG, STEP_TAG, link_tags
from synod.metadata.runs.attempts.history import UNKNOWN, HistoryEdit, RunHistory, edit_history, sort_entries
from synod.metadata.runs.attempts.key_lookup import external_id_for
from synod.metadata.runs.attempts.media import (
    ATTEMPT_PROPERTY,
    DEFAULT_STEP_PROPERTY,
    attempt_of,
    read_hidden_media,
    read_media,
    write_media,
)
from synod.metadata.runs.lifecycle.records import Begin
from synod.metadata.runs.lifecycle.states import end_run
from synod.metadata.runs.scores.later_values import merge_notes, notes_of, with_later_values
from synod.metadata.storage.keys import EdgeCode
from synod.metadata.storage.transaction import TransactionBuilder


async def detach(backend: Backend, history: RunHistory, described: RunAttempt) -> Execution:
    """See `AsyncMetadata.detach_attempt`."""
    source, attempt = history.run, history.attempts[described.number - 1].id
    if described.state == RUNNING:
        raise WrongState(f"attempt {described.number} of {source.label} is running: wait for its end, or cancel it")
    begin = await _describe_run(backend, history, described)
    try:
        run = (await create_run(backend, begin, 0)).id
    except AlreadyExists:
        item = await backend.db.get_key(backend.keys.external(begin.external_id or ""))
        if item is None:
            raise
        run = int(item.value)
    await put_params(backend.db, "log parameters", run, described.params)
    await edit_history(backend, run, partial(_plan_copy, history, attempt))
    await backend.merger.merge(run)
    files = (await read_hidden_media(backend, history))[attempt]
    for step, file in await read_media(backend, source.id, history.revision):
        if attempt_of(step, file.custom, history.owners) == attempt:
            files.append(file)
    for file in files:
        try:
            await backend.db.transact("log artifact", partial(_write_copy, backend, run, file), reading=True)
        except AlreadyExists:
            continue
        except WrongState as error:
            logger.warning("%s is left out: %s", file.name, error.reason)
    await _move_cut_off(backend, history, attempt, run)
    revision = await backend.summaries.with_summaries(backend.db.newest_revision, None)
    (summaries,) = await backend.summaries.read([run], None, revision)
    end_ms = max([described.time_ms, *(summary.time_ms for summary in summaries)])
    state = FAILED if described.state == UNKNOWN else described.state
    await end_run(backend, run, state, described.error, fence=0, time_ms=end_ms)
    await edit_history(backend, source.id, partial(_plan_separation, attempt))
    detached = await backend.reader.get(run)
    assert isinstance(detached, Execution)
    return detached


async def _describe_run(backend: Backend, history: RunHistory, described: RunAttempt) -> Begin:
    """Describe the run that an attempt becomes.

    The first attempt inherits the run's own link to a source, if there is one. A later one is a fork of the old run at
    its first step, unless it started over: with ``step=0``, or without a step by logging the steps 0 or 1 again.
    """
    source, revision, position = history.run, history.revision, described.number - 1
    attempt = history.attempts[position].id
    contexts, parents = [
        await backend.db.read_ids(backend.keys.edges_of(source.id, code), revision)
        for code in (EdgeCode.CONTEXTS, EdgeCode.PARENT_RUN)
    ]
    tags: dict[str, str | None] = {}
    has_started_over = described.step is None and any(
        entry.attempt == attempt and entry.point.step <= 1
        for name in history.claims.names
        for entry in history.claims.entries(name)
    )
    if position == 0:
        source_tags = await backend.tags.tags(source.id, at=revision)
        tags = {name: source_tags.get(name) for name in (SOURCE_TAG, STEP_TAG, ATTEMPT_TAG)}
    elif described.first_step and not has_started_over:
        tags = link_tags(source, described.first_step, history.attempts[position - 1].id)
    name = described.name or source.name
    if name is not None and source.type not in REPEATED_NAMES:
        name = f"{name}~attempt-{described.number}"
    return Begin(
        type=source.type,
        name=name,
        external_id=external_id_for(f"\0{source.id} {source.create_time_ms}", attempt),
        contexts=[*contexts],
        parent=next(iter(parents), None),
        tags=tags,
        time_ms=described.time_ms,
    )


async def _move_cut_off(backend: Backend, history: RunHistory, attempt: str, run: int) -> None:
    """Move the attempt's cut-off versions and files to its new run, which gets the inputs for their lineage."""
    source, revision = history.run.id, history.revision
    outputs = await backend.reader.neighbours(source, EdgeCode.OUTPUTS, revision, Artifact)
    moved = split_cut_off(filter(_can_move, outputs), history.attempts)[1].get(attempt, [])
    if not moved:
        return
    later = merge_notes(await backend.db.read_prefix(notes_of(backend, source), revision))

    async def link_input(used: int, role: str, txn: TransactionBuilder) -> None:
        await backend.writer.link(txn, "input", used, run, role)

    async def move(identity: int, txn: TransactionBuilder) -> None:
        edge = await txn.get(backend.keys.edge_at(source, EdgeCode.OUTPUTS, identity))
        if edge is None:
            return
        output = await backend.assets.read_artifact(txn, identity)
        await backend.writer.link(txn, "output", run, identity, edge.value.decode())
        for key in backend.keys.edge("output", source, identity):
            txn.delete(key)
        # This also outdates a deletion of the old run that has planned to take the output with it.
        await backend.writer.replace(txn, output, with_later_values(output, later))

    for used in await backend.reader.read_edges(source, EdgeCode.INPUTS, revision):
        with suppress(NotFound, WrongState):  # it has been purged
            await backend.db.transact("put input", partial(link_input, used.source, used.role))
    for output in moved:
        with suppress(NotFound, WrongState):
            await backend.db.transact("put output", partial(move, output.id), reading=True)


def _can_move(output: Artifact) -> bool:
    """Return False for media, which are copied, and for what MLflow's clients find through its run's directory."""
    path = path_of(output)
    is_native = path is not None and path.kind != "mlflow" and DETAILS_PROPERTY not in output.custom
    return is_native and output.type in {FILE_TYPE, MODEL_TYPE} and step_of(output.name, output.custom) is None


async def _plan_copy(source: RunHistory, attempt: str, target: RunHistory) -> HistoryEdit:
    edit = HistoryEdit(target, target.attempts)
    for name in {*await source.names(), *await target.names()}:
        stored = await target.entries(name)
        wanted = [] if is_system_metric(name) else await source.points_of(attempt, name)
        missing = missing_points(wanted, (entry.point for entry in stored))
        copies = [Entry(point, target.attempts[0].id) for point in missing]
        edit.set_entries(name, stored, sort_entries(stored + copies, ()))
    return edit


async def _write_copy(backend: Backend, run: int, file: Artifact, txn: TransactionBuilder) -> None:
    """Give a run a file that shares its bytes with another."""
    await write_media(
        backend,
        txn,
        run,
        file.name or "",
        step_of(file.name, file.custom) or 0,
        uri=file.uri,
        digest=file.digest,
        external_id="f-" + external_id_for(str(run), file.name or ""),
        properties={
            name: value for name, value in file.custom.items() if name not in {ATTEMPT_PROPERTY, DEFAULT_STEP_PROPERTY}
        },
    )


async def _plan_separation(attempt: str, history: RunHistory) -> HistoryEdit:
    ids = [each.id for each in history.attempts]
    edit, later = HistoryEdit(history, history.attempts), set(ids[ids.index(attempt) + 1 :])
    for name in await history.names():
        stored = await history.entries(name)
        edit.set_entries(name, stored, stored if is_system_metric(name) else separate(stored, attempt, later))
    return edit


def separate(entries: Sequence[Entry], attempt: str, later: Collection[str]) -> list[Entry]:
    """Hide an attempt's points of a metric from the first step on that a later attempt shows."""
    steps = (entry.point.step for entry in entries if entry.attempt in later and not entry.hidden)
    cut = min(steps, default=math.inf)
    return [
        entry._replace(hidden=True) if entry.attempt == attempt and entry.point.step >= cut else entry
        for entry in entries
    ]
