"""etcd's `RangeStream`: a range at one revision, read and sent one chunk at a time."""

from __future__ import annotations

import asyncio
from bisect import bisect_left
from collections.abc import AsyncIterator
from functools import partial
from itertools import accumulate
from typing import Final

from replica.gateways.store import Store
from replica.kv import operations as kv
from replica.kv.features import LEVEL_10
from replica.kv.steps import COST_BYTES
from replica.node.clients.access import Grant
from replica.node.telemetry.lag import describe_keys
from replica.rpc import RpcError, Status
from replica.wire.etcd import rpc_pb2 as pb

from . import errors
from .headers import Headers
from .range_reads import ENCODED_ITEMS_PER_COST, KVS, KeySet, encode_items
from .ranges import Interval, interval_of, is_filtered, resolve_revision
from .responses import Body
from .services import Method, SerializedMessage

CHUNK_BYTES: Final = 512 << 10
"""A chunk ends with the key that reaches this size, so it stays below the 4 MiB that gRPC's clients accept."""


class RangeStreams:
    """Serves `RangeStream`.

    A stream does not hold back compaction, which a slow client could do for ever. It fails if garbage collection passes
    its revision, as in etcd.
    """

    def __init__(self, store: Store, headers: Headers) -> None:
        self._store = store
        self._headers = headers

    async def stream(self, request: pb.RangeRequest, grant: Grant | None) -> AsyncIterator[SerializedMessage]:
        """Yield the keys in chunks. Only the last one has the header, the count and ``more``."""
        _validate(request)
        store, interval = self._store, interval_of(request.key, request.range_end)
        await store.authorize_read(grant, [kv.Range(*interval.bounds())], serializable=request.serializable)
        store.count_read()
        revision = resolve_revision(store.history, request.revision)
        header = self._headers.at(store.history.revision)
        chunks = _Chunks(store, interval, revision, request)
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        assert task is not None
        while not chunks.is_done:
            reservation = await store.engine.responses.reserve()
            # A client that does not read would keep its share of the memory from all others.
            timer = loop.call_later(store.engine.config.limits.read_timeout_s, task.cancel)
            try:
                data = await chunks.read(header)
                reservation.resize(min(len(data), reservation.size))
                yield SerializedMessage(pb.RangeStreamResponse, data)
            finally:
                timer.cancel()
                reservation.release()

    def method(self) -> Method:
        """Return the method, which has no JSON route."""
        return Method("etcdserverpb.KV", "RangeStream", pb.RangeRequest, self.stream, streams=True, level=LEVEL_10)


class _Chunks:
    """The position of one stream."""

    def __init__(self, store: Store, interval: Interval, revision: int, request: pb.RangeRequest) -> None:
        self._store, self._interval, self._revision, self._request = store, interval, revision, request
        self._pages = store.interval(*interval, revision)
        self._unsent: list[kv.KeyValue] = []
        """The rest of the last page."""
        self._sent = 0
        self.is_done = False

    async def read(self, header: pb.ResponseHeader) -> bytes:
        """Return the next encoded `RangeStreamResponse`. Raises `SynodError`."""
        request, body, limit = self._request, Body(), max(0, self._request.limit)
        while body.size < CHUNK_BYTES and not self.is_done:
            if request.count_only or 0 < limit == self._sent:
                count = await self._count()
            elif page := await self._take(CHUNK_BYTES - body.size):
                page = page[: limit - self._sent] if limit else page
                body.add(encoded := encode_items(page, KVS, values=not request.keys_only))
                self._store.engine.slicer.charge(len(page) // ENCODED_ITEMS_PER_COST + len(encoded) // COST_BYTES)
                self._sent += len(page)
                continue
            else:
                count = self._sent
            more = count > self._sent and not request.count_only
            body.add(pb.RangeResponse(header=header, more=more, count=count).SerializeToString())
            self.is_done = True
        response = Body()
        response.add_message(pb.RangeStreamResponse.RANGE_RESPONSE_FIELD_NUMBER, body)
        return b"".join(response.chunks)

    async def _take(self, size: int) -> list[kv.KeyValue]:
        """Return the next items, up to the one that reaches ``size`` bytes. A page of recent writes may be larger."""
        items: list[kv.KeyValue] = self._unsent or await anext(self._pages, [])
        end = bisect_left(list(accumulate(len(each.key) + len(each.value) for each in items)), size) + 1
        self._unsent = items[end:]
        return items[:end]

    async def _count(self) -> int:
        history = self._store.history
        keys = KeySet(history, self._interval, self._revision)
        with history.pinned(self._revision):
            return await self._store.run(history, keys.count(), partial(describe_keys, "RangeStream", *self._interval))


def _validate(request: pb.RangeRequest) -> None:
    """Refuse what etcd does not stream either. Raises `RpcError`."""
    if not request.key:
        raise errors.EMPTY_KEY.error()
    if request.sort_target != pb.RangeRequest.KEY or request.sort_order == pb.RangeRequest.DESCEND:
        raise RpcError(Status.UNIMPLEMENTED, "synod: RangeStream sends keys in ascending order only; call Range")
    if is_filtered(request):
        raise RpcError(Status.UNIMPLEMENTED, "synod: RangeStream does not filter by revision; call Range")
