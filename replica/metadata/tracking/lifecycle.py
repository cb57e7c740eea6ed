"""The transactions that create a run, give it a new lease after the old one expired, and end it without outputs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

import msgspec

from replica.metadata.backend import Backend
from replica.metadata.errors import NotFound, RunLost
from replica.metadata.model import (
    DATASET_REFERENCE_TYPE,
    EXPERIMENT,
    FAILED,
    FILE_TYPE,
    LEASE_ENDED,
    LOGGED_MODEL_TYPE,
    REGISTERED_MODEL_TYPE,
    RUN_TYPE,
    RUNNING,
    Context,
    Execution,
    Kind,
    now_ms,
)
from replica.metadata.objects.writer import new_object
from replica.metadata.properties import validate_declarations
from replica.metadata.storage.codec import decode_object
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.tracking.records import Begin, Header
from replica.metadata.tracking.resume import require_fence

RUN_PROPERTIES: Final = {
    "command": str,
    "git_commit": str,
    "git_dirty": bool,
    "host": str,
    "user": str,
    "duration_s": float,
}

_BUILT_IN: Final[dict[str, tuple[Kind, dict[str, type], str]]] = {
    EXPERIMENT: ("context", {}, "an experiment, as runs name it"),
    RUN_TYPE: ("execution", RUN_PROPERTIES, "a run that start_run created"),
    FILE_TYPE: ("artifact", {}, "a file or directory that a run logged"),
    DATASET_REFERENCE_TYPE: ("artifact", {}, "a data set that a run logged as an input through MLflow's API"),
    LOGGED_MODEL_TYPE: ("artifact", {}, "a model that was logged through MLflow's API"),
    REGISTERED_MODEL_TYPE: ("context", {}, "the description and tags of a registered model"),
}


async def define_built_in(backend: Backend, name: str) -> None:
    """Define one of the package's own types on first use. Any other name is ignored."""
    if name in _BUILT_IN:
        kind, properties, description = _BUILT_IN[name]
        await backend.types.ensure_defined(name, validate_declarations(properties), kind, description)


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
        await define_built_in(backend, name)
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
        )
        created = msgspec.structs.replace(created, create_time_ms=begin.time_ms or created.create_time_ms)
        await backend.writer.create(txn, typedef, created)
        for role, artifact in begin.inputs:
            await backend.types.expect_kind(artifact, "artifact")
            await backend.writer.link(txn, "input", artifact, created.id, role)
        for each in begin.contexts:
            context = await _experiment(backend, txn, each, experiments[each]) if isinstance(each, str) else each
            await backend.types.expect_kind(context, "context")
            await backend.writer.link(txn, "member", created.id, context)
        if begin.parent is not None:
            parent = await _parent(backend, txn, begin.parent)
            await backend.types.expect_kind(parent, "execution")
            await backend.writer.link(txn, "part", created.id, parent)
        for tag, value in begin.tags.items():
            if value is not None:
                backend.tags.write_tag(txn, created.id, tag, None, value)
        running, liveness = backend.keys.run_markers(created.id)
        txn.put(running)
        if lease:
            txn.put(liveness, lease=lease)
        if extend is not None:
            extend(txn, created.id)
        return created

    return await backend.db.transact("begin execution", build)


async def _experiment(backend: Backend, txn: TransactionBuilder, name: str, serial: int) -> int:
    typedef = await backend.types.type_in(txn, "context", EXPERIMENT)
    item = await txn.peek(backend.keys.name(typedef.number, name))
    if item is not None:
        return int(item.value)
    created = new_object(Context, typedef, serial, name=name)
    await backend.writer.create(txn, typedef, created)
    return created.id


async def _parent(backend: Backend, txn: TransactionBuilder, parent: int | str) -> int:
    if isinstance(parent, int):
        return parent
    item = await txn.peek(backend.keys.external(parent))
    if item is None:
        raise NotFound(f"the parent run {parent} is not in this store")
    return int(item.value)


def run_keys(backend: Backend, identity: int) -> list[bytes]:
    """Return the keys that `require_owned_run` reads."""
    return [backend.keys.object(identity), backend.keys.fence(identity)]


async def require_owned_run(backend: Backend, txn: TransactionBuilder, header: Header) -> Execution:
    """Read the run, and make the transaction depend on its not being deleted or resumed. Raises `RunLost`."""
    key = backend.keys.object(header.id)
    await txn.prefetch(run_keys(backend, header.id))
    item = await txn.peek(key)
    found = None if item is None else decode_object(item)
    missing = RunLost(f"execution {header.id} was deleted, or belongs to another store")
    if not isinstance(found, Execution) or found.create_time_ms != header.created_ms:
        raise missing
    await txn.require_present(key, lambda: missing)
    await require_fence(backend, txn, header.id, header.turn)
    return found


async def read_owned_run(backend: Backend, header: Header) -> Execution:
    """Read a run as of this client's last request. Raises `RunLost` if it was deleted or resumed."""
    txn = TransactionBuilder(backend.db, reading=True, revision=backend.db.newest_revision)
    return await require_owned_run(backend, txn, header)


def is_unfinished(run: Execution) -> bool:
    """Return True unless the run has a result; an expired lease does not count as one."""
    return run.state == RUNNING or (run.state, run.error) == (FAILED, LEASE_ENDED)


def lease_ended(identity: int) -> RunLost:
    """Return the error for a run whose process was paused for longer than its lease."""
    return RunLost(
        f"execution {identity} is not running any more: its lease ended. md.resume({identity}) continues it, "
        "and with reclaim=True a paused process takes its run back by itself"
    )


async def reclaim_run(backend: Backend, header: Header, lease: int) -> None:
    """Put a run under a new lease. Raises `RunLost` if it was resumed, cancelled or deleted."""

    async def build(txn: TransactionBuilder) -> None:
        before = await require_owned_run(backend, txn, header)
        if not is_unfinished(before):
            raise RunLost(f"execution {header.id} is {before.state}")
        await write_state(backend, txn, before, msgspec.structs.replace(before, state=RUNNING, error=""))
        txn.put(backend.keys.run_markers(header.id)[1], lease=lease)

    await backend.db.transact("reclaim execution", build, prefetch=run_keys(backend, header.id))


async def end_run(
    backend: Backend, identity: int, state: str, error: str, *, dead: bool = False, fence: int | None = None
) -> Execution | None:
    """End an unfinished run from outside its process.

    Returns None, changing nothing, if it has ended, was resumed since ``fence``, or holds a lease although ``dead``.
    """

    async def build(txn: TransactionBuilder) -> Execution | None:
        item = await txn.peek(backend.keys.object(identity))
        liveness_item = await txn.get(backend.keys.run_markers(identity)[1])
        before = None if item is None else decode_object(item)
        if not isinstance(before, Execution) or not is_unfinished(before) or (dead and liveness_item is not None):
            return None
        if (before.state, before.error) == (state, error):
            return None
        if fence is not None:
            try:
                await require_fence(backend, txn, identity, fence)
            except RunLost:
                return None
        after = msgspec.structs.replace(before, state=state, error=error)
        return await write_state(backend, txn, before, after)

    inputs = [*run_keys(backend, identity), backend.keys.run_markers(identity)[1]]
    return await backend.db.transact("end execution", build, prefetch=inputs)


async def write_state(
    backend: Backend, txn: TransactionBuilder, before: Execution, after: Execution, time_ms: int = 0
) -> Execution:
    """Write a run's new state and its run markers, on condition that the run is unchanged since it was read."""
    txn.require_unchanged(backend.keys.object(before.id), before.revision)
    after = msgspec.structs.replace(after, update_time_ms=time_ms or now_ms(), revision=0)
    backend.writer.write(txn, await backend.types.type_in(txn, "execution", before.type), before, after)
    running, liveness = backend.keys.run_markers(before.id)
    if after.state == RUNNING:
        txn.put(running)
    else:
        txn.delete(running)
        txn.delete(liveness)
    return after
