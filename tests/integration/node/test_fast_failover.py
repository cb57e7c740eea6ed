"""Elections that must not wait for a timeout, and broken connections that must not cause one."""

import asyncio
from math import inf

import pytest

from replica.client import connect_async
from replica.kv.features import SUPPORTED_LEVEL
from replica.transport import links
from tests.support.nodes import WAIT_TIMEOUT_S, eventually, free_addresses, nodes

from .administration.membership_support import change

pytestmark = pytest.mark.heavy


@pytest.fixture(params=["multipaxos", "raft"])
async def cluster(request, tmp_path):
    """A cluster whose election timeouts are longer than any wait of a test."""
    options = "election_timeout_min_s=50,election_timeout_max_s=60"
    async with nodes(tmp_path, protocol__name=request.param, protocol__options=options) as cluster:
        await cluster.start()
        await cluster.ready()
        engines = [node.engine for node in cluster.running.values()]
        await eventually(lambda: all(each.features.level == SUPPORTED_LEVEL for each in engines), "the feature level")
        yield cluster


@pytest.fixture
async def store(cluster):
    async with connect_async(",".join(at for _, at in cluster.members.values()), timeout_s=WAIT_TIMEOUT_S) as store:
        await store.put("key", "before")
        yield store


async def test_a_leader_whose_port_closes_is_replaced(cluster, store):
    leader = await cluster.leader()
    await leader.links.transport.stop()  # so it cannot hand over
    await cluster.stop(leader.config.replica)
    assert await store.put("key", "after")


@pytest.mark.parametrize("leaves", ["follower", "leader"])
async def test_a_member_change_names_the_next_leader_and_is_no_switch(cluster, store, leaves):
    leader, (follower, staying) = await cluster.leader(), await cluster.followers()
    await change(leader, remove=(leader if leaves == "leader" else follower).config.replica)
    assert await store.put("key", "after")
    assert (await cluster.leader() is leader) == (leaves == "follower")
    assert (staying.engine.driver.epoch, staying.engine.metrics.protocol_switches) == (2, 0)


@pytest.mark.parametrize("refused", [False, True], ids=["reset", "refused"])
async def test_one_followers_broken_connections_cause_no_election(cluster, store, monkeypatch, refused):
    leader, (follower, _) = await cluster.leader(), await cluster.followers()
    ballot, (closed_port,) = leader.engine.driver.status().ballot, free_addresses(1)
    health = follower.engine.link_monitor.health[leader.config.replica]
    open_channel = links.open_channel
    for _ in range(3):
        with monkeypatch.context() as patch:
            if refused:  # its link to the other follower stays, so that its PreVotes are heard
                patch.setattr(links, "open_channel", lambda _, *rest, **more: open_channel(closed_port, *rest, **more))
            for one, other in ((leader, follower), (follower, leader)):
                one.links.transport.greet_again(frozenset({other.config.replica}))
            if refused:
                await eventually(lambda: follower.engine.driver.status().role == "candidate", "a PreVote")
            await asyncio.gather(*(store.add("count", 1) for _ in range(20)))
        await cluster.ready()
        await cluster.converge()
        assert health.refused_at == -inf
    assert {node.engine.driver.status().ballot for node in cluster.running.values()} == {ballot}
