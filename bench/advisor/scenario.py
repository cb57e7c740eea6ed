"""The question that the advisor answers, and its validation."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Literal, TypeAlias

import msgspec

from bench.model import ModelError
from bench.workloads.config import Workload
from deploy.emulation.topology import Topology

Purpose: TypeAlias = Literal["metadata", "etcd", "kv"]

REPLICAS_MAX: Final = 15
"""Bounds the combinations of failures, all of which are tried."""


class Scenario(msgspec.Struct, frozen=True, kw_only=True):
    """A workload on a network, with the failures to survive. Raises `ModelError` if it is inconsistent."""

    purpose: Purpose
    topology: Topology
    placement: tuple[str, ...]
    """The region of each replica, in id order. Empty while `--place` has not chosen them."""
    clients: Mapping[str, float]
    """Each region's share of the clients. The shares are positive and sum to 1."""
    workload: Workload
    users: int
    """Concurrent users of a metadata mix."""
    rate: float
    """Operations per second of any other workload."""
    survive_regions: int
    survive_replicas: int
    sync_ms: float
    trust_clocks: bool = True
    waived: frozenset[str] = frozenset()
    """Has "region" or "replica" if the user has said that the loss of one need not be survived."""
    leader: str = ""
    """The only region to consider for a leader; empty for all."""
    no_leader_in: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        if "" in self.topology.regions.names:
            raise ModelError("--topology: every region in regions.names needs a name")
        if bool(self.workload.calls) != (self.purpose == "metadata"):
            wanted = "a mix of metadata calls, such as team" if self.purpose == "metadata" else "key-value operations"
            raise ModelError(f"--workload: --for {self.purpose} needs {wanted}, which {self.workload.name} is not")
        if self.leader in self.no_leader_in:
            raise ModelError(f"--leader and --no-leader-in both name {self.leader}")
        if self.workload.calls and self.users < len(self.clients):
            raise ModelError(f"--users: {len(self.clients)} client regions need at least as many users")
        if not self.placement:
            return
        if self.leader and self.leader not in self.placement:
            raise ModelError(f"--leader: there is no replica in {self.leader!r} (only in {', '.join(self.regions)})")
        for noun, lost, count in (
            ("regions", self.survive_regions, len(self.regions)),
            ("replicas", self.survive_replicas, len(self.placement)),
        ):
            if count <= 2 * lost:
                raise ModelError(f"--survive-{noun} {lost} needs a cluster of {2 * lost + 1} {noun}, not {count}")

    @property
    def regions(self) -> tuple[str, ...]:
        """The regions that have replicas."""
        return tuple(dict.fromkeys(self.placement))

    def may_lead(self, region: str) -> bool:
        """Return True if ``region`` may be the leader's region."""
        return self.leader in {"", region} and region not in self.no_leader_in


def parse_sites(option: str, texts: Iterable[str], regions: Sequence[str]) -> frozenset[str]:
    """Return the regions that a repeated or comma-separated ``option`` names. Raises `ModelError`."""
    names = [name for text in texts for name in ([text] if text in regions else map(str.strip, text.split(",")))]
    for name in names:
        if name not in regions:
            raise ModelError(f"{option}: the topology has no region {name!r} (available: {', '.join(regions)})")
    return frozenset(names)


def place_replicas(topology: Topology, replicas: int | None) -> tuple[str, ...]:
    """Return each replica's region; by default one in each replica region, and at least three. Raises `ModelError`."""
    count = max(3, len(topology.regions.replicas or topology.regions.names)) if replicas is None else replicas
    if not 1 <= count <= REPLICAS_MAX:
        hint = "; --place chooses among the regions" * (replicas is None)
        raise ModelError(f"--replicas: the advisor handles 1 to {REPLICAS_MAX} replicas, not {count}{hint}")
    return tuple(map(topology.region_of, range(count)))


def parse_clients(text: str | None, regions: Sequence[str]) -> dict[str, float]:
    """Convert ``REGION[=WEIGHT],...`` to shares; None means equal shares everywhere. Raises `ModelError`."""
    if text is None:
        return dict.fromkeys(regions, 1 / len(regions))
    weights: dict[str, float] = {}
    for part in text.split(","):
        region, equals, number = part.strip().partition("=")
        if region not in regions:
            raise ModelError(f"--clients: the topology has no region {region!r} (available: {', '.join(regions)})")
        if region in weights:
            raise ModelError(f"--clients: {region} appears more than once")
        try:
            weights[region] = float(number) if equals else 1.0
        except ValueError:
            weights[region] = math.nan
        if not 1e-9 <= weights[region] <= 1e9:
            raise ModelError(f"--clients: the weight of {region} is {number!r}, not a number from 1e-9 to 1e9")
    return {region: weight / sum(weights.values()) for region, weight in weights.items()}
