"""The transaction that creates a run."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from replica.client import KeyValue
from synod.metadata.backend import Backend
from synod.metadata.model import DEFAULT_EXPERIMENT, EXPERIMENT, RUN_TYPE, RUNNING, SERIAL_BITS, Execution, is_deleted
from synod.metadata.model.errors import NotFound
from synod.metadata.model.homes import IMPLICIT_ROLE
from synod.metadata.objects.writer import new_object
from synod.metadata.runs.attempts.forks import link_to_source
from synod.metadata.runs.lifecycle.experiments import ensure_experiment, experiments_of
from synod.metadata.runs.lifecycle.records import Begin
from synod.metadata.runs.lifecycle.states import UNLEASED, write_run
from synod.metadata.runs.lifecycle.trash import revive_experiments
from synod.metadata.storage.transaction import TransactionBuilder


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
    link, source = ({}, None) if begin.fork is None else await link_to_source(backend, begin.fork)

    async def build(txn: TransactionBuilder) -> Execution:
        typedef = await backend.types.type_in(txn, "execution", begin.type)
        created = new_object(
            Execution,
            typedef,
            serial,
            name=begin.name or begin.default_name,
            external_id=begin.external_id,
            properties=begin.properties,
            custom=begin.custom,
            state=RUNNING,
            create_time_ms=begin.time_ms,
        )
        await write_run(backend, txn, None, created, lease=lease)
        if source is not None:  # its deletion copies the beginning only to the forks that exist by then
            await txn.require_object(backend.keys, source.id)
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
        relatives = [] if source is None else [source.id]
        if begin.parent is not None:
            if (parent := await find_parent(backend, begin, txn.peek)) is None:
                raise NotFound(f"the parent run {begin.parent_external_id or begin.parent} is not in this store")
            await backend.types.expect_kind(parent, "execution")
            await backend.writer.link(txn, "part", created.id, parent)
            relatives.append(parent)
        await _write_memberships(backend, txn, created.id, begin, contexts, relatives=relatives)
        await backend.tags.write_tags(txn, created.id, begin.tags | link)
        if extend is not None:
            extend(txn, created.id)
        return created

    try:
        return await backend.db.transact("begin execution", build)
    except NotFound:
        if source is None or await backend.db.get_key(backend.keys.object(source.id)) is not None:
            raise
    return await create_run(backend, begin, lease, extend)  # now as a fork whose source is missing


async def _write_memberships(
    backend: Backend, txn: TransactionBuilder, run: int, begin: Begin, contexts: list[int], *, relatives: list[int]
) -> None:
    """Add a new run to its own contexts, and to the live experiments that it inherits from its parent or source."""
    inherited: set[int] = set()
    for relative in relatives if begin.inherits_experiments else ():
        inherited.update(each.id for each in await experiments_of(backend, txn, relative) if not is_deleted(each))
    inherited.difference_update(contexts)
    is_implicit = bool(inherited) and begin.default_is_implicit and begin.contexts == [DEFAULT_EXPERIMENT]
    for context in contexts:
        await backend.writer.link(txn, "member", run, context, IMPLICIT_ROLE if is_implicit else "")
    for experiment in sorted(inherited):
        await backend.writer.link(txn, "member", run, experiment)


async def write_reported_run(
    backend: Backend, txn: TransactionBuilder, serial: int, experiment: int, **fields: Any
) -> Execution:
    """Write a new run in any state for a client without a lease. While it is running, it never expires."""
    typedef = await backend.types.type_in(txn, "execution", RUN_TYPE)
    created = Execution(id=typedef.number << SERIAL_BITS | serial, type=RUN_TYPE, **fields)
    await write_run(backend, txn, None, created, lease=UNLEASED)
    await backend.writer.link(txn, "member", created.id, experiment)
    return created


async def find_parent(
    backend: Backend, begin: Begin, read: Callable[[bytes], Awaitable[KeyValue | None]]
) -> int | None:
    """Return the id of a run's parent, or None if that has not reached the store."""
    parent = begin.parent_external_id or begin.parent
    if not isinstance(parent, str):
        return parent
    item = await read(backend.keys.spool(begin.parent_spool)) if begin.parent_spool else None
    item = item or await read(backend.keys.external(parent))
    return None if item is None else int(item.value)


def record_spool(backend: Backend, key: str, txn: TransactionBuilder, identity: int) -> None:
    """Record a spool's run, for its children, and so that no copy of the spool creates the run again once deleted."""
    txn.put(backend.keys.spool(key), b"%d" % identity)
