"""Replica processes under more load than their disks or CPUs can take."""

import asyncio
import os
import re
import subprocess
import sys
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path

import pytest

from deploy import Cluster
from deploy.administration import admin
from replica.client import connect, connect_async
from replica.consensus.registry import BUILT_IN
from tests.support.disk_faults import cluster_with_disk_faults
from tests.support.nodes import eventually
from tests.support.releases import PREVIOUS, environment_of, released_sources

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

OTHER_PROTOCOLS = sorted(BUILT_IN.keys() - {"null", "multipaxos"})


def heap_bytes(replica):
    return int(re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{replica.process}/status").read_text())[1]) << 10


def metric(address, name):
    return float(re.search(rf"^synod_{name}\S* (\S+)", admin.metrics(address, timeout_s=60), re.MULTILINE)[1])


@contextmanager
def running_cluster(directory, **settings):
    cluster = Cluster.create(directory, base_port=0, **settings)
    try:
        cluster.up(timeout_s=180)
        yield cluster
    finally:
        cluster.down()


@pytest.mark.parametrize("protocol", [pytest.param("multipaxos", marks=pytest.mark.peers), *OTHER_PROTOCOLS])
async def test_a_follower_with_a_hung_disk_holds_bounded_memory_and_catches_up(tmp_path, protocol):
    bytes_max, value = 2 << 20, os.urandom(100_000)
    node = {"sync_mode": "thread", "limits": {"unsynced_bytes_max": bytes_max}}
    # A long timeout keeps the follower from withdrawing, after which it would drop its input anyway.
    options = {"election_timeout_min_s": 5.0, "election_timeout_max_s": 6.0} if protocol == "multipaxos" else {}
    with cluster_with_disk_faults(tmp_path, protocol=protocol, options=options, node=node) as cluster:
        leader = cluster.layout.replica(cluster.leader() or 1)
        follower = cluster.layout.replica(leader.replica % 3 + 1)
        async with connect_async(leader.client, timeout_s=120) as store:
            await store.put("first", "before")
            heap_before, unsynced = heap_bytes(follower), []
            cluster.hang_disk(follower.replica)
            for _ in range(50):
                await asyncio.gather(*(store.put(f"key/{number}", value) for number in range(20)))
                unsynced.append(metric(follower.client, "unsynced_bytes"))
            await store.put("last", "after")
        assert heap_bytes(follower) - heap_before < 50 << 20
        assert max(unsynced) < bytes_max + 2 * (4 << 20)  # and one frame of each peer
        cluster.heal_disk(follower.replica)
        with connect(follower.client, timeout_s=120, consistency="stale") as local:
            await eventually(lambda: local.get("last") is not None, "the follower's catch-up", 120)


OVERLOAD = """
import asyncio, collections, json, sys
from replica.client import connect_async

async def main():
    stores = [connect_async(endpoint, timeout_s=500, stall_s=500) for endpoint in sys.argv[1:] * 2]
    adds = [store.add(f"key/{number % 10}", 1) for number in range(800) for store in stores]
    await asyncio.gather(*adds)
    print(sum([(await stores[0].add(f"key/{number}", 0)).value for number in range(10)]))

asyncio.run(main())
"""


@pytest.mark.parametrize("release", [None, PREVIOUS], ids=["current client", "released client"])
def test_overloaded_epaxos_refuses_writes_and_orders_each_retry_once(tmp_path, release):
    sources = release and released_sources(tmp_path / "sources", release)
    node = {"batch_max": 1, "limits": {"queue_age_max_s": 0.2}}
    settings = {"replicas": 5, "protocol": "epaxos", "options": {"batch_max": 1}, "node": node}
    with running_cluster(tmp_path / "cluster", **settings) as cluster:
        command = [sys.executable, "-P", "-c", OVERLOAD, *cluster.endpoints]
        assert int(subprocess.check_output(command, env=environment_of(sources))) == 8000
        assert sum(metric(address, "operations_refused") for address in cluster.endpoints) > 0
        assert sum(metric(address, "operations_proposed") for address in cluster.endpoints) < 1.25 * 8000


@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
async def test_a_flood_of_large_values_is_proposed_and_checkpointed_in_small_pieces(tmp_path, protocol):
    """Heartbeats leave between the pieces."""
    value = os.urandom(500_000)
    options = {"election_timeout_min_s": 3.0, "election_timeout_max_s": 4.0}
    with running_cluster(tmp_path, protocol=protocol, options=options) as cluster:
        leader = cluster.layout.replica(cluster.leader()).client
        async with connect_async(leader, timeout_s=120) as store:
            await asyncio.gather(*(store.put(f"key/{n}", value[: 100_000 * (1 + n % 5)]) for n in range(400)))
        megabytes = 120
        assert admin.status(leader, timeout_s=60).decided >= megabytes / 3
        assert metric(leader, "state_commits") >= megabytes / 12


async def count_elections_in_flood(cluster):
    def latest_round():
        return max(int(admin.status(address, timeout_s=60).ballot.split(".")[1]) for address in cluster.endpoints)

    value, url = os.urandom(500_000), ",".join(cluster.endpoints)
    async with AsyncExitStack() as stack:
        stores = [await stack.enter_async_context(connect_async(url, timeout_s=150)) for _ in range(8)]
        await asyncio.gather(*(store.put("first", "") for store in stores))
        round_before = latest_round()
        await asyncio.gather(*(stores[n % 8].put(f"key/{n}", value[: 100_000 * (1 + n % 5)]) for n in range(800)))
        return latest_round() - round_before


@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
async def test_a_flood_of_large_values_causes_at_most_one_election(tmp_path, protocol):
    """With default timeouts. A stall of the machine causes elections too, so the best of three floods counts."""
    elections = []
    while len(elections) < 3 and all(count > 1 for count in elections):
        with running_cluster(tmp_path / f"attempt-{len(elections)}", protocol=protocol) as cluster:
            elections.append(await count_elections_in_flood(cluster))
    assert min(elections) <= 1
