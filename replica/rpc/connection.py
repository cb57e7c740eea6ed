"""One connection of HTTP/2 with gRPC on it, as a pure machine: bytes in, events out, bytes out. No I/O, no clock.

**Theory of operation.** `Connection.receive` takes bytes as they come, in any pieces. What they say is told at once, by
calling the `Receiver` of the stream that it concerns, or the connection's `Owner`; these may call back into any method
but `receive`. What is to be sent goes to `Connection.emit`, whole frames in order, while the call that causes it runs.

- *Streams.* The client's numbers are odd and rise. A stream is in `_streams` from its first frame until neither side
  has anything to say, or one has reset it; all others are over, and what still arrives for one is dropped if it may
  have been under way, else it is an offence.
- *Flow control towards the peer.* `send` writes when both windows, the frame size and the transport allow it, and holds
  the message otherwise. Held messages leave in order; a frame takes as much of them as it may.
- *Flow control towards us.* The connection's window never closes, so that no stream can hold up another one. Each
  stream's is granted anew in halves, unless its reader pauses. `KEPT_BYTES_MAX` bounds what all of that can add up to.
- *Errors.* `Offence` ends the connection with a GOAWAY that carries its code; everything smaller ends a stream, with a
  status where there is one to tell it to.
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
    BOTH_HEADS,
    BOTH_HEADS_BYTES,
    DATA,
    END_HEADERS,
    END_STREAM,
    HEAD,
    HEAD_BYTES,
    MESSAGE_HEAD_BYTES,
    PADDED,
    Code,
)
from .headers import (
    ENCODINGS,
    Answer,
    BlockReader,
    CorruptHeaders,
    EndlessHeaders,
    MalformedHeaders,
    OversizedHeaders,
    Request,
    read_answer,
    read_request,
)
from .http import HttpStream
from .sending import GRANT_BYTES, LAST_PING, Owner, Sender
from .status import Status
from .stream import SILENT, Stream

_STATUS_OF_CODE: Final = {
    Code.REFUSED_STREAM: Status.UNAVAILABLE,
    Code.CANCEL: Status.CANCELLED,
    Code.ENHANCE_YOUR_CALM: Status.RESOURCE_EXHAUSTED,
    Code.INADEQUATE_SECURITY: Status.PERMISSION_DENIED,
}
"""What a call ends with that was reset; `Status.INTERNAL` for all other codes."""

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
"""What a call ends with that something else than gRPC answered; `Status.UNKNOWN` for all others."""


_TLS_ALERT: Final = b"\x15\x03"


class Offence(Exception):
    """The peer broke the protocol in a way that ends the connection."""

    def __init__(self, code: Code, text: str) -> None:
        super().__init__(text)
        self.code = code


class Connection(Sender):
    """One end of a connection."""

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
        """Server: takes the requests that are not gRPC. Without it they are refused."""
        self._received = 0
        """Bytes that the window of the connection was not granted for anew."""
        self._granted = 0
        """What it was granted for."""
        self._allowed = frames.WINDOW_INITIAL
        """All that the peer ever took."""
        self._controls = 0
        self._moved_before = 0
        self._tail = b""
        """The beginning of a frame that is kept until the rest is there."""
        self._rest: tuple[Stream | None, int, int, int] | None = None
        """A frame whose beginning is dealt with: its stream, the bytes to come, padding to come, flags."""
        self._block: list[bytes] | None = None
        """A header block that is to be continued."""
        self._block_of = 0, 0
        self._preface = 0 if client else len(frames.PREFACE)
        self._settled = False
        self._requests = BlockReader(read_request) if not client else None
        self._answers = BlockReader(read_answer) if client else None

    def open(self) -> None:
        """Say what a connection begins with."""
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
        """Calls that are not over."""
        return len(self._streams) + len(self._starting)

    @property
    def met_tls(self) -> bool:
        """Did the peer answer with an alert of TLS?"""
        return not self._settled and self._tail.startswith(_TLS_ALERT)

    @property
    def opened(self) -> bool:
        """Has the peer begun as it must, with its settings?"""
        return self._settled

    def tick(self) -> None:
        """To be called every few seconds: what a peer may do only so often begins anew."""
        self._controls = 0
        self._moved_before = self._moved

    @property
    def _moved(self) -> int:
        """Bytes of messages so far, both ways."""
        return self._granted + self._received + self._allowed - self.window

    def _offended(self, offence: Offence) -> None:
        self._go_away(0 if self.client else self._last, offence.code, str(offence))
        self.lose(f"the other side broke the protocol: {offence}")

    # ----------------------------------------------------------------------------------------------------- what arrives

    def receive(self, data: bytes) -> None:
        """Take what has arrived. When `failure` says something afterwards, the connection is to be closed."""
        if self.failure is not None:
            return
        try:
            if self._tail:
                data = self._tail + data
                self._tail = b""
            at = 0
            if self._preface:
                at = self._read_preface(data)
            if self._rest is not None:
                at = self._go_on(data, at)
            at = self._read_frames(data, at)
            if at < len(data):
                self._tail = data[at:]
        except Offence as offence:
            self._offended(offence)

    def _read_preface(self, data: bytes) -> int:
        size = min(self._preface, len(data))
        begin = len(frames.PREFACE) - self._preface
        if data[:size] != frames.PREFACE[begin : begin + size]:
            raise Offence(Code.PROTOCOL_ERROR, "this is not how HTTP/2 begins")
        self._preface -= size
        return size

    def _read_frames(self, data: bytes, at: int) -> int:
        """Deal with all frames in ``data``; returns where the first begins that is incomplete and must be kept."""
        end, last = len(data), len(data) - BOTH_HEADS_BYTES
        unpack, streams = BOTH_HEADS.unpack_from, self._streams
        while end - at >= HEAD_BYTES:
            if at <= last:
                # The usual first: a frame is a message, and its receiver waits for it.
                high, low, kind, flags, number, compressed, length = unpack(data, at)
                size = length + MESSAGE_HEAD_BYTES
                stop = at + HEAD_BYTES + size
                if not kind and not compressed and size == high << 8 | low and stop <= end and flags <= END_STREAM:
                    stream = streams.get(number)
                    if (
                        stream is not None
                        and stream.framed
                        and stream._parts is None
                        and not stream._paused
                        and not stream._closed_there
                        and stream.answer is not None
                        and length <= self.message_bytes_max
                        and self._block is None
                    ):
                        self._received += size
                        stream._taken += size
                        try:
                            stream.receiver.message(data[at + BOTH_HEADS_BYTES : stop])
                        except Exception as error:  # noqa: BLE001
                            stream.failed(error)
                        if flags or stream._taken >= GRANT_BYTES or self._received >= CONNECTION_GRANT_BYTES:
                            self._after_data(stream, flags)
                        at = stop
                        continue
                elif (
                    kind == frames.HEADERS
                    and flags & ~END_STREAM == END_HEADERS
                    and not high
                    and (stop := at + HEAD_BYTES + low) <= end
                    and 0 < number <= frames.STREAM_LAST
                    and self._settled
                    and self._block is None
                ):
                    # Next to that: a short header block in one frame.
                    self._headers(number, flags, data[at + HEAD_BYTES : stop])
                    at = stop if self.failure is None else end
                    continue
            high, low, kind, flags, number = HEAD.unpack_from(data, at)
            size = high << 8 | low
            start = at + HEAD_BYTES
            if not kind:
                if flags & PADDED and start == end:
                    return at  # the length of the padding is missing
                self._begin_data(data, start, size, flags, number & frames.STREAM_LAST)
                at = self._go_on(data, start + 1 if flags & PADDED else start)
            elif start + size > end:
                self._check_size(kind, size)
                return at
            else:
                at = start + size
                self._frame(kind, flags, number & frames.STREAM_LAST, data[start:at])
            if self.failure is not None:
                return end
        return at

    def _after_data(self, stream: Stream, flags: int) -> None:
        """A frame of a stream was dealt with: was it the last, or is it time to let the peer send more?"""
        if self._received >= CONNECTION_GRANT_BYTES:
            self.emit(frames.frame(frames.WINDOW_UPDATE, 0, 0, frames.number(self._received)))
            self._granted += self._received
            self._received = 0
        if stream.done:
            return
        if flags & END_STREAM:
            self._closed_by_peer(stream)
        elif not stream._paused:
            self.grant(stream)
        elif stream._taken > STREAM_WINDOW_BYTES:
            self.drop(stream, Status.INTERNAL, "more came than flow control allows", Code.FLOW_CONTROL_ERROR)

    def _begin_data(self, data: bytes, start: int, size: int, flags: int, number: int) -> None:
        """A DATA frame that is incomplete, padded, or out of place."""
        self._check_place(DATA, number)
        if size > FRAME_BYTES_MAX:
            raise Offence(Code.FRAME_SIZE_ERROR, f"a frame of {size} bytes")
        if not number:
            raise Offence(Code.PROTOCOL_ERROR, "DATA on stream 0")
        padding = 0
        if flags & PADDED:
            padding = data[start] if size else 0
            if padding >= size:
                raise Offence(Code.PROTOCOL_ERROR, "padding as long as the frame")
        stream = self._streams.get(number)
        if stream is None:
            self._stray(number)
        elif stream._closed_there:
            self._count()
            self.drop(stream, Status.INTERNAL, "the other side went on after its end", Code.STREAM_CLOSED)
            stream = None
        self._received += size
        if stream is not None:
            stream._taken += size
        missing = size - padding - (1 if flags & PADDED else 0)
        if not missing and not flags & END_STREAM:
            self._count()  # a frame that says nothing
        self._rest = stream, missing, padding, flags

    def _go_on(self, data: bytes, at: int) -> int:
        """Deal with what has arrived of the DATA frame in `_rest`."""
        assert self._rest is not None
        stream, missing, padding, flags = self._rest
        stop = min(at + missing, len(data))
        if stream is not None and not stream.done and stop > at:
            if stream.answer is None:
                text = "the server sent a message before its headers"
                self.drop(stream, Status.INTERNAL, text, Code.PROTOCOL_ERROR)
            else:
                stream.take(data, at, stop)
        missing -= stop - at
        if not missing:
            skipped = min(padding, len(data) - stop)
            padding -= skipped
            stop += skipped
        if missing or padding:
            self._rest = stream, missing, padding, flags
            return stop
        self._rest = None
        if stream is not None:
            self._after_data(stream, flags)
        return stop

    def _closed_by_peer(self, stream: Stream) -> None:
        """The peer has said all on a stream."""
        if stream.done:
            return
        stream._closed_there = True
        if self.client:
            self.drop(stream, Status.INTERNAL, "the answer ended without a status")
        elif stream._parts is not None:
            self.drop(stream, Status.INTERNAL, "the request ended within a message")
        else:
            stream.tell(stream.receiver.half_closed)

    # ----------------------------------------------------------------------------------------------------- other frames

    def _count(self, cost: int = 1) -> None:
        """Of what costs us and moves nothing, a peer may send a lot, and more beside messages."""
        self._controls += cost
        if self._controls <= CONTROL_FRAMES_MAX:
            return
        if self._controls > CONTROL_FRAMES_MAX + (self._moved - self._moved_before) // MESSAGE_BYTES_PER_CONTROL_FRAME:
            raise Offence(Code.ENHANCE_YOUR_CALM, "too many pings, settings, resets or frames that say nothing")

    def _check_size(self, kind: int, size: int) -> None:
        """Of a frame that is kept until it is complete."""
        if size > FRAME_BYTES_MAX:
            raise Offence(Code.FRAME_SIZE_ERROR, f"a frame of {size} bytes")
        most = HEADER_BLOCK_BYTES_MAX if kind in {frames.HEADERS, frames.CONTINUATION} else CONTROL_PAYLOAD_BYTES_MAX
        if size > most:
            raise Offence(Code.ENHANCE_YOUR_CALM, f"a frame of kind {kind} with {size} bytes")

    def _check_place(self, kind: int, number: int) -> None:
        if self._block is not None and (kind != frames.CONTINUATION or number != self._block_of[0]):
            raise Offence(Code.PROTOCOL_ERROR, "another frame within a header block")
        if not self._settled and kind != frames.SETTINGS:
            raise Offence(Code.PROTOCOL_ERROR, "a connection begins with SETTINGS")

    def _stray(self, number: int) -> None:
        """Something came for a stream that is not open."""
        if number > self._last or not number & 1:
            raise Offence(Code.PROTOCOL_ERROR, f"stream {number} was never opened")
        if number > self._reset_before and number not in self._reset:
            self._count()
            self._reset_stream(number, Code.STREAM_CLOSED)

    def _frame(self, kind: int, flags: int, number: int, payload: bytes) -> None:
        """Any whole frame but DATA."""
        if kind == frames.HEADERS and self._block is None and self._settled and number:
            if flags & (PADDED | frames.WITH_PRIORITY):
                payload = _without_padding(flags, payload)
                if flags & frames.WITH_PRIORITY:
                    if len(payload) < 5:
                        raise Offence(Code.FRAME_SIZE_ERROR, "HEADERS without their priority")
                    if int.from_bytes(payload[:4], "big") & frames.STREAM_LAST == number:
                        raise Offence(Code.PROTOCOL_ERROR, "a stream that depends on itself")
                    payload = payload[5:]
            if flags & END_HEADERS:
                self._headers(number, flags, payload)
            else:
                self._block, self._block_of = [payload], (number, flags)
            return
        self._check_place(kind, number)
        self._check_size(kind, len(payload))
        match kind:
            case frames.WINDOW_UPDATE:
                self._window_update(number, payload)
            case frames.RST_STREAM:
                self._reset_by_peer(number, payload)
            case frames.PING:
                if number or len(payload) != 8:
                    raise Offence(Code.PROTOCOL_ERROR if number else Code.FRAME_SIZE_ERROR, "an impossible PING")
                if not flags & ACK:
                    self._count()
                    self.emit(frames.frame(frames.PING, ACK, 0, payload))
                elif payload == LAST_PING and self.going_away:
                    self._refusing = True
                    self._go_away(self._last, Code.NO_ERROR, "")
                    self._look_whether_emptied()
            case frames.SETTINGS:
                self._settings(number, flags, payload)
            case frames.GOAWAY:
                self._goaway(number, payload)
            case frames.CONTINUATION:
                self._continuation(flags, payload)
            case frames.HEADERS | frames.PUSH_PROMISE:
                raise Offence(Code.PROTOCOL_ERROR, "HEADERS on stream 0, or a promise that nobody asked for")
            case frames.PRIORITY:
                if not number:
                    raise Offence(Code.PROTOCOL_ERROR, "PRIORITY on stream 0")
                if len(payload) != 5:
                    raise Offence(Code.FRAME_SIZE_ERROR, "PRIORITY of another length than 5")
            case _:
                return  # for extensions that we do not know

    def _continuation(self, flags: int, payload: bytes) -> None:
        block = self._block
        if block is None:
            raise Offence(Code.PROTOCOL_ERROR, "CONTINUATION of nothing")
        block.append(payload)
        if len(block) > CONTINUATIONS_MAX or sum(map(len, block)) > HEADER_BLOCK_BYTES_MAX:
            raise Offence(Code.ENHANCE_YOUR_CALM, "a header block without end")
        if flags & END_HEADERS:
            self._block = None
            number, first_flags = self._block_of
            self._headers(number, first_flags, b"".join(block))

    def _window_update(self, number: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Offence(Code.FRAME_SIZE_ERROR, "WINDOW_UPDATE of another length than 4")
        size = int.from_bytes(payload, "big") & frames.WINDOW_MAX
        if not number:
            self.window += size
            self._allowed += size
            if not size or self.window > frames.WINDOW_MAX:
                raise Offence(Code.FLOW_CONTROL_ERROR if size else Code.PROTOCOL_ERROR, "an impossible window")
            if self._blocked:
                self._release_all()
            return
        stream = self._streams.get(number)
        if stream is None:
            if number > self._last:
                raise Offence(Code.PROTOCOL_ERROR, f"stream {number} was never opened")
            return
        if stream._closed_here:
            return  # it has nothing more to send
        if not size or stream._window + size > frames.WINDOW_MAX:
            code = Code.FLOW_CONTROL_ERROR if size else Code.PROTOCOL_ERROR
            self._count()
            self.drop(stream, Status.INTERNAL, "the other side granted an impossible window", code)
            return
        stream._window += size
        if stream._held:
            self.release(stream)

    def _reset_by_peer(self, number: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Offence(Code.FRAME_SIZE_ERROR, "RST_STREAM of another length than 4")
        stream = self._streams.get(number)
        if stream is None:
            if number > self._last or not number:
                raise Offence(Code.PROTOCOL_ERROR, f"stream {number} was never opened")
            return
        self._count()
        code = int.from_bytes(payload, "big")
        stream.forget_waiting()
        self._over(stream)
        if self.client:
            status = _STATUS_OF_CODE.get(Code(code), Status.INTERNAL) if code in _CODES else Status.INTERNAL
            name = Code(code).name if code in _CODES else str(code)
            stream.tell(stream.receiver.ended, status, f"the server reset the call ({name})", ())
        else:
            stream.tell(stream.receiver.ended, Status.CANCELLED, "the client cancelled the call", ())

    def _settings(self, number: int, flags: int, payload: bytes) -> None:
        if number:
            raise Offence(Code.PROTOCOL_ERROR, "SETTINGS of a stream")
        if flags & ACK:
            if payload:
                raise Offence(Code.FRAME_SIZE_ERROR, "SETTINGS acknowledged with more")
            return
        if len(payload) % 6:
            raise Offence(Code.FRAME_SIZE_ERROR, "SETTINGS cut off")
        self._count(SETTINGS_COST)
        if not self._settled:
            self._settled = True
            self._streams_max = frames.STREAM_LAST  # unless they say otherwise
        for at in range(0, len(payload), 6):
            name, value = int.from_bytes(payload[at : at + 2], "big"), int.from_bytes(payload[at + 2 : at + 6], "big")
            match name:
                case frames.HEADER_TABLE_SIZE:
                    self._limit_table(value)
                case frames.INITIAL_WINDOW_SIZE:
                    self._change_stream_window(value)
                case frames.MAX_FRAME_SIZE:
                    if not frames.FRAME_BYTES_LEAST <= value <= frames.FRAME_BYTES_MOST:
                        raise Offence(Code.PROTOCOL_ERROR, f"frames of {value} bytes")
                    self._frame_bytes_max = min(value, FRAME_BYTES_MAX)
                case frames.MAX_CONCURRENT_STREAMS if self.client:
                    self._streams_max = value
                case frames.ENABLE_PUSH if value > (0 if self.client else 1):
                    raise Offence(Code.PROTOCOL_ERROR, "an impossible setting of ENABLE_PUSH")
                case _:
                    pass
        self.emit(frames.frame(frames.SETTINGS, ACK, 0))
        if not self._transport_full:
            self.frame_room = self._frame_bytes_max
            self._release_all()
        self._start_waiting()

    def _change_stream_window(self, value: int) -> None:
        if value > frames.WINDOW_MAX:
            raise Offence(Code.FLOW_CONTROL_ERROR, f"a window of {value} bytes")
        change = value - self._stream_window
        self._stream_window = value
        for stream in self._streams.values():
            if not stream._closed_here:
                stream._window += change
                if stream._window > frames.WINDOW_MAX:
                    raise Offence(Code.FLOW_CONTROL_ERROR, "a window that grows too far")
                if stream._held:
                    self._blocked[stream] = None

    def _goaway(self, number: int, payload: bytes) -> None:
        if number:
            raise Offence(Code.PROTOCOL_ERROR, "GOAWAY of a stream")
        if len(payload) < 8:
            raise Offence(Code.FRAME_SIZE_ERROR, "GOAWAY cut off")
        if not self.client:
            return  # its calls go on until it closes
        last = int.from_bytes(payload[:4], "big") & frames.STREAM_LAST
        code, words = int.from_bytes(payload[4:8], "big"), payload[8:].decode("utf-8", "replace")
        first = not self.going_away
        self.going_away = True
        text = "the server is going away, and did not begin the call"
        if code:
            text += f" ({Code(code).name if code in _CODES else code}{': ' if words else ''}{words})"
        refused = [stream for stream in self._streams.values() if stream.number > last]
        refused += self._starting
        self._starting.clear()
        for stream in refused:
            if not stream.done:
                stream.forget_waiting()
                self._over(stream)
                stream.tell(stream.receiver.ended, Status.UNAVAILABLE, text, ())
        if first:
            self.owner.going_away()
        self._look_whether_emptied()

    # ---------------------------------------------------------------------------------------------------------- headers

    def _headers(self, number: int, flags: int, block: bytes) -> None:
        """A whole header block. It is decoded whatever becomes of it: the next one may depend on it."""
        try:
            if self._answers is not None:
                answer = self._answers.known.get(block) or self._answers.read(block)
                stream = self._streams.get(number)
                if stream is None:
                    self._stray(number)
                else:
                    self._answer(stream, flags, answer)
            else:
                assert self._requests is not None
                request = self._requests.known.get(block) or self._requests.read(block)
                self._request(number, flags, request)
        except OversizedHeaders:
            self._oversized(number, flags)
        except EndlessHeaders:
            raise Offence(Code.ENHANCE_YOUR_CALM, f"headers of more than {HEADERS_BYTES_MAX} bytes") from None
        except CorruptHeaders as error:
            raise Offence(Code.COMPRESSION_ERROR, f"headers that do not decode: {error}") from None
        except MalformedHeaders as error:
            self._malformed(number, str(error))

    def _oversized(self, number: int, flags: int) -> None:
        self._count()
        if not self.client:
            self._request(number, flags, _TOO_LONG)
        elif (stream := self._streams.get(number)) is not None:
            text = f"the server's headers have more than {HEADERS_BYTES_MAX} bytes"
            self.drop(stream, Status.RESOURCE_EXHAUSTED, text, Code.CANCEL)

    def _malformed(self, number: int, text: str) -> None:
        self._count()
        stream = self._streams.get(number)
        if stream is not None:
            self.drop(stream, Status.INTERNAL, f"malformed headers: {text}", Code.PROTOCOL_ERROR)
        elif number <= self._last:
            self._stray(number)
        elif self.client or not number & 1:
            raise Offence(Code.PROTOCOL_ERROR, f"stream {number} cannot be opened")
        else:
            self._last = number
            self._reset_stream(number, Code.PROTOCOL_ERROR)

    def _request(self, number: int, flags: int, request: Request) -> None:
        if number <= self._last or not number & 1:
            self._after_request(number, flags)
            return
        self._last = number
        if self._refusing:
            self._reset_stream(number, Code.REFUSED_STREAM)
            return
        if len(self._streams) >= STREAMS_MAX:
            self._count()
            self._reset_stream(number, Code.REFUSED_STREAM)
            return
        if request.refusal is not None:
            self._http_request(number, flags, request, *request.refusal)
            return
        stream = self._stream_class(self, SILENT, request.path, request.metadata)
        stream.number = number
        stream.encoding = request.encoding
        stream._window = self._stream_window
        self._streams[number] = stream
        if request.encoding not in ENCODINGS:
            stream.end(
                Status.UNIMPLEMENTED, f"messages compressed by {request.encoding.decode('latin-1')} are not read"
            )
            return
        try:
            self.owner.accept(stream, request)
        except Exception as error:  # noqa: BLE001
            stream.failed(error)
        if flags & END_STREAM:
            self._closed_by_peer(stream)

    def _http_request(self, number: int, flags: int, request: Request, status: int, text: str) -> None:
        """Hand a request that is not gRPC to `accept_http`, or refuse it with ``status`` and ``text``."""
        stream = self._streams[number] = HttpStream(self, SILENT, request.path, request.metadata)
        stream.number = number
        stream._window = self._stream_window
        if self.accept_http is None or request is _TOO_LONG:
            stream._closed_there = bool(flags & END_STREAM)
            stream.send_response(status, [("content-type", "text/plain"), ("content-length", str(len(text)))])
            stream.write(b"" if request.method == "HEAD" else text.encode(), last=True)
            return
        try:
            self.accept_http(stream, request)
        except Exception as error:  # noqa: BLE001
            stream.failed(error)
        if flags & END_STREAM:
            self._closed_by_peer(stream)

    def _after_request(self, number: int, flags: int) -> None:
        """Headers on a stream that was opened before: the client's trailers, which gRPC does not use."""
        stream = self._streams.get(number)
        if stream is None:
            self._stray(number)
        elif stream._closed_there:
            self.drop(stream, Status.INTERNAL, "the client went on after its end", Code.STREAM_CLOSED)
        elif not flags & END_STREAM:
            self.drop(stream, Status.INTERNAL, "headers amid a request", Code.PROTOCOL_ERROR)
        else:
            self._closed_by_peer(stream)

    def _answer(self, stream: Stream, flags: int, answer: Answer) -> None:
        if stream.answer is None:
            if answer.http_status is None:
                raise MalformedHeaders("an answer without :status")
            if answer.http_status < 200:
                return  # a word in between
            if not answer.is_grpc and answer.status is None:
                status = _STATUS_OF_HTTP.get(answer.http_status, Status.UNKNOWN)
                self.drop(stream, status, f"the other side does not speak gRPC: HTTP status {answer.http_status}")
                return
            stream.answer = answer
            stream.encoding = answer.encoding
            if not flags & END_STREAM:
                stream._on_answered()
                return
        elif answer.http_status is not None or not flags & END_STREAM:
            raise MalformedHeaders("trailers that do not end the answer")
        status, details = answer.status or Status.OK, answer.details
        if answer.status is None:
            status, details = Status.UNKNOWN, "the answer ended without a status"
        elif status is Status.OK and stream._parts is not None:
            status, details = Status.INTERNAL, "the answer ended within a message"
        stream._closed_there = True
        if not stream._closed_here:
            self._reset_stream(stream.number, Code.NO_ERROR)
        self._over(stream)
        stream.tell(stream.receiver.ended, status, details, answer.metadata)


_TOO_LONG: Final = Request(
    path="",
    metadata=(),
    timeout_s=None,
    refusal=(431, f"The headers have more than {HEADERS_BYTES_MAX} bytes.\n"),
    encoding=b"",
)

_CODES: Final = frozenset(Code)


def _without_padding(flags: int, payload: bytes) -> bytes:
    if not flags & PADDED:
        return payload
    if not payload or payload[0] >= len(payload):
        raise Offence(Code.PROTOCOL_ERROR, "padding as long as the frame")
    return payload[1 : len(payload) - payload[0]]
