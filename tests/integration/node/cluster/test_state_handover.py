"""Tests that reconfiguration by state handover, in protocols without a single leader, loses no acknowledged write."""

import asyncio
import time
from pathlib import Path
from typing import Any

import grpc
import grpc.aio
import pytest

from replica.client import connect_async
from replica.client.options import Consistency
from replica.node.errors import NotAMember
from replica.node.replica import Replica
from replica.wire import typed as wire
from tests.support.marks import slow
from tests.support.nodes import WAIT_TIMEOUT_S, Nodes, eventually, free_addresses, nodes

pytestmark = pytest.mark.heavy

KEYS = 300

PROTOCOLS = [
    *("abd", "wpaxos", "epaxos", "sdpaxos", "dynamo"),
    *map(slow, ("vpaxos", "wankeeper", "kpaxos", "mencius", "m2paxos")),
]


def urls(cluster: Nodes, *replicas: int) -> str:
    return ",".join(cluster.members[each][1] for each in replicas or cluster.members)


async def change(node: Replica, **request: Any) -> wire.ReplaceMemberReply:
    """Send a reconfiguration request to ``node``."""
    async with grpc.aio.insecure_channel(f"127.0.0.1:{node.client_port}") as channel:
        return await wire.admin_stub(channel).ReplaceMember(wire.ReplaceMemberRequest(**request))


async def write(cluster: Nodes, value: bytes, *replicas: int) -> None:
    async with connect_async(urls(cluster, *replicas)) as store:
        await asyncio.gather(*(store.put(f"key {number}", value) for number in range(KEYS)))


async def all_keys_equal(cluster: Nodes, value: bytes, *replicas: int) -> bool:
    """Return True if every key has ``value``. Retries if the protocol is eventually consistent."""
    eventual = cluster.settings["protocol.name"] == "dynamo"
    consistency: Consistency = "stale" if eventual else "linearizable"
    deadline = time.monotonic() + WAIT_TIMEOUT_S
    async with connect_async(urls(cluster, *replicas), consistency=consistency) as store:
        while True:
            items = await asyncio.gather(*(store.get(f"key {number}") for number in range(KEYS)))
            found = {None if item is None else item.value for item in items}
            if found == {value} or not eventual or time.monotonic() > deadline:
                return found == {value}
            await asyncio.sleep(0.05)


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_a_new_replica_replaces_a_lost_one_without_data_loss(tmp_path: Path, protocol: str) -> None:
    # By default Dynamo acknowledges a write on one replica, which may be the next one to be stopped.
    options = {"protocol__options": "w=2"} if protocol == "dynamo" else {}
    async with nodes(tmp_path, protocol__name=protocol, **options) as cluster:
        await cluster.start()
        await cluster.ready()
        await write(cluster, b"by all")
        await cluster.stop(3)
        await write(cluster, b"by two", 1, 2)
        peer, client = free_addresses(2)
        new = await cluster.join(4, peer, client)
        reply = await change(cluster.running[1], remove=3, add=4, peer_address=peer, client_address=client)
        assert reply.epoch == 2
        await cluster.ready()
        assert new.engine.driver.configuration.replicas == (1, 2, 4)
        # Stop an original member: the remaining two must hold every write.
        await cluster.stop(1)
        assert await all_keys_equal(cluster, b"by two", 2, 4)
        await write(cluster, b"after", 2, 4)
        await cluster.start(1)
        await cluster.ready()
        await cluster.stop(2)
        assert await all_keys_equal(cluster, b"after", 1, 4)


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_a_cluster_grows_and_shrinks_to_one_and_grows_again(tmp_path: Path, protocol: str) -> None:
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        await cluster.start()
        await cluster.ready()
        await write(cluster, b"value")
        for leaving in (1, 2):
            removed = cluster.running[leaving]
            await change(cluster.running[3], remove=leaving)
            assert isinstance(await removed.failed, NotAMember)
            await cluster.stop(leaving)
        assert await all_keys_equal(cluster, b"value", 3)
        peer, client = free_addresses(2)
        await cluster.join(4, peer, client)
        await change(cluster.running[3], add=4, peer_address=peer, client_address=client)
        await cluster.ready()
        removed = cluster.running[3]
        await change(removed, remove=3)
        assert isinstance(await removed.failed, NotAMember)
        await cluster.stop(3)
        await cluster.ready()
        assert await all_keys_equal(cluster, b"value", 4)


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_a_member_that_missed_a_reconfiguration_catches_up(tmp_path: Path, protocol: str) -> None:
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        await cluster.start()
        await cluster.ready()
        await write(cluster, b"before")
        await cluster.stop(2)
        peer, client = free_addresses(2)
        await cluster.join(4, peer, client)
        await change(cluster.running[1], add=4, peer_address=peer, client_address=client)
        await eventually(lambda: cluster.running[4].housekeeper.ready, "the new member is ready")
        await write(cluster, b"meanwhile", 1, 3)
        await cluster.start(2)
        await cluster.ready()
        await eventually(lambda: cluster.running[2].engine.driver.epoch == 2, "the restarted member enters epoch 2")
        await cluster.ready()
        assert await all_keys_equal(cluster, b"meanwhile", 2)


@pytest.mark.parametrize("protocol", PROTOCOLS)
async def test_an_absent_replica_is_not_added(tmp_path: Path, protocol: str) -> None:
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        await cluster.start()
        await cluster.ready()
        peer, client = free_addresses(2)
        with pytest.raises(grpc.aio.AioRpcError, match="it never asked for the state"):
            await change(cluster.running[1], remove=3, add=4, peer_address=peer, client_address=client, catch_up_s=0.2)
        assert cluster.running[1].engine.driver.epoch == 1
        await write(cluster, b"as before")
