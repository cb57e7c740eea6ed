"""One call on a `Connection`: what it sends and holds back, how frames become messages, and whom it tells."""

from __future__ import annotations

import logging
import zlib
from collections import deque
from collections.abc import Callable
from typing import Any, ClassVar, Final, Protocol

from . import frames
from .bounds import COPIED_BYTES_MAX, PIECE_BYTES, UNSENT_BYTES_MAX
from .frames import DATA, MESSAGE_HEAD_BYTES
from .headers import NO_ANSWER, Answer, answer_block, trailers_block
from .status import Metadata, RpcError, Status

_LOG = logging.getLogger(__name__)

_GZIP_OR_ZLIB: Final = 47
"""For `zlib.decompressobj`: the largest window, and either format."""


class Receiver(Protocol):
    """Is told what happens to one call. An exception that leaves one of these ends the call with `Status.INTERNAL`, an
    `RpcError` with its own status."""

    def message(self, data: bytes, /) -> None:
        """The other side sent a message."""

    def half_closed(self) -> None:
        """The client will send no more. Only a server is told: a client is told that the call `ended`."""

    def ended(self, status: Status, details: str, trailers: Metadata, /) -> None:
        """The call is over, and nothing follows. Told at most once, and never to the side that ended it by itself:
        not after a server's `Call.end`, nor after `Call.cancel`.

        A client learns how the server ended it, or that the connection broke or the time ran out. A server learns
        that the client cancelled (`Status.CANCELLED`), and likewise the rest.
        """

    def writable(self) -> None:
        """`Call.unsent` was above 0 and is 0 again."""


class Carrier(Protocol):
    """What a stream needs of its connection: room for what it sends, and hands that send it."""

    client: bool
    emit: Callable[[bytes], object]
    window: int
    frame_room: int
    unsent: int
    kept: int
    message_bytes_max: int

    def send_headers(self, number: int, block: bytes, *, end: bool) -> None: ...
    def answer_unary(self, stream: Stream, message: bytes, /) -> bool: ...
    def release(self, stream: Stream, /) -> None: ...
    def finish(self, stream: Stream, /) -> None: ...
    def abandon(self, stream: Stream, status: Status, details: str, trailers: Metadata = (), /) -> None: ...
    def drop(self, stream: Stream, status: Status, details: str, /) -> None: ...
    def grant(self, stream: Stream, /) -> None: ...
    def keep(self, stream: Stream, size: int, /) -> None: ...


class _Silent:
    """The receiver of a call that has none yet, or none any more."""

    def message(self, data: bytes, /) -> None: ...
    def half_closed(self) -> None: ...
    def ended(self, status: Status, details: str, trailers: Metadata, /) -> None: ...
    def writable(self) -> None: ...


SILENT: Final = _Silent()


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
        "_connection",
        "_begun",
        "_window",
        "_held",
        "_ending",
        "_closed_here",
        "_closed_there",
        "_taken",
        "_parts",
        "_missing",
        "_compressed",
        "_kept",
        "_paused",
        "_waiting",
        "_block",
    )

    framed: ClassVar[bool] = True
    """Whether the data of the stream are gRPC messages."""

    def __init__(self, connection: Carrier, receiver: Receiver, path: str, metadata: Metadata) -> None:
        self.number = 0
        self.receiver = receiver
        self.path = path
        """The method, as ``/package.Service/Method``."""
        self.metadata = metadata
        """What the client sent with the call."""
        self.answer: Answer | None = None if connection.client else NO_ANSWER
        """What the server's answer began with, as the client sees it."""
        self.encoding = b""
        """How the other side compresses its messages, if it does."""
        self.unsent = 0
        """Bytes that are held back by flow control or by a socket that takes no more."""
        self.done = False
        """Is the call over?"""
        self._connection = connection
        self._begun = connection.client
        self._window = 0
        self._held: deque[Any] | tuple[()] = ()
        """Messages with their heads, or what is left of them."""
        self._ending: bytes | None = None
        """What follows the held messages: trailers, or nothing but the end."""
        self._closed_here = False
        self._closed_there = False
        self._taken = 0
        """Bytes received since the window was last granted."""
        self._parts: list[bytes] | None = None
        """The beginning of a message."""
        self._missing = 0
        """Bytes until it is complete; 0 when not even its head is."""
        self._compressed = False
        self._kept = 0
        """What `_parts` and `_waiting` cost in memory, about."""
        self._paused = False
        self._waiting: deque[Any] | tuple[()] = ()
        """Messages, and then perhaps how it goes on, that come while the reader pauses."""
        self._block = b""

    # ---------------------------------------------------------------------------------------------------------- to send

    def send(self, message: bytes) -> None:
        """Send a message. Never waits. Without effect when the call is over, or was ended.

        What is not `unsent` when this returns is in the kernel before anything begins that is scheduled by
        ``loop.call_soon`` from now on.
        """
        connection = self._connection
        size = len(message) + MESSAGE_HEAD_BYTES
        if not self._begun:
            self.begin()
        if size <= self._window and size <= connection.window and size <= connection.frame_room and not self._held:
            self._window -= size
            connection.window -= size
            heads = frames.BOTH_HEADS.pack(size >> 8, size & 0xFF, DATA, 0, self.number, 0, size - MESSAGE_HEAD_BYTES)
            if size <= COPIED_BYTES_MAX:
                connection.emit(heads + message)
            else:
                connection.emit(heads)
                connection.emit(message)
        elif self._ending is None and not self.done:
            self._held = self._held or deque()
            self._held.append(frames.MESSAGE_HEAD.pack(0, len(message)))
            self._held.append(memoryview(message))
            self.unsent += size
            connection.unsent += size
            if self.number:
                connection.release(self)
            if connection.unsent > UNSENT_BYTES_MAX:
                connection.drop(self, Status.RESOURCE_EXHAUSTED, "the other side does not take what is sent to it")

    def send_head(self, size: int) -> None:
        """Begin a message of ``size`` bytes that is too large to hold at once. `send_part` sends its content."""
        self.begin()
        self.send_part(frames.MESSAGE_HEAD.pack(0, size))

    def send_part(self, part: bytes | memoryview) -> None:
        """Send the next part of a message. The caller waits for `Receiver.writable` while anything is `unsent`."""
        if self._ending is None and not self.done:
            self._held = self._held or deque()
            self._held.append(part)
            self.unsent += len(part)
            self._connection.unsent += len(part)
            self._connection.release(self)

    def reply(self, message: bytes) -> None:
        """A server sends a last message and ends the call well: `send` and `end`, in one piece where that can be."""
        if self._begun or not self._connection.answer_unary(self, message):
            self.send(message)
            self.end()

    def begin(self, metadata: Metadata = ()) -> None:
        """A server begins its answer, with metadata. The first message does it without."""
        if not self._begun and not self.done:
            self._begun = True
            self._connection.send_headers(self.number, answer_block(metadata), end=False)

    def half_close(self) -> None:
        """A client says that it will send no more. What was sent before still arrives."""
        assert self._connection.client, "a server ends a call with a status"
        if not self.done and self._ending is None:
            self._ending = b""
            if not self._held and self.number:
                self._connection.finish(self)

    def end(self, status: Status = Status.OK, details: str = "", trailers: Metadata = ()) -> None:
        """A server ends the call with a status. What was sent before still arrives.

        Raises `ValueError` for trailers that gRPC cannot carry.
        """
        assert not self._connection.client, "a client half-closes or cancels a call"
        if not self.done and self._ending is None:
            self._ending = trailers_block(status, details, trailers, alone=not self._begun)
            self._begun = True
            if not self._held:
                self._connection.finish(self)

    def cancel(self, status: Status = Status.CANCELLED, details: str = "") -> None:
        """End the call now, whatever was still under way. A server may say why."""
        self.receiver = SILENT
        if self.done:
            self.forget_waiting()
        else:
            self._connection.abandon(self, status, details)

    # ------------------------------------------------------------------------------------------------------- to receive

    def pause(self) -> None:
        """No further message is handed to the receiver until `resume`; flow control then holds the sender back."""
        self._paused = True

    def resume(self) -> None:
        """The opposite of `pause`. What came in between is handed over at once."""
        if not self._paused:
            return
        self._paused = False
        while self._waiting and not self._paused:
            event = self._waiting.popleft()
            if type(event) is bytes:
                self._keep(-len(event) - PIECE_BYTES)
                self.tell(self.receiver.message, event)
            else:
                self.tell(*event)
        if not self._paused:
            self._connection.grant(self)

    def tell(self, method: Callable[..., None], *arguments: Any) -> None:
        """Tell the receiver, now or when it reads again."""
        if self._paused:
            self._wait((method, *arguments))
            return
        try:
            method(*arguments)
        except Exception as error:  # noqa: BLE001 - a receiver may raise anything
            self.failed(error)

    def tell_writable(self) -> None:
        """Tell the receiver that nothing is `unsent` any more."""
        try:
            self.receiver.writable()
        except Exception as error:  # noqa: BLE001
            self.failed(error)

    def failed(self, error: Exception) -> None:
        """A receiver raised."""
        known = error if isinstance(error, RpcError) else None
        if known is not None:
            try:
                trailers_block(known.status, known.details(), known.trailers, alone=True)
            except ValueError as problem:
                error, known = problem, None
        if known is None:
            _LOG.error("%s: the receiver of the call failed", self.path, exc_info=error)
            known = RpcError(Status.INTERNAL, "the receiver of the call failed; its log says how")
        if not self.done:
            receiver = self.receiver
            self._connection.abandon(self, known.status, known.details(), known.trailers)
            try:
                receiver.ended(known.status, known.details(), known.trailers)
            except Exception:  # noqa: BLE001
                _LOG.exception("%s: the receiver of the call failed again", self.path)

    def take(self, data: bytes, start: int, stop: int) -> None:
        """Bytes of messages, which frames may split and share."""
        parts = self._parts
        if parts is not None:
            size = stop - start
            if self._missing > size:
                parts.append(data[start:stop])
                self._missing -= size
                self._keep(size + PIECE_BYTES)
                return
            self._parts = None
            self._keep(-sum(map(len, parts)) - PIECE_BYTES * len(parts))
            if self._missing:
                parts.append(data[start : start + self._missing])
                start += self._missing
                self._complete(b"".join(parts))
            else:
                data = parts[0] + data[start:stop]
                start, stop = 0, len(data)
        connection = self._connection
        while stop - start >= MESSAGE_HEAD_BYTES and not self.done:
            flag, size = frames.MESSAGE_HEAD.unpack_from(data, start)
            if flag and (flag > 1 or not self.encoding):
                connection.drop(self, Status.INTERNAL, "a message that is neither plain nor compressed as announced")
                return
            if size > connection.message_bytes_max:
                text = f"a message of {size} bytes, more than the {connection.message_bytes_max} that are taken"
                connection.drop(self, Status.RESOURCE_EXHAUSTED, text)
                return
            self._compressed = flag == 1
            start += MESSAGE_HEAD_BYTES
            if start + size > stop:
                self._missing = start + size - stop
                self._parts = [data[start:stop]]
                self._keep(stop - start + PIECE_BYTES)
                return
            self._complete(data[start : start + size])
            start += size
        if start < stop and not self.done:
            self._missing = 0
            self._parts = [data[start:stop]]
            self._keep(stop - start + PIECE_BYTES)

    def _complete(self, message: bytes) -> None:
        """A message is there."""
        if self._compressed:
            most = self._connection.message_bytes_max
            reader = zlib.decompressobj(_GZIP_OR_ZLIB)
            try:
                message = reader.decompress(message, most + 1)
            except zlib.error as error:
                self._connection.drop(self, Status.INTERNAL, f"a message does not decompress: {error}")
                return
            if len(message) > most:
                text = f"a message that decompresses to more than the {most} bytes that are taken"
                self._connection.drop(self, Status.RESOURCE_EXHAUSTED, text)
                return
            if not reader.eof:
                self._connection.drop(self, Status.INTERNAL, "a compressed message is cut off")
                return
        if self._paused:
            self._wait(message)
            self._keep(len(message) + PIECE_BYTES)
        else:
            self.tell(self.receiver.message, message)

    def _wait(self, event: Any) -> None:
        self._waiting = self._waiting or deque()
        self._waiting.append(event)

    def _keep(self, size: int) -> None:
        """So much more, or less, is kept for the receiver."""
        self._kept += size
        self._connection.keep(self, size)

    def forget_waiting(self) -> None:
        """What the receiver has not taken, it will not get."""
        self._parts = None
        self._waiting = ()
        self._paused = False
        self._connection.kept -= self._kept
        self._kept = 0

    # For those who build on this class:

    def _on_answered(self) -> None:
        """Client: the server has begun its `answer`."""

    def _on_drained(self) -> None:
        """Nothing is `unsent` any more."""

    def _on_closed(self) -> None:
        """The call is over: nothing more will be sent or received."""
