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


@pytest.mark.parametrize("number", ["1.7989709233383e+15", "1.79897092333831E15", '"1.7989709233383e+15"', "1.2e14"])
@pytest.mark.parametrize(
    ("kind", "body"),
    [
        (pb.WatchRequest, '{"create_request": {"start_revision": %s}}'),
        (pb.TxnRequest, '{"compare": [{"modRevision": %s}]}'),
        (pb.TxnRequest, '{"success": [{"request_range": {"revision": %s}}]}'),
        (pb.CompactionRequest, '{"revision": %s}'),
        (pb.PutRequest, '{"lease": %s}'),
        (pb.LeaseRevokeRequest, '{"ID": %s}'),
    ],
)
def test_a_rounded_revision_or_lease_is_refused_with_its_cause(kind, body, number):
    with pytest.raises(MalformedRequest, match=r"JSON library has rounded it.*--revision-gap"):
        list(read((body % number).encode(), kind))


@pytest.mark.parametrize(
    "number", ["1798970923338300", "1.798970923338301e+15", "1798970923338300.0", "1.5e+06", "1e18", "1.0E18"]
)
def test_a_revision_with_all_its_digits_is_accepted(number):
    (request,) = read(b'{"revision": %s, "limit": 9.007199254741e+15}' % number.encode(), pb.RangeRequest)
    assert (request.revision, request.limit) == (int(float(number)), 9007199254741000)
