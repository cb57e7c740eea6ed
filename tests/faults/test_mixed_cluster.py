"""A rolling upgrade across a feature level, under load, with real replicas of the last release at the base level."""

import asyncio

import pytest

from deploy import Cluster
from tests.faults.mixed_cluster_support import Upgrade
from tests.support.releases import LAST_AT_BASE_LEVEL, released_sources, run_cli

from .kill_keyed_support import Load
from .kill_support import digests_at_one_position
from .upgrade_support import WORKERS, assert_linearizable


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("protocol", ["multipaxos", "raft", "epaxos", "wpaxos", "abd"])
async def test_new_limits_wait_for_the_last_replica_and_snapshots_pass_both_ways(tmp_path, protocol):
    sources = released_sources(tmp_path / "sources", LAST_AT_BASE_LEVEL)
    up = ["cluster", "up", "--folder", str(tmp_path / "cluster"), "--protocol", protocol, "--base-port", "0"]
    await asyncio.to_thread(run_cli, sources, *up)
    cluster = Cluster.open(tmp_path / "cluster")
    load = Load(cluster, 1)
    workers = [asyncio.create_task(load.work(number)) for number in range(WORKERS)]
    upgrade = Upgrade(cluster, sources)
    try:
        await asyncio.to_thread(upgrade.run)
        load.stopping = True
        await asyncio.gather(*workers)
        await load.end()
        if upgrade.capabilities.total_order:
            assert len(set(await asyncio.to_thread(digests_at_one_position, cluster))) == 1
    finally:
        for worker in workers:
            worker.cancel()
        cluster.down(timeout_s=5.0)
    assert load.acknowledged
    assert_linearizable(load)
