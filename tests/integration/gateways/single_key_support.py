"""The helpers that `test_single_key` shares with other tests."""

from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd import call


async def swap(channel, key, revision, value, **options):
    """Kubernetes' update; with the value None, its delete."""
    write = (
        pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
        if value is None
        else pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))
    )
    request = pb.TxnRequest(
        compare=[pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=revision)],
        success=[write],
        failure=[pb.RequestOp(request_range=pb.RangeRequest(key=key))],
    )
    return await call(channel, "KV/Txn", request, pb.TxnResponse, **options)
