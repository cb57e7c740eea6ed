"""What a leader makes of a wish to change the members: the next configuration, or why it would be the last.

`replica.consensus.membership` judges a change by who is up and who may vote. A leader sees the first by its links. The
second it was told in each peer's greeting, which may be old: whoever was not admitted then is asked to greet again.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Final

from replica.consensus.interface import Configuration, ConfigurationError, Member, Options, ReplicaId
from replica.consensus.membership import UnsafeChangeError, find_obstacle, plan_change
from replica.node.cluster.host import Linked
from replica.node.config import parse_scalar, split_address
from replica.wire import typed as wire

__all__ = ["acquainted", "planned", "stranded"]

GREETING_S: Final = 2.0
"""How long a peer that is asked to greet again may take; then what it said before counts."""


async def acquainted(replica: Linked) -> None:
    """Return once this replica, if it may change them, knows as well as it can which of the members may vote."""
    led = replica.coordinator.capabilities.routing == "leader"
    if led and replica.coordinator.status().leader != replica.config.replica:
        return  # it will refuse in any case
    others = frozenset(replica.coordinator.configuration.replicas) - {replica.config.replica}

    def introduced() -> bool:
        """Is nobody halfway, a link up in one direction alone or a greeting on its way?"""
        states = {peer: state for peer, state in replica.transport.peers().items() if peer in others}
        halfway = (peer for peer, state in states.items() if state.heard or state.connected)
        return all(states[peer].heard and states[peer].connected and peer in replica.greetings for peer in halfway)

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(GREETING_S):
            await replica.loop.until(introduced)
    here = {peer for peer, state in replica.transport.peers().items() if state.heard}
    doubtful = {
        each: greeting.connection
        for each, greeting in replica.greetings.items()
        if each in here and not greeting.admitted
    }
    if not doubtful:
        return
    replica.transport.greet_again(frozenset(doubtful))

    def greeted() -> bool:
        return all(replica.greetings[each].connection != before for each, before in doubtful.items())

    try:
        async with asyncio.timeout(GREETING_S):
            await replica.loop.until(greeted)
    except TimeoutError:
        return


def planned(replica: Linked, request: wire.ReplaceMemberRequest) -> Sequence[Configuration]:
    """The configurations to go through; none when the members are what was asked for.

    Whoever asks for a change that may be made in steps may ask again for the same: what is done is not done again.
    Raises `UnsafeChangeError` and `ConfigurationError`.
    """
    configuration = replica.coordinator.configuration
    remove, add = request.remove, request.add
    if request.in_steps and add and _is_member(configuration, request):
        add = 0
        if not remove or remove in configuration.retired:
            return ()
    options: Options = {name: parse_scalar(text) for name, text in request.options.items()}
    found = plan_change(
        replica.coordinator.spec,
        configuration,
        remove=remove,
        newcomer=_newcomer(replica, request) if add else None,
        options=options,
        up=_up(replica),
        voting=_voting(replica),
    )
    if len(found) > 1 and not request.in_steps:
        raise UnsafeChangeError(
            f"replica {add} cannot take the place of replica {remove} at once, with so many members down: add replica "
            f"{add} first, and remove replica {remove} when it serves (`synod member replace` does both)"
        )
    return found


def stranded(replica: Linked, following: Configuration) -> str:
    """Why the members of ``following`` could decide nothing, as far as this replica sees who is up; empty when they
    could. Who comes counts as up: it is what asks to be let in."""
    coming = frozenset(following.replicas) - frozenset(replica.coordinator.configuration.replicas)
    return find_obstacle(replica.coordinator.spec, following, up=_up(replica) | coming, voting=_voting(replica))


def _up(replica: Linked) -> frozenset[ReplicaId]:
    peers = replica.transport.peers()
    return frozenset({each for each, peer in peers.items() if peer.connected} | {replica.config.replica})


def _voting(replica: Linked) -> frozenset[ReplicaId]:
    admitted = {each for each, greeting in replica.greetings.items() if greeting.admitted}
    return frozenset(admitted | ({replica.config.replica} if replica.admitted() else set()))


def _is_member(configuration: Configuration, request: wire.ReplaceMemberRequest) -> bool:
    member = configuration.member(request.add)
    return member is not None and member.peer_address == request.peer_address


def _newcomer(replica: Linked, request: wire.ReplaceMemberRequest) -> Member:
    configuration = replica.coordinator.configuration
    known = {*configuration.replicas, *configuration.retired, *replica.storage.log.peer_disks}
    if request.add in known:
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
