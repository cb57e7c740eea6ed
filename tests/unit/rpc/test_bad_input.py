"""Invalid HTTP/2 and gRPC input: stream errors end one call, connection errors end the connection."""

import zlib

import pytest
from hpack import Encoder

from replica.rpc import Status, bounds, frames
from replica.rpc.frames import ACK, END_HEADERS, END_STREAM, PADDED, PREFACE, ErrorCode, frame, number

from .endpoints import (
    BLOCK,
    Echo,
    Endpoint,
    Recorder,
    data,
    goaway_code,
    headers,
    message,
    opened,
    pair,
    request,
    resets,
)

FIELDS = (
    (":method", "POST"),
    (":scheme", "http"),
    (":path", "/tests.Echo/Echo"),
    ("te", "trailers"),
    ("content-type", "application/grpc"),
)

CONNECTION_ERRORS = {
    "a frame that is too large": (
        frames.FRAME_HEADER.pack(0x1000, 1, frames.DATA, 0, 1) + bytes(100),
        ErrorCode.FRAME_SIZE_ERROR,
    ),
    "a ping that is too large": (
        frames.FRAME_HEADER.pack(0x40, 1, frames.PING, 0, 0) + bytes(100),
        ErrorCode.ENHANCE_YOUR_CALM,
    ),
    "a header block that is too large": (
        frames.FRAME_HEADER.pack(0x100, 1, frames.HEADERS, 0, 1) + bytes(100),
        ErrorCode.ENHANCE_YOUR_CALM,
    ),
    "too many CONTINUATION frames": (
        frame(frames.HEADERS, 0, 3, BLOCK) + frame(frames.CONTINUATION, 0, 3, bytes(100)) * bounds.CONTINUATIONS_MAX,
        ErrorCode.ENHANCE_YOUR_CALM,
    ),
    "an oversized header list that uses the dynamic table": (
        frame(frames.HEADERS, END_HEADERS, 3, Encoder().encode([("x", "y" * 4000)] * 9)),
        ErrorCode.ENHANCE_YOUR_CALM,
    ),
    "headers that do not decode": (frame(frames.HEADERS, END_HEADERS, 3, b"\xff" * 9), ErrorCode.COMPRESSION_ERROR),
    **{
        f"a table size update beyond the setting: {update.hex()}": (
            frame(frames.SETTINGS, ACK, 0) + frame(frames.HEADERS, END_HEADERS, 3, update + BLOCK),
            ErrorCode.COMPRESSION_ERROR,
        )
        for update in (b"\x21", b"\x20\x3f\x61", b"\x21\x20")
    },
    "another frame within a header block": (frame(frames.HEADERS, 0, 3, BLOCK) + data(1), ErrorCode.PROTOCOL_ERROR),
    "another call's continuation": (
        frame(frames.HEADERS, 0, 3, BLOCK) + frame(frames.CONTINUATION, END_HEADERS, 5),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "CONTINUATION without HEADERS": (frame(frames.CONTINUATION, END_HEADERS, 3, BLOCK), ErrorCode.PROTOCOL_ERROR),
    "headers on stream 0": (request(0), ErrorCode.PROTOCOL_ERROR),
    "an even stream identifier": (request(4), ErrorCode.PROTOCOL_ERROR),
    "data on stream 0": (data(0), ErrorCode.PROTOCOL_ERROR),
    "data on an idle stream": (data(9, b"x"), ErrorCode.PROTOCOL_ERROR),
    "padding as long as the frame": (data(1, b"\x05abcd", PADDED), ErrorCode.PROTOCOL_ERROR),
    "headers with too much padding": (
        frame(frames.HEADERS, END_HEADERS | PADDED, 3, b"\xff" + BLOCK),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "headers that depend on themselves": (
        frame(frames.HEADERS, END_HEADERS | frames.WITH_PRIORITY, 3, number(3) + b"\x00" + BLOCK),
        ErrorCode.PROTOCOL_ERROR,
    ),
    "a reset on an idle stream": (frame(frames.RST_STREAM, 0, 9, number(8)), ErrorCode.PROTOCOL_ERROR),
    "a reset of the connection": (frame(frames.RST_STREAM, 0, 0, number(8)), ErrorCode.PROTOCOL_ERROR),
    "a short reset": (frame(frames.RST_STREAM, 0, 1, b"123"), ErrorCode.FRAME_SIZE_ERROR),
    "PUSH_PROMISE": (frame(frames.PUSH_PROMISE, END_HEADERS, 1, number(2) + BLOCK), ErrorCode.PROTOCOL_ERROR),
    "a short ping": (frame(frames.PING, 0, 0, b"1234567"), ErrorCode.FRAME_SIZE_ERROR),
    "PING on a stream": (frame(frames.PING, 0, 1, b"12345678"), ErrorCode.PROTOCOL_ERROR),
    "SETTINGS on a stream": (frame(frames.SETTINGS, 0, 1), ErrorCode.PROTOCOL_ERROR),
    "truncated SETTINGS": (frame(frames.SETTINGS, 0, 0, b"12345"), ErrorCode.FRAME_SIZE_ERROR),
    "SETTINGS ACK with a payload": (frame(frames.SETTINGS, ACK, 0, b"123456"), ErrorCode.FRAME_SIZE_ERROR),
    "a window that is too large": (
        frames.settings({frames.INITIAL_WINDOW_SIZE: 1 << 31}),
        ErrorCode.FLOW_CONTROL_ERROR,
    ),
    "a frame size that is too small": (frames.settings({frames.MAX_FRAME_SIZE: 100}), ErrorCode.PROTOCOL_ERROR),
    "invalid ENABLE_PUSH": (frames.settings({frames.ENABLE_PUSH: 2}), ErrorCode.PROTOCOL_ERROR),
    "a zero window increment": (frame(frames.WINDOW_UPDATE, 0, 0, number(0)), ErrorCode.PROTOCOL_ERROR),
    "window overflow": (
        frame(frames.WINDOW_UPDATE, 0, 0, number(frames.WINDOW_MAX)),
        ErrorCode.FLOW_CONTROL_ERROR,
    ),
    "a short window": (frame(frames.WINDOW_UPDATE, 0, 0, b"123"), ErrorCode.FRAME_SIZE_ERROR),
    "a window on an idle stream": (frame(frames.WINDOW_UPDATE, 0, 9, number(1)), ErrorCode.PROTOCOL_ERROR),
    "PRIORITY on stream 0": (frame(frames.PRIORITY, 0, 0, bytes(5)), ErrorCode.PROTOCOL_ERROR),
    "a long priority": (frame(frames.PRIORITY, 0, 1, bytes(6)), ErrorCode.FRAME_SIZE_ERROR),
    "GOAWAY on a stream": (frame(frames.GOAWAY, 0, 1, bytes(8)), ErrorCode.PROTOCOL_ERROR),
    "truncated GOAWAY": (frame(frames.GOAWAY, 0, 0, bytes(7)), ErrorCode.FRAME_SIZE_ERROR),
}


@pytest.mark.parametrize("case", CONNECTION_ERRORS)
def test_a_connection_error_sends_goaway_with_its_code(case):
    wire, code = CONNECTION_ERRORS[case]
    server = opened()
    server.feed(request(1))
    assert goaway_code(server.feed(wire)) is code
    assert server.connection.failure is not None
    assert server.receivers[0].events[0][:2] == ("ended", Status.CANCELLED)
    assert server.connection.calls == 0
    assert not server.feed(request(11), frame(frames.PING, 0, 0, bytes(8))), "nothing is done after the end"


STREAM_ERRORS = {
    "a method of HTTP/1": headers(3, (":method", "PO ST\n"), *FIELDS[1:]),
    "no path": headers(3, *FIELDS[:2], *FIELDS[3:]),
    "a path twice": headers(3, *FIELDS[:3], *FIELDS[2:]),
    "a field of HTTP/1": headers(3, *FIELDS, ("connection", "close")),
    "a name in capitals": headers(3, *FIELDS, ("X-Name", "1")),
    "a pseudo-header at the end": headers(3, *FIELDS[1:], FIELDS[0]),
    "an unknown pseudo-header": headers(3, (":status", "200"), *FIELDS),
    "another te": headers(3, *FIELDS[:3], ("te", "gzip"), FIELDS[4]),
    "a timeout without unit": headers(3, *FIELDS, ("grpc-timeout", "100")),
    "a timeout with too many digits": headers(3, *FIELDS, ("grpc-timeout", "123456789S")),
    "bytes that are not base64": headers(3, *FIELDS, ("x-bin", "?")),
    "no pseudo-header": headers(3, *FIELDS[3:]),
    "a length that is no number": headers(3, *FIELDS, ("content-length", "-1")),
    "two lengths": headers(3, *FIELDS, ("content-length", "1"), ("content-length", "2")),
    "a body beyond its length": headers(3, *FIELDS, ("content-length", "5")) + data(3, message(b"x")),
    "a body short of its length": headers(3, *FIELDS, ("content-length", "7")) + data(3, message(b"x"), END_STREAM),
    "a length without a body": headers(3, *FIELDS, ("content-length", "7"), flags=END_HEADERS | END_STREAM),
    "request trailers with pseudo-headers": request(3) + request(3, END_HEADERS | END_STREAM),
    "request trailers without END_STREAM": request(3) + request(3),
    "a zero window increment": request(3) + frame(frames.WINDOW_UPDATE, 0, 3, number(0)),
}


@pytest.mark.parametrize("case", STREAM_ERRORS)
def test_a_stream_error_resets_only_its_stream(case):
    server = opened(Echo)
    server.feed(request(1))
    assert resets(server.feed(STREAM_ERRORS[case])) == {3: ErrorCode.PROTOCOL_ERROR}
    (answer,) = [each for each in server.feed(data(1, message(b"hi"))) if each.kind == frames.DATA]
    assert answer.payload == message(b"hi")
    assert server.connection.calls == 1


def test_a_stream_window_overflow_resets_the_stream():
    server = opened()
    wire = server.feed(request(1), request(3), frame(frames.WINDOW_UPDATE, 0, 3, number(frames.WINDOW_MAX)))
    assert resets(wire) == {3: ErrorCode.FLOW_CONTROL_ERROR}


def test_data_after_end_stream_gets_stream_closed():
    server = opened()
    assert resets(server.feed(request(1, END_HEADERS | END_STREAM), data(1, b"more"))) == {1: ErrorCode.STREAM_CLOSED}
    server = opened(Echo)
    server.feed(request(1, END_HEADERS | END_STREAM))
    assert resets(server.feed(data(1, b"more"))) == {1: ErrorCode.STREAM_CLOSED}


def test_frames_in_flight_after_a_reset_are_ignored():
    server = opened()
    server.feed(request(1))
    server.receivers[0].stream.end(Status.ABORTED)
    assert resets(server.take()) == {1: ErrorCode.NO_ERROR}
    assert not server.feed(
        data(1, message(b"late")), frame(frames.WINDOW_UPDATE, 0, 1, number(9)), data(1, b"", END_STREAM)
    )


MESSAGES = {
    "too large": (frames.MESSAGE_PREFIX.pack(0, bounds.MESSAGE_BYTES_MAX + 1), Status.RESOURCE_EXHAUSTED),
    "neither plain nor compressed": (message(b"x", 2), Status.INTERNAL),
    "compressed without grpc-encoding": (message(b"x", 1), Status.INTERNAL),
}


@pytest.mark.parametrize("case", MESSAGES)
def test_a_rejected_message_ends_its_call_with_a_status(case):
    wire, status = MESSAGES[case]
    client, server = pair()
    client.call()
    server.feed(bytes(client.sent))
    client.sent.clear()
    receiver = server.receivers[0]
    client.feed(*(frame(*each) for each in server.feed(data(1, wire))))
    assert receiver.events[0][1] is status
    assert client.connection.calls == server.connection.calls == 0


@pytest.mark.parametrize(
    ("packed", "status"),
    [
        (b"no gzip at all", Status.INTERNAL),
        (zlib.compress(b"cut off" * 100)[:-9], Status.INTERNAL),
        (zlib.compress(bytes(bounds.MESSAGE_BYTES_MAX + 1)), Status.RESOURCE_EXHAUSTED),
    ],
)
def test_an_invalid_or_oversized_compressed_message_ends_its_call(packed, status):
    server = opened()
    server.feed(headers(1, *FIELDS, ("grpc-encoding", "gzip")), data(1, message(packed, 1)))
    assert server.receivers[0].events[0][1] is status
    assert server.receivers[0].messages == []


def test_a_request_that_ends_within_a_message_ends_with_a_status():
    server = opened()
    server.feed(request(1), data(1, message(b"hello")[:-1], END_STREAM))
    assert server.receivers[0].events == [("ended", Status.INTERNAL, "the request ended within a message", ())]


@pytest.mark.parametrize("wire", [b"GET / HTTP/1.1\r\n\r\n", PREFACE[:-1] + b"?", PREFACE + request(1)])
def test_an_invalid_preface_is_a_protocol_error(wire):
    server = Endpoint()
    assert goaway_code(server.feed(wire)) is ErrorCode.PROTOCOL_ERROR


def test_oversized_headers_fail_only_their_call():
    server = opened(Echo)
    found = server.feed(request(1), headers(3, *FIELDS, ("x", "y" * 20_000), flags=END_HEADERS | END_STREAM))
    assert [(each.kind, each.stream) for each in found] == [(frames.HEADERS, 3), (frames.DATA, 3)]
    assert b"more than 16384 bytes" in found[1].payload
    assert server.connection.calls == 1
    client, _ = pair()
    (_, receiver), (_, other) = client.call(), client.call()
    client.feed(headers(1, (":status", "200"), ("x", "y" * 20_000)))
    assert receiver.events[0][1] is Status.RESOURCE_EXHAUSTED
    assert other.events == []


def test_non_grpc_requests_get_an_http_response():
    server = opened()
    found = server.feed(headers(1, (":method", "GET"), *FIELDS[1:], flags=END_HEADERS | END_STREAM))
    assert [each.kind for each in found] == [frames.HEADERS, frames.DATA]
    assert b"gRPC" in found[1].payload
    assert server.connection.calls == 0
    assert not server.receivers


# ------------------------------------------------------------------------------------------------------------- floods


def resetting(stream):
    return request(stream) + frame(frames.RST_STREAM, 0, stream, number(ErrorCode.CANCEL))


FLOODS = {
    "calls that are reset at once": resetting,
    "pings": lambda _stream: frame(frames.PING, 0, 0, bytes(8)),
    "settings": lambda _stream: frames.settings({frames.INITIAL_WINDOW_SIZE: 9}),
    "empty DATA frames": lambda _stream: data(1),
    "malformed calls": lambda stream: headers(stream, (":method", "POST")),
}


@pytest.mark.heavy
@pytest.mark.parametrize("flood", FLOODS)
def test_a_flood_ends_the_connection(flood):
    server = opened()
    server.feed(request(1))
    wire = []
    for count in range(2 * bounds.CONTROL_FRAMES_MAX):
        wire += server.feed(FLOODS[flood](2 * count + 3))
        if server.connection.failure is not None:
            break
    assert goaway_code(wire) is ErrorCode.ENHANCE_YOUR_CALM
    assert server.connection.calls == 0


@pytest.mark.heavy
def test_a_ping_with_every_message_is_not_a_flood():
    """Some clients do this to estimate the bandwidth-delay product."""
    server = opened(Echo)
    server.feed(request(1))
    for _ in range(2 * bounds.CONTROL_FRAMES_MAX):
        server.feed(data(1, message(b"some message")) + frame(frames.PING, 0, 0, bytes(8)))
    assert server.connection.failure is None


def test_streams_beyond_the_limit_are_refused():
    server = opened()
    server.feed(*(request(2 * count + 1) for count in range(bounds.STREAMS_MAX)))
    assert resets(server.feed(request(2 * bounds.STREAMS_MAX + 1))) == {
        2 * bounds.STREAMS_MAX + 1: ErrorCode.REFUSED_STREAM
    }


@pytest.mark.heavy
def test_incomplete_messages_are_buffered_up_to_a_limit():
    server = opened(message_bytes_max=1 << 30)
    piece = bytes(1 << 20)
    for stream in range(1, 1000, 2):
        server.feed(request(stream), data(stream, frames.MESSAGE_PREFIX.pack(0, 1 << 30)), *[data(stream, piece)] * 7)
        if server.receivers[-1].events:
            break
    assert server.connection.buffered <= bounds.BUFFERED_BYTES_MAX
    assert server.receivers[-1].events[0][1] is Status.RESOURCE_EXHAUSTED


def test_tiny_chunks_are_charged_their_overhead():
    server = opened()
    server.feed(request(1), data(1, frames.MESSAGE_PREFIX.pack(0, 1000)))
    server.feed(*(data(1, b"xy") for _ in range(100)))
    assert server.connection.buffered >= 100 * bounds.CHUNK_OVERHEAD_BYTES
    server.feed(data(1, bytes(800)))
    assert server.connection.buffered == 0
    assert len(server.receivers[0].messages) == 1


def test_the_send_queue_is_bounded_if_the_peer_never_opens_its_window():
    server = Endpoint()
    server.connection.open()
    server.feed(PREFACE + frames.settings({frames.INITIAL_WINDOW_SIZE: 0}))
    server.feed(request(1))
    stream = server.receivers[0].stream
    sent = 0
    while not stream.done:
        stream.send(bytes(1 << 20))
        sent += 1 << 20
        assert sent <= bounds.UNSENT_BYTES_MAX + (1 << 20)
    assert server.receivers[0].events == [
        ("ended", Status.RESOURCE_EXHAUSTED, "the peer is not reading its messages", ())
    ]
    assert server.connection.unsent == 0


def test_a_sender_that_ignores_the_window_of_a_paused_call_is_reset():
    server = opened()
    server.feed(request(1))
    server.receivers[0].stream.pause()
    wire = []
    for _ in range(bounds.STREAM_WINDOW_BYTES // (1 << 20) + 1):
        wire += server.feed(data(1, message(bytes((1 << 20) - 5))))
    assert resets(wire) == {1: ErrorCode.FLOW_CONTROL_ERROR}
    assert server.connection.buffered == 0


# --------------------------------------------------------------------------------------------------------- the client


def test_a_server_that_breaks_the_protocol_fails_the_calls_with_a_reason():
    client, _ = pair()
    _stream, receiver = client.call()
    assert goaway_code(client.feed(frame(frames.PING, 0, 0, b"short"))) is ErrorCode.FRAME_SIZE_ERROR
    assert receiver.events[0][1] is Status.UNAVAILABLE
    assert "violated the protocol" in receiver.events[0][2]


@pytest.mark.parametrize(
    ("wire", "status"),
    [
        (data(1, message(b"early")), Status.INTERNAL),
        (headers(1, (":status", "200"), ("content-type", "text/html")), Status.UNKNOWN),
        (headers(1, (":status", "503")), Status.UNAVAILABLE),
        (headers(1, (":status", "abc")), Status.INTERNAL),
        (frame(frames.RST_STREAM, 0, 1, number(ErrorCode.REFUSED_STREAM)), Status.UNAVAILABLE),
        (frame(frames.RST_STREAM, 0, 1, number(99)), Status.INTERNAL),
        (
            headers(1, (":status", "200"), ("content-type", "application/grpc")) + data(1, b"", END_STREAM),
            Status.INTERNAL,
        ),
        (
            headers(
                1,
                (":status", "200"),
                ("content-type", "application/grpc"),
                ("grpc-status", "99"),
                flags=END_HEADERS | END_STREAM,
            ),
            Status.UNKNOWN,
        ),
    ],
)
def test_an_invalid_response_ends_only_its_call(wire, status):
    client, _ = pair()
    (_, receiver), (_, other) = client.call(), client.call()
    client.feed(wire)
    assert receiver.messages == []
    assert [event[1] for event in receiver.events] == [status]
    assert client.connection.failure is None
    assert other.events == []


@pytest.mark.parametrize(("length", "is_valid"), [("3", False), ("4", True), ("5", False)])
def test_a_plain_request_with_trailers_is_served_if_its_length_is_right(length, is_valid):
    server, receiver = opened(), Recorder()
    server.connection.accept_http = lambda stream, _request: setattr(stream, "receiver", receiver)
    found = server.feed(
        headers(1, *FIELDS[:3], ("content-length", length)),
        data(1, b"te"),
        data(1, b"\x02st\0\0", PADDED),
        headers(1, ("x-checksum", "1"), flags=END_HEADERS | END_STREAM),
    )
    assert resets(found) == ({} if is_valid else {1: ErrorCode.PROTOCOL_ERROR})
    assert (receiver.events[-1][0] != "ended") == is_valid


def test_a_peer_may_size_its_table_until_it_acknowledges_the_settings():
    server = opened()
    server.feed(frame(frames.HEADERS, END_HEADERS, 1, b"\x3f\x61" + BLOCK), frame(frames.SETTINGS, ACK, 0))
    server.feed(frame(frames.HEADERS, END_HEADERS, 3, b"\x20" + BLOCK))
    assert server.connection.calls == 2
