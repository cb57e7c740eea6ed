"""Has the metric points of idle runs merged, in every store that the console serves."""

from __future__ import annotations

import asyncio

from replica.kv.auth.records import Level
from replica.kv.operations import prefix_end
from synod.console.auth.rights import Caller
from synod.console.stores.callers import CallerPool
from synod.metadata.metrics import sweeper


async def keep_sweeping(callers: CallerPool) -> None:
    """Run until cancelled. The console has no credential of its own, so it uses a connection that may write."""
    while True:
        await asyncio.sleep(sweeper.CHECK_EVERY_S)
        by_store = {caller.metadata.keys.prefix: caller for caller in callers if _may_sweep(caller)}
        for caller in by_store.values():
            caller.metadata.backend.sweeper.start()


def _may_sweep(caller: Caller) -> bool:
    backend, rights = caller.metadata.backend, caller.rights
    if rights is None or not backend.db.layout_revision or not backend.sweeper.may_check:
        return False
    return rights.level >= Level.WRITE and rights.writable.covers(backend.keys.prefix, prefix_end(backend.keys.prefix))
