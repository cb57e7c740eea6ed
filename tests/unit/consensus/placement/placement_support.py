"""The helpers that `test_placement` shares with other tests."""

from __future__ import annotations

from typing import Any

from replica.consensus.interface import (
    ProtocolSpec,
)
from tests.unit.consensus.wpaxos_cluster import ObjectCluster


def stable_cluster(spec: ProtocolSpec, zones: str = "abc", **options: Any) -> ObjectCluster:
    """Return a cluster in which every log has its preferred leader."""
    cluster = ObjectCluster(len(zones), spec=spec, zones=zones, options={"steal_rest_s": 0.0, **options})
    cluster.wait(8.0)
    for log, homes in enumerate(cluster[1].inner._homes._homes):
        assert leader(cluster, log) == homes[0]
    return cluster


def leader(cluster: ObjectCluster, log: int) -> int | None:
    found: int | None = cluster[1].inner._parts[log].protocol.status().leader
    return found


def home(cluster: ObjectCluster, key: bytes) -> set[int]:
    """Return the logs in which the live replicas locate the key; 0 is the master's."""
    return {holder.inner._locations.of(key).log for holder in cluster.holders if holder.up}


def use(cluster: ObjectCluster, replica: int, key: bytes, times: int = 1) -> None:
    """Write the key through a replica, and assert that each write is acknowledged."""
    for _ in range(times):
        written = cluster[replica].put(key, b"%d" % cluster.sequence)
        cluster.wait(0.5)
        assert written in cluster[replica].results
