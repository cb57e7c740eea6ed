"""The hosts file, which lists the machines of a cluster that spans several.

    [[hosts]]
    name = "east"                        # optional: for messages and results; the address by default
    docker = "ssh://ubuntu@east"         # the Docker endpoint, as in DOCKER_HOST
    address = "10.0.1.5"                 # where the other hosts and this machine reach it
    region = "virginia"                  # optional, for all hosts or for none
    runs = ["replicas", "clients"]       # optional: both by default
    base_port = 7001                     # optional: the first of 300 ports

A host is in one region, so the link to it is identified by its address.
"""

from __future__ import annotations

import ipaddress
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Final, Literal, TypeAlias
from urllib.parse import urlsplit

import msgspec

from deploy.emulation.topology import Topology
from replica.files.textfiles import TextFileError, read_toml

Role: TypeAlias = Literal["replicas", "clients"]

PORTS: Final = 300
"""The size of a host's port range: 100 each for clients, peers and metrics."""


class HostsError(ValueError):
    """A hosts file is invalid, or does not fit the topology. The message names the field."""


class Host(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One machine with a Docker engine."""

    docker: str
    """Its Docker endpoint: ``ssh://[USER@]HOST[:PORT]``, or ``unix:///PATH`` for this machine."""
    address: str
    """Its own IPv4 address, at which the other hosts and this machine reach it. Ports are published only there."""
    name: str = ""
    """Its name in messages and results; the address by default."""
    region: str = ""
    """Its region. Give one for all hosts or for none."""
    runs: tuple[Role, ...] = ("replicas", "clients")
    """What it runs: ``replicas``, ``clients`` (load generators) or both."""
    base_port: int = 7001
    """Its first client port. Peer ports are 100 higher, and metrics ports 200."""


class HostsFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The machines of a cluster."""

    hosts: list[Host]
    """The machines. Replicas are placed in this order."""
    allow_public: bool = False
    """Accept public addresses. The ports have no authentication, so a firewall outside the hosts must protect them."""


def load_hosts(path: str | Path, topology: Topology | None = None) -> list[Host]:
    """Read and validate a hosts file, and fit it to ``topology`` (`assign_regions`). Raises `HostsError`."""
    try:
        file = msgspec.convert(read_toml(Path(path)), HostsFile)
        hosts = [msgspec.structs.replace(host, name=host.name or host.address) for host in file.hosts]
        _validate(hosts, allow_public=file.allow_public)
        return hosts if topology is None else assign_regions(hosts, topology)
    except OSError as error:
        raise HostsError(f"hosts: {path} cannot be read: {error.strerror}") from None
    except TextFileError as error:
        raise HostsError(f"hosts: {error}") from None
    except (msgspec.ValidationError, HostsError) as error:
        raise HostsError(f"hosts: {path}: {error}") from None


def regions_of(hosts: Sequence[Host], role: Role) -> list[str]:
    """Return the distinct regions of the hosts that run ``role``, in order."""
    return list(dict.fromkeys(host.region for host in hosts if role in host.runs))


def assign_regions(hosts: Sequence[Host], topology: Topology) -> list[Host]:
    """Return the hosts in the topology's regions, assigned round-robin if they name none. Raises `HostsError`.

    Hosts of other regions are left out.
    """
    if not any(host.region for host in hosts):
        counts: Counter[bool] = Counter()
        named = []
        for host in hosts:
            kind = "replicas" in host.runs  # hosts of clients alone are spread separately
            named.append(msgspec.structs.replace(host, region=topology.region_of(counts[kind])))
            counts[kind] += 1
        hosts = named
    for region in topology.replica_regions:
        if region not in regions_of(hosts, "replicas"):
            raise HostsError(
                f"no host runs replicas in {region}, and each region of the topology needs its own "
                f"({', '.join(topology.replica_regions)})"
            )
    return [host for host in hosts if host.region in topology.regions.names]


def _validate(hosts: Sequence[Host], *, allow_public: bool) -> None:
    for index, host in enumerate(hosts):
        if problem := _problem(host):
            raise HostsError(f"hosts[{index}].{problem}")
        if ipaddress.IPv4Address(host.address).is_global and not allow_public:
            raise HostsError(
                f"hosts[{index}].address: {host.address} is public, and the replicas' ports have no authentication. "
                "Use a private address, or set allow_public = true if a firewall outside the host protects the ports"
            )
    for field in ("address", "docker", "name"):
        for value, count in Counter(getattr(host, field) for host in hosts).items():
            if count > 1:
                raise HostsError(f"{field}: {value!r} appears more than once")
    if len({bool(host.region) for host in hosts}) > 1:
        raise HostsError("region: give one for all hosts or for none")
    if not regions_of(hosts, "replicas"):
        raise HostsError("no host runs replicas")


def _problem(host: Host) -> str:
    """Return the first invalid field of a host with the reason, or ""."""
    if not _is_endpoint(host.docker):
        return f"docker: {host.docker!r} is not ssh://[USER@]HOST[:PORT], unix:///PATH or tcp://HOST:PORT"
    try:
        address = ipaddress.IPv4Address(host.address)
    except ValueError:
        return f"address: {host.address!r} is not an IPv4 address"
    if address.is_loopback or address.is_unspecified or address.is_multicast:
        return f"address: other hosts cannot reach {address}"
    if not host.runs:
        return 'runs: name "replicas", "clients" or both'
    if not 0 < host.base_port <= 65_536 - PORTS:
        return f"base_port: {host.base_port} is not between 1 and {65_536 - PORTS}"
    if not (host.name + host.region).isprintable():
        return "name, region: control characters are not allowed"
    return ""


def _is_endpoint(text: str) -> bool:
    try:
        url = urlsplit(text)
        port = url.port
    except ValueError:
        return False
    if not text.isprintable() or " " in text or url.password is not None:
        return False
    if url.scheme == "unix":
        return bool(url.path)
    words = (url.username or "", url.hostname or "-")  # ssh would take a word with a leading hyphen for an option
    return url.scheme in {"ssh", "tcp"} and port != 0 and not any(word.startswith("-") for word in words)
