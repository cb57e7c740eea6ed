"""The gateway's JSON encoding, compared with the protobuf library's."""

import json
import random

import pytest
from google.protobuf.json_format import MessageToJson, ParseDict

from replica.gateways.etcd.json import MalformedRequest, read, write
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd import Requests


def some_messages(count):
    return [generated.request for _, generated in zip(range(count), Requests(3), strict=False)]


def test_messages_round_trip():
    for message in some_messages(300):
        (found,) = read(write(message), type(message))
        assert found == message


def test_names_may_be_in_camel_case():
    for message in some_messages(100):
        (found,) = read(MessageToJson(message).encode(), type(message))
        assert found == message


def test_several_messages_follow_each_other():
    found = list(read(b'{"ID": 1} {"ID": "2"}\n{}', pb.LeaseKeepAliveRequest))
    assert [each.ID for each in found] == [1, 2, 0]


@pytest.mark.filterwarnings("ignore:invalid character:FutureWarning:google.protobuf")  # ParseDict, on Python 3.15
def test_arbitrary_input_is_parsed_or_rejected():
    dice = random.Random(1)
    texts = [write(message) for message in some_messages(50)]
    for _ in range(3000):
        text = bytearray(dice.choice(texts))
        for _ in range(dice.randrange(4)):
            if text:
                place = dice.randrange(len(text))
                text[place : place + dice.randrange(3)] = dice.choice([b"", b"[", b"{", b'"', b"1e9", b"null", b"\xff"])
        kind = dice.choice([pb.TxnRequest, pb.RangeRequest, pb.PutRequest])
        try:
            messages = list(read(bytes(text), kind))
        except MalformedRequest:
            continue
        if len(messages) == 1:
            assert ParseDict(json.loads(text or "{}"), kind(), ignore_unknown_fields=True) == messages[0]


@pytest.mark.parametrize("depth", [10, 1000])
def test_nesting_depth_is_limited(depth):
    text = b'{"success":[{"request_txn":' * depth + b"{}" + b"}]}" * depth
    if depth == 10:
        assert list(read(text, pb.TxnRequest))
    else:
        with pytest.raises(MalformedRequest):
            list(read(text, pb.TxnRequest))
