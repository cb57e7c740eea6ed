"""Operations on a `deploy.Cluster` that the Synod and etcd targets share."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Final

from bench.suites.config import ClusterShape
from bench.suites.faults import ON_DISKS
from bench.targets.base import TargetError, TargetUnavailable
from deploy import Cluster, ClusterError, ClusterLayout
from deploy.configuration.hosts import load_hosts, regions_of
from deploy.drivers import DriverError, find_driver
from deploy.drivers.docker import DEFAULT_IMAGE, why_no_disk_faults
from deploy.emulation.disk_faults import unsupported_reason
from deploy.emulation.topology import load_topology
from deploy.local_cluster.shaping import RELAY_OPTIONS, Shaping, ShapingError, check_relay, why_no_netem
from deploy.local_cluster.supervisor import STOP_TIMEOUT_S
from replica.consensus.interface import LEADER_REGION

POLL_S: Final = 0.1

PLACE_TIMEOUT_S: Final = 30.0
"""Timeout for moving the leader to the requested region."""

DEFAULT_PLACE_TIMEOUT_S: Final = 5.0
"""The same if no region was requested. It is short, because a protocol may lack leadership transfer."""


def in_containers(shape: ClusterShape) -> bool:
    return shape.runtime in {"docker", "hosts"}


def shaping_of(shape: ClusterShape) -> Shaping:
    """Return the requested shaping, with ``packets`` resolved to the method that the driver's kernel allows."""
    if shape.shaping != "packets":
        return shape.shaping
    if shape.hosts:  # they have no relay
        return "netem"
    if shape.congestion_control:  # only the relay can select it
        return "relay"
    try:
        return "relay" if _netem(shape.driver, shape.image) else "netem"
    except ShapingError:  # `check_driver` says what is missing
        return "relay"


def check_driver(shape: ClusterShape, *, etcd_image: str = "") -> None:
    """Raise `TargetUnavailable` if the requested driver cannot run here. Hosts are checked when the suite starts."""
    wanted = _layout(shape.runtime, shape.image)
    wanted.etcd_image = etcd_image
    try:
        find_driver(wanted.driver).check(wanted)
    except DriverError as error:
        raise TargetUnavailable(str(error)) from None
    shaping = shaping_of(shape)
    if reason := _relay_refusal(shape.runtime, shape.image, shape.topology, shaping, shape.congestion_control):
        raise TargetUnavailable(reason)


@lru_cache(maxsize=16)
def _relay_refusal(driver: str, image: str, topology: str, shaping: Shaping, congestion_control: str) -> str:
    """Cache `check_relay`, which may start a container and is needed for every planned run."""
    wanted = _layout(driver, image)
    wanted.topology, wanted.shaping, wanted.congestion_control = topology, shaping, congestion_control
    try:
        check_relay(find_driver(driver), wanted)
    except ShapingError as error:
        return str(error)
    return ""


def disk_fault_refusal(shape: ClusterShape) -> str:
    """Return why the replicas' syncs cannot be intercepted, or "". Other hosts report that when a replica starts."""
    if shape.hosts:
        return ""
    return why_no_disk_faults(shape.image or DEFAULT_IMAGE) if in_containers(shape) else unsupported_reason()


def intercepts_syncs(shape: ClusterShape, faults: Sequence[Mapping[str, object]]) -> bool:
    """Return True if the kernel injects the disk faults. Where it may be unable to, Synod slows its own syncs."""
    kinds = ON_DISKS & {str(fault.get("kind")) for fault in faults}
    return "hung-disk" in kinds or (bool(kinds) and not shape.hosts and not disk_fault_refusal(shape))


def is_shaped(shape: ClusterShape) -> bool:
    """Return True if the links get delays."""
    return bool(shape.topology) and shape.shaping != "none" and load_topology(shape.topology).shaped


def packet_shaping_refusal(shape: ClusterShape, links: str) -> str:
    """Return why ``links``, which only netem or the relay can shape, cannot get the topology's delays; or ""."""
    if not is_shaped(shape) or shaping_of(shape) == "relay":
        return ""
    if shape.hosts and shape.shaping != "transport":
        return ""  # the hosts have no image yet; `bench.runs.hosts` probes them
    try:
        missing = "the transport was requested" if shape.shaping == "transport" else _netem(shape.driver, shape.image)
    except ShapingError as error:
        missing = str(error)
    return missing and without_netem(links, missing)


def without_netem(links: str, reason: str) -> str:
    """Return the reason for skipping a target whose ``links`` need netem."""
    return (
        f"without the packet relay only netem can shape {links}, and {reason}: use {RELAY_OPTIONS} "
        "(--shaping none runs without the delays)"
    )


@lru_cache(maxsize=16)
def _netem(driver: str, image: str) -> str:
    """Cache `why_no_netem`, which starts a container and is needed for every planned run."""
    return why_no_netem(find_driver(driver), _layout(driver, image))


def _layout(driver: str, image: str) -> ClusterLayout:
    return ClusterLayout(cluster="", driver=driver, protocol="", image=image or DEFAULT_IMAGE)


def leading_region(shape: ClusterShape) -> str:
    """Return the region for the leader, or "". It defaults to the first region, so that targets are comparable."""
    if shape.leader:
        return shape.leader
    if preferred := shape.options.get(LEADER_REGION):
        return str(preferred)
    if shape.topology:
        return load_topology(shape.topology).region_of(0)
    return regions_of(load_hosts(shape.hosts), "replicas")[0] if shape.hosts else ""


def place_leader(cluster: Cluster, shape: ClusterShape) -> None:
    """Move the leader to `leading_region`. Raises `TargetError` if that fails for a requested region."""
    layout, requested, wanted = cluster.layout, shape.leader, leading_region(shape)
    if not wanted or len(layout.replicas) == 1:
        return
    deadline = time.monotonic() + (PLACE_TIMEOUT_S if requested else DEFAULT_PLACE_TIMEOUT_S)
    regions = {each.replica: each.region for each in layout.replicas}
    message = "there is no leader"
    while True:
        leader = cluster.leader()
        if leader is not None and regions[leader] == wanted:
            return
        if time.monotonic() > deadline:
            if not requested:
                return  # the results record the actual region
            raise TargetError(f"the leader could not be placed in {wanted} within {PLACE_TIMEOUT_S:g} s: {message}")
        if leader is not None:
            message = f"replica {leader} in {regions[leader]} leads"
            try:
                cluster.transfer_leadership(leader, next(each for each in regions if regions[each] == wanted))
            except ClusterError as error:
                message = f"{message}; {error}"
        time.sleep(POLL_S)


def leader_first(cluster: Cluster) -> str:
    """Return the client addresses, the leader's first."""
    leader = cluster.leader()
    return ",".join(each.client for each in sorted(cluster.layout.replicas, key=lambda each: each.replica != leader))


def dead(cluster: Cluster | None) -> list[str]:
    """Return the names of the replicas that are not running."""
    return [f"replica {each.replica}" for each in cluster.status() if not each.running] if cluster else []


def logs(cluster: Cluster | None, lines: int) -> dict[str, list[str]]:
    """Return the last ``lines`` of each replica's log, by name."""
    if cluster is None:
        return {}
    found = {}
    for each in cluster.layout.replicas:
        try:
            found[f"replica {each.replica}"] = cluster.log_tail(each.replica, lines)
        except ClusterError as error:
            found[f"replica {each.replica}"] = [f"(the log cannot be read: {error})"]
    return found


def destroy(cluster: Cluster, *, timeout_s: float = STOP_TIMEOUT_S) -> None:
    """Stop the replicas, and delete their data outside the cluster's directory. Raises `ClusterError`."""
    if not cluster.layout.hosts:  # there it would only add remote commands
        cluster.down(timeout_s=timeout_s)
    cluster.discard_volumes()


def processes(cluster: Cluster | None) -> dict[str, int]:
    """Return the ids of the replicas' processes on this machine, by name."""
    if cluster is None:
        return {}
    return {f"replica {each.replica}": each.process for each in cluster.layout.replicas if each.process}
