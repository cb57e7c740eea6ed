"""Hosts made of namespaces, each with its own network, monotonic clock, sshd and dockerd.

They share a private bridge with this machine and have no default route. Keys, SSH configuration and Docker's data are
their own: ``bin`` holds an ``ssh`` for the ``PATH`` that reads only that configuration.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import tomli_w

from deploy.configuration.layout import ClusterLayout, PlaceLayout
from deploy.drivers import DriverError
from deploy.drivers.docker import place_address
from deploy.drivers.engine import docker
from deploy.drivers.namespace import NamespaceDriver
from tests.support.containers import namespaces_skip_reason

CLOCK_OFFSETS_S = {"ohio": 100_000, "virginia": 0, "california": 7}
"""Each host's name, which is also its region, and how far its clock is ahead of this machine's."""

START_TIMEOUT_S = 300.0

_BOOT = """
set -e
hostname {name}
mount -t tmpfs run /run
mkdir -p /run/sshd /run/data
[ ! -d /etc/docker ] || mount -t tmpfs etc /etc/docker
{sshd} -f {directory}/sshd_config -e -D -o ListenAddress={address} &
dockerd --data-root /run/data --cgroup-parent /{cgroup} --bip 192.168.250.1/24 &
wait
"""

_SSHD = """
HostKey {directory}/host_key
AuthorizedKeysFile {directory}/key.pub
PidFile none
StrictModes no
UsePAM no
PasswordAuthentication no
PermitUserRC no
SetEnv PATH={path} HOME=/run DOCKER_CONFIG=/run/docker-config
"""

_SSH = """
IdentityFile {directory}/key
IdentitiesOnly yes
IdentityAgent none
UserKnownHostsFile {directory}/known_hosts
GlobalKnownHostsFile none
ControlMaster auto
ControlPath {directory}/%h-%p
ControlPersist 60
ServerAliveInterval 10
"""


def hosts_skip_reason() -> str:
    """Return why such hosts cannot be made, or an empty string."""
    if reason := namespaces_skip_reason():
        return reason
    programs = ("sshd", "ssh", "ssh-keygen", "dockerd", "unshare", "nsenter")
    if missing := [name for name in programs if shutil.which(name) is None]:
        return f"no hosts: {', '.join(missing)} not installed"
    return "" if Path("/proc/self/ns/time").exists() else "no hosts: this kernel has no time namespaces"


class Hosts:
    """Running hosts. ``file`` is their hosts file."""

    def __init__(self, directory: Path, places: dict[str, PlaceLayout]) -> None:
        self.directory = directory
        self.places = places
        self.bin = directory / "bin"
        self.file = self.write(directory / "hosts.toml")

    def write(self, path: Path, **changes: dict[str, object]) -> Path:
        """Write a hosts file, with other fields for the named hosts."""
        entries = [
            {"name": name, "docker": self.endpoint(name), "address": place.address, "region": name}
            | changes.get(name, {})
            for name, place in self.places.items()
        ]
        path.write_text(tomli_w.dumps({"hosts": entries}))
        return path

    def endpoint(self, name: str) -> str:
        return f"ssh://root@{self.places[name].address}"

    def docker(self, name: str, *arguments: str) -> str:
        return docker(*arguments, engine=self.endpoint(name))

    def run(self, name: str, *command: str) -> str:
        """Run a command in a host's network."""
        inside = ["ip", "netns", "exec", self.places[name].unit, *command]
        return subprocess.run(inside, capture_output=True, text=True, check=True).stdout

    def resources(self, name: str) -> list[str]:
        """Return the containers, volumes and created networks of a host."""
        listings = (("ps", "--all"), ("volume", "ls"), ("network", "ls", "--filter", "type=custom"))
        return [found for listing in listings for found in self.docker(name, *listing, "--quiet").split()]

    def unplug(self, name: str) -> None:
        """Take a host off the network. It keeps running, and its connections are not closed."""
        self.run(name, "ip", "link", "set", "eth0", "down")

    def plug(self, name: str) -> None:
        """Connect a host, and wait until its engine responds."""
        self.run(name, "ip", "link", "set", "eth0", "up")
        deadline = time.monotonic() + START_TIMEOUT_S
        while True:
            try:
                self.docker(name, "version")
            except DriverError as error:
                if time.monotonic() > deadline:
                    raise TimeoutError((self.directory / f"{name}.log").read_text()[-2000:]) from error
                time.sleep(1.0)
            else:
                return


@contextmanager
def running_hosts(directory: Path) -> Iterator[Hosts]:
    """Start the hosts, with their ``ssh`` first on the ``PATH``. ``directory`` needs a short path, for sockets."""
    driver = NamespaceDriver()
    layout = ClusterLayout(cluster=uuid.uuid4().hex, driver="namespace", protocol="")
    driver.plan(layout, ())
    prefix, path = f"synod-{layout.cluster[:8]}", os.environ["PATH"]
    places = {
        name: PlaceLayout(region=name, address=place_address(layout, number), unit=f"{prefix}-{name}")
        for number, name in enumerate(CLOCK_OFFSETS_S)
    }
    hosts = Hosts(directory, places)
    _configure_ssh(hosts)
    processes = []
    try:
        os.environ["PATH"] = f"{hosts.bin}{os.pathsep}{path}"
        for name, place in places.items():
            driver.make_place(layout, place)
            processes.append(_boot(directory, name, place, cgroup=prefix))
        for name in places:
            hosts.plug(name)
        yield hosts
    finally:
        os.environ["PATH"] = path
        for place in places.values():
            subprocess.run([hosts.bin / "ssh", "-O", "exit", place.address], capture_output=True, check=False)
        for process in processes:
            process.kill()  # and with it the host's PID namespace
            process.wait()
        driver.release(directory, layout, wipe=True)
        _remove_cgroups(prefix)


def _configure_ssh(hosts: Hosts) -> None:
    directory = hosts.directory
    for key in ("key", "host_key"):
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", directory / key], check=True)
    addresses = ",".join(place.address for place in hosts.places.values())
    (directory / "known_hosts").write_text(f"{addresses} {(directory / 'host_key.pub').read_text()}")
    (directory / "sshd_config").write_text(_SSHD.format(directory=directory, path=Path(shutil.which("docker")).parent))
    (directory / "ssh_config").write_text(_SSH.format(directory=directory))
    hosts.bin.mkdir()
    command = shlex.join([shutil.which("ssh"), "-F", str(directory / "ssh_config")])
    (hosts.bin / "ssh").write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    (hosts.bin / "ssh").chmod(0o755)


def _boot(directory: Path, name: str, place: PlaceLayout, *, cgroup: str) -> subprocess.Popen[bytes]:
    script = _BOOT.format(
        name=name, directory=directory, address=place.address, cgroup=cgroup, sshd=shutil.which("sshd")
    )
    command = [
        *("nsenter", f"--net=/run/netns/{place.unit}"),
        *("unshare", "--mount", "--uts", "--pid", "--mount-proc", "--kill-child"),
        *("--time", "--monotonic", str(CLOCK_OFFSETS_S[name]), "sh", "-c", script),
    ]
    with (directory / f"{name}.log").open("wb") as log:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def _remove_cgroups(name: str) -> None:
    root = Path("/sys/fs/cgroup")
    for top in (*root.glob(name), *root.glob(f"*/{name}")):
        for path, _, _ in os.walk(top, topdown=False):
            with suppress(OSError):
                Path(path).rmdir()
