"""Clients follow a change of leaders, and each of their writes counts once."""

import asyncio
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial

import pytest

from replica.client.errors import NotCommitted, StorageFull
from replica.client.session.connection import Connection
from replica.driver.step_down import StepDownPolicy
from replica.gateways import store as gateway_store
from replica.rpc import RpcError
from tests.store_simulation.failover_support import etcd_client

from . import faults
from .cluster import eventually, start_cluster
from .scripted import simulated

pytestmark = pytest.mark.heavy

NO_STALL_S = 3600.0
"""With this ``stall_s``, only a named successor frees a client from a silent replica."""


@asynccontextmanager
async def counting(store):
    """Add to a counter from fifty tasks during the block, and then compare it with the acknowledgements."""
    stop, acknowledged = asyncio.Event(), []

    async def count():
        while not stop.is_set():
            acknowledged.append(await store.add("counter", 1))

    tasks = [asyncio.create_task(count()) for _ in range(50)]
    yield
    stop.set()
    await asyncio.gather(*tasks)
    assert int((await store.get("counter")).value) == len(acknowledged) > 0


async def hand_over(cluster, store, times):
    for _ in range(times):
        await store.add("disturbed", 1)
        await cluster.leader.admin("Yield")


@pytest.mark.parametrize("protocol", ["raft", "pigpaxos", "bodega", "n2paxos", "sdpaxos"])
@simulated
async def test_a_write_follows_the_election_of_every_protocol_with_a_leader(protocol):
    cluster = await start_cluster(protocol=protocol)
    at_leader = {"nodes": [cluster.leader], "region": "elsewhere"} if protocol == "n2paxos" else {}
    store = cluster.connect(stall_s=NO_STALL_S, **at_leader)
    await store.add("count", 1)
    with faults.pause(cluster.nodes[store._main.engine.replica - 1].process):
        assert (await store.add("count", 1)).value == 2


@simulated
async def test_the_etcd_gateway_of_a_follower_follows_the_election():
    gateway_store.Connection = partial(Connection, stall_s=NO_STALL_S)
    cluster = await start_cluster()
    call = etcd_client(cluster, cluster.followers[0])
    await call("KV/Put", key=b"key")
    with faults.pause(cluster.leader.process):
        await asyncio.gather(call("KV/Put", key=b"key"), call("KV/Range", key=b"key"))
        assert (await call("KV/Range", key=b"key")).kvs[0].version == 2


@simulated
async def test_an_isolated_replica_reports_no_leader():
    cluster = await start_cluster()
    isolated = cluster.followers[0]
    call = etcd_client(cluster, isolated)
    await call("KV/Put", key=b"k", value=b"v")
    await cluster.converge()
    with faults.partition([isolated.machine], [node.machine for node in cluster.nodes]):
        with pytest.raises(RpcError, match=r"no leader|timed out"):
            await call("KV/Put", key=b"k", value=b"w")
        assert (await call("KV/Range", key=b"k", serializable=True)).count == 1


@simulated
async def test_every_addition_counts_once_while_leaders_stop_and_return():
    cluster = await start_cluster(delay_s=0.02)
    async with cluster.connect() as store, counting(store):
        for _ in range(3):
            before, leader = (await store.add("disturbed", 1)).value, cluster.leader
            await leader.stop()
            assert (await store.add("disturbed", 1)).value == before + 1
            leader.start()
            await cluster.wait_until_ready()
    await cluster.converge()


@simulated
async def test_every_addition_counts_once_while_leadership_is_handed_over():
    cluster = await start_cluster(delay_s=0.02)
    async with cluster.connect() as store, counting(store):
        await hand_over(cluster, store, 5)
    await cluster.converge()


@simulated
async def test_transactions_do_not_lose_updates_while_leadership_is_handed_over():
    async def increment(transaction):
        transaction.put("counter", str(int((await transaction.get("counter")).value) + 1))

    cluster = await start_cluster()
    store = cluster.connect()
    await store.put("counter", "0")
    await asyncio.gather(hand_over(cluster, store, 3), *(store.retry(increment, attempts=1000) for _ in range(30)))
    assert (await store.get("counter")).value == b"30"


@simulated
async def test_a_chain_resends_by_a_detour_what_is_stuck_on_a_silent_link():
    cluster = await start_cluster(protocol="chain")
    head, middle, tail = cluster.nodes
    store = cluster.connect([head], timeout_s=5)
    await store.put("key", "opens the session")
    await eventually(lambda: head.engine.driver.protocol._master.leader == head.id, "the head leads the master")
    with faults.partition([middle.machine], [tail.machine]):  # the head reaches both, so it removes neither
        await store.put("key", bytes(2000))


@simulated
async def test_a_client_does_not_return_to_a_replica_that_answers_probes_but_no_requests():
    cluster = await start_cluster(protocol="chain")
    stuck = cluster.nodes[0]
    stuck.engine.sessions.receive = lambda _stream, _frame: None
    with faults.delay_syncs(cluster.nodes[2].machine, 0.3), faults.delay_syncs(cluster.nodes[1].machine, 0.3):
        # The probe succeeds while another replica is opening the session.
        await cluster.connect(cluster="simulation", timeout_s=6).put("key", "value")


@pytest.mark.parametrize("disk", ["hung", "slow", "full"])
@pytest.mark.parametrize("cut", ["both ways", "from the leader", "to the leader"])
@pytest.mark.parametrize(("protocol", "replicas"), [("multipaxos", 3), ("raft", 5)])
@simulated
async def test_a_leader_with_a_sick_disk_steps_down_although_it_reaches_only_half_of_its_followers(
    protocol, replicas, cut, disk
):
    cluster = await start_cluster(protocol=protocol, replicas=replicas, settings={"sync_mode": "thread"})
    leader, unreached = cluster.leader, [node.machine for node in cluster.followers[: replicas // 2]]
    ends = (unreached, [leader.machine]) if cut == "to the leader" else ([leader.machine], unreached)
    sickness = {
        "hung": faults.delay_syncs(leader.machine, 3600),
        "slow": faults.delay_syncs(leader.machine, 2),
        "full": faults.fill_disk(leader.machine, 30 << 20),
    }[disk]
    with faults.partition(*ends, both_ways=cut == "both ways"), sickness:
        store = cluster.connect()
        with suppress(StorageFull):
            await store.put("key", "value")
        await eventually(lambda: cluster.leader not in {None, leader}, "another replica leads")
        await store.put("key", "value")


@simulated
async def test_a_leader_whose_disk_hangs_steps_down_although_its_only_follower_relays_nothing():
    StepDownPolicy.relay = lambda *_: ()  # as in release 0.9
    cluster = await start_cluster(settings={"sync_mode": "thread"})
    leader, unreached = cluster.leader.machine, cluster.followers[0].machine
    with faults.partition([leader], [unreached]), faults.delay_syncs(leader, 3600):
        await cluster.connect().put("key", "value")


@simulated
async def test_a_replica_whose_disk_hangs_stays_withdrawn_when_a_link_breaks():
    cluster = await start_cluster(settings={"sync_mode": "thread"})
    sick, unreached = cluster.leader, cluster.followers[0].machine
    with faults.delay_syncs(sick.machine, 3600):
        await cluster.connect().put("key", "value")
        await asyncio.sleep(8)
        with faults.partition([sick.machine], [unreached]):
            for _ in range(100):
                assert sick.engine.driver.disk.stalled
                await asyncio.sleep(0.1)


@simulated
async def test_a_full_leader_stays_if_the_follower_that_it_does_not_reach_is_full_too():
    cluster = await start_cluster()
    leader, unreached = cluster.leader, cluster.followers[0].machine
    with (
        faults.partition([leader.machine], [unreached]),
        faults.fill_disk(leader.machine, 30 << 20),
        faults.fill_disk(unreached, 30 << 20),
    ):
        await asyncio.sleep(10)
        assert cluster.leader is leader
        with pytest.raises(NotCommitted, match="30 MiB left"):
            await cluster.connect().put("key", "value")


@pytest.mark.parametrize("protocol", ["mencius", "sdpaxos"])
@pytest.mark.parametrize("cuts", [[(0, 2)], [(0, 1), (2, 3), (4, 0)]], ids=["one link", "no replica reaches all"])
@simulated
async def test_every_replica_of_merged_logs_applies_writes_under_a_partial_partition(protocol, cuts):
    cluster = await start_cluster(protocol=protocol, replicas=1 + max(map(max, cuts)))
    stores = [cluster.connect(nodes=[node], timeout_s=15) for node in cluster.nodes]
    await asyncio.sleep(3)  # each log goes to its home
    with ExitStack() as stack:
        for one, other in cuts:
            stack.enter_context(faults.partition([cluster.nodes[one].machine], [cluster.nodes[other].machine]))
        for count, store in enumerate(stores, start=1):
            assert (await store.add("count", 1)).value == count
        await cluster.converge()


@simulated
async def test_a_replica_of_merged_logs_catches_up_although_it_cannot_ask_a_leader_that_it_hears():
    cluster = await start_cluster(protocol="mencius")
    leader, _, behind = cluster.nodes
    store, stranded = cluster.connect([leader]), cluster.connect([behind])
    await asyncio.sleep(3)  # every log is with its home by then
    await store.put("key", "seen")
    with faults.refuse([behind.machine], leader):
        with faults.refuse([leader.machine], behind):
            missed = asyncio.ensure_future(store.put("key", "missed"))
            await asyncio.sleep(0.05)
        await missed
        await eventually(lambda: behind.state.revision >= leader.state.revision, "it catches up", timeout_s=5)
        assert (await stranded.get("key", consistency="stale")).value == b"missed"
