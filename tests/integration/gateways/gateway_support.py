"""The helpers that `test_gateway` shares with other tests."""

from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd import call

ALONE = {"protocol__name": "null", "etcd__enabled": True}
"""One replica is enough to test the semantics of a call."""


async def put(channel, key, value=b"", **fields):
    return await call(channel, "KV/Put", pb.PutRequest(key=key, value=value, **fields), pb.PutResponse)


async def get(channel, key, **fields):
    return await call(channel, "KV/Range", pb.RangeRequest(key=key, **fields), pb.RangeResponse)
