"""Prepares the hosts of a hosts file before anything starts: checks their engines and addresses, and ships images.

The containers that check the addresses also measure the round trips between the hosts.
"""

from __future__ import annotations

import socket
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from deploy.configuration.hosts import Host
from deploy.drivers.base import PEER_PORT_OFFSET, DriverError, EngineUnreachable
from deploy.drivers.docker import CLIENT_PORT, PEER_PORT
from deploy.drivers.engine import ENGINE_TIMEOUT_S, docker
from deploy.drivers.hosts import free_client_port, on_each
from deploy.emulation import connect_times

SHIP_TIMEOUT_S: Final = 3600.0

LISTEN_TIMEOUT_S: Final = 30.0
"""Time for a probe container to start listening."""

POLL_S: Final = 0.2

SAMPLES: Final = 9
"""Handshakes for each direction of a measured link."""

_LISTENER: Final = f"""
import socket, time
servers = [socket.create_server(("", port), backlog=1024) for port in ({CLIENT_PORT}, {PEER_PORT})]
time.sleep(600)
"""
"""The probe container's program. It ends by itself, so the container goes away even if this process is killed."""

_AWAIT_LISTENER: Final = f"""
import socket, time
while socket.socket().connect_ex(("127.0.0.1", {CLIENT_PORT})):
    time.sleep({POLL_S})
"""


class Engine(msgspec.Struct, frozen=True, kw_only=True):
    """A host's Docker engine and hardware."""

    host: Host
    version: str
    kernel: str
    architecture: str
    cores: int
    memory_bytes: int

    def text(self) -> str:
        """Describe the host in one line."""
        where = ", ".join(filter(None, (self.host.region, " and ".join(self.host.runs))))
        return (
            f"{self.host.name} ({where}): {self.cores} cores, {self.memory_bytes / (1 << 30):.0f} GiB, "
            f"{self.architecture}, Linux {self.kernel}, Docker {self.version}"
        )


def prepare(hosts: Sequence[Host], images: Sequence[str], say: Callable[[str], None]) -> list[Engine]:
    """Check every host, and ship the ``images`` that it lacks. The first must be Synod's.

    Raises `DriverError`, which names all hosts that fail the same step. Nothing but images stays on the hosts.
    """
    engines = on_each(hosts, inspect_engine)
    _ship(engines, images, say)
    _check_addresses(hosts, images[0])
    return engines


def inspect_engine(host: Host) -> Engine:
    """Query a host's engine. Raises `DriverError`."""
    try:
        version = docker("version", "--format", "{{.Server.Version}} {{.Server.Arch}}", engine=host.docker).split()
        info = docker("info", "--format", "{{.NCPU}} {{.MemTotal}} {{.KernelVersion}}", engine=host.docker).split()
    except DriverError as error:
        raise DriverError(f"host {host.name}: {error}") from None
    return Engine(
        host=host,
        version=version[0],
        architecture=version[1],
        cores=int(info[0]),
        memory_bytes=int(info[1]),
        kernel=" ".join(info[2:]),
    )


def _image(name: str, engine: str = "") -> dict[str, Any] | None:
    """Return what identifies an image, or None if the engine lacks it. Ids differ between Docker's image stores."""
    try:
        (found,) = msgspec.json.decode(docker("image", "inspect", name, engine=engine))
    except DriverError as error:
        if engine and isinstance(error, EngineUnreachable):
            raise
        return None  # this machine needs no engine if the hosts have the image
    return {"architecture": found["Architecture"], "layers": found["RootFS"].get("Layers")}


def _ship(engines: Sequence[Engine], images: Sequence[str], say: Callable[[str], None]) -> None:
    """Make every host's images equal to this machine's."""
    hosts = [engine.host for engine in engines]
    stale: dict[Host, list[str]] = {}
    for name in images:
        here = _image(name)
        there = on_each(hosts, lambda host, name=name: _image(name, host.docker))  # type: ignore[misc]
        for engine, held in zip(engines, there, strict=True):
            if here is not None and here["architecture"] == engine.architecture:
                if held != here:
                    stale.setdefault(engine.host, []).append(name)
            elif held is None or held["architecture"] != engine.architecture:
                raise DriverError(
                    f"neither host {engine.host.name} nor this machine has image {name} for {engine.architecture}: "
                    f"build it with `synod cluster image` or pull it, here or with DOCKER_HOST={engine.host.docker}"
                )
            elif here is None:
                say(f"this machine has no image {name}: host {engine.host.name} uses its own")
    if not stale:
        return
    names = list(dict.fromkeys(name for each in stale.values() for name in each))
    say(f"shipping {', '.join(names)} to {', '.join(host.name for host in stale)}")
    with tempfile.TemporaryDirectory(prefix="synod-images-") as directory:
        archive = str(Path(directory, "images.tar"))
        docker("save", "--output", archive, *names, timeout_s=SHIP_TIMEOUT_S)
        on_each(
            list(stale),
            lambda host: docker("load", "--quiet", "--input", archive, engine=host.docker, timeout_s=SHIP_TIMEOUT_S),
        )


def _check_addresses(hosts: Sequence[Host], image: str) -> None:
    """Connect to each replica host's ports, from this machine and from a container on every host."""
    with _probes(hosts, image) as (name, ports):
        serving = {host: port for host, port in ports.items() if "replicas" in host.runs}
        on_each(list(serving), lambda host: _await_listener(host, serving[host]))
        on_each(hosts, lambda host: _connect_from(host, name, serving))


def measure_round_trips(
    hosts: Sequence[Host], image: str, say: Callable[[str], None]
) -> dict[tuple[Host, Host], list[float]]:
    """Return the times in ms of TCP handshakes from each host to each other; none where it got no answer.

    ``image`` is shipped to the hosts that lack it, and nothing else stays on them. Raises `DriverError`.
    """
    _ship(on_each(hosts, inspect_engine), [image], say)

    def measure(host: Host) -> dict[tuple[Host, Host], list[float]]:
        others = {f"{other.address}:{port}": other for other, port in ports.items() if other != host}
        script = connect_times.script("python3", list(others), SAMPLES)
        timeout_s = ENGINE_TIMEOUT_S + 5.0 * len(others)
        times = connect_times.parse(docker("exec", name, "sh", "-c", script, engine=host.docker, timeout_s=timeout_s))
        return {(host, other): times[address] for address, other in others.items()}

    def await_listener(host: Host) -> None:
        docker("exec", name, "python3", "-I", "-S", "-c", _AWAIT_LISTENER, engine=host.docker)

    with _probes(hosts, image) as (name, ports):
        on_each(hosts, await_listener)
        return {pair: times for measured in on_each(hosts, measure) for pair, times in measured.items()}


@contextmanager
def _probes(hosts: Sequence[Host], image: str) -> Iterator[tuple[str, dict[Host, int]]]:
    """Run a listening container on each host. Yield the containers' name, and each host's client port."""
    name = f"synod-probe-{uuid.uuid4().hex[:8]}"

    def listen(host: Host) -> int:
        port = free_client_port(host)
        published = {port: CLIENT_PORT, port + PEER_PORT_OFFSET: PEER_PORT}
        try:
            docker(
                *("run", "--detach", "--rm", "--name", name, "--no-healthcheck", "--cap-drop", "ALL"),
                *(f"--publish={host.address}:{outside}:{inside}" for outside, inside in published.items()),
                *("--entrypoint", "python3", image, "-I", "-S", "-c", _LISTENER),
                engine=host.docker,
            )
        except DriverError as error:
            raise DriverError(f"host {host.name} cannot listen on {host.address}:{port}: {error}") from None
        return port

    def remove(host: Host) -> None:
        with suppress(DriverError):  # it was never started, or ends by itself
            docker("rm", "--force", "--volumes", name, engine=host.docker)

    try:
        yield name, dict(zip(hosts, on_each(hosts, listen), strict=True))
    finally:
        on_each(hosts, remove)


def _await_listener(host: Host, port: int) -> None:
    deadline = time.monotonic() + LISTEN_TIMEOUT_S
    while True:
        try:
            socket.create_connection((host.address, port), timeout=5.0).close()
        except OSError as error:
            if not isinstance(error, ConnectionRefusedError) or time.monotonic() > deadline:
                raise DriverError(
                    f"this machine cannot reach host {host.name} at {host.address}:{port} "
                    f"({error.strerror or error}): open its ports, or run the command in the hosts' network"
                ) from None
            time.sleep(POLL_S)
        else:
            return


def _connect_from(host: Host, container: str, ports: Mapping[Host, int]) -> None:
    offsets = [{"clients": 0, "replicas": PEER_PORT_OFFSET}[role] for role in host.runs]
    wanted = {
        f"{other.address}:{port + offset}": other
        for other, port in ports.items()
        if other != host
        for offset in offsets
    }
    script = connect_times.script("python3", list(wanted), 1)
    for address, times in connect_times.parse(
        docker("exec", container, "sh", "-c", script, engine=host.docker)
    ).items():
        if not times:
            raise DriverError(f"host {host.name} cannot reach host {wanted[address].name} at {address}: open its ports")
