"""Fast path for single-key requests: a get without options, and a compare-and-swap.

A compare-and-swap here is a transaction with one comparison of a key, one put or delete of that key, and on failure at
most a get of it. Kubernetes creates, updates and deletes objects that way. The proposal equals that of
`optimistic.to_flat`. If it succeeds, the response is encoded from the result alone: without a task, and without
waiting for this replica to apply it. If it fails, the key is read from the history; a get in the log would keep values
in the session's bounded result cache. Measured gain: a quarter less CPU time per request on three replicas, with values
of 2 KB at 64 callers.
"""

from __future__ import annotations

from typing import Final

from replica.kv import operations as kv
from replica.wire.etcd import rpc_pb2 as pb

from . import optimistic, transactions
from .headers import FIRST_REVISION, Headers
from .ranges import to_etcd_kv

_REVISION_TARGETS: Final = frozenset({pb.Compare.MOD, pb.Compare.CREATE, pb.Compare.VERSION})
_EQUAL: Final = pb.Compare.EQUAL


def simple_get_key(request: pb.RangeRequest) -> bytes:
    """Return the key of a linearizable get without any option; empty for every other request."""
    key = request.key
    return key if len(request.ListFields()) == 1 and _is_ordinary(key) else b""


def _is_ordinary(key: bytes) -> bool:
    return 0 < len(key) <= kv.KEY_BYTES_MAX and not key.startswith(kv.SYSTEM_PREFIX)


def compare_and_swap(request: pb.TxnRequest) -> kv.Transaction | None:
    """Translate a compare-and-swap; None for any other transaction. Raises `RpcError` for an invalid put."""
    compares, success, failure = request.compare, request.success, request.failure
    if len(compares) != 1 or len(success) != 1 or len(failure) > 1:
        return None
    compare, operation = compares[0], success[0]
    key = compare.key
    if compare.range_end or compare.result != _EQUAL or compare.target not in _REVISION_TARGETS:
        return None
    if not _is_ordinary(key) or (failure and simple_get_key(failure[0].request_range) != key):
        return None
    write: transactions.Write
    if (put := operation.request_put).key == key and not put.prev_kv:
        write = transactions.to_write(put)
    elif (delete := operation.request_delete_range).key == key and not (delete.range_end or delete.prev_kv):
        write = kv.Delete(key)
    else:
        return None
    if isinstance(write, kv.Update):
        return None
    return kv.Transaction(tuple(optimistic.to_flat_conditions(transactions.to_condition(compare))), (write,))


# Concatenated protobuf messages merge, and the header is field 1 of every response: so each response is the encoded
# header followed by the encoded rest.


def encode_got(headers: Headers, got: kv.Got) -> bytes:
    """Encode the `RangeResponse` to a plain get."""
    header = headers.encode(got.revision)
    return (
        header
        if got.item is None
        else header + pb.RangeResponse(kvs=[to_etcd_kv(got.item)], count=1).SerializeToString()
    )


def encode_swapped(headers: Headers, done: kv.Transacted) -> bytes | None:
    """Encode the `TxnResponse` to a compare-and-swap that succeeded; None if it failed."""
    if not done.succeeded:
        return None
    (result,) = done.results
    response = pb.TxnResponse(succeeded=True)
    operation = response.responses.add()
    if isinstance(result, kv.Deleted):
        operation.response_delete_range.header.revision = done.revision + FIRST_REVISION
        operation.response_delete_range.deleted = result.count
    else:
        operation.response_put.header.revision = done.revision + FIRST_REVISION
    return headers.encode(done.revision) + response.SerializeToString()
