"""Read-your-writes at a follower: as in etcd, it reflects every write that it has forwarded and acknowledged."""

import asyncio

import pytest

from replica.rpc import Channel, RpcError
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.gateways.forwarding_support import QueueReceiver
from tests.support.etcd import call
from tests.support.nodes import nodes

pytestmark = pytest.mark.heavy


@pytest.fixture
async def follower(tmp_path):
    """A channel to a follower that learns of decisions only with the next heartbeat."""
    async with nodes(tmp_path, etcd__enabled=True, protocol__options="commit_delay_s=60.0") as cluster:
        await cluster.start()
        await cluster.ready()
        async with Channel(f"127.0.0.1:{(await cluster.followers())[0].client_port}") as channel:
            yield channel


async def put(channel, value):
    return (await call(channel, "KV/Put", pb.PutRequest(key=b"k", value=value), pb.PutResponse)).header.revision


async def test_a_serializable_read_sees_the_write_before_it(follower):
    read = pb.RangeRequest(key=b"k", serializable=True)
    await put(follower, b"1")
    assert [each.value for each in (await call(follower, "KV/Range", read, pb.RangeResponse)).kvs] == [b"1"]
    await put(follower, b"2")
    found = await call(follower, "KV/Txn", pb.TxnRequest(success=[pb.RequestOp(request_range=read)]), pb.TxnResponse)
    assert found.responses[0].response_range.kvs[0].value == b"2"


async def test_a_watch_from_the_current_revision_omits_the_preceding_write(follower):
    await put(follower, b"before")
    received = asyncio.Queue()
    stream = follower.open("/etcdserverpb.Watch/Watch", QueueReceiver(received))
    stream.send(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=b"k")).SerializeToString())
    assert pb.WatchResponse.FromString(await received.get()).created
    await put(follower, b"after")
    assert pb.WatchResponse.FromString(await received.get()).events[0].kv.value == b"after"


async def test_a_compaction_is_visible_at_once(follower):
    old, new = await put(follower, b"1"), await put(follower, b"2")
    await call(follower, "KV/Compact", pb.CompactionRequest(revision=new), pb.CompactionResponse)
    with pytest.raises(RpcError, match="has been compacted"):
        await call(follower, "KV/Range", pb.RangeRequest(key=b"k", revision=old, serializable=True), pb.RangeResponse)
