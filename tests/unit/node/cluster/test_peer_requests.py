"""Peers' requests reach the handler of their type."""

from unittest.mock import AsyncMock

import pytest
from msgspec.msgpack import encode

from replica.consensus.interface import Configuration, Member
from replica.node.administration.switch_preparation import CheckSwitch
from replica.node.cluster.disk_watchdog import Probe
from replica.node.cluster.peer_requests import PeerRequests
from replica.transport import Unanswered


@pytest.fixture
def requests():
    requests = PeerRequests()
    requests.add(AsyncMock(return_value=b"switch"), CheckSwitch)
    requests.add(AsyncMock(return_value=b"probe"), Probe)
    return requests


async def test_two_requests_with_one_tag_are_told_apart(requests):
    configuration = Configuration(epoch=1, members=(Member(1),), protocol="raft")
    assert await requests.dispatch(encode(CheckSwitch(configuration))) == b"switch"
    assert await requests.dispatch(encode(Probe(configuration, probes_disk=True))) == b"probe"


@pytest.mark.parametrize("data", [b"", b"\xc1", encode([]), encode({"type": "new"}), encode({"type": "check switch"})])
async def test_an_unknown_or_malformed_request_is_not_answered(requests, data):
    with pytest.raises(Unanswered, match="does not decode"):
        await requests.dispatch(data)
