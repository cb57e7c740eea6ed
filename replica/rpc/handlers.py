"""Runs ``grpc.aio``-style server handlers on a `Server`, with one task per call.

A handler gets a request (or an asynchronous iterator of requests) and a context. It is cancelled when the client
cancels, the deadline passes or the connection ends.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple, NoReturn, Self

from .bounds import READ_AHEAD_BYTES
from .call import Call
from .link import SocketAddress
from .status import Metadata, RpcError, Status, status_of

_LOG = logging.getLogger(__name__)

_IDENTITIES: Final = ("x509_subject_alternative_name", "x509_common_name")


class CallDetails(NamedTuple):
    """The argument with which a generic handler decides whether it serves a method."""

    method: str
    invocation_metadata: Metadata


class Field(NamedTuple):
    """One metadata entry."""

    key: str
    value: str | bytes


def end_of_stream() -> Any:
    """Return ``grpc.aio.EOF``, which callers of ``read`` expect at the end of a stream."""
    from grpc.aio import EOF

    return EOF


class Inbox:
    """A queue of unread messages. It pauses the call while it holds more than `READ_AHEAD_BYTES`."""

    __slots__ = ("closed", "_messages", "_size", "_call", "_waiter")

    def __init__(self) -> None:
        self.closed = False
        self._messages: deque[bytes] = deque()
        self._size = 0
        self._call: Call | None = None
        self._waiter: asyncio.Future[None] | None = None

    def put(self, call: Call, message: bytes) -> None:
        """Add a received message."""
        self._messages.append(message)
        self._size += len(message)
        if self._size > READ_AHEAD_BYTES:
            self._call = call
            call.pause()
        self._wake()

    def close(self) -> None:
        """Mark the end of the stream."""
        self.closed = True
        self._wake()

    def _wake(self) -> None:
        waiter, self._waiter = self._waiter, None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    async def get(self) -> bytes | None:
        """Return the next message, or None at the end of the stream. Supports one reader at a time."""
        while not self._messages:
            if self.closed:
                return None
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        message = self._messages.popleft()
        self._size -= len(message)
        if self._call is not None and not self._messages:
            call, self._call = self._call, None
            call.resume()
        return message


class _Requests:
    """The requests of a stream. Unlike a generator, it can be read on after a reader was cancelled."""

    def __init__(self, inbox: Inbox, deserialize: Callable[[bytes], Any]) -> None:
        self._inbox = inbox
        self._deserialize = deserialize

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        if (message := await self._inbox.get()) is None:
            raise StopAsyncIteration
        return self._deserialize(message)


def pairs(metadata: Iterable[Any] | None) -> Metadata:
    """Convert any form of metadata that grpcio accepts to `Metadata`."""
    return tuple((key, value) for key, value in metadata or ())


class Context:
    """Runs one handler and serves as its ``grpc.aio.ServicerContext``."""

    def __init__(self, call: Call, handler: Any) -> None:
        self._call = call
        self._handler = handler
        self._inbox = Inbox()
        self._code = Status.OK
        self._details = ""
        self._trailers: Metadata = ()
        self._callbacks: list[Callable[[Any], object]] = []
        self._cancelled = False
        self.task = call.link.loop.create_task(self._run())

    # ----------------------------------------------------------------------------------------------------- the receiver

    def message(self, data: bytes) -> None:
        """Queue a request."""
        self._inbox.put(self._call, data)

    def half_closed(self) -> None:
        """End the request stream."""
        self._inbox.close()

    def ended(self, _status: Status, _details: str, _trailers: Metadata) -> None:
        """Cancel the handler."""
        self._cancelled = True
        self.task.cancel()

    def writable(self) -> None:
        """Do nothing: writers await `Call.drained`."""

    # ---------------------------------------------------------------------------------------------------------- running

    async def _run(self) -> None:
        try:
            try:
                await self._invoke_handler()
            except RpcError as error:
                self._call.end(error.status, error.details(), error.trailers)
        except asyncio.CancelledError:
            self._call.end(Status.CANCELLED, "the handler was cancelled")
        except NotImplementedError:  # what a generated servicer does for a method that is not overridden
            self._call.end(Status.UNIMPLEMENTED, f"{self._call.path} is not implemented")
        except Exception:  # noqa: BLE001 - a handler may raise anything
            if not self._call.done:
                _LOG.exception("%s: the handler failed", self._call.path)
                self._call.end(Status.UNKNOWN, "the handler failed; see the server's log")
        finally:
            for callback in self._callbacks:
                callback(self)

    async def _invoke_handler(self) -> None:
        handler = self._handler
        kinds = (
            "stream" if streaming else "unary" for streaming in (handler.request_streaming, handler.response_streaming)
        )
        request = _Requests(self._inbox, self._deserialize) if handler.request_streaming else await self._request()
        if not (handler.request_streaming or handler.response_streaming):
            self._call.request = request
        response = getattr(handler, "_".join(kinds))(request, self)
        if hasattr(response, "__aiter__"):
            try:
                async for message in response:
                    await self.write(message)
            finally:
                if hasattr(response, "aclose"):
                    await response.aclose()  # run the generator's cleanup now
        elif not hasattr(response, "__await__"):
            raise TypeError(f"the handler of {self._call.path} is not asynchronous")
        else:
            response = await response
            if not handler.response_streaming and not self._call.done and self._code is Status.OK:
                await self.write(response)
        self._call.end(self._code, self._details, self._trailers)

    async def _request(self) -> Any:
        message = await self._inbox.get()
        if message is None:
            raise RpcError(Status.INTERNAL, "the call ended without a request")
        return self._deserialize(message)

    def _deserialize(self, message: bytes) -> Any:
        read = self._handler.request_deserializer
        if read is None:
            return message
        try:
            return read(message)
        except Exception as error:  # noqa: BLE001 - a deserializer may raise anything
            raise RpcError(Status.INTERNAL, f"the request does not decode: {error}") from None

    # -------------------------------------------------------------------------------------------------- ServicerContext

    async def read(self) -> Any:
        """Return the next request, or ``grpc.aio.EOF``."""
        message = await self._inbox.get()
        return end_of_stream() if message is None else self._deserialize(message)

    async def write(self, message: Any) -> None:
        """Send a response and wait until flow control has released it."""
        write = self._handler.response_serializer
        call = self._call
        call.send(message if write is None else write(message))
        if call.unsent:
            await call.drained()

    async def send_initial_metadata(self, initial_metadata: Any) -> None:
        """Send the response headers. Call this before the first response."""
        self._call.begin(pairs(initial_metadata))

    async def abort(self, code: Any, details: str = "", trailing_metadata: Any = ()) -> NoReturn:
        """End the call with an error, and raise `RpcError` to stop the handler."""
        error = RpcError(status_of(code), details, pairs(trailing_metadata) or self._trailers)
        self._call.end(error.status, details, error.trailers)
        raise error

    def set_code(self, code: Any) -> None:
        """Set the status code that the call will end with."""
        self._code = status_of(code)

    def set_details(self, details: str) -> None:
        """Set the status message."""
        self._details = details

    def set_trailing_metadata(self, trailing_metadata: Any) -> None:
        """Set the metadata to send with the status."""
        self._trailers = pairs(trailing_metadata)

    def code(self) -> Status:
        """Return the value from `set_code`."""
        return self._code

    def details(self) -> str:
        """Return the value from `set_details`."""
        return self._details

    def trailing_metadata(self) -> Metadata:
        """Return the value from `set_trailing_metadata`."""
        return self._trailers

    def set_compression(self, compression: Any) -> None:
        """Do nothing: responses are never compressed."""

    def disable_next_message_compression(self) -> None:
        """Do nothing: responses are never compressed."""

    def invocation_metadata(self) -> tuple[Field, ...]:
        """Return the request metadata."""
        return tuple(Field(key, value) for key, value in self._call.metadata)

    def peer(self) -> str:
        """Return the client's address."""
        return self._call.peer

    def local(self) -> SocketAddress | None:
        """Return the address to which the client connected. grpcio's context has no such method."""
        return self._call.local

    @property
    def call(self) -> Call:
        """The underlying call. grpcio's context has no such property."""
        return self._call

    def auth_context(self) -> dict[str, list[bytes]]:
        """Return the fields of the client's certificate."""
        return self._call.auth

    def peer_identity_key(self) -> str | None:
        """Return the key of `auth_context` that identifies the client."""
        return next((name for name in _IDENTITIES if name in self._call.auth), None)

    def peer_identities(self) -> list[bytes] | None:
        """Return the identities in the client's certificate."""
        key = self.peer_identity_key()
        return None if key is None else self._call.auth[key]

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline, or None if there is none."""
        return self._call.time_remaining()

    def cancelled(self) -> bool:
        """Return True if the client, the deadline or a connection failure ended the call."""
        return self._cancelled

    def done(self) -> bool:
        """Return True if the call has ended."""
        return self._call.done

    def add_done_callback(self, callback: Callable[[Any], object]) -> None:
        """Call ``callback`` with this context when the handler has finished."""
        self._callbacks.append(callback)
