"""Synod's client leaves a silent replica once the others find it gone, whether or not that replica leads."""

import asyncio

import pytest

from replica.client.store import count_failovers
from tests.support.marks import slow

from . import faults
from .cluster import start_cluster
from .plan import PROTOCOLS
from .scripted import simulated
from .world.loop import start_process
from .world.network import NETWORK
from .world.scheduler import SCHEDULER

pytestmark = pytest.mark.heavy

ROUND_TRIPS_S = {(0, 1): 0.0105, (0, 2): 0.0506, (1, 2): 0.0599}
"""Those of the topology ``wan3``."""


@pytest.mark.parametrize("seed", [0, slow(1), slow(2)])
@pytest.mark.parametrize("lost", range(3))
@simulated
async def test_under_mencius_the_user_of_a_lost_region_waits_little_longer_than_the_others(lost, seed):
    cluster = await start_cluster(protocol="mencius")
    regions = [(node.machine, cluster.add_machine(f"user-{node.id}")) for node in cluster.nodes]
    for (first, second), round_trip_s in ROUND_TRIPS_S.items():
        for source in regions[first]:
            for target in regions[second]:
                NETWORK.route(source, target).delay_s = NETWORK.route(target, source).delay_s = round_trip_s / 2
    waits, stores = [[], [], []], {}

    async def write(region):
        store = stores[region] = cluster.connect([cluster.nodes[region]])
        while True:
            began = SCHEDULER.now
            await store.add("count", 1)
            waits[region].append(SCHEDULER.now - began)
            await asyncio.sleep(0.05)

    for region, (_, machine) in enumerate(regions):
        start_process(machine, lambda region=region: write(region))
    await asyncio.sleep(2)
    assert stores[lost]._main.engine.replica == cluster.nodes[lost].id
    waits = [[], [], []]
    cluster.nodes[lost].cut_power()
    await asyncio.sleep(4)
    longest = list(map(max, waits))
    own = longest.pop(lost)
    assert 0.3 < own <= min(longest) + 0.5, (own, longest)


@pytest.mark.parametrize("protocol", PROTOCOLS)
@simulated
async def test_writes_reads_and_watches_leave_a_lost_member_that_does_not_lead(protocol):
    cluster = await start_cluster(protocol=protocol)
    node = cluster.followers[-1]
    store = cluster.connect([node], stall_s=3600, region="elsewhere")
    async with store.watch("count") as events:
        await store.add("count", 1)
        await store.get("count", consistency="stale")
        await anext(aiter(events))
        node.cut_power()
        async with asyncio.timeout(2.9):
            added, *_ = await asyncio.gather(
                store.add("count", 1), store.get("count", consistency="stale"), anext(aiter(events))
            )
    assert added.value == 2


@simulated
async def test_a_member_behind_a_slow_link_is_not_left():
    cluster = await start_cluster(protocol="mencius")
    node, machines = cluster.nodes[0], [each.machine for each in cluster.nodes]
    store = cluster.connect([node], region="elsewhere", timeout_s=60)
    await store.put("key", "")
    with faults.throttle([node.machine], machines, 200_000):
        await store.put("key", bytes(1_000_000))
    assert count_failovers(store)[0] == 0


@simulated
async def test_a_member_that_is_cut_off_itself_does_not_draw_the_clients_of_a_slow_one():
    cluster = await start_cluster(protocol="mencius", settings={"sync_mode": "thread"})
    node, other, isolated = cluster.nodes
    store = cluster.connect([node], region="elsewhere")
    await store.put("key", "")
    with faults.partition([isolated.machine], [node.machine, other.machine]), faults.delay_syncs(other.machine, 0.2):
        for _ in range(3):
            await store.put("key", "")
    failovers, probes = count_failovers(store)
    assert (failovers, probes > 0) == (0, True)
