"""Collects the status of every replica of a cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec

from replica.client.transport.interface import Port, StreamLost
from replica.wire.typed import StatusReply


class ReplicaStatus(msgspec.Struct, frozen=True, kw_only=True):
    """Status reported by one replica, or the reason why it could not be reached."""

    endpoint: str
    reachable: bool
    problem: str = ""
    """Why the replica is unreachable or not ready."""
    cluster: str = ""
    replica: int = 0
    epoch: int = 0
    protocol: str = ""
    role: str = ""
    leader: int = 0
    """The leader as this replica sees it; 0: unknown."""
    leader_address: str = ""
    ballot: str = ""
    ready: bool = False
    """True if linearizable operations would be served, here or through the leader."""
    accepting: bool = False
    """True if this replica would propose commands itself."""
    decided: int = 0
    applied: int = 0
    revision: int = 0
    compacted: int = 0
    durability: str = ""
    sync_mode: str = ""
    version: str = ""
    sessions: int = 0
    log_bytes: int = 0
    state_bytes: int = 0
    snapshot_frontier: int = 0
    uptime_s: float = 0.0
    feature_level: int = 0
    """The cluster's feature level as known to this replica; 0 from a release without feature levels."""
    supported_feature_level: int = 0
    """The highest feature level that this replica's release supports."""
    options: dict[str, str] = {}
    """The protocol's options that were set explicitly."""
    read_modes: tuple[str, ...] = ()
    """The protocol's methods for linearizable reads."""
    switched: bool = False
    """True if the current epoch began with a protocol switch."""


async def collect_status(port: Port, timeout_s: float, discovered: Sequence[str] = ()) -> list[ReplicaStatus]:
    """Query the seed and ``discovered`` endpoints, then the members they report. Sorted by id, unreachable last."""
    answers: dict[str, ReplicaStatus] = {}
    alarms: dict[str, str] = {}  # by address: what the other replicas report about that one
    pending = {*port.endpoints, *discovered}
    while pending:
        endpoints = sorted(pending)
        named: set[str] = set()
        for endpoint, answer in zip(
            endpoints, await asyncio.gather(*(_fetch(port, endpoint, timeout_s) for endpoint in endpoints)), strict=True
        ):
            if isinstance(answer, StatusReply):
                answers[endpoint] = _from_reply(endpoint, answer)
                named.update(member.client_address for member in answer.members if member.client_address)
                alarms.update({member.client_address: member.alarm for member in answer.members if member.alarm})
            else:
                answers[endpoint] = ReplicaStatus(endpoint=endpoint, reachable=False, problem=answer)
        pending = named - answers.keys()
    for endpoint in alarms.keys() & answers.keys():
        if not answers[endpoint].reachable:
            answers[endpoint] = msgspec.structs.replace(answers[endpoint], problem=alarms[endpoint])
    # A replica may respond at both its seed address and its advertised address.
    unique: dict[tuple[int, str], ReplicaStatus] = {}
    for status in answers.values():
        unique.setdefault((status.replica, "" if status.reachable else status.endpoint), status)
    return sorted(unique.values(), key=lambda status: (not status.reachable, status.replica, status.endpoint))


async def _fetch(port: Port, endpoint: str, timeout_s: float) -> StatusReply | str:
    try:
        async with asyncio.timeout(timeout_s):
            return await port.status(endpoint)
    except TimeoutError:
        return f"no answer within {timeout_s:g} s"
    except StreamLost as lost:
        return str(lost)


def _from_reply(endpoint: str, reply: StatusReply) -> ReplicaStatus:
    copied = {
        name: getattr(reply, name) for name in ReplicaStatus.__struct_fields__ if name not in {"endpoint", "reachable"}
    }
    copied |= {"options": dict(sorted(reply.options.items())), "read_modes": tuple(reply.read_modes)}
    return ReplicaStatus(endpoint=endpoint, reachable=True, **copied)
