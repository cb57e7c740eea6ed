"""Under a protocol with many proposers, the sessions of ordinary clients spread over the equally near replicas."""

import asyncio

import pytest

from .cluster import start_cluster
from .scripted import simulated

pytestmark = pytest.mark.heavy


async def replicas_used(cluster, sessions, **options):
    """Return the replica at which each new session ends up. All of them get the same endpoints."""

    async def replica_of(store):
        async with store:
            for _ in range(8):
                await store.put("key", b"value")
                await asyncio.sleep(0.25)
            assert store._view.failovers == 0
            return store._main.engine.replica

    return await asyncio.gather(*(replica_of(cluster.connect(**options)) for _ in range(sessions)))


@pytest.mark.parametrize("protocol", ["mencius", "n2paxos"])
@simulated
async def test_sessions_with_the_same_endpoints_use_every_proposer(protocol):
    cluster = await start_cluster(protocol=protocol)
    await asyncio.sleep(5)  # until every replica proposes
    used = await replicas_used(cluster, 45)
    assert min(used.count(node.id) for node in cluster.members) >= 7


@simulated
async def test_no_session_draws_a_replica_that_is_down():
    cluster = await start_cluster(protocol="mencius")
    *running, lost = cluster.members
    lost.kill()
    store = cluster.connect()
    await store.put("key", b"value", timeout_s=60)
    assert set(await replicas_used(cluster, 16)) == {node.id for node in running}
