"""The upstream's end of a forwarded call: authorizes the origin, and serves the call as its client's.

A password or a token is verified here. For the client's certificate, address and earlier login there is only the
origin's word, which counts if the origin is a member, or has a replica's certificate. A replica that waits to join
without peer TLS has neither, so its clients count as having its own address, and nothing but their token.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import aclosing, suppress
from typing import Any, TypeVar

import grpc
import msgspec
from google.protobuf.message import DecodeError, Message

from replica.client.errors import SynodError
from replica.gateways.errors import Interrupted
from replica.gateways.etcd import errors
from replica.gateways.etcd.admission import AdmissionController
from replica.gateways.etcd.positions import Queued
from replica.gateways.etcd.responses import EncodedResponse
from replica.gateways.etcd.services import CallerInfo, CallLogin, CallState, Method, serialize
from replica.gateways.store import Store
from replica.node.availability import Condition
from replica.node.clients.access_control import OWN_MACHINE_ONLY
from replica.node.config.shared import missing_protections
from replica.rpc import Call, RpcError, Server, Status
from replica.rpc.handlers import Context
from replica.transport import introduced
from replica.transport.security import certified

from .protocol import (
    ANSWERED,
    CHUNK_BYTES,
    DECLINED,
    HANDOVER,
    HANDOVER_TIMEOUT_S,
    POSITION_FIELD,
    RESPONSE_HEAD,
    SERVICE,
    CallHeader,
    FailedCall,
    Origin,
    Readiness,
)

T = TypeVar("T")


class ForwardingServer:
    """Serves the calls that other replicas forward."""

    def __init__(
        self,
        store: Store,
        methods: Iterable[Method],
        admission: AdmissionController,
        authorize_member: Callable[[Call], None],
    ) -> None:
        """``authorize_member`` raises `RpcError` unless a call comes from a member with its recorded disk."""
        self._store = store
        self._engine = store.engine
        self._methods = {f"{method.service}/{method.name}": method for method in methods}
        self._admission = admission
        self._authorize_member = authorize_member
        self.unary_calls = 0
        """How many are running."""

    def add_to(self, server: Server) -> None:
        """Register the service on the peer listener."""
        check: Any = self._check
        forward: Any = self._forward
        abandon: Any = self._abandon
        handlers: dict[str, Any] = {
            "Abandon": grpc.unary_unary_rpc_method_handler(abandon),
            "Check": grpc.unary_unary_rpc_method_handler(check),
            "Forward": grpc.stream_stream_rpc_method_handler(forward),
            "Resume": grpc.stream_stream_rpc_method_handler(forward),
        }
        server.add_registered_method_handlers(SERVICE, handlers)

    def _readiness(self) -> Readiness:
        availability = self._engine.availability
        if availability.watch_problem or self._store.forwarding or Condition.STOPPING in availability:
            return Readiness.UNAVAILABLE
        return Readiness.SERVING if availability.in_contact else Readiness.ELECTING

    async def _check(self, request: bytes, context: Context) -> bytes:
        readiness = self._readiness()
        if readiness is not Readiness.UNAVAILABLE:
            self._authorize(context.call, _decode(request, Origin))
        return msgspec.msgpack.encode(readiness)

    async def _abandon(self, data: bytes, context: Context) -> bytes:
        try:
            self._authorize_member(context.call)
            failed = _decode(data, FailedCall)
            method = self._find_method(failed.method)
            request = _parse(method, failed.request)
        except RpcError as error:
            raise RpcError(error.status, error.details(), (DECLINED,)) from None
        method.abandon(request, CallState(position=failed.position))
        return b""

    def _find_method(self, name: str) -> Method:
        """Return a method that this replica can serve now. Raises `RpcError`."""
        if self._readiness() is Readiness.UNAVAILABLE or name not in self._methods:
            raise RpcError(Status.UNAVAILABLE, f"replica {self._engine.config.replica} cannot serve the call either")
        return self._methods[name]

    def _authorize(self, call: Call, origin: Origin) -> bool:
        """Raise `RpcError` unless the origin may forward calls. Return True if its word about its clients counts."""
        engine, (replica, _) = self._engine, introduced(call)
        security, configuration = engine.config.security, engine.driver.configuration
        if origin.cluster != engine.config.cluster or not replica or replica in configuration.retired:
            raise _refusal("the caller is no replica of this cluster")
        if "security.tokens" in origin.protections and not engine.access.required:
            raise _refusal("only the caller requires tokens")
        if replica in engine.known_disks():
            self._authorize_member(call)
            return True
        auth_enabled = engine.access.state is not None and engine.access.state.enabled
        if missing := missing_protections(security, origin.protections, auth_enabled=auth_enabled):
            raise _refusal(f"the caller lacks {', '.join(missing)}")
        if certified(call.auth, replica):
            return True
        if security.peer.certificate or security.client.authority:
            raise _refusal(f"the caller has no certificate of replica {replica}")
        return False

    def _admit(self, call: Call, header: CallHeader) -> tuple[Method, CallerInfo, CallLogin]:
        method = self._find_method(header.method)
        if not self._authorize(call, header.origin):
            return method, CallerInfo(header.metadata, {}, call.peer), CallLogin(resumed=header.login.resumed)
        self._store.acknowledged = max(self._store.acknowledged, header.acknowledged)
        certificate = {"x509_common_name": [header.certificate.encode()]} if header.certificate else {}
        return method, CallerInfo(header.metadata, certificate, header.peer), header.login

    async def _check_machine(self, header: CallHeader) -> None:
        """Refuse a client of another machine while authentication is off. A sick origin may have missed its end."""
        access = self._engine.access
        if header.is_remote and not access.required:
            await access.catch_up()
            if not access.required:
                raise RpcError(Status.PERMISSION_DENIED, f"synod: {OWN_MACHINE_ONLY}")

    async def _forward(self, messages: AsyncIterator[bytes], context: Context) -> None:
        try:
            header = _decode(await anext(messages, b""), CallHeader)
            method, caller, login = self._admit(context.call, header)
        except RpcError as error:
            raise RpcError(error.status, error.details(), (DECLINED,)) from None
        state = CallState(login, header.position)
        request: Any = None
        try:
            if method.takes_stream:
                request = (_parse(method, message) async for message in messages)
            else:
                request = _parse(method, await anext(messages, b""))
            await self._check_machine(header)
            if not method.streams:
                await self._serve_unary(method, request, caller, state, context, hands_back=header.takes_position)
                return
            async with aclosing(self._admission.run_stream(method, request, caller, login)) as responses:
                async for response in responses:
                    await self._check_machine(header)
                    await self._send(deque([serialize(response)]), context)
        except Interrupted as error:
            if state.position is None or header.position is not None:  # the origin has all that it needs
                raise RpcError(Status.UNAVAILABLE, error.reason, (DECLINED,)) from None
            if header.takes_position:
                trailer = await _hand_back(method, request, state, messages, context)
            else:
                trailer = _leave_to_retry(method, request, state)
            reason = errors.TIMED_OUT.text if trailer == ANSWERED else error.reason
            raise RpcError(Status.UNAVAILABLE, reason, (trailer,)) from None
        except (RpcError, SynodError) as error:
            answer = error if isinstance(error, RpcError) else errors.to_rpc_error(error)
            raise RpcError(answer.status, answer.details(), (ANSWERED,)) from None

    async def _serve_unary(
        self,
        method: Method,
        request: Message,
        caller: CallerInfo,
        state: CallState,
        context: Context,
        *,
        hands_back: bool,
    ) -> None:
        self.unary_calls += 1
        try:
            response = await self._admission.run_unary(method, request, caller, state, hands_back=hands_back)
        finally:
            self.unary_calls -= 1
        if not isinstance(response, EncodedResponse):
            await self._send(deque([serialize(response)]), context)
            return
        try:
            async with asyncio.timeout_at(response.deadline):
                await self._send(response.body.chunks, context)
        except TimeoutError:
            raise errors.TIMED_OUT.error() from None
        finally:
            response.release()

    async def _send(self, parts: deque[bytes], context: Context) -> None:
        """Send one response, and free its parts on the way."""
        buffer = bytearray(RESPONSE_HEAD.pack(sum(map(len, parts)), self._store.acknowledged))
        while parts:
            buffer += parts.popleft()
            while len(buffer) > CHUNK_BYTES:
                await context.write(bytes(buffer[:CHUNK_BYTES]))
                del buffer[:CHUNK_BYTES]
                await asyncio.sleep(0)
        await context.write(bytes(buffer))


async def _hand_back(
    method: Method, request: Message, state: CallState, messages: AsyncIterator[bytes], context: Context
) -> tuple[str, str]:
    """Offer the origin a call's position, and return the trailer. Undo the call's write unless the origin takes it."""
    is_taken = False
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(HANDOVER_TIMEOUT_S):
                await context.write(HANDOVER)
                is_taken = await anext(messages, None) == HANDOVER
    finally:
        if not is_taken:
            method.abandon(request, state)
    return (POSITION_FIELD, msgspec.json.encode(state).decode()) if is_taken else ANSWERED


def _leave_to_retry(method: Method, request: Message, state: CallState) -> tuple[str, str]:
    """Return the trailer for an origin that takes no positions, and would repeat the whole call if it were declined.

    Only a call that has joined a queue may be repeated, because it then adopts its key.
    """
    method.abandon(request, state, HANDOVER_TIMEOUT_S)
    return DECLINED if isinstance(state.position, Queued) else ANSWERED


def _refusal(reason: str) -> RpcError:
    return RpcError(Status.PERMISSION_DENIED, f"calls cannot be forwarded: {reason}")


def _decode(data: bytes, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise RpcError(Status.INVALID_ARGUMENT, f"the request does not decode: {error}") from None


def _parse(method: Method, data: bytes) -> Message:
    try:
        return method.request.FromString(data)
    except DecodeError as error:
        raise RpcError(Status.INTERNAL, f"the request does not decode: {error}") from None
