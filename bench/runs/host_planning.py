"""Fits a run to the machines of its hosts file: the client regions, the number of generators, and what is skipped."""

from __future__ import annotations

import math
from collections.abc import Sequence

import msgspec

from bench.suites.config import ClusterShape, Load, SuiteError
from bench.targets import Target
from deploy.configuration.hosts import HostsError, assign_regions, load_hosts, regions_of
from deploy.emulation.topology import load_topology


def refusal(target: Target, regions: Sequence[str]) -> str:
    """Return why the target cannot run on its hosts with clients in ``regions``, or ""."""
    if not target.deployable:
        return "it runs only on this machine, not with --hosts"
    if target.shape.topology:
        try:
            hosts = assign_regions(load_hosts(target.shape.hosts), load_topology(target.shape.topology))
        except HostsError as error:
            return str(error)
        if missing := [region for region in regions if region not in regions_of(hosts, "clients")]:
            return f"no host runs clients in {missing[0]} (load.regions limits the regions that have clients)"
    return ""


def client_regions(load: Load, shape: ClusterShape) -> tuple[str, ...]:
    """Return the client regions of hosts without a topology. A small closed loop uses only the first ones."""
    hosts = load_hosts(shape.hosts)
    names = regions_of(hosts, "clients")
    if not names:
        raise SuiteError(f"hosts: {shape.hosts}: no host runs clients")
    if (
        shape.leader
        and shape.leader not in [host.region for host in hosts if "replicas" in host.runs][: shape.replicas]
    ):
        raise SuiteError(f"cluster.leader: {shape.hosts} puts no replica in region {shape.leader!r}")
    if load.regions > len(names):
        raise SuiteError(f"load.regions: {shape.hosts} has clients in {len(names)} regions, not {load.regions}")
    return tuple(names[: load.regions or (load.in_flight if load.loop == "closed" else len(names))])


def with_all_client_hosts(load: Load, shape: ClusterShape, regions: Sequence[str]) -> Load:
    """Add generator processes until every client host has one, as far as the load can be shared."""
    if not shape.hosts:
        return load
    hosts = [host for host in load_hosts(shape.hosts) if "clients" in host.runs]
    wanted = math.ceil(sum(not host.region or host.region in regions for host in hosts) / len(regions))
    if load.loop == "closed":
        wanted = min(wanted, load.in_flight // len(regions))
    return msgspec.structs.replace(load, processes=max(load.processes, wanted))
