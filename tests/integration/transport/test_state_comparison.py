"""State comparison requests between two transports."""

from collections.abc import AsyncIterator

import pytest

from replica.transport import LinkFault, Unanswered
from tests.support.transports import Peer, running

pytestmark = pytest.mark.heavy


@pytest.fixture
async def one() -> AsyncIterator[Peer]:
    """Replica 1, connected to replica 2."""
    found = Peer(1)
    async with running(found, Peer(2)):
        yield found


async def test_a_peer_responds_and_knows_the_requester(one: Peer):
    assert await one.transport.ask(2, b"how are you?", timeout_s=20) == b"1: how are you?"


async def test_a_refusal_includes_its_reason(one: Peer):
    with pytest.raises(Unanswered, match="replica 2: empty request"):
        await one.transport.ask(2, b"", timeout_s=20)


async def test_a_request_fails_on_a_blocked_link(one: Peer):
    one.transport.set_faults({2: LinkFault(blocked=True)})
    with pytest.raises(Unanswered, match="blocked"):
        await one.transport.ask(2, b"?", timeout_s=20)
