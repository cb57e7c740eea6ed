"""A monitored transport repeats only what is no longer on its way, and reports the parts of large frames."""

import asyncio
from math import inf

import pytest

from replica.transport import LinkFault, PeerEnteredEpoch
from replica.transport.links import PeerLink
from replica.wire.typed import PeerReply
from tests.support.transports import Peer, eventually, running, was_up

LARGE = bytes(2 << 20)


def counters(peer):
    return peer.transport.peers()[2].counters


@pytest.fixture
async def pair():
    one, two = Peer(1, monitored=True), Peer(2, monitored=True)
    async with running(one, two):
        yield one, two


async def test_a_large_message_is_repeated_only_after_its_receipt(pair):
    one, two = pair
    for message in (LARGE, b"small", LARGE, b"small"):
        one.transport.send((2,), message)
    await two.host.until(lambda: two.host.messages == [LARGE, b"small", b"small"])
    await eventually(lambda: not one.monitor.tracker(2).is_repeat(LARGE, inf))
    one.transport.send((2,), LARGE)
    await two.host.until(lambda: two.host.messages[3:] == [LARGE])


async def test_what_a_full_queue_or_a_fault_has_dropped_is_no_repeat(pair, monkeypatch):
    one, two = pair
    with monkeypatch.context() as patch:
        patch.setattr("replica.transport.links.QUEUE_MESSAGES_MAX", 0)
        one.transport.send((2,), LARGE)
    one.transport.set_faults({2: LinkFault(loss=1.0)})
    one.transport.send((2,), LARGE)
    one.transport.set_faults({}, heal=True)
    one.transport.send((2,), LARGE)
    await two.host.until(lambda: two.host.messages == [LARGE])
    assert (counters(one).dropped_full, counters(one).dropped_fault, counters(one).repeats) == (1, 1, 0)


@pytest.mark.parametrize("event", ["reconnect", "epoch"])
async def test_a_message_without_a_receipt_is_repeated_after(pair, event):
    one, two = pair
    one.transport.set_faults({2: LinkFault(delay_s=3600)})
    one.transport.send((2,), LARGE)
    assert one.monitor.tracker(2).is_repeat(LARGE, inf)
    if event == "reconnect":
        two.transport.greet_again(frozenset({1}))
        await one.host.until(lambda: was_up(one, 2, 2))
    else:
        one.host.epoch = two.host.epoch = lambda: 9
        two.transport.announce_epoch()
        await one.host.until(lambda: one.host.events_of(PeerEnteredEpoch))
    assert not one.monitor.tracker(2).is_repeat(LARGE, inf)


async def test_a_message_on_a_shaped_link_makes_contact_at_both_ends_before_it_arrives(pair):
    one, two = pair
    one.transport.set_faults({2: LinkFault(rate_bytes_s=10_000)})
    one.transport.send((2,), LARGE)
    await eventually(lambda: min(one.monitor.health[2].delayed_at, two.monitor.health[1].delayed_at) > -inf)
    assert (two.host.messages, two.transport.inbound.malformed_frames) == ([], 0)


@pytest.mark.parametrize("replicating", [True, False])
async def test_progress_is_reported_only_by_a_replica_that_takes_part(monkeypatch, replicating):
    replies, replied = asyncio.Queue(), PeerLink.replied

    def record(link, data):
        if link.peer == 2:
            replies.put_nowait(PeerReply.FromString(data).WhichOneof("content"))
        replied(link, data)

    monkeypatch.setattr(PeerLink, "replied", record)
    one, two = Peer(1, monitored=True), Peer(2, monitored=True)
    two.monitor.replicating = replicating
    async with running(one, two):
        one.transport.send((2,), LARGE)
        assert (await one.transport.measure_round_trips(1, 60))[2]
    kinds = {replies.get_nowait() for _ in range(replies.qsize())}
    assert kinds == ({"echo", "read_progress"} if replicating else {"echo"})
