"""Asks members how they are, before an operator's command relies on them.

An open connection does not show that a peer's machine still answers, that its disk works, or that it is not drained.
"""

from __future__ import annotations

import asyncio
from collections.abc import Set as AbstractSet
from itertools import compress
from typing import Final

import msgspec

from replica.consensus.interface import ReplicaId
from replica.consensus.membership import quorums_of
from replica.driver.step_down import SLOW_SHARE, PeerReport
from replica.node.engine import Engine
from replica.transport import Transport, Unanswered

from .disk_watchdog import LIMIT_MIN_S, PROBE_TIMEOUT_S, Probe

STALLED_SYNC_S: Final = 1.0
"""An epoch change takes a dozen syncs, so one that needs a slower disk than this is an outage."""


async def find_serving_peer(engine: Engine, transport: Transport) -> ReplicaId | None:
    """Return the first member to answer that it serves clients; None if none does."""
    connected = [peer for peer, link in transport.peers().items() if link.connected]
    questions = [asyncio.create_task(_ask_if_serving(engine, transport, peer)) for peer in connected]
    try:
        for answer in asyncio.as_completed(questions):
            if peer := await answer:
                return peer
        return None
    finally:
        for question in questions:
            question.cancel()
        await asyncio.gather(*questions, return_exceptions=True)


async def exclude_stalled_disks(
    engine: Engine, transport: Transport, up: AbstractSet[ReplicaId]
) -> frozenset[ReplicaId]:
    """Return the members ``up`` without the peers whose disk is stalled, unless the cluster depends on those already.

    A change then makes nothing worse, and may be the repair.
    """
    peers = sorted(up - {engine.config.replica})
    answers = await asyncio.gather(*(_has_stalled_disk(engine, transport, peer) for peer in peers))
    stalled = list(compress(peers, answers))
    healthy, configuration = frozenset(up).difference(stalled), engine.driver.configuration
    if not stalled or not quorums_of(engine.driver.spec, configuration).phase2(healthy & set(configuration.replicas)):
        return frozenset(up)
    engine.log.warning("members with a stalled disk count as down for the reconfiguration", peers=stalled)
    return healthy


async def _fetch_confirmed_report(engine: Engine, transport: Transport, peer: ReplicaId) -> PeerReport | None:
    """Ask a peer with a slow sync a second time: it may be about to withdraw."""
    report = await _fetch_report(engine, transport, peer)
    if report is not None and report.sync_s > SLOW_SHARE * LIMIT_MIN_S:
        await asyncio.sleep(STALLED_SYNC_S)  # that was one slow sync, or the age of one that still hangs
        report = await _fetch_report(engine, transport, peer)
    return report


async def _has_stalled_disk(engine: Engine, transport: Transport, peer: ReplicaId) -> bool:
    report = await _fetch_confirmed_report(engine, transport, peer)
    if report is None:
        return True
    has_withdrawn = not report.voting and not report.incarnation  # it then reports nothing else
    return has_withdrawn or report.sync_s > STALLED_SYNC_S


async def _ask_if_serving(engine: Engine, transport: Transport, peer: ReplicaId) -> ReplicaId | None:
    """Return ``peer`` if it serves."""
    report = await _fetch_confirmed_report(engine, transport, peer)
    return peer if report is not None and report.voting and report.serving else None


async def _fetch_report(engine: Engine, transport: Transport, peer: ReplicaId) -> PeerReport | None:
    timeout_s = PROBE_TIMEOUT_S + 2 * engine.link_monitor.health[peer].timeout_s(0.0)
    request = msgspec.msgpack.encode(Probe(engine.driver.configuration, probes_disk=True))
    try:
        return msgspec.msgpack.decode(await transport.ask(peer, request, timeout_s=timeout_s), type=PeerReport)
    except (Unanswered, OSError, ValueError, msgspec.DecodeError):
        return None
