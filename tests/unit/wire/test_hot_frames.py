"""The hand-written codecs in `replica.wire.hot` agree with protobuf."""

import random

import pytest
from google.protobuf.message import DecodeError

from replica.wire import hot
from replica.wire.typed import Greeting, Messages, PeerFrame, ReadResult, RunResult, ServerFrame

SIZES = (0, 1, 127, 128, 16_383, 16_384, 70_000)
NUMBERS = (1, 127, 128, 300, 1 << 31, 1 << 40, (1 << 56) - 1)


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("number", [0, *NUMBERS])
def test_peer_messages_encode_and_decode_as_in_protobuf(size, number):
    for messages in ([], [bytes(size)], [b"a", bytes(size), b""]):
        theirs = PeerFrame(
            messages=Messages(epoch=number, messages=messages, sent_us=number, commits=number)
        ).SerializeToString()
        assert hot.encode_messages(number, messages, number, number) == theirs
        assert hot.read_messages(theirs) == hot.Messages(number, messages, number, number)


@pytest.mark.parametrize("size", SIZES[1:])
@pytest.mark.parametrize("number", NUMBERS)
def test_client_responses_encode_as_in_protobuf(size, number):
    count = number % (1 << 31) + 1
    theirs = ServerFrame(
        results=[RunResult(first_sequence=number, count=count, results=bytes(size))] * 2,
        read_results=[ReadResult(id=number, results=bytes(size))],
    )
    ours = hot.encode_answers([(number, count, bytes(size))] * 2, [(number, bytes(size))])
    assert ours == theirs.SerializeToString()


def test_other_encodings_fall_back_to_protobuf():
    handshake = PeerFrame(greeting=Greeting(replica=1)).SerializeToString()
    twice = hot.encode_messages(1, [b"a"], 0, 0) + hot.encode_messages(2, [b"b"], 0, 0)
    long_number = b"\x12\x0b\x08" + b"\xff" * 9 + b"\x01"
    for data in (b"", handshake, twice, long_number, b"\x12", b"\x12\x05\x12\x09abc"):
        assert hot.read_messages(data) is None


def test_mutated_frames_decode_as_in_protobuf_or_fall_back():
    rng = random.Random(7)
    read = 0
    for _ in range(4000):
        data = bytearray(
            hot.encode_messages(
                rng.choice((0, 3, 900)), [b"ab", rng.randbytes(3)], rng.choice((0, 500)), rng.choice((0, 7))
            )
        )
        for _ in range(rng.randrange(3)):
            at = rng.randrange(len(data))
            if rng.random() < 0.5:
                data[at] = rng.randrange(256)
            else:
                data[at : at + rng.randrange(3)] = rng.randbytes(rng.randrange(3))
        ours = hot.read_messages(bytes(data))
        if ours is None:
            continue
        read += 1
        try:
            theirs = PeerFrame.FromString(bytes(data))
        except DecodeError:
            pytest.fail(f"protobuf refuses {bytes(data)!r}")
        content = theirs.messages
        assert theirs.WhichOneof("content") == "messages"
        assert ours == hot.Messages(content.epoch, list(content.messages), content.sent_us, content.commits)
    assert read > 1000
