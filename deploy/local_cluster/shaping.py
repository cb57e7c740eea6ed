"""Network emulation: applies a topology's delays, loss and bandwidth, and partitions, to a cluster's links.

| method | links are shaped | requires |
| --- | --- | --- |
| ``netem`` | by the kernel, in each replica's own network (`deploy.emulation.netem`) | separate networks and netem |
| ``relay`` | by a process that routes their packets (`deploy.emulation.relay`) | separate networks on one machine |
| ``transport`` | in the replicas' transport, per message | fault injection enabled |
| ``none`` | not at all | |
| ``auto`` | by netem if it is available, and else in the transport | |

Kernel settings are read back and verified. `measure` reports the actual round trips.
"""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Literal, TypeAlias

import msgspec

from deploy.administration import admin
from deploy.administration.messages import admin_pb2
from deploy.configuration.layout import ClusterLayout, PlaceLayout, ReplicaLayout
from deploy.drivers import Driver, DriverError, relay_control
from deploy.emulation import netem, relay
from deploy.emulation.topology import OneWayLink, Topology

Shaping: TypeAlias = Literal["auto", "netem", "relay", "transport", "none"]

SHAPINGS: Final[tuple[Shaping, ...]] = ("auto", "netem", "relay", "transport", "none")

SAMPLES: Final = 10

RELAY_OPTIONS: Final = "--shaping relay with --driver namespace or docker"

MESSAGE_LOSS: Final = (
    "the topology's loss drops whole messages here. That is not TCP's loss, which slows large messages far more: "
    f"{RELAY_OPTIONS} drops packets"
)

Links: TypeAlias = list[tuple[ReplicaLayout, OneWayLink]]

KernelLinks: TypeAlias = list[tuple[ReplicaLayout | PlaceLayout, OneWayLink]]


class ShapingError(Exception):
    """The network could not be shaped as requested."""


class LinkRoundTrip(msgspec.Struct, frozen=True, kw_only=True):
    """Declared and median measured round trip between two replicas, in milliseconds."""

    one: int
    other: int
    one_region: str
    other_region: str
    declared_ms: float
    achieved_ms: float | None
    """None when the peer did not answer."""


def parse_shaping(name: str) -> Shaping:
    """Validate the name of a shaping method. Raises `ShapingError`."""
    for each in SHAPINGS:
        if each == name:
            return each
    raise ShapingError(f"shaping: there is no {name!r} (there are: {', '.join(SHAPINGS)})")


def check_relay(driver: Driver, layout: ClusterLayout) -> None:
    """Raise `ShapingError` if the driver lacks the requested relay, or the kernel the congestion control."""
    if layout.relayed and not driver.has_relay:
        raise ShapingError(f"shaping: driver {layout.driver!r} has no packet relay: use {RELAY_OPTIONS}")
    if not layout.congestion_control:
        return
    if not layout.relayed:
        raise ShapingError(f"congestion_control: it needs a topology, and {RELAY_OPTIONS}")
    try:
        driver.in_scratch_network(layout, relay.congestion_probe_script(layout.congestion_control))
    except DriverError as error:
        reason = str(error).rpartition(" failed: ")[2]
        raise ShapingError(f"congestion_control: {layout.congestion_control!r} cannot be used: {reason}") from None


def congestion_control(driver: Driver, folder: Path, layout: ClusterLayout, replicas: Sequence[ReplicaLayout]) -> str:
    """Return the congestion control of running replicas; "" unless packets are shaped. Raises `DriverError`."""
    if not layout.shapes_packets:
        return ""
    if layout.congestion_control:
        return layout.congestion_control
    one_per_kernel = {replica.engine: replica for replica in replicas}.values()
    script = "cat /proc/sys/net/ipv4/tcp_congestion_control"
    return ", ".join(sorted({driver.in_network(folder, layout, replica, script).strip() for replica in one_per_kernel}))


def choose(driver: Driver, folder: Path, layout: ClusterLayout, *, started: bool = True) -> tuple[str, str]:
    """Return the shaping method and a warning, if any, after probing the kernel. Raises `ShapingError`."""
    if layout.relayed:
        return "relay", ""
    if layout.system == "etcd" and layout.shaping != "none":
        if missing := why_no_netem(driver, layout):
            raise ShapingError(f"etcd's links need netem or the packet relay, and {missing}: use {RELAY_OPTIONS}")
        return "netem", ""
    if layout.shaping in {"none", "transport"}:
        return layout.shaping, ""
    missing = why_no_netem(driver, layout) if layout.hosts or not started else _probe_replica(driver, folder, layout)
    if not missing:
        return "netem", ""
    if layout.shaping == "netem":
        raise ShapingError(f"shaping by netem is not possible: {missing} (--shaping relay and transport need none)")
    # Warn only if the driver gives replicas their own networks, where netem is expected.
    note = f"{missing}: the transport shapes the links instead" if driver.device else ""
    return "transport", note


def why_no_netem(driver: Driver, layout: ClusterLayout) -> str:
    """Return why netem could not shape a cluster that is not running yet, or "". Raises `ShapingError`."""
    if not driver.device:
        return f"replicas under driver {layout.driver!r} share the network of this machine"
    try:
        driver.in_scratch_network(layout, netem.probe_script())
    except DriverError as error:
        if netem.is_missing(str(error)):
            return netem.NO_NETEM
        raise ShapingError(f"the kernel cannot be probed for netem: {error}") from None
    return ""


def _probe_replica(driver: Driver, folder: Path, layout: ClusterLayout) -> str:
    if not driver.device:
        return f"replicas under driver {layout.driver!r} share the network of this machine"
    running = next((replica for replica in layout.replicas if driver.alive(folder, replica)), None)
    if running is None:
        raise ShapingError("no replica is running, so there is no network to shape")
    try:
        driver.in_network(folder, layout, running, netem.probe_script())
    except DriverError as error:
        if netem.is_missing(str(error)):
            return netem.NO_NETEM
        raise ShapingError(f"the network of replica {running.replica} cannot be shaped: {error}") from None
    return ""


def shape(
    driver: Driver,
    folder: Path,
    layout: ClusterLayout,
    topology: Topology,
    replicas: Sequence[ReplicaLayout],
    *,
    access: admin.Access = admin.OPEN,
) -> None:
    """Shape the replicas' outgoing links by ``layout.shaped_by``. Faults and already correct netem links are kept.

    Raises:
        ShapingError: the kernel's settings differ from the requested ones.
        DriverError, AdminError: a replica cannot be reached.
    """
    if layout.relayed:  # it has the links of all hosts
        relay_control.configure(driver, folder, layout)
        return
    for replica in replicas:
        links = [
            (other, topology.link_between(replica.region, other.region))
            for other in layout.replicas
            if other.replica != replica.replica
        ]
        if layout.shaped_by == "transport":
            _shape_transport(replica, links, access)
        elif layout.shaped_by == "netem":
            clients = [(place, topology.link_between(replica.region, place.region)) for place in layout.places]
            _shape_kernel(driver, folder, layout, replica, [*links, *clients])


def shape_places(driver: Driver, folder: Path, layout: ClusterLayout, topology: Topology) -> None:
    """Shape the client hosts' outgoing links (netem only); `shape` does the other direction. Raises like `shape`."""
    if layout.shaped_by != "netem":
        return
    for place in layout.places:
        links = [(replica, topology.link_between(place.region, replica.region)) for replica in layout.replicas]
        _shape_kernel(driver, folder, layout, place, [*links])


def clear_transport(replicas: Sequence[ReplicaLayout], access: admin.Access) -> None:
    """Remove the transport shaping that the replicas have saved. Raises `AdminError`."""
    for replica in replicas:
        _shape_transport(replica, [], access)


def _shape_transport(replica: ReplicaLayout, links: Links, access: admin.Access) -> None:
    request = admin_pb2.InjectFaultsRequest(reshape=True)
    for other, link in links:
        request.shapes.add(
            peer=other.replica,
            delay_ms=link.delay_ms,
            jitter_ms=link.jitter_ms,
            jitter_shape=link.jitter_shape,
            loss=link.loss,
            rate_bytes_s=link.rate_bytes_s,
        )
    _inject_faults(replica, request, access)


def _inject_faults(replica: ReplicaLayout, request: admin_pb2.InjectFaultsRequest, access: admin.Access) -> None:
    """Skip a replica that waits to join, and so accepts no faults. Its links are set when it has joined."""
    if not (replica.replaces or replica.arriving) or admin.status(replica.client, access=access).epoch:
        admin.inject_faults(replica.client, request, access=access)


def _shape_kernel(
    driver: Driver, folder: Path, layout: ClusterLayout, host: ReplicaLayout | PlaceLayout, links: KernelLinks
) -> None:
    if not links:
        return
    label = f"replica {host.replica}" if isinstance(host, ReplicaLayout) else f"clients in {host.region}"
    wanted = {address: link for other, link in links for address in driver.destinations(layout, host, other)}
    show = netem.show_script(driver.device)

    def read(script: str) -> dict[str, netem.LinkShape]:
        try:
            return netem.read_back(driver.in_network(folder, layout, host, script))
        except ValueError as error:
            raise ShapingError(f"the network of {label} cannot be read back: {error}") from None

    # Avoid rebuilding the qdiscs: that drops packets in flight, and stalls every stream until TCP retransmits.
    found = read(show)
    reusable = bool(found) and all(
        address in wanted and not found[address].differs(wanted[address]) for address in found
    )
    missing = {address: link for address, link in wanted.items() if not reusable or address not in found}
    if reusable and missing:
        found = read(f"{netem.extend_script(driver.device, missing, before=len(found))}\n{show}")
    elif missing:
        found = read(f"{netem.shape_script(driver.device, missing)}\n{show}")
    for address, link in wanted.items():
        wrong = found[address].differs(link) if address in found else "it is not shaped"
        if wrong:
            raise ShapingError(f"the link of {label} to {address} is not as declared: {wrong}")


def partition(
    driver: Driver,
    folder: Path,
    layout: ClusterLayout,
    replicas: Sequence[ReplicaLayout],
    *,
    access: admin.Access = admin.OPEN,
) -> None:
    """Block exactly the links of ``replicas`` that ``layout.groups`` cuts. Raises `DriverError` or `AdminError`."""
    for replica in replicas:
        cut = set(layout.cut_off(replica.replica))
        others = [other for other in layout.replicas if other.replica != replica.replica]
        if driver.device:
            driver.in_network(folder, layout, replica, driver.block_script(layout, replica))
        else:
            request = admin_pb2.InjectFaultsRequest(heal=not cut)
            for other in others:
                request.links.add(peer=other.replica, blocked=other.replica in cut)
            _inject_faults(replica, request, access)


def measure(
    layout: ClusterLayout, topology: Topology | None, *, samples: int = SAMPLES, access: admin.Access = admin.OPEN
) -> list[LinkRoundTrip]:
    """Measure the round trips between all pairs of replicas. Raises `AdminError`."""
    found: dict[tuple[int, int], list[float]] = {}
    for replica in layout.replicas:
        for peer, taken in admin.measure_links(replica.client, samples, access=access).items():
            found.setdefault((min(replica.replica, peer), max(replica.replica, peer)), []).extend(taken)
    rows = []
    for (one, other), taken in sorted(found.items()):
        places = layout.replica(one).region, layout.replica(other).region
        rows.append(
            LinkRoundTrip(
                one=one,
                other=other,
                one_region=places[0],
                other_region=places[1],
                declared_ms=topology.round_trip(*places) if topology is not None else 0.0,
                achieved_ms=statistics.median(taken) if taken else None,
            )
        )
    return rows
