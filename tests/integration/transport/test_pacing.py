"""Spare peers get everything, in fewer frames; nobody else waits for it."""

import asyncio
from itertools import count

from replica.transport.links import HELD_BYTES_MAX, Pacer
from tests.support.transports import Party, eventually, running

LONG_S = 3600.0


def say(party, message, spare=(3,), interval_s=LONG_S):
    """Send to replicas 2 and 3; how many messages are held back for each afterwards."""
    party.transport.queue((2, 3), message)
    party.transport.push(spare, interval_s)
    return [party.transport.peers()[peer].queued_messages for peer in (2, 3)]


async def test_a_spare_peer_gets_the_first_message_at_once_and_the_next_ones_when_nobody_answers(monkeypatch):
    monkeypatch.setattr("replica.transport.transport.PROBE_INTERVAL_S", LONG_S)  # a probe would take them along
    one, two, three = Party(1), Party(2), Party(3)
    async with running(one, two, three):
        assert [say(one, b"a"), say(one, b"b"), say(one, b"c")] == [[0, 0], [0, 1], [0, 2]]
        await three.host.until(lambda: three.host.frames == [(1, [b"a"]), (1, [b"b", b"c"])])


async def test_while_others_answer_it_is_held_for_the_interval_and_no_longer():
    clock, flushed = asyncio.get_running_loop().time, []
    pacer = Pacer(lambda: flushed.append(clock()), count().__next__)
    began = clock()
    pacer.offer(1, 0.05)
    pacer.offer(1, 0.05)
    await eventually(lambda: len(flushed) == 2)
    assert flushed[1] >= began + 0.05


async def test_what_is_held_leaves_in_order_once_the_peer_is_needed():
    one, two, three = Party(1), Party(2), Party(3)
    async with running(one, two, three):
        assert [say(one, b"a"), say(one, b"b"), say(one, b"c", spare=())] == [[0, 0], [0, 1], [0, 0]]
        await three.host.until(lambda: three.host.frames == [(1, [b"a"]), (1, [b"b", b"c"])])


async def test_much_is_not_held_back():
    one, two, three = Party(1), Party(2), Party(3)
    async with running(one, two, three):
        assert [say(one, b"a"), say(one, b"b"), say(one, bytes(HELD_BYTES_MAX))] == [[0, 0], [0, 1], [0, 0]]
