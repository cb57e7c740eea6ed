"""Tests of the reason codes of errors."""

import copy
import pickle

import pytest

from replica.client.errors import error_of
from replica.client.session.rejections import permanent_error
from replica.gateways.authorizer import to_client_error
from replica.gateways.etcd.errors import INVALID_TOKEN, USER_EMPTY, to_rpc_error
from replica.kv.auth.state import ANONYMOUS
from replica.kv.batches import MalformedOperation, validate_reads
from replica.kv.operations import Failed, Failure, ReasonCode
from replica.node.clients.access import AccessDenied
from replica.node.clients.rejections import refusal_of
from replica.wire.typed import Rejection


def rejected(code, message, reason_code):
    return permanent_error(Rejection(code=code, message=message, reason_code=reason_code), message)


def test_a_replica_gives_an_unknown_operation_a_reason_code():
    with pytest.raises(MalformedOperation) as caught:
        validate_reads(b"\x91\x91\x7f", 1)
    code, _, reason_code = refusal_of(caught.value)
    assert rejected(code, "in other words", reason_code).reason_code == ReasonCode.UNPARSABLE


def test_a_reason_code_survives_copying_and_pickling():
    error = error_of(Failed(0, Failure.INVALID, "in other words", ReasonCode.RANGE_TOO_WIDE))
    assert pickle.loads(pickle.dumps(copy.copy(error))).reason_code == ReasonCode.RANGE_TOO_WIDE


@pytest.mark.parametrize(
    ("message", "reason_code", "expected"),
    [("in other words", ReasonCode.ANONYMOUS, USER_EMPTY), (ANONYMOUS, ReasonCode.OTHER, INVALID_TOKEN)],
)
def test_the_gateway_recognizes_an_anonymous_client_by_the_reason_code(message, reason_code, expected):
    error = to_client_error(AccessDenied(message, known=False, reason_code=reason_code))
    assert to_rpc_error(error).details() == expected.error().details()
