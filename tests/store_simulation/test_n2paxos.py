"""Under N²Paxos, clients and the etcd gateway write at a follower in one round trip, and stay there."""

import asyncio
from unittest import mock

import pytest

import synod
from replica.kv.operations import GrantLease
from replica.rpc import RpcError
from replica.transport import state_comparison

from . import faults
from .cluster import eventually, start_cluster
from .failover_support import etcd_client
from .scripted import simulated
from .world.network import NETWORK
from .world.scheduler import SCHEDULER

pytestmark = pytest.mark.heavy

DELAY_S = 0.02


async def round_trips(call):
    loop = asyncio.get_running_loop()
    began = loop.time()
    await call
    return round((loop.time() - began) / (2 * DELAY_S))


async def until_followers_write(cluster):
    await eventually(lambda: all(node.engine.driver.serves_follower_writes for node in cluster.members), "n2paxos runs")
    await cluster.wait_until_ready()


@simulated
async def test_a_client_stays_at_its_follower_through_a_new_epoch_and_an_election():
    cluster = await start_cluster(protocol="n2paxos", delay_s=DELAY_S)
    await until_followers_write(cluster)
    follower = cluster.followers[-1]
    store = cluster.connect([follower], region="elsewhere")
    switch = asyncio.create_task(
        cluster.leader.admin("SwitchProtocol", protocol="n2paxos", options={"tail_slots": "9"})
    )
    count = 0
    while not switch.done() or count < 10:
        count += 1
        assert (await store.add("count", 1)).value == count
    await switch
    cluster.leader.kill()
    added, _ = await asyncio.gather(store.add("count", 1), store.get("count"))
    assert (added.value, store._main.engine.replica) == (count + 1, follower.id)


@simulated
async def test_a_new_store_gets_its_retention_if_the_first_client_writes_at_a_follower():
    cluster = await start_cluster(protocol="n2paxos", settings={"compaction.initial_keep_s": 60})
    await until_followers_write(cluster)
    await cluster.connect([cluster.followers[0]], region="elsewhere").put("key", b"value")
    await cluster.converge()
    assert cluster.leader.engine.duties.compaction_policy().keep_s == 60


@simulated
async def test_the_etcd_gateway_of_a_follower_saves_a_round_trip_after_a_switch():
    cluster = await start_cluster(delay_s=DELAY_S)
    call = etcd_client(cluster, cluster.followers[0])
    await call("KV/Put", key=b"key")
    before = await round_trips(call("KV/Put", key=b"key"))
    await cluster.leader.admin("SwitchProtocol", protocol="n2paxos")
    await until_followers_write(cluster)
    await call("KV/Put", key=b"key")
    assert await round_trips(call("KV/Put", key=b"key")) == before - 1
    assert (await call("KV/Range", key=b"key")).kvs[0].version == 4


@simulated
async def test_retries_during_slow_syncs_open_one_session_and_apply_one_etcd_put():
    cluster = await start_cluster(protocol="n2paxos")
    await until_followers_write(cluster)
    follower = cluster.followers[0]
    for node in cluster.members:
        node.machine.sync_s = 0.4
    call = etcd_client(cluster, follower)
    await call("KV/Put", key=b"key")
    assert (await call("KV/Range", key=b"key")).kvs[0].version == 1
    assert len(follower.state.sessions) == 1


@pytest.mark.parametrize("remedy", ["the leader has space", "a quorum has space"])
@simulated
async def test_a_follower_with_space_refuses_the_writes_that_its_leader_would(remedy):
    cluster = await start_cluster(protocol="n2paxos", delay_s=DELAY_S)
    await until_followers_write(cluster)
    leader, (follower, other) = cluster.leader, cluster.followers
    store = cluster.connect([follower], region="elsewhere")
    await store.put("key", b"value")
    full = {leader, other}
    for node in full:
        space = node.engine.availability.space
        space.nearly_full = lambda *, removing=False, node=node: "no space" if node in full and not removing else None
        space.has_headroom = lambda node=node: node not in full
    await eventually(follower.engine.availability.refusal, "the follower refuses writes", timeout_s=1)
    for _ in range(100):  # several times as long as one notice lasts
        with pytest.raises(synod.StorageFull, match=f"replica {leader.id}.*no space"):
            await store.put("key", b"more")
        await store.delete("key")
    with pytest.raises(RpcError, match="space exceeded"):
        await etcd_client(cluster, follower)("KV/Put", key=b"key")
    full.remove(leader if remedy == "the leader has space" else other)
    await eventually(lambda: not follower.engine.availability.refusal(), "the follower accepts writes", timeout_s=2)
    await store.put("key", b"more")


@pytest.mark.parametrize("reads", ["read-index", "log"])
@pytest.mark.parametrize("restarted", ["leader", "follower"])
@simulated
async def test_a_follower_reports_the_remaining_ttl_of_the_leaders_timer(restarted, reads):
    cluster = await start_cluster(protocol="n2paxos", settings={"reads": reads})
    await until_followers_write(cluster)
    follower = cluster.followers[-1]
    lease = (await etcd_client(cluster, follower)("Lease/LeaseGrant", TTL=60)).ID

    async def ttl_at(node):
        return (await etcd_client(cluster, node)("Lease/LeaseTimeToLive", ID=lease)).TTL

    await asyncio.sleep(10)  # the lease ages in virtual time
    node = cluster.leader if restarted == "leader" else follower
    node.kill()
    node.start()
    await cluster.wait_until_ready()
    await eventually(lambda: cluster.leader, "a replica leads")
    await asyncio.sleep(1)
    expected = pytest.approx(await ttl_at(cluster.leader), abs=1.5)
    assert await ttl_at(follower) == expected
    store = cluster.connect([follower], region="elsewhere")
    assert (await store.describe_lease(lease)).remaining_ms / 1000 == expected
    assert [each.remaining_ms / 1000 for each in await store.leases()] == [expected]
    assert store._main.engine.replica == follower.id != cluster.leader.id


@simulated
async def test_concurrent_reads_of_leases_share_their_connections_to_the_leader():
    cluster = await start_cluster(protocol="n2paxos", delay_s=DELAY_S)
    await until_followers_write(cluster)
    follower = cluster.followers[-1]
    call = etcd_client(cluster, follower)
    leases = [(await call("Lease/LeaseGrant", TTL=60)).ID for _ in range(3)] * 100
    store = cluster.connect([follower], region="elsewhere")
    await store.put("key", b"value")
    cluster.leader.engine.duties.expiry.remaining_ms = lambda lease, _ttl_ms: lease
    with mock.patch.object(state_comparison, "open_channel", wraps=state_comparison.open_channel) as open_channel:
        described = await asyncio.gather(*map(store.describe_lease, leases))
    assert [each.remaining_ms for each in described] == leases
    assert 0 < open_channel.call_count < 10


@pytest.mark.parametrize(("region", "down_at_first"), [("", False), ("", True), ("home", False)])
@simulated
async def test_a_client_returns_to_its_nearest_replica(region, down_at_first):
    cluster = await start_cluster(protocol="n2paxos", delay_s=DELAY_S)
    await until_followers_write(cluster)
    nearest, here = cluster.followers[0], SCHEDULER.process.machine
    endpoints = cluster.leader.engine.endpoints_of(cluster.configuration)
    endpoints[nearest.id - 1].region = "home"
    for node in cluster.members:
        NETWORK.route(here, node.machine).delay_s = 0.001 if node is nearest else 3 * DELAY_S
        node.engine.endpoints_of = lambda _configuration: endpoints
    store, added = cluster.connect(region=region, timeout_s=30), []

    async def write_until(*, at_nearest):
        async with asyncio.timeout(30):
            while not added or (store._main.engine.replica == nearest.id) != at_nearest:
                added.append((await store.add("count", 1)).value)
                await asyncio.sleep(0.2)

    if not down_at_first:
        await write_until(at_nearest=True)
    with faults.silence(nearest.machine):
        await write_until(at_nearest=False)
        await asyncio.sleep(4)
    await write_until(at_nearest=True)
    assert added == list(range(1, len(added) + 1))


@simulated
async def test_a_follower_holds_its_clients_writes_for_its_slow_disk():
    cluster = await start_cluster(protocol="n2paxos")
    await until_followers_write(cluster)
    scheduler = cluster.followers[0].engine.loop.scheduler
    store = cluster.connect([cluster.followers[0]], region="elsewhere")
    await store.put("key", b"value")
    await asyncio.sleep(1)
    scheduler.backpressure.holds_commands = True
    put = asyncio.ensure_future(store.put("key", b"held"))
    await asyncio.sleep(0.02)
    assert scheduler.inbox.commands
    await cluster.connect([cluster.leader], region="elsewhere").put("other", b"its sync ends the hold")
    await put


@simulated
async def test_a_client_finds_its_nearest_replica_even_if_that_is_over_a_second_away():
    cluster = await start_cluster(protocol="n2paxos")
    await until_followers_write(cluster)
    nearest, here = cluster.followers[-1], SCHEDULER.process.machine
    for node in cluster.members:
        NETWORK.route(here, node.machine).delay_s = 1.2 if node is nearest else 3
    store = cluster.connect([cluster.leader], stall_s=20, timeout_s=60)
    await store.put("key", b"value")
    await eventually(lambda: store._main.engine.replica == nearest.id, "the client has moved", timeout_s=120)


@simulated
async def test_a_follower_waits_for_the_leaders_ttl_as_long_as_its_link_needs():
    cluster = await start_cluster(
        protocol="n2paxos", options="heartbeat_s=1,election_timeout_min_s=4,election_timeout_max_s=8", delay_s=0.6
    )
    await until_followers_write(cluster)
    store = cluster.connect([cluster.followers[-1]], region="elsewhere", stall_s=20, timeout_s=60)
    lease = (await store.execute(GrantLease(600_000))).lease
    cluster.leader.engine.duties.expiry.remaining_ms = lambda _lease, _ttl_ms: 1234
    assert (await store.describe_lease(lease)).remaining_ms == 1234
