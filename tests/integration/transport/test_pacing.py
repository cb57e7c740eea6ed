"""Spare peers get everything, in fewer frames; nobody else waits for it."""

from replica.transport.pacing import HELD_BYTES_MAX
from tests.support.transports import Party, running

LONG_S = 3600.0


def say(party, message, spare=(3,), interval_s=LONG_S):
    """Send to replicas 2 and 3; how many messages are held back for each afterwards."""
    party.transport.queue((2, 3), message)
    party.transport.push(spare, interval_s)
    return [party.transport.peers()[peer].queued_messages for peer in (2, 3)]


async def test_a_spare_peer_gets_the_first_message_at_once_and_the_next_ones_together(monkeypatch):
    monkeypatch.setattr("replica.transport.transport.PROBE_INTERVAL_S", LONG_S)  # a probe would take them along
    one, two, three = Party(1), Party(2), Party(3)
    async with running(one, two, three):
        assert say(one, b"first", interval_s=0.05) == [0, 0]
        assert any(say(one, b"more", interval_s=0.05) == [0, 1] for _ in range(100))
        assert say(one, b"last", interval_s=0.05) == [0, 2]
        await three.host.until(lambda: (1, [b"more", b"last"]) in three.host.frames)


async def test_what_is_held_leaves_in_order_once_the_peer_is_needed():
    one, two, three = Party(1), Party(2), Party(3)
    async with running(one, two, three):
        assert [say(one, b"a"), say(one, b"b"), say(one, b"c", spare=())] == [[0, 0], [0, 1], [0, 0]]
        await three.host.until(lambda: three.host.frames == [(1, [b"a"]), (1, [b"b", b"c"])])


async def test_much_is_not_held_back():
    one, two, three = Party(1), Party(2), Party(3)
    async with running(one, two, three):
        assert [say(one, b"a"), say(one, b"b"), say(one, bytes(HELD_BYTES_MAX))] == [[0, 0], [0, 1], [0, 0]]
