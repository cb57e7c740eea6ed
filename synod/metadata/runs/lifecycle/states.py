"""The states of a run: who may change them, and the one function that writes them."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from synod.metadata.backend import Backend
from synod.metadata.model import (
    COMPLETE,
    END_TIME,
    FAILED,
    LEASE_ENDED,
    RUN_TYPE,
    RUNNING,
    SCHEDULED,
    Execution,
    is_deleted,
    now_ms,
)
from synod.metadata.model.errors import InvalidValue, RunLost, resumed_elsewhere
from synod.metadata.objects.properties import merge_properties
from synod.metadata.objects.writer import updated_object
from synod.metadata.runs.lifecycle.records import End, Header
from synod.metadata.runs.lifecycle.trash import revive
from synod.metadata.storage.codec import decode_object
from synod.metadata.storage.transaction import TransactionBuilder

UNLEASED: Final = -1
"""In place of a lease: the liveness key never expires, because MLflow's clients send no heartbeat."""


async def read_run(backend: Backend, txn: TransactionBuilder, identity: int) -> Execution:
    """Read a run, and require that it is unchanged at commit. Raises `NotFound`, or `InvalidValue` if it is no run."""
    found = await backend.writer.read_for_update(txn, identity)
    if not isinstance(found, Execution):
        raise InvalidValue(f"{found.label} is not an execution")
    return found


async def require_fence(backend: Backend, txn: TransactionBuilder, identity: int, fence: int) -> None:
    """Make a transaction conditional on a run's fencing token. Raises `RunLost`."""
    key = backend.keys.fence(identity)
    if txn.reading:
        item = await txn.peek(key)
        if fence != (0 if item is None else item.mod_revision):
            raise resumed_elsewhere(identity)
    txn.require_unchanged(key, fence)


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
        after = await revive(backend, txn, before) if is_deleted(before) else before
        await write_state(backend, txn, before, replace(after, state=RUNNING, error=""), lease=lease)

    await backend.db.transact("reclaim execution", build, prefetch=run_keys(backend, header.id))


async def write_result(
    backend: Backend, txn: TransactionBuilder, header: Header, end: End, *, needs_lease: bool
) -> bool:
    """End a run for its owner. If another client has ended it, return False, or for a success raise `RunLost`."""
    before = await require_owned_run(backend, txn, header)
    if not is_unfinished(before):
        if end.state == COMPLETE:
            raise RunLost(f"execution {header.id} is {before.state}")
        return False
    if end.state == COMPLETE and needs_lease:
        await txn.require_present(backend.keys.run_markers(header.id)[1], lambda: lease_ended(header.id))
    properties = dict(end.properties)
    if header.attempt is not None and "duration_s" in properties and before.type == RUN_TYPE:
        properties["duration_s"] = round(before.properties.get("duration_s", 0.0) + properties["duration_s"], 3)
    typedef = await backend.types.type_in(txn, "execution", before.type)
    changes = {"properties": properties, "custom": end.custom}
    after = updated_object(typedef, before, changes, state=end.state, error=end.error)
    # It was deleted while it looked like a failure. Only the wall clocks of two hosts could say that it had ended by
    # then, and `gc` would take what it has logged since.
    if is_deleted(before) and not await _is_leased(backend, txn, before):
        after = await revive(backend, txn, after)
    await write_state(backend, txn, before, after, time_ms=end.time_ms)
    return True


async def end_run(
    backend: Backend,
    identity: int,
    state: str,
    error: str,
    *,
    dead: bool = False,
    fence: int | None = None,
    time_ms: int = 0,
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
        return await write_state(backend, txn, before, replace(before, state=state, error=error), time_ms=time_ms)

    inputs = [*run_keys(backend, identity), backend.keys.run_markers(identity)[1]]
    return await backend.db.transact("end execution", build, prefetch=inputs)


async def report_state(backend: Backend, txn: TransactionBuilder, before: Execution, after: Execution) -> Execution:
    """Write a run whose state comes from a client without a lease, such as MLflow's. It may reopen an ended run.

    It cannot complete a run that a live process holds: a logger inside that process reports only its own end.
    """
    if (before.state, after.state) == (RUNNING, COMPLETE) and await _is_leased(backend, txn, before):
        return await backend.writer.replace(txn, before, replace(before, name=after.name))
    is_held = after.state == RUNNING and await txn.get(backend.keys.run_markers(before.id)[1]) is not None
    return await write_run(backend, txn, before, after, lease=None if is_held else UNLEASED)


async def report_attributes(
    backend: Backend, txn: TransactionBuilder, before: Execution, after: Execution
) -> Execution:
    """Write a run that keeps its state, and return it as readers see it: failed if its process has died."""
    await backend.writer.replace(txn, before, after)
    if after.state == RUNNING and await txn.get(backend.keys.run_markers(before.id)[1]) is None:
        return replace(after, state=FAILED, error=LEASE_ENDED)
    return after


async def _is_leased(backend: Backend, txn: TransactionBuilder, run: Execution) -> bool:
    liveness = await txn.get(backend.keys.run_markers(run.id)[1])
    return liveness is not None and bool(liveness.lease)


async def write_state(
    backend: Backend, txn: TransactionBuilder, before: Execution, after: Execution, *, lease: int = 0, time_ms: int = 0
) -> Execution:
    """Write a state that the run has had since ``time_ms``, or from now on. See `write_run`."""
    custom = merge_properties(after.custom, dict.fromkeys((END_TIME, SCHEDULED)))  # they describe an earlier state
    after = replace(after, custom=custom, update_time_ms=time_ms or now_ms())
    return await write_run(backend, txn, before, after, lease=lease)


async def write_run(
    backend: Backend, txn: TransactionBuilder, before: Execution | None, after: Execution, *, lease: int | None
) -> Execution:
    """Write a new run, or one that is unchanged since it was read, with the markers of its state.

    Args:
        lease: of a running run's liveness key. 0 gives it no such key, and None leaves the key as it is.
    """
    if before is None:
        await backend.writer.create(txn, await backend.types.type_in(txn, "execution", after.type), after)
    else:
        txn.require_unchanged(backend.keys.object(before.id), before.revision)
        after = await backend.writer.replace(txn, before, after)
    running, liveness = backend.keys.run_markers(after.id)
    if after.state == RUNNING:
        txn.put(running)
    elif before is not None:
        txn.delete(running)
    if after.state == RUNNING and lease:
        txn.put(liveness, lease=0 if lease == UNLEASED else lease)
    elif before is not None and (after.state != RUNNING or lease == 0):
        txn.delete(liveness)
    return after
