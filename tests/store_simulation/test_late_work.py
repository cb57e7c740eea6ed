"""Locks, leases and watches at their edges: late work, slow answers, limits and idle stores."""

import asyncio
from contextlib import suppress
from random import Random

import pytest

from replica.kv import evaluation
from replica.kv.features import SUPPORTED_LEVEL
from replica.kv.operations import RaiseFeatureLevel
from replica.kv.retention import read_retention
from replica.node.engine import Engine
from replica.rpc import RpcError

from . import faults
from .cluster import eventually, start_cluster
from .go_client import GoClient, Watcher
from .scripted import simulated
from .world.network import NETWORK
from .world.scheduler import SCHEDULER

pytestmark = pytest.mark.heavy


async def start_with_holder(**plan):
    """Return a cluster and a client. Lease 1 holds the lock ``job``, and lease 2 is unused."""
    cluster = await start_cluster(**plan)
    go = GoClient(cluster, Random(0))
    for lease in (1, 2):
        await go.call("Lease/LeaseGrant", ID=lease, TTL=600)
    await go.call("Lock/Lock", name=b"job", lease=1)
    return cluster, go


@simulated
async def test_a_late_unlock_spares_the_next_acquisition():
    cluster, go = await start_with_holder()
    leader, late = cluster.leader, cluster.followers[0]
    await go.call("KV/Put", late, key=b"opens the session")
    with faults.partition([late.machine], [leader.machine], both_ways=False):
        with pytest.raises(RpcError):
            await go.call("Lock/Unlock", late, timeout_s=0.05, key=b"job/1")
        await go.call("Lock/Unlock", leader, key=b"job/1")
        await go.call("Lock/Lock", leader, name=b"job", lease=1)
    await go.call("KV/Put", late, timeout_s=10, key=b"follows the deletion")
    assert leader.state.history.latest(b"job/1")


@pytest.mark.parametrize("replicas", [1, 3])
@simulated
async def test_a_stopping_leader_takes_its_waiters_out_of_the_queue(replicas):
    cluster, go = await start_with_holder(replicas=replicas)
    node = cluster.leader
    waiting = asyncio.create_task(go.call("Lock/Lock", node, timeout_s=60, name=b"job", lease=2))
    await eventually(lambda: node.state.history.latest(b"job/2"), "the waiter's entry")
    await node.stop()
    with pytest.raises(RpcError):
        await waiting
    node.start()
    assert await cluster.connect().count("job/") == 1


@simulated
async def test_waiters_share_one_watch_and_fail_at_once_without_one():
    cluster, go = await start_with_holder(replicas=1, settings={"limits.watches_max": 1})
    waiting = [asyncio.create_task(go.call("Lock/Lock", timeout_s=60, name=b"job")) for _ in range(20)]
    await eventually(lambda: cluster.leader.state.revision == 21, "all wait")
    await go.call("Lock/Lock", name=b"free", lease=1)
    with pytest.raises(RpcError, match="watches_max"):
        await go.call("Lock/Lock", name=b"free", lease=2)
    observing = await go.stream("Election/Observe")
    await observing.write({"name": b"vacant"})
    with pytest.raises(RpcError, match="watches_max"):
        await observing.read()
    await go.call("Lock/Unlock", key=b"job/1")
    for acquired in asyncio.as_completed(waiting):
        await go.call("Lock/Unlock", key=(await acquired).key)
    assert not cluster.leader.engine.watches.count


@simulated
async def test_an_alarm_refuses_new_entries_and_values_but_no_release():
    _, go = await start_with_holder(replicas=1)
    leader = (await go.call("Election/Campaign", name=b"chief", lease=2)).leader
    await go.call("Maintenance/Alarm", action="ACTIVATE", alarm="NOSPACE")
    free = {"name": b"free", "lease": 2}
    for method, fields in {
        "Lock/Lock": free,
        "Election/Campaign": free,
        "Election/Proclaim": {"leader": leader},
    }.items():
        with pytest.raises(RpcError, match="space exceeded"):
            await go.call(method, **fields)
    await go.call("Lock/Unlock", key=b"job/1")
    await go.call("Election/Resign", leader=leader)


@simulated
async def test_an_empty_and_idle_store_reports_progress_every_few_seconds():
    asked, unasked = [], []
    with Watcher(GoClient(await start_cluster(replicas=1), Random(0))) as watcher:
        await watcher.watch(asked.append, key=b"key", progress_notify=True)
        await watcher.watch(unasked.append, key=b"key")
        await asyncio.sleep(23)
    assert ([each.header.revision for each in asked], unasked) == ([1] * 4, [])


@simulated
async def test_a_lease_lasts_although_each_answer_takes_half_of_its_ttl():
    cluster = await start_cluster(replicas=1)
    lease = await cluster.connect().lease(3)
    NETWORK.route(cluster.leader.machine, SCHEDULER.process.machine).delay_s = 1.25
    await asyncio.sleep(10)
    assert lease.held


@pytest.mark.parametrize("records_grants", [True, False])
@simulated
async def test_a_stalled_worker_spares_its_successor_whose_own_revocation_works(records_grants):
    if not records_grants:
        evaluation.LEVEL_8 = SUPPORTED_LEVEL + 1
    store = (await start_cluster(replicas=1)).connect()
    async with store.lease(2, lease=7, keep_alive=False):
        await asyncio.sleep(3)
        successor = await store.lease(600, lease=7)
    await store.renew_lease(7)
    await successor.revoke()
    assert not await store.leases()


@simulated
async def test_a_lock_outlasts_a_load_that_fills_the_session_window_and_renewals_are_limited_too():
    cluster = await start_cluster(replicas=1, settings={"limits.client_operations_per_s_max": 200})
    store = cluster.connect()
    async with store.lock("load", ttl_s=2) as lock:
        with suppress(TimeoutError):
            async with asyncio.timeout(8):
                await store.put_many({f"key/{number}": "" for number in range(6000)})
        assert lock.held
        began = SCHEDULER.now
        for _ in range(600):
            await store.renew_lease(lock.lease.id)
        assert SCHEDULER.now - began > 1.9


@pytest.mark.parametrize("protocol", ["chain", "craq", "mencius", "sdpaxos", "n2paxos", "multipaxos"])
@simulated
async def test_the_feature_level_precedes_the_first_write_although_its_first_proposal_is_lost(protocol):
    """Otherwise a lock's key would have no count of claims, and stay after its call has failed."""
    propose, lost = Engine.propose_system, set()

    def lose_the_first(engine, operations, *done):
        if isinstance(operations[0], RaiseFeatureLevel) and engine not in lost:
            lost.add(engine)
        else:
            propose(engine, operations, *done)

    Engine.propose_system = lose_the_first
    cluster = await start_cluster(protocol=protocol)
    await eventually(lambda: lost, "a replica proposes the level")
    go, node = GoClient(cluster, Random(0)), cluster.nodes[1]
    await go.call("Lease/LeaseGrant", node, ID=1, TTL=600)
    await go.call("KV/Put", node, key=b"job/holder")
    with pytest.raises(RpcError):
        await go.call("Lock/Lock", node, timeout_s=1, name=b"job", lease=1)
    assert node.state.revision >= 2
    await eventually(lambda: not node.state.history.latest(b"job/1"), "the failed call leaves the queue")


@simulated
async def test_the_initial_retention_precedes_a_first_put_that_needs_no_session():
    cluster = await start_cluster(protocol="multipaxos", settings={"compaction.initial_keep_s": 60})
    await GoClient(cluster, Random(0)).call("KV/Put", cluster.leader, key=b"first")
    assert read_retention(cluster.leader.state)
