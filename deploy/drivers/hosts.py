"""Deployment driver that runs replicas in containers on several hosts (`deploy.configuration.hosts`).

Every remote action is a ``docker --host ENDPOINT`` command. Nothing is installed on a host, and no path of this machine
is mounted: files are copied into the containers.

- Each container has its own network, on a private bridge of its host. netem and partitions are configured inside it,
  so they cannot affect the host's other traffic, such as SSH.
- Replicas reach each other, and clients reach the replicas of other hosts, through ports that are published on the
  host's address. Clients reach the replicas of their own host over the bridge, which avoids Docker's proxy process.
- Clients and replicas of one host share its address, so partitions block peer ports, not addresses.
"""

from __future__ import annotations

import io
import re
import tarfile
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final, TypeVar

from deploy.configuration.hosts import Host
from deploy.configuration.layout import ClusterLayout, PlaceLayout, ReplicaLayout
from deploy.configuration.node_config import environment
from deploy.drivers import docker as local
from deploy.drivers import start_script, user_protocol
from deploy.drivers.base import METRICS_PORT_OFFSET, PEER_PORT_OFFSET, Driver, DriverError, EngineUnreachable
from deploy.drivers.docker import CLIENT_PORT, METRICS_PORT, PEER_PORT, DockerDriver
from deploy.drivers.engine import docker
from deploy.emulation import netem
from deploy.emulation.topology import format_topology, is_topology_file, load_topology
from replica.text.addresses import split_address

T = TypeVar("T")

TOPOLOGY: Final = "/etc/synod/topology.toml"
"""The path of a user's topology file in a client host."""

UNREACHABLE_S: Final = 30.0
"""How long commands to a host fail at once after it did not respond. Each would otherwise wait for SSH's timeout."""


class HostsDriver(Driver):
    """Creates containers on the hosts, and delegates their control to a `DockerDriver`."""

    device = DockerDriver.device
    python = DockerDriver.python
    shapes_at_start = True

    def __init__(self) -> None:
        self._containers = DockerDriver()
        self._unreachable: dict[str, tuple[float, str]] = {}
        """The time and the message of the latest connection failure, by endpoint."""

    def check(self, layout: ClusterLayout) -> None:
        if layout.tls:
            raise DriverError("tls: not with --hosts; use a private network, or configure the replicas by hand")

    def plan(self, layout: ClusterLayout, taken: Collection[str]) -> None:
        if not layout.hosts:
            raise DriverError("the hosts driver needs a hosts file")
        self._containers.plan(layout, {*taken, *(host.address.rpartition(".")[0] for host in layout.hosts)})

    def place(self, layout: ClusterLayout, replica: ReplicaLayout, *, base_port: int, metrics: bool) -> None:
        """Put the replica on the host of its region that has the fewest. Ports start at the host's ``base_port``."""
        host, port = self._choose_host(layout, replica)
        replica.engine, replica.region = host.docker, host.region
        replica.client = f"{host.address}:{port}"
        replica.peer = f"{host.address}:{port + PEER_PORT_OFFSET}"
        replica.metrics = f"{host.address}:{port + METRICS_PORT_OFFSET}" if metrics else ""
        replica.internal = f"{local.address_of(layout, replica)}:{CLIENT_PORT}"
        replica.unit = f"{local.network_name(layout)}-{replica.replica}"

    def _choose_host(self, layout: ClusterLayout, replica: ReplicaLayout) -> tuple[Host, int]:
        """Return a host and a free client port. A joining replica avoids the hosts that are unreachable."""
        hosts = [host for host in layout.hosts if "replicas" in host.runs and replica.region in {"", host.region}]
        failure = DriverError(f"no host runs replicas in {replica.region}")
        for host in sorted(hosts, key=lambda host: sum(each.engine == host.docker for each in layout.replicas)):
            given = [split_address(other.client)[1] for other in layout.replicas if other.engine == host.docker]
            try:
                with self._calling(host.docker):
                    return host, free_client_port(host, given)
            except EngineUnreachable as error:
                if not replica.joining:
                    raise
                failure = error
        raise failure

    def start(self, folder: Path, layout: ClusterLayout, replica: ReplicaLayout) -> None:
        with self._calling(replica.engine):
            state = local.container_state(replica)
            if state in local.ALIVE:
                raise DriverError(f"replica {replica.replica} is running already (container {replica.unit})")
            if not state:
                _create_replica(layout, replica)
            if layout.system == "synod":
                config = local.container_config(layout, replica).encode()
                script = start_script.render(self, layout, replica).encode()
                _copy(
                    replica,
                    {local.CONFIG: config, start_script.PATH: script, **user_protocol.protocol_files(layout.protocol)},
                )
            docker("start", replica.unit, engine=replica.engine)
        replica.formatted = True

    def save_shaping(self, folder: Path, layout: ClusterLayout, running: Sequence[ReplicaLayout]) -> None:
        for replica in running if start_script.is_needed(layout) else ():
            with self._calling(replica.engine):
                _copy(replica, {start_script.PATH: start_script.render(self, layout, replica).encode()})

    def alive(self, folder: Path, replica: ReplicaLayout) -> bool:
        with self._calling(replica.engine):
            return self._containers.alive(folder, replica)

    def stop(self, folder: Path, replica: ReplicaLayout, timeout_s: float) -> bool:
        with self._calling(replica.engine):
            return self._containers.stop(folder, replica, timeout_s)

    def kill(self, folder: Path, replica: ReplicaLayout) -> None:
        with self._calling(replica.engine):
            self._containers.kill(folder, replica)

    def pause(self, folder: Path, replica: ReplicaLayout) -> None:
        with self._calling(replica.engine):
            self._containers.pause(folder, replica)

    def resume(self, folder: Path, replica: ReplicaLayout) -> None:
        with self._calling(replica.engine):
            self._containers.resume(folder, replica)

    def log_tail(self, folder: Path, replica: ReplicaLayout, lines: int) -> list[str]:
        with self._calling(replica.engine):
            return self._containers.log_tail(folder, replica, lines)

    def in_network(self, folder: Path, layout: ClusterLayout, unit: ReplicaLayout | PlaceLayout, script: str) -> str:
        with self._calling(unit.engine):
            return self._containers.in_network(folder, layout, unit, script)

    def in_scratch_network(self, layout: ClusterLayout, script: str) -> None:
        def run(host: Host) -> None:
            with self._calling(host.docker):
                local.run_in_network(layout, "none", script, engine=host.docker)

        on_each(layout.hosts, run)

    def destinations(
        self, layout: ClusterLayout, source: ReplicaLayout | PlaceLayout, other: ReplicaLayout | PlaceLayout
    ) -> list[str]:
        if other.engine != source.engine:
            return [layout.host(other.engine).address]
        if isinstance(other, PlaceLayout):
            return [other.address]
        if isinstance(source, PlaceLayout):
            return [local.address_of(layout, other)]
        return [other.address, f"{layout.subnet}.1"]  # Docker's proxy connects from the bridge's gateway

    def block_script(self, layout: ClusterLayout, replica: ReplicaLayout) -> str:
        cut = [layout.replica(each) for each in layout.cut_off(replica.replica)]
        reachable = {each.address for each in layout.replicas if each not in cut}
        hosts = {each.address for each in cut} - reachable
        return netem.block_ports_script([each.peer for each in cut], hosts, PEER_PORT)

    def client_engines(self, layout: ClusterLayout, region: str) -> list[str]:
        found = [host.docker for host in layout.hosts if "clients" in host.runs and host.region == region]
        if not found:
            raise DriverError(f"no host runs clients in {region}" if region else "no host runs clients")
        return found

    def make_place(self, layout: ClusterLayout, place: PlaceLayout) -> str:
        with self._calling(place.engine):
            if local.container_state(place) != "running":
                _ensure_network(layout, place.engine)
                local.start_client_host(layout, place)
                if is_topology_file(layout.topology):
                    _copy(place, {TOPOLOGY: format_topology(load_topology(layout.topology)).encode()})
        return ""

    def python_in(self, place: PlaceLayout, arguments: Sequence[str], environment: Mapping[str, str]) -> list[str]:
        return self._containers.python_in(place, arguments, environment)

    def release(self, folder: Path, layout: ClusterLayout, *, wipe: bool) -> None:
        def release(host: Host) -> None:
            try:
                with self._calling(host.docker):
                    local.remove_resources(layout.cluster, wipe=wipe, engine=host.docker)
            except DriverError as error:
                raise DriverError(f"the containers on host {host.name} were not removed: {error}") from None

        on_each(layout.hosts, release)

    @contextmanager
    def _calling(self, engine: str) -> Iterator[None]:
        """Fail at once if the engine was recently unreachable, and remember if it is now."""
        at, message = self._unreachable.get(engine, (-UNREACHABLE_S, ""))
        if message and time.monotonic() < at + UNREACHABLE_S:
            raise EngineUnreachable(message)
        try:
            yield
        except EngineUnreachable as error:
            self._unreachable[engine] = time.monotonic(), str(error)
            raise


def on_each(hosts: Sequence[Host], action: Callable[[Host], T]) -> list[T]:
    """Run ``action`` for all hosts concurrently. Once all have ended, raises one `DriverError` for all failures."""
    with ThreadPoolExecutor(max(1, len(hosts))) as pool:
        futures = [pool.submit(action, host) for host in hosts]
    if failures := [str(error) for future in futures if isinstance(error := future.exception(), DriverError)]:
        raise DriverError("; ".join(dict.fromkeys(failures)))
    return [future.result() for future in futures]


def free_client_port(host: Host, given: Collection[int] = ()) -> int:
    """Return the host's first client port that is not ``given`` and whose three ports no container publishes."""
    taken = set(given)
    for first, last in re.findall(r":(\d+)(?:-(\d+))?->", docker("ps", "--format", "{{.Ports}}", engine=host.docker)):
        taken.update(range(int(first), int(last or first) + 1))
    for port in range(host.base_port, host.base_port + PEER_PORT_OFFSET):
        if taken.isdisjoint((port, port + PEER_PORT_OFFSET, port + METRICS_PORT_OFFSET)):
            return port
    raise DriverError(f"host {host.name} has no free port from {host.base_port} on: give it another base_port")


def _ensure_network(layout: ClusterLayout, engine: str) -> None:
    name = local.network_name(layout)
    if not docker("network", "ls", "--quiet", "--filter", f"name={name}", engine=engine).strip():
        subnet = ("--subnet", f"{layout.subnet}.0/24")
        docker("network", "create", *local.label_flags(layout), *subnet, name, engine=engine)


def _create_replica(layout: ClusterLayout, replica: ReplicaLayout) -> None:
    _ensure_network(layout, replica.engine)
    docker("volume", "create", *local.label_flags(layout), replica.unit, engine=replica.engine)
    ports = {replica.client: CLIENT_PORT, replica.peer: PEER_PORT, replica.metrics: METRICS_PORT}
    program, *arguments = local.container_command(layout, replica)
    privileges = ["--user=0", *(f"--cap-add={name}" for name in start_script.CAPABILITIES)]
    docker(
        *("create", "--name", replica.unit, *local.label_flags(layout), "--volume", f"{replica.unit}:/data"),
        *("--network", local.network_name(layout), "--ip", local.address_of(layout, replica)),
        *(f"--publish={address}:{port}" for address, port in ports.items() if address),
        *(f"--env={name}={value}" for name, value in environment(layout, replica).items()),
        *("--cap-drop", "ALL", "--security-opt", "no-new-privileges:true", "--no-healthcheck"),
        *(privileges if start_script.is_needed(layout) else ()),
        *("--entrypoint", program, layout.replica_image, *arguments),
        engine=replica.engine,
    )


def _copy(unit: ReplicaLayout | PlaceLayout, files: Mapping[str, bytes]) -> None:
    """Write world-readable files into a container, by absolute path."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for path, content in files.items():
            entry = tarfile.TarInfo(path.lstrip("/"))
            entry.size, entry.mtime = len(content), int(time.time())
            tar.addfile(entry, io.BytesIO(content))
    docker("cp", "-", f"{unit.unit}:/", engine=unit.engine, stdin=archive.getvalue())
