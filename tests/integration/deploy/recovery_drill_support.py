"""The helpers that `test_recovery_drill` shares with other tests."""

import os
import shutil
import subprocess
import tomllib

import pytest
import tomli_w

from deploy.security.certificates import CertificateAuthority
from replica.client import Unauthenticated, connect_async
from tests.support.containers import PROJECT

PAGE = "how-to/backup.md"
IDS = (1, 2, 3)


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

    def enable_authentication(self):
        """Run each step on another host, of which two are followers. Return an administrator's token."""
        first, second, third = self.hosts
        client = f"export SYNOD_ENDPOINTS={self.endpoints} SYNOD_TLS_AUTHORITY={self.authority}; synod"
        first.run(f"{client} user add root --no-password --timeout 120")
        second.run(f"{client} user grant-role root root --timeout 120")
        token = third.run(f"{client} token --name operator --role admin --timeout 120").split()[0]
        first.run(f"export SYNOD_TOKEN={token}; {client} auth enable --timeout 120")
        return token

    def connect(self, **credentials):
        return connect_async(self.endpoints, tls_authority=self.authority, timeout_s=120, **credentials)


async def fill(site):
    """Write keys, users and roles, and return an administrator's token."""
    with pytest.raises(Unauthenticated, match="only its own machine"):
        async with site.connect() as store:
            await store.get("key")
    token = site.enable_authentication()
    async with site.connect(token=token) as store:
        for number in range(30):
            await store.put(f"{'runs' if number % 2 else 'secrets'}/{number % 20}", str(number))
        await store.auth.add_user("ann", "her password")
        await store.auth.add_role("ann")
        await store.auth.grant_role("ann", "ann")
        await store.auth.grant_permission("ann", "read", prefix="runs/")
    return token
