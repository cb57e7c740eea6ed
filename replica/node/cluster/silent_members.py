"""Confirms for a client that the member which does not answer it is gone (`replica.client.transport.failover`).

An election shows that a leader is gone. Nothing shows it of any other member, so this replica probes its links while a
client asks. The member is gone if not one byte comes from it during a round in which a quorum answers. So a slow
transfer is not silence, and a replica that is cut off itself accuses no other. Only latency depends on the answer.
"""

from __future__ import annotations

import asyncio
from typing import Final

from replica.consensus.interface import ReplicaId
from replica.consensus.membership import quorums_of
from replica.node.engine import Engine

from .links import PeerLinks

ROUND_MIN_S: Final = 0.24
ELECTION_TIMEOUT_SHARE: Final = 0.6
"""The length of a round. With the client's own wait, it is by default just over the shortest election timeout."""

STEPS: Final = 4
"""A round sleeps in steps, so that a blocked event loop reads its sockets before the round ends."""


class SilentMembers:
    """The rounds of probes. All clients that ask about one member share them."""

    def __init__(self, engine: Engine, links: PeerLinks) -> None:
        self._engine = engine
        self._links = links
        self._rounds: dict[ReplicaId, asyncio.Future[bool]] = {}

    async def wait_until_gone(self, suspect: ReplicaId) -> None:
        """Return once a round has found another member gone."""
        while True:
            if suspect not in self._rounds:
                self._rounds[suspect] = asyncio.get_running_loop().create_future()
                self._engine.spawn(self._run_round(suspect))
            if await asyncio.shield(self._rounds[suspect]):
                return

    async def _run_round(self, suspect: ReplicaId) -> None:
        engine, transport = self._engine, self._links.transport
        link, driver = engine.link_monitor.health[suspect], engine.driver
        configured_s = ELECTION_TIMEOUT_SHARE * getattr(driver.options, "election_timeout_min_s", 0.0)
        began, before = engine.clock(), transport.received_bytes()
        leader = driver.status().leader
        awaits_election = leader == suspect or (leader is None and driver.capabilities.routing == "leader")
        if not awaits_election:
            transport.probe_links()
        for _ in range(STEPS):
            await asyncio.sleep(link.timeout_s(max(ROUND_MIN_S, configured_s)) / STEPS)
        heard = {peer for peer, count in transport.received_bytes().items() if count and count != before.get(peer)}
        is_alive = suspect in heard or link.contact_at >= began or link.is_transferring(engine.clock())
        voters = {engine.config.replica, *heard}.intersection(driver.configuration.replicas)
        has_quorum = quorums_of(driver.spec, driver.configuration).phase2(voters)
        self._rounds.pop(suspect).set_result(has_quorum and not (is_alive or awaits_election))
