"""A call moves from every place where it can wait, and its write is never sent again.

Each test begins a fault that is not yet detected, and then makes calls that the replica accepts and cannot finish.
"""

import asyncio
from contextlib import AsyncExitStack, asynccontextmanager
from math import inf

import pytest

from replica.gateways.etcd import errors
from replica.gateways.etcd.forwarding import client as forwarding_client
from replica.node.availability import Condition
from replica.node.clients.watches import Watches
from replica.rpc import RpcError, Status
from replica.wire.etcd import election_pb2
from replica.wire.etcd import rpc_pb2 as pb
from replica.wire.typed import Code
from tests.support.etcd_auth import READWRITE

from . import faults
from .cluster import eventually, start_cluster
from .scripted import simulated
from .sick_members_support import THREADED, Client, is_forwarding, stalled
from .sickness import run_at

pytestmark = pytest.mark.heavy

TOKENS = {}
"""The logins of all clients. Each test has a process of its own."""

PUT, GET = {"request_put": {"key": b"k", "value": b"new"}}, {"request_range": {"key": b"k"}}
OUTDATED = {"key": b"k", "target": "MOD", "mod_revision": 2}


@asynccontextmanager
async def undetected_stall(cluster, node, user=""):
    """Leave the replica one write behind, with a sync that does not end."""
    with faults.delay_syncs(node.machine, inf):
        await Client(cluster.leader, TOKENS)(user, "Put", key=b"k", value=b"old")
        await asyncio.sleep(0.02)
        await Client(cluster.leader, TOKENS)(user, "Put", key=b"k", value=b"old")
        assert not is_forwarding(node)
        yield


@asynccontextmanager
async def cut_link(cluster, node, _user=""):
    with faults.partition([node.machine], [cluster.leader.machine]):
        yield


FAULTS = {"stall": undetected_stall, "cut link": cut_link}

WAITS = {
    # A read barrier before anything is written.
    "get": ("Range", {"key": b"k"}, 0),
    "range": ("Range", {"key": b"k", "range_end": b"l"}, 0),
    "reading transaction": ("Txn", {"success": [GET]}, 0),
    "time to live": ("LeaseTimeToLive", {"ID": 7}, 0),
    "leases": ("LeaseLeases", {}, 0),
    "members": ("MemberList", {"linearizable": True}, 0),
    "users": ("UserList", {}, 0),
    "user": ("UserGet", {"name": "root"}, 0),
    "alarms": ("Alarm", {}, 0),
    "new role": ("RoleAdd", {"name": "new"}, 0),
    "compaction": ("Compact", {"revision": 2, "physical": True}, 0),
    "leader": ("Leader", {"name": b"held"}, 0),
    # The replica's own apply, after the leader's answer to a write.
    "lost compare-and-swap": ("Txn", {"compare": [OUTDATED], "success": [PUT], "failure": [GET]}, 0),
    "put and read": ("Txn", {"success": [PUT, GET]}, 1),
    "put that keeps the value": ("Put", {"key": b"k", "ignore_value": True, "prev_kv": True}, 1),
    "deletion of a range": ("DeleteRange", {"key": b"k", "range_end": b"l", "prev_kv": True}, 1),
    "free lock": ("Lock", {"name": b"free", "lease": 7}, 1),
    "lock without a lease": ("Lock", {"name": b"free"}, 1),
    "campaign": ("Campaign", {"name": b"free", "lease": 7, "value": b"v"}, 1),
}
"""Each call's method and request, and the revisions that it takes."""


async def start(*, authentication=False, replicas=3, **settings):
    """Return a cluster, a client of its leader, and a follower. Lease 7 holds the lock ``held``."""
    cluster = await start_cluster(replicas=replicas, settings=THREADED | settings)
    healthy = Client(cluster.leader, TOKENS)
    await healthy("", "Put", key=b"k")
    for lease in (7, 8, 9):
        await healthy("", "LeaseGrant", ID=lease, TTL=600)
    await healthy("", "Lock", name=b"held", lease=7)
    await (healthy.enable() if authentication else healthy.add_user("root"))
    await asyncio.sleep(0.2)
    return cluster, healthy, cluster.followers[0]


@pytest.mark.parametrize("wait", WAITS)
@simulated
async def test_a_call_that_waits_for_a_stalled_replica_is_answered_as_a_healthy_one_would(wait):
    cluster, healthy, node = await start()
    method, fields, revisions = WAITS[wait]
    async with undetected_stall(cluster, node):
        before = cluster.leader.state.revision
        response = await Client(node)("", method, **fields)
    assert response.header.member_id != node.id
    assert cluster.leader.state.revision == before + revisions
    if method == "Txn":
        assert response.responses[-1].response_range.kvs[0].value == (b"new" if revisions else b"old")
    elif method in {"Put", "DeleteRange"}:
        assert (response.prev_kv if method == "Put" else response.prev_kvs[0]).version == 3
    elif method in {"Lock", "Campaign"}:
        await asyncio.sleep(5)
        assert (await healthy("", "Range", key=b"free/", range_end=b"free0")).count == 1


@simulated
async def test_reads_leave_a_follower_whose_link_to_the_leader_is_cut():
    cluster, _, node = await start()
    async with cut_link(cluster, node):
        reads = [WAITS[name] for name in ("get", "range", "time to live", "leases", "users", "members")]
        responses = await asyncio.gather(*(Client(node)("", method, **fields) for method, fields, _ in reads))
    assert node.id not in {response.header.member_id for response in responses}


@simulated
async def test_a_new_login_and_a_new_right_are_not_denied_by_a_stalled_replica():
    cluster, healthy, node = await start(authentication=True)
    await healthy.add_user("ann", password="p")
    await healthy("", "Authenticate", name="ann", password="p")
    await asyncio.sleep(0.2)
    client = Client(node, TOKENS)
    async with undetected_stall(cluster, node, "root"):
        await healthy("root", "RoleGrantPermission", name="ann", perm={"permType": READWRITE, "key": b"k"})
        await healthy("", "Authenticate", name="root", password="secret")
        await asyncio.gather(
            client("root", "Put", key=b"other"),
            client("ann", "Range", key=b"k", serializable=True),
            client.watch("ann", key=b"k"),
            Client(node)("", "Authenticate", name="ann", password="p"),
        )
        assert is_forwarding(node)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("ending", ["wins", "is cancelled", "loses its password", "loses its role"])
@simulated
async def test_a_standby_moves_with_its_place_and_its_expired_login(fault, ending):
    cluster, healthy, node = await start(authentication=True, **{"etcd.login_ttl_s": 3})
    await healthy.add_user("ann", (READWRITE, b"held/", b"held0"), password="p")
    await healthy("", "Authenticate", name="ann", password="p")
    standby = asyncio.create_task(Client(node, TOKENS)("ann", "Campaign", name=b"held", lease=8))
    await asyncio.sleep(0.2)
    third = asyncio.create_task(healthy("root", "Campaign", name=b"held", lease=9))

    async def as_root(method, **fields):
        await healthy("", "Authenticate", name="root", password="secret")
        return await healthy("root", method, **fields)

    await asyncio.sleep(4)
    await as_root("Status")
    async with FAULTS[fault](cluster, node, "root"):
        await eventually(lambda: is_forwarding(node), "the detection")
        await asyncio.sleep(3)
        assert not standby.done()
        if ending == "is cancelled":
            standby.cancel()
        elif ending == "loses its password":
            await as_root("UserChangePassword", name="ann", password="other")
        elif ending == "loses its role":
            await as_root("UserRevokeRole", name="ann", role="ann")
        await as_root("Unlock", key=b"held/7")
        await asyncio.wait([standby])
        await asyncio.wait([third], timeout=2)
        assert third.done() == (ending != "wins")
    if ending == "wins":
        assert (standby.result().leader.lease, third.done()) == (8, False)
        third.cancel()
    else:
        assert standby.cancelled() or standby.exception().status in {Status.UNAUTHENTICATED, Status.PERMISSION_DENIED}
        assert (await third).leader.lease == 9


def upstream_of(cluster, node):
    return cluster.nodes[node.replica._gateway._router._upstreams.current - 1]


@pytest.mark.parametrize("ending", ["wins", "is cancelled"])
@simulated
async def test_an_upstream_that_stalls_too_hands_its_calls_back(ending):
    cluster, _, node = await start(replicas=5)
    async with stalled(node):
        client = Client(node, metadata=())
        waiter = asyncio.create_task(client("", "Lock", name=b"held", lease=8))
        await asyncio.sleep(0.5)
        upstream = upstream_of(cluster, node)
        with faults.delay_syncs(upstream.machine, inf):
            await client("", "Txn", success=[PUT])
            await asyncio.sleep(0.02)
            read_back = await client("", "Txn", success=[PUT, GET])
            assert read_back.responses[1].response_range.kvs[0].version == 3
            await asyncio.sleep(5)
            assert upstream_of(cluster, node) is not upstream
            if ending == "is cancelled":
                waiter.cancel()
                await eventually(lambda: not cluster.leader.state.history.latest(b"held/8"), "the waiter leaves")
            else:
                await client("", "Unlock", key=b"held/7")
                assert (await waiter).key == b"held/8"
    await asyncio.sleep(5)
    assert (await client("", "Range", key=b"held/8")).count == (ending == "wins")


@simulated
async def test_a_forwarded_lock_call_leaves_its_queue_whenever_it_is_cancelled():
    cluster, _, node = await start()
    async with stalled(node):
        client = Client(node, metadata=())
        for step in range(60):
            await client("", "LeaseGrant", ID=100 + step, TTL=600)
            waiter = asyncio.create_task(client("", "Lock", name=b"held", lease=100 + step))
            await asyncio.sleep(step * 0.0001)  # its join and its handover take a few milliseconds
            waiter.cancel()
            await asyncio.sleep(0.1)
            assert not cluster.leader.state.history.latest(b"held/%x" % (100 + step)), step


@pytest.mark.parametrize("recovers", [False, True])
@pytest.mark.parametrize("ending", ["wins", "is cancelled"])
@simulated
async def test_a_lock_call_that_began_at_an_upstream_outlives_it(ending, recovers):
    cluster, _, node = await start(replicas=5)
    client = Client(node, metadata=())
    async with AsyncExitStack() as stall:
        await stall.enter_async_context(stalled(node))
        waiter = asyncio.create_task(client("", "Lock", name=b"held", lease=8))
        await asyncio.sleep(0.5)
        upstream = upstream_of(cluster, node)
        if recovers:
            await stall.aclose()
        upstream.kill()
        await asyncio.sleep(5)
        assert not waiter.done()
        if ending == "wins":
            await client("", "Unlock", key=b"held/7")
            assert (await waiter).key == b"held/8"
        else:
            waiter.cancel()
            await eventually(lambda: not cluster.leader.state.history.latest(b"held/8"), "the waiter leaves")


@pytest.mark.parametrize("ending", ["wins", "is cancelled"])
@simulated
async def test_a_replica_that_waits_to_join_takes_no_claim_that_it_could_not_release(ending):
    cluster, healthy, _ = await start(replicas=5)
    node = cluster.add_node()
    await eventually(lambda: node.replica, "the newcomer listens")
    waiter = asyncio.create_task(Client(node, metadata=())("", "Lock", name=b"held", lease=8))
    await eventually(lambda: cluster.leader.state.history.latest(b"held/8"), "the waiter joins the queue")
    created = (await healthy("", "Range", key=b"held/8")).kvs[0].create_revision
    async with stalled(upstream_of(cluster, node)):
        await asyncio.sleep(5)
    assert (await healthy("", "Range", key=b"held/8")).kvs[0].create_revision == created
    if ending == "is cancelled":
        waiter.cancel()
        await eventually(lambda: not cluster.leader.state.history.latest(b"held/8"), "the waiter leaves")
    else:
        await healthy("", "Unlock", key=b"held/7")
        assert (await waiter).key == b"held/8"


@simulated
async def test_a_drained_replica_that_is_cut_off_has_its_upstream_release_a_claim():
    cluster, _, node = await start()
    waiter = asyncio.create_task(Client(node, metadata=())("", "Lock", name=b"held", lease=8))
    await asyncio.sleep(0.2)
    await node.admin("Drain")
    assert node.drained
    async with cut_link(cluster, node):
        await eventually(lambda: is_forwarding(node), "the detection")
        await asyncio.sleep(3)
        assert not waiter.done()
        waiter.cancel()
        await eventually(lambda: not cluster.leader.state.history.latest(b"held/8"), "the waiter leaves")


@simulated
async def test_an_upstream_that_is_cut_off_from_the_origin_takes_its_waiter_out_of_the_queue():
    cluster, _, node = await start(replicas=5)
    async with stalled(node):
        await asyncio.sleep(0.5)
        upstream = upstream_of(cluster, node)
        waiter = asyncio.create_task(Client(node, metadata=())("", "Lock", name=b"held", lease=8))
        while not cluster.leader.state.history.latest(b"held/8"):
            await asyncio.sleep(0.00005)
        with faults.partition([node.machine], [upstream.machine]):
            await asyncio.sleep(5)
            assert not cluster.leader.state.history.latest(b"held/8")
        with pytest.raises(RpcError, match=errors.TIMED_OUT.text):
            await waiter


@simulated
async def test_an_origin_that_takes_no_positions_repeats_only_a_lock():
    header = forwarding_client.CallHeader
    forwarding_client.CallHeader = lambda *fields: header(*fields[:-2])
    cluster, _, node = await start(replicas=5)
    async with stalled(node):
        client = Client(node, metadata=())
        waiter = asyncio.create_task(client("", "Lock", name=b"held", lease=8))
        await asyncio.sleep(0.5)
        with faults.delay_syncs(upstream_of(cluster, node).machine, inf):
            await client("", "Txn", success=[PUT])
            await asyncio.sleep(0.02)
            with pytest.raises(RpcError, match=errors.TIMED_OUT.text):
                await client("", "Txn", success=[PUT, GET])
            await asyncio.sleep(5)
            await client("", "Unlock", key=b"held/7")
            assert (await waiter).key == b"held/8"
            assert (await client("", "Range", key=b"k")).kvs[0].version == 3


@simulated
async def test_a_resumed_waiter_outlives_its_upstream_and_returns():
    cluster, _, node = await start(replicas=5)
    client = Client(node, metadata=())
    waiter = asyncio.create_task(client("", "Lock", name=b"held", lease=8))
    await asyncio.sleep(0.2)
    async with stalled(node):
        await asyncio.sleep(1)
        upstream_of(cluster, node).kill()
        await asyncio.sleep(4)
    await client("", "Unlock", key=b"held/7")
    assert (await waiter).header.member_id == node.id


@simulated
async def test_a_write_whose_reads_are_denied_after_the_move_is_not_reported_as_denied():
    cluster, healthy, node = await start(authentication=True)
    await healthy.add_user("ann", (READWRITE, b"k", b""), password="p")
    await healthy("", "Authenticate", name="ann", password="p")
    await asyncio.sleep(0.2)
    async with undetected_stall(cluster, node, "root"):
        exists = {"key": b"k", "target": "VERSION", "result": "GREATER", "version": 0}
        call = asyncio.create_task(Client(node, TOKENS)("ann", "Txn", compare=[exists], success=[PUT, GET]))
        await asyncio.sleep(0.1)
        await healthy("root", "UserChangePassword", name="ann", password="other")
        with pytest.raises(RpcError, match=errors.TIMED_OUT.text):
            await call
    assert (await healthy("root", "Range", key=b"k")).kvs[0].value == b"new"


@pytest.mark.parametrize("had_leader", [False, True])
@simulated
async def test_an_observer_of_a_vacant_election_misses_no_value(had_leader):
    cluster, healthy, node = await start()
    observer = Client(node).stream("", "Observe", election_pb2.LeaderRequest(name=b"e"))
    await asyncio.sleep(0.2)

    async def lead(values):
        for value in values:
            won = await healthy("", "Campaign", name=b"e", lease=8, value=value)
            await healthy("", "Resign", leader=won.leader)
            await asyncio.sleep(0.1)
        assert [(await observer.next()).kv.value for _ in values] == values

    async def compact():
        await healthy("", "Compact", revision=(await healthy("", "Put", key=b"other")).header.revision)
        await asyncio.sleep(15)

    await lead([b"first"] * had_leader)
    await compact()
    async with undetected_stall(cluster, node):
        await lead([b"%d" % number for number in range(30)])
        await compact()
    await lead([b"%d" % number for number in range(100)])
    assert not is_forwarding(node)


@simulated
async def test_a_compaction_before_the_stall_is_detected_cancels_no_watch():
    cluster, healthy, node = await start()
    quiet = await Client(node).watch(key=b"quiet")
    async with undetected_stall(cluster, node):
        compacted = (await healthy("", "Put", key=b"k")).header.revision
        await healthy("", "Compact", revision=compacted)
        await asyncio.sleep(3)
        await healthy("", "Put", key=b"quiet")
        assert (await quiet.next()).events
        late = Client(node).stream("", "Watch", pb.WatchRequest(create_request={"key": b"k", "start_revision": 2}))
        assert [(await late.next()).compact_revision for _ in range(2)] == [0, compacted]
    await eventually(lambda: not any(each.state.gc_pending for each in cluster.nodes), "the garbage collection")


@pytest.mark.parametrize("physical", [False, True])
@simulated
async def test_a_watch_that_moves_after_a_compaction_gets_its_previous_values_or_ends(physical):
    cluster, healthy, node = await start()
    await healthy("", "Put", key=b"watched", value=b"old")
    await asyncio.sleep(0.2)
    watch = await Client(node).watch(key=b"watched", prev_kv=True)
    async with undetected_stall(cluster, node):
        await healthy("", "Put", key=b"watched", value=b"new")
        last = (await healthy("", "DeleteRange", key=b"watched")).header.revision
        for member in cluster.nodes if physical else ():
            if member is not node:
                await run_at(member, member.engine.spawn, collect_soon(member))
        await healthy("", "Compact", revision=last)
        response = await watch.next()
    if physical:
        assert response.compact_revision == last
    else:
        assert [event.prev_kv.value for event in response.events] == [b"old", b"new"]


async def collect_soon(node):
    await asyncio.sleep(0.1)
    await node.replica.snapshots.collect_garbage()


@simulated
async def test_an_observer_moves_from_a_replica_that_can_no_longer_verify_its_rights():
    cluster, healthy, node = await start(authentication=True)
    observer = Client(node, TOKENS, metadata=()).stream("root", "Observe", election_pb2.LeaderRequest(name=b"vacant"))
    await asyncio.sleep(0.2)
    await healthy("root", "Put", key=b"k")  # the observer has a position to report when it is interrupted
    await asyncio.sleep(0.05)
    with faults.partition([node.machine], [cluster.leader.machine]):
        await run_at(node, isolate, node)
        await asyncio.sleep(3)
        await healthy("root", "Campaign", name=b"vacant", lease=8, value=b"won")
        assert (await observer.next()).kv.value == b"won"


def isolate(node):
    node.replica.housekeeper._unready_since = -inf
    node.engine.availability.set(Condition.ISOLATED)
    node.engine.watches.end_all(Code.UNAVAILABLE, "isolated")


@simulated
async def test_watches_that_have_returned_cost_nothing_while_idle():
    _, _, node = await start()
    stream = await Client(node).watch(key=b"quiet")
    async with stalled(node):
        await asyncio.sleep(1)
    updates, put = [], Watches._put
    Watches._put = lambda *arguments: (updates.append(arguments), put(*arguments))
    await asyncio.sleep(20)
    assert (node.engine.watches.count, updates) == (1, [])
    stream.cancel()


@pytest.mark.parametrize("is_moved", [False, True])
@simulated
async def test_enabling_authentication_ends_anonymous_streams_so_that_clients_log_in(is_moved):
    cluster = await start_cluster(settings=THREADED)
    healthy, client = Client(cluster.leader, TOKENS), Client(cluster.followers[0], TOKENS)
    await healthy("", "LeaseGrant", ID=7, TTL=600)
    await healthy("", "Campaign", name=b"e", lease=7)
    busy, idle = await client.watch(key=b"k"), await client.watch(key=b"idle")
    renewals = client.stream("", "LeaseKeepAlive", pb.LeaseKeepAliveRequest(ID=7))
    observer = client.stream("", "Observe", election_pb2.LeaderRequest(name=b"e"))
    await asyncio.gather(renewals.next(), observer.next())
    async with stalled(cluster.followers[0]) if is_moved else asyncio.timeout(None):
        await healthy.enable()
        await healthy("root", "Put", key=b"k")
        assert [await each.next() for each in (busy, idle, renewals, observer)] == [Status.UNAVAILABLE] * 4
        anonymous = client.stream("", "Watch", pb.WatchRequest(create_request={"key": b"k", "start_revision": 1}))
        assert "user name is empty" in (await anonymous.next()).cancel_reason
        assert (await (await client.watch("root", key=b"k", start_revision=1)).next()).events


@simulated
async def test_a_failed_call_leaves_its_queue_although_its_upstream_has_just_dropped_the_connection():
    cluster, healthy, node = await start()
    async with cut_link(cluster, node):
        await eventually(lambda: is_forwarding(node), "the replica forwards")
        waiter = asyncio.create_task(Client(node)("", "Lock", name=b"held", lease=8))
        await eventually(lambda: cluster.leader.state.history.latest(b"held/8"), "the call joins")
        await asyncio.sleep(0.5)
        waiter.cancel()
        for end in faults.connections(node, [each.machine for each in cluster.members]):
            end.peer.reset()  # the replica notices that only when it sends
        await asyncio.sleep(1)
    await eventually(lambda: not cluster.leader.state.history.latest(b"held/8"), "the call leaves")
    assert (await healthy("", "Range", key=b"held/", range_end=b"held0")).count == 1
