"""Manually encoded range responses decode correctly with the protobuf library."""

from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replica.gateways.etcd import range_reads
from replica.gateways.etcd.ranges import to_etcd_kv
from replica.gateways.etcd.responses import Body
from replica.kv.operations import KeyValue
from replica.wire.etcd import rpc_pb2 as pb

pytestmark = pytest.mark.heavy

numbers = st.one_of(st.integers(1, 2**62), st.integers(1, 62).flatmap(lambda bits: st.integers(2**bits - 1, 2**bits)))
sizes = st.sampled_from([0, 1, 127, 128, 16_383, 16_384]).map(bytes)
items = st.builds(KeyValue, st.binary(min_size=1, max_size=200), sizes, numbers, numbers, numbers, numbers | st.just(0))


@given(st.lists(items, max_size=3), st.booleans())
def test_items_decode_to_what_the_library_would_have_encoded(found, values):
    inner, outer = Body(), Body()
    range_reads._encode(found, range_reads.KVS, inner, Mock(), values=values)
    outer.add_message(pb.ResponseOp.RESPONSE_RANGE_FIELD_NUMBER, inner)
    decoded = pb.ResponseOp.FromString(b"".join(outer.chunks))
    assert list(decoded.response_range.kvs) == [to_etcd_kv(each, value=values) for each in found]
