"""Valid HTTP/2 traffic: flow control, limits, graceful shutdown, and arbitrarily fragmented input."""

import random

import pytest

from replica.rpc import RpcError, Status, bounds, connection, frames
from replica.rpc.frames import ACK, END_HEADERS, END_STREAM, PREFACE, ErrorCode, frame, number
from replica.rpc.headers import request_block, timeout_field
from replica.rpc.stream import Stream

from .endpoints import (
    Echo,
    Endpoint,
    Recorder,
    data,
    exchange,
    goaway_code,
    headers,
    message,
    opened,
    pair,
    request,
    resets,
)


def test_messages_of_any_size_are_echoed():
    """Messages that need many frames, beside some that share one."""
    client, server = pair()
    calls = [client.call() for _ in range(5)]
    sizes = [0, 1, 16_379, 16_380, 100_000, 3 << 20]
    for size in sizes:
        for stream, _ in calls:
            stream.send(bytes([size % 251]) * size)
    for stream, _ in calls:
        stream.half_close()
    exchange(client, server)
    for _, receiver in calls:
        assert [len(each) for each in receiver.messages] == sizes
        assert receiver.events[-1] == ("ended", Status.OK, "", ())
    for end in (client.connection, server.connection):
        assert (end.calls, end.buffered, end.unsent) == (0, 0, 0)


@pytest.mark.parametrize("seed", range(20))
def test_input_may_be_fragmented_arbitrarily(seed):
    rng = random.Random(seed)
    sizes = [rng.choice([0, 1, 5, 300, 20_000]) for _ in range(20)]
    body = b"".join(message(rng.randbytes(size)) for size in sizes)
    wire = bytearray(PREFACE + frames.settings({}))
    block = request_block("http", "test", "/tests.Echo/Echo", (("x-long", "y" * 300),))
    wire += frames.headers(1, block, end=False, frame_bytes_max=rng.choice([7, 16_384]))
    at = 0
    while at < len(body):
        size = rng.choice([1, 4, 9, 500, 16_000])
        padding = rng.choice([0, 0, 3])
        piece = body[at : at + size]
        wire += data(1, bytes([padding]) + piece + bytes(padding), frames.PADDED) if padding else data(1, piece)
        wire += rng.choice([b"", frame(frames.PING, 0, 0, bytes(8)), frame(200, 9, 1, b"unknown")])
        at += size
    wire += data(1, b"", END_STREAM)
    server = Endpoint()
    at = 0
    while at < len(wire):
        size = rng.choice([1, 8, 10, 1000, 70_000])
        server.connection.receive(bytes(wire[at : at + size]))
        at += size
    (receiver,) = server.receivers
    assert b"".join(message(each) for each in receiver.messages) == body
    assert [len(each) for each in receiver.messages] == sizes
    assert receiver.events == [("half-closed",)]
    assert server.connection.buffered == 0


def test_data_beyond_the_window_waits_for_a_window_update():
    server = Endpoint()
    server.connection.open()
    server.feed(PREFACE + frames.settings({frames.INITIAL_WINDOW_SIZE: 10}))
    server.feed(request(1), request(3))
    first, second = (receiver.stream for receiver in server.receivers)
    first.send(b"0123456789")
    second.send(b"01234")
    assert [each.payload for each in server.take() if each.kind == frames.DATA] == [
        message(b"0123456789")[:10],
        message(b"01234"),
    ]
    first.end()
    assert (first.unsent, first.done) == (5, False)
    found = server.feed(frame(frames.WINDOW_UPDATE, 0, 1, number(100)))
    assert [each.kind for each in found] == [frames.DATA, frames.HEADERS, frames.RST_STREAM]
    assert (first.unsent, first.done) == (0, True)


def test_a_window_that_settings_shrink_below_zero_must_open_again():
    server = opened()
    server.feed(request(1))
    stream = server.receivers[0].stream
    stream.send(bytes(95))
    server.feed(frames.settings({frames.INITIAL_WINDOW_SIZE: 50}))
    stream.send(b"x")
    assert stream.unsent == 6
    server.feed(frame(frames.WINDOW_UPDATE, 0, 1, number(50)))
    assert stream.unsent == 6, "100 were sent, and 100 are allowed"
    server.feed(frame(frames.WINDOW_UPDATE, 0, 1, number(6)))
    assert stream.unsent == 0


def test_calls_wait_at_the_concurrent_stream_limit():
    client = Endpoint(client=True)
    client.connection.open()
    client.feed(frames.settings({frames.MAX_CONCURRENT_STREAMS: 2}))
    calls = [client.call() for _ in range(4)]
    calls[3][0].send(b"kept")
    calls[3][0].half_close()
    assert {each.stream for each in client.take() if each.kind == frames.HEADERS} == {1, 3}
    done = headers(
        1,
        (":status", "200"),
        ("content-type", "application/grpc"),
        ("grpc-status", "0"),
        flags=END_HEADERS | END_STREAM,
    )
    assert {each.stream for each in client.feed(done) if each.kind == frames.HEADERS} == {5}
    calls[1][0].cancel()
    found = client.take()
    assert [(each.kind, each.stream) for each in found] == [
        (frames.RST_STREAM, 3),
        (frames.HEADERS, 7),
        (frames.DATA, 7),
    ]
    assert found[-1].flags == END_STREAM
    waiting, _ = client.call()
    waiting.cancel()
    assert not client.take(), "a stream that was never opened needs no reset"


def test_graceful_shutdown_finishes_open_calls_and_accepts_those_in_flight():
    client, server = pair()
    (early, receiver), _ = client.call(), exchange(client, server)
    server.connection.shut_down()
    (late, other) = client.call()
    exchange(client, server)
    assert client.connection.going_away
    assert len(server.receivers) == 2, "the late call was in flight when the server sent GOAWAY"
    assert (client.finished_count, server.finished_count) == (0, 0)
    for stream in (early, late):
        stream.send(b"done")
        stream.half_close()
    exchange(client, server)
    assert receiver.messages == other.messages == [b"done"]
    assert (client.finished_count, server.finished_count) == (1, 1)


def test_an_idle_server_finishes_shutdown_once_the_client_acknowledges():
    client, server = pair()
    server.connection.shut_down()
    assert server.finished_count == 0
    exchange(client, server)
    assert server.finished_count == 1
    assert resets(server.feed(request(1))) == {1: ErrorCode.REFUSED_STREAM}


def test_calls_after_the_last_stream_of_a_goaway_are_unavailable():
    client, _ = pair()
    (_, first), (_, second) = client.call(), client.call()
    client.feed(frame(frames.GOAWAY, 0, 0, number(1) + number(ErrorCode.NO_ERROR)))
    assert first.events == []
    assert second.events[0][:2] == ("ended", Status.UNAVAILABLE)
    assert "did not begin the call" in second.events[0][2]


def test_a_lost_connection_ends_every_call_once():
    client, server = pair()
    _, receiver = client.call()
    exchange(client, server)
    for end in (client, server):
        end.connection.terminate("for the test")
        end.connection.terminate("again")
        assert end.connection.calls == 0
    assert receiver.events == [("ended", Status.UNAVAILABLE, "for the test", ())]
    assert server.receivers[0].events == [("ended", Status.CANCELLED, "for the test", ())]


def test_pings_are_acknowledged_and_acks_are_not():
    server = opened()
    assert server.feed(frame(frames.PING, 0, 0, b"12345678")) == [(frames.PING, ACK, 0, b"12345678")]
    assert not server.feed(frame(frames.PING, ACK, 0, b"12345678"))


def test_a_paused_reader_gets_messages_and_the_end_in_order():
    client, server = pair()
    stream, receiver = client.call()
    stream.pause()
    stream.send(b"one")
    stream.send(b"two")
    stream.half_close()
    exchange(client, server)
    assert (receiver.messages, receiver.events) == ([], [])
    assert client.connection.buffered > 0
    stream.resume()
    assert receiver.messages == [b"one", b"two"]
    assert receiver.events == [("ended", Status.OK, "", ())]
    assert client.connection.buffered == 0


def test_cancelling_an_ended_paused_call_frees_its_buffers():
    client, server = pair()
    stream, _ = client.call()
    stream.pause()
    stream.send(b"one")
    stream.half_close()
    exchange(client, server)
    stream.cancel()
    assert client.connection.buffered == 0


def test_a_stream_window_is_replenished_before_it_closes():
    server = opened()
    server.feed(request(1))
    piece = message(bytes(bounds.STREAM_WINDOW_BYTES // 8))
    granted = 0
    for _ in range(20):
        found = server.feed(*(data(1, piece[at : at + (1 << 20)]) for at in range(0, len(piece), 1 << 20)))
        granted += sum(int.from_bytes(each.payload) for each in found if each.kind == frames.WINDOW_UPDATE)
    assert 20 * len(piece) - granted < bounds.STREAM_WINDOW_BYTES


def test_the_window_of_the_connection_never_closes_however_many_calls_share_it(monkeypatch):
    monkeypatch.setattr(connection, "CONNECTION_GRANT_BYTES", 100_000)
    server = opened()
    granted = 0
    for stream in range(1, 400, 2):
        found = server.feed(request(stream), data(stream, message(bytes(1000))))
        granted += sum(int.from_bytes(each.payload) for each in found if each.kind == frames.WINDOW_UPDATE)
    assert 200 * 1005 - granted < 102_000


def test_a_timeout_is_encoded_in_the_finest_unit_that_fits():
    for timeout_s in (0.0, 0.000_001, 1.5, 99.999_999, 100, 99_999, 100_000, 10**7, 10**9):
        server = opened()
        timeouts = []
        server.accept = lambda _stream, found, timeouts=timeouts: timeouts.append(found.timeout_s)  # type: ignore[method-assign]
        block = request_block("http", "test", "/tests.Echo/Echo", ()) + timeout_field(timeout_s)
        server.feed(frame(frames.HEADERS, END_HEADERS, 1, block))
        assert timeouts == [pytest.approx(timeout_s, rel=0.001) if timeout_s < 10**8 else None]


def test_invalid_metadata_is_rejected_when_encoded():
    for metadata in ((("Name", "x"),), (("x", "é"),), (("x", "a\r\nb"),), (("x-bin", "text"),), (("grpc-x", "1"),)):
        with pytest.raises(ValueError, match="metadata"):
            request_block("http", "test", "/tests.Echo/Echo", metadata)


@pytest.mark.parametrize("text", ["", "plain", "100 %", "größer ☃", "a\r\nb\x00", "%41"])
def test_a_status_message_round_trips(text):
    client, server = pair(Recorder)
    _, receiver = client.call()
    exchange(client, server)
    server.receivers[0].stream.end(Status.ABORTED, text)
    exchange(client, server)
    assert receiver.events == [("ended", Status.ABORTED, text, ())]


def test_a_long_status_message_is_truncated():
    client, server = pair(Recorder)
    _, receiver = client.call()
    exchange(client, server)
    server.receivers[0].stream.end(Status.ABORTED, "☃" * 20_000)
    exchange(client, server)
    assert receiver.events[0][1] is Status.ABORTED
    assert receiver.events[0][2].startswith("☃" * 900)


def test_header_blocks_that_use_the_dynamic_table_are_not_cached():
    """A client may use the table until it has seen our settings, so equal bytes can decode differently."""
    from hpack import Encoder

    encoder = Encoder()
    server = opened()
    fields = [(":method", "POST"), (":scheme", "http"), ("te", "trailers"), ("content-type", "application/grpc")]
    for count in range(40):
        stream = 2 * count + 1
        block = encoder.encode([*fields[:2], (":path", f"/tests.Echo/{count // 2}"), *fields[2:], ("x", str(count))])
        server.feed(frame(frames.HEADERS, END_HEADERS, stream, block))
        assert server.receivers[-1].stream.path == f"/tests.Echo/{count // 2}"
        assert server.receivers[-1].stream.metadata == (("x", str(count)),)


@pytest.mark.replica_failure("the receiver of the call failed")
def test_a_receiver_that_fails_ends_its_call_alone(caplog):
    class FailingReceiver(Recorder):
        def message(self, data):
            raise ValueError(data)

    client, server = pair(FailingReceiver)
    (stream, receiver), (_, other) = client.call(), client.call()
    stream.send(b"x")
    exchange(client, server)
    assert receiver.events[0][1] is Status.INTERNAL
    assert other.events == []
    assert "ValueError" in caplog.text


@pytest.mark.replica_failure("not a valid metadata name")
def test_an_rpc_error_with_invalid_trailers_still_ends_the_call(caplog):
    class RejectingReceiver(Recorder):
        def message(self, data):
            raise RpcError(Status.NOT_FOUND, "", (("Größe", "1"),))

    client, server = pair(RejectingReceiver)
    stream, receiver = client.call()
    stream.send(b"x")
    exchange(client, server)
    assert receiver.events[0][1] is Status.INTERNAL
    assert "not a valid metadata name" in caplog.text


def test_calls_may_be_begun_and_ended_from_within_callbacks():
    client, server = pair(Echo)

    class Chain(Recorder):
        def ended(self, *event):
            super().ended(*event)
            if client.connection._last_stream_id < 99:
                stream, _ = client.call(Chain())
                stream.half_close()

    stream, receiver = client.call(Chain())
    assert isinstance(stream, Stream)
    stream.half_close()
    exchange(client, server)
    assert len(server.receivers) == 50
    assert receiver.events[0][1] is Status.OK
    assert goaway_code(client.take()) is None


class Canceller(Recorder):
    """Cancels another call when its own has ended."""

    other: Stream

    def ended(self, status, details, trailers):
        self.other.cancel()
        super().ended(status, details, trailers)


@pytest.mark.parametrize("lose", [True, False])
def test_a_pending_call_may_be_cancelled_from_the_ended_callback_of_another(lose, caplog):
    client, _ = pair()
    client.feed(frames.settings({frames.MAX_CONCURRENT_STREAMS: 0}))
    _, first = client.call(Canceller())
    first.other, second = client.call()
    if lose:
        client.connection.terminate("the cable was cut")
    else:
        client.feed(frames.frame(frames.GOAWAY, 0, 0, bytes(8)))
    assert len(first.events) == 1
    assert not second.events
    assert not caplog.records


@pytest.mark.parametrize("size", [0, 20, 16_379, 16_380, 70_000])
@pytest.mark.parametrize("window", [10, 1 << 20])
@pytest.mark.parametrize("before", ["request complete", "request open", "begun", "cancelled"])
def test_a_reply_is_the_same_as_a_message_and_the_end(size, window, before):
    def sent(answer):
        server = opened()
        server.feed(frames.settings({frames.INITIAL_WINDOW_SIZE: window}), request(1))
        server.feed(data(1, message(b"?"), 0 if before == "request open" else END_STREAM))
        stream = server.receivers[0].stream
        if before == "begun":
            stream.send(b"")
        elif before == "cancelled":
            server.feed(frame(frames.RST_STREAM, 0, 1, number(ErrorCode.CANCEL)))
        answer(stream)
        answer(stream)
        return server.take(), stream.done, stream.unsent, server.connection.window, server.connection.calls

    assert sent(lambda stream: stream.reply(bytes(size))) == sent(
        lambda stream: (stream.send(bytes(size)), stream.end())
    )
