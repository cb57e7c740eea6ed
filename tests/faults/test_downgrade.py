"""Upgrades that are undone, under load, with real replicas of the last release."""

import asyncio
from contextlib import suppress

import pytest
from click.testing import CliRunner

from deploy import Cluster, ClusterError
from deploy.administration import admin
from deploy.commands.upgrade import upgrade
from replica import __version__
from replica.client import connect
from replica.kv.features import SUPPORTED_LEVEL
from replica.last_release import LAST_RELEASE, LAST_RELEASE_LEVEL
from replica.storage.data_directory import FORMAT_VERSION
from synod.cli import main
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture
from tests.support.releases import (
    RELEASE_0_10,
    released_sources,
    run_cli,
    using_release,
)

from .kill_keyed_support import Load
from .kill_support import digests_at_one_position
from .mixed_cluster_support import Upgrade
from .upgrade_support import assert_linearizable, formats, levels, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

WORKERS = 3
LAST_RELEASE_FORMAT = 13


@pytest.fixture(scope="module")
def sources(tmp_path_factory):
    return released_sources(tmp_path_factory.mktemp("sources"))


def invoke(command, *arguments):
    result = CliRunner().invoke(command, list(map(str, arguments)))
    assert result.exit_code == 0, result.output
    return result.output


class Operator(Upgrade):
    """Blocking steps, after each of which the load must make progress."""

    def __init__(self, cluster, sources, load):
        super().__init__(cluster, sources)
        self.load = load

    def status(self, replica):
        return admin.status(self.cluster.layout.replica(replica).client)

    def take_load(self):
        target = self.load.acknowledged + 100
        wait_until(lambda: self.load.acknowledged >= target)

    def upgrade(self, replica):
        self.cluster.restart(replica)
        assert self.status(replica).version == __version__
        self.take_load()

    def downgrade(self, replica):
        """Kill the replica, so that the previous release replays its WAL, and start it with that release's CLI."""
        self.assert_all_messages_understood()
        self.cluster.kill(replica)
        run_cli(self.sources, "cluster", "start", replica, "--folder", self.cluster.folder)
        self.cluster.layout = Cluster.open(self.cluster.folder).layout
        assert self.status(replica).version.startswith(LAST_RELEASE)
        self.take_load()

    def lead(self, replica):
        def has_moved():
            if (leader := self.cluster.leader()) not in {None, replica}:
                with suppress(ClusterError):  # a leader abandons a transfer that takes an election timeout
                    self.cluster.transfer_leadership(leader, replica)
            return leader == replica

        if self.capabilities.routing == "leader":
            wait_until(has_moved)
        self.take_load()

    def assert_all_messages_understood(self):
        for member in self.cluster.layout.replicas:
            assert not [line for line in self.cluster.log_tail(member.replica, 10_000) if "not decode" in line]


def upgrade_to_last_release(cluster, sources):
    """Upgrade a cluster of an older release under a hold, which keeps it below the last release's feature level."""
    run_cli(sources, "upgrade", "hold", "--folder", cluster.folder)
    with using_release(sources):
        for replica in (1, 2, 3):
            cluster.restart(replica)


async def run_under_load(directory, sources, protocol, steps, *, founder=None):
    up = ["cluster", "up", "--folder", directory, "--protocol", protocol, "--base-port", "0"]
    await asyncio.to_thread(run_cli, founder or sources, *up)
    cluster = Cluster.open(directory)
    if founder is not None:
        await asyncio.to_thread(upgrade_to_last_release, cluster, sources)
    load = Load(cluster, 1)
    workers = [asyncio.create_task(load.work(number)) for number in range(WORKERS)]
    operator = Operator(cluster, sources, load)
    try:
        await asyncio.to_thread(steps, operator, cluster)
        load.stopping = True
        await asyncio.gather(*workers)
        await load.end()
        await asyncio.to_thread(operator.assert_data_intact)
        operator.assert_all_messages_understood()
        if operator.capabilities.total_order:
            assert len(set(await asyncio.to_thread(digests_at_one_position, cluster))) == 1
    finally:
        for worker in workers:
            worker.cancel()
        cluster.down(timeout_s=5.0)
    assert_linearizable(load)


@pytest.mark.parametrize(
    "protocol", [pytest.param("multipaxos", marks=pytest.mark.peers), "raft", "mencius", "epaxos", "wpaxos", "abd"]
)
async def test_a_canary_leads_sends_a_snapshot_and_is_downgraded(tmp_path, sources, protocol):
    def steps(operator, cluster):
        operator.upgrade(1)
        operator.lead(1)
        operator.leave_behind(3)
        with using_release(sources):
            operator.catch_up(3)
        operator.downgrade(1)
        operator.lead(1)
        assert (levels(cluster), formats(cluster)) == ({LAST_RELEASE_LEVEL}, {LAST_RELEASE_FORMAT})

    await run_under_load(tmp_path / "cluster", sources, protocol, steps)


@pytest.mark.parametrize("protocol", [pytest.param("raft", marks=pytest.mark.peers), "multipaxos", "epaxos", "abd"])
async def test_all_replicas_are_upgraded_under_a_hold_and_downgraded(tmp_path, sources, protocol):
    def steps(operator, cluster):
        run_cli(sources, "upgrade", "hold", "--level", LAST_RELEASE_LEVEL, "--folder", cluster.folder)
        for replica in (1, 2, 3):
            operator.upgrade(replica)
        wait_until(lambda: {operator.status(each).held_feature_level for each in (1, 2, 3)} == {LAST_RELEASE_LEVEL})
        assert f"(held at {LAST_RELEASE_LEVEL}" in invoke(main, "status", "--endpoints", cluster.endpoints[0])
        for replica in (1, 2, 3):
            operator.downgrade(replica)
        run_cli(sources, "put", "old", "client", "--endpoints", cluster.endpoints[0])

    await run_under_load(tmp_path / "cluster", sources, protocol, steps)


@pytest.mark.peers
async def test_a_hold_from_an_older_release_lasts_through_both_upgrades_and_a_downgrade(tmp_path, sources):
    def steps(operator, cluster):
        for replica in (1, 2, 3):
            operator.upgrade(replica)
        operator.downgrade(1)
        assert (levels(cluster), formats(cluster)) == ({8}, {12})
        invoke(upgrade, "release", "--folder", cluster.folder)
        wait_until(lambda: levels(cluster) == {LAST_RELEASE_LEVEL})
        operator.take_load()
        assert formats(cluster) == {LAST_RELEASE_FORMAT}

    founder = released_sources(tmp_path / "founder", RELEASE_0_10)
    await run_under_load(tmp_path / "cluster", sources, "multipaxos", steps, founder=founder)


async def test_members_of_both_releases_join_under_a_hold(tmp_path, sources):
    def steps(operator, cluster):
        assert "stored on replicas 1, 2, 3" in invoke(upgrade, "hold", "--folder", cluster.folder)
        cluster.add()  # by a leader of the last release
        operator.downgrade(4)
        cluster.remove_member(4)
        for replica in (1, 2, 3):
            operator.upgrade(replica)
        cluster.switch_protocol("raft")
        with using_release(sources):
            cluster.add()
        invoke(upgrade, "release", "--folder", cluster.folder)
        operator.upgrade(5)
        wait_until(lambda: levels(cluster) == {SUPPORTED_LEVEL})
        assert formats(cluster) == {FORMAT_VERSION}

    await run_under_load(tmp_path / "cluster", sources, "multipaxos", steps)


@pytest.mark.peers
@pytest.mark.parametrize("scheme", ["file", "local"])
def test_both_releases_share_a_store_without_a_cluster(tmp_path, sources, scheme, monkeypatch):
    monkeypatch.setenv("SYNOD_LOCAL_IDLE_S", "1")
    for name in ("created by the last release", "created by this one"):
        url = f"{scheme}:{tmp_path / name.replace(' ', '-')}"
        if name.endswith("release"):
            run_cli(sources, "put", "key", "first", "--endpoints", url)
        for turn in ("once", "again"):
            wait_until(lambda: not list(tmp_path.glob("*/address.json")))  # so that each release starts the replica
            with connect(url, timeout_s=60) as store:
                store.put("new", turn, ttl_s=600)
                assert store.status()[0].feature_level == LAST_RELEASE_LEVEL
                if scheme == "local":
                    assert run_cli(sources, "get", "new", "--endpoints", url).strip() == turn
            wait_until(lambda: not list(tmp_path.glob("*/address.json")))
            assert run_cli(sources, "get", "new", "--endpoints", url).strip() == turn
            run_cli(sources, "put", "old", turn, "--endpoints", url)
        with connect(url, timeout_s=60) as store:
            assert store.get("old").value == b"again"


def test_the_last_release_restores_a_backup(tmp_path, sources):
    url, backup, restored = f"file:{tmp_path / 'store'}", tmp_path / "backup", tmp_path / "restored"
    with connect(url) as store:
        store.put("key", "value")
    invoke(main, "backup", backup, "--endpoints", url)
    run_cli(sources, "restore", backup, "--folder", restored, "--replicas", "1", "--base-port", "0")
    cluster = Cluster.open(restored)
    try:
        with using_release(sources):
            cluster.up()
        with connect(cluster.endpoints[0], timeout_s=60) as store:
            assert store.get("key").value == b"value"
    finally:
        cluster.down()
