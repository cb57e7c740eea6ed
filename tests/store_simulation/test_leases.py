"""Leases and locks that are renewed, or expire."""

import asyncio

import pytest

from replica.client import LeaseLost, LeaseUnknown, LockLost, Put, connect_async
from replica.wire.etcd import rpc_pb2 as pb

from .cluster import start_cluster
from .scripted import simulated
from .sick_members_support import Client

pytestmark = pytest.mark.heavy


@simulated
async def test_a_lease_is_renewed_in_the_background_until_it_is_revoked():
    store = connect_async("memory:")
    async with store.lease(3) as lease:
        await store.put("a", "", lease=lease.id)
        renewal = (await store.describe_lease(lease.id)).renewal

        async with asyncio.timeout(30):
            while (await store.describe_lease(lease.id)).renewal < renewal + 3:
                await asyncio.sleep(0.05)
        described = await store.describe_lease(lease.id, names=True)
        assert (described.names, described.ttl_ms, lease.held) == ((b"a",), 3000, True)
        assert described.remaining_ms is not None
        assert 0 < described.remaining_ms <= 3000
        assert [each.lease for each in await store.leases()] == [lease.id]
    assert await store.get("a") is None
    with pytest.raises(LeaseLost):
        lease.check()


@simulated
async def test_a_lock_whose_lease_has_expired_is_a_clear_error_and_changes_nothing():
    store = connect_async("memory:")
    lease = await store.lease(1.5, keep_alive=False)
    lock = store.lock("x", lease=lease)
    token = await lock.acquire()
    assert lock.token == token
    await lock.transaction([Put(b"guarded", b"1")])
    async with asyncio.timeout(30):
        async with store.lock("x") as other:
            assert other.token > token
            for use in (lock.check, lambda: lock.token):
                with pytest.raises(LockLost):
                    use()
            assert not lock.held
            with pytest.raises(LockLost) as lost:
                await lock.transaction([Put(b"guarded", b"late")])
            assert not lost.value.may_have_taken_effect
            await other.transaction([Put(b"guarded", b"2")])
    await lock.release()
    assert (await store.get("guarded")).value == b"2"


@simulated
async def test_a_lease_that_is_not_renewed_ends_and_says_so():
    store = connect_async("memory:")
    lost: list[LeaseLost] = []
    lease = await store.lease(1.0, keep_alive=False, on_lost=lost.append)
    put = await store.put("a", "", lease=lease.id)
    async with store.watch(key="a", revision=put.revision + 1) as watch:
        async with asyncio.timeout(30):
            assert (await watch.next()).events[0].deleted
            reason = await lease.wait_lost()
    assert lost
    assert not lease.held
    assert str(lease.id) in reason.reason
    for refused in (store.put("a", "", lease=lease.id), store.renew_lease(lease.id), store.revoke_lease(lease.id)):
        with pytest.raises(LeaseUnknown):
            await refused
    with pytest.raises(LeaseUnknown):
        await store.describe_lease(lease.id)
    assert await store.get("a") is None


@simulated
async def test_leases_outlive_a_change_of_leaders_while_they_are_renewed_and_end_when_they_are_not():
    cluster = await start_cluster()
    store, leader = cluster.connect(), cluster.leader
    kept, left = await store.lease(2), await store.lease(2, keep_alive=False)
    await store.put("kept", "", lease=kept.id)
    written = await store.put("left", "", lease=left.id)
    await leader.stop()
    batch = await store.watch("", revision=written.revision + 1).next()
    assert [(event.key, event.deleted) for event in batch.events] == [(b"left", True)]
    await kept.keep_alive()
    assert await store.get("kept") is not None
    assert kept.held
    leader.start()
    await cluster.wait_until_ready()
    await cluster.converge()


@pytest.mark.parametrize("ttl_s", [10, 60])
@simulated
async def test_a_response_that_has_waited_states_only_the_ttl_that_is_left(ttl_s):
    """The second request for lease 1 shares the renewal of the first, and is answered after those of all others."""
    cluster = await start_cluster(replicas=1, settings={"limits.client_operations_per_s_max": 2})
    client = Client(cluster.leader)
    await client("", "LeaseGrant", ID=1, TTL=ttl_s)
    requests = [pb.LeaseKeepAliveRequest(ID=lease) for lease in (*range(100, 106), 1, *range(106, 134), 1)]
    stream = client.stream("", "LeaseKeepAlive", requests[0])
    for request in requests[1:]:
        stream.send(request)
    last = [await stream.next() for _ in requests][-1]
    assert (last.ID, 0 < last.TTL < ttl_s) == (1, ttl_s == 60)
    await asyncio.sleep(max(0, last.TTL - 1))
    assert ((await client("", "LeaseTimeToLive", ID=1)).TTL >= 0) == bool(last.TTL)
