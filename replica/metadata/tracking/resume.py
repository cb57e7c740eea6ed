"""Runs that go on in another program: the same execution, with its past, and with one writer.

Whoever resumes a run takes a *turn*: a key whose revision tells the turns apart. What a run writes, its points
included, takes effect only while the turn is its own, so a program that was thought to be dead, and was not, can write
no more."""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from replica.client import Put
from replica.metadata.backend import Backend
from replica.metadata.errors import InvalidValue, RunLost, WrongState
from replica.metadata.model import COMPLETE, RUNNING, Execution, now_ms
from replica.metadata.storage.keys import trailing_id
from replica.metadata.storage.transaction import TransactionBuilder

NO_FENCE: Final = 0
"""That of a run which was never resumed."""


class ResumedRun(NamedTuple):
    """A run that was taken over."""

    execution: Execution
    turn: int
    """The fencing token."""
    contexts: list[int]


async def resume_run(backend: Backend, identity: int, lease: int, step: int | None) -> ResumedRun:
    """Have an execution run again, under a lease, without its points from a step on.

    Raises:
        WrongState: it is complete.
    """
    # Programs of earlier releases know of no turns.
    await backend.db.upgrade_layout()
    key = backend.keys.fence(identity)
    contexts: list[int] = []
    cut = step

    async def build(txn: TransactionBuilder) -> Execution:
        nonlocal contexts, cut
        before = await backend.writer.read_for_update(txn, identity)
        if not isinstance(before, Execution):
            raise InvalidValue(f"{before.label} is no execution")
        if before.state == COMPLETE:
            raise WrongState(f"{before.label} is {COMPLETE}: what it made is published, and it cannot go on")
        contexts = [trailing_id(item.key) for item in await txn.get_prefix(backend.keys.edges_of(identity, b"mc"))]
        earlier = await txn.get(key)
        steps = [step] if step is not None else []
        if earlier is not None and earlier.value:
            steps.append(int(earlier.value))  # whoever took points away has not finished
        cut = min(steps, default=None)
        typedef = await backend.types.type_in(txn, "execution", before.type)
        after = msgspec.structs.replace(before, state=RUNNING, error="", update_time_ms=now_ms(), revision=0)
        backend.writer.write(txn, typedef, before, after)
        running, living = backend.keys.run_markers(identity)
        txn.put(running)
        txn.put(living, lease=lease)
        txn.put(key, b"" if cut is None else b"%d" % cut)
        return after

    execution = await backend.db.transact("resume execution", build, reading=True)
    fence = execution.revision
    if cut is not None:
        await backend.truncator.truncate(identity, cut, fence)
        fence = await backend.points.write_owned(identity, [Put(key, b"")], fence) or 0
        if not fence:
            item = await backend.db.get_key(key)
            fence = 0 if item is None else item.mod_revision
    return ResumedRun(execution, fence, contexts)


async def require_fence(backend: Backend, txn: TransactionBuilder, identity: int, fence: int) -> None:
    """Only if nobody has resumed the run since. Raises `RunLost`."""
    key = backend.keys.fence(identity)
    if txn.reading:
        item = await txn.peek(key)
        if fence != (0 if item is None else item.mod_revision):
            raise RunLost(f"execution {identity} was resumed by another program, and goes on there")
    txn.require_unchanged(key, fence)
