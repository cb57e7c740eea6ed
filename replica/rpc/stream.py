"""An HTTP/2 stream that carries one gRPC call: its send queue, message reassembly and receiver callbacks."""

from __future__ import annotations

import logging
import zlib
from collections import deque
from collections.abc import Callable
from typing import Any, ClassVar, Final, Protocol

from . import frames
from .bounds import CHUNK_OVERHEAD_BYTES, COPIED_BYTES_MAX, UNSENT_BYTES_MAX
from .frames import DATA, MESSAGE_PREFIX_BYTES
from .headers import NO_RESPONSE, ResponseHead, response_block, trailers_block
from .status import Metadata, RpcError, Status

_LOG = logging.getLogger(__name__)

_OK: Final = Status.OK

_GZIP_OR_ZLIB: Final = 47
"""For `zlib.decompressobj`: the largest window, and either format."""


class Receiver(Protocol):
    """Callbacks for the events of one call.

    An `RpcError` raised by a callback ends the call with its status, and any other exception with `Status.INTERNAL`.
    """

    def message(self, data: bytes, /) -> None:
        """The peer sent a message."""

    def half_closed(self) -> None:
        """Server only: the client has finished sending. A client gets `ended` instead."""

    def ended(self, status: Status, details: str, trailers: Metadata, /) -> None:
        """The call has ended. This is the last callback; it is not invoked after a local `Call.end` or `Call.cancel`.

        A client gets the server's status, and a server gets `Status.CANCELLED` if the client cancelled. Either side may
        also get a connection failure or an expired deadline.
        """

    def writable(self) -> None:
        """`Call.unsent` has dropped back to 0."""


class StreamConnection(Protocol):
    """The part of a connection that a stream uses."""

    client: bool
    emit: Callable[[bytes], object]
    window: int
    sendable_frame_bytes: int
    unsent: int
    buffered: int
    message_bytes_max: int

    def send_headers(self, number: int, block: bytes, *, end: bool) -> None: ...
    def respond_unary(self, stream: Stream, message: bytes, /) -> bool: ...
    def release(self, stream: Stream, /) -> None: ...
    def finish(self, stream: Stream, /) -> None: ...
    def abandon(self, stream: Stream, status: Status, details: str, trailers: Metadata = (), /) -> None: ...
    def drop(self, stream: Stream, status: Status, details: str, /) -> None: ...
    def grant(self, stream: Stream, /) -> None: ...
    def keep(self, stream: Stream, size: int, /) -> None: ...


class _NullReceiver:
    """Ignores all events. Used before a receiver is set and after it is detached."""

    def message(self, data: bytes, /) -> None: ...
    def half_closed(self) -> None: ...
    def ended(self, status: Status, details: str, trailers: Metadata, /) -> None: ...
    def writable(self) -> None: ...


NULL_RECEIVER: Final = _NullReceiver()


class Stream:
    """One call on a connection."""

    __slots__ = (
        "number",
        "receiver",
        "path",
        "metadata",
        "answer",
        "encoding",
        "unsent",
        "done",
        "status",
        "on_partial",
        "_connection",
        "_headers_sent",
        "_window",
        "_send_queue",
        "_ending",
        "_local_closed",
        "_remote_closed",
        "_unacknowledged",
        "_body_left",
        "_parts",
        "_missing",
        "_compressed",
        "_buffered",
        "_paused",
        "_paused_events",
        "_block",
    )

    framed: ClassVar[bool] = True
    """Whether the data of the stream are gRPC messages."""

    def __init__(self, connection: StreamConnection, receiver: Receiver, path: str, metadata: Metadata) -> None:
        self.number = 0
        self.receiver = receiver
        self.path = path
        """The method, as ``/package.Service/Method``."""
        self.metadata = metadata
        """The request metadata."""
        self.answer: ResponseHead | None = None if connection.client else NO_RESPONSE
        """Client: the response headers, once they have arrived."""
        self.encoding = b""
        """The peer's message compression; empty for none."""
        self.unsent = 0
        """Bytes queued because of flow control or a full socket."""
        self.done = False
        """Whether the call has ended."""
        self.status = _OK
        """Server: the status with which the call has ended."""
        self.on_partial: Callable[..., None] | None = None
        """Called after bytes that leave their message incomplete; see `arrival.ArrivalReporter`."""
        self._connection = connection
        self._headers_sent = connection.client
        self._window = 0
        self._send_queue: deque[Any] | tuple[()] = ()
        """The unsent parts of length-prefixed messages."""
        self._ending: bytes | None = None
        """What follows the queued messages: encoded trailers, or empty for a bare END_STREAM."""
        self._local_closed = False
        self._remote_closed = False
        self._unacknowledged = 0
        """Bytes received since the last WINDOW_UPDATE."""
        self._body_left: int | None = None
        """Bytes that the request's ``content-length`` still announces; None if it has none."""
        self._parts: list[bytes] | None = None
        """The chunks of an incomplete message."""
        self._missing = 0
        """Bytes that the message still lacks; 0 if even its prefix is incomplete."""
        self._compressed = False
        self._buffered = 0
        """The approximate memory used by `_parts` and `_paused_events`."""
        self._paused = False
        self._paused_events: deque[Any] | tuple[()] = ()
        """Messages and other callbacks that are deferred while the stream is paused."""
        self._block = b""

    # ---------------------------------------------------------------------------------------------------------- sending

    def send(self, message: bytes) -> None:
        """Send a message without blocking. Does nothing once the call has ended or this side has closed it.

        Unless it is counted in `unsent`, the message reaches the kernel before any callback that is scheduled later
        with ``loop.call_soon``.
        """
        connection = self._connection
        size = len(message) + MESSAGE_PREFIX_BYTES
        if not self._headers_sent:
            self.begin()
        if (
            size <= self._window
            and size <= connection.window
            and size <= connection.sendable_frame_bytes
            and not self._send_queue
        ):
            self._window -= size
            connection.window -= size
            heads = frames.FRAME_AND_PREFIX.pack(
                size >> 8, size & 0xFF, DATA, 0, self.number, 0, size - MESSAGE_PREFIX_BYTES
            )
            if size <= COPIED_BYTES_MAX:
                connection.emit(heads + message)
            else:
                connection.emit(heads)
                connection.emit(message)
        elif self._ending is None and not self.done:
            self._send_queue = self._send_queue or deque()
            self._send_queue.append(frames.MESSAGE_PREFIX.pack(0, len(message)))
            self._send_queue.append(memoryview(message))
            self.unsent += size
            connection.unsent += size
            if self.number:
                connection.release(self)
            if connection.unsent > UNSENT_BYTES_MAX:
                connection.drop(self, Status.RESOURCE_EXHAUSTED, "the peer is not reading its messages")

    def send_head(self, size: int) -> None:
        """Start a message of ``size`` bytes that is too large to buffer. Send its content with `send_part`."""
        self.begin()
        self.send_part(frames.MESSAGE_PREFIX.pack(0, size))

    def send_part(self, part: bytes | memoryview) -> None:
        """Send the next part of a message. The caller waits for `Receiver.writable` while anything is `unsent`."""
        if self._ending is None and not self.done:
            self._enqueue(part)

    def _enqueue(self, data: bytes | memoryview) -> None:
        self._send_queue = self._send_queue or deque()
        self._send_queue.append(data)
        self.unsent += len(data)
        self._connection.unsent += len(data)
        self._connection.release(self)

    def reply(self, message: bytes) -> None:
        """Server: send the last message and end the call with OK, in a single write if possible."""
        if self._headers_sent or not self._connection.respond_unary(self, message):
            self.send(message)
            self.end()

    def begin(self, metadata: Metadata = ()) -> None:
        """Server: send the response headers. Otherwise the first message sends them without metadata."""
        if not self._headers_sent and not self.done:
            self._headers_sent = True
            self._connection.send_headers(self.number, response_block(metadata), end=False)

    def half_close(self) -> None:
        """Client: finish sending. Queued messages are still delivered."""
        assert self._connection.client, "a server ends a call with a status"
        if not self.done and self._ending is None:
            self._ending = b""
            if not self._send_queue and self.number:
                self._connection.finish(self)

    def end(self, status: Status = Status.OK, details: str = "", trailers: Metadata = ()) -> None:
        """Server: end the call with a status, after any queued messages. Raises `ValueError` for invalid trailers."""
        assert not self._connection.client, "a client half-closes or cancels a call"
        if not self.done and self._ending is None:
            self._ending = trailers_block(status, details, trailers, alone=not self._headers_sent)
            self.status = status
            self._headers_sent = True
            if not self._send_queue:
                self._connection.finish(self)

    def cancel(self, status: Status = Status.CANCELLED, details: str = "") -> None:
        """End the call immediately and discard queued messages. Only a server sends the status."""
        self.receiver = NULL_RECEIVER
        if self.done:
            self.forget_waiting()
        else:
            self._connection.abandon(self, status, details)

    # -------------------------------------------------------------------------------------------------------- receiving

    def pause(self) -> None:
        """Stop delivering messages until `resume`. Flow control then applies backpressure to the sender."""
        self._paused = True

    def resume(self) -> None:
        """Undo `pause`, and synchronously deliver what has arrived since."""
        if not self._paused:
            return
        self._paused = False
        while self._paused_events and not self._paused:
            event = self._paused_events.popleft()
            if type(event) is bytes:
                self._keep(-len(event) - CHUNK_OVERHEAD_BYTES)
                self.tell(self.receiver.message, event)
            else:
                self.tell(*event)
        if not self._paused:
            self._connection.grant(self)

    def tell(self, method: Callable[..., None], *arguments: Any) -> None:
        """Invoke a receiver callback, or defer it while the stream is paused."""
        if self._paused:
            self._wait((method, *arguments))
            return
        try:
            method(*arguments)
        except Exception as error:  # noqa: BLE001 - a receiver may raise anything
            self.failed(error)

    def tell_writable(self) -> None:
        """Invoke `Receiver.writable`, even while the stream is paused."""
        try:
            self.receiver.writable()
        except Exception as error:  # noqa: BLE001
            self.failed(error)

    def failed(self, error: Exception) -> None:
        """End the call because its receiver raised ``error``."""
        known = error if isinstance(error, RpcError) else None
        if known is not None:
            try:
                trailers_block(known.status, known.details(), known.trailers, alone=True)
            except ValueError as problem:
                error, known = problem, None
        if known is None:
            _LOG.error("%s: the receiver of the call failed", self.path, exc_info=error)
            known = RpcError(Status.INTERNAL, "the receiver of the call failed; see its log")
        if not self.done:
            receiver = self.receiver
            self._connection.abandon(self, known.status, known.details(), known.trailers)
            try:
                receiver.ended(known.status, known.details(), known.trailers)
            except Exception:  # noqa: BLE001
                _LOG.exception("%s: the receiver of the call failed again", self.path)

    def take(self, data: bytes, start: int, stop: int) -> None:
        """Reassemble messages from DATA bytes. Message and frame boundaries are independent."""
        parts = self._parts
        if parts is not None:
            size = stop - start
            if self._missing > size:
                parts.append(data[start:stop])
                self._missing -= size
                self._keep(size + CHUNK_OVERHEAD_BYTES)
                if self.on_partial is not None and not self.done:
                    self.on_partial(first=False)
                return
            self._parts = None
            self._keep(-sum(map(len, parts)) - CHUNK_OVERHEAD_BYTES * len(parts))
            if self._missing:
                parts.append(data[start : start + self._missing])
                start += self._missing
                self._complete(b"".join(parts))
            else:
                data = parts[0] + data[start:stop]
                start, stop = 0, len(data)
        connection = self._connection
        while stop - start >= MESSAGE_PREFIX_BYTES and not self.done:
            flag, size = frames.MESSAGE_PREFIX.unpack_from(data, start)
            if flag and (flag > 1 or not self.encoding):
                connection.drop(self, Status.INTERNAL, "a message has an invalid compressed flag")
                return
            if size > connection.message_bytes_max:
                text = f"a message of {size} bytes exceeds the limit of {connection.message_bytes_max}"
                connection.drop(self, Status.RESOURCE_EXHAUSTED, text)
                return
            self._compressed = flag == 1
            start += MESSAGE_PREFIX_BYTES
            if start + size > stop:
                self._missing = start + size - stop
                self._parts = [data[start:stop]]
                self._keep(stop - start + CHUNK_OVERHEAD_BYTES)
                if self.on_partial is not None:
                    self.on_partial(first=True)
                return
            self._complete(data[start : start + size])
            start += size
        if start < stop and not self.done:
            self._missing = 0
            self._parts = [data[start:stop]]
            self._keep(stop - start + CHUNK_OVERHEAD_BYTES)

    def _complete(self, message: bytes) -> None:
        """Decompress and deliver a complete message."""
        if self._compressed:
            size_max = self._connection.message_bytes_max
            reader = zlib.decompressobj(_GZIP_OR_ZLIB)
            try:
                message = reader.decompress(message, size_max + 1)
            except zlib.error as error:
                self._connection.drop(self, Status.INTERNAL, f"a message does not decompress: {error}")
                return
            if len(message) > size_max:
                text = f"a decompressed message exceeds the limit of {size_max} bytes"
                self._connection.drop(self, Status.RESOURCE_EXHAUSTED, text)
                return
            if not reader.eof:
                self._connection.drop(self, Status.INTERNAL, "a compressed message is truncated")
                return
        if self._paused:
            self._wait(message)
            self._keep(len(message) + CHUNK_OVERHEAD_BYTES)
        else:
            self.tell(self.receiver.message, message)

    def _wait(self, event: Any) -> None:
        self._paused_events = self._paused_events or deque()
        self._paused_events.append(event)

    def _keep(self, size: int) -> None:
        """Adjust the count of buffered bytes by ``size``."""
        self._buffered += size
        self._connection.keep(self, size)

    def forget_waiting(self) -> None:
        """Discard incomplete and undelivered messages."""
        self._parts = None
        self._paused_events = ()
        self._paused = False
        self._connection.buffered -= self._buffered
        self._buffered = 0

    # Hooks for subclasses.

    def _on_answered(self) -> None:
        """Client: the response headers have arrived."""

    def _on_drained(self) -> None:
        """`unsent` has dropped to 0."""

    def _on_closed(self) -> None:
        """The call has ended."""
