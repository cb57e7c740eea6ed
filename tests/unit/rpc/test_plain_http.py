"""HPACK table sizes as proxies use them, and requests that are not gRPC, frame by frame."""

import pytest
from hpack import Decoder, Encoder

from replica.rpc import frames
from replica.rpc.frames import END_HEADERS, END_STREAM, ErrorCode, frame

from .endpoints import BLOCK, Endpoint, Recorder, data, goaway_code, headers, message, opened, request, resets

GRPC = [(":method", "POST"), (":scheme", "http"), ("te", "trailers"), ("content-type", "application/grpc")]
ACKNOWLEDGED = frame(frames.SETTINGS, frames.ACK, 0)


def call(stream, encoder, path):
    return frame(frames.HEADERS, END_HEADERS, stream, encoder.encode([*GRPC[:2], (":path", path), *GRPC[2:]]))


def plain(stream, verb="GET", *more, flags=END_HEADERS | END_STREAM):
    return headers(stream, (":method", verb), (":scheme", "http"), (":path", "/x"), *more, flags=flags)


def window_update(stream, size):
    return frame(frames.WINDOW_UPDATE, 0, stream, frames.number(size))


def body(found):
    return b"".join(each.payload for each in found if each.kind == frames.DATA)


def blocks(found):
    return [each.payload for each in found if each.kind == frames.HEADERS]


class ReplyReceiver(Recorder):
    def half_closed(self):
        self.stream.reply(b"done")


def test_a_peer_that_acknowledges_an_empty_table_and_keeps_its_own_is_served():
    server, encoder = opened(), Encoder()
    server.feed(ACKNOWLEDGED)
    for stream in (1, 3, 5):
        assert goaway_code(server.feed(call(stream, encoder, "/a/b"))) is None
    assert [each.stream.path for each in server.receivers] == ["/a/b"] * 3


def test_a_cached_block_adds_to_the_table_once_the_table_has_grown_again():
    server, encoder = opened(), Encoder()
    encoder.header_table_size = 0
    server.feed(call(1, encoder, "/a/b"), call(3, encoder, "/a/b"))
    encoder.header_table_size = 4096
    server.feed(frame(frames.HEADERS, END_HEADERS, 5, encoder.encode([]) + BLOCK))
    assert goaway_code(server.feed(call(7, encoder, "/a/b"), call(9, encoder, "/a/b"))) is None
    assert server.receivers[-1].stream.number == 9
    assert server.receivers[-1].stream.path == "/a/b"


@pytest.mark.parametrize("size", [0, 100, 4095])
@pytest.mark.parametrize("first", [request(1) + data(1, message(b""), END_STREAM), plain(1)], ids=["grpc", "http"])
def test_the_first_block_after_a_lower_table_size_begins_with_an_update(size, first):
    server, decoder = opened(ReplyReceiver), Decoder()
    decoder.max_allowed_table_size = size
    found = server.feed(frames.settings({frames.HEADER_TABLE_SIZE: size}), first)
    found += server.feed(request(3) + data(3, message(b""), END_STREAM))
    assert all(decoder.decode(block) for block in blocks(found))
    assert [block[0] == 0x20 for block in blocks(found)].count(True) == 1


def test_a_client_sends_the_update_too_and_a_larger_table_needs_none():
    for size, expected in ((0, b"\x20" + BLOCK), (65536, BLOCK)):
        client = Endpoint(client=True)
        client.feed(frames.settings({frames.HEADER_TABLE_SIZE: size}))
        client.call()
        assert blocks(client.take()) == [expected]


@pytest.mark.parametrize(
    "refused",
    [plain(1), plain(1, "POST"), plain(1, "POST", flags=END_HEADERS), plain(1, "GET", ("x", "y" * 20_000))],
    ids=["method", "content type", "unfinished", "long headers"],
)
def test_an_early_refusal_waits_for_the_window_of_its_stream(refused):
    server = opened()
    found = server.feed(frames.settings({frames.INITIAL_WINDOW_SIZE: 0}), refused)
    length = int(dict(Decoder().decode(blocks(found)[0]))["content-length"])
    assert not body(found)
    assert len(body(server.feed(window_update(1, 5)))) == 5
    found = server.feed(window_update(1, 1000))
    assert len(body(found)) == length - 5
    assert any(each.flags & END_STREAM for each in found)
    assert server.connection.calls == 0


def test_early_refusals_count_against_the_window_of_the_connection():
    server = opened()
    assert len(body(server.feed(*(plain(2 * n + 1) for n in range(2000))))) == frames.WINDOW_INITIAL
    server.feed(window_update(0, 1 << 20))
    assert server.connection.calls == 0


def test_a_refused_head_request_gets_no_body():
    assert not body(opened().feed(plain(1, "HEAD")))


def test_a_plain_body_that_looks_like_a_grpc_message_arrives_unchanged():
    server, receiver = opened(), Recorder()

    def accept(stream, _head):
        stream.receiver, receiver.stream = receiver, stream

    server.connection.accept_http = accept
    server.feed(plain(1, "POST", flags=END_HEADERS), data(1, message(b"abc")), data(1, b"\x00", END_STREAM))
    assert (b"".join(receiver.messages), receiver.events) == (message(b"abc") + b"\x00", [("half-closed",)])
    receiver.stream.cancel()
    assert resets(server.take()) == {1: ErrorCode.CANCEL}
