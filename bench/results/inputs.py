"""Digests that identify what a run read from files, whatever the files are called or hold by now."""

from __future__ import annotations

from hashlib import sha256
from typing import Final

import msgspec

from bench.results.records import RunResult
from deploy.emulation.topology import Topology, TopologyError, load_topology

INPUTS: Final = ("topology", "workload", "plugin", "faults", "hosts", "costs")
CODE_INPUTS: Final = ("imports", "synod")
"""Together, the keys of `RunResult.inputs`. Runs of 0.6.0 and earlier have only the former."""


def digest(value: object) -> str:
    """Return the first 64 bits of the SHA-256 of a value's canonical JSON."""
    return sha256(msgspec.json.encode(value, order="sorted")).hexdigest()[:16]


def topology_digest(topology: Topology) -> str:
    """Return the digest of the regions and their links, which is independent of the file's format."""
    names = topology.regions.names
    return digest([topology.regions, [topology.link_between(one, other) for one in names for other in names]])


def ran_on(run: RunResult, topology: Topology) -> bool:
    """Return True if the run had this topology. Runs of 0.5.0 and earlier recorded only its round trips."""
    if "topology" in run.inputs:
        return run.inputs["topology"] == topology_digest(topology)
    return all(topology.round_trip(*pair) == trip_ms for pair, trip_ms in declared_round_trips(run).items())


def declared_round_trips(run: RunResult) -> dict[tuple[str, str], float]:
    """Return the configured round trips between different regions."""
    links = run.network.links if run.network else []
    return {(link.one, link.other): link.declared_ms for link in links if link.one != link.other}


def topology_of(run: RunResult) -> Topology:
    """Load the run's topology. Raises `TopologyError`, also if its file has changed since."""
    topology = load_topology(run.deployment.topology)
    if not ran_on(run, topology):
        raise TopologyError(f"topology: {run.deployment.topology} has changed since the run {run.id}")
    return topology
