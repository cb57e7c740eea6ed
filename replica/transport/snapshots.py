"""Streaming snapshot transfer and learner catch-up between replicas, each on a dedicated connection.

The receiver reads a chunk only after its sink has taken the previous one, and flow control passes that backpressure to
the sender, so neither holds more than a few chunks. Files are read and written on worker threads. A broken transfer
restarts from the beginning, and the sink's content must be discarded.

A catch-up is a snapshot followed by decided commands, for a learner that is to become a member. The learner reports its
applied position on the same stream.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import grpc
import msgspec

from replica.consensus.interface import Frontier, ReplicaId
from replica.rpc import RpcError, Status
from replica.system.threads import run_to_completion
from replica.wire.typed import PEER, LearnChunk, LearnRequest, SnapshotChunk, SnapshotRequest, peer_stub

from .bounds import (
    BLOCKED_POLL_S,
    LEARNER_CLOSE_TIMEOUT_S,
    SNAPSHOT_CHUNK_BYTES,
    SNAPSHOT_STALL_S,
    SNAPSHOT_STREAMS_MAX,
)
from .channels import Security, authenticate_peer, open_channel
from .errors import SnapshotInterrupted, SnapshotRefused
from .faults import LinkFault, Randomness, Shaper
from .host import (
    CatchUpReceiver,
    CatchUpSource,
    Identity,
    SnapshotQuery,
    SnapshotSink,
    SnapshotSource,
    SnapshotUnserved,
    TransportHost,
)

_LOG = logging.getLogger(__name__)


Context = Any
"""A handler's context, as in ``grpc.aio``."""

_FRONTIER: msgspec.msgpack.Decoder[Frontier] = msgspec.msgpack.Decoder(Frontier)

_REFUSALS = frozenset(
    {
        Status.FAILED_PRECONDITION,
        Status.RESOURCE_EXHAUSTED,
        Status.PERMISSION_DENIED,
        Status.INVALID_ARGUMENT,
    }
)


class SnapshotServer:
    """Serves `Peer.FetchSnapshot` and `Peer.Learn`."""

    def __init__(
        self,
        *,
        identity: Identity,
        host: TransportHost,
        randomness: Randomness,
        fault_towards: Callable[[ReplicaId], LinkFault],
        streams_max: int = SNAPSHOT_STREAMS_MAX,
        mutual: bool = False,
    ) -> None:
        self.served = 0
        self._identity = identity
        self._host = host
        self._randomness = randomness
        self._fault_towards = fault_towards
        self._streams_max = streams_max
        self._streams = 0
        self._mutual = mutual

    def handlers(self) -> grpc.GenericRpcHandler:
        """Return the handlers to register with a server."""
        fetch: Any = grpc.unary_stream_rpc_method_handler(
            self.fetch,
            request_deserializer=SnapshotRequest.FromString,
            response_serializer=SnapshotChunk.SerializeToString,
        )
        learn: Any = grpc.stream_stream_rpc_method_handler(
            self.learn,
            request_deserializer=LearnRequest.FromString,
            response_serializer=LearnChunk.SerializeToString,
        )
        return grpc.method_handlers_generic_handler(PEER, {"FetchSnapshot": fetch, "Learn": learn})

    async def fetch(self, request: SnapshotRequest, context: Context) -> None:
        """Serve one snapshot."""
        query = await self._query(request, context)
        self._streams += 1
        try:
            try:
                source = await self._host.open_snapshot(query)
            except SnapshotUnserved as refusal:
                await _abort(context, refusal)
            else:
                try:
                    await self._send(query.replica, source, context, context.write)
                finally:
                    await run_to_completion(source.close)
        finally:
            self._streams -= 1

    async def learn(self, requests: AsyncIterator[LearnRequest], context: Context) -> None:
        """Serve one learner's catch-up."""
        first = await anext(requests, None)
        if first is None:
            return
        query = await self._query(first.request, context)
        self._streams += 1
        try:
            source = await self._host.open_catch_up(query)
        except BaseException as error:
            self._streams -= 1
            if isinstance(error, SnapshotUnserved):
                await _abort(context, error)
            raise
        await self._catch_up(query.replica, source, requests, context)

    async def _catch_up(
        self,
        learner: ReplicaId,
        source: CatchUpSource,
        requests: AsyncIterator[LearnRequest],
        context: Context,
    ) -> None:
        async def read_progress() -> None:
            async for request in requests:
                source.applied(request.applied)

        reader = asyncio.get_running_loop().create_task(read_progress())
        shaper: Shaper | None = None
        try:
            try:
                await self._send(
                    learner, source.snapshot, context, lambda chunk: context.write(LearnChunk(snapshot=chunk))
                )
            finally:
                self._streams -= 1  # the updates that follow are small
                await run_to_completion(source.snapshot.close)
            while (update := await source.news()) is not None:
                shaper = await self._delay(learner, shaper, len(update))
                await context.write(LearnChunk(news=update))
            # Let the learner close the stream: closing it here could discard the last update.
            await asyncio.wait([reader], timeout=LEARNER_CLOSE_TIMEOUT_S)
        except SnapshotUnserved as refusal:
            await _abort(context, refusal)
        finally:
            reader.cancel()
            await asyncio.gather(reader, return_exceptions=True)
            source.close()

    async def _query(self, request: SnapshotRequest, context: Context) -> SnapshotQuery:
        """Authenticate and parse a request, aborting the call if it cannot be served."""
        await authenticate_peer(request, context, self._identity.cluster, mutual=self._mutual)
        if self._streams >= self._streams_max:
            await context.abort(Status.RESOURCE_EXHAUSTED, f"{self._streams} snapshots are being sent already")
        try:
            frontier = _FRONTIER.decode(request.frontier)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            await context.abort(Status.INVALID_ARGUMENT, f"the frontier does not decode: {error}")
            raise
        return SnapshotQuery(
            replica=request.replica,
            disk=request.disk,
            frontier=frontier,
            epoch=request.epoch,
            layers=request.layers,
            supported_feature_level=request.supported_feature_level,
            protections=tuple(request.protections),
            protocols=tuple(request.protocols),
            release_feature_level=request.release_feature_level,
        )

    async def _send(
        self,
        replica: ReplicaId,
        source: SnapshotSource,
        context: Context,
        write: Callable[[SnapshotChunk], Awaitable[None]],
    ) -> None:
        total, offset = source.total_bytes, 0
        _LOG.info("sending a snapshot of %d bytes to replica %d", total, replica)
        shaper: Shaper | None = None
        while True:
            data = await run_to_completion(source.read, SNAPSHOT_CHUNK_BYTES)
            shaper = await self._delay(replica, shaper, len(data))
            last = offset + len(data) >= total
            await write(SnapshotChunk(data=data, offset=offset, total_bytes=total, last=last))
            offset += len(data)
            if last:
                self.served += 1
                return
            if not data:
                await context.abort(Status.DATA_LOSS, f"the snapshot ends after {offset} of {total} bytes")

    async def _delay(self, replica: ReplicaId, shaper: Shaper | None, size: int) -> Shaper | None:
        """Wait for as long as a chunk takes on a shaped link. Nothing is lost, as on TCP."""
        fault = self._fault_towards(replica)
        if fault.harmless:
            return None
        reliable = msgspec.structs.replace(fault, loss=0.0)
        if shaper is None:
            shaper = Shaper(reliable, self._randomness)
        shaper.fault = reliable
        while True:
            now = time.monotonic()
            arrival = shaper.arrival(now, size)
            if arrival is not None:
                await asyncio.sleep(arrival - now)
                return shaper
            await asyncio.sleep(BLOCKED_POLL_S)
            shaper.fault = msgspec.structs.replace(self._fault_towards(replica), loss=0.0)


async def fetch_snapshot(
    *,
    identity: Identity,
    peer: ReplicaId,
    address: str,
    frontier: Frontier,
    epoch: int,
    sink: SnapshotSink,
    security: Security,
    stall_s: float = SNAPSHOT_STALL_S,
) -> int:
    """Fetch a snapshot from ``peer`` into ``sink`` and return its size in bytes.

    Raises `SnapshotRefused`, `SnapshotInterrupted`, and whatever the sink raises. Cancelling it ends the transfer; a
    write to the sink that is under way is waited for.
    """
    request = _request(identity, frontier, epoch)
    async with open_channel(address, peer, security) as channel:
        call = peer_stub(channel).FetchSnapshot(request)
        try:
            return await _receive(peer, sink, lambda: _read(peer, call, stall_s))
        finally:
            call.cancel()


async def learn(
    *,
    identity: Identity,
    peer: ReplicaId,
    address: str,
    sink: SnapshotSink,
    learning: CatchUpReceiver,
    security: Security,
    stall_s: float = SNAPSHOT_STALL_S,
) -> None:
    """Catch up from ``peer``: stream a snapshot into ``sink``, then decided commands, until ``learning`` is done.

    Raises `SnapshotRefused`, `SnapshotInterrupted`, and whatever ``sink`` and ``learning`` raise; the partial state
    must then be discarded. Safe to cancel.
    """
    async with open_channel(address, peer, security) as channel:
        call = peer_stub(channel).Learn()

        async def snapshot() -> object:
            chunk = await _read(peer, call, stall_s)
            return chunk.snapshot if isinstance(chunk, LearnChunk) and chunk.HasField("snapshot") else chunk

        async def send(request: LearnRequest) -> None:
            try:
                await call.write(request)
            except (RpcError, asyncio.InvalidStateError):
                await _read(peer, call, stall_s)  # raises with the reason
                raise SnapshotInterrupted(peer, "the catch-up stream has ended") from None

        try:
            await send(LearnRequest(request=_request(identity, 0, 0)))
            applied: int | None = await learning.begin(await _receive(peer, sink, snapshot))
            while applied is not None:
                await send(LearnRequest(applied=applied))
                chunk = await _read(peer, call, stall_s)
                if not isinstance(chunk, LearnChunk) or chunk.HasField("snapshot"):
                    raise SnapshotInterrupted(peer, "the catch-up stream has ended")
                if chunk.news:
                    applied = await learning.take(chunk.news)
        finally:
            call.cancel()


def _request(identity: Identity, frontier: Frontier, epoch: int) -> SnapshotRequest:
    return SnapshotRequest(
        cluster=identity.cluster,
        replica=identity.replica,
        disk=identity.disk,
        frontier=msgspec.msgpack.encode(frontier),
        epoch=epoch,
        layers=identity.layers,
        supported_feature_level=identity.supported_feature_level,
        protections=identity.protections,
        protocols=identity.protocols,
        release_feature_level=identity.release_feature_level,
    )


async def _read(peer: ReplicaId, call: Any, stall_s: float) -> object:
    """Read the next message. Raises `SnapshotRefused` or `SnapshotInterrupted`."""
    try:
        return await call.read_while_arriving(stall_s)
    except TimeoutError:
        raise SnapshotInterrupted(peer, f"nothing came for {stall_s:g} s") from None
    except RpcError as error:
        raise _typed(peer, error) from None


async def _receive(peer: ReplicaId, sink: SnapshotSink, read: Callable[[], Awaitable[object]]) -> int:
    """Write a snapshot's chunks to ``sink``, and return its size."""
    offset = 0
    while True:
        chunk = await read()
        if not isinstance(chunk, SnapshotChunk):
            raise SnapshotInterrupted(peer, f"it ended after {offset} bytes")
        if chunk.offset != offset:
            raise SnapshotInterrupted(peer, f"expected byte {offset}, got {chunk.offset}")
        await run_to_completion(sink.write, chunk.data)
        offset += len(chunk.data)
        if chunk.last:
            if offset != chunk.total_bytes:
                raise SnapshotInterrupted(peer, f"it holds {offset} of {chunk.total_bytes} bytes")
            return offset


async def _abort(context: Context, refusal: SnapshotUnserved) -> None:
    busy = Status.RESOURCE_EXHAUSTED
    await context.abort(busy if refusal.busy else Status.FAILED_PRECONDITION, str(refusal))


def _typed(peer: ReplicaId, error: RpcError) -> SnapshotRefused | SnapshotInterrupted:
    text = error.details() or error.status.name
    if error.status in _REFUSALS:
        return SnapshotRefused(peer, text, busy=error.status is Status.RESOURCE_EXHAUSTED)
    return SnapshotInterrupted(peer, f"{error.status.name.lower().replace('_', ' ')}: {text}")
