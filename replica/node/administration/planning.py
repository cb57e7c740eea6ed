"""Plans a membership change: computes the next configuration, and rejects a change that would lose the quorum.

`replica.consensus.membership` needs to know which members are up and which may vote. Each member is asked for the
first, because a connection stays open long after a machine has gone silent. Its handshake tells the second. A handshake
may be stale, so peers that could not vote then repeat it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import compress
from typing import Final

import msgspec

from replica.consensus.interface import Configuration, ConfigurationError, Member, Options, ReplicaId
from replica.consensus.membership import UnsafeChangeError, find_obstacle, plan_change, with_first_candidates
from replica.kv.features import LEVEL_7
from replica.node.cluster.links import PeerLinks
from replica.node.cluster.peer_reports import exclude_stalled_disks
from replica.node.config import parse_scalar, split_address
from replica.node.engine import Engine
from replica.node.persistence.replica_storage import ReplicaStorage
from replica.transport import Unanswered
from replica.wire import typed as wire

from .switch_preparation import CheckSwitch

HANDSHAKE_TIMEOUT_S: Final = 2.0
"""How long to wait for a peer's handshake before its previous one is used."""

ANSWER_TIMEOUT_S: Final = 2.0
"""A member that does not answer within this time, plus the round trips of a new connection, counts as down."""


class ChangePlanner:
    """Plans membership changes from this replica's view of its peers."""

    def __init__(self, engine: Engine, disk: ReplicaStorage, links: PeerLinks) -> None:
        self._engine = engine
        self._disk = disk
        self._links = links

    async def refresh_handshakes(self) -> None:
        """Update this replica's knowledge of which members may vote."""
        engine, transport, handshakes = self._engine, self._links.transport, self._links.handshakes
        if engine.driver.capabilities.routing == "leader" and not engine.is_leader():
            return  # the change will be rejected anyway
        others = frozenset(engine.driver.configuration.replicas) - {engine.config.replica}

        def links_complete() -> bool:
            """Return True unless a link is up in only one direction, or its handshake is pending."""
            states = {peer: state for peer, state in transport.peers().items() if peer in others}
            active = (peer for peer, state in states.items() if state.heard or state.connected)
            return all(states[peer].heard and states[peer].connected and peer in handshakes for peer in active)

        await engine.loop.until_timeout(links_complete, HANDSHAKE_TIMEOUT_S)
        inbound = {peer for peer, state in transport.peers().items() if state.heard}
        stale = {peer: each.connection for peer, each in handshakes.items() if peer in inbound and not each.admitted}
        if stale:
            transport.greet_again(frozenset(stale))
            await engine.loop.until_timeout(
                lambda: all(handshakes[peer].connection != before for peer, before in stale.items()),
                HANDSHAKE_TIMEOUT_S,
            )

    def plan(self, request: wire.ReplaceMemberRequest, up: frozenset[ReplicaId]) -> Sequence[Configuration]:
        """Return the configurations to go through; none if the members are already as requested.

        A request with ``in_steps`` is idempotent: finished steps are skipped. Raises `UnsafeChangeError` and
        `ConfigurationError`.
        """
        configuration = self._engine.driver.configuration
        remove, add = request.remove, request.add
        if request.in_steps and add and _is_member(configuration, request):
            add = 0
            if not remove or remove in configuration.retired:
                return ()
        options: Options = {name: parse_scalar(text) for name, text in request.options.items()}
        used_ids = {*configuration.replicas, *configuration.retired, *self._disk.storage.log.peer_disks}
        steps = plan_change(
            self._engine.driver.spec,
            configuration,
            remove=remove,
            newcomer=_new_member(request, used_ids) if add else None,
            options=options,
            up=up,
            voting=self._voting(),
        )
        if len(steps) > 1 and not request.in_steps:
            raise UnsafeChangeError(
                f"replica {add} cannot replace replica {remove} in one step while so many members are down: add "
                f"replica {add} first, and remove replica {remove} when it serves (`synod member replace` does both)"
            )
        return steps

    def name_candidates(self, following: Configuration, up: frozenset[ReplicaId]) -> Configuration:
        """Return ``following`` with its first candidates, if the feature level allows that."""
        engine = self._engine
        if engine.features.level < LEVEL_7:
            return following
        return with_first_candidates(engine.driver.spec, following, engine.config.replica, up & self._voting())

    def check_quorum(self, following: Configuration, up: frozenset[ReplicaId]) -> str:
        """Return why ``following`` would have no quorum; empty if it would. New members count as up."""
        driver = self._engine.driver
        added = frozenset(following.replicas) - frozenset(driver.configuration.replicas)
        return find_obstacle(driver.spec, following, up=up | added, voting=self._voting())

    async def find_live_members(self) -> frozenset[ReplicaId]:
        """Return this replica, and the connected members that say now that they take part in the protocol."""
        connected = [each for each, peer in self._links.transport.peers().items() if peer.connected]
        answers = await asyncio.gather(*map(self._is_live, connected))
        up = {self._engine.config.replica, *compress(connected, answers)}
        return await exclude_stalled_disks(self._engine, self._links.transport, up)

    async def _is_live(self, peer: ReplicaId) -> bool:
        engine, transport = self._engine, self._links.transport
        timeout_s = ANSWER_TIMEOUT_S + 2 * engine.link_monitor.health[peer].timeout_s(0.0)
        # Checking a switch to the current configuration changes nothing, and a replica out of service refuses it.
        request = msgspec.msgpack.encode(CheckSwitch(engine.driver.configuration))
        try:
            await transport.ask(peer, request, timeout_s=timeout_s)
        except (Unanswered, OSError) as error:
            engine.log.info("a member counts as down for the membership change", peer=peer, problem=str(error))
            return False
        return True

    def _voting(self) -> frozenset[ReplicaId]:
        admitted = {each for each, handshake in self._links.handshakes.items() if handshake.admitted}
        return frozenset(admitted | ({self._engine.config.replica} if self._disk.storage.log.admitted else set()))


def _is_member(configuration: Configuration, request: wire.ReplaceMemberRequest) -> bool:
    member = configuration.member(request.add)
    return member is not None and member.peer_address == request.peer_address


def _new_member(request: wire.ReplaceMemberRequest, used_ids: set[ReplicaId]) -> Member:
    if request.add in used_ids:
        raise ConfigurationError(
            f"add: replica id {request.add} has been used in this cluster; ids are never used again"
        )
    for name in ("peer_address", "client_address"):
        try:
            split_address(getattr(request, name))
        except ValueError as error:
            raise ConfigurationError(f"{name}: {error}") from None
    return Member(
        replica=request.add,
        peer_address=request.peer_address,
        client_address=request.client_address,
        region=request.region,
        zone=request.zone,
    )
