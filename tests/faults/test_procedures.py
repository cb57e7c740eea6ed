"""An application on etcd's stock Go client lives through every procedure of the manual, on Synod and on etcd.

The application exits if a watch ends or misses an event, or if it loses a lease or a lock. Run with ``-s`` to see the
failed puts of each procedure.
"""

import asyncio
import subprocess
import time
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from bench.micro import go
from bench.micro.harness import running_cluster
from deploy import Cluster
from deploy.administration import admin
from deploy.commands.top import counters_of
from deploy.local_cluster.directory import CERTIFICATES
from replica import __version__
from replica.client import connect
from replica.node.maintenance.housekeeping import ISOLATED_S
from synod.cli import main
from tests.faults.procedures_support import program
from tests.support.etcd_tools import needs_etcd
from tests.support.nodes import eventually
from tests.support.releases import PREVIOUS, released_sources, run_cli

__all__ = ["program"]

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


class Scenario:
    """A cluster under the application, and the procedures that Synod and etcd have in common."""

    def __init__(self, cluster, request):
        self.cluster = cluster
        self._request = request
        self.excess = {}
        """The procedures in which more puts failed than were in flight at a stop."""
        assert not self._verify()

    def _verify(self):
        return self._request(",".join(self.cluster.endpoints))

    @contextmanager
    def procedure(self, name, *, stops=0, lasts_s=0, counted_apart=False):
        """Verify the application after the block. Each client has one put in flight, which each stop may fail."""
        yield
        end = time.monotonic() + lasts_s
        failures = self._verify()
        while time.monotonic() < end:
            failures += self._verify()
        print(f"{name}: {len(failures)} puts failed", dict(Counter(each["error"] for each in failures)))  # noqa: T201
        if not counted_apart and any(count > stops for count in Counter(each["client"] for each in failures).values()):
            self.excess[name] = failures

    def leader(self):
        return self.cluster.leader(timeout_s=60)

    def follower(self):
        return max({each.replica for each in self.cluster.layout.replicas} - {self.leader()})

    def restart_each(self):
        for entry in self.cluster.layout.replicas:
            with self.procedure(f"restart {entry.replica}", stops=1):
                self.cluster.restart(entry.replica)

    def transfer_leadership(self):
        with self.procedure("transfer the leadership"):
            self.cluster.transfer_leadership(self.leader(), self.follower())

    def change_members(self):
        """Replica 1 stays: to log in, the Go client of 3.4 waits for its first endpoint for ever."""
        with self.procedure("add a member"):
            self.cluster.add()
        with self.procedure("remove a follower", stops=1):
            self.cluster.remove_member(self.follower())
        with self.procedure("replace a follower", stops=1):
            self.cluster.replace(self.follower())
        if self.leader() == 1:
            self.transfer_leadership()
        with self.procedure("replace the leader", stops=1):
            self.cluster.replace(self.leader())


def synod(*arguments):
    done = CliRunner().invoke(main, list(map(str, arguments)), catch_exceptions=False)
    assert done.exit_code == 0, done.output


def enable_authentication(cluster, monkeypatch):
    """Make the cluster's client certificate an administrator's, and return the flags of a user of ``app/``."""
    access = cluster.access
    for name in ("authority", "certificate", "key"):
        monkeypatch.setenv(f"SYNOD_TLS_{name.upper()}", getattr(access, name))
    files = {"tls_authority": access.authority, "tls_certificate": access.certificate, "tls_key": access.key}
    with connect(",".join(cluster.endpoints), timeout_s=60, **files) as store:
        for administrator in ("root", Path(access.certificate).stem):
            store.auth.add_user(administrator, "unused password")
            store.auth.grant_role(administrator, "root")
        store.auth.add_user("app", "secret")
        store.auth.add_role("app")
        store.auth.grant_permission("app", "readwrite", prefix="app/")
        store.auth.grant_role("app", "app")
        store.auth.enable()
    tls = ["-ca", access.authority, "-certificate", access.certificate, "-key", access.key]
    return [*tls, "-user", "app", "-password", "secret"]


def upgrade(scenario):
    """Follow docs/how-to/upgrade.md: the leader comes last."""
    cluster = scenario.cluster
    first = scenario.leader()
    for replica in sorted((1, 2, 3), key=lambda each: each == first):
        with scenario.procedure(f"upgrade {replica}", stops=1):
            if replica == scenario.leader():
                synod("leader", "move")
            cluster.restart(replica)
    assert {admin.status(each, access=cluster.access).version for each in cluster.endpoints} == {__version__}


@pytest.mark.parametrize("secure", [False, True], ids=["plain", "TLS and authentication"])
def test_the_application_lives_through_every_procedure(program, tmp_path, monkeypatch, secure):
    directory = tmp_path / "cluster"
    sources = released_sources(tmp_path / "sources", PREVIOUS)
    run_cli(sources, "cluster", "up", "--folder", directory, "--base-port", "0", *(["--tls"] if secure else []))
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"@{directory}/endpoints")
    cluster = Cluster.open(directory)
    try:
        with go.running_load([program, *(enable_authentication(cluster, monkeypatch) if secure else [])]) as request:
            scenario = Scenario(cluster, request)
            upgrade(scenario)
            leader, follower = scenario.leader(), scenario.follower()
            with scenario.procedure("drain a follower and the leader", lasts_s=ISOLATED_S + 2):
                synod("drain", follower)
                synod("drain", leader)
            with scenario.procedure("undo a drain"):
                synod("drain", follower, "--undo")
            with scenario.procedure("restart a drained replica", stops=1):
                cluster.restart(leader)
            if secure:
                with scenario.procedure("renew the certificates"):
                    synod("certs", directory / CERTIFICATES, "--renew")
            scenario.restart_each()
            scenario.transfer_leadership()
            with scenario.procedure("defragment"):
                synod("defrag")
            with scenario.procedure("back up"):
                synod("backup", tmp_path / "backup")
            scenario.change_members()
            for protocol in ("raft", "n2paxos", "mencius", "multipaxos"):
                with scenario.procedure(f"switch to {protocol}"):
                    cluster.switch_protocol(protocol)
                with scenario.procedure(f"drain under {protocol}"):
                    synod("drain", 1)
                synod("drain", 1, "--undo")
    finally:
        cluster.down()
    assert not scenario.excess


@pytest.mark.parametrize("secure", [False, True], ids=["plain", "TLS and authentication"])
def test_the_watches_resume_after_every_replica_was_cut_off(program, tmp_path, monkeypatch, secure):
    def watches():
        return sum(
            counters_of(admin.metrics(each, access=cluster.access))["synod_watches"] for each in cluster.endpoints
        )

    with running_cluster(
        tmp_path / "cluster", tls=secure, node={"enable_fault_injection": True, "etcd": {"enabled": True}}
    ) as cluster:
        flags = enable_authentication(cluster, monkeypatch) if secure else []
        with go.running_load([program, "-ttl", "600", *flags]) as request:
            scenario = Scenario(cluster, request)
            asyncio.run(eventually(watches, "the watches"))
            with scenario.procedure("partition", counted_apart=True):
                cluster.partition([[1], [2], [3]])
                asyncio.run(eventually(lambda: not watches(), "the end of all streams"))
                time.sleep(ISOLATED_S)  # the fault lasts, so the clients' next logins and streams fail too
                cluster.heal()
                cluster.wait_ready()


@needs_etcd
def test_the_application_lives_through_the_same_procedures_on_etcd(program, tmp_path):
    """The control: etcd keeps the watches, leases and locks. Its failed puts are only reported."""
    cluster = Cluster.create(tmp_path / "cluster", system="etcd", base_port=0)
    try:
        cluster.up()
        with go.running_load([program]) as request:
            scenario = Scenario(cluster, request)
            scenario.restart_each()
            scenario.transfer_leadership()
            etcdctl = ["etcdctl", "--command-timeout", "60s", "--endpoints", cluster.endpoints[0]]
            with scenario.procedure("defragment"):
                subprocess.run([*etcdctl, "defrag", "--cluster"], check=True, capture_output=True)
            with scenario.procedure("back up"):
                subprocess.run([*etcdctl, "snapshot", "save", tmp_path / "backup"], check=True, capture_output=True)
            scenario.change_members()
    finally:
        cluster.down()
