"""Schema and atomic storage of ``cluster.json``, the description (*layout*) of a local cluster.

The file records the requested settings and where each replica runs. It is not authoritative for replica state: the
replicas decide the membership, and `Cluster` updates the file to match.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Literal

import msgspec

from deploy.configuration.hosts import Host
from replica.files.atomic_files import write_atomically
from replica.files.textfiles import TextFileError, read_text
from replica.text.addresses import host_of

FILE_NAME = "cluster.json"
CERTIFICATES = "certs"
"""Subdirectory with the CA and certificates of a TLS cluster."""

ENDPOINTS = "endpoints"
"""File that lists the client addresses, one per line."""

FORMAT = 1


def default_directory() -> Path:
    """Return the default cluster directory: ``$SYNOD_CLUSTER``, or ``data/cluster``."""
    return Path(os.environ.get("SYNOD_CLUSTER") or "data/cluster")


class LayoutError(Exception):
    """The layout is missing, unreadable or unwritable, or has no such replica."""


class ReplicaLayout(msgspec.Struct, kw_only=True):
    """Addresses and deployment state of one replica."""

    replica: int
    peer: str
    client: str
    metrics: str = ""
    region: str = ""
    zone: str = ""
    formatted: bool = False
    """True once the data directory was formatted. That is never repeated: a wiped directory needs a new replica."""
    joining: bool = False
    """True if the replica was added to a running cluster."""
    replaces: int = 0
    """Id of the replica that this one is currently replacing; otherwise 0."""
    arriving: bool = False
    """True while the replica is being added without replacing another."""
    process: int = 0
    """Process id on this machine; 0 if not running, or running on another kernel."""
    unit: str = ""
    """Name of the container or network namespace, if any."""
    internal: str = ""
    """Client address within the cluster's private network; empty if it is ``client``."""
    engine: str = ""
    """The Docker endpoint of its host; empty for this machine."""

    @property
    def address(self) -> str:
        """The host of the peer address."""
        return host_of(self.peer)

    def client_from(self, place: PlaceLayout | None) -> str:
        """Return the client address as seen from a client host, or from this machine."""
        return self.internal if place is not None and self.internal and place.engine == self.engine else self.client


class PlaceLayout(msgspec.Struct, kw_only=True):
    """A client host: the container or network namespace in which a region's clients run."""

    region: str
    address: str
    """Its address in the cluster's private network."""
    unit: str
    """The name of the container or network namespace."""
    engine: str = ""
    """The Docker endpoint of its host; empty for this machine."""


class ClusterLayout(msgspec.Struct, kw_only=True):
    """Description of a cluster. ``node`` holds further replica configuration fields, nested as in TOML."""

    format: int = FORMAT
    cluster: str
    driver: str
    protocol: str
    options: dict[str, int | float | str | bool] = {}
    topology: str = ""
    node: dict[str, Any] = {}
    successor: str = ""
    """The new cluster id while a recovery from quorum loss is in progress."""
    tls: bool = False
    """True for mutual TLS with the CA in ``certs``."""
    replicas: list[ReplicaLayout] = []
    places: list[PlaceLayout] = []
    """The client hosts, which exist until the cluster is taken down."""
    last_replica: int = 0
    """The highest replica id ever assigned; ids are never reused."""
    image: str = ""
    """The container image."""
    subnet: str = ""
    """First three octets of the cluster's private network, if the driver creates one."""
    shaping: Literal["auto", "netem", "relay", "transport", "none"] = "auto"
    """The requested shaping method."""
    shaped_by: str = ""
    """The method in use: ``netem``, ``relay``, ``transport`` or ``none``; empty before the first start."""
    groups: list[list[int]] = []
    """The groups of the current partition; empty if there is none."""
    system: Literal["synod", "etcd"] = "synod"
    """The program that the replicas run. For etcd, ``options`` holds command-line flags."""
    etcd_image: str = ""
    """The image of etcd's containers. Client hosts and network scripts still use ``image``."""
    hosts: list[Host] = []
    """The machines of the driver ``hosts``, as listed when the cluster was created."""
    disk_faults: bool = False
    """True if the replicas' syncs are intercepted, so that they can be delayed (`deploy.emulation.disk_faults`)."""
    congestion_control: str = ""
    """TCP's congestion control on the links through the packet relay; empty for the kernel's default."""

    @property
    def relayed(self) -> bool:
        """True if the hosts' packets pass through the relay. It is never a fallback, so this is known at creation."""
        return self.shaping == "relay" and bool(self.topology)

    @property
    def shapes_packets(self) -> bool:
        """True if the links are shaped below TCP, and so for every program in the cluster's network."""
        return self.shaped_by in {"netem", "relay"}

    @property
    def address_outlives_process(self) -> bool:
        """True if a dead replica's address refuses connections. A container with its own network takes that along."""
        return self.driver != "docker" or self.relayed

    @property
    def replica_image(self) -> str:
        """The image of the replicas' containers."""
        return self.etcd_image if self.system == "etcd" else self.image

    def cut_off(self, replica: int) -> list[int]:
        """Return the replicas that the partition separates from ``replica``. One in no group is isolated."""
        if not self.groups:
            return []
        side = next((group for group in self.groups if replica in group), [replica])
        return [entry.replica for entry in self.replicas if entry.replica not in side]

    def host(self, engine: str) -> Host:
        """Return the host with this Docker endpoint."""
        return next(host for host in self.hosts if host.docker == engine)

    def place(self, region: str, client: int = 0) -> PlaceLayout | None:
        """Return the client host of a region, or None. Clients are spread round-robin if it has several."""
        places = [place for place in self.places if place.region == region]
        return places[client % len(places)] if places else None

    def replica(self, replica: int) -> ReplicaLayout:
        """Return a replica by id. Raises `LayoutError`."""
        for entry in self.replicas:
            if entry.replica == replica:
                return entry
        known = ", ".join(str(entry.replica) for entry in self.replicas)
        raise LayoutError(f"there is no replica {replica} in this cluster (there are: {known})")


def load(folder: Path) -> ClusterLayout:
    """Read a cluster's layout. Raises `LayoutError`."""
    path = folder / FILE_NAME
    try:
        layout = msgspec.json.decode(read_text(path), type=ClusterLayout)
    except FileNotFoundError:
        raise LayoutError(f"{folder} holds no cluster (no {FILE_NAME}): start one with `synod cluster up`") from None
    except TextFileError as error:
        raise LayoutError(str(error)) from None
    except (OSError, msgspec.DecodeError) as error:
        raise LayoutError(f"{path} cannot be read: {error}") from None
    if layout.format > FORMAT:
        raise LayoutError(f"{path} was written by a newer release (format {layout.format}, known: {FORMAT})")
    return layout


def save(folder: Path, layout: ClusterLayout) -> None:
    """Write the layout durably and atomically. Raises `LayoutError`, leaving the file unchanged."""
    folder.mkdir(parents=True, exist_ok=True)
    _write(folder / FILE_NAME, msgspec.json.format(msgspec.json.encode(layout), indent=2) + b"\n")


def save_endpoints(folder: Path, endpoints: Sequence[str]) -> None:
    """Write the endpoints file, for clients that connect to ``@DIRECTORY/endpoints``."""
    path = folder / ENDPOINTS
    text = "".join(f"{endpoint}\n" for endpoint in endpoints).encode()
    if not path.is_file() or path.read_bytes() != text:
        _write(path, text)


def _write(path: Path, data: bytes) -> None:
    try:
        write_atomically(path, data)
    except OSError as error:
        raise LayoutError(
            f"{path} cannot be written, and is unchanged ({error.strerror}); fix that, then run the command again"
        ) from error
