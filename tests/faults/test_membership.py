"""Reconfiguration under load: members are added and removed until none of the initial members remains."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.load.increments import audit
from deploy import Cluster
from deploy.administration import admin
from replica.client import connect_async
from replica.verification import Verdict, check
from tests.faults.kill_keyed_support import KEYS, Load
from tests.faults.kill_support import digests_at_one_position
from tests.support.clusters import wait_for_all
from tests.support.load import IncrementClient

pytestmark = pytest.mark.heavy

WORKERS = 4
PROGRESS = 100


def slow(*protocols: str) -> list[Any]:
    """Return the protocols as parameters that are marked slow."""
    return [pytest.param(protocol, marks=pytest.mark.slow) for protocol in protocols]


@pytest.fixture
def cluster(tmp_path: Path, protocol: str) -> Iterator[Cluster]:
    found = Cluster.create(tmp_path / "cluster", replicas=3, protocol=protocol, base_port=0)
    try:
        found.up()
        yield found
    finally:
        found.down(timeout_s=5.0)


async def replace_members_under_load(cluster: Cluster, founders: int) -> Load:
    """Add a member and remove an initial one, ``founders`` times, while workers read and write."""
    load = Load(cluster, founders)
    workers = [asyncio.create_task(load.work(number)) for number in range(WORKERS)]

    async def progress() -> None:
        target = load.acknowledged + PROGRESS
        while load.acknowledged < target:
            if any(worker.done() for worker in workers):
                await asyncio.gather(*workers)
            await asyncio.sleep(0.005)

    for founder in range(1, founders + 1):
        await progress()
        added = await asyncio.to_thread(cluster.add)
        assert added == 3 + founder
        await progress()
        await asyncio.to_thread(cluster.remove_member, founder)
        await progress()
    load.stopping = True
    await asyncio.gather(*workers)
    for number, endpoint in enumerate(cluster.endpoints):
        async with connect_async(endpoint) as store:
            for key in range(KEYS):
                await load.read(store, WORKERS + number, f"k{key}")
    load.recorder.close()
    return load


@pytest.mark.parametrize("protocol", ["multipaxos", *slow("raft", "sdpaxos", "bodega", "n2paxos")])
@pytest.mark.parametrize("founders", [1, pytest.param(3, marks=pytest.mark.slow)])
@pytest.mark.timeout(600)
def test_replacing_the_initial_members_one_by_one_loses_nothing(cluster: Cluster, founders: int) -> None:
    with IncrementClient(cluster, "load", in_flight=8) as client:
        client.wait_acknowledged(50)
        load = asyncio.run(replace_members_under_load(cluster, founders))
        outcome = client.finish()
    members = {replica.replica for replica in cluster.layout.replicas}
    assert members == set(range(founders + 1, founders + 4))
    wait_for_all(cluster, lambda status: status.epoch == 1 + 2 * founders, "the last epoch")
    for endpoint in cluster.endpoints:
        reply = admin.status(endpoint)
        assert {member.replica for member in reply.members} == members

    report = check(load.recorder.history())
    assert report.verdict is Verdict.OK, report.explanation

    async def read_back() -> None:
        async with connect_async(",".join(cluster.endpoints)) as store:
            found = await audit(store, [outcome])
            assert found.clean, found

    asyncio.run(read_back())
    assert len(set(digests_at_one_position(cluster))) == 1


@pytest.mark.parametrize("protocol", slow("epaxos", "wpaxos", "vpaxos", "wankeeper"))
@pytest.mark.timeout(600)
def test_protocols_with_per_key_order_replace_all_members_under_load(cluster: Cluster) -> None:
    load = asyncio.run(replace_members_under_load(cluster, 3))
    assert {replica.replica for replica in cluster.layout.replicas} == {4, 5, 6}
    report = check(load.recorder.history())
    assert report.verdict is Verdict.OK, report.explanation
    for status in cluster.wait_ready():
        assert status.epoch == 7
