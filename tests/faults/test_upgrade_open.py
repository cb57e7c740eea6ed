"""A cluster of the last release that is open on purpose is upgraded by the changelog's steps, and back, under load."""

import asyncio
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
import tomli_w

from bench.load.increments import audit
from replica import __version__
from replica.client import connect_async
from replica.last_release import LAST_RELEASE
from replica.text.addresses import split_address
from tests.support.load import IncrementClient
from tests.support.nodes import free_addresses
from tests.support.releases import environment_of, released_sources, run_cli

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]

REPLICAS = (1, 2, 3)
OPEN = {"SYNOD_SECURITY_ALLOW_PLAIN_TEXT": "true"}


class OpenCluster:
    """Replicas that listen on every address in plain text. ``sources`` is a release, or None for this checkout."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._running, addresses = directory, {}, free_addresses(6)
        self.endpoints = addresses[1::2]
        members = [{"replica": n, "peer": addresses[2 * n - 2], "client": addresses[2 * n - 1]} for n in REPLICAS]
        for replica, member in zip(REPLICAS, members, strict=True):
            listen = {name: f"0.0.0.0:{split_address(member[name])[1]}" for name in ("peer", "client")}
            config = {"cluster": "open", "replica": replica, "data": str(directory / str(replica)), "bootstrap": True}
            (directory / f"{replica}.toml").write_text(tomli_w.dumps(config | {"members": members, "listen": listen}))

    def command(self, replica):
        return [sys.executable, "-P", "-m", "synod.cli", "serve", "--config", self._directory / f"{replica}.toml"]

    def check(self, replica, variables):
        command, environment = [*self.command(replica), "--check-config"], environment_of(None) | variables
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    def start(self, replicas, sources, variables):
        for replica in replicas:
            self.stop(replica)
            environment = environment_of(sources) | variables
            self._running[replica] = subprocess.Popen(self.command(replica), env=environment, stdout=subprocess.PIPE)
        for replica in replicas:
            assert any(line.startswith(b"ready") for line in self._running[replica].stdout)

    def stop(self, replica):
        if process := self._running.pop(replica, None):
            process.terminate()
            process.communicate()

    def close(self):
        for replica in REPLICAS:
            self.stop(replica)

    async def versions(self):
        async with connect_async(",".join(self.endpoints), timeout_s=60) as store:
            return [status.version for status in await store.status(timeout_s=60)]

    async def audit(self, outcome):
        async with connect_async(",".join(self.endpoints), timeout_s=60) as store:
            return await audit(store, [outcome])


@pytest.mark.replica_failure("status 2")
def test_an_open_cluster_serves_throughout_its_upgrade_and_its_way_back(tmp_path):
    old = released_sources(tmp_path / "sources")
    with closing(OpenCluster(tmp_path)) as cluster:
        cluster.start(REPLICAS, old, {})
        refused = cluster.check(1, {})
        assert (refused.returncode, "security.allow_plain_text" in refused.stderr) == (2, True)
        assert cluster.check(1, OPEN).returncode == 0
        run_cli(old, "upgrade", "hold", "--endpoints", ",".join(cluster.endpoints))
        with IncrementClient(cluster, "old", in_flight=4, sources=old) as client:
            for sources, version in ((None, __version__), (old, LAST_RELEASE)):
                for replica in REPLICAS:
                    cluster.stop(replica)
                    client.wait_acknowledged(client.acknowledged + 100)  # by the two others
                    cluster.start([replica], sources, OPEN)
                assert [each.startswith(version) for each in asyncio.run(cluster.versions())] == [True] * 3
            outcome = client.finish()
        assert not outcome.unknown + outcome.refused
        found = asyncio.run(cluster.audit(outcome))
        assert found.clean, found
