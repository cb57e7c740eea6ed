"""Test helpers: HTTP/2 endpoints without sockets, and frame builders."""

from __future__ import annotations

from typing import Any, NamedTuple

from hpack import Encoder

from replica.rpc import frames
from replica.rpc.connection import Connection
from replica.rpc.frames import ErrorCode
from replica.rpc.headers import Request, request_block
from replica.rpc.status import Metadata, Status
from replica.rpc.stream import Stream

BLOCK = request_block("http", "test", "/tests.Echo/Echo", ())


class Frame(NamedTuple):
    """A parsed frame."""

    kind: int
    flags: int
    stream: int
    payload: bytes


class Recorder:
    """A receiver that records its events."""

    def __init__(self, stream: Stream | None = None) -> None:
        self.stream: Any = stream
        self.messages: list[bytes] = []
        self.events: list[tuple[Any, ...]] = []

    def message(self, data: bytes) -> None:
        self.messages.append(data)

    def half_closed(self) -> None:
        self.events.append(("half-closed",))

    def ended(self, status: Status, details: str, trailers: Metadata) -> None:
        self.events.append(("ended", status, details, trailers))

    def writable(self) -> None:
        self.events.append(("writable",))


class Echo(Recorder):
    """Echoes messages, and ends the call when the client half-closes."""

    def message(self, data: bytes) -> None:
        super().message(data)
        self.stream.send(data)

    def half_closed(self) -> None:
        super().half_closed()
        self.stream.end()


class Endpoint:
    """A connection with its output and its receivers."""

    def __init__(self, *, client: bool = False, receiver: type[Recorder] = Recorder, **options: Any) -> None:
        self.sent = bytearray()
        self.receivers: list[Recorder] = []
        self.finished_count = 0
        self._receiver = receiver
        self.connection = Connection(self, client=client, emit=self.sent.extend, **options)

    def accept(self, stream: Stream, _request: Request) -> None:
        stream.receiver = self._receiver(stream)
        self.receivers.append(stream.receiver)

    def going_away(self) -> None: ...

    def last_call_ended(self) -> None:
        self.finished_count += 1

    def take(self) -> list[Frame]:
        """Return the frames sent since the last call."""
        data, found = bytes(self.sent), []
        self.sent.clear()
        at = len(frames.PREFACE) if data.startswith(frames.PREFACE) else 0
        while at < len(data):
            high, low, kind, flags, stream = frames.FRAME_HEADER.unpack_from(data, at)
            at += frames.FRAME_HEADER_BYTES
            size = high << 8 | low
            assert len(data) - at >= size, "only whole frames are sent"
            found.append(Frame(kind, flags, stream, data[at : at + size]))
            at += size
        return found

    def feed(self, *data: bytes) -> list[Frame]:
        """Pass bytes to the connection and return the frames that it sent."""
        for each in data:
            self.connection.receive(each)
        return self.take()

    def call(self, receiver: Recorder | None = None) -> tuple[Stream, Recorder]:
        """Client: begin a call."""
        receiver = receiver or Recorder()
        stream = receiver.stream = Stream(self.connection, receiver, "/tests.Echo/Echo", ())
        self.connection.start(stream, BLOCK)
        return stream, receiver


def opened(receiver: type[Recorder] = Recorder, **options: Any) -> Endpoint:
    """Return a server that has received the client's preface."""
    end = Endpoint(receiver=receiver, **options)
    end.connection.open()
    end.feed(frames.PREFACE + frames.settings({}))
    return end


def pair(receiver: type[Recorder] = Echo, **options: Any) -> tuple[Endpoint, Endpoint]:
    """Return a client and a server that have exchanged settings."""
    client, server = Endpoint(client=True, **options), Endpoint(receiver=receiver, **options)
    client.connection.open()
    server.connection.open()
    exchange(client, server)
    return client, server


def exchange(client: Endpoint, server: Endpoint) -> None:
    """Deliver output in both directions until there is none."""
    while client.sent or server.sent:
        wire, client.sent[:] = bytes(client.sent), b""
        server.connection.receive(wire)
        wire, server.sent[:] = bytes(server.sent), b""
        client.connection.receive(wire)


def headers(stream: int, *fields: tuple[str, str], flags: int = frames.END_HEADERS) -> bytes:
    """A HEADERS frame with any fields."""
    return frames.frame(frames.HEADERS, flags, stream, Encoder().encode([(*field, True) for field in fields]))


def request(stream: int = 1, flags: int = frames.END_HEADERS) -> bytes:
    """The HEADERS frame of a request."""
    return frames.frame(frames.HEADERS, flags, stream, BLOCK)


def data(stream: int, payload: bytes = b"", flags: int = 0) -> bytes:
    """A DATA frame."""
    return frames.frame(frames.DATA, flags, stream, payload)


def message(body: bytes, compressed: int = 0) -> bytes:
    """A length-prefixed gRPC message."""
    return frames.MESSAGE_PREFIX.pack(compressed, len(body)) + body


def resets(found: list[Frame]) -> dict[int, ErrorCode]:
    """The streams that were reset, and why."""
    return {each.stream: ErrorCode(int.from_bytes(each.payload)) for each in found if each.kind == frames.RST_STREAM}


def goaway_code(found: list[Frame]) -> ErrorCode | None:
    """Return the error code of the last GOAWAY frame, or None."""
    codes = [ErrorCode(int.from_bytes(each.payload[4:8])) for each in found if each.kind == frames.GOAWAY]
    return codes[-1] if codes else None
