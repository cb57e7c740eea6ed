"""Deployment driver that runs replicas in Docker containers on a private network.

The driver writes ``compose.yaml`` and ``replica-N/config.toml`` into the cluster's directory, so ``docker compose up``
(or ``docker-compose`` 1.29 and later) works there too. Data is in named volumes, which the replica's user owns and
which can be memory-mapped on every system.

- Every resource has the label ``synod.cluster`` with the cluster id, so `release` needs no saved state.
- Replicas use fixed IP addresses. Names would need resolving again after each restart, which gRPC is slow to do.
- Clients connect through published ports on 127.0.0.1.
- Replicas are unprivileged. Their networks are configured by short-lived containers that share them.
- A region's clients run in a *client host*, an idle container of the same image, through ``docker exec``.
"""

from __future__ import annotations

import json
import os
import shlex
import shutil
import socket
import subprocess
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from deploy import etcd, user_protocol
from deploy.drivers.base import HOST, Driver, DriverError, routed_subnets
from deploy.layout import ClusterLayout, PlaceLayout, ReplicaLayout
from deploy.node_config import render
from replica.consensus.registry import BUILT_IN
from replica.textfiles import is_toml_name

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

ENGINE_TIMEOUT_S: Final = 120.0
"""Timeout of one Docker command."""

STOP_SLACK_S: Final = 30.0
_ALIVE: Final = frozenset({"running", "paused", "restarting"})


class DockerDriver(Driver):
    """Creates containers with Compose and controls them with the ``docker`` command."""

    device = "eth0"
    python = "python3"

    def check(self, layout: ClusterLayout) -> None:
        if layout.tls:
            raise DriverError(
                "tls: the container's user cannot read the keys in the cluster's directory: mount certificates and "
                "configure `security` in a Compose file of your own, or use another driver"
            )
        docker("version", "--format", "{{.Server.Version}}")
        _compose_program()
        if _run(["docker", "image", "inspect", "--format", "{{.Id}}", layout.image]).returncode:
            raise DriverError(
                f"image {layout.image} is missing: `synod cluster image` builds it, --image names another"
            )
        if layout.etcd_image and _run(["docker", "image", "inspect", layout.etcd_image]).returncode:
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
        if state in _ALIVE:
            raise DriverError(f"replica {replica.replica} is running already (container {replica.unit})")
        for published in filter(None, (replica.client, replica.metrics)):
            _assert_free(replica, published)
        self.write(folder, layout)
        if state:
            docker("start", replica.unit)
        else:
            command = [*_compose_program(), "-f", str(compose_file(folder)), "up", "-d", "--no-deps", "--no-build"]
            _checked([*command, f"replica-{replica.replica}"], cwd=folder)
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
        user_protocol.stage_protocol(layout.protocol, folder / "protocol")
        compose_file(folder).write_text(compose(layout), encoding="utf-8")
        (folder / ".env").write_text(f"COMPOSE_PROJECT_NAME=synod-{layout.cluster[:8]}\n")

    def alive(self, folder: Path, replica: ReplicaLayout) -> bool:
        return _state(replica)[0] in _ALIVE

    def stop(self, folder: Path, replica: ReplicaLayout, timeout_s: float) -> bool:
        state, _ = _state(replica)
        replica.process = 0
        if state not in _ALIVE:
            return True
        if state == "paused":
            docker("unpause", replica.unit)
        docker("stop", "-t", str(round(timeout_s)), replica.unit, timeout_s=timeout_s + STOP_SLACK_S)
        return _state(replica)[1] != 128 + 9

    def kill(self, folder: Path, replica: ReplicaLayout) -> None:
        self._assert_alive(folder, replica)
        docker("kill", "--signal", "KILL", replica.unit)
        docker("wait", replica.unit)
        replica.process = 0

    def pause(self, folder: Path, replica: ReplicaLayout) -> None:
        self._assert_alive(folder, replica)
        docker("pause", replica.unit)

    def resume(self, folder: Path, replica: ReplicaLayout) -> None:
        self._assert_alive(folder, replica)
        docker("unpause", replica.unit)

    def log_tail(self, folder: Path, replica: ReplicaLayout, lines: int) -> list[str]:
        if not _state(replica)[0]:
            return []
        output = _run(["docker", "logs", "--tail", str(lines), replica.unit], stderr=subprocess.STDOUT)
        return output.stdout.splitlines()[-lines:]

    def in_network(self, folder: Path, layout: ClusterLayout, unit: ReplicaLayout | PlaceLayout, script: str) -> str:
        if isinstance(unit, ReplicaLayout):
            self._assert_alive(folder, unit)
        return docker(
            *("run", "--rm", "--network", f"container:{unit.unit}", "--cap-add", "NET_ADMIN", "--user", "0"),
            *("--label", f"{LABEL}={layout.cluster}", "--entrypoint", "sh", layout.image, "-c", script),
        )

    def in_scratch_network(self, layout: ClusterLayout, script: str) -> None:
        docker(
            *("run", "--rm", "--network", "none", "--cap-add", "NET_ADMIN", "--user", "0"),
            *("--entrypoint", "sh", layout.image, "-c", script),
        )

    def make_place(self, layout: ClusterLayout, place: PlaceLayout) -> str:
        state, _ = _state(place)
        if state and state != "running":
            docker("rm", "--force", place.unit)
        if state != "running":
            docker(
                *("run", "--detach", "--init", "--name", place.unit, "--label", f"{LABEL}={layout.cluster}"),
                *("--network", _network(layout), "--ip", place.address),
                *("--cap-drop", "ALL", "--security-opt", "no-new-privileges:true"),
                *("--tmpfs", "/data", "--no-healthcheck", *_topology_mount(layout)),
                *("--entrypoint", "sleep", layout.image, "infinity"),
            )
        try:
            here = Path(BOOT_ID).read_text()
        except OSError:  # not Linux: Docker runs in a virtual machine
            here = ""
        if docker("exec", place.unit, "cat", BOOT_ID) != here:
            return "containers run on another kernel, whose clock is not that of this machine"
        return ""

    def python_in(self, place: PlaceLayout, arguments: Sequence[str], environment: Mapping[str, str]) -> list[str]:
        variables = [word for name, value in environment.items() for word in ("--env", f"{name}={value}")]
        return ["docker", "exec", "--interactive", *variables, place.unit, "python3", *arguments]

    def release(self, folder: Path, layout: ClusterLayout, *, wipe: bool) -> None:
        ours = ("--filter", f"label={LABEL}={layout.cluster}")
        for replica in layout.replicas:
            replica.process = 0
        if containers := docker("ps", "--all", "--quiet", *ours).split():
            docker("rm", "--force", "--volumes", *containers)  # named volumes stay
        if networks := docker("network", "ls", "--quiet", *ours).split():
            docker("network", "rm", *networks)
        if wipe and (volumes := docker("volume", "ls", "--quiet", *ours).split()):
            docker("volume", "rm", "--force", *volumes)

    def _assert_alive(self, folder: Path, replica: ReplicaLayout) -> None:
        if not self.alive(folder, replica):
            raise DriverError(f"replica {replica.replica} is not running")


def container_command(layout: ClusterLayout, replica: ReplicaLayout) -> list[str]:
    """Return the command line of a replica in a container, starting with the program."""
    if layout.system == "etcd":
        return [etcd.PROGRAM, *etcd.arguments(layout, replica, data=DATA, listen=_listen(replica))]
    first = [] if replica.formatted else ["--join" if replica.joining else "--bootstrap"]
    return ["synod", "serve", "--config", CONFIG, *first]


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


def compose(layout: ClusterLayout) -> str:
    """Render the Compose file. JSON strings and lists are valid YAML."""
    name = _network(layout)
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
        lines += [
            f"  replica-{replica.replica}:",
            f"    image: {json.dumps(layout.replica_image)}",
            *([f"    entrypoint: {json.dumps([program])}"] if layout.system == "etcd" else []),
            f"    container_name: {json.dumps(replica.unit)}",
            f"    labels: {label}",
            f"    command: {json.dumps(command)}",
            f"    ports: {json.dumps(ports)}",
            f"    volumes: {json.dumps(mounts)}",
            "    stop_grace_period: 15s",
            '    cap_drop: ["ALL"]',
            '    security_opt: ["no-new-privileges:true"]',
            "    networks:",
            "      replicas:",
            f"        ipv4_address: {address_of(layout, replica)}",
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


def _network(layout: ClusterLayout) -> str:
    return f"synod-{layout.cluster[:8]}"


def _topology_mount(layout: ClusterLayout) -> list[str]:
    """Return the arguments that mount a topology file at the same path in a client host."""
    if not is_toml_name(layout.topology):
        return []
    path = Path(layout.topology).resolve()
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


# ------------------------------------------------------------------------------------------------------ Docker commands


def docker(*arguments: str, timeout_s: float = ENGINE_TIMEOUT_S) -> str:
    """Run ``docker`` and return its output. Raises `DriverError` with a one-line reason."""
    return _checked(["docker", *arguments], timeout_s=timeout_s)


def _checked(command: Sequence[str], *, timeout_s: float = ENGINE_TIMEOUT_S, cwd: Path | None = None) -> str:
    result = _run(command, timeout_s=timeout_s, cwd=cwd)
    if result.returncode:
        raise DriverError(_explain(command, result.stderr or result.stdout))
    return result.stdout


def _run(
    command: Sequence[str],
    *,
    timeout_s: float = ENGINE_TIMEOUT_S,
    stderr: int = subprocess.PIPE,
    cwd: Path | None = None,
) -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=stderr,
            text=True,
            errors="replace",
            timeout=timeout_s,
            check=False,
            cwd=cwd,
            env=_environment(),
            start_new_session=True,  # a terminal's signals must not abort a command halfway, or a clean-up
        )
    except FileNotFoundError:
        raise DriverError(f"the program {command[0]} is not installed: containers need a Docker engine") from None
    except subprocess.TimeoutExpired:
        raise DriverError(f"`{shlex.join(command[:3])} …` did not end within {timeout_s:g} s") from None


def _environment() -> dict[str, str]:
    """Return the environment without the variables that would override the cluster's Compose file."""
    return {name: value for name, value in os.environ.items() if not name.startswith("COMPOSE_")}


def _explain(command: Sequence[str], output: str) -> str:
    if "permission denied" in output and "docker" in output:
        return "no permission to talk to the Docker engine: join the group docker, or run as root"
    if "Cannot connect to the Docker daemon" in output or "error during connect" in output:
        return "no Docker engine is running (or DOCKER_HOST points to none)"
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    errors = [line for line in lines if "rror" in line or "cannot" in line.lower()]
    return f"`{shlex.join(command[:3])} …` failed: {(errors or lines or ['no output'])[-1]}"


def _compose_program() -> list[str]:
    """Return the Compose command: the ``docker`` plug-in, or the standalone program."""
    if not _run(["docker", "compose", "version"]).returncode:
        return ["docker", "compose"]
    if shutil.which("docker-compose"):
        return ["docker-compose"]
    raise DriverError("neither `docker compose` nor `docker-compose` is installed")


def _state(replica: ReplicaLayout | PlaceLayout) -> tuple[str, int]:
    """Return the container's state and exit status; the state is empty if it does not exist."""
    found = _run(["docker", "container", "inspect", "--format", "{{.State.Status}} {{.State.ExitCode}}", replica.unit])
    if found.returncode:
        if "o such container" in found.stderr.lower():
            return "", 0
        raise DriverError(_explain(["docker", "container", "inspect"], found.stderr))
    state, status = found.stdout.split()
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
    port = int(address.rpartition(":")[2])
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError as error:
            raise DriverError(
                f"replica {replica.replica}: cannot listen on {address}: {error.strerror} "
                f"(choose others with --base-port)"
            ) from None
