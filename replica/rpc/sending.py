"""The send side of an HTTP/2 connection: opening streams, outbound flow control, and closing streams.

`connection` has the receive side and the theory of operation.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Any, Final, Protocol

from . import frames
from .bounds import BUFFERED_BYTES_MAX, RESETS_REMEMBERED_MAX, STREAM_WINDOW_BYTES, STREAMS_MAX
from .frames import DATA, END_HEADERS, END_STREAM, FRAME_HEADER, MESSAGE_PREFIX_BYTES, ErrorCode
from .headers import EMPTY_TABLE_UPDATE, TABLE_BYTES_INITIAL, Request, response_block, trailers_block
from .status import Metadata, Status
from .stream import NULL_RECEIVER, Stream

GRANT_BYTES: Final = STREAM_WINDOW_BYTES // 2
"""Consumed bytes after which a stream's receive window is replenished."""

_STREAMS_ASSUMED: Final = 100
"""The limit on concurrent streams until the server's SETTINGS arrive."""

SHUTDOWN_PING: Final = b"farewell"
"""The PING sent after the first GOAWAY. Its ACK proves that the client has seen the GOAWAY."""

_RESPONSE_HEADERS: Final = response_block(())
_TRAILERS: Final = trailers_block(Status.OK, "", (), alone=False)
"""The pre-encoded headers and trailers of a successful response. Each is shorter than 256 bytes."""


class Owner(Protocol):
    """Receives connection-level events."""

    def accept(self, stream: Any, request: Request, /) -> None:
        """Server: set the receiver of a new call, or end the call."""

    def going_away(self, /) -> None:
        """Client: the server has sent GOAWAY."""

    def last_call_ended(self, /) -> None:
        """The last call of a connection that is shutting down has ended."""


class Sender:
    """The stream table and the outbound flow-control state of a connection."""

    def __init__(self, owner: Owner, *, client: bool, emit: Callable[[bytes], object], message_bytes_max: int) -> None:
        self.client = client
        self.emit = emit
        """Receives the bytes to send."""
        self.failure: str | None = None
        """Why the connection has ended, if it has."""
        self.window = frames.WINDOW_INITIAL
        """The connection-level send window."""
        self.sendable_frame_bytes = frames.FRAME_SIZE_INITIAL
        """The largest frame that can be sent now; 0 while the transport is full."""
        self.unsent = 0
        """Bytes queued for sending, over all streams."""
        self.buffered = 0
        """Memory used by incomplete and undelivered messages."""
        self.message_bytes_max = message_bytes_max
        self.going_away = False
        """Whether the connection is shutting down."""
        self._refusing = False
        """Whether the client has acknowledged the shutdown, so that new streams are refused."""
        self.owner = owner
        self._streams: dict[int, Stream] = {}
        self._pending_streams: deque[Stream] = deque()
        """Calls that wait because the server's limit on concurrent streams is reached."""
        self._streams_max = _STREAMS_ASSUMED if client else STREAMS_MAX
        self._blocked: OrderedDict[Stream, None] = OrderedDict()
        """Streams blocked by the connection window or the transport, not by their own window, in FIFO order."""
        self._last_stream_id = -1 if client else 0
        self._reset: dict[int, None] = {}
        """Locally reset streams for which frames may still be in flight."""
        self._reset_before = 0
        """The highest stream identifier evicted from `_reset`."""
        self._frame_bytes_max = frames.FRAME_SIZE_INITIAL
        self._transport_full = False
        self._stream_window = frames.WINDOW_INITIAL
        self._table_bytes = TABLE_BYTES_INITIAL
        """The size of our HPACK table as the peer's decoder knows it. Nothing is ever put into the table."""
        self._table_update_due = False

    # ------------------------------------------------------------------------------------------------------- the client

    def start(self, stream: Stream, block: bytes) -> None:
        """Start a call with an encoded `headers.request_block`."""
        if self._pending_streams or len(self._streams) >= self._streams_max:
            stream._block = block
            self._pending_streams.append(stream)
        else:
            self._start(stream, block)

    def start_unary(self, stream: Stream, block: bytes, message: bytes) -> None:
        """Start a call with its only message, in a single write if possible."""
        size = len(message) + MESSAGE_PREFIX_BYTES
        if (
            self._pending_streams
            or len(self._streams) >= self._streams_max
            or size > self.window
            or size > self._stream_window
            or size > self.sendable_frame_bytes
            or len(block) > self._frame_bytes_max
            or self._table_update_due
        ):
            self.start(stream, block)
            stream.send(message)
            stream.half_close()
            return
        self._last_stream_id = number = self._last_stream_id + 2
        stream.number = number
        stream._local_closed = True
        stream._ending = b""
        self._streams[number] = stream
        self.window -= size
        length = len(block)
        self.emit(
            FRAME_HEADER.pack(length >> 8, length & 0xFF, frames.HEADERS, END_HEADERS, number)
            + block
            + frames.FRAME_AND_PREFIX.pack(
                size >> 8, size & 0xFF, DATA, END_STREAM, number, 0, size - MESSAGE_PREFIX_BYTES
            )
            + message
        )

    def _start(self, stream: Stream, block: bytes) -> None:
        self._last_stream_id = stream.number = self._last_stream_id + 2
        stream._window = self._stream_window
        self._streams[stream.number] = stream
        self.send_headers(stream.number, block, end=False)
        if stream._send_queue:
            self.release(stream)
        elif stream._ending is not None:
            self.finish(stream)

    def _start_pending(self) -> None:
        while self._pending_streams and len(self._streams) < self._streams_max and not self.going_away:
            stream = self._pending_streams.popleft()
            self._start(stream, stream._block)

    @property
    def exhausted(self) -> bool:
        """Whether the stream identifiers are used up."""
        return self._last_stream_id >= frames.STREAM_ID_MAX - 2

    # ---------------------------------------------------------------------------------------------------------- sending

    def send_headers(self, number: int, block: bytes, *, end: bool) -> None:
        """Send a header block on a stream."""
        if self._table_update_due:
            self._table_update_due = False
            block = EMPTY_TABLE_UPDATE + block
        self.emit(frames.headers(number, block, end=end, frame_bytes_max=self._frame_bytes_max))

    def _limit_table(self, size: int) -> None:
        """Apply the peer's HPACK table limit. The next block must signal a reduction (RFC 7541, 4.2)."""
        if size < self._table_bytes:
            self._table_bytes = 0
            self._table_update_due = True

    def respond_unary(self, stream: Stream, message: bytes) -> bool:
        """Send headers, message and trailers in one write. If that is not possible, send nothing and return False."""
        size = len(message) + MESSAGE_PREFIX_BYTES
        if size > stream._window or size > self.window or size > self.sendable_frame_bytes or not stream._remote_closed:
            return False
        if self._table_update_due:
            return False
        self.window -= size
        stream._headers_sent = stream._local_closed = True
        stream._ending = _TRAILERS
        stream.receiver = (
            NULL_RECEIVER  # break the reference cycle, so that both are freed without the garbage collector
        )
        number = stream.number
        self.emit(
            b"".join(
                (
                    FRAME_HEADER.pack(0, len(_RESPONSE_HEADERS), frames.HEADERS, END_HEADERS, number),
                    _RESPONSE_HEADERS,
                    frames.FRAME_AND_PREFIX.pack(
                        size >> 8, size & 0xFF, DATA, 0, number, 0, size - MESSAGE_PREFIX_BYTES
                    ),
                    message,
                    FRAME_HEADER.pack(0, len(_TRAILERS), frames.HEADERS, END_HEADERS | END_STREAM, number),
                    _TRAILERS,
                )
            )
        )
        self._close_stream(stream)
        return True

    def release(self, stream: Stream) -> None:
        """Send as much of a stream's queue as flow control allows."""
        queue = stream._send_queue
        while queue and (capacity := min(stream._window, self.window, self.sendable_frame_bytes)) > 0:
            parts, size = [], 0
            while queue and size < capacity:
                front = queue[0]
                if len(front) <= capacity - size:
                    parts.append(queue.popleft())
                else:
                    parts.append(front[: capacity - size])
                    queue[0] = front[capacity - size :]
                size += len(parts[-1])
            stream._window -= size
            self.window -= size
            stream.unsent -= size
            self.unsent -= size
            flags = 0
            if not queue and stream._ending == b"":
                flags, stream._local_closed, stream._window = END_STREAM, True, 0
            self.emit(FRAME_HEADER.pack(size >> 8, size & 0xFF, DATA, flags, stream.number))
            for part in parts:
                self.emit(part)
        if queue:
            if stream._window > 0:
                self._blocked[stream] = None
            else:
                self._blocked.pop(stream, None)
            return
        self._blocked.pop(stream, None)
        if stream._ending is None:
            stream._on_drained()
            stream.tell_writable()
        elif not stream._local_closed:
            self.finish(stream)
        elif not self.client:
            self._response_sent(stream)

    def finish(self, stream: Stream) -> None:
        """Close the local side of a stream, with trailers or an empty END_STREAM frame."""
        assert stream._ending is not None
        stream._local_closed = True
        stream._window = 0
        if stream._ending:
            self.send_headers(stream.number, stream._ending, end=True)
        else:
            self.emit(frames.frame(DATA, END_STREAM, stream.number))
        if not self.client:
            self._response_sent(stream)

    def _response_sent(self, stream: Stream) -> None:
        """Server: the response is complete, so the rest of the request is not needed."""
        if not stream._remote_closed:
            self._reset_stream(stream.number, ErrorCode.NO_ERROR)
        self._close_stream(stream)

    def abandon(self, stream: Stream, status: Status, details: str, trailers: Metadata = ()) -> None:
        """End a call immediately. A gRPC server sends the status; otherwise the stream is reset with CANCEL."""
        stream.status = status
        if not stream.number:
            if stream in self._pending_streams:  # otherwise it is about to fail with its connection
                self._pending_streams.remove(stream)
        elif self.client or not stream.framed:
            self._reset_stream(stream.number, ErrorCode.CANCEL)
        else:
            block = trailers_block(status, details, trailers, alone=not stream._headers_sent)
            self.send_headers(stream.number, block, end=True)
            if not stream._remote_closed:
                self._reset_stream(stream.number, ErrorCode.NO_ERROR)
        stream.forget_waiting()
        self._close_stream(stream)

    def grant(self, stream: Stream) -> None:
        """Replenish a stream's receive window if enough of it is consumed."""
        if stream._unacknowledged >= GRANT_BYTES and not stream._remote_closed and not stream.done:
            self.emit(frames.frame(frames.WINDOW_UPDATE, 0, stream.number, frames.number(stream._unacknowledged)))
            stream._unacknowledged = 0

    def ping(self) -> None:
        """Send a keepalive PING."""
        self.emit(frames.frame(frames.PING, 0, 0, b"are you?"))

    def acknowledge_ping(self, payload: bytes) -> None:
        """Answer the peer's PING, unless the connection has ended."""
        if self.failure is None:
            self.emit(frames.frame(frames.PING, frames.ACK, 0, payload))

    def keep(self, stream: Stream, size: int) -> None:
        """Adjust the count of buffered bytes by ``size``, and fail the stream if it exceeds the limit."""
        self.buffered += size
        if self.buffered > BUFFERED_BYTES_MAX and size > 0:
            self.drop(stream, Status.RESOURCE_EXHAUSTED, "too much is waiting to be read on this connection")

    def transport_full(self) -> None:
        """Stop sending DATA frames until `transport_free`."""
        self._transport_full = True
        self.sendable_frame_bytes = 0

    def transport_free(self) -> None:
        """Resume sending DATA frames."""
        self._transport_full = False
        self.sendable_frame_bytes = self._frame_bytes_max
        self._release_all()

    def _release_all(self) -> None:
        while self._blocked and self.window > 0 and self.sendable_frame_bytes > 0:
            stream, _ = self._blocked.popitem(last=False)
            self.release(stream)  # if still blocked, it moves to the end of the queue

    def _reset_stream(self, number: int, code: ErrorCode) -> None:
        self.emit(frames.frame(frames.RST_STREAM, 0, number, frames.number(code)))
        reset = self._reset
        reset[number] = None
        if len(reset) > RESETS_REMEMBERED_MAX:
            oldest = next(iter(reset))
            del reset[oldest]
            self._reset_before = max(self._reset_before, oldest)

    # ---------------------------------------------------------------------------------------------------------- closing

    def _close_stream(self, stream: Stream) -> None:
        """Mark a stream as closed and release its resources."""
        self._streams.pop(stream.number, None)
        stream.done = True
        stream._window = 0
        if stream._parts is not None and not stream._paused_events:
            stream.forget_waiting()
        if stream._send_queue:
            stream._send_queue = ()
            self.unsent -= stream.unsent
            stream.unsent = 0
            self._blocked.pop(stream, None)
        stream._on_closed()
        if self._pending_streams:
            self._start_pending()
        if self.going_away:
            self._notify_if_finished()

    def _notify_if_finished(self) -> None:
        # A server waits for the client's acknowledgement, because a new call may be in flight.
        acknowledged = self.going_away if self.client else self._refusing
        if acknowledged and not self._streams and not self._pending_streams and self.failure is None:
            self.owner.last_call_ended()

    def drop(self, stream: Stream, status: Status, details: str, code: ErrorCode | None = None) -> None:
        """Fail a call and notify both sides. With ``code`` the peer gets RST_STREAM instead of the status."""
        if stream.done:
            return
        if code is None:
            self.abandon(stream, status, details)
            stream.tell(stream.receiver.ended, status, details, ())
        else:
            self._reset_stream(stream.number, code)
            self._fail_stream(stream, status, details)

    def _fail_stream(self, stream: Stream, status: Status, details: str) -> None:
        """Close a stream, discard its undelivered messages and notify its receiver. Sends nothing for it."""
        stream.status = status
        stream.forget_waiting()
        self._close_stream(stream)
        stream.tell(stream.receiver.ended, status, details, ())

    def terminate(self, text: str, status: Status = Status.UNAVAILABLE) -> None:
        """End the connection and fail all its calls: with ``status`` on a client, CANCELLED on a server."""
        if self.failure is None:
            self.failure = text
        self.going_away = True
        if not self.client:
            status = Status.CANCELLED
        waiting = [*self._streams.values(), *self._pending_streams]
        self._pending_streams.clear()
        for stream in waiting:
            if not stream.done:
                self._fail_stream(stream, status, text)

    def shut_down(self) -> None:
        """Server: start a graceful shutdown with GOAWAY and PING (RFC 9113, section 6.8)."""
        if not self.going_away:
            self.going_away = True
            self._go_away(frames.STREAM_ID_MAX, ErrorCode.NO_ERROR, "")
            self.emit(frames.frame(frames.PING, 0, 0, SHUTDOWN_PING))

    def _go_away(self, last: int, code: ErrorCode, text: str) -> None:
        payload = frames.number(last) + frames.number(code) + text.encode()
        self.emit(frames.frame(frames.GOAWAY, 0, 0, payload))
