"""Soft deletion: a mark that hides a run or an experiment until it is restored, or `gc` deletes it.

An experiment takes all its runs with it, except ``default``. A child or a fork is a member of that one merely because
it named no experiment, so **``default`` never takes a run that is in another live experiment**. Release 0.8.0 did mark
such runs, and recorded no `Cause`. They stay in the trash, as a user may have deleted them too, but `gc` spares them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Literal, TypeAlias, TypeVar, get_args

from msgspec.structs import replace

from synod.metadata.backend import Backend
from synod.metadata.model import (
    DEFAULT_EXPERIMENT,
    DELETED_PROPERTY,
    DELETION_CAUSE_PROPERTY,
    EXPERIMENT,
    Context,
    Execution,
    is_deleted,
    now_ms,
)
from synod.metadata.model.errors import NotFound
from synod.metadata.model.homes import find_other_home
from synod.metadata.objects.past_reader import earlier_states
from synod.metadata.objects.properties import merge_properties
from synod.metadata.runs.lifecycle.experiments import read_contexts, read_experiment, read_experiments_of_all
from synod.metadata.runs.lifecycle.moves import finish_moves
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.database import reclaiming
from synod.metadata.storage.keys import EdgeCode, type_number
from synod.metadata.storage.transaction import TransactionBuilder

T = TypeVar("T", Execution, Context)

Cause: TypeAlias = Literal["run", "experiment", "default"]
"""What was deleted: the run itself, one of its experiments, or the experiment ``default``."""

CASCADE_RUNS: Final = 64
"""Runs that one transaction marks when their experiment is deleted or restored."""


def cause_of(run: Execution | Context) -> Cause | None:
    """Return why a run is in the trash, if that is recorded."""
    recorded, time_ms = run.custom.get(DELETION_CAUSE_PROPERTY), run.custom.get(DELETED_PROPERTY)
    # An earlier release leaves the cause behind when it restores a run, so a cause names the time of its mark.
    return next((cause for cause in get_args(Cause) if recorded == [cause, time_ms]), None)


def with_cause(run: T, cause: Cause) -> T:
    """Return a run that is in the trash, with the reason."""
    return replace(run, custom=run.custom | {DELETION_CAUSE_PROPERTY: [cause, run.custom[DELETED_PROPERTY]]})


def with_mark(obj: T, *, deleted: bool) -> T:
    """Return a run or an experiment with the mark of a soft deletion, or without it."""
    time_ms = now_ms()
    custom = merge_properties(
        obj.custom, {DELETED_PROPERTY: time_ms if deleted else None, DELETION_CAUSE_PROPERTY: None}
    )
    # The update time of a run that has ended is its end time.
    return replace(obj, custom=custom, update_time_ms=time_ms if obj.type == EXPERIMENT else obj.update_time_ms)


async def write_mark(backend: Backend, txn: TransactionBuilder, obj: T, *, deleted: bool, cause: Cause = "run") -> None:
    """Add a soft deletion, or its reversal, to a transaction that has read the object."""
    after = obj if is_deleted(obj) == deleted else with_mark(obj, deleted=deleted)
    # A run that is deleted again keeps its time. It gets the new cause only if `gc` might spare it otherwise.
    if deleted and after.kind == "execution" and cause_of(after) in {None, "default"}:
        after = with_cause(after, cause)
    if after is not obj:
        await backend.writer.replace(txn, obj, after)


async def revive(
    backend: Backend, txn: TransactionBuilder, run: Execution, contexts: Sequence[int] | None = None
) -> Execution:
    """Restore the experiments of a run that is training again, and return the run as the caller must write it."""
    await revive_experiments(backend, txn, await read_contexts(backend, txn, run.id) if contexts is None else contexts)
    if is_deleted(run):
        txn.warnings.append(f"{run.label} was marked as deleted. It is restored, because its training has continued")
    return with_mark(run, deleted=False)


async def revive_experiments(backend: Backend, txn: TransactionBuilder, contexts: Sequence[int]) -> None:
    """Restore the deleted experiments among the contexts of a training. Their other runs stay deleted."""
    for identity in (each for each in contexts if each not in txn.created):
        await backend.types.expect_kind(identity, "context")
        if (await backend.types.type_named(type_number(identity), txn.revision)).name != EXPERIMENT:
            continue
        if is_deleted(experiment := await read_experiment(backend, txn, identity)):
            await write_mark(backend, txn, experiment, deleted=False)
            txn.warnings.append(
                f"{experiment.label} was marked as deleted. It is restored for a training; its other runs stay deleted"
            )


async def set_run_deleted(backend: Backend, identity: int, *, deleted: bool) -> None:
    """Soft-delete or restore a run. Raises `NotFound`."""
    if not await _mark_runs(backend, [identity], deleted=deleted):
        raise NotFound(f"there is no run {identity}")


async def set_experiment_deleted(backend: Backend, identity: int, *, deleted: bool) -> None:
    """Soft-delete or restore an experiment with its runs. An interrupted call can be repeated."""
    db = backend.db
    members = backend.keys.edges_of(identity, EdgeCode.MEMBERS)
    (named,) = await backend.reader.read_stored([identity], db.newest_revision)
    cause: Cause = "default" if named is not None and named.name == DEFAULT_EXPERIMENT else "experiment"

    async def cascade(ids: Sequence[int], experiment: int = 0) -> None:
        for at in range(0, len(ids), CASCADE_RUNS):
            await _mark_runs(backend, ids[at : at + CASCADE_RUNS], deleted=deleted, cause=cause, experiment=experiment)

    async def build(txn: TransactionBuilder) -> None:
        await write_mark(backend, txn, await read_experiment(backend, txn, identity), deleted=deleted)

    if deleted:
        with reclaiming():
            await finish_moves(backend, db.newest_revision)
    await cascade(await db.read_ids(members, db.newest_revision))
    with reclaiming(when=deleted):
        await db.transact("delete experiment" if deleted else "restore experiment", build, reading=True)
    # Runs may have been created or resumed until the experiment was deleted.
    revision = db.newest_revision
    current = await backend.reader.read_stored(await db.read_ids(members, revision), revision)
    await cascade([run.id for run in current if isinstance(run, Execution) and is_deleted(run) != deleted], identity)


async def _mark_runs(
    backend: Backend, ids: Sequence[int], *, deleted: bool, cause: Cause = "run", experiment: int = 0
) -> int:
    """Mark those of the objects that are runs, unless ``experiment`` has lost that mark. Returns their number."""
    keys = [backend.keys.object(each) for each in ids]

    async def build(txn: TransactionBuilder) -> int:
        await txn.prefetch(keys)
        if experiment and is_deleted(await read_experiment(backend, txn, experiment)) != deleted:
            return 0
        items = [await txn.get(key) for key in keys]
        runs = [run for run in map(decode_object, filter(None, items)) if isinstance(run, Execution)]
        if cause == "default":
            experiments = await read_experiments_of_all(backend, [run.id for run in runs], txn.revision)
            runs = [run for run in runs if _follows_default(run, experiments[run.id], deleted=deleted)]
        for run in runs:
            await write_mark(backend, txn, run, deleted=deleted, cause=cause)
        return len(runs)

    with reclaiming(when=deleted):
        return await backend.db.transact("delete run" if deleted else "restore run", build)


def _follows_default(run: Execution, experiments: Sequence[Context], *, deleted: bool) -> bool:
    """Return True if a run is deleted or restored with ``default``. It restores no shared run that it did not take."""
    if deleted:
        return not is_deleted(run) and find_other_home(experiments) is None
    return len(experiments) < 2 or cause_of(run) in {None, "default"}


async def find_taken_by_default(backend: Backend, runs: Sequence[Execution], revision: int) -> dict[int, Context]:
    """Return the runs that a deletion of ``default`` may have put in the trash, each with its live experiment."""
    doubtful = [run for run in runs if is_deleted(run) and cause_of(run) in {None, "default"}]
    if not doubtful:
        return {}
    experiments = await read_experiments_of_all(backend, [run.id for run in doubtful], revision)
    shared = {each.id for own in experiments.values() if len(own) > 1 for each in own}
    defaults = {identity for identity in shared if await _was_deleted_default(backend, identity, revision)}
    taken = {}
    for run in doubtful:
        others = [each for each in experiments[run.id] if each.id not in defaults]
        went_with_default = cause_of(run) == "default" or len(others) < len(experiments[run.id])
        if went_with_default and (home := find_other_home(others)) is not None:
            taken[run.id] = home
    return taken


async def with_derived_causes(backend: Backend, runs: Sequence[Execution], revision: int) -> dict[int, Execution]:
    """Return the runs that `gc` spares, with their cause, for a copy that lacks the history of ``default``."""
    taken = await find_taken_by_default(backend, runs, revision)
    return {run.id: with_cause(run, "default") for run in runs if run.id in taken}


async def _was_deleted_default(backend: Backend, identity: int, revision: int) -> bool:
    """Return True if an experiment was ever deleted as ``default``. The next training restores it without its runs."""
    item = await backend.db.get_key(backend.keys.object(identity), revision)
    states = [] if item is None else [item, *[each async for each in earlier_states(backend.db, item, revision)]]
    return any(each.name == DEFAULT_EXPERIMENT and is_deleted(each) for each in map(decode_object, states))
