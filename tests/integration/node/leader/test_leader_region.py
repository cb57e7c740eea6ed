"""Tests of the leader's preferred region on real replicas, through the command line."""

import asyncio
import time

import pytest
from click.testing import CliRunner

from deploy import Cluster
from replica.kv.features import LEVEL_2
from synod.cli import main
from tests.integration.node.leader.leader_region_support import synod
from tests.support.nodes import nodes
from tests.support.releases import imitate_release

pytestmark = pytest.mark.heavy


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ((), "none has a region"),
        (("--topology", "wan3"), "no member is in region 'mars'"),
        (("--protocol", "epaxos"), "no single leader"),
    ],
)
def test_a_cluster_with_an_impossible_preference_is_not_created(tmp_path, arguments, problem):
    up = ("cluster", "up", "--folder", tmp_path / "cluster", "--base-port", 0, "--leader-region", "mars")
    assert problem in synod(*up, *arguments, succeeds=False)
    assert not Cluster.exists(tmp_path / "cluster")


async def test_a_preference_needs_all_members_upgraded(tmp_path, monkeypatch):
    imitate_release(monkeypatch, LEVEL_2)
    async with nodes(tmp_path, 1) as cluster:
        peer, client = cluster.members[1]
        await cluster.start(members=f"1={peer}/{client}@east")
        await cluster.ready()
        output = await asyncio.to_thread(synod, "leader", "prefer", "east", "--endpoints", client, succeeds=False)
    assert "needs feature level 3" in output


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("protocol", ["multipaxos", "raft", "bodega", "n2paxos"])
def test_the_leadership_follows_the_preference(tmp_path, protocol):
    target = ("--folder", tmp_path / "cluster")
    up = ("cluster", "up", *target, "--base-port", 0, "--protocol", protocol)
    synod(*up, "--topology", "wan3", "--leader-region", "ohio")
    cluster = Cluster.open(tmp_path / "cluster")
    replica_in = {entry.region: entry.replica for entry in cluster.layout.replicas}

    def status():
        return CliRunner().invoke(main, ["status", "--endpoints", ",".join(cluster.endpoints)]).output

    def wait_until(condition):
        deadline = time.monotonic() + 240
        while not condition():
            assert time.monotonic() < deadline, status()
            time.sleep(0.2)

    try:
        wait_until(lambda: cluster.leader() == replica_in["ohio"])
        assert "leader_region=ohio" in status()
        cluster.kill(replica_in["ohio"])
        wait_until(lambda: f"preferred region ohio: replica {replica_in['ohio']} does not answer" in status())
        cluster.start(replica_in["ohio"])
        wait_until(lambda: cluster.leader() == replica_in["ohio"])

        synod("drain", replica_in["virginia"], *target)
        assert "nothing was changed" in synod("leader", "prefer", "mars", *target, succeeds=False)
        synod("leader", "prefer", "virginia", *target)
        wait_until(lambda: "is drained or not ready" in status())
        synod("drain", replica_in["virginia"], "--undo", *target)
        wait_until(lambda: cluster.leader() == replica_in["virginia"])

        assert "will return to the preferred region virginia" in synod("leader", "move", *target)
        synod("leader", "prefer", "--clear", *target)
        wait_until(lambda: "region" not in status())
    finally:
        cluster.down(timeout_s=5.0)
