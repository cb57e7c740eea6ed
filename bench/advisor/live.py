"""The configuration of a running cluster, and the round trips that its replicas measure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import Final

import msgspec

from deploy.administration import admin
from deploy.administration.members import Members

SAMPLES: Final = 5
MEASURE_TIMEOUT_S: Final = 4.0


class LiveCluster(msgspec.Struct, frozen=True, kw_only=True):
    """A running cluster."""

    endpoints: tuple[str, ...]
    member_endpoints: tuple[str, ...] = ()
    """Those of all members that answered, since a member change may remove the ones in ``endpoints``."""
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
        member_endpoints=tuple(addresses.values()),
        protocol=status.protocol,
        options=dict(status.options),
        leader=regions.get(status.leader, ""),
        regions=regions,
        declared_regions=frozenset(member.region for member in members),
        round_trips_ms=medians(
            (regions[replica], regions[peer], peers[peer])
            for replica, peers in links.items()
            for peer in peers.keys() & regions.keys()
        ),
        feature_level=status.feature_level,
        installed=frozenset.intersection(*advertised),
    )


def medians(links: Iterable[tuple[str, str, Sequence[float]]]) -> dict[tuple[str, str], float]:
    """Return the median round trip of each pair of regions, from the samples of its links in both directions."""
    samples: dict[tuple[str, str], list[float]] = defaultdict(list)
    for one, other, times in links:
        samples[min(one, other), max(one, other)] += times
    return {pair: round(median(times), 2) for pair, times in samples.items() if times}
