"""Draining never counts on a member that is silent, although its connections are open."""

import asyncio

import pytest

from replica.rpc import RpcError

from . import faults
from .cluster import eventually, start_cluster
from .scripted import simulated

pytestmark = pytest.mark.heavy


@pytest.mark.parametrize("protocol", ["multipaxos", "mencius"])
@simulated
async def test_the_last_replica_that_serves_is_not_drained(protocol):
    cluster = await start_cluster(protocol=protocol)
    drained, silent, last = cluster.nodes
    await drained.admin("Drain")
    with faults.silence(silent.machine):
        with pytest.raises(RpcError, match="no other member serves clients"):
            await last.admin("Drain")
        await cluster.connect([last]).put("key", "value")


@simulated
async def test_a_replica_that_serves_no_client_itself_may_be_drained():
    last, *others = (await start_cluster(protocol="mencius")).nodes
    for node in others:
        node.kill()
    await last.admin("Drain")
    assert last.drained


@simulated
async def test_a_drained_leader_passes_over_a_silent_member():
    cluster = await start_cluster()
    serving, (drained, silent) = cluster.leader, cluster.followers
    await drained.admin("Drain")
    with faults.silence(silent.machine):
        for _ in range(3):
            await serving.admin("Yield", successor=drained.id)
            await eventually(lambda: cluster.leader is serving, "the leadership returns", timeout_s=0.3)
            await asyncio.sleep(0.2)


@simulated
async def test_a_drain_does_not_count_on_a_member_whose_disk_has_just_stalled():
    cluster = await start_cluster(
        settings={"sync_mode": "thread"}, options="election_timeout_min_s=1.0,election_timeout_max_s=1.1"
    )
    last, (drained, stalled) = cluster.leader, cluster.followers
    await drained.admin("Drain")
    store = cluster.connect([last])
    await store.put("key", "before")
    with faults.delay_syncs(stalled.machine, 60):
        await store.put("key", "stalled")
        await asyncio.sleep(0.7)  # it knows that its disk is slow, but has not withdrawn yet
        with pytest.raises(RpcError, match="no other member serves clients"):
            await last.admin("Drain")
        await store.put("key", "after")


@pytest.mark.parametrize("protocol", ["multipaxos", "mencius", "epaxos"])
@simulated
async def test_a_client_that_knows_only_a_drained_replica_is_sent_to_one_that_serves(protocol):
    cluster = await start_cluster(protocol=protocol)
    await cluster.nodes[0].admin("Drain")
    await cluster.connect(cluster.nodes[:1]).put("key", "value")
    assert (await cluster.connect(cluster.nodes[1:]).get("key")).value == b"value"
