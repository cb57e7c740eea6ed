"""The transactions that create a run, take it back after its lease ended, and end it without outputs."""

from __future__ import annotations

from typing import Final

import msgspec

from replica.metadata.errors import NotFound, RunLost
from replica.metadata.model import EXPERIMENT, FAILED, FILE_TYPE, RUN_TYPE, RUNNING, Context, Execution, Kind
from replica.metadata.properties import validate_declarations
from replica.metadata.storage.database import LEASE_ENDED, decode_object, now_ms
from replica.metadata.storage.transaction import TransactionBuilder
from replica.metadata.tracking.records import Begin, Header
from replica.metadata.tracking.resume import Resuming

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
}


async def define_built_in(metadata: Resuming, name: str) -> None:
    """Define one of the package's own types on first use. Any other name is ignored."""
    if name in _BUILT_IN:
        kind, properties, description = _BUILT_IN[name]
        if metadata.known_type(kind, name) is None:
            await metadata._define(name, validate_declarations(properties), (), kind, description)


async def create_run(metadata: Resuming, begin: Begin, lease: int) -> Execution:
    """Create a ``RUNNING`` execution with its edges and tags. With ``lease`` 0 it has no heartbeat yet."""
    await metadata.open()
    await metadata.learn_types()
    await define_built_in(metadata, begin.type)
    experiments = {each: await metadata.serial() for each in begin.contexts if isinstance(each, str)}
    if experiments:
        await define_built_in(metadata, EXPERIMENT)
    serial = await metadata.serial()

    async def build(unit: TransactionBuilder) -> Execution:
        of = await metadata.type_in(unit, "execution", begin.type)
        made = metadata._made(
            Execution,
            of,
            serial,
            name=begin.name,
            external_id=begin.external_id,
            properties=begin.properties,
            custom=begin.custom,
            state=RUNNING,
        )
        made = msgspec.structs.replace(made, create_time_ms=begin.time_ms or made.create_time_ms)
        await metadata._create(unit, of, made)
        for role, artifact in begin.inputs:
            await metadata._expect_kind(artifact, "artifact")
            await metadata._link(unit, "input", artifact, made.id, role)
        for each in begin.contexts:
            context = await _experiment(metadata, unit, each, experiments[each]) if isinstance(each, str) else each
            await metadata._expect_kind(context, "context")
            await metadata._link(unit, "member", made.id, context)
        if begin.parent is not None:
            parent = await _parent(metadata, unit, begin.parent)
            await metadata._expect_kind(parent, "execution")
            await metadata._link(unit, "part", made.id, parent)
        for tag, value in begin.tags.items():
            if value is not None:
                metadata.write_tag(unit, made.id, tag, None, value)
        running, living = metadata.keys.run(made.id)
        unit.put(running)
        if lease:
            unit.put(living, lease=lease)
        return made

    return await metadata.carry_out("begin execution", build)


async def _experiment(metadata: Resuming, unit: TransactionBuilder, name: str, serial: int) -> int:
    of = await metadata.type_in(unit, "context", EXPERIMENT)
    item = await unit.look(metadata.keys.name(of.number, name))
    if item is not None:
        return int(item.value)
    made = metadata._made(Context, of, serial, name=name)
    await metadata._create(unit, of, made)
    return made.id


async def _parent(metadata: Resuming, unit: TransactionBuilder, parent: int | str) -> int:
    if isinstance(parent, int):
        return parent
    item = await unit.look(metadata.keys.external(parent))
    if item is None:
        raise NotFound(f"the parent run {parent} is not in this store")
    return int(item.value)


async def require_owned_run(metadata: Resuming, unit: TransactionBuilder, header: Header) -> Execution:
    """Read the run, and make the transaction depend on its not being deleted or resumed. Raises `RunLost`."""
    key = metadata.keys.object(header.id)
    item = await unit.look(key)
    found = None if item is None else decode_object(item)
    if not isinstance(found, Execution) or found.create_time_ms != header.created_ms:
        raise missing_run(header)
    await unit.present(key, lambda: missing_run(header))
    await metadata.own_turn(unit, header.id, header.turn)
    return found


def missing_run(header: Header) -> RunLost:
    """The error for a run that the store does not have."""
    return RunLost(f"execution {header.id} was deleted, or belongs to another store")


def is_unfinished(run: Execution) -> bool:
    """Return True unless the run has a result. The end of its lease is not one."""
    return run.state == RUNNING or (run.state, run.error) == (FAILED, LEASE_ENDED)


def lease_ended(identity: int) -> RunLost:
    """The error for a run whose process was paused for longer than its lease."""
    return RunLost(
        f"execution {identity} is not running any more: its lease ended. md.resume({identity}) continues it, "
        "and with reclaim=True a paused process takes its run back by itself"
    )


async def reclaim_run(metadata: Resuming, header: Header, lease: int) -> None:
    """Put a run under a new lease. Raises `RunLost` if it was resumed, cancelled or deleted."""

    async def build(unit: TransactionBuilder) -> None:
        before = await require_owned_run(metadata, unit, header)
        if not is_unfinished(before):
            raise RunLost(f"execution {header.id} is {before.state}")
        await write_state(metadata, unit, before, msgspec.structs.replace(before, state=RUNNING, error=""))
        unit.put(metadata.keys.run(header.id)[1], lease=lease)

    await metadata.carry_out("reclaim execution", build, reading=True)


async def end_run(
    metadata: Resuming, identity: int, state: str, error: str, *, dead: bool = False, turn: int | None = None
) -> Execution | None:
    """End an unfinished run from outside its process.

    Returns None, changing nothing, if it has ended, was resumed since ``turn``, or holds a lease although ``dead``.
    """

    async def build(unit: TransactionBuilder) -> Execution | None:
        item = await unit.look(metadata.keys.object(identity))
        life = await unit.get(metadata.keys.run(identity)[1])
        before = None if item is None else decode_object(item)
        if not isinstance(before, Execution) or not is_unfinished(before) or (dead and life is not None):
            return None
        if (before.state, before.error) == (state, error):
            return None
        if turn is not None:
            try:
                await metadata.own_turn(unit, identity, turn)
            except RunLost:
                return None
        after = msgspec.structs.replace(before, state=state, error=error)
        return await write_state(metadata, unit, before, after)

    return await metadata.carry_out("end execution", build, reading=True)


async def write_state(
    metadata: Resuming, unit: TransactionBuilder, before: Execution, after: Execution, time_ms: int = 0
) -> Execution:
    """Write a run's new state with the keys that mark it as running, if the run is unchanged since it was read."""
    unit.unchanged(metadata.keys.object(before.id), before.revision)
    after = msgspec.structs.replace(after, update_time_ms=time_ms or now_ms(), revision=0)
    metadata._write(unit, await metadata.type_in(unit, "execution", before.type), before, after)
    running, living = metadata.keys.run(before.id)
    if after.state == RUNNING:
        unit.put(running)
    else:
        unit.delete(running)
        unit.delete(living)
    return after
