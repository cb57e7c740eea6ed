"""What etcd's clients see of a replica that is drained, stopping or cut off."""

import asyncio
import time

import httpx
import pytest

from replica.gateways.etcd import admission
from replica.node.availability import Condition
from replica.node.maintenance import housekeeping
from replica.rpc import Channel, RpcError, Status
from replica.wire import typed as wire
from replica.wire.etcd import lock_pb2
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd import StreamClient, call
from tests.support.etcd_auth import READWRITE, UsersClient
from tests.support.nodes import RequestRejected, admin, attach, eventually, nodes

from .watches_support import put, watch

NEEDS_LEADER = {"metadata": (admission.REQUIRE_LEADER,)}


@pytest.fixture
async def cluster(tmp_path):
    async with nodes(tmp_path, 3, etcd__enabled=True) as made:
        await made.start()
        await made.ready()
        yield made


@pytest.fixture
async def node(cluster):
    return await cluster.leader()


@pytest.fixture
async def channel(node):
    async with Channel(f"127.0.0.1:{node.client_port}") as opened:
        yield opened


async def drain(node, monkeypatch):
    """Drain a replica, and let the time pass after which one that is not ready counts as cut off."""
    async with admin(node) as stub:
        await stub.Drain(wire.DrainRequest())
    await node._gateway.store.read_barrier()  # the successor has won its election
    await eventually(lambda: node.housekeeper.monitor.in_contact, "the link to the successor")
    monkeypatch.setattr(housekeeping, "ISOLATED_S", 0)
    await node.housekeeper.poll()


def open_watch(channel, **options):
    stream = StreamClient(channel, **options)
    stream.ask(create_request=pb.WatchCreateRequest(key=b"k"))
    return stream


def renew(channel, lease, **options):
    stream = StreamClient(channel, "/etcdserverpb.Lease/LeaseKeepAlive", pb.LeaseKeepAliveResponse, **options)
    stream.send(pb.LeaseKeepAliveRequest(ID=lease))
    return stream


async def test_a_drained_replica_serves_etcds_clients_but_is_not_ready(node, channel, monkeypatch):
    before = await watch(channel, key=b"k")
    await drain(node, monkeypatch)
    after = await watch(channel, key=b"k")
    await call(channel, "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=600), pb.LeaseGrantResponse)
    revision = await put(channel, b"k", lease=7)
    assert (await call(channel, "KV/Range", pb.RangeRequest(key=b"k"), pb.RangeResponse, **NEEDS_LEADER)).count == 1
    assert [(await each.next()).events[0].kv.mod_revision for each in (before, after)] == [revision] * 2
    assert (await renew(channel, 7, **NEEDS_LEADER).next()).TTL == 600
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{node.client_port}", trust_env=False) as http:
        paths = ("/livez", "/readyz", "/health", "/health?serializable=true")
        assert [(await http.get(path, timeout=60)).status_code for path in paths] == [200, 503, 503, 503]
    with pytest.raises(RequestRejected, match="drained"):
        await attach(node)


@pytest.mark.heavy
async def test_a_drained_replica_checks_logins_and_rights(node, channel, monkeypatch):
    await drain(node, monkeypatch)
    client = UsersClient(channel)
    await client.enable()
    await client.add_user("ann", (READWRITE, b"k", b""), password="p")
    await client("", "Authenticate", name="ann", password="p")
    await client("ann", "Put", key=b"k")
    assert (await client("ann", "Range", key=b"k", serializable=True)).count == 1
    with pytest.raises(RpcError, match="permission denied"):
        await client("ann", "Put", key=b"other")


@pytest.mark.heavy
@pytest.mark.parametrize("drained", [False, True])
async def test_only_a_stream_that_asked_for_a_leader_ends_with_etcds_error(
    cluster, node, channel, monkeypatch, drained
):
    plain, asking = open_watch(channel), [open_watch(channel, **NEEDS_LEADER), renew(channel, 7, **NEEDS_LEADER)]
    for stream in (plain, *asking):
        assert not isinstance(await stream.next(), Status)
    if drained:
        await drain(node, monkeypatch)
    monkeypatch.setattr(housekeeping, "ISOLATED_S", 0)
    await cluster.stop(*(set(cluster.running) - {node.config.replica}))
    await eventually(lambda: Condition.ISOLATED in node.engine.availability, "isolation")
    began = time.monotonic()
    for stream in (plain, open_watch(channel)):
        assert await stream.next() is Status.UNAVAILABLE
        assert stream.details.startswith("synod: ")
    assert time.monotonic() - began > admission.REOPEN_INTERVAL_S / 2, "a client that reopens its stream would spin"
    for stream in (*asking, open_watch(channel, **NEEDS_LEADER)):
        assert (await stream.next(), stream.details) == (Status.UNAVAILABLE, "etcdserver: no leader")


@pytest.mark.heavy
async def test_a_stopping_leader_completes_the_calls_that_it_has_accepted(cluster, node, channel, monkeypatch):
    monkeypatch.setattr("replica.node.replica.STOP_GRACE_S", 60)
    late = StreamClient(channel, "/etcdserverpb.KV/Put", pb.PutResponse)
    revision = await put(channel, b"k")
    stopping = asyncio.create_task(cluster.stop(node.config.replica))
    await eventually(lambda: Condition.STOPPING in node.engine.availability, "the stop")
    late.send(pb.PutRequest(key=b"k"))
    assert (await late.next()).header.revision == revision + 1
    await stopping


@pytest.mark.heavy
async def test_a_lock_waiter_keeps_its_place_through_a_drain_and_leaves_at_a_stop(cluster, node, channel, monkeypatch):
    lock = ("Lock/Lock", lock_pb2.LockRequest(name=b"lock"), lock_pb2.LockResponse)
    await call(channel, *lock)
    waiting = asyncio.create_task(call(channel, *lock))
    await eventually(lambda: node.engine.watches.count, "the waiter")
    await drain(node, monkeypatch)
    assert node.engine.watches.count == 1
    await cluster.stop(node.config.replica)
    with pytest.raises(RpcError):
        await waiting
    async with Channel(f"127.0.0.1:{(await cluster.leader()).client_port}") as other:
        assert (await call(other, "KV/Range", pb.RangeRequest(key=b"l", range_end=b"m"), pb.RangeResponse)).count == 1
