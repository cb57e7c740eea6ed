"""What etcd's clients see of a member that is sick, drained or stopping. Most of them know no other member."""

import asyncio
from contextlib import suppress
from math import inf
from random import Random

import pytest

from replica.client.errors import Overloaded
from replica.gateways.etcd import errors
from replica.gateways.etcd.admission import REQUIRE_LEADER
from replica.gateways.etcd.forwarding.server import ForwardingServer
from replica.kv.layout import CorruptState
from replica.node.availability import Condition
from replica.node.clients import password_checks
from replica.node.maintenance.housekeeping import ISOLATED_S
from replica.rpc import Channel, RpcError, Status
from replica.wire import typed as wire
from replica.wire.etcd import election_pb2
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd_auth import READWRITE
from tests.support.marks import slow

from . import faults
from .cluster import eventually, start_cluster
from .paused_renewals import check_paused_renewals
from .plan import PROTOCOLS, RATE_LIMIT
from .scripted import simulated
from .sick_members_support import GO_CLIENT, THREADED, Client, is_forwarding, stalled
from .sickness import SICKNESSES, check_sick_member, may_be_sick, run_at
from .world.scheduler import SCHEDULER

pytestmark = pytest.mark.heavy


@pytest.mark.parametrize("role", ["follower", "leader"])
@pytest.mark.parametrize("kind", SICKNESSES)
@simulated
async def test_only_calls_in_flight_fail(kind, role):
    cluster = await start_cluster(settings=THREADED | {"etcd.login_ttl_s": 3}, authentication=role == "leader")
    node = cluster.leader if role == "leader" and kind != "cut_link" else cluster.followers[0]
    assert may_be_sick(cluster, node, kind)
    await check_sick_member(cluster, node, kind, 7, Random(0))


@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
@simulated
async def test_a_lone_put_survives_the_step_down_of_the_leader_that_it_has_reached(protocol):
    cluster = await start_cluster(protocol=protocol, settings=THREADED)
    node = cluster.leader
    client = Client(node)
    await client("", "Put", key=b"k")
    await asyncio.sleep(1)
    with faults.delay_syncs(node.machine, inf):
        await client("", "Put", key=b"k")
        assert cluster.leader is not node
        assert (await client("", "Range", key=b"k")).kvs[0].version == 2


@simulated
async def test_a_pause_costs_no_lease_under_a_rate_limit_that_is_half_used():
    cluster = await start_cluster(settings={"limits.client_operations_per_s_max": RATE_LIMIT})
    await check_paused_renewals(cluster, Random(0))


@pytest.mark.parametrize("protocol", [PROTOCOLS[0], *map(slow, PROTOCOLS[1:])])
@simulated
async def test_a_short_stall_ends_no_stream_and_fails_no_call(protocol):
    cluster = await start_cluster(protocol=protocol, settings=THREADED)
    node = cluster.followers[-1]
    client = Client(node)
    await client("", "LeaseGrant", ID=7, TTL=5)
    events, renewals = await client.watch(key=b"k"), client.stream("", "LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=7))

    async def stall_once():
        with faults.delay_syncs(node.machine, inf):
            await asyncio.sleep(1.5)

    stalling, forwarded = asyncio.create_task(stall_once()), set()
    for version in range(1, 50):
        await client("", "Put", key=b"k", lease=7)
        assert (await client("", "Range", key=b"k", serializable=version % 2 == 0)).kvs[0].version == version
        assert [event.kv.version for event in (await events.next()).events] == [version]
        assert (await renewals.next()).TTL == 5
        renewals.send(pb.LeaseKeepAliveRequest(ID=7))
        forwarded.add(is_forwarding(node))
        await asyncio.sleep(0.2)
    await stalling
    assert forwarded == {False, True}
    assert [each.engine.watches.count for each in cluster.nodes] == [each is node for each in cluster.nodes]


@simulated
async def test_watches_keep_their_ids_and_options_through_every_move():
    cluster = await start_cluster(replicas=5, settings=THREADED)
    node = cluster.followers[0]
    client, store = Client(node), cluster.connect()
    stream = await client.watch(key=b"k", prev_kv=True)

    async def ask(**request):
        stream.ask(**request)
        return await stream.next()

    async def expect_events(*ids):
        revision = (await store.put("k", "")).revision + 1
        responses = [await stream.next() for _ in ids]
        seen = [(r.watch_id, e.kv.mod_revision, e.HasField("prev_kv")) for r in responses for e in r.events]
        assert sorted(seen) == [(id_, revision, id_ == 0 and revision > 2) for id_ in ids]
        progress = await ask(progress_request={})
        assert (progress.watch_id, progress.header.revision) == (-1, revision)

    assert (await ask(create_request={"key": b"k", "watch_id": 2})).watch_id == 2
    assert (await ask(create_request={"key": b"k", "filters": ["NOPUT"]})).watch_id == 1
    await expect_events(0, 2)
    async with stalled(node):
        await expect_events(0, 2)
        assert (await ask(create_request={"key": b"k"})).watch_id == 3
        assert "duplicate" in (await ask(create_request={"key": b"k", "watch_id": 2})).cancel_reason
        stream.ask(cancel_request={"watch_id": 99})
        assert (await ask(cancel_request={"watch_id": 2})).canceled
        await asyncio.sleep(15)  # no progress notification was requested
        (upstream,) = (each for each in cluster.nodes if each.engine.watches.count)
        upstream.kill()
        await expect_events(0, 3)
        for _ in range(3):
            await store.compact((await store.put("other", "")).revision)
    await expect_events(0, 3)
    assert node.engine.watches.count == 3
    canceled = await ask(cancel_request={"watch_id": 0})
    assert (canceled.watch_id, canceled.canceled) == (0, True)
    async with stalled(node):
        await expect_events(3)


@simulated
async def test_a_candidate_keeps_its_place_and_an_observer_misses_no_value():
    cluster = await start_cluster(settings=THREADED)
    healthy, client, campaigns = Client(cluster.leader), Client(cluster.followers[0]), []
    for lease, candidate in enumerate((healthy, client, healthy), 1):
        await healthy("", "LeaseGrant", ID=lease, TTL=600)
        campaigns.append(asyncio.create_task(candidate("", "Campaign", name=b"e", lease=lease, value=b"%d" % lease)))
        await asyncio.sleep(0.1)
    leader, observer = (await campaigns[0]).leader, client.stream("", "Observe", election_pb2.LeaderRequest(name=b"e"))
    assert (await observer.next()).kv.value == b"1"
    for _ in range(3):
        await healthy("", "Compact", revision=(await healthy("", "Put", key=b"other")).header.revision)

    async def proclaim():
        for number in range(100):
            await healthy("", "Proclaim", leader=leader, value=b"v%d" % number)
            await asyncio.sleep(0.05)

    async with stalled(cluster.followers[0]):
        proclaiming = asyncio.create_task(proclaim())
    await proclaiming
    await healthy("", "Resign", leader=leader)
    assert (await campaigns[1]).leader.lease == 2
    assert [(await observer.next()).kv.value for _ in range(101)] == [*(b"v%d" % n for n in range(100)), b"2"]
    campaigns[2].cancel()


@simulated
async def test_large_responses_and_fragments_are_forwarded_whole():
    cluster = await start_cluster(settings=THREADED)
    client, keys = Client(cluster.followers[0]), {"key": b"a", "range_end": b"b"}
    stream = await client.watch(**keys, fragment=True, prev_kv=True, filters=["NOPUT"])
    values = [bytes([number]) * 1_000_000 for number in range(6)]
    async with stalled(cluster.followers[0]):
        for value in values:
            await client("", "Put", key=b"a" + value[:1], value=value)
        assert [item.value for item in (await client("", "Range", **keys)).kvs] == values
        with pytest.raises(RpcError, match="request is too large"):
            await client("", "Put", key=b"a", value=bytes(4_200_000))
        await client("", "DeleteRange", **keys)
        fragments = [await stream.next()]
        while fragments[-1].fragment:
            fragments.append(await stream.next())
    assert len(fragments) > 1
    assert [event.prev_kv.value for each in fragments for event in each.events] == values
    assert not any(node.engine.responses.used for node in cluster.nodes)


@simulated
async def test_the_healthy_members_rights_decide():
    cluster = await start_cluster(settings=THREADED | {"etcd.login_ttl_s": 20})
    healthy, node = Client(cluster.leader), cluster.followers[0]
    client = Client(node, healthy.tokens)
    await healthy.enable()
    await healthy.add_user("ann", (READWRITE, b"k", b""), password="p")
    await client("", "Authenticate", name="ann", password="p")
    stream = await client.watch("ann", key=b"k")
    await asyncio.sleep(21)  # the stream outlives its login
    async with stalled(node):
        for user, error in (("", "user name is empty"), ("ann", "invalid auth token")):
            for method, fields in (("Put", {"key": b"k"}), ("Status", {})):
                with pytest.raises(RpcError, match=error):
                    await client(user, method, **fields)
        with pytest.raises(RpcError, match="authentication failed"):
            await client("", "Authenticate", name="ann", password="wrong")
        await client("", "Authenticate", name="ann", password="p")
        await client("ann", "Put", key=b"k")
        assert (await stream.next()).events
        await client("", "Authenticate", name="root", password="secret")
        await client("root", "UserRevokeRole", name="ann", role="ann")
        for method, fields in (("Put", {}), ("Range", {}), ("Range", {"serializable": True})):
            with pytest.raises(RpcError, match="permission denied"):
                await client("ann", method, key=b"k", **fields)
        await healthy("root", "Put", key=b"k")
        assert "permission denied" in (await stream.next()).cancel_reason


@pytest.mark.parametrize("problem", ["damaged", "made a member"])
@simulated
async def test_status_and_administration_say_what_is_wrong(problem):
    cluster = await start_cluster()
    node = cluster.followers[0] if problem == "damaged" else cluster.add_node()
    await eventually(lambda: node.replica, "the start")
    if problem == "damaged":
        await run_at(node, node.engine.fail, CorruptState("keys", b"key", "a wrong checksum"))
    await asyncio.sleep(10)
    client = Client(node)
    await client("", "Put", key=b"k")
    status = await client("", "Status")
    assert (status.header.member_id, status.leader) == (node.id, cluster.leader.id)
    assert problem in status.errors[0]
    assert problem in (await node.admin("Status")).problem
    assert len((await client("", "MemberList")).members) == 3
    assert [each.alarm for each in (await client("", "Alarm")).alarms] == [pb.CORRUPT] * (problem == "damaged")
    with pytest.raises(RpcError, match=problem):
        await client("", "HashKV")

    for other in set(cluster.nodes) - {node}:
        other.kill()
    await asyncio.sleep(ISOLATED_S + 1)
    with pytest.raises(RpcError, match="no leader"):
        await client("", "Put", key=b"k")
    began, client = SCHEDULER.now, Client(node, metadata=())
    with pytest.raises(RpcError, match=problem):
        await client("", "Range", key=b"k", serializable=True)
    assert 1 < SCHEDULER.now - began < 4
    assert problem in (await client("", "Status")).errors[0]


@simulated
async def test_a_replacement_serves_logins_and_streams_until_and_after_it_is_a_member():
    cluster = await start_cluster()
    lost = cluster.leader
    await Client(lost).enable()
    lost.kill()
    node = cluster.add_node()
    await eventually(lambda: node.replica and cluster.leader, "the start and the election")
    client = Client(node)
    await client("", "Authenticate", name="root", password="secret")
    await client("root", "LeaseGrant", ID=7, TTL=3)
    events = await client.watch("root", key=b"k")
    renewals = client.stream("root", "LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=7))
    change = wire.ReplaceMemberRequest(
        add=node.id, remove=lost.id, peer_address=node.peer_address, client_address=node.endpoint, catch_up_s=4
    )

    async def replace():
        await asyncio.sleep(6)
        login = [("authorization", f"Bearer {client.tokens['root']}")]
        await wire.admin_stub(Channel(cluster.leader.endpoint)).ReplaceMember(change, metadata=login)
        await asyncio.sleep(3)

    replacing = asyncio.create_task(replace())
    while not replacing.done():
        async with asyncio.timeout(1.5):
            await client("", "Authenticate", name="root", password="secret")
            revision = (await client("root", "Put", key=b"k")).header.revision
            assert (await events.next()).events[0].kv.mod_revision == revision
            assert (await renewals.next()).TTL == 3
        renewals.send(pb.LeaseKeepAliveRequest(ID=7))
        await asyncio.sleep(0.1)
    await replacing
    assert (node.engine.watches.count, is_forwarding(node)) == (1, False)


@simulated
async def test_among_members_that_take_no_forwarded_calls_a_client_is_sent_on():
    ForwardingServer.add_to = lambda _self, _server: None
    cluster = await start_cluster(settings=THREADED)
    client = Client(cluster.followers[0], metadata=(REQUIRE_LEADER, GO_CLIENT))
    async with stalled(cluster.followers[0]):
        await asyncio.sleep(10)
        with pytest.raises(RpcError, match=errors.RETRY_ELSEWHERE.text):
            await client("", "Put", key=b"k")
        began, stream = SCHEDULER.now, client.stream("", "Watch", pb.WatchRequest(create_request={"key": b"k"}))
        assert (await stream.next(), stream.details) == (Status.UNAVAILABLE, f"synod: {Condition.STALLED_DISK.value}")
        assert SCHEDULER.now - began > 0.4
    assert not (await client("", "Range", key=b"k")).count


@pytest.mark.parametrize("protocol", ["multipaxos", "mencius", *map(slow, ["raft", "n2paxos", "sdpaxos", "chain"])])
@simulated
async def test_two_drained_survivors_serve_under_one_leader(protocol):
    cluster = await start_cluster(protocol=protocol)
    *drained, last = cluster.nodes
    for node in drained:
        await node.admin("Drain")
    last.kill()
    await asyncio.sleep(4)
    ballots, store = [node.engine.driver.status().ballot for node in drained], cluster.connect()
    for node in drained:
        await Client(node)("", "LeaseGrant", TTL=2)
    await store.put("key", "value")
    await eventually(lambda: not len(drained[0].state.leases), "the leases expire")
    assert [node.engine.driver.status().ballot for node in drained] == ballots
    last.start()
    await asyncio.sleep(8)
    await store.put("key", "value")
    assert store._main.engine.replica == last.id


@simulated
async def test_a_follower_that_is_cut_off_after_a_write_answers_serializable_reads():
    cluster = await start_cluster()
    node = cluster.followers[0]
    client = Client(node, metadata=())
    await client("", "Put", key=b"k")
    with faults.partition([node.machine], [each.machine for each in cluster.nodes]):
        await asyncio.sleep(0.01)
        assert node.state.revision < node.replica._gateway.store.acknowledged
        answered = []
        for attempt in range(20):
            with suppress(TimeoutError):
                await asyncio.wait_for(client("", "Range", key=b"k", serializable=True), 0.3)
                answered.append(attempt)
            await asyncio.sleep(0.5)
    assert answered[-18:] == list(range(2, 20))


@pytest.mark.parametrize("replicas", [1, 3])
@simulated
async def test_a_stopping_replica_answers_a_put_that_outlasts_its_grace(replicas):
    cluster = await start_cluster(replicas=replicas, settings=THREADED)
    node = (cluster.followers or cluster.nodes)[0]
    client = Client(node)
    await asyncio.gather(*(client("", "Put", key=b"k") for _ in range(3)))
    for each in cluster.nodes:
        each.machine.sync_delays.append(0.7)
    puts = asyncio.gather(*(client("", "Put", key=b"k") for _ in range(8)))
    await asyncio.sleep(0.01)
    await node.stop()
    assert sorted(put.header.revision for put in await puts) == list(range(5, 13))


@simulated
async def test_an_overload_ends_logins_and_streams_with_an_error_that_clients_retry():
    def overloaded(*_arguments):
        raise Overloaded("the replica's queue is full")

    async def login_error(*metadata):
        with pytest.raises(RpcError) as caught:
            await Client(node, metadata=metadata)("", "Authenticate", name="ann", password="p")
        assert caught.value.status is Status.UNAVAILABLE
        return caught.value.details()

    (node,) = (await start_cluster(replicas=1)).nodes
    client = Client(node)
    await client.enable()
    await client.add_user("ann", password="p")
    password_checks.QUEUED_MAX = 0
    for _ in range(password_checks.FAILURES_MAX):
        assert (await login_error(REQUIRE_LEADER)).startswith("synod: too many passwords are waiting")
        assert await login_error(GO_CLIENT) == errors.RETRY_ELSEWHERE.text
    password_checks.QUEUED_MAX = 1
    await client("", "Authenticate", name="ann", password="p")
    node.engine.access.cluster.apply = node.replica._gateway.store.write = overloaded
    assert await login_error(REQUIRE_LEADER) == "synod: the replica's queue is full"
    assert await client.stream("ann", "LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=7)).next() is Status.UNAVAILABLE
    with pytest.raises(RpcError, match="too many requests"):
        await client("ann", "LeaseGrant", TTL=5)


@simulated
async def test_a_half_closed_watch_returns_after_a_compaction():
    cluster = await start_cluster(settings=THREADED)
    node, store = cluster.followers[0], cluster.connect()
    stream = await Client(node).watch(key=b"k")
    stream._call.half_close()  # as every watch of the JSON API does
    async with stalled(node):
        await asyncio.sleep(1)
        for _ in range(3):
            await store.compact((await store.put("other", "")).revision)
    await store.put("k", "")
    assert (await stream.next()).events
    assert node.engine.watches.count == 1
    async with stalled(node):
        stream = await Client(node).watch(key=b"k", start_revision=1)
        stream._call.half_close()
        assert (await stream.next()).canceled
        assert await stream.next() is Status.OK
