"""The sans-I/O state machine of an HTTP/2 connection that carries gRPC: parses frames and dispatches events.

**Theory of operation.** `Connection.receive` accepts bytes in arbitrary chunks and synchronously calls the affected
stream's `Receiver` or the connection's `Owner`. These callbacks may call any method except `receive`. Output is passed
synchronously to `Connection.emit`, as whole frames in order. Nothing here reads a clock.

- *Streams.* Client stream identifiers are odd and increasing. A stream is in `_streams` from its first frame until both
  sides have closed it or one has reset it. A frame for any other stream is ignored if it may have been in flight;
  otherwise it is an error.
- *Outbound flow control.* `send` writes if both windows, the frame size and the transport allow it, and queues the
  message otherwise. Queued messages are sent in order, packed into frames as large as allowed.
- *Inbound flow control.* The connection window never closes, so no stream can block another. A stream's window is
  replenished when half is consumed, unless it is paused. `BUFFERED_BYTES_MAX` bounds the total.
- *Errors.* A connection error (`Http2ConnectionError`) sends GOAWAY and ends the connection. A stream error ends only
  its stream, with a gRPC status where one can be sent.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from . import frames
from .bounds import (
    CONNECTION_GRANT_BYTES,
    CONTINUATIONS_MAX,
    CONTROL_FRAMES_MAX,
    CONTROL_PAYLOAD_BYTES_MAX,
    FRAME_BYTES_MAX,
    HEADER_BLOCK_BYTES_MAX,
    HEADERS_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    MESSAGE_BYTES_PER_CONTROL_FRAME,
    SETTINGS_COST,
    STREAM_WINDOW_BYTES,
    STREAMS_MAX,
)
from .frames import (
    ACK,
    DATA,
    END_HEADERS,
    END_STREAM,
    FRAME_AND_PREFIX,
    FRAME_AND_PREFIX_BYTES,
    FRAME_HEADER,
    FRAME_HEADER_BYTES,
    MESSAGE_PREFIX_BYTES,
    PADDED,
    ErrorCode,
)
from .headers import (
    ENCODINGS,
    REQUEST_TRAILERS,
    BlockReader,
    CorruptHeaders,
    HeaderDecodingAborted,
    MalformedHeaders,
    OversizedHeaders,
    Request,
    ResponseHead,
    read_request,
    read_response,
)
from .http import HttpStream
from .sending import GRANT_BYTES, SHUTDOWN_PING, Owner, Sender
from .status import Status
from .stream import NULL_RECEIVER, Stream

_STATUS_OF_CODE: Final[dict[int, Status]] = {
    ErrorCode.REFUSED_STREAM: Status.UNAVAILABLE,
    ErrorCode.CANCEL: Status.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: Status.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: Status.PERMISSION_DENIED,
}
"""The status of a call that was reset. Other error codes map to `Status.INTERNAL`."""

_STATUS_OF_HTTP: Final = {
    400: Status.INTERNAL,
    401: Status.UNAUTHENTICATED,
    403: Status.PERMISSION_DENIED,
    404: Status.UNIMPLEMENTED,
    429: Status.UNAVAILABLE,
    502: Status.UNAVAILABLE,
    503: Status.UNAVAILABLE,
    504: Status.UNAVAILABLE,
}
"""The status of a call that got a non-gRPC response. Other HTTP statuses map to `Status.UNKNOWN`."""


_TLS_ALERT: Final = b"\x15\x03"


class Http2ConnectionError(Exception):
    """A protocol violation by the peer that ends the connection (RFC 9113, section 5.4.1)."""

    def __init__(self, code: ErrorCode, text: str) -> None:
        super().__init__(text)
        self.code = code


class Connection(Sender):
    """One endpoint of an HTTP/2 connection."""

    def __init__(
        self,
        owner: Owner,
        *,
        client: bool,
        emit: Callable[[bytes], object],
        message_bytes_max: int = MESSAGE_BYTES_MAX,
        stream_class: type[Stream] = Stream,
    ) -> None:
        super().__init__(owner, client=client, emit=emit, message_bytes_max=message_bytes_max)
        self._stream_class = stream_class
        self.accept_http: Callable[[HttpStream, Request], None] | None = None
        """Server: handles requests that are not gRPC. If None, they are rejected."""
        self.on_ping: Callable[[bytes], None] = self.acknowledge_ping
        """Handles a PING, and must see to it that `acknowledge_ping` is called."""
        self._received = 0
        """Bytes received since the last connection-level WINDOW_UPDATE."""
        self._granted = 0
        """Bytes received before it."""
        self._send_credit = frames.WINDOW_INITIAL
        """The total connection-level window that the peer has ever granted."""
        self._control_frames = 0
        self._data_bytes_at_tick = 0
        self._partial_frame = b""
        """The start of a frame, buffered until the rest arrives."""
        self._partial_data: tuple[Stream | None, int, int, int] | None = None
        """A partly processed DATA frame: its stream, remaining data bytes, remaining padding, and flags."""
        self._block: list[bytes] | None = None
        """The fragments of a header block that awaits CONTINUATION frames."""
        self._block_head = 0, 0
        self._preface = 0 if client else len(frames.PREFACE)
        self._settings_received = False
        self._requests = BlockReader(read_request) if not client else None
        self._responses = BlockReader(read_response) if client else None

    def open(self) -> None:
        """Send the connection preface and the initial settings."""
        settings = {
            frames.HEADER_TABLE_SIZE: 0,
            frames.INITIAL_WINDOW_SIZE: STREAM_WINDOW_BYTES,
            frames.MAX_FRAME_SIZE: FRAME_BYTES_MAX,
            frames.MAX_HEADER_LIST_SIZE: HEADERS_BYTES_MAX,
        }
        if self.client:
            settings[frames.ENABLE_PUSH] = 0
        else:
            settings[frames.MAX_CONCURRENT_STREAMS] = STREAMS_MAX
        self.emit(
            (frames.PREFACE if self.client else b"")
            + frames.settings(settings)
            + frames.frame(frames.WINDOW_UPDATE, 0, 0, frames.number(frames.WINDOW_MAX - frames.WINDOW_INITIAL))
        )

    @property
    def calls(self) -> int:
        """The number of calls that have not ended."""
        return len(self._streams) + len(self._pending_streams)

    @property
    def received_tls_alert(self) -> bool:
        """Whether the peer sent a TLS alert instead of its preface."""
        return not self._settings_received and self._partial_frame.startswith(_TLS_ALERT)

    @property
    def opened(self) -> bool:
        """Whether the peer's initial SETTINGS frame has arrived."""
        return self._settings_received

    def tick(self) -> None:
        """Reset the control frame allowance. Call this every few seconds."""
        self._control_frames = 0
        self._data_bytes_at_tick = self._data_bytes

    def acknowledge_transfer(self) -> None:
        """Show the peer that this end is alive, if a frame is incomplete.

        On a slow link the peer's keepalive PING waits behind its data, and it would give up before the answer.
        """
        if self._partial_data is not None and self._received and self.failure is None:
            self._replenish(1)  # the rest is kept for further signs of life during the same frame

    def _replenish(self, size: int) -> None:
        self.emit(frames.frame(frames.WINDOW_UPDATE, 0, 0, frames.number(size)))
        self._granted += size
        self._received -= size

    @property
    def received_bytes(self) -> int:
        """The size of the DATA frames that have begun to arrive."""
        return self._granted + self._received

    @property
    def _data_bytes(self) -> int:
        """DATA bytes so far, in both directions."""
        return self._granted + self._received + self._send_credit - self.window

    # -------------------------------------------------------------------------------------------------------- receiving

    def receive(self, data: bytes) -> None:
        """Process received bytes. If `failure` is set afterwards, the caller must close the connection."""
        if self.failure is not None:
            return
        try:
            if self._partial_frame:
                data = self._partial_frame + data
                self._partial_frame = b""
            at = 0
            if self._preface:
                at = self._read_preface(data)
            if self._partial_data is not None:
                at = self._continue_data(data, at)
            at = self._read_frames(data, at)
            if at < len(data):
                self._partial_frame = data[at:]
        except Http2ConnectionError as error:
            self._go_away(0 if self.client else self._last_stream_id, error.code, str(error))
            self.terminate(f"the peer violated the protocol: {error}")

    def _read_preface(self, data: bytes) -> int:
        size = min(self._preface, len(data))
        begin = len(frames.PREFACE) - self._preface
        if data[:size] != frames.PREFACE[begin : begin + size]:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "invalid connection preface")
        self._preface -= size
        return size

    def _read_frames(self, data: bytes, at: int) -> int:
        """Process the frames in ``data``. Return the offset of the incomplete frame to buffer, if any."""
        end, last = len(data), len(data) - FRAME_AND_PREFIX_BYTES
        unpack, streams = FRAME_AND_PREFIX.unpack_from, self._streams
        while end - at >= FRAME_HEADER_BYTES:
            if at <= last:
                # Fast path: the frame holds exactly one message and the receiver is ready for it.
                high, low, kind, flags, number, compressed, length = unpack(data, at)
                size = length + MESSAGE_PREFIX_BYTES
                stop = at + FRAME_HEADER_BYTES + size
                if not kind | compressed and size == high << 8 | low and stop <= end and flags <= END_STREAM:
                    stream = streams.get(number)
                    if (
                        stream is not None
                        and stream.framed
                        and stream._parts is None
                        and stream._body_left is None
                        and not stream._paused
                        and not stream._remote_closed
                        and stream.answer is not None
                        and length <= self.message_bytes_max
                        and self._block is None
                    ):
                        self._received += size
                        stream._unacknowledged += size
                        try:
                            stream.receiver.message(data[at + FRAME_AND_PREFIX_BYTES : stop])
                        except Exception as error:  # noqa: BLE001
                            stream.failed(error)
                        if flags or stream._unacknowledged >= GRANT_BYTES or self._received >= CONNECTION_GRANT_BYTES:
                            self._after_data(stream, flags)
                        at = stop
                        continue
                elif (
                    kind == frames.HEADERS
                    and flags & ~END_STREAM == END_HEADERS
                    and not high
                    and (stop := at + FRAME_HEADER_BYTES + low) <= end
                    and 0 < number <= frames.STREAM_ID_MAX
                    and self._settings_received
                    and self._block is None
                ):
                    # Second fast path: a short header block in a single frame.
                    self._on_header_block(number, flags, data[at + FRAME_HEADER_BYTES : stop])
                    at = stop if self.failure is None else end
                    continue
            high, low, kind, flags, number = FRAME_HEADER.unpack_from(data, at)
            size = high << 8 | low
            start = at + FRAME_HEADER_BYTES
            if not kind:
                if flags & PADDED and start == end:
                    return at  # the Pad Length field has not arrived
                self._begin_data(data, start, size, flags, number & frames.STREAM_ID_MAX)
                at = self._continue_data(data, start + 1 if flags & PADDED else start)
            elif start + size > end:
                self._check_size(kind, size)
                return at
            else:
                at = start + size
                self._on_frame(kind, flags, number & frames.STREAM_ID_MAX, data[start:at])
            if self.failure is not None:
                return end
        return at

    def _after_data(self, stream: Stream, flags: int) -> None:
        """Finish a DATA frame: handle END_STREAM and replenish the receive windows."""
        if self._received >= CONNECTION_GRANT_BYTES:
            self._replenish(self._received)
        if stream.done:
            return
        if flags & END_STREAM:
            self._on_end_stream(stream)
        elif not stream._paused:
            self.grant(stream)
        elif stream._unacknowledged > STREAM_WINDOW_BYTES:
            self.drop(
                stream, Status.INTERNAL, "the peer exceeded the flow-control window", ErrorCode.FLOW_CONTROL_ERROR
            )

    def _begin_data(self, data: bytes, start: int, size: int, flags: int, number: int) -> None:
        """Start a DATA frame on the slow path: one that is incomplete, padded or unexpected."""
        self._check_frame_order(DATA, number)
        if size > FRAME_BYTES_MAX:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, f"a frame of {size} bytes is too large")
        if not number:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "DATA on stream 0")
        padding = 0
        if flags & PADDED:
            padding = data[start] if size else 0
            if padding >= size:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "padding as long as the frame")
        stream = self._streams.get(number)
        if stream is None:
            self._on_unknown_stream(number)
        elif stream._remote_closed:
            self._count_control_frame()
            self.drop(stream, Status.INTERNAL, "DATA after END_STREAM", ErrorCode.STREAM_CLOSED)
            stream = None
        self._received += size
        if stream is not None:
            stream._unacknowledged += size
        missing = size - padding - (1 if flags & PADDED else 0)
        if not missing and not flags & END_STREAM:
            self._count_control_frame()  # an empty frame
        if stream is not None and stream._body_left is not None:
            stream._body_left -= missing
            # Checked before the frame is delivered, because a unary call runs as soon as its message is complete.
            if stream._body_left < 0 or (stream._body_left and flags & END_STREAM):
                self._refuse_length(stream)
        self._partial_data = stream, missing, padding, flags

    def _refuse_length(self, stream: Stream) -> None:
        self._on_malformed_headers(stream.number, "content-length differs from the length of the body")

    def _continue_data(self, data: bytes, at: int) -> int:
        """Process the available bytes of the DATA frame in `_partial_data`."""
        assert self._partial_data is not None
        stream, missing, padding, flags = self._partial_data
        stop = min(at + missing, len(data))
        if stream is not None and not stream.done and stop > at:
            if stream.answer is None:
                text = "the server sent a message before its headers"
                self.drop(stream, Status.INTERNAL, text, ErrorCode.PROTOCOL_ERROR)
            else:
                stream.take(data, at, stop)
        missing -= stop - at
        if not missing:
            skipped = min(padding, len(data) - stop)
            padding -= skipped
            stop += skipped
        if missing or padding:
            self._partial_data = stream, missing, padding, flags
            return stop
        self._partial_data = None
        if stream is not None:
            self._after_data(stream, flags)
        return stop

    def _on_end_stream(self, stream: Stream) -> None:
        if stream.done:
            return
        stream._remote_closed = True
        if self.client:
            self.drop(stream, Status.INTERNAL, "the response ended without a status")
        elif stream._body_left:
            self._refuse_length(stream)
        elif stream._parts is not None:
            self.drop(stream, Status.INTERNAL, "the request ended within a message")
        else:
            stream.tell(stream.receiver.half_closed)

    # ----------------------------------------------------------------------------------------------------- other frames

    def _count_control_frame(self, cost: int = 1) -> None:
        """Enforce the flood limit on frames that cost work but carry no data. Message traffic raises it."""
        self._control_frames += cost
        if self._control_frames <= CONTROL_FRAMES_MAX:
            return
        if (
            self._control_frames
            > CONTROL_FRAMES_MAX + (self._data_bytes - self._data_bytes_at_tick) // MESSAGE_BYTES_PER_CONTROL_FRAME
        ):
            raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "too many pings, settings, resets or empty frames")

    def _check_size(self, kind: int, size: int) -> None:
        """Limit the size of a frame that is buffered until it is complete."""
        if size > FRAME_BYTES_MAX:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, f"a frame of {size} bytes is too large")
        most = HEADER_BLOCK_BYTES_MAX if kind in {frames.HEADERS, frames.CONTINUATION} else CONTROL_PAYLOAD_BYTES_MAX
        if size > most:
            raise Http2ConnectionError(
                ErrorCode.ENHANCE_YOUR_CALM, f"a frame of type {kind} and {size} bytes is too large"
            )

    def _check_frame_order(self, kind: int, number: int) -> None:
        if self._block is not None and (kind != frames.CONTINUATION or number != self._block_head[0]):
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "another frame within a header block")
        if not self._settings_received and kind != frames.SETTINGS:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "the first frame must be SETTINGS")

    def _on_unknown_stream(self, number: int) -> None:
        """Handle a frame for an idle or closed stream."""
        if number > self._last_stream_id or not number & 1:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"stream {number} was never opened")
        if number > self._reset_before and number not in self._reset:
            self._count_control_frame()
            self._reset_stream(number, ErrorCode.STREAM_CLOSED)

    def _on_frame(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        """Handle a complete frame of any type except DATA."""
        if kind == frames.HEADERS and self._block is None and self._settings_received and number:
            if flags & (PADDED | frames.WITH_PRIORITY):
                payload = _without_padding(flags, payload)
                if flags & frames.WITH_PRIORITY:
                    if len(payload) < 5:
                        raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "truncated priority fields in HEADERS")
                    if int.from_bytes(payload[:4], "big") & frames.STREAM_ID_MAX == number:
                        raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "a stream that depends on itself")
                    payload = payload[5:]
            if flags & END_HEADERS:
                self._on_header_block(number, flags, payload)
            else:
                self._block, self._block_head = [payload], (number, flags)
            return
        self._check_frame_order(kind, number)
        self._check_size(kind, len(payload))
        match kind:
            case frames.WINDOW_UPDATE:
                self._on_window_update(number, payload)
            case frames.RST_STREAM:
                self._on_rst_stream(number, payload)
            case frames.PING:
                if number or len(payload) != 8:
                    raise Http2ConnectionError(
                        ErrorCode.PROTOCOL_ERROR if number else ErrorCode.FRAME_SIZE_ERROR, "invalid PING"
                    )
                if not flags & ACK:
                    self._count_control_frame()
                    self.on_ping(payload)
                elif payload == SHUTDOWN_PING and self.going_away:
                    self._refusing = True
                    self._go_away(self._last_stream_id, ErrorCode.NO_ERROR, "")
                    self._notify_if_finished()
            case frames.SETTINGS:
                self._on_settings(number, flags, payload)
            case frames.GOAWAY:
                self._on_goaway(number, payload)
            case frames.CONTINUATION:
                self._on_continuation(flags, payload)
            case frames.HEADERS | frames.PUSH_PROMISE:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "HEADERS on stream 0, or unexpected PUSH_PROMISE")
            case frames.PRIORITY:
                if not number:
                    raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0")
                if len(payload) != 5:
                    raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "PRIORITY with a length other than 5")
            case _:
                return  # unknown frame types are ignored

    def _on_continuation(self, flags: int, payload: bytes) -> None:
        block = self._block
        if block is None:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without HEADERS")
        block.append(payload)
        if len(block) > CONTINUATIONS_MAX or sum(map(len, block)) > HEADER_BLOCK_BYTES_MAX:
            raise Http2ConnectionError(ErrorCode.ENHANCE_YOUR_CALM, "the header block is too large")
        if flags & END_HEADERS:
            self._block = None
            number, first_flags = self._block_head
            self._on_header_block(number, first_flags, b"".join(block))

    def _on_window_update(self, number: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE with a length other than 4")
        size = int.from_bytes(payload, "big") & frames.WINDOW_MAX
        if not number:
            self.window += size
            self._send_credit += size
            if not size or self.window > frames.WINDOW_MAX:
                raise Http2ConnectionError(
                    ErrorCode.FLOW_CONTROL_ERROR if size else ErrorCode.PROTOCOL_ERROR, "an invalid window increment"
                )
            if self._blocked:
                self._release_all()
            return
        stream = self._streams.get(number)
        if stream is None:
            if number > self._last_stream_id:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"stream {number} was never opened")
            return
        if stream._local_closed:
            return  # it has nothing more to send
        if not size or stream._window + size > frames.WINDOW_MAX:
            code = ErrorCode.FLOW_CONTROL_ERROR if size else ErrorCode.PROTOCOL_ERROR
            self._count_control_frame()
            self.drop(stream, Status.INTERNAL, "the peer granted an invalid window increment", code)
            return
        stream._window += size
        if stream._send_queue:
            self.release(stream)

    def _on_rst_stream(self, number: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM with a length other than 4")
        stream = self._streams.get(number)
        if stream is None:
            if number > self._last_stream_id or not number:
                raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"stream {number} was never opened")
            return
        self._count_control_frame()
        code = int.from_bytes(payload, "big")
        if self.client:
            status = _STATUS_OF_CODE.get(code, Status.INTERNAL)
            self._fail_stream(stream, status, f"the server reset the call ({_code_name(code)})")
        else:
            self._fail_stream(stream, Status.CANCELLED, "the client cancelled the call")

    def _on_settings(self, number: int, flags: int, payload: bytes) -> None:
        if number:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "SETTINGS on a stream other than 0")
        if flags & ACK:
            if payload:
                raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS ACK with a payload")
            reader = self._requests or self._responses
            assert reader is not None
            reader.settings_acknowledged = True
            return
        if len(payload) % 6:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "truncated SETTINGS")
        self._count_control_frame(SETTINGS_COST)
        if not self._settings_received:
            self._settings_received = True
            self._streams_max = frames.STREAM_ID_MAX  # unlimited unless the settings say otherwise
        for at in range(0, len(payload), 6):
            name, value = int.from_bytes(payload[at : at + 2], "big"), int.from_bytes(payload[at + 2 : at + 6], "big")
            match name:
                case frames.HEADER_TABLE_SIZE:
                    self._limit_table(value)
                case frames.INITIAL_WINDOW_SIZE:
                    self._change_stream_window(value)
                case frames.MAX_FRAME_SIZE:
                    if not frames.FRAME_SIZE_INITIAL <= value <= frames.FRAME_SIZE_LIMIT:
                        raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"invalid MAX_FRAME_SIZE {value}")
                    self._frame_bytes_max = min(value, FRAME_BYTES_MAX)
                case frames.MAX_CONCURRENT_STREAMS if self.client:
                    self._streams_max = value
                case frames.ENABLE_PUSH if value > (0 if self.client else 1):
                    raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "invalid ENABLE_PUSH")
                case _:
                    pass
        self.emit(frames.frame(frames.SETTINGS, ACK, 0))
        if not self._transport_full:
            self.sendable_frame_bytes = self._frame_bytes_max
            self._release_all()
        self._start_pending()

    def _change_stream_window(self, value: int) -> None:
        if value > frames.WINDOW_MAX:
            raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, f"invalid INITIAL_WINDOW_SIZE {value}")
        change = value - self._stream_window
        self._stream_window = value
        for stream in self._streams.values():
            if not stream._local_closed:
                stream._window += change
                if stream._window > frames.WINDOW_MAX:
                    raise Http2ConnectionError(ErrorCode.FLOW_CONTROL_ERROR, "flow-control window overflow")
                if stream._send_queue:
                    self._blocked[stream] = None

    def _on_goaway(self, number: int, payload: bytes) -> None:
        if number:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "GOAWAY on a stream other than 0")
        if len(payload) < 8:
            raise Http2ConnectionError(ErrorCode.FRAME_SIZE_ERROR, "truncated GOAWAY")
        if not self.client:
            return  # the client's calls continue until it closes the connection
        last = int.from_bytes(payload[:4], "big") & frames.STREAM_ID_MAX
        code, debug_data = int.from_bytes(payload[4:8], "big"), payload[8:].decode("utf-8", "replace")
        first = not self.going_away
        self.going_away = True
        text = "the server is going away, and did not begin the call"
        if code:
            text += f" ({_code_name(code)}{': ' if debug_data else ''}{debug_data})"
        refused = [stream for stream in self._streams.values() if stream.number > last]
        refused += self._pending_streams
        self._pending_streams.clear()
        for stream in refused:
            if not stream.done:
                self._fail_stream(stream, Status.UNAVAILABLE, text)
        if first:
            self.owner.going_away()
        self._notify_if_finished()

    # ---------------------------------------------------------------------------------------------------------- headers

    def _on_header_block(self, number: int, flags: int, block: bytes) -> None:
        """Handle a complete header block. It is always decoded, because it may update the HPACK table."""
        try:
            if self._responses is not None:
                answer = self._responses.known.get(block) or self._responses.read(block)
                stream = self._streams.get(number)
                if stream is None:
                    self._on_unknown_stream(number)
                else:
                    self._on_response(stream, flags, answer)
            else:
                assert self._requests is not None
                request = self._requests.known.get(block) or self._requests.read(block)
                self._on_request(number, flags, request)
        except OversizedHeaders:
            self._on_oversized_headers(number, flags)
        except HeaderDecodingAborted:
            raise Http2ConnectionError(
                ErrorCode.ENHANCE_YOUR_CALM, f"headers of more than {HEADERS_BYTES_MAX} bytes"
            ) from None
        except CorruptHeaders as error:
            raise Http2ConnectionError(ErrorCode.COMPRESSION_ERROR, f"cannot decode headers: {error}") from None
        except MalformedHeaders as error:
            self._on_malformed_headers(number, str(error))

    def _on_oversized_headers(self, number: int, flags: int) -> None:
        self._count_control_frame()
        if not self.client:
            self._on_request(number, flags, _TOO_LONG)
        elif (stream := self._streams.get(number)) is not None:
            text = f"the server's headers have more than {HEADERS_BYTES_MAX} bytes"
            self.drop(stream, Status.RESOURCE_EXHAUSTED, text, ErrorCode.CANCEL)

    def _on_malformed_headers(self, number: int, text: str) -> None:
        self._count_control_frame()
        stream = self._streams.get(number)
        if stream is not None:
            self.drop(stream, Status.INTERNAL, f"malformed headers: {text}", ErrorCode.PROTOCOL_ERROR)
        elif number <= self._last_stream_id:
            self._on_unknown_stream(number)
        elif self.client or not number & 1:
            raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, f"stream {number} cannot be opened")
        else:
            self._last_stream_id = number
            self._reset_stream(number, ErrorCode.PROTOCOL_ERROR)

    def _on_request(self, number: int, flags: int, request: Request) -> None:
        if number <= self._last_stream_id or not number & 1:
            self._on_request_trailers(number, flags, request)
            return
        if request is REQUEST_TRAILERS:
            raise MalformedHeaders("a request without :method, :scheme or :path")
        self._last_stream_id = number
        if self._refusing:
            self._reset_stream(number, ErrorCode.REFUSED_STREAM)
            return
        if len(self._streams) >= STREAMS_MAX:
            self._count_control_frame()
            self._reset_stream(number, ErrorCode.REFUSED_STREAM)
            return
        stream_class = self._stream_class if request.refusal is None else HttpStream
        stream = self._streams[number] = stream_class(self, NULL_RECEIVER, request.path, request.metadata)
        stream.number = number
        stream.encoding = request.encoding
        stream._body_left = request.content_length
        stream._window = self._stream_window
        try:
            if request.refusal is not None:
                assert isinstance(stream, HttpStream)
                if self.accept_http is None or request is _TOO_LONG:
                    stream._remote_closed = bool(flags & END_STREAM)
                    status, text = request.refusal
                    stream.send_response(status, [("content-type", "text/plain"), ("content-length", str(len(text)))])
                    stream.write(b"" if request.method == "HEAD" else text.encode(), last=True)
                    return
                self.accept_http(stream, request)
            elif request.encoding in ENCODINGS:
                self.owner.accept(stream, request)
            else:
                stream.end(Status.UNIMPLEMENTED, f"{request.encoding.decode('latin-1')} compression is not supported")
                return
        except Exception as error:  # noqa: BLE001
            stream.failed(error)
        if flags & END_STREAM:
            self._on_end_stream(stream)

    def _on_request_trailers(self, number: int, flags: int, fields: Request) -> None:
        """Handle headers on an existing stream: request trailers, which gRPC does not use."""
        stream = self._streams.get(number)
        if stream is None:
            self._on_unknown_stream(number)
        elif stream._remote_closed:
            self.drop(stream, Status.INTERNAL, "HEADERS after END_STREAM", ErrorCode.STREAM_CLOSED)
        elif not flags & END_STREAM:
            self.drop(stream, Status.INTERNAL, "request trailers without END_STREAM", ErrorCode.PROTOCOL_ERROR)
        elif fields is not REQUEST_TRAILERS:
            self._on_malformed_headers(number, "request trailers are too long, or have pseudo-header fields")
        else:
            self._on_end_stream(stream)

    def _on_response(self, stream: Stream, flags: int, answer: ResponseHead) -> None:
        if stream.answer is None:
            if answer.http_status is None:
                raise MalformedHeaders("a response without :status")
            if answer.http_status < 200:
                return  # an informational (1xx) response
            if not answer.is_grpc and answer.status is None:
                status = _STATUS_OF_HTTP.get(answer.http_status, Status.UNKNOWN)
                self.drop(stream, status, f"the peer does not speak gRPC: HTTP status {answer.http_status}")
                return
            stream.answer = answer
            stream.encoding = answer.encoding
            if not flags & END_STREAM:
                stream._on_answered()
                return
        elif answer.http_status is not None or not flags & END_STREAM:
            raise MalformedHeaders("trailers with :status or without END_STREAM")
        status, details = answer.status or Status.OK, answer.details
        if answer.status is None:
            status, details = Status.UNKNOWN, "the response ended without a status"
        elif status is Status.OK and stream._parts is not None:
            status, details = Status.INTERNAL, "the response ended within a message"
        stream._remote_closed = True
        if not stream._local_closed:
            self._reset_stream(stream.number, ErrorCode.NO_ERROR)
        self._close_stream(stream)
        stream.tell(stream.receiver.ended, status, details, answer.metadata)


_TOO_LONG: Final = Request(
    path="",
    metadata=(),
    timeout_s=None,
    refusal=(431, f"The headers have more than {HEADERS_BYTES_MAX} bytes.\n"),
    encoding=b"",
)

_CODES: Final = frozenset(ErrorCode)


def _code_name(code: int) -> str:
    return ErrorCode(code).name if code in _CODES else str(code)


def _without_padding(flags: int, payload: bytes) -> bytes:
    if not flags & PADDED:
        return payload
    if not payload or payload[0] >= len(payload):
        raise Http2ConnectionError(ErrorCode.PROTOCOL_ERROR, "padding as long as the frame")
    return payload[1 : len(payload) - payload[0]]
