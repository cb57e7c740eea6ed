"""The helpers that `test_watches` shares with other tests."""

from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd import StreamClient, call


async def put(channel, key, value=b"", **fields):
    return (
        await call(channel, "KV/Put", pb.PutRequest(key=key, value=value, **fields), pb.PutResponse)
    ).header.revision


async def watch(channel, **fields):
    watching = StreamClient(channel)
    watching.ask(create_request=pb.WatchCreateRequest(**fields))
    assert (await watching.next()).created
    return watching
