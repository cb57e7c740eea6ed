"""Bulk writes against replica processes: over slow links, and through the loss of the leader."""

import asyncio
import json
import os
import subprocess
import sys

import pytest

from deploy import Cluster
from replica.client import connect_async
from replica.client.store import count_failovers
from tests.support.marks import slow

SCENARIOS = ("migration", "values of 10 kB", "values of 2 MiB", "import", "backlog")
"""The migration is first, because it needs an empty store."""

LONGER_THAN_TTL_S = 14


@pytest.fixture
def cluster(tmp_path):
    made = Cluster.create(tmp_path / "cluster", base_port=0)
    try:
        made.up(timeout_s=200)
        yield made
    finally:
        made.down(timeout_s=5.0)


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("mbit", [8, 40])
def test_bulk_writes_finish_keep_their_leases_and_are_sent_once(tmp_path, mbit):
    probe = "unshare --net sh -c 'ip tuntap add wan mode tun && tc qdisc add dev wan root tbf help'"
    if os.geteuid() or "Usage" not in subprocess.getoutput(probe):
        pytest.skip("needs root, network namespaces, TUN devices and tc")
    guest = ["unshare", "--net", sys.executable, "-m", "tests.faults.guest_slow_link", tmp_path / "cluster"]
    arguments = [str(mbit), "0.1", str(LONGER_THAN_TTL_S), *SCENARIOS]
    printed = subprocess.check_output([*guest, *arguments], env=os.environ | {"SYNOD_HOME": str(tmp_path)}, text=True)
    sys.stdout.write(printed)
    reports = [json.loads(line) for line in printed.splitlines()]
    assert [(each["scenario"], each["complete"], each["kept"]) for each in reports] == [
        (name, True, True) for name in SCENARIOS
    ]
    assert [each for each in reports if each["sent"] > 1.2 * each["payload"]] == []


@pytest.mark.heavy
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("count", [80_000, slow(1_000_000)])
async def test_every_key_arrives_exactly_once_although_the_leader_is_killed(cluster, count):
    leader = cluster.leader(timeout_s=60)
    async with connect_async(",".join(cluster.endpoints), timeout_s=60.0) as store:
        call = asyncio.create_task(store.put_many((b"%07d" % number, b"v") for number in range(count)))
        async with store.watch(key=b"%07d" % (count // 2), revision=1) as midway:
            await anext(midway)
        cluster.kill(leader)
        assert not call.done()
        results = await call
        assert count_failovers(store)[0]
        assert sorted(each.revision for each in results) == list(range(1, count + 1))
        assert await store.count("") == count
        assert (await store.put("last", "v")).revision == count + 1  # a second execution would have taken a revision


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_an_upload_leaves_a_paused_leader_without_waiting_for_the_stall(cluster):
    leader, items = cluster.leader(timeout_s=60), {f"key{number}": bytes(2 << 20) for number in range(8)}
    async with connect_async(cluster.layout.replica(leader).client, stall_s=3600.0, timeout_s=120.0) as store:
        await store.put("first", "v")
        cluster.pause(leader)
        try:
            results = await store.put_many(items)
        finally:
            cluster.resume(leader)
        assert sorted(each.revision for each in results) == list(range(2, len(items) + 2))
