"""Taking a replica out of service without taking it out of the cluster.

A drained replica goes on voting and keeps its copy of the data, but gives up leadership whenever it comes to it, says
that it does not serve, and sends its clients to the others. It can then be stopped, moved or looked into, and nobody
waits for an election or a broken stream. It serves again when it is told to, or is started anew.
"""

from __future__ import annotations

import asyncio
from typing import Any, Final

import grpc

from replica.consensus.interface import Yield
from replica.node.cluster.host import Linked
from replica.node.maintenance.housekeeping import Housekeeper
from replica.wire import typed as wire

__all__ = ["drain"]

RELIEVED_S: Final = 5.0
"""How long it may take until another replica leads."""


async def drain(
    replica: Linked, housekeeping: Housekeeper, request: wire.DrainRequest, context: Any
) -> wire.DrainReply:
    """Send clients away and lead no more; or, with ``undo``, take part as before."""
    if not replica.begun:
        await context.abort(grpc.StatusCode.UNAVAILABLE, replica.unavailable())
    if not request.undo and not replica.drained:
        if len(replica.coordinator.configuration.members) == 1:
            await context.abort(
                grpc.StatusCode.FAILED_PRECONDITION,
                "this replica is the only member, and there is nobody to take over; nothing was changed",
            )
        try:
            async with asyncio.timeout(RELIEVED_S):
                await _relieved(replica)
        except TimeoutError:
            await context.abort(
                grpc.StatusCode.FAILED_PRECONDITION,
                f"nobody else has taken over within {RELIEVED_S:g} s; this replica goes on as before",
            )
    replica.drained = not request.undo
    if replica.drained:
        replica.sessions.close_all(wire.Code.UNAVAILABLE, replica.unavailable())
    await housekeeping.look_around()
    return wire.DrainReply(leader=replica.leader()[0])


async def _relieved(replica: Linked) -> None:
    """Return once another replica leads, where protocols have leaders."""
    if replica.coordinator.capabilities.routing != "leader":
        return
    here = replica.config.replica
    while not replica.loop.halted and (leader := replica.coordinator.status().leader) in {None, here}:
        if leader == here:
            replica.loop.post(Yield())
        await replica.loop.until(lambda seen=leader: replica.coordinator.status().leader != seen)  # type: ignore[misc]
