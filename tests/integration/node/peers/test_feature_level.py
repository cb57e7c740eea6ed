"""Tests of feature level negotiation, with replicas that advertise the level of an earlier release."""

import asyncio

import pytest

from replica.client import connect, connect_async
from replica.kv.features import SUPPORTED_LEVEL
from synod.cli.status import features
from tests.integration.node.peers.feature_level_support import imitations, levels, start_as_old
from tests.support.nodes import eventually, nodes, state_of

__all__ = ["imitations"]

pytestmark = pytest.mark.heavy


@pytest.mark.parametrize(("url", "level"), [("memory:", SUPPORTED_LEVEL), ("file:{}/data", 9)])
def test_an_embedded_store_has_its_level_at_once(tmp_path, url, level):
    with connect(url.format(tmp_path)) as store:
        assert [status.feature_level for status in store.status()] == [level]
        assert features(store.status()[0]) == f"feature level {level}"  # and no upgrade that is yet to be finished


@pytest.mark.parametrize("protocol", ["multipaxos", "epaxos", "abd"])
def test_the_level_rises_with_the_last_member_persists_and_excludes_earlier_releases(tmp_path, protocol):
    async def scenario():
        async with nodes(tmp_path, protocol__name=protocol) as cluster:
            await cluster.start(1, 2)
            await start_as_old(cluster, 3)
            await cluster.ready()
            assert levels(cluster) == {1}
            assert cluster.running[1].engine.features.advertised == {2: SUPPORTED_LEVEL, 3: 1}

            # Replica 1 remembers what replica 2 has advertised.
            await cluster.stop()
            await cluster.start(1, 3)
            await eventually(lambda: cluster.running[1].engine.features.level == SUPPORTED_LEVEL, "the newest level")
            await cluster.start(2)
            await eventually(lambda: levels(cluster) == {SUPPORTED_LEVEL}, "that level everywhere")
            if protocol == "multipaxos":
                running = cluster.running.values()
                await eventually(
                    lambda: all(state_of(node).feature_level == SUPPORTED_LEVEL for node in running), "the log entry"
                )

            await cluster.stop()
            await cluster.start(1)
            assert levels(cluster) == {SUPPORTED_LEVEL}
            old = await start_as_old(cluster, 3)
            for node, peer in ((old, 1), (cluster.running[1], 3)):
                await eventually(
                    lambda node=node, peer=peer: (
                        "runs an earlier release" in node.links.transport.peers()[peer].problem
                    ),
                    "the refusal",
                )

    asyncio.run(scenario())


def test_the_first_client_of_a_new_cluster_finds_the_level_in_the_log(tmp_path):
    async def scenario():
        async with nodes(tmp_path) as cluster:
            await cluster.start()
            async with connect_async(",".join(client for _, client in cluster.members.values())) as store:
                await store.put("key", "value")
                assert state_of(await cluster.leader()).feature_level == SUPPORTED_LEVEL

    asyncio.run(scenario())
