"""Admission by queue age: the rule against modelled clusters in virtual time, and its use by a replica's sessions."""

from collections import deque
from types import SimpleNamespace

import pytest

from replica.node.availability import Condition
from replica.node.clients.load_shedding import BATCH_COMMANDS, WINDOW_MIN, LoadShedder, WaitingBatch
from replica.wire import typed as wire
from tests.support.nodes import eventually
from tests.unit.node.clients.limits_support import Client
from tests.unit.node.mainloop.loop_support import LoopFixture, run_callbacks

TICK_S = 0.01


def closed_loop(in_flight, rate, latency_s, seconds=30):
    """Keep ``in_flight`` commands at a cluster that serves ``rate(now)`` a second, each after ``latency_s`` at least.

    Return the number of refused batches, and the latency of each completed one. Clients retry after half a second.
    """
    shedder = LoadShedder(lambda: 2.0)
    idle, retries, serving = in_flight // BATCH_COMMANDS, deque(), deque()
    refusals, latencies, free_at = 0, [], 0.0
    for tick in range(int(seconds / TICK_S)):
        now = tick * TICK_S
        while serving and serving[0][0] <= now:
            latencies.append(now - serving.popleft()[1])
            shedder.completed += BATCH_COMMANDS
            idle += 1
        while retries and retries[0][0] <= now:
            idle += retries.popleft()[1]
        admitted, refused = shedder.advance(now)
        for batch in [WaitingBatch(None, [None] * BATCH_COMMANDS, now)] * idle:
            if shedder.admits(single=False):
                shedder.proposed += BATCH_COMMANDS
                admitted.append(batch)
            else:
                (refused if shedder.sheds(now, single=False) else shedder.waiting).append(batch)
        for batch in admitted:
            free_at = max(free_at, now) + BATCH_COMMANDS / rate(now)
            serving.append((free_at + latency_s, batch.arrived_at))
        idle, refusals = 0, refusals + len(refused)
        retries.append((now + 0.5, len(refused)))
    return refusals, latencies


@pytest.mark.parametrize("rate", [50, 500, 2000])
def test_overload_is_refused_while_goodput_and_latency_hold(rate):
    refusals, latencies = closed_loop(8000, lambda _now: rate, 0.002)
    assert refusals
    assert len(latencies) * BATCH_COMMANDS >= 0.95 * 30 * rate
    assert max(latencies) < 4


def test_the_window_shrinks_when_the_cluster_slows_down():
    _, latencies = closed_loop(8000, lambda now: 20_000 if now < 2 else 500, 0.002, seconds=40)
    assert max(latencies[-100:]) < 2


@pytest.mark.parametrize(
    ("in_flight", "rate", "latency_s"),
    [(16_000, 20_000, 0.002), (512, 300, 0.05), (4096, 20_000, 0.3), (WINDOW_MIN, 1000, 8.0)],
    ids=["saturated", "busy machine", "WAN", "stalled"],
)
def test_load_that_the_cluster_keeps_up_with_is_neither_refused_nor_slowed(in_flight, rate, latency_s):
    refusals, latencies = closed_loop(in_flight, lambda _now: rate, latency_s)
    assert not refusals
    assert latencies[-1] <= 1.2 * (max(in_flight / rate, latency_s))


@pytest.fixture
async def full(monkeypatch):
    """A replica whose window is full, with one batch waiting."""
    fixture = LoopFixture("thread", queue_age_max_s=5)
    monkeypatch.setattr("replica.node.clients.writes.monotonic", lambda: fixture.now)
    fixture.loop.sync_stall_s = lambda: 0.0
    client = Client(fixture)
    for _ in range(WINDOW_MIN):
        client.put()
    client.put(3)
    assert len(fixture.loop.inbox.commands) == WINDOW_MIN
    await run_callbacks()
    writes = fixture.sessions.writes
    yield SimpleNamespace(fixture=fixture, client=client, writes=writes)
    while fixture.submitted:
        fixture.complete()
        await run_callbacks()
    assert (writes.in_flight_operations, writes.in_flight_bytes) == (0, 0)
    assert writes.shedder.proposed == writes.shedder.completed


async def test_a_burst_waits_and_is_served(full):
    full.fixture.now = 4.9
    full.writes.advance_window()
    full.fixture.complete()
    await run_callbacks()
    assert not full.client.refused()
    assert list(full.client.stream.in_flight) == [WINDOW_MIN + 1]


async def test_an_old_queue_is_refused_and_then_new_batches_at_once_but_not_a_single_write(full):
    full.fixture.now = 5
    assert await eventually(full.client.refused, "a refusal") == [WINDOW_MIN + 1]
    full.client.put()
    assert full.client.refused() == [WINDOW_MIN + 4]
    other = Client(full.fixture, 8)
    other.put()
    assert [command.session for command in full.fixture.loop.inbox.commands] == [8]


async def test_waiting_for_a_slow_disk_is_not_overload(full):
    full.fixture.loop.sync_stall_s = lambda: 2.0
    full.fixture.now = 15
    full.writes.advance_window()
    assert not full.client.refused()


async def test_a_replica_that_becomes_unavailable_refuses_the_waiting_batches(full):
    full.fixture.availability.set(Condition.LOW_DISK)
    full.writes.advance_window()
    assert full.client.refused(wire.Code.UNAVAILABLE) == [WINDOW_MIN + 1]


async def test_the_waiting_batches_of_an_ended_stream_are_never_proposed(full):
    full.fixture.sessions.detach(full.client.stream)
    full.writes.advance_window()
    assert not full.fixture.loop.inbox.commands


async def test_a_client_behind_a_backlog_gets_keep_alives_only_while_writes_complete():
    fixture = LoopFixture("thread", unsynced_bytes_max=8 << 20)
    bulk, waiting = Client(fixture), Client(fixture, 8)
    for _ in range(12):
        bulk.put(size=1_000_000)
    waiting.put()
    assert not waiting.refused()
    for progress in (False, True, False):
        await run_callbacks()
        if progress:
            fixture.complete()
            await run_callbacks()
        fixture.sessions.report_progress(0.0, applying=False)
        assert (waiting.stream.take() == wire.ServerFrame()) == progress
