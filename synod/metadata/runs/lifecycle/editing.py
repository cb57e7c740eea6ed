"""Changes to a run that any client may make, in any state: its name, its experiment and its parent."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from replica.client.errors import SynodError
from synod.metadata.backend import Backend
from synod.metadata.model import EXPERIMENT, is_deleted
from synod.metadata.model.errors import PartlyMoved, WrongState
from synod.metadata.objects.properties import validate_name
from synod.metadata.runs.lifecycle.experiments import ensure_experiment, read_experiment, write_membership
from synod.metadata.runs.lifecycle.moves import finish_moves, warn_if_running, with_artifact_uri, write_intent
from synod.metadata.runs.lifecycle.states import read_run
from synod.metadata.storage.keys import EdgeCode, trailing_id
from synod.metadata.storage.transaction import TransactionBuilder

ANCESTORS_MAX: Final = 30
"""A run with more ancestors gets no edge to its parent, because the check for a cycle reads them all."""


async def rename_run(backend: Backend, identity: int, name: str) -> None:
    """Rename a run. Its end time stays. Raises `NotFound`, `InvalidValue` and `AlreadyExists`."""

    async def build(txn: TransactionBuilder) -> None:
        before = await read_run(backend, txn, identity)
        await backend.writer.replace(txn, before, replace(before, name=validate_name("the name of a run", name)))

    await backend.db.transact("rename run", build, reading=True)


async def move_run(backend: Backend, identity: int, experiment: int | str, *, children: bool = True) -> None:
    """Move a run with its belongings. See `StoredRuns.move_run`."""
    await begin_move(backend, identity, experiment, children=children)
    await complete_moves(backend)


async def begin_move(backend: Backend, identity: int, experiment: int | str, *, children: bool) -> None:
    """Move a run to an active experiment, which is created if it is named. Call `complete_moves` next."""
    await backend.types.define_built_in(EXPERIMENT)

    async def build(txn: TransactionBuilder) -> None:
        before, target = await read_run(backend, txn, identity), experiment
        if isinstance(target, str):
            target = await ensure_experiment(backend, txn, target, await backend.db.serial())
        if target not in txn.created and is_deleted(found := await read_experiment(backend, txn, target)):
            raise WrongState(f"{found.label} is marked as deleted: restore it first")
        former = await write_membership(backend, txn, identity, target)
        await backend.writer.replace(txn, before, with_artifact_uri(before, former))
        await write_intent(backend, txn, identity, former, target, children=children)
        warn_if_running(txn, before)
        if is_deleted(before):
            txn.warnings.append(
                f"{before.label!r} has moved, but stays marked as deleted, so gc will collect it. To keep it, restore "
                "it and its children in the console's view Deleted"
            )

    await backend.db.transact("move run", build, reading=True)


async def complete_moves(backend: Backend) -> None:
    """Make the belongings follow the runs that this client has moved. Raises `PartlyMoved`."""
    try:
        await finish_moves(backend, backend.db.newest_revision)
    except SynodError as error:  # raising it would say that the move had no effect
        raise PartlyMoved(f"the move was interrupted: {error.reason}") from error


async def write_parent(backend: Backend, txn: TransactionBuilder, identity: int, parent: int | None) -> bool:
    """Replace the ``part`` edge of a run, with none if ``parent`` is a descendant. Returns True if it had one."""
    keys, is_new = backend.keys, identity in txn.created
    former = [] if is_new else await txn.get_prefix(keys.edges_of(identity, EdgeCode.PARENT_RUN))
    for key in (key for edge in former for key in keys.edge("part", identity, trailing_id(edge.key))):
        txn.delete(key)
    if parent is not None:
        ancestors = (
            () if is_new else await backend.writer.read_ancestors(txn, parent, EdgeCode.PARENT_RUN, ANCESTORS_MAX)
        )
        if identity not in ancestors and len(ancestors) <= ANCESTORS_MAX:
            await backend.writer.link(txn, "part", identity, parent)
    txn.touched[identity] = None
    return bool(former)
