"""The transaction that creates a run."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from replica.metadata.backend import Backend
from replica.metadata.errors import NotFound
from replica.metadata.lifecycle.experiments import ensure_experiment, experiments_of
from replica.metadata.lifecycle.records import Begin
from replica.metadata.lifecycle.states import write_run
from replica.metadata.lifecycle.trash import revive_experiments
from replica.metadata.model import EXPERIMENT, RUNNING, Execution, is_deleted
from replica.metadata.objects.writer import new_object
from replica.metadata.storage.transaction import TransactionBuilder


def built_in_types(begin: Begin) -> list[str]:
    """Return the types to pass to `define_built_in` before a run is created."""
    names_experiment = any(isinstance(context, str) for context in begin.contexts)
    return [begin.type, EXPERIMENT] if names_experiment else [begin.type]


async def prepare_run(backend: Backend, grant: Callable[[], Awaitable[int]] | None) -> int:
    """Fetch what a run needs in one round: types, serial numbers, the store's id and a lease. Returns that, or 0."""
    await backend.db.open_nearby()
    lease = asyncio.sleep(0, 0) if grant is None else grant()
    others = backend.types.learn_types(), backend.db.reserve_serials(), backend.files.identity.ensure()
    return (await asyncio.gather(lease, *others))[0]


async def create_run(
    backend: Backend, begin: Begin, lease: int, extend: Callable[[TransactionBuilder, int], None] | None = None
) -> Execution:
    """Create a ``RUNNING`` execution with its edges and tags. With ``lease`` 0 it has no heartbeat yet.

    ``extend`` adds to the transaction, given the run's id.
    """
    for name in built_in_types(begin):
        await backend.types.define_built_in(name)
    experiments = {each: await backend.db.serial() for each in begin.contexts if isinstance(each, str)}
    serial = await backend.db.serial()

    async def build(txn: TransactionBuilder) -> Execution:
        typedef = await backend.types.type_in(txn, "execution", begin.type)
        created = new_object(
            Execution,
            typedef,
            serial,
            name=begin.name,
            external_id=begin.external_id,
            properties=begin.properties,
            custom=begin.custom,
            state=RUNNING,
            create_time_ms=begin.time_ms,
        )
        await write_run(backend, txn, None, created, lease=lease)
        for role, artifact in begin.inputs:
            await backend.types.expect_kind(artifact, "artifact")
            await backend.writer.link(txn, "input", artifact, created.id, role)
        contexts = [
            await ensure_experiment(backend, txn, each, experiments[each]) if isinstance(each, str) else each
            for each in begin.contexts
        ]
        await revive_experiments(backend, txn, contexts)
        for context in contexts:
            await backend.types.expect_kind(context, "context")
            await backend.writer.link(txn, "member", created.id, context)
        if begin.parent is not None:
            parent = await _parent(backend, txn, begin.parent_external_id or begin.parent)
            await backend.types.expect_kind(parent, "execution")
            await backend.writer.link(txn, "part", created.id, parent)
            for inherited in await experiments_of(backend, txn, parent) if begin.inherits_experiments else ():
                if inherited.id not in contexts and not is_deleted(inherited):
                    await backend.writer.link(txn, "member", created.id, inherited.id)
        await backend.tags.write_tags(txn, created.id, begin.tags)
        if extend is not None:
            extend(txn, created.id)
        return created

    return await backend.db.transact("begin execution", build)


async def _parent(backend: Backend, txn: TransactionBuilder, parent: int | str) -> int:
    if isinstance(parent, int):
        return parent
    item = await txn.peek(backend.keys.external(parent))
    if item is None:
        raise NotFound(f"the parent run {parent} is not in this store")
    return int(item.value)
