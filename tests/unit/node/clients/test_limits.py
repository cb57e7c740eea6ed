"""Each configured limit on clients holds exactly, refuses definitely, and frees its capacity again."""

import re
from pathlib import Path

import pytest

from replica.consensus.interface import ReadRequested
from replica.kv import batches
from replica.kv import operations as kv
from replica.node.clients.stream import REJECTION_BYTES
from replica.node.config import Limits, SnapshotPolicy, StorageConfig
from replica.wire import typed as wire
from tests.unit.node.clients.limits_support import Client
from tests.unit.node.mainloop.loop_support import LoopFixture, run_callbacks


@pytest.mark.parametrize(
    ("limit", "shared"),
    [({"queued_operations_max": 3}, True), ({"queued_bytes_max": 3500}, True), ({"session_operations_max": 3}, False)],
)
async def test_writes_beyond_a_limit_are_refused_until_earlier_ones_complete(limit, shared):
    fixture = LoopFixture(**limit)
    client, other = Client(fixture), Client(fixture, 8)
    for sender in [client] * 4 + [other]:
        sender.put(size=1000)
    assert (client.refused(), other.refused()) == ([4], [1] * shared)
    assert len(fixture.loop.inbox.commands) == 4 - shared
    await run_callbacks()
    client.put(3, size=1000)
    assert not client.refused()


@pytest.mark.parametrize(
    ("limit", "shared"),
    [({"queued_reads_max": 3}, True), ({"queued_bytes_max": 600}, True), ({"session_operations_max": 3}, False)],
)
async def test_reads_beyond_a_limit_are_refused_until_earlier_ones_complete(limit, shared):
    fixture = LoopFixture(**limit)
    client, other = Client(fixture), Client(fixture, 8)
    for sender in [client] * 4 + [other]:
        sender.get(b"k" * 200)
    assert (client.refused(), other.refused()) == ([4], [1] * shared)
    await run_callbacks()
    for _ in range(3):
        client.get(b"k" * 200)
    assert not client.refused()


async def test_reconnecting_clients_cannot_exceed_the_queued_bytes():
    fixture = LoopFixture(queued_bytes_max=3500)
    await fixture.loop.quiesce()
    for _ in range(20):
        Client(fixture).put(size=1000)
    assert len(fixture.loop.inbox.commands) == 4


async def test_a_batch_of_too_many_operations_is_refused():
    client = Client(LoopFixture(run_operations_max=2))
    client.put(2)
    client.put(3)
    assert client.refused(wire.Code.TOO_LARGE) == [3]


async def test_streams_beyond_the_limit_are_refused_until_one_ends():
    fixture = LoopFixture(sessions_attached_max=2)
    clients = [Client(fixture, session) for session in (1, 2, 3)]
    assert [client.refused() for client in clients] == [[], [], [0]]
    for client in clients[1:]:
        fixture.sessions.detach(client.stream)
    assert not Client(fixture).refused()


async def test_only_a_stream_that_leaves_too_many_responses_unread_is_closed():
    fixture = LoopFixture(session_outgoing_bytes_max=3500)
    fixture.loop.propose_detached(batches.encode_operations([kv.Put(b"key", bytes(1000))]), 1, lambda _results: None)
    await fixture.loop.until(lambda: fixture.machine.applied)
    slow, reading = Client(fixture), Client(fixture, 8)
    for unread in range(1, 5):
        slow.get()
        reading.get()
        await run_callbacks()
        assert not reading.refused()
        assert (slow.stream.ended, reading.stream.ended) == (unread == 4, False)
    assert slow.stream.outgoing_bytes == 0
    assert list(iter(slow.stream.take, None))[-1].closing.code == wire.Code.OVERLOADED


async def test_unread_rejections_are_bounded_too():
    fixture = LoopFixture(session_outgoing_bytes_max=5 * REJECTION_BYTES, queued_reads_max=1)
    del fixture.protocol.on[ReadRequested]
    client = Client(fixture)
    for _ in range(100):
        client.get()
    assert client.stream.ended
    assert len(client.refused()) == 6


def test_every_limit_is_set_by_a_test_of_its_behavior():
    tests = Path(__file__).parents[3]
    parsers = {"test_config.py", "test_settings.py"}
    source = "".join(path.read_text("utf-8") for path in tests.rglob("test_*.py") if path.name not in parsers)
    limits = [name for table in (Limits, SnapshotPolicy, StorageConfig) for name in table.__struct_fields__]
    untested = [name for name in limits if not re.search(rf'{name}(?<![a-z]_{name})(=|": )', source)]
    assert not untested, "add a test that sets each of these limits and sees it hold"
