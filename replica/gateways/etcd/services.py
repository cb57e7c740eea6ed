"""How the calls of etcd's clients are served: a method is a coroutine, whether it is asked for by gRPC or as JSON."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

import msgspec
from google.protobuf.message import DecodeError, Message

from replica.client.errors import SynodError
from replica.client.session.connection import Waiter
from replica.node.clients.access import Grant
from replica.rpc import Call, Metadata, RpcError, Server, Status
from replica.transport.security import CertificateFields

from .errors import to_rpc_error
from .responses import EncodedResponse

__all__ = [
    "CallerInfo",
    "Caller",
    "Admission",
    "Method",
    "FastPath",
    "SerializedMessage",
    "add_to",
    "add_peer_method",
    "retrieve_exception",
]

_LOG = logging.getLogger(__name__)

JOINED_BYTES_MAX: Final = 64 << 10
"""An `EncodedResponse` response up to this size is sent in one piece."""

Answer: TypeAlias = Callable[[Any, "Grant | None"], Awaitable[Any]]
Stream: TypeAlias = Callable[[Any, "Grant | None"], AsyncIterator[Any]]
"""What a method is: it gets the request, or an iterator of them, and what the caller may do (None: everything)."""


class SerializedMessage(NamedTuple):
    """A message of a stream that is encoded already."""

    kind: type[Message]
    data: bytes


class FastPath(NamedTuple):
    """A method without a task or a future."""

    begin: Callable[[Any, Grant | None, Waiter, bool], bool]
    """Hands a request to the store for a waiter; the flag says that it came alone. False if it takes more."""
    encode: Callable[[Any], bytes | None]
    """Makes the store's answer the client's; None if that needs `finish`."""
    finish: Callable[[Any, Any], Awaitable[Any]] | None = None
    """Builds the response from the request and the store's answer, in a task."""


class Method(msgspec.Struct, frozen=True, kw_only=True):
    """One method of a service."""

    service: str
    """With its package, as on the wire."""
    name: str
    request: type[Message]
    answer: Answer | None = None
    """For methods with one answer."""
    fast_path: FastPath | None = None
    """The same as `answer` for the requests that come most."""
    stream: Stream | None = None
    """For those with many."""
    takes_stream: bool = False
    """Are there many requests?"""
    json: str = ""
    """Where it is found as JSON, behind ``/v3``."""
    json_aliases: tuple[str, ...] = ()
    """Further such paths."""
    writes: bool = False
    """It counts as a write of its caller; of a stream, so does each request."""
    open: bool = False
    """Everybody may call it, and be told by it who they are."""


class Caller(Protocol):
    """What is known of who calls: a `Call` is one."""

    @property
    def metadata(self) -> Iterable[tuple[str, Any]]:
        """What came with the call."""

    @property
    def auth(self) -> CertificateFields:
        """What the caller's certificate says."""

    @property
    def peer(self) -> str:
        """Where the call comes from."""


class CallerInfo(NamedTuple):
    """The same, told one by one."""

    metadata: Iterable[tuple[str, Any]]
    auth: CertificateFields
    peer: str


class Admission(Protocol):
    """Judges who calls."""

    def admit(self, method: Method, caller: Caller) -> Grant | None:
        """What the caller may do; None: everything. Raises `RpcError` or `SynodError` for whom it does not let in."""

    def answers(self, method: Method, request: Any, caller: Caller) -> AsyncIterator[Any]:
        """What a method with many answers says to a caller who is let in. Raises `RpcError` alone."""


class _Unary:
    """One call with one request and one answer: most are, so it is done without what streams need."""

    __slots__ = ("_asked", "_admit", "_call", "_link", "_method", "_request", "_task", "_writable")

    def __init__(self, method: Method, admit: Callable[[Method, Call], Grant | None], call: Call) -> None:
        self._call = call
        self._link = call.link
        self._method = method
        self._admit = admit
        self._asked = False
        self._task: asyncio.Task[Any] | None = None
        self._writable: asyncio.Event | None = None

    def message(self, data: bytes, /) -> None:
        if self._asked:
            return
        self._asked = True
        method, link = self._method, self._link
        try:
            request = self._request = method.request.FromString(data)
            grant = self._admit(method, self._call)
            if method.fast_path is not None and method.fast_path.begin(request, grant, self, link.came_alone(data)):
                return
        except (DecodeError, RpcError, SynodError) as error:
            self.set_exception(error)
            return
        assert method.answer is not None
        self._spawn(method.answer(request, grant))

    def _spawn(self, answer: Awaitable[Any]) -> None:
        self._task = self._link.loop.create_task(self._answer(answer))
        self._task.add_done_callback(self._answered)

    def half_closed(self) -> None:
        if not self._asked:
            self._call.end(Status.INTERNAL, "the call ended without a request")

    def ended(self, _status: Status, _details: str, _trailers: Metadata, /) -> None:
        if self._task is not None:
            self._task.cancel()

    def writable(self) -> None:
        if self._writable is not None:
            self._writable.set()

    async def _answer(self, answer: Awaitable[Message | EncodedResponse]) -> None:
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

    def _answered(self, task: asyncio.Task[None]) -> None:
        """The response has been sent, or will not be."""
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
        if (response := fast_path.encode(result)) is not None:
            self._link.reply(self._call, response)
        else:
            assert fast_path.finish is not None
            self._spawn(fast_path.finish(self._request, result))

    def set_exception(self, error: BaseException, /) -> None:
        """Tell the client; one call must not cost the others their replica."""
        if isinstance(error, SynodError):
            error = to_rpc_error(error)
        if isinstance(error, RpcError):
            self._call.end(error.status, error.details())
        elif isinstance(error, DecodeError):
            self._call.end(Status.INTERNAL, f"the request does not decode: {error}")
        else:
            _LOG.error("%s failed", self._call.path, exc_info=error)
            self._call.end(Status.UNKNOWN, "the replica failed on this call; its log says how")


def retrieve_exception(future: asyncio.Future[Any]) -> None:
    """A done callback for a future that is abandoned when its stream ends, so that asyncio does not log its failure."""
    if not future.cancelled():
        future.exception()


class _Handler:
    """A method with many answers, as the engine knows those of generated code."""

    response_streaming = True

    def __init__(self, method: Method, admission: Admission) -> None:
        self.request_streaming = method.takes_stream
        self.request_deserializer = method.request.FromString
        self.response_serializer = _serialize
        self._method = method
        self._admission = admission
        self.unary_stream = self.stream_stream = self._stream

    def _stream(self, request: Any, context: Any) -> AsyncIterator[Any]:
        caller = CallerInfo(context.invocation_metadata(), context.auth_context(), context.peer())
        return self._admission.answers(self._method, request, caller)


def _serialize(message: Message | SerializedMessage) -> bytes:
    return message.data if isinstance(message, SerializedMessage) else message.SerializeToString()


def add_to(server: Server, methods: Iterable[Method], admission: Admission) -> None:
    """Serve these on ``server``."""
    for method in methods:
        if method.stream is None:
            server.add_stream(f"/{method.service}/{method.name}", partial(_Unary, method, admission.admit))
        else:
            server.add_registered_method_handlers(method.service, {method.name: _Handler(method, admission)})


def add_peer_method(server: Server, method: Method, vouch: Callable[[Call], None]) -> None:
    """Serve a method with one answer to those for whom ``vouch`` raises no `RpcError`. They may do everything."""
    server.add_stream(f"/{method.service}/{method.name}", partial(_Unary, method, lambda _, call: vouch(call)))
