"""The calls of a `Connection`, and what it sends: how they begin, wait for flow control, and end.

This is the half that speaks; `connection` is the half that listens, and says how the whole works.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Any, Final, Protocol

from . import frames
from .bounds import KEPT_BYTES_MAX, RESETS_REMEMBERED_MAX, STREAM_WINDOW_BYTES, STREAMS_MAX
from .frames import DATA, END_HEADERS, END_STREAM, HEAD, MESSAGE_HEAD_BYTES, Code
from .headers import EMPTY_TABLE_UPDATE, TABLE_BYTES_INITIAL, Request, answer_block, trailers_block
from .status import Metadata, Status
from .stream import SILENT, Stream

GRANT_BYTES: Final = STREAM_WINDOW_BYTES // 2
"""A stream's window is granted anew in steps of so much."""

_STREAMS_ASSUMED: Final = 100
"""How many streams we open before the server has said how many it takes."""

LAST_PING: Final = b"farewell"
"""Its answer says that the client knows that the server is going away."""

_ANSWER: Final = answer_block(())
_TRAILERS: Final = trailers_block(Status.OK, "", (), alone=False)
"""What nearly every answer begins and ends with; each is shorter than 256 bytes."""


class Owner(Protocol):
    """Is told what concerns a connection as a whole."""

    def accept(self, stream: Any, request: Request, /) -> None:
        """Server: a call has begun. Gives the stream its receiver, or ends it."""

    def going_away(self, /) -> None:
        """Client: the server takes no new calls on this connection."""

    def emptied(self, /) -> None:
        """The connection is going away, and its last call is over."""


class Sender:
    """What a connection knows of its calls and of what the other side takes."""

    def __init__(self, owner: Owner, *, client: bool, emit: Callable[[bytes], object], message_bytes_max: int) -> None:
        self.client = client
        self.emit = emit
        """Takes what is to be sent."""
        self.failure: str | None = None
        """Why the connection is of no more use."""
        self.window = frames.WINDOW_INITIAL
        """What the peer takes now, of all streams together."""
        self.frame_room = frames.FRAME_BYTES_LEAST
        """The largest frame that may leave now: 0 while the transport takes no more."""
        self.unsent = 0
        """Bytes that all calls together hold back."""
        self.kept = 0
        """What messages cost that are incomplete, or that their readers do not take."""
        self.message_bytes_max = message_bytes_max
        self.going_away = False
        """No new calls."""
        self._refusing = False
        """The client knows that."""
        self.owner = owner
        self._streams: dict[int, Stream] = {}
        self._starting: deque[Stream] = deque()
        """Calls that wait until the server takes more at once."""
        self._streams_max = _STREAMS_ASSUMED if client else STREAMS_MAX
        self._blocked: OrderedDict[Stream, None] = OrderedDict()
        """Streams that hold messages for which their own window is open, in the order in which they came to wait."""
        self._last = -1 if client else 0
        """The newest stream of the client."""
        self._reset: dict[int, None] = {}
        """Streams that we ended while the peer was still speaking."""
        self._reset_before = 0
        """Up to this one they are no longer remembered."""
        self._frame_bytes_max = frames.FRAME_BYTES_LEAST
        self._transport_full = False
        self._stream_window = frames.WINDOW_INITIAL
        self._table_bytes = TABLE_BYTES_INITIAL
        """The size of our HPACK table as the peer's decoder knows it. Nothing is ever put into the table."""
        self._table_update_due = False

    # ------------------------------------------------------------------------------------------------------- the client

    def start(self, stream: Stream, block: bytes) -> None:
        """Begin a call, with an encoded `headers.request_block`."""
        if self._starting or len(self._streams) >= self._streams_max:
            stream._block = block
            self._starting.append(stream)
        else:
            self._start(stream, block)

    def start_unary(self, stream: Stream, block: bytes, message: bytes) -> None:
        """Begin a call that has one message, in one piece where that is possible."""
        size = len(message) + MESSAGE_HEAD_BYTES
        if (
            self._starting
            or len(self._streams) >= self._streams_max
            or size > self.window
            or size > self._stream_window
            or size > self.frame_room
            or len(block) > self._frame_bytes_max
            or self._table_update_due
        ):
            self.start(stream, block)
            stream.send(message)
            stream.half_close()
            return
        self._last = number = self._last + 2
        stream.number = number
        stream._closed_here = True
        stream._ending = b""
        self._streams[number] = stream
        self.window -= size
        length = len(block)
        self.emit(
            HEAD.pack(length >> 8, length & 0xFF, frames.HEADERS, END_HEADERS, number)
            + block
            + frames.BOTH_HEADS.pack(size >> 8, size & 0xFF, DATA, END_STREAM, number, 0, size - MESSAGE_HEAD_BYTES)
            + message
        )

    def _start(self, stream: Stream, block: bytes) -> None:
        self._last = stream.number = self._last + 2
        stream._window = self._stream_window
        self._streams[stream.number] = stream
        self.send_headers(stream.number, block, end=False)
        if stream._held:
            self.release(stream)
        elif stream._ending is not None:
            self.finish(stream)

    def _start_waiting(self) -> None:
        while self._starting and len(self._streams) < self._streams_max and not self.going_away:
            stream = self._starting.popleft()
            self._start(stream, stream._block)

    @property
    def exhausted(self) -> bool:
        """Have the numbers run out?"""
        return self._last >= frames.STREAM_LAST - 2

    # ------------------------------------------------------------------------------------------------------ what leaves

    def send_headers(self, number: int, block: bytes, *, end: bool) -> None:
        """A header block on a stream."""
        if self._table_update_due:
            self._table_update_due = False
            block = EMPTY_TABLE_UPDATE + block
        self.emit(frames.headers(number, block, end=end, frame_bytes_max=self._frame_bytes_max))

    def _limit_table(self, size: int) -> None:
        """Obey the peer's limit of our HPACK table: after a lower one, the next block must say so (RFC 7541, 4.2)."""
        if size < self._table_bytes:
            self._table_bytes = 0
            self._table_update_due = True

    def answer_unary(self, stream: Stream, message: bytes) -> bool:
        """Send headers, message and trailers of an answer together. False, with nothing sent, if that cannot be."""
        size = len(message) + MESSAGE_HEAD_BYTES
        if size > stream._window or size > self.window or size > self.frame_room or not stream._closed_there:
            return False
        if self._table_update_due:
            return False
        self.window -= size
        stream._begun = stream._closed_here = True
        stream._ending = _TRAILERS
        stream.receiver = SILENT  # it holds its call: both are freed now, and not by a collection of garbage
        number = stream.number
        self.emit(
            b"".join(
                (
                    HEAD.pack(0, len(_ANSWER), frames.HEADERS, END_HEADERS, number),
                    _ANSWER,
                    frames.BOTH_HEADS.pack(size >> 8, size & 0xFF, DATA, 0, number, 0, size - MESSAGE_HEAD_BYTES),
                    message,
                    HEAD.pack(0, len(_TRAILERS), frames.HEADERS, END_HEADERS | END_STREAM, number),
                    _TRAILERS,
                )
            )
        )
        self._over(stream)
        return True

    def release(self, stream: Stream) -> None:
        """Send what is held of a stream, as far as it may go."""
        held = stream._held
        while held and (room := min(stream._window, self.window, self.frame_room)) > 0:
            parts, size = [], 0
            while held and size < room:
                front = held[0]
                if len(front) <= room - size:
                    parts.append(held.popleft())
                else:
                    parts.append(front[: room - size])
                    held[0] = front[room - size :]
                size += len(parts[-1])
            stream._window -= size
            self.window -= size
            stream.unsent -= size
            self.unsent -= size
            flags = 0
            if not held and stream._ending == b"":
                flags, stream._closed_here, stream._window = END_STREAM, True, 0
            self.emit(HEAD.pack(size >> 8, size & 0xFF, DATA, flags, stream.number))
            for part in parts:
                self.emit(part)
        if held:
            if stream._window > 0:
                self._blocked[stream] = None
            else:
                self._blocked.pop(stream, None)
            return
        self._blocked.pop(stream, None)
        if stream._ending is None:
            stream._on_drained()
            stream.tell_writable()
        elif not stream._closed_here:
            self.finish(stream)
        elif not self.client:
            self._response_sent(stream)

    def finish(self, stream: Stream) -> None:
        """Send the end of what this side says."""
        assert stream._ending is not None
        stream._closed_here = True
        stream._window = 0
        if stream._ending:
            self.send_headers(stream.number, stream._ending, end=True)
        else:
            self.emit(frames.frame(DATA, END_STREAM, stream.number))
        if not self.client:
            self._response_sent(stream)

    def _response_sent(self, stream: Stream) -> None:
        """Server: the response is complete, so the rest of the request is not needed."""
        if not stream._closed_there:
            self._reset_stream(stream.number, Code.NO_ERROR)
        self._over(stream)

    def abandon(self, stream: Stream, status: Status, details: str, trailers: Metadata = ()) -> None:
        """End a call now. The client is told the status; a server is told no more than that."""
        if not stream.number:
            if stream in self._starting:  # else it is about to be told that the connection is of no more use
                self._starting.remove(stream)
        elif self.client or not stream.framed:
            self._reset_stream(stream.number, Code.CANCEL)
        else:
            block = trailers_block(status, details, trailers, alone=not stream._begun)
            self.send_headers(stream.number, block, end=True)
            if not stream._closed_there:
                self._reset_stream(stream.number, Code.NO_ERROR)
        stream.forget_waiting()
        self._over(stream)

    def grant(self, stream: Stream) -> None:
        """Let the peer send more on a stream, if it is time."""
        if stream._taken >= GRANT_BYTES and not stream._closed_there and not stream.done:
            self.emit(frames.frame(frames.WINDOW_UPDATE, 0, stream.number, frames.number(stream._taken)))
            stream._taken = 0

    def ping(self) -> None:
        """Ask for a sign of life."""
        self.emit(frames.frame(frames.PING, 0, 0, b"are you?"))

    def keep(self, stream: Stream, size: int) -> None:
        """So much more, or less, is kept for the receiver of a stream."""
        self.kept += size
        if self.kept > KEPT_BYTES_MAX and size > 0:
            self.drop(stream, Status.RESOURCE_EXHAUSTED, "too much is waiting to be read on this connection")

    def transport_full(self) -> None:
        """The transport takes no more."""
        self._transport_full = True
        self.frame_room = 0

    def transport_free(self) -> None:
        """The transport takes more again."""
        self._transport_full = False
        self.frame_room = self._frame_bytes_max
        self._release_all()

    def _release_all(self) -> None:
        while self._blocked and self.window > 0 and self.frame_room > 0:
            stream, _ = self._blocked.popitem(last=False)
            self.release(stream)  # if it still waits, it goes to the end of the queue

    def _reset_stream(self, number: int, code: Code) -> None:
        self.emit(frames.frame(frames.RST_STREAM, 0, number, frames.number(code)))
        reset = self._reset
        reset[number] = None
        if len(reset) > RESETS_REMEMBERED_MAX:
            oldest = next(iter(reset))
            del reset[oldest]
            self._reset_before = max(self._reset_before, oldest)

    # --------------------------------------------------------------------------------------------------------- the ends

    def _over(self, stream: Stream) -> None:
        """Neither side will say more on a stream."""
        self._streams.pop(stream.number, None)
        stream.done = True
        stream._window = 0
        if stream._parts is not None and not stream._waiting:
            stream.forget_waiting()
        if stream._held:
            stream._held = ()
            self.unsent -= stream.unsent
            stream.unsent = 0
            self._blocked.pop(stream, None)
        stream._on_closed()
        if self._starting:
            self._start_waiting()
        if self.going_away:
            self._look_whether_emptied()

    def _look_whether_emptied(self) -> None:
        # A server waits until the client knows: a call may be on its way.
        knows = self.going_away if self.client else self._refusing
        if knows and not self._streams and not self._starting and self.failure is None:
            self.owner.emptied()

    def drop(self, stream: Stream, status: Status, details: str, code: Code | None = None) -> None:
        """End a call and tell both sides: by a status, or by the code of an error that has none."""
        if stream.done:
            return
        if code is None:
            self.abandon(stream, status, details)
        else:
            self._reset_stream(stream.number, code)
            stream.forget_waiting()
            self._over(stream)
        stream.tell(stream.receiver.ended, status, details, ())

    def lose(self, text: str, status: Status = Status.UNAVAILABLE) -> None:
        """The connection has ended, for that reason: so have all its calls. A client's end with ``status``."""
        if self.failure is None:
            self.failure = text
        self.going_away = True
        if not self.client:
            status = Status.CANCELLED
        waiting = [*self._streams.values(), *self._starting]
        self._starting.clear()
        for stream in waiting:
            if not stream.done:
                stream.forget_waiting()
                self._over(stream)
                stream.tell(stream.receiver.ended, status, text, ())

    def shut_down(self) -> None:
        """Server: take no new calls, and let the client know before it is too late to begin one."""
        if not self.going_away:
            self.going_away = True
            self._go_away(frames.STREAM_LAST, Code.NO_ERROR, "")
            self.emit(frames.frame(frames.PING, 0, 0, LAST_PING))

    def _go_away(self, last: int, code: Code, text: str) -> None:
        payload = frames.number(last) + frames.number(code) + text.encode()
        self.emit(frames.frame(frames.GOAWAY, 0, 0, payload))
