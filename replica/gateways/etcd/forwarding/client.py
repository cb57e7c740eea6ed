"""The origin's end of a forwarded call. Backpressure from the client reaches the upstream, and the other way round."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Any, Final

import msgspec
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from replica.consensus.interface import ReplicaId
from replica.gateways.errors import Interrupted
from replica.gateways.etcd import errors
from replica.gateways.etcd.admission import TOKEN_FIELDS
from replica.gateways.etcd.positions import JOINED, Position
from replica.gateways.etcd.responses import Body, EncodedResponse, ResponseTooLarge
from replica.gateways.etcd.services import JOINED_BYTES_MAX, Caller, CallState, Method, SerializedMessage
from replica.gateways.store import Store
from replica.node.response_budget import Reservation
from replica.rpc import Channel, Metadata, RpcError, Status
from replica.rpc.handlers import Inbox
from replica.transport import Transport
from replica.transport.bounds import FRAME_BYTES_MAX
from replica.transport.security import common_name

from .protocol import (
    ABANDON,
    ANSWERED,
    DECLINED,
    FORWARD,
    HANDOVER,
    HANDOVER_TIMEOUT_S,
    POSITION_FIELD,
    RESPONSE_HEAD,
    RESUME,
    CallHeader,
    FailedCall,
)
from .upstreams import Upstreams

FORWARDED_FIELDS: Final = TOKEN_FIELDS | {errors.GO_CLIENT_FIELD}

RETURN_DELAY_S: Final = 0.1
"""The time that the upstream gets to answer a stream's last request, on a LAN."""


class ForwardingClient:
    """Makes calls at other members. They raise `Interrupted` if they may go on elsewhere, and else `RpcError`."""

    def __init__(self, store: Store, peers: Transport, upstreams: Upstreams) -> None:
        self._store = store
        self._peers = peers
        self._upstreams = upstreams
        self._movable: dict[_UpstreamCall, tuple[ReplicaId, Message | None]] = {}
        """The resumed calls and the streams with a relay, each with its upstream and its `Relay.checkpoint`."""

    async def call(
        self, peer: ReplicaId, method: Method, request: Message, caller: Caller, state: CallState
    ) -> EncodedResponse:
        """Make or resume a unary call. A large response counts towards this replica's memory budget too.

        A position that the upstream hands back is put into ``state``.
        """
        budget, resumes = self._store.engine.responses, state.position is not None
        with self._open(peer, method, caller, state) as upstream:
            upstream.send(request)
            if resumes:
                self._movable[upstream] = peer, None
            try:
                size = await upstream.read_size()
            except asyncio.CancelledError:
                await upstream.finish_handover()
                raise
            if size is None:
                raise errors.TIMED_OUT.error()
            if size > budget.response_bytes_max:
                too_large = ResponseTooLarge(f"{budget.response_bytes_max} bytes (three quarters of {budget.origin})")
                raise errors.TIMED_OUT.error() if method.writes else too_large  # a write has taken effect
            reservation = await budget.reserve(size) if size > JOINED_BYTES_MAX else Reservation(budget)
            try:
                body = await upstream.read_body(size)
            except BaseException:
                reservation.release()
                raise
        deadline = asyncio.get_running_loop().time() + self._store.engine.config.limits.read_timeout_s
        return EncodedResponse(_response_type(method), body, reservation, deadline)

    async def stream(
        self, peer: ReplicaId, method: Method, request: Any, caller: Caller, state: CallState
    ) -> AsyncGenerator[SerializedMessage]:
        """Make a streaming call."""
        kind = _response_type(method)
        with self._open(peer, method, caller, state) as upstream:
            sender = asyncio.create_task(upstream.send_all(request if method.takes_stream else _only(request)))
            if method.relay is not None:
                self._movable[upstream] = peer, method.relay.checkpoint
            try:
                while (size := await upstream.read_size()) is not None:
                    yield SerializedMessage(kind, b"".join((await upstream.read_body(size)).chunks))
            finally:
                sender.cancel()
                await asyncio.wait([sender])

    async def abandon(self, peer: ReplicaId, method: Method, request: Message, position: Position) -> bool:
        """Have a member undo a failed call's write. Return False if it certainly will not."""
        # What ended the call may have broken this connection too, unnoticed. A request that fails on it may have had
        # an effect, and so cannot be repeated, whereas a check can.
        if not await self._upstreams.accepts_calls(peer):
            return False
        data = msgspec.msgpack.encode(
            FailedCall(f"{method.service}/{method.name}", request.SerializeToString(), position)
        )
        with self._upstreams.channel(peer) as channel:
            try:
                await channel.unary(ABANDON, data, metadata=self._peers.introduction())
            except RpcError as error:
                return not (error.status is Status.UNIMPLEMENTED or DECLINED in error.trailers)
        return True

    @contextmanager
    def _open(self, peer: ReplicaId, method: Method, caller: Caller, state: CallState) -> Iterator[_UpstreamCall]:
        if not self._peers.reaches(peer):
            self._upstreams.lost(peer)
            raise Interrupted(f"replica {peer} is no longer reachable")
        # A replica that waits to join can neither write nor call `ABANDON`, so it must not take on the duty to undo.
        needs_undo = method.continuation is not None and method.continuation.abandon is not None
        takes_position = self._store.engine.started or not needs_undo
        header = CallHeader(
            self._upstreams.origin,
            f"{method.service}/{method.name}",
            [(name, str(value)) for name, value in caller.metadata if name in FORWARDED_FIELDS],
            common_name(caller.auth),
            caller.peer,
            self._store.acknowledged,
            state.login,
            state.position,
            takes_position,
            self._store.engine.access.is_remote(caller.peer, caller.local),
        )
        resumes = state.position is not None
        with self._upstreams.channel(peer) as channel:
            path, metadata = RESUME if resumes else FORWARD, self._peers.introduction()
            upstream = _UpstreamCall(self._store, channel, path, metadata, state, repeatable=resumes or method.streams)
            try:
                upstream.call.send(msgspec.msgpack.encode(header))
                yield upstream
            finally:
                self._movable.pop(upstream, None)
                upstream.call.cancel()
                if upstream.lost:
                    self._upstreams.lost(peer)

    def recall(self) -> None:
        """Interrupt the movable calls at former upstreams, so that the router places them again."""
        for upstream, (peer, checkpoint) in self._movable.items():
            if peer != self._upstreams.current:
                if checkpoint is not None:
                    upstream.send(checkpoint)
                delay_s = self._store.engine.link_monitor.health[peer].timeout_s(RETURN_DELAY_S)
                asyncio.get_running_loop().call_later(delay_s, upstream.fail, Interrupted("the call moves"))


class _UpstreamCall:
    """One call to `FORWARD` or `RESUME`, and its `Receiver`."""

    def __init__(
        self, store: Store, channel: Channel, path: str, metadata: Metadata, state: CallState, *, repeatable: bool
    ) -> None:
        self._state = state
        self._store = store
        self._channel = channel
        self._repeatable = repeatable
        self._inbox = Inbox()
        self._first_chunk = b""
        self._error: Exception | None = None
        self._is_taking_over = False
        self._ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.lost = False
        """The upstream has declined the call, or the connection has failed."""
        self.call = channel.open(path, self, metadata=metadata)

    def send(self, request: Message) -> None:
        data = request.SerializeToString()
        if len(data) > FRAME_BYTES_MAX:  # the peer listener's limit, which is above that of any valid request
            raise errors.TOO_LARGE.error()
        self.call.send(data)

    async def send_all(self, requests: AsyncIterator[Message]) -> None:
        try:
            async for request in requests:
                self.send(request)
                await self.call.drained()
            self.call.half_close()
        except RpcError as error:
            self.fail(error)

    def fail(self, error: Exception) -> None:
        """Cancel the call. Its reader gets ``error`` after the responses that are queued."""
        if not self._inbox.closed:
            self._error = error
            self.call.cancel()
            self._inbox.close()

    async def finish_handover(self) -> None:
        """Wait for a position that this replica has agreed to take: the upstream no longer undoes that write."""
        if self._is_taking_over and not self._inbox.closed:
            await asyncio.wait([self._ended], timeout=HANDOVER_TIMEOUT_S)

    async def read_size(self) -> int | None:
        """Wait for the next response and return its size, or None after the last one."""
        if (message := await self._read()) is None:
            return None
        size, acknowledged = RESPONSE_HEAD.unpack_from(message)
        self._store.acknowledged = max(self._store.acknowledged, acknowledged)
        self._first_chunk = message[RESPONSE_HEAD.size :]
        return int(size)

    async def read_body(self, size: int) -> Body:
        body = Body()
        body.add(self._first_chunk)
        self._first_chunk = b""
        while body.size < size:
            if (chunk := await self._read()) is None:
                raise errors.TIMED_OUT.error()
            body.add(chunk)
        return body

    async def _read(self) -> bytes | None:
        message = await self._inbox.get()
        if message is None and self._error is not None:
            raise self._error
        return message

    def message(self, data: bytes, /) -> None:
        if data == HANDOVER:
            self._is_taking_over = True
            self.call.send(HANDOVER)
        else:
            self._inbox.put(self.call, data)

    def half_closed(self) -> None: ...

    def writable(self) -> None: ...

    def ended(self, status: Status, details: str, trailers: Metadata, /) -> None:
        if ANSWERED in trailers:
            self._error = RpcError(status, details)
        elif (handed := dict(trailers).get(POSITION_FIELD)) is not None:
            self.lost, self._error = details != JOINED, self._take_position(handed, details)
        elif status is not Status.OK:
            self.lost = True
            # `refused` is about the channel's last connection, which is this call's only if that never opened.
            never_sent = self._channel.refused and not self.call.link.connection.opened
            had_no_effect = DECLINED in trailers or status is Status.UNIMPLEMENTED or never_sent
            self._error = Interrupted(details) if had_no_effect or self._repeatable else errors.TIMED_OUT.error()
        self._inbox.close()
        if not self._ended.done():
            self._ended.set_result(None)

    def _take_position(self, encoded: str | bytes, reason: str) -> Exception:
        """Update the call's state at once, so that its write is undone even if its reader was just cancelled."""
        try:
            handed = msgspec.json.decode(encoded, type=CallState)
        except msgspec.DecodeError:
            handed = CallState()
        if handed.position is None:
            return errors.TIMED_OUT.error()
        self._state.login, self._state.position = handed.login, handed.position
        return Interrupted(reason)


async def _only(request: Message) -> AsyncIterator[Message]:
    yield request


def _response_type(method: Method) -> type[Message]:
    descriptor: Any = method.request.DESCRIPTOR.file.pool.FindMethodByName(f"{method.service}.{method.name}")
    kind: type[Message] = GetMessageClass(descriptor.output_type)
    return kind
