"""Soft deletion: a mark that hides a run or an experiment until it is restored, or `gc` deletes it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeVar

from msgspec.structs import replace

from replica.metadata.backend import Backend
from replica.metadata.errors import NotFound
from replica.metadata.lifecycle.experiments import read_contexts, read_experiment
from replica.metadata.model import DELETED_PROPERTY, EXPERIMENT, Context, Execution, is_deleted, now_ms
from replica.metadata.properties import merge_properties
from replica.metadata.storage.codec import decode_object
from replica.metadata.storage.database import reclaiming
from replica.metadata.storage.keys import EdgeCode, type_number
from replica.metadata.storage.transaction import TransactionBuilder

T = TypeVar("T", Execution, Context)

CASCADE_RUNS: Final = 64
"""Runs that one transaction marks when their experiment is deleted or restored."""


def with_mark(obj: T, *, deleted: bool) -> T:
    """Return a run or an experiment with the mark of a soft deletion, or without it."""
    time_ms = now_ms()
    custom = merge_properties(obj.custom, {DELETED_PROPERTY: time_ms if deleted else None})
    # The update time of a run that has ended is its end time.
    return replace(obj, custom=custom, update_time_ms=time_ms if obj.type == EXPERIMENT else obj.update_time_ms)


async def write_mark(backend: Backend, txn: TransactionBuilder, obj: T, *, deleted: bool) -> None:
    """Add a soft deletion, or its reversal, to a transaction that has read the object."""
    if is_deleted(obj) != deleted:
        await backend.writer.replace(txn, obj, with_mark(obj, deleted=deleted))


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
    """Soft-delete or restore an experiment with all its runs. An interrupted call can be repeated."""
    db = backend.db
    members = backend.keys.edges_of(identity, EdgeCode.MEMBERS)

    async def cascade(ids: Sequence[int], experiment: int = 0) -> None:
        for at in range(0, len(ids), CASCADE_RUNS):
            await _mark_runs(backend, ids[at : at + CASCADE_RUNS], deleted=deleted, experiment=experiment)

    async def build(txn: TransactionBuilder) -> None:
        await write_mark(backend, txn, await read_experiment(backend, txn, identity), deleted=deleted)

    await cascade(await db.read_ids(members, db.newest_revision))
    with reclaiming(when=deleted):
        await db.transact("delete experiment" if deleted else "restore experiment", build, reading=True)
    # Runs may have been created or resumed until the experiment was deleted.
    revision = db.newest_revision
    current = await backend.reader.read_stored(await db.read_ids(members, revision), revision)
    await cascade([run.id for run in current if isinstance(run, Execution) and is_deleted(run) != deleted], identity)


async def _mark_runs(backend: Backend, ids: Sequence[int], *, deleted: bool, experiment: int = 0) -> int:
    """Mark those of the objects that are runs, unless ``experiment`` has lost that mark. Returns their number."""
    keys = [backend.keys.object(each) for each in ids]

    async def build(txn: TransactionBuilder) -> int:
        await txn.prefetch(keys)
        if experiment and is_deleted(await read_experiment(backend, txn, experiment)) != deleted:
            return 0
        items = [await txn.get(key) for key in keys]
        runs = [run for run in map(decode_object, filter(None, items)) if isinstance(run, Execution)]
        for run in runs:
            await write_mark(backend, txn, run, deleted=deleted)
        return len(runs)

    with reclaiming(when=deleted):
        return await backend.db.transact("delete run" if deleted else "restore run", build)
