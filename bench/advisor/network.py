"""The network to advise on: declared in a file, or measured on a running cluster or between hosts."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import click
import msgspec
from msgspec.structs import replace

from bench.model import ModelError
from deploy.configuration.hosts import Host, load_hosts
from deploy.containers.host_setup import measure_round_trips
from deploy.emulation.topology import Regions, Topology

from .live import LiveCluster, medians


class Network(msgspec.Struct, frozen=True, kw_only=True):
    """A topology, whose ``regions.replicas`` is the placement without `--place`, and what it was measured on."""

    topology: Topology
    stated: tuple[str, ...] = ()
    """The placement that the user's topology states."""
    cluster: LiveCluster | None = None
    hosts: tuple[Host, ...] = ()
    omitted: tuple[str, ...] = ()
    """The excluded sites that were left out of the topology, because they lack round trips."""

    @property
    def sites(self) -> tuple[str, ...]:
        """The regions that can have replicas."""
        return self.topology.replica_regions if self.hosts else self.topology.regions.names


def network_of_cluster(cluster: LiveCluster, declared: Topology | None) -> Network:
    """Return a cluster's network. ``declared`` adds other regions and unmeasured links. Raises `ModelError`."""
    placement = tuple(cluster.regions.values())
    topology = _merge(
        declared, placement, cluster.round_trips_ms, "a running cluster", "start the replicas that are down"
    )
    regions = Regions(names=topology.regions.names, replicas=placement)
    stated = declared.regions.replicas if declared else ()
    return Network(topology=replace(topology, regions=regions), stated=stated, cluster=cluster)


def network_of_hosts(path: str, image: str, declared: Topology | None) -> Network:
    """Measure the hosts of a file. One without a region is a region by itself, with the host's name.

    Raises `HostsError`, `DriverError` and `ModelError`.
    """
    hosts = tuple(replace(host, region=host.region or host.name) for host in load_hosts(path))
    regions = [host.region for host in hosts]
    sites = tuple(dict.fromkeys(host.region for host in hosts if "replicas" in host.runs))
    stated = declared.regions.replicas if declared else ()
    if unhosted := sorted(set(stated) - set(sites)):
        raise ModelError(f"--topology places replicas where no host runs any: {', '.join(unhosted)}")
    samples = measure_round_trips(hosts, image, lambda text: click.echo(text, err=True))
    trips_ms = medians((one.region, other.region, times) for (one, other), times in samples.items())
    topology = _merge(declared, regions, trips_ms, "hosts", "open the hosts' ports")
    placed = Regions(names=topology.regions.names, replicas=stated or sites)
    return Network(topology=replace(topology, regions=placed), stated=stated, hosts=hosts)


def _merge(
    declared: Topology | None,
    regions: Sequence[str],
    trips_ms: Mapping[tuple[str, str], float],
    source: str,
    remedy: str,
) -> Topology:
    """Return ``declared`` with the round trips that were measured between ``regions``."""
    base = declared or Topology(Regions(tuple(dict.fromkeys(regions))))
    if unknown := sorted(set(regions) - set(base.regions.names)):
        raise ModelError(f"--topology lacks these regions of {source}: {', '.join(unknown)}")
    trips = dict(base.round_trip_ms)
    for (one, other), trip_ms in trips_ms.items():
        trips.pop(f"{other}.{one}", None)
        trips[f"{one}.{other}"] = trip_ms
    topology = replace(base, round_trip_ms=trips, summary=f"measured on {source}")
    if missing := [f"{one} and {other}" for one, other in topology.missing_pairs()]:
        raise ModelError(
            f"the round trip between {'; '.join(missing)} could not be measured: "
            f"{remedy}, or declare it with --topology"
        )
    return topology
