"""Keys through etcd's API, with gRPC's Python client. The facts number revisions as Synod does, one below this API."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from queue import SimpleQueue
from typing import Any, Final

import grpc

from bench.load import etcd_methods
from replica.kv.operations import prefix_end
from replica.wire.etcd import rpc_pb2 as etcd

Pairs = dict[str, str]

TRANSACTION_PUTS: Final = 128
"""etcd's default limit."""

PAGE_KEYS: Final = 10_000


def _connect(endpoints: str) -> grpc.Channel:
    options = [("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)]
    return grpc.insecure_channel(endpoints.partition(",")[0], options=options)


def _method(kind: Any, path: str, response: Any) -> Any:
    return kind(path, lambda request: request.SerializeToString(), response.FromString)


def _puts(pairs: Pairs) -> Iterable[etcd.PutRequest]:
    return (etcd.PutRequest(key=key.encode(), value=value.encode()) for key, value in pairs.items())


def _interval(prefix: str) -> dict[str, Any]:
    return {"key": prefix.encode(), "range_end": prefix_end(prefix.encode())}


def _to_pairs(items: Iterable[Any]) -> Pairs:
    return {item.key.decode(): item.value.decode() for item in items}


def put_each(endpoints: str, pairs: Pairs) -> None:
    with _connect(endpoints) as channel:
        put = _method(channel.unary_unary, etcd_methods.PUT, etcd.PutResponse)
        for request in _puts(pairs):
            put(request)


def put_many(endpoints: str, pairs: Pairs) -> list[int]:
    """Return the revisions of the transactions."""
    operations, revisions = (etcd.RequestOp(request_put=put) for put in _puts(pairs)), []
    with _connect(endpoints) as channel:
        transact = _method(channel.unary_unary, etcd_methods.TXN, etcd.TxnResponse)
        while batch := list(islice(operations, TRANSACTION_PUTS)):
            revisions.append(transact(etcd.TxnRequest(success=batch)).header.revision - 1)
    return revisions


def create_each(endpoints: str, pairs: Pairs) -> None:
    with _connect(endpoints) as channel:
        transact = _method(channel.unary_unary, etcd_methods.TXN, etcd.TxnResponse)
        for put in _puts(pairs):
            is_absent = etcd.Compare(key=put.key, target=etcd.Compare.MOD, mod_revision=0)
            transact(etcd.TxnRequest(compare=[is_absent], success=[etcd.RequestOp(request_put=put)]))


def get_each(endpoints: str, pairs: Pairs) -> Pairs:
    with _connect(endpoints) as channel:
        read = _method(channel.unary_unary, etcd_methods.RANGE, etcd.RangeResponse)
        return _to_pairs(item for key in pairs for item in read(etcd.RangeRequest(key=key.encode())).kvs)


def read_range(endpoints: str, prefix: str) -> Pairs:
    with _connect(endpoints) as channel:
        read = _method(channel.unary_unary, etcd_methods.RANGE, etcd.RangeResponse)
        request, pairs = etcd.RangeRequest(**_interval(prefix), limit=PAGE_KEYS), Pairs()
        while True:
            page = read(request)
            pairs |= _to_pairs(page.kvs)
            if not page.more:
                return pairs
            request.key, request.revision = page.kvs[-1].key + b"\0", request.revision or page.header.revision


def stream_range(endpoints: str, prefix: str) -> Pairs:
    with _connect(endpoints) as channel:
        stream = _method(channel.unary_stream, etcd_methods.RANGE_STREAM, etcd.RangeStreamResponse)
        chunks = stream(etcd.RangeRequest(**_interval(prefix)))
        return _to_pairs(item for chunk in chunks for item in chunk.range_response.kvs)


def watch(endpoints: str, prefix: str, first_revision: int, size: int) -> Pairs:
    requests = SimpleQueue[etcd.WatchRequest | None]()
    create = etcd.WatchCreateRequest(**_interval(prefix), start_revision=first_revision + 1)
    requests.put(etcd.WatchRequest(create_request=create))
    with _connect(endpoints) as channel:
        responses = _method(channel.stream_stream, etcd_methods.WATCH, etcd.WatchResponse)(iter(requests.get, None))
        try:
            return _to_pairs(islice((event.kv for response in responses for event in response.events), size))
        finally:
            requests.put(None)
