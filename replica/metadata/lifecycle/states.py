"""The transactions that create a run, give it a new lease after the old one expired, and end it without outputs."""

from __future__ import annotations

import msgspec

from replica.metadata.backend import Backend
from replica.metadata.errors import RunLost
from replica.metadata.lifecycle.records import Header
from replica.metadata.lifecycle.resume import require_fence
from replica.metadata.model import (
    FAILED,
    LEASE_ENDED,
    RUNNING,
    Execution,
    now_ms,
)
from replica.metadata.storage.codec import decode_object
from replica.metadata.storage.transaction import TransactionBuilder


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
