"""The configuration of a running cluster, and the round trips that its replicas measure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import combinations
from statistics import median
from typing import Final

import msgspec

from bench.model import ModelError
from deploy import admin
from deploy.members import Members
from deploy.topology import Regions, Topology

SAMPLES: Final = 5
MEASURE_TIMEOUT_S: Final = 4.0


class LiveCluster(msgspec.Struct, frozen=True, kw_only=True):
    """A running cluster."""

    endpoints: tuple[str, ...]
    protocol: str
    options: dict[str, str]
    leader: str
    """The leader's region; empty without a leader."""
    regions: dict[int, str]
    """By replica id, ascending. A replica that declares no region is one by itself, ``replica-ID``."""
    declared_regions: frozenset[str]
    round_trips_ms: dict[tuple[str, str], float]
    feature_level: int
    installed: frozenset[str]
    """The protocols that every member has."""


def inspect_cluster(endpoints: Sequence[str], access: admin.Access) -> LiveCluster:
    """Read the cluster's status and measure its links, changing nothing. Raises `AdminError`."""
    cluster = Members(endpoints, access)
    status = cluster.current()
    members = sorted(status.members, key=lambda member: member.replica)
    regions = {member.replica: member.region or f"replica-{member.replica}" for member in members}
    addresses = {reply.replica: address for address, reply in cluster.statuses().items() if reply.replica in regions}

    def measure(address: str) -> dict[int, list[float]]:
        return admin.measure_links(address, SAMPLES, timeout_s=MEASURE_TIMEOUT_S, access=access)

    with ThreadPoolExecutor(len(members)) as pool:
        links = dict(zip(addresses, pool.map(measure, addresses.values()), strict=True))
    advertised = [frozenset(member.protocols) for member in members]
    return LiveCluster(
        endpoints=tuple(endpoints),
        protocol=status.protocol,
        options=dict(status.options),
        leader=regions.get(status.leader, ""),
        regions=regions,
        declared_regions=frozenset(member.region for member in members),
        round_trips_ms=_medians(regions, links),
        feature_level=status.feature_level,
        installed=frozenset.intersection(*advertised),
    )


def _medians(regions: Mapping[int, str], links: Mapping[int, dict[int, list[float]]]) -> dict[tuple[str, str], float]:
    samples: dict[tuple[str, str], list[float]] = defaultdict(list)
    for replica, peers in links.items():
        for peer in peers.keys() & regions.keys():
            one, other = sorted((regions[replica], regions[peer]))
            samples[one, other] += peers[peer]
    return {pair: round(median(times), 2) for pair, times in samples.items() if times}


def topology_of(cluster: LiveCluster, declared: Topology | None) -> Topology:
    """Return the measured topology. ``declared`` adds client regions and unmeasured links. Raises `ModelError`."""
    placement = tuple(cluster.regions.values())
    base = declared or Topology(Regions(tuple(dict.fromkeys(placement))))
    if unknown := sorted(set(placement) - set(base.regions.names)):
        raise ModelError(f"--topology lacks these regions of the cluster: {', '.join(unknown)}")
    trips = dict(base.round_trip_ms)
    for (one, other), trip_ms in cluster.round_trips_ms.items():
        trips.pop(f"{other}.{one}", None)
        trips[f"{one}.{other}"] = trip_ms
    for one, other in combinations(base.regions.names, 2):
        if not {f"{one}.{other}", f"{other}.{one}"} & trips.keys():
            raise ModelError(
                f"the round trip between {one} and {other} could not be measured: "
                "start the replicas that are down, or declare it with --topology"
            )
    regions = Regions(names=base.regions.names, replicas=placement)
    return msgspec.structs.replace(base, regions=regions, round_trip_ms=trips, summary="measured on a running cluster")
