"""The fast path for gets and compare-and-swaps: same responses, same guards, linearizable and exactly-once."""

import asyncio
import hashlib

import pytest

from replica.gateways.etcd.kv import KVService
from replica.rpc import Channel, RpcError
from replica.transport import LinkFault
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.gateways.against_etcd_support import needs_etcd
from tests.integration.gateways.gateway_support import ALONE, get, put
from tests.integration.gateways.single_key_support import swap
from tests.support.etcd import SingleKeyRequests, call, first_difference, running_etcd
from tests.support.nodes import eventually, nodes


@pytest.fixture(params=["multipaxos", "raft"])
async def cluster(tmp_path, request):
    async with nodes(tmp_path, etcd__enabled=True, protocol__name=request.param) as made:
        await made.start()
        await made.ready()
        yield made


def channel_to(replica):
    return Channel(f"127.0.0.1:{replica.client_port}")


@pytest.mark.peers
@needs_etcd
async def test_responses_are_those_of_etcd(tmp_path, cluster):
    async with running_etcd(tmp_path) as etcd:
        ours = [client for _, client in cluster.members.values()]
        found = await first_difference(etcd, ours, 5, 250, kind=SingleKeyRequests)
        assert found is None, found


async def test_revision_zero_can_be_compacted_until_a_later_one_is(cluster):
    async with channel_to(cluster.running[1]) as channel:
        written = await swap(channel, b"key", 0, b"value")
        for revision in (0, written.header.revision):
            await call(channel, "KV/Compact", pb.CompactionRequest(revision=revision), pb.CompactionResponse)
        with pytest.raises(RpcError, match="compacted"):
            await call(channel, "KV/Compact", pb.CompactionRequest(), pb.CompactionResponse)


async def test_an_object_is_created_updated_read_and_deleted_without_the_general_path(tmp_path, monkeypatch):
    monkeypatch.setattr(KVService, "range", None)
    monkeypatch.setattr(KVService, "transact", None)
    async with nodes(tmp_path, 1, **ALONE) as cluster:
        await cluster.start()
        await cluster.ready()
        async with channel_to(cluster.running[1]) as channel:
            assert (await get(channel, b"k")).header.revision == 1
            created = await swap(channel, b"k", 0, b"1")
            assert (created.succeeded, created.header.revision) == (True, 2)
            conflict = await swap(channel, b"k", 0, b"2")
            assert (conflict.succeeded, conflict.responses[0].response_range.kvs[0].value) == (False, b"1")
            assert (await swap(channel, b"k", 2, b"2")).responses[0].response_put.header.revision == 3
            (found,) = (await get(channel, b"k")).kvs
            assert (found.value, found.create_revision, found.mod_revision, found.version) == (b"2", 2, 3, 2)
            assert (await swap(channel, b"k", 3, None)).responses[0].response_delete_range.deleted == 1
            assert (await get(channel, b"k")).count == 0


async def test_tokens_and_alarms_are_enforced(tmp_path):
    (tmp_path / "tokens.toml").write_text(
        "".join(
            f'[[tokens]]\nname = "{role}"\nrole = "{role}"\n{more}\n'
            f'sha256 = "{hashlib.sha256(role.encode()).hexdigest()}"\n'
            for role, more in (("read", ""), ("write", 'prefixes = ["mine/"]'), ("admin", ""))
        )
    )
    reader, writer, admin = ({"metadata": (("token", role),)} for role in ("read", "write", "admin"))
    async with nodes(tmp_path, 1, **ALONE, security__tokens=str(tmp_path / "tokens.toml")) as cluster:
        await cluster.start()
        await eventually(lambda: cluster.running[1].housekeeper.ready, "readiness")
        async with channel_to(cluster.running[1]) as channel:
            revision = (await swap(channel, b"mine/k", 0, b"v", **writer)).header.revision
            for forbidden in (
                swap(channel, b"mine/k", revision, b"w", **reader),
                swap(channel, b"mine/k", revision, None, **reader),
                swap(channel, b"other", 0, b"w", **writer),
                call(channel, "KV/Range", pb.RangeRequest(key=b"other"), pb.RangeResponse, **writer),
            ):
                with pytest.raises(RpcError, match="permission denied"):
                    await forbidden
            alarm = pb.AlarmRequest(action="ACTIVATE", alarm="NOSPACE")
            await call(channel, "Maintenance/Alarm", alarm, pb.AlarmResponse, **admin)
            with pytest.raises(RpcError, match="database space exceeded"):
                await swap(channel, b"mine/k", revision, b"w", **writer)
            assert (await swap(channel, b"mine/k", revision, None, **writer)).succeeded


@pytest.mark.heavy
async def test_a_swap_whose_response_is_lost_with_the_leader_succeeds_once(cluster):
    leader, (follower, _) = await cluster.leader(), await cluster.followers()
    keys = [b"k%d" % number for number in range(20)]
    async with channel_to(follower) as channel:
        await put(channel, b"session")
        connection = follower._gateway.store._connection
        connection._stream._listener.received = lambda frame: None  # the leader's responses are lost from here on
        swaps = [asyncio.ensure_future(swap(channel, key, 0, b"v")) for key in keys]
        await eventually(lambda: all(map(leader.engine.state.machine.history.latest, keys)), "the swaps being applied")
        assert not any(each.done() for each in swaps)
        await cluster.stop(leader.config.replica)
        # Executed a second time, each would fail its comparison.
        assert all(each.succeeded for each in await asyncio.gather(*swaps))
        assert {(await get(channel, key)).kvs[0].version for key in keys} == {1}


@pytest.mark.heavy
async def test_a_deposed_leader_serves_no_stale_get(cluster):
    old, followers = await cluster.leader(), await cluster.followers()
    async with channel_to(old) as stale, channel_to(followers[0]) as current:
        await put(stale, b"k", b"old")
        old.links.transport.set_faults({peer: LinkFault(blocked=True) for peer in cluster.members})
        for each in followers:
            each.links.transport.set_faults({old.config.replica: LinkFault(blocked=True)})
        await eventually(lambda: any(each.engine.driver.status().accepting for each in followers), "a new leader")
        await put(current, b"k", b"new")
        read = asyncio.ensure_future(get(stale, b"k"))
        await eventually(lambda: read.done() or not old._gateway.store._barrier.idle, "the read arriving")
        for each in (old, *followers):
            each.links.transport.set_faults({}, heal=True)
        assert (await read).kvs[0].value == b"new"


@pytest.mark.heavy
async def test_followers_read_without_a_session_and_see_every_write_and_compaction(cluster):
    leader, followers = await cluster.leader(), await cluster.followers()
    await eventually(lambda: all(follower.engine.serves_follower_reads for follower in followers), "feature level 3")
    async with channel_to(leader) as writer:
        for follower in followers:
            async with channel_to(follower) as reader:
                for value in (b"1", b"2", b"3"):
                    revision = (await put(writer, b"k", value)).header.revision
                    assert (await get(reader, b"k")).kvs[0].value == value
                await call(writer, "KV/Compact", pb.CompactionRequest(revision=revision), pb.CompactionResponse)
                with pytest.raises(RpcError, match="has been compacted"):
                    await call(reader, "KV/Range", pb.RangeRequest(key=b"k", revision=revision - 1), pb.RangeResponse)
            assert follower._gateway.store._connection is None
