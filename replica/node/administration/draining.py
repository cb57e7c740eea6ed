"""Draining: takes a replica out of client service without removing it from the cluster.

A drained replica keeps voting and replicating, but steps down whenever it becomes the leader, reports itself as not
serving, and redirects Synod's clients. It can then be stopped or inspected without causing an election.
etcd's clients cannot be redirected, and do not retry a write. So the gateway keeps serving them (`Availability.fault`).
If no other member serves, as after a crash, a drained replica leads and accepts all clients until one does.
Draining ends on request or with a restart.
"""

from __future__ import annotations

import asyncio
from typing import Final

from replica.consensus.interface import Yield
from replica.node.availability import Condition
from replica.node.cluster.peer_reports import find_serving_peer
from replica.node.engine import Engine
from replica.node.maintenance.housekeeping import Housekeeper
from replica.rpc import RpcError, Status
from replica.transport import Transport
from replica.wire import typed as wire

TRANSFER_TIMEOUT_S: Final = 5.0
"""How long to wait for another replica to become the leader."""

SEARCH_TIMEOUT_S: Final = 4.0
"""How long to wait for another member that serves. None does during an election."""

SEARCH_PAUSE_S: Final = 0.1


async def drain(
    engine: Engine, transport: Transport, housekeeper: Housekeeper, request: wire.DrainRequest
) -> wire.DrainReply:
    """Transfer leadership and close all client streams or, with ``request.undo``, resume service."""
    if not request.undo and Condition.DRAINED not in engine.availability:
        if len(engine.driver.configuration.members) == 1:
            raise RpcError(
                Status.FAILED_PRECONDITION,
                "this replica is the only member, so no other can serve its clients; nothing was changed",
            )
        await _require_serving_peer(engine, transport, housekeeper)
        try:
            async with asyncio.timeout(TRANSFER_TIMEOUT_S):
                await _transfer_leadership(engine)
        except TimeoutError:
            raise RpcError(
                Status.FAILED_PRECONDITION,
                f"no other replica became the leader within {TRANSFER_TIMEOUT_S:g} s; this one was not drained",
            ) from None
    engine.availability.is_last_resort = False
    if request.undo:
        engine.availability.clear(Condition.DRAINED)
    else:
        engine.availability.set(Condition.DRAINED)
        engine.sessions.close_all(wire.Code.UNAVAILABLE, engine.availability.reason)
    await housekeeper.poll()
    return wire.DrainReply(leader=engine.leader()[0])


async def _require_serving_peer(engine: Engine, transport: Transport, housekeeper: Housekeeper) -> None:
    """Raise `RpcError` if this replica serves clients, and no other does."""
    try:
        async with asyncio.timeout(SEARCH_TIMEOUT_S):
            while await find_serving_peer(engine, transport) is None:  # noqa: ASYNC110 - peers announce nothing
                await asyncio.sleep(SEARCH_PAUSE_S)
    except TimeoutError:
        if housekeeper.ready:
            raise RpcError(
                Status.FAILED_PRECONDITION,
                "no other member serves clients, so this replica was not drained: `synod status` shows which are "
                "drained or unreachable",
            ) from None


async def _transfer_leadership(engine: Engine) -> None:
    """Wait until another replica is the leader, if the protocol has one."""
    if engine.driver.capabilities.routing != "leader":
        return
    here = engine.config.replica
    while not engine.loop.halted and (leader := engine.driver.status().leader) in {None, here}:
        if leader == here:
            engine.loop.post(Yield())
        await engine.loop.until(lambda seen=leader: engine.driver.status().leader != seen)  # type: ignore[misc]
