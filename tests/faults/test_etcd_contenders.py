"""Locks, elections and fragmented watches under etcd's stock Go client, on processes, also beside the last release."""

import asyncio
from pathlib import Path

import pytest

from bench.micro import go
from deploy import Cluster
from deploy.administration import admin
from replica.client import connect
from replica.kv.features import SUPPORTED_LEVEL
from replica.last_release import LAST_RELEASE_LEVEL
from tests.support.nodes import eventually
from tests.support.releases import PREVIOUS, released_sources, run_cli

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

HOLDER, WAITER, THIRD = 1, 2, 3


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    if not go.has_etcd_client():
        pytest.skip(go.NO_ETCD_CLIENT)
    return go.build(Path(__file__).parent / "etcd_contenders/main.go", tmp_path_factory.mktemp("go") / "contenders")


@pytest.fixture
def mixed():
    return False


@pytest.fixture
def cluster(tmp_path, mixed):
    """Replica 1 leads. In a mixed cluster, only replica 3 runs this code."""
    sources = released_sources(tmp_path / "sources", PREVIOUS) if mixed else Path(__file__).parents[2]
    run_cli(sources, "cluster", "up", "--folder", tmp_path / "cluster", "--base-port", "0", "--fault-injection")
    found = Cluster.open(tmp_path / "cluster")
    try:
        if mixed:
            found.restart(3)
        if (leader := found.leader(timeout_s=60)) != 1:
            found.transfer_leadership(leader, 1)
        assert admin.status(found.endpoints[0]).feature_level == (LAST_RELEASE_LEVEL if mixed else SUPPORTED_LEVEL)
        yield found
    finally:
        found.down()


@pytest.fixture
def store(cluster):
    with connect(cluster.endpoints[0], timeout_s=60) as opened:
        for lease in (HOLDER, WAITER, THIRD):
            opened.lease(600, lease=lease, keep_alive=False)
        yield opened


@pytest.fixture
def run(program, cluster, store):
    def start(verb, replica, lease=HOLDER, timeout="60s"):
        line = f"{verb} {cluster.endpoints[replica - 1]} {lease} {timeout}"
        return asyncio.ensure_future(asyncio.to_thread(request, line))

    with go.running_load([program]) as request:
        yield start


async def queue_a_waiter(run, store, verb):
    assert await run(verb, 1, HOLDER)
    waiting = run(verb, 3, WAITER, "8s")
    await eventually(lambda: store.count("job/") == 2, "the waiter's entry")
    return waiting


@pytest.mark.parametrize("mixed", [False, True], ids=["alone", "beside the last release"])
@pytest.mark.parametrize(("verb", "retry"), [("lock", "lock"), ("campaign", "campaign"), ("lock", "mutex")])
async def test_a_retry_during_a_partition_stays_the_only_holder(cluster, store, run, verb, retry):
    waiting = await queue_a_waiter(run, store, verb)
    await asyncio.to_thread(cluster.partition, [[1, 2], [3]])
    assert not await waiting
    store.revoke_lease(HOLDER)
    assert await run(retry, 1, WAITER)
    await asyncio.to_thread(cluster.heal)
    await asyncio.to_thread(cluster.wait_ready)
    assert await run("observe", 3, THIRD) == 100  # these writes follow the clean-up in the gateway's session
    assert not await run(verb, 2, THIRD, "1s")
    assert store.get(f"job/{WAITER}")
    assert await run("watch", 3) == [3000] * 3


@pytest.mark.parametrize("verb", ["lock", "campaign"])
@pytest.mark.parametrize("leads", [False, True], ids=["follower", "leader"])
async def test_a_waiter_whose_replica_stops_does_not_block_the_lock(cluster, store, run, verb, leads):
    if leads:
        await asyncio.to_thread(cluster.transfer_leadership, 1, 3)
    waiting = await queue_a_waiter(run, store, verb)
    await asyncio.to_thread(cluster.stop, 3)
    assert not await waiting
    store.revoke_lease(HOLDER)
    assert await run(verb, 1, THIRD)
