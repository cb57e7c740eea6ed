"""RPC dispatch for the etcd gateway: method definitions shared by gRPC and JSON, and their gRPC adapters."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any, ClassVar, Final, NamedTuple, Protocol, TypeAlias

import msgspec
from google.protobuf.message import DecodeError, Message

from replica.client.errors import SynodError
from replica.client.session.connection import Waiter
from replica.gateways.errors import Interrupted
from replica.node.clients.access import SYSTEM_GRANT, AccessDenied, Grant
from replica.rpc import Call, Metadata, RpcError, Server, Status
from replica.rpc.link import SocketAddress
from replica.transport.security import CertificateFields

from .errors import to_rpc_error
from .positions import InterruptedAt, Position
from .responses import EncodedResponse

_LOG = logging.getLogger(__name__)

JOINED_BYTES_MAX: Final = 64 << 10
"""An `EncodedResponse` up to this size is sent in one write."""


class SerializedMessage(NamedTuple):
    """A stream message that is already encoded."""

    kind: type[Message]
    data: bytes


class FastPath(NamedTuple):
    """Callbacks that serve a request without a task or a future."""

    begin: Callable[[Any, Grant | None, Waiter, bool], bool]
    """Submits the request for a waiter; the flag says that it arrived alone. Returns False if it is not eligible."""
    encode: Callable[[Any], bytes | None]
    """Encodes the store's result as the response. Returns None if that needs `finish`."""
    finish: Callable[[Any, Any], Awaitable[Any]] | None = None
    """Builds the response from the request and the store's result, in a task."""
    authorize: Callable[[Any, Grant | None], None] | None = None
    """Checks a read's request once its result is there. Raises `SynodError`."""


class Relay(Protocol):
    """Continues one client's stream across *attempts* at different members (`replica.gateways.etcd.forwarding`)."""

    checkpoint: ClassVar[Message | None]
    """A request whose response brings the relay up to date before a planned move."""
    cancellable: ClassVar[bool]
    """The handler may be cancelled at any time. Otherwise it raises `Interrupted` itself."""

    def __init__(self, request: Any, /) -> None:
        """``request`` is the handler's argument. As an iterator, it must survive the cancellation of its reader."""

    def begin(self, *, forwarded: bool) -> Any:
        """Return the handler's argument for the next attempt."""

    def translate(self, response: Any, /) -> Sequence[Any]:
        """Return what the client receives for a response."""

    def interrupted(self, interruption: Interrupted, /) -> None:
        """Handle the end of an attempt."""


class CallLogin(msgspec.Struct):
    """The caller that a call was admitted for. It moves with the call, whose token may have expired since."""

    principal: bytes = b""
    login: bytes = b""
    """Both as in `Grant`."""
    resumed: bool = False
    """The client has had responses from an earlier attempt."""

    def record(self, grant: Grant | None) -> None:
        """Note the caller, unless it is anonymous."""
        if grant is not None:
            self.principal, self.login = grant.principal, grant.login


class CallState(msgspec.Struct):
    """What a call takes along to another member, besides its request. A stream's position is in its `Relay`."""

    login: CallLogin = msgspec.field(default_factory=CallLogin)
    position: Position | None = None


class Continuation(NamedTuple):
    """The rest of a unary method whose handler may raise `InterruptedAt`. Each callback takes request and position."""

    kind: type[Position]
    resume: Callable[[Any, Any, Grant | None], Awaitable[Any]]
    """Returns the response, and writes nothing."""
    abandon: Callable[[Any, Any, float], None] | None = None
    """Undoes the write of a call that has failed, after a delay in seconds. At most one replica may call it, once."""
    begin: Callable[[Any, Grant | None], Awaitable[Any]] | None = None
    """Like the handler, but raises `InterruptedAt` right after the write. It takes the request and the grant."""


class Method(msgspec.Struct, frozen=True):
    """One method of a service."""

    service: str
    """The fully qualified service name."""
    name: str
    request: type[Message]
    handler: Callable[[Any, Any], Any]
    """A coroutine function of the request and the caller's grant (None: anonymous)."""
    json: str = ""
    """The path of the JSON route, below ``/v3``."""
    fast_path: FastPath | None = None
    """Replaces the handler for the most common requests."""
    streams: bool = False
    """The handler is an asynchronous generator of responses."""
    takes_stream: bool = False
    """The handler receives an asynchronous iterator of requests."""
    json_aliases: tuple[str, ...] = ()
    writes: bool = False
    """The call counts toward the caller's write rate limit. Each request of a stream counts as a renewal."""
    open: bool = False
    """The method needs no authentication. Its handler receives the `Caller` instead of a grant."""
    rejection: Callable[[RpcError], Message] | None = None
    """Builds the response to the first request of a stream whose caller is not authenticated."""
    local: bool = False
    """The call acts on this replica, so it is never forwarded."""
    diagnostic: bool = False
    """The handler also works while the replica cannot serve."""
    localize: Callable[[Any, Any], Message] | None = None
    """Takes a forwarded call's request and response, and replaces what the response says about the other member."""
    relay: type[Relay] | None = None
    continuation: Continuation | None = None
    is_administrative: Callable[[Any], bool] | None = None
    """Takes a request, and returns True if the call gets an audit line. Changes of users get theirs when applied."""
    find_refusal: Callable[[Any], str] | None = None
    """Takes a stream's response, and returns the reason if it refuses a request."""
    level: int = 0
    """The feature level from which every member has the method. Below it, a call is not forwarded."""

    def abandon(self, request: Message, state: CallState, delay_s: float = 0.0) -> None:
        """Undo what a call has left behind that has failed after it moved; see `Continuation.abandon`."""
        rest = self.continuation
        if rest is not None and rest.abandon is not None and type(state.position) is rest.kind:
            rest.abandon(request, state.position, delay_s)


def always(_request: object) -> bool:
    """Return True, as `Method.is_administrative` of a method all of whose calls are."""
    return True


class CallerInfo(NamedTuple):
    """The identity of the caller of a JSON request or a stream."""

    metadata: Iterable[tuple[str, Any]]
    auth: CertificateFields
    peer: str
    local: SocketAddress | None = None


Caller: TypeAlias = Call | CallerInfo


class Admission(Protocol):
    """Admits and runs calls; see `replica.gateways.etcd.forwarding.router`."""

    def admit(self, method: Method, caller: Caller) -> Grant | None:
        """Admit a call at once, and return its grant. After `AccessDenied` or `Interrupted`, use `run_unary`."""

    def record_failure(self, method: Method, caller: Caller, grant: Grant | None, error: BaseException) -> None:
        """Record the error of a call that has not gone through `run_unary`."""

    def to_rpc_error(self, error: SynodError) -> RpcError:
        """Convert the error of an admitted call."""

    async def run_unary(
        self, method: Method, request: Any, caller: Caller, interruption: InterruptedAt | None = None
    ) -> Any:
        """Admit a unary call, or resume it after an interruption, and return its response. Raises only `RpcError`."""

    def run_stream(self, method: Method, request: Any, caller: Caller) -> AsyncIterator[Any]:
        """Admit a streaming call and yield its responses. Raises only `RpcError`."""


class _PeerAdmission:
    """Admits the unary calls of other replicas."""

    def __init__(self, authorize: Callable[[Call], None]) -> None:
        self._authorize = authorize

    def admit(self, _method: Method, call: Call) -> Grant:
        self._authorize(call)
        return SYSTEM_GRANT

    async def run_unary(self, method: Method, request: Any, call: Call, _interruption: object = None) -> Any:
        try:
            return await method.handler(request, self.admit(method, call))
        except SynodError as error:
            raise self.to_rpc_error(error) from None

    def record_failure(self, _method: Method, _call: Call, _grant: Grant | None, _error: BaseException) -> None: ...

    def to_rpc_error(self, error: SynodError) -> RpcError:
        return to_rpc_error(error)


class _UnaryCall:
    """Serves one unary call. Most calls are unary, so this avoids the overhead of streams."""

    __slots__ = (
        "_admission",
        "_call",
        "_grant",
        "_link",
        "_method",
        "_received",
        "_request",
        "_routed",
        "_task",
        "_writable",
    )

    def __init__(self, method: Method, admission: Admission | _PeerAdmission, call: Call) -> None:
        self._call = call
        self._link = call.link
        self._method = method
        self._admission = admission
        self._received = self._routed = False
        self._grant: Grant | None = None
        self._task: asyncio.Task[Any] | None = None
        self._writable: asyncio.Event | None = None

    def message(self, data: bytes, /) -> None:
        if self._received:
            return
        self._received = True
        method, link = self._method, self._link
        try:
            request = self._request = self._call.request = method.request.FromString(data)
            if method.fast_path is not None:
                grant = self._grant = self._admission.admit(method, self._call)
                if not method.fast_path.begin(request, grant, self, link.came_alone(data)):
                    self._spawn(method.handler(request, grant))
                return
        except AccessDenied:
            pass  # the replica may be behind
        except (DecodeError, RpcError, SynodError) as error:
            self.set_exception(error)
            return
        self._route()

    def _route(self, interruption: InterruptedAt | None = None) -> None:
        self._routed = True
        self._spawn(self._admission.run_unary(self._method, self._request, self._call, interruption))

    def _spawn(self, answer: Awaitable[Any]) -> None:
        self._task = self._link.loop.create_task(self._respond(answer))
        self._task.add_done_callback(self._on_done)

    def half_closed(self) -> None:
        if not self._received:
            self._call.end(Status.INTERNAL, "the call ended without a request")

    def ended(self, _status: Status, _details: str, _trailers: Metadata, /) -> None:
        if self._task is not None:
            self._task.cancel()

    def writable(self) -> None:
        if self._writable is not None:
            self._writable.set()

    async def _respond(self, answer: Awaitable[Message | EncodedResponse]) -> None:
        response = await answer
        if not isinstance(response, EncodedResponse):
            self._link.reply(self._call, response.SerializeToString())
            return
        try:
            if response.body.size <= JOINED_BYTES_MAX:
                self._link.reply(self._call, b"".join(response.body.chunks))
            elif not self._call.done:
                self._writable = asyncio.Event()
                await response.send(self._call, self._writable)
        finally:
            response.release()

    def _on_done(self, task: asyncio.Task[None]) -> None:
        """End the call if its task was cancelled or has failed."""
        if task.cancelled():
            self._call.end(Status.CANCELLED)
        elif (error := task.exception()) is not None:
            self.set_exception(error)

    # As a `Waiter`.

    def done(self) -> bool:
        return self._call.done

    def set_result(self, result: Any, /) -> None:
        fast_path = self._method.fast_path
        assert fast_path is not None
        if fast_path.authorize is not None:
            fast_path.authorize(self._request, self._grant)  # the read barrier passes an error to `set_exception`
        if (response := fast_path.encode(result)) is not None:
            self._link.reply(self._call, response)
        else:
            assert fast_path.finish is not None
            self._spawn(fast_path.finish(self._request, result))

    def set_exception(self, error: BaseException, /) -> None:
        """End the call with an error. A failed call must not stop the replica."""
        if isinstance(error, Interrupted) and not self._call.done:
            resumed = InterruptedAt(error.reason, error.position, self._grant) if type(error) is InterruptedAt else None
            self._route(resumed)
            return
        if not self._routed:
            self._admission.record_failure(self._method, self._call, self._grant, error)
        if isinstance(error, SynodError):
            error = self._admission.to_rpc_error(error)
        if isinstance(error, RpcError):
            self._call.end(error.status, error.details())
        elif isinstance(error, DecodeError):
            self._call.end(Status.INTERNAL, f"the request does not decode: {error}")
        else:
            _LOG.error("%s failed", self._call.path, exc_info=error)
            self._call.end(Status.UNKNOWN, "internal error; see the replica's log")


def retrieve_exception(future: asyncio.Future[Any]) -> None:
    """A done callback for a future that is abandoned when its stream ends, so that asyncio does not log its failure."""
    if not future.cancelled():
        future.exception()


class _StreamingAdapter:
    """Presents a streaming method to the RPC server like a handler from generated gRPC code."""

    response_streaming = True

    def __init__(self, method: Method, admission: Admission) -> None:
        self.request_streaming = method.takes_stream
        self.request_deserializer = method.request.FromString
        self.response_serializer = serialize
        self._method = method
        self._admission = admission
        self.unary_stream = self.stream_stream = self._stream

    def _stream(self, request: Any, context: Any) -> AsyncIterator[Any]:
        caller = CallerInfo(context.invocation_metadata(), context.auth_context(), context.peer(), context.local())
        return self._admission.run_stream(self._method, request, caller)


def serialize(message: Message | SerializedMessage) -> bytes:
    """Encode a response."""
    return message.data if isinstance(message, SerializedMessage) else message.SerializeToString()


def add_to(server: Server, methods: Iterable[Method], admission: Admission) -> None:
    """Register the methods on ``server``."""
    for method in methods:
        if not method.streams:
            server.add_stream(f"/{method.service}/{method.name}", partial(_UnaryCall, method, admission))
        else:
            server.add_registered_method_handlers(method.service, {method.name: _StreamingAdapter(method, admission)})


def add_peer_method(server: Server, method: Method, authorize: Callable[[Call], None]) -> None:
    """Register a unary method with unrestricted access for the callers that ``authorize`` accepts."""
    server.add_stream(f"/{method.service}/{method.name}", partial(_UnaryCall, method, _PeerAdmission(authorize)))
