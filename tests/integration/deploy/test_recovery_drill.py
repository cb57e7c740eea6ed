"""A disaster recovery drill with the manual's own commands, on three hosts in network namespaces with TLS."""

import asyncio
import os
import shutil
import subprocess
import sys
import tomllib
from contextlib import suppress
from pathlib import Path

import pytest
import tomli_w

from deploy.security.certificates import CertificateAuthority
from replica.client import MaybeCommitted, connect_async
from replica.client.errors import PermissionDenied, Unauthenticated
from tests.support.containers import PROJECT, namespaces_skip_reason
from tests.support.docs import shell_blocks
from tests.support.kubelet import ISOLATE

PAGE = "how-to/backup.md"
IDS = (1, 2, 3)


@pytest.mark.heavy
@pytest.mark.timeout(600)
def test_all_hosts_are_destroyed_and_new_ones_get_the_same_keys_and_rights(tmp_path):
    if reason := namespaces_skip_reason():
        pytest.skip(reason)
    if subprocess.run([*ISOLATE, "true"], capture_output=True, check=False).returncode:
        pytest.skip("this environment does not allow new namespaces")
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    drill = [sys.executable, "-m", "tests.integration.deploy.test_recovery_drill", tmp_path]
    subprocess.run([*ISOLATE, *drill], cwd=PROJECT, env=os.environ | {"PATH": path}, check=True)


def shell(script, **options):
    done = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


class Host:
    """A network namespace on the bridge, with a directory that stands for its disk."""

    def __init__(self, site, subnet, replica):
        self.address, self.name = f"{subnet}.{replica}", f"{site.name}{replica}"
        self.disk = site / self.name
        self.disk.mkdir(parents=True)
        self._options = {"cwd": self.disk, "env": os.environ | {"ID": str(replica)}}
        shell(f"""
            ip netns add {self.name}
            ip link add {self.name} up master lan type veth peer name eth0 netns {self.name}
            ip -n {self.name} address add {self.address}/16 dev eth0
            ip -n {self.name} link set eth0 up
            ip -n {self.name} link set lo up
        """)
        files = CertificateAuthority(site / "ca").replica(replica, [self.address])
        tls = {"certificate": str(files.certificate), "key": str(files.key)}
        config = tomllib.loads((PROJECT / "deploy/systemd/1.toml").read_text().replace("10.0.0", subnet))
        config |= {"replica": replica, "data": str(self.disk / "data"), "log": {"level": "warning"}}
        config["listen"] = {"peer": f"{self.address}:7101", "client": f"{self.address}:7001"}
        config["security"] = {"client": tls, "peer": tls | {"authority": str(files.authority)}}
        (self.disk / f"{replica}.toml").write_text(tomli_w.dumps(config))

    def run(self, script):
        return shell(f"ip netns exec {self.name} sh -e", input=script.replace("/etc/synod/", ""), **self._options)

    def start(self, command):
        words = ["ip", "netns", "exec", self.name, "sh", "-c", "exec " + command.replace("/etc/synod/", "")]
        self.process = subprocess.Popen(words, stdout=subprocess.PIPE, text=True, **self._options)

    def destroy(self):
        with self.process:
            self.process.kill()
        shell(f"ip netns delete {self.name}")
        shutil.rmtree(self.disk)


class Site:
    """Three hosts and their certificate authority."""

    def __init__(self, directory, subnet):
        self.hosts = [Host(directory, subnet, replica) for replica in IDS]
        self.endpoints = ",".join(f"{host.address}:7001" for host in self.hosts)
        self.authority = str(directory / "ca" / "authority.pem")

    def start(self, command):
        for host in self.hosts:
            host.start(command)
        for host in self.hosts:
            assert any(line.startswith("ready") for line in host.process.stdout)

    def connect(self, **credentials):
        return connect_async(self.endpoints, tls_authority=self.authority, timeout_s=120, **credentials)


async def fill(site):
    """Write keys, users and roles, and return an administrator's token."""
    async with site.connect() as store:
        for number in range(30):
            await store.put(f"{'runs' if number % 2 else 'secrets'}/{number % 20}", str(number))
        for user in ("root", "ann"):
            await store.auth.add_user(user, "her password" if user == "ann" else None)
            await store.auth.add_role(user)
            await store.auth.grant_role(user, user)
        await store.auth.grant_permission("ann", "read", prefix="runs/")
        token = await store.auth.create_token("operator", "admin")
        with suppress(MaybeCommitted):  # an anonymous retry, after a stall, is denied
            await store.auth.enable()
    return token


async def observe(site, token):
    """Check the rights, and return the cluster's identity and contents."""
    with pytest.raises(Unauthenticated):
        async with site.connect() as anonymous:
            await anonymous.get("runs/1")
    async with site.connect(user="ann", password="her password") as ann:
        assert (await ann.get("runs/1")).value == b"21"
        with pytest.raises(PermissionDenied):
            await ann.get("secrets/0")
        with pytest.raises(PermissionDenied):
            await ann.put("runs/1", "changed")
    async with site.connect(token=token) as store:
        contents = [item async for item in store.range(prefix="")], await store.auth.describe(secrets=True)
        return (await store.status(timeout_s=60))[0].cluster, contents


def drill(directory):
    (back_up,), (restore, serve) = shell_blocks(PAGE, "Back up only the keys"), shell_blocks(PAGE, "Restore on hosts")
    shell("mount -t tmpfs none /run; ip link add lan up type bridge; ip address add 10.77.0.1/16 dev lan")
    old = Site(directory / "old", "10.77.1")
    old.start(serve)
    token = asyncio.run(fill(old))
    old_identity, before = asyncio.run(observe(old, token))
    variables = {"SYNOD_ENDPOINTS": old.endpoints, "SYNOD_TLS_AUTHORITY": old.authority, "SYNOD_TOKEN": token}
    assert "20 keys" in shell(back_up, cwd=directory, env=os.environ | variables)
    for host in old.hosts:
        host.destroy()

    new = Site(directory / "new", "10.77.2")
    for host in new.hosts:
        shutil.copy(directory / "store.backup", host.disk)
        output = host.run(restore)
        assert "rights are as of the backup" in output
        assert "will be open" not in output
    new.start(serve)
    new_identity, after = asyncio.run(observe(new, token))
    assert after == before
    assert new_identity.startswith(f"{old_identity}+")
    for host in new.hosts:
        host.destroy()


if __name__ == "__main__":
    drill(Path(sys.argv[1]))
