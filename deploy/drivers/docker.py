"""Deployment driver that runs replicas in Docker containers on a private network.

The driver writes ``compose.yaml`` and ``replica-N/config.toml`` into the cluster's directory, so ``docker compose up``
(or ``docker-compose`` 1.29 and later) works there too. Data is in named volumes, which the replica's user owns and
which can be memory-mapped on every system.

- Every resource has the label ``synod.cluster`` with the cluster id, so `release` needs no saved state.
- Replicas use fixed IP addresses. Names would need resolving again after each restart, which gRPC is slow to do.
- Clients connect through published ports on 127.0.0.1.
- Replicas are unprivileged. Their networks are configured by short-lived containers that share them, and by
  their start script.
- A region's clients run in a *client host*, an idle container of the same image, through ``docker exec``.
- With the packet relay, an idle container holds each replica's network, as in a Kubernetes pod. The routes through the
  relay are then in place before the replica's first connection, and survive its restarts.
"""

from __future__ import annotations

import functools
import json
import shutil
import socket
import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from deploy.administration import etcd
from deploy.configuration.layout import ClusterLayout, PlaceLayout, ReplicaLayout
from deploy.configuration.node_config import environment, render
from deploy.drivers import relay_control, start_script, user_protocol
from deploy.drivers.base import HOST, Driver, DriverError, routed_subnets
from deploy.drivers.engine import docker, docker_command, run
from deploy.emulation import relay
from deploy.emulation.disk_faults import set_sync_delay
from deploy.emulation.topology import is_topology_file, split_selection
from replica.consensus.registry import BUILT_IN
from replica.text.addresses import split_address

DEFAULT_IMAGE: Final = "synod:local"
LABEL: Final = "synod.cluster"

CONFIG: Final = "/etc/synod/config.toml"
DATA: Final = "/data/replica"
"""Paths in a replica's container."""

CLIENT_PORT: Final = 7001
PEER_PORT: Final = 7101
METRICS_PORT: Final = 7201
"""Listen ports of a replica that has its own address."""

FIRST_HOST: Final = 10
"""The last octet of a replica's address is this plus its id."""

HOSTS_MAX: Final = 200
"""The highest last octet of a replica's address."""

LAST_HOST: Final = 254
"""The last octet of the first client host; the others count down."""

BOOT_ID: Final = "/proc/sys/kernel/random/boot_id"
"""Identifies the running kernel."""

RELAY_CPU_SHARES: Final = 64 * 1024
"""The packet relay's CPU weight; other containers have 1024. Some kernels allow containers no real-time priority."""

STOP_SLACK_S: Final = 30.0
SYNC_DELAY_FILE: Final = "/etc/sync-delay"
INTERCEPTOR: Final = ("python3", "-m", "deploy.sync_interceptor", SYNC_DELAY_FILE)

ALIVE: Final = frozenset({"running", "paused", "restarting"})


class DockerDriver(Driver):
    """Creates containers with Compose and controls them with the ``docker`` command."""

    device = "eth0"
    python = "python3"
    shapes_at_start = True
    has_relay = True

    def check(self, layout: ClusterLayout) -> None:
        if layout.tls:
            raise DriverError(
                "tls: the container's user cannot read the keys in the cluster's directory: mount certificates and "
                "configure `security` in a Compose file of your own, or use another driver"
            )
        require_engine()
        if not _has_image(layout.image):
            raise DriverError(
                f"image {layout.image} is missing: `synod cluster image` builds it, --image names another"
            )
        if layout.etcd_image and not _has_image(layout.etcd_image):
            raise DriverError(f"image {layout.etcd_image} is missing: `docker pull {layout.etcd_image}` fetches it")

    def plan(self, layout: ClusterLayout, taken: Collection[str]) -> None:
        layout.image = layout.image or DEFAULT_IMAGE
        layout.subnet = free_subnet(layout.cluster, taken)

    def place(self, layout: ClusterLayout, replica: ReplicaLayout, *, base_port: int, metrics: bool) -> None:
        super().place(layout, replica, base_port=base_port, metrics=metrics)
        address = address_of(layout, replica)
        replica.peer = f"{address}:{PEER_PORT}"
        replica.internal = f"{address}:{CLIENT_PORT}"
        replica.unit = f"synod-{layout.cluster[:8]}-{replica.replica}"

    def start(self, folder: Path, layout: ClusterLayout, replica: ReplicaLayout) -> None:
        state, _ = _state(replica)
        if state in ALIVE:
            raise DriverError(f"replica {replica.replica} is running already (container {replica.unit})")
        has_network = layout.relayed and container_state(_network_holder(replica)) == "running"
        if not has_network:
            for published in filter(None, (replica.client, replica.metrics)):
                _assert_free(replica, published)
        self.write(folder, layout)
        if layout.relayed:
            if not has_network:
                _compose_up(folder, f"network-{replica.replica}")
            # The network outlives the replica, which may have missed a partition or its end.
            script = f"{self._route_script(layout)}\n{self.block_script(layout, replica)}"
            self.in_network(folder, layout, _network_holder(replica), script)
            relay_control.configure(self, folder, layout)
        if state:
            docker("start", replica.unit)
        else:
            _compose_up(folder, f"replica-{replica.replica}")
        replica.formatted = True
        replica.process = _process_of(layout, replica)

    def write(self, folder: Path, layout: ClusterLayout) -> None:
        """Write the Compose file and the replicas' configurations."""
        for replica in layout.replicas if layout.system == "synod" else ():
            home = folder / f"replica-{replica.replica}"
            home.mkdir(parents=True, exist_ok=True)
            config = home / "config.toml"
            config.write_text(container_config(layout, replica), encoding="utf-8")
            config.chmod(0o644)  # the container's user does not exist on this machine
        self.save_shaping(folder, layout, ())
        user_protocol.stage_protocol(layout.protocol, folder / "protocol")
        compose_file(folder).write_text(compose(layout), encoding="utf-8")
        (folder / ".env").write_text(f"COMPOSE_PROJECT_NAME=synod-{layout.cluster[:8]}\n")

    def save_shaping(self, folder: Path, layout: ClusterLayout, running: Sequence[ReplicaLayout]) -> None:
        for replica in layout.replicas:
            path = folder / f"replica-{replica.replica}" / "start.sh"
            script = start_script.render(self, layout, replica)
            # Written in place, because it is mounted; and only if it differs, because a shell may be reading it.
            outdated = path.read_text() != script if path.exists() else start_script.is_needed(layout)
            if outdated:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(script)
                path.chmod(0o644)

    def alive(self, folder: Path, replica: ReplicaLayout) -> bool:
        return _state(replica)[0] in ALIVE

    def stop(self, folder: Path, replica: ReplicaLayout, timeout_s: float) -> bool:
        state, _ = _state(replica)
        replica.process = 0
        if state not in ALIVE:
            return True
        if state == "paused":
            docker("unpause", replica.unit, engine=replica.engine)
        docker(
            "stop", "-t", str(round(timeout_s)), replica.unit, engine=replica.engine, timeout_s=timeout_s + STOP_SLACK_S
        )
        return _state(replica)[1] != 128 + 9

    def kill(self, folder: Path, replica: ReplicaLayout) -> None:
        self._assert_alive(folder, replica)
        docker("kill", "--signal", "KILL", replica.unit, engine=replica.engine)
        docker("wait", replica.unit, engine=replica.engine)
        replica.process = 0

    def pause(self, folder: Path, replica: ReplicaLayout) -> None:
        self._assert_alive(folder, replica)
        docker("pause", replica.unit, engine=replica.engine)

    def resume(self, folder: Path, replica: ReplicaLayout) -> None:
        self._assert_alive(folder, replica)
        docker("unpause", replica.unit, engine=replica.engine)

    def delay_syncs(self, folder: Path, replica: ReplicaLayout, delay_s: float) -> None:
        # Unlike `docker exec`, copying also works for a container that is paused or stopped.
        with tempfile.TemporaryDirectory() as directory:
            control = Path(directory) / "sync-delay"
            set_sync_delay(control, delay_s)
            control.chmod(0o644)
            docker("cp", str(control), f"{replica.unit}:{SYNC_DELAY_FILE}", engine=replica.engine)

    def log_tail(self, folder: Path, replica: ReplicaLayout, lines: int) -> list[str]:
        if not _state(replica)[0]:
            return []
        output = docker("logs", "--tail", str(lines), replica.unit, engine=replica.engine, with_stderr=True)
        return output.splitlines()[-lines:]

    def in_network(self, folder: Path, layout: ClusterLayout, unit: ReplicaLayout | PlaceLayout, script: str) -> str:
        if isinstance(unit, ReplicaLayout):
            self._assert_alive(folder, unit)
        return run_in_network(layout, f"container:{unit.unit}", script, engine=unit.engine)

    def in_scratch_network(self, layout: ClusterLayout, script: str) -> None:
        run_in_network(layout, "none", script)

    def start_relay(self, folder: Path, layout: ClusterLayout) -> None:
        host = relay_control.relay_host(layout)
        flags = ["--user=0", "--cap-add=NET_ADMIN", "--cap-add=SYS_NICE", f"--device={relay.TUN}"]
        flags += [f"--cpu-shares={RELAY_CPU_SHARES}", *(f"--sysctl={setting}" for setting in relay.SYSCTLS)]
        command = [self.python, "-m", relay.MODULE, "/proc/1/fd/2"]  # the container's log
        try:
            if container_state(host) != "running":
                start_client_host(layout, host, *flags)
            self.on_relay_host(layout, relay.start_script(self.device, command))
        except DriverError as error:
            raise DriverError(
                f"the packet relay needs {relay.TUN} and an image of this release (`synod cluster image`): {error}"
            ) from None

    def on_relay_host(self, layout: ClusterLayout, script: str) -> str:
        return docker("exec", relay_control.relay_host(layout).unit, "sh", "-c", script)

    def _route_script(self, layout: ClusterLayout) -> str:
        return relay.route_script(self.device, layout.subnet, layout.congestion_control)

    def make_place(self, layout: ClusterLayout, place: PlaceLayout) -> str:
        if container_state(place) != "running":
            start_client_host(layout, place, *_topology_mount(layout))
            if layout.relayed:
                run_in_network(layout, f"container:{place.unit}", self._route_script(layout))
        try:
            here = Path(BOOT_ID).read_text()
        except OSError:  # not Linux: Docker runs in a virtual machine
            here = ""
        if docker("exec", place.unit, "cat", BOOT_ID) != here:
            return "containers run on another kernel, whose clock is not that of this machine"
        return ""

    def python_in(self, place: PlaceLayout, arguments: Sequence[str], environment: Mapping[str, str]) -> list[str]:
        variables = [word for name, value in environment.items() for word in ("--env", f"{name}={value}")]
        return docker_command(
            "exec", "--interactive", *variables, place.unit, "python3", *arguments, engine=place.engine
        )

    def release(self, folder: Path, layout: ClusterLayout, *, wipe: bool) -> None:
        for replica in layout.replicas:
            replica.process = 0
        remove_resources(layout.cluster, wipe=wipe)

    def _assert_alive(self, folder: Path, replica: ReplicaLayout) -> None:
        if not self.alive(folder, replica):
            raise DriverError(f"replica {replica.replica} is not running")


def require_engine() -> None:
    """Raise `DriverError` unless the Docker engine answers and Compose is installed."""
    docker("version", "--format", "{{.Server.Version}}")
    _compose_program()


def container_command(layout: ClusterLayout, replica: ReplicaLayout) -> list[str]:
    """Return the command line of a replica in a container, starting with the program."""
    if layout.system == "etcd":
        return [etcd.PROGRAM, *etcd.arguments(layout, replica, data=DATA, listen=_listen(replica))]
    first = [] if replica.formatted else ["--join" if replica.joining else "--bootstrap"]
    script = ["sh", start_script.PATH] if start_script.is_needed(layout) else []
    return [*script, *(INTERCEPTOR if layout.disk_faults else ()), "synod", "serve", "--config", CONFIG, *first]


@functools.cache
def why_no_disk_faults(image: str) -> str:
    """Return why containers of ``image`` cannot have their syncs intercepted, or an empty string if they can."""
    program, *arguments = INTERCEPTOR
    try:
        docker("run", "--rm", "--network", "none", "--entrypoint", program, image, *arguments, "sync", "/etc/passwd")
    except DriverError as error:
        return f"disk faults need Linux 5.5 or later and an image of this release, and {image} failed: {error}"
    return ""


def container_config(layout: ClusterLayout, replica: ReplicaLayout) -> str:
    """Return the configuration file of a Synod replica in a container."""
    inside = msgspec.structs.replace(layout, protocol=user_protocol.name_in_container(layout.protocol))
    return render(inside, replica, data=Path(DATA), listen=_listen(replica))


def _listen(replica: ReplicaLayout) -> dict[str, str]:
    metrics = f"0.0.0.0:{METRICS_PORT}" if replica.metrics else ""
    return {"peer": f"0.0.0.0:{PEER_PORT}", "client": f"0.0.0.0:{CLIENT_PORT}", "metrics": metrics}


def compose_file(folder: Path) -> Path:
    """Return the path of the cluster's Compose file."""
    return folder.resolve() / "compose.yaml"


def _compose_up(folder: Path, service: str) -> None:
    command = [*_compose_program(), "-f", str(compose_file(folder)), "up", "-d", "--no-deps", "--no-build"]
    run([*command, service], cwd=folder)


def _network_holder(replica: ReplicaLayout) -> PlaceLayout:
    """Return the idle container that holds a replica's network if its packets are relayed."""
    return PlaceLayout(region=replica.region, address=replica.address, unit=f"{replica.unit}-network")


def compose(layout: ClusterLayout) -> str:
    """Render the Compose file. JSON strings and lists are valid YAML."""
    name = network_name(layout)
    label = json.dumps({LABEL: layout.cluster})
    lines = [
        "# Written by `synod cluster`, which runs it; `docker compose up` in this directory does the same.",
        "services:",
    ]
    for replica in layout.replicas:
        program, *command = container_command(layout, replica)
        ports = [f"{replica.client}:{CLIENT_PORT}"]
        if replica.metrics:
            ports.append(f"{replica.metrics}:{METRICS_PORT}")
        mounts = [f"data-{replica.replica}:/data"]
        if layout.system == "synod":
            mounts.insert(0, f"./replica-{replica.replica}/config.toml:{CONFIG}:ro")
        if layout.protocol not in BUILT_IN:
            mounts.append(f"./protocol:{user_protocol.ROOT}:ro")
        privileges = []
        if start_script.is_needed(layout):
            mounts.append(f"./replica-{replica.replica}/start.sh:{start_script.PATH}:ro")
            privileges = ['    user: "0"', f"    cap_add: {json.dumps(start_script.CAPABILITIES)}"]
        network = [
            f"    ports: {json.dumps(ports)}",
            "    networks:",
            "      replicas:",
            f"        ipv4_address: {address_of(layout, replica)}",
        ]
        if layout.relayed:
            lines += [
                f"  network-{replica.replica}:",
                f"    image: {json.dumps(layout.image)}",
                '    entrypoint: ["sleep", "infinity"]',
                f"    container_name: {json.dumps(_network_holder(replica).unit)}",
                f"    labels: {label}",
                '    healthcheck: {"disable": true}',
                "    init: true",
                '    cap_drop: ["ALL"]',
                *network,
            ]
            # Each health check starts an interpreter, which takes the CPU from the relay on a small machine.
            network = [f'    network_mode: "service:network-{replica.replica}"', '    healthcheck: {"disable": true}']
        lines += [
            f"  replica-{replica.replica}:",
            f"    image: {json.dumps(layout.replica_image)}",
            *([f"    entrypoint: {json.dumps([program])}"] if program != "synod" else []),
            f"    container_name: {json.dumps(replica.unit)}",
            f"    labels: {label}",
            f"    command: {json.dumps(command)}",
            f"    environment: {json.dumps(environment(layout, replica))}",
            f"    volumes: {json.dumps(mounts)}",
            "    stop_grace_period: 15s",
            '    cap_drop: ["ALL"]',
            *privileges,
            '    security_opt: ["no-new-privileges:true"]',
            *network,
        ]
    lines += [
        "networks:",
        "  replicas:",
        f"    name: {name}",
        f"    labels: {label}",
        "    ipam:",
        f'      config: [{{"subnet": "{layout.subnet}.0/24"}}]',
        "volumes:",
    ]
    for replica in layout.replicas:
        lines += [f"  data-{replica.replica}:", f"    name: {replica.unit}", f"    labels: {label}"]
    return "\n".join(lines) + "\n"


def address_of(layout: ClusterLayout, replica: ReplicaLayout) -> str:
    """Return a replica's fixed address in the private network. Raises `DriverError`."""
    host = FIRST_HOST + replica.replica
    if host > HOSTS_MAX:
        raise DriverError(f"replica id {replica.replica} has no address left in {layout.subnet}.0/24")
    return f"{layout.subnet}.{host}"


def place_address(layout: ClusterLayout, number: int) -> str:
    """Return the address of the client host with this zero-based index. Raises `DriverError`."""
    host = LAST_HOST - number
    if host <= HOSTS_MAX:
        raise DriverError(f"clients are in {number + 1} regions, and {layout.subnet}.0/24 has no address left for them")
    return f"{layout.subnet}.{host}"


def network_name(layout: ClusterLayout) -> str:
    """Return the name of the cluster's network, which is also the prefix of its containers."""
    return f"synod-{layout.cluster[:8]}"


def _topology_mount(layout: ClusterLayout) -> list[str]:
    """Return the arguments that mount a topology file at the same path in a client host."""
    if not is_topology_file(layout.topology):
        return []
    path = Path(split_selection(layout.topology)[0]).resolve()
    return ["--volume", f"{path}:{path}:ro"]


def free_subnet(cluster: str, taken: Collection[str]) -> str:
    """Return the first three octets of a private network that this machine has no route to. Raises `DriverError`."""
    routed = routed_subnets() | set(taken)
    for candidate in _candidates(cluster):
        if candidate not in routed:
            return candidate
    raise DriverError("no private network is free between 10.201.0.0 and 10.232.255.0: take clusters down")


def _candidates(cluster: str) -> Iterator[str]:
    """Yield all candidate subnets, starting at one derived from the cluster id."""
    first = int(cluster[:8], 16)
    for step in range(32 * 256):
        number = (first + step) % (32 * 256)
        yield f"10.{201 + number // 256}.{number % 256}"


def label_flags(layout: ClusterLayout) -> list[str]:
    """Return the flags that label a resource as the cluster's."""
    return ["--label", f"{LABEL}={layout.cluster}"]


def run_in_network(layout: ClusterLayout, network: str, script: str, *, engine: str = "") -> str:
    """Run a shell script with network privileges in a short-lived container, and return its output."""
    return docker(
        *("run", "--rm", "--network", network, "--cap-add", "NET_ADMIN", "--user", "0", *label_flags(layout)),
        *("--entrypoint", "sh", layout.image, "-c", script),
        engine=engine,
    )


def start_client_host(layout: ClusterLayout, place: PlaceLayout, *flags: str) -> None:
    """Start a client host's container, replacing one that has stopped."""
    if _state(place)[0]:
        docker("rm", "--force", place.unit, engine=place.engine)
    docker(
        *("run", "--detach", "--init", "--name", place.unit, *label_flags(layout)),
        *("--network", network_name(layout), "--ip", place.address),
        *("--cap-drop", "ALL", "--security-opt", "no-new-privileges:true"),
        *("--tmpfs", "/data", "--no-healthcheck", *flags),
        *("--entrypoint", "sleep", layout.image, "infinity"),
        engine=place.engine,
    )


def remove_resources(cluster: str, *, wipe: bool, engine: str = "") -> None:
    """Remove a cluster's containers and networks from an engine; with ``wipe``, its volumes too."""
    ours = ("--quiet", "--filter", f"label={LABEL}={cluster}")
    if containers := docker("ps", "--all", *ours, engine=engine).split():
        docker("rm", "--force", "--volumes", *containers, engine=engine)  # named volumes stay
    if networks := docker("network", "ls", *ours, engine=engine).split():
        docker("network", "rm", *networks, engine=engine)
    if wipe and (volumes := docker("volume", "ls", *ours, engine=engine).split()):
        docker("volume", "rm", "--force", *volumes, engine=engine)


def container_state(unit: ReplicaLayout | PlaceLayout) -> str:
    """Return the container's state, such as ``running``; empty if it does not exist."""
    return _state(unit)[0]


def _has_image(image: str) -> bool:
    try:
        docker("image", "inspect", "--format", "{{.Id}}", image)
    except DriverError:
        return False
    return True


def _compose_program() -> list[str]:
    """Return the Compose command: the ``docker`` plug-in, or the standalone program."""
    with suppress(DriverError):
        docker("compose", "version")
        return ["docker", "compose"]
    if shutil.which("docker-compose"):
        return ["docker-compose"]
    raise DriverError("neither `docker compose` nor `docker-compose` is installed")


def _state(unit: ReplicaLayout | PlaceLayout) -> tuple[str, int]:
    """Return the container's state and exit status; the state is empty if it does not exist."""
    fields = "{{.State.Status}} {{.State.ExitCode}}"
    try:
        state, status = docker("container", "inspect", "--format", fields, unit.unit, engine=unit.engine).split()
    except DriverError as error:
        if "no such container" in str(error).lower():
            return "", 0
        raise
    return state, int(status)


def _process_of(layout: ClusterLayout, replica: ReplicaLayout) -> int:
    """Return the container's process id on this machine, or 0 if Docker runs on another kernel."""
    process = int(docker("container", "inspect", "--format", "{{.State.Pid}}", replica.unit))
    try:
        command = Path(f"/proc/{process}/cmdline").read_bytes()
    except OSError:
        return 0
    return process if (layout.cluster if layout.system == "etcd" else CONFIG).encode() in command else 0


def _assert_free(replica: ReplicaLayout, address: str) -> None:
    _, port = split_address(address)
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError as error:
            raise DriverError(
                f"replica {replica.replica}: cannot listen on {address}: {error.strerror} "
                f"(choose others with --base-port)"
            ) from None
