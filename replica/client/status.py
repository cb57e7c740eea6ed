"""Collects the status of every replica of a cluster."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import combinations
from typing import Final

import msgspec

from replica.client.transport.interface import Port, StreamLost, measuring_space
from replica.wire.typed import StatusReply

NOTABLE_BYTES: Final = 1 << 20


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
    """The cluster's feature level as known to this replica."""
    supported_feature_level: int = 0
    """The highest feature level that this replica's release supports."""
    advertised_feature_level: int = 0
    """Releases below this level refuse the replica's data directory; 0 from a release that cannot be downgraded."""
    held_feature_level: int = 0
    """The level at which the operator holds the cluster; 0 without a hold."""
    options: dict[str, str] = {}
    """The protocol's options that were set explicitly."""
    read_modes: tuple[str, ...] = ()
    """The protocol's methods for linearizable reads."""
    switched: bool = False
    """True if the current epoch began with a protocol switch."""
    warnings: tuple[str, ...] = ()
    """Health problems that do not keep the replica from serving."""
    keep_s: float = 0.0
    keep_revisions: int = 0
    """The bounds of automatic compaction; both 0 if it is off."""
    reclaimable_bytes: int = 0
    """While it is off, what a compaction would free, as last measured; -1 during the first measurement."""
    restored_revision: int | None = None
    """The revision at which the history restarted after the latest restore or forced recovery; 0 if it never has. None
    if the replica does not report it.
    """


def describe_retention(replicas: Sequence[ReplicaStatus]) -> str:
    """Describe automatic compaction or, if it is off, what it would free. Empty if that is negligible."""
    leader = max(replicas, key=lambda status: (status.accepting, status.reachable))
    bounds = [f"{leader.keep_s:,.10g} s"] if leader.keep_s else []
    bounds += [f"{leader.keep_revisions:,} revisions"] if leader.keep_revisions else []
    if bounds:
        return f"automatic compaction keeps the last {' and '.join(bounds)}"
    if leader.reclaimable_bytes >= NOTABLE_BYTES:
        amount = f"about {leader.reclaimable_bytes >> 20:,} MiB of old revisions on each replica"
    elif leader.reclaimable_bytes < 0 and leader.state_bytes >= NOTABLE_BYTES:
        amount = "the old revisions, whose size is being measured"
    else:
        return ""
    return f"automatic compaction is off: `synod retention on` would reclaim {amount}"


WRITES_REFUSED: Final = "the store refuses writes"
"""How a warning begins that concerns the whole cluster."""


TWO_HISTORIES: Final = "the replicas have different histories"
"""How the warning begins that `collect_status` adds if the replicas are not all of one cluster."""


def warnings_of(reply: StatusReply) -> tuple[str, ...]:
    """Return the messages of a replica's health problems that are not blocking."""
    return tuple(problem.message for problem in reply.health if not problem.blocking)


async def collect_status(port: Port, timeout_s: float, discovered: Sequence[str] = ()) -> list[ReplicaStatus]:
    """Query the seeds, then the ``discovered`` and reported members that are missing. Sorted by id, unreachable last.

    Behind NAT an advertised address may lead nowhere or to another cluster, so it is not used for a replica that has
    answered at a seed.
    """
    answers: dict[str, ReplicaStatus] = {}
    alarms: dict[str, str] = {}  # by address: what the other replicas report about that one
    replies: list[StatusReply] = []
    pending = set(port.endpoints)
    while pending:
        endpoints = sorted(pending)
        clusters = {reply.cluster for reply in replies}
        for endpoint, answer in zip(
            endpoints, await asyncio.gather(*(_fetch(port, endpoint, timeout_s) for endpoint in endpoints)), strict=True
        ):
            if isinstance(answer, StatusReply) and (not clusters or answer.cluster in clusters):
                answers[endpoint] = _from_reply(endpoint, answer)
                replies.append(answer)
                alarms.update({member.client_address: member.alarm for member in answer.members if member.alarm})
            else:
                problem = answer if isinstance(answer, str) else f"another cluster answers: {answer.cluster}"
                answers[endpoint] = ReplicaStatus(endpoint=endpoint, reachable=False, problem=problem)
        members = [member for reply in replies for member in reply.members if member.client_address]
        reached = {reply.replica for reply in replies}
        pending = {*discovered, *(member.client_address for member in members)} - answers.keys()
        pending -= {member.client_address for member in members if member.replica in reached}
    for endpoint in alarms.keys() & answers.keys():
        if not answers[endpoint].reachable:
            answers[endpoint] = msgspec.structs.replace(answers[endpoint], problem=alarms[endpoint])
    if conflict := _find_conflict(replies):
        for endpoint, status in answers.items():
            if status.reachable:
                answers[endpoint] = msgspec.structs.replace(status, warnings=(conflict, *status.warnings))
    if _all_members_answered(replies):
        # An endpoint of a removed member would otherwise look like a member that is down.
        for endpoint, status in answers.items():
            if not status.reachable:
                problem = f"{status.problem}; no member is missing: all have answered at other addresses"
                answers[endpoint] = msgspec.structs.replace(status, problem=problem)
    # A replica may respond at both its seed address and its advertised address.
    unique: dict[tuple[str, int] | str, ReplicaStatus] = {}
    for status in answers.values():
        unique.setdefault((status.cluster, status.replica) if status.reachable else status.endpoint, status)
    return sorted(unique.values(), key=lambda status: (not status.reachable, status.replica, status.endpoint))


def _find_conflict(replies: Sequence[StatusReply]) -> str:
    """Return a warning if two members are of different clusters, whatever their names. An id never changes its disk."""
    for one, other in combinations([reply for reply in replies if reply.epoch], 2):
        pair = f"{TWO_HISTORIES}: replicas {one.replica} and {other.replica}"
        if one.cluster != other.cluster:
            return f"{pair} belong to the clusters {one.cluster} and {other.cluster}"
        for member, disk in sorted(one.disks.items()):
            if disk and other.disks.get(member, 0) not in {0, disk}:
                return f"{pair} know replica {member} with different disks, so one of them has lost its data"
    return ""


def _all_members_answered(replies: Sequence[StatusReply]) -> bool:
    """Return True if ``replies`` come from one cluster, and from every member of their newest epoch."""
    if len({reply.cluster for reply in replies}) != 1:
        return False
    newest = max(replies, key=lambda reply: reply.epoch)
    answered = {reply.replica for reply in replies}
    return bool(newest.members) and all(member.replica in answered for member in newest.members)


async def _fetch(port: Port, endpoint: str, timeout_s: float) -> StatusReply | str:
    measuring_space.set(True)  # this runs as a task of its own
    try:
        async with asyncio.timeout(timeout_s):
            return await port.status(endpoint)
    except TimeoutError:
        return f"no answer within {timeout_s:g} s"
    except StreamLost as lost:
        return str(lost)


def _from_reply(endpoint: str, reply: StatusReply) -> ReplicaStatus:
    copied = {
        name: getattr(reply, name)
        for name in ReplicaStatus.__struct_fields__
        if name not in {"endpoint", "reachable", "warnings"}
    }
    copied |= {"options": dict(sorted(reply.options.items())), "read_modes": tuple(reply.read_modes)}
    if not reply.HasField("restored_revision"):
        del copied["restored_revision"]
    return ReplicaStatus(endpoint=endpoint, reachable=True, warnings=warnings_of(reply), **copied)
