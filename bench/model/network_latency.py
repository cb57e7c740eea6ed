"""Network latency of an operation by client region, computed from a topology: the delays to the leader and to a quorum.

Replicas are assigned to regions round-robin, as in `deploy`. A client sends to

- the *leader* (MultiPaxos, FPaxos, Raft): D_L is the round trip to it, and D_Q the leader's round trip to its quorum;
- the *nearest* replica, which coordinates the operation (EPaxos, ABD): D_L is the round trip within the region, and D_Q
  that replica's quorum round trip per phase;
- the nearest replica, which forwards to the object's *owner* (WPaxos, VPaxos, WanKeeper): the fraction l of operations
  on locally owned objects stays in the region, and the rest pays the round trip to the owner.

In EPaxos, the conflicting fraction c needs a second round to a majority. For ownership protocols, c is the fraction of
operations on an object that another region owns.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from deploy.emulation.topology import Topology

from .errors import ModelError, share
from .quorum_latency import wan_ms
from .rounds import PROTOCOLS, fast_quorum


class NetworkTime(msgspec.Struct, frozen=True, kw_only=True):
    """Network milliseconds of one operation from a client in ``region``."""

    region: str
    to_leader_ms: float
    quorum_ms: float
    """All phases together."""

    @property
    def total_ms(self) -> float:
        """D_L + D_Q."""
        return self.to_leader_ms + self.quorum_ms


def regions_of(topology: Topology, replicas: int) -> list[str]:
    """Return the region of each replica, in id order."""
    if replicas < 1:
        raise ModelError(f"replicas: {replicas} is not a positive number")
    return [topology.region_of(index) for index in range(replicas)]


def _region(topology: Topology, field: str, name: str) -> str:
    if name not in topology.regions.names:
        known = ", ".join(topology.regions.names)
        raise ModelError(f"{field}: the topology has no region {name!r} (available: {known})")
    return name


def leader_region(topology: Topology, placed: list[str], leader: str | None) -> str:
    """Return ``leader``, or else the first replica's region. Raises `ModelError` if no replica is there."""
    region = _region(topology, "leader", leader or placed[0])
    if region not in placed:
        raise ModelError(f"leader: there is no replica in {region!r}")
    return region


def _peers(topology: Topology, placed: list[str], replica: int) -> list[float]:
    """The round trips from one replica to the others."""
    here = placed[replica]
    return [topology.round_trip(here, other) for index, other in enumerate(placed) if index != replica]


def network_ms(
    protocol: str,
    topology: Topology,
    replicas: int,
    *,
    leader: str | None = None,
    q2: int | None = None,
    zone_failures: int = 0,
    conflict: float = 0.0,
    locality: float | None = None,
    owner: str | None = None,
    spread: bool = False,
    write_share: float = 1.0,
    disagreement: float = 0.0,
    lost: str | None = None,
) -> list[NetworkTime]:
    """Return the network latency for clients in each region of ``topology``. Raises `ModelError`.

    ``leader`` is the leader's region (default: the first). ``owner`` owns the non-local objects (default: the leader's
    region); with ``spread``, the other regions own them evenly. ``locality`` is l, by default 1 − ``conflict``.
    ``disagreement`` is the fraction of ABD reads that write back. ``lost`` is a region whose replicas and clients are
    down; quorum sizes do not change. A leader confirms reads with a quorum round, so they cost the same as writes.
    """
    if protocol not in PROTOCOLS:
        raise ModelError(f"protocol: the model does not support {protocol!r} (available: {', '.join(PROTOCOLS)})")
    share("conflict", conflict)
    share("write_share", write_share)
    share("disagreement", disagreement)
    local = 1 - conflict if locality is None else share("locality", locality)
    placed = regions_of(topology, replicas)
    if lost is not None:
        placed = [region for region in placed if region != _region(topology, "lost", lost)]
        if len(placed) <= replicas // 2:
            raise ModelError(f"lost: without {lost} no majority of {replicas} replicas is left")
    lead = leader_region(topology, placed, leader)
    own = _region(topology, "owner", owner or lead)
    result = []
    for region in topology.regions.names:
        if region == lost:
            continue
        nearest = min(range(len(placed)), key=lambda index: (topology.round_trip(region, placed[index]), index))
        near_ms = topology.round_trip(region, placed[nearest])
        if protocol in {"multipaxos", "fpaxos", "raft", "null"}:
            quorum = q2 if protocol == "fpaxos" and q2 is not None else replicas // 2 + 1
            to_leader = topology.round_trip(region, lead)
            waited = wan_ms(_peers(topology, placed, placed.index(lead)), quorum)
        elif protocol == "epaxos":
            peers = _peers(topology, placed, nearest)
            to_leader = near_ms
            waited = wan_ms(peers, fast_quorum(replicas)) + conflict * wan_ms(peers, replicas // 2 + 1)
        elif protocol == "abd":
            phases = write_share * 2 + (1 - write_share) * (1 + disagreement)
            to_leader = near_ms
            waited = phases * wan_ms(_peers(topology, placed, nearest), replicas // 2 + 1)
        else:
            zone = placed[nearest]
            here = _zone_quorum_ms(topology, placed, zone, zone_failures)
            owners = sorted(set(placed) - {zone}) if spread else [name for name in [own] if name != zone]
            remote = 1 - local if owners else 0.0
            there, way = (
                sum(times) / max(1, len(owners))
                for times in (
                    [_zone_quorum_ms(topology, placed, name, zone_failures) for name in owners],
                    [topology.round_trip(zone, name) for name in owners],
                )
            )
            to_leader = near_ms + remote * way
            waited = (1 - remote) * here + remote * there
        result.append(NetworkTime(region=region, to_leader_ms=to_leader, quorum_ms=waited))
    return result


def zone_failures_of(options: Mapping[str, object], topology: Topology | None, replicas: int) -> int:
    """Return WPaxos's f_z: from its options, else 1 with three or more zones (regions, or else replicas)."""
    given = options.get("f_z", -1)
    if isinstance(given, int) and given >= 0:
        return given
    zones = replicas if topology is None else min(replicas, len(topology.replica_regions))
    return 1 if zones >= 3 else 0


def local_quorum_ms(topology: Topology, replicas: int, zone_failures: int) -> dict[str, float]:
    """Return each region's network latency for WPaxos on locally owned objects. Raises `ModelError`."""
    result = network_ms("wpaxos", topology, replicas, zone_failures=zone_failures, locality=1.0)
    return {entry.region: entry.total_ms for entry in result}


def _zone_quorum_ms(topology: Topology, placed: list[str], region: str, failures: int) -> float:
    """Return the phase-2 latency: a majority in the own zone and in the f_z nearest zones."""
    if region not in placed:
        raise ModelError(f"owner: there is no replica in {region!r}")
    zones = sorted(set(placed))
    if not 0 <= failures < len(zones):
        raise ModelError(f"zone_failures: {failures} of {len(zones)} zones cannot be lost")
    within = topology.round_trip(region, region) if placed.count(region) > 1 else 0.0
    others = sorted(topology.round_trip(region, zone) for zone in zones if zone != region)
    return max([within, *others[:failures]])
