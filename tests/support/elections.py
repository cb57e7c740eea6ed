"""Starts the first election of an in-process cluster at once, so that tests do not wait for an election timeout."""

import asyncio

from replica.consensus.ballots import Ballot
from replica.consensus.interface import Received
from replica.consensus.multipaxos import messages as paxos
from replica.consensus.raft import messages as raft

ADMISSION_POLLS_MAX = 100
"""After this many polls the election timeout is about to expire anyway."""


async def elect_at_once(candidate, voters):
    """Send ``candidate`` a TimeoutNow from before the first ballot, once it and the other ``voters`` are admitted.

    A replica that has taken part in an election ignores it. Protocols without that message are left to their timers.
    """
    configuration = candidate.engine.driver.configuration
    sender = voters[0].config.replica
    match configuration.protocol:
        case "multipaxos" | "fpaxos":
            message = paxos.TimeoutNow(Ballot(configuration.epoch, 0, sender))
        case "raft":
            message = raft.TimeoutNow(0)
        case _:
            return
    for _ in range(ADMISSION_POLLS_MAX):
        if all(node.engine.driver.voting for node in (candidate, *voters)):
            candidate.engine.loop.post(Received(sender, message))
            return
        await asyncio.sleep(0.01)
