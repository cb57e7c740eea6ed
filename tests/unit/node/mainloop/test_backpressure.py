"""The main loop under bulk data and a stalled disk: what it queues is bounded in bytes, and its timers still fire."""

import asyncio

import msgspec
import pytest

from replica.consensus.interface import Command, Deliver, Persist, Persisted, Put, Received
from replica.driver.backpressure import EVENT_OVERHEAD_BYTES
from replica.kv import batches
from replica.kv import operations as kv
from tests.unit.node.mainloop.loop_support import LoopFixture, Note, Say, run_callbacks


def large_put(size):
    return Command(batches.pack_payload(0, batches.encode_operations([kv.Put(b"key", bytes(size))])))


def stalled_follower():
    """Return a replica that writes on "accept" and applies on "commit", and whose writes are not completed."""
    fixture = LoopFixture("thread", unsynced_bytes_max=1_000_000)
    protocol = fixture.protocol

    def on_received(event, effects):
        if event.message.word == "accept":
            protocol.tickets += 1
            effects.persists.append(Persist(protocol.tickets, (Put("notes", b"k", Note(1)),)))
        elif event.message.word == "commit":
            protocol.position += 1
            effects.deliveries.append(Deliver(protocol.position, (large_put(100_000),)))

    protocol.on[Received] = on_received
    del protocol.on[Persisted]
    return fixture


async def receive_until_paused(fixture, word, size):
    for frames in range(1, 5000):
        if (pause := fixture.loop.received(2, [Say(word)], size)) is not None:
            resumed = asyncio.ensure_future(pause)
            await run_callbacks()
            assert not resumed.done()
            return frames, resumed
        await run_callbacks(2)
    raise AssertionError("reading never paused")


@pytest.mark.parametrize(
    ("word", "size", "frames_read"),
    [("accept", 100_000, 10), ("commit", 10, 11), ("heartbeat", 0, 1_000_000 // EVENT_OVERHEAD_BYTES)],
)
async def test_reading_pauses_at_the_limit_until_the_disk_has_caught_up(word, size, frames_read):
    fixture = stalled_follower()
    fixture.loop.received(2, [Say("accept")])
    await run_callbacks()
    frames, resumed = await receive_until_paused(fixture, word, size)
    assert frames == frames_read
    fixture.complete()
    await resumed
    assert fixture.loop.scheduler.backpressure.unsynced_bytes() == 0


async def test_retransmissions_to_a_slow_disk_do_not_pause_reading():
    fixture = stalled_follower()
    for word in ["accept"] + ["retransmission"] * 50:
        assert fixture.loop.received(2, [Say(word)], 100_000) is None
        await run_callbacks(2)


@pytest.mark.parametrize("event", ["resume", "suspend", "halt"])
async def test_the_inbox_of_a_quiesced_loop_is_bounded(event):
    fixture = stalled_follower()
    await fixture.loop.quiesce()
    frames, resumed = await receive_until_paused(fixture, "heartbeat", 100_000)
    assert frames == 10
    getattr(fixture.loop, event)()
    await resumed


async def stalled_leader():
    fixture = LoopFixture("thread", unsynced_bytes_max=8 << 20)
    fixture.loop.propose(*[large_put(400_000)] * 5)
    await run_callbacks()
    assert len(fixture.loop.inbox.commands) == 2
    assert not fixture.loop.busy
    return fixture


async def test_a_leader_holds_its_proposals_for_the_disk_and_keeps_reading():
    fixture = await stalled_leader()
    assert fixture.loop.received(2, [Say("vote")], 10) is None
    await run_callbacks()
    assert fixture.protocol.seen[-1] == ["Received"]
    fixture.complete()
    await run_callbacks()
    assert (fixture.loop.inbox.commands, fixture.loop.inbox.command_bytes) == ([], 0)


async def test_held_proposals_reach_a_deposed_leader_so_that_it_can_redirect_them():
    fixture = await stalled_leader()
    deposed = msgspec.structs.replace(fixture.protocol.status(), accepting=False)
    fixture.protocol.status = lambda: deposed
    fixture.loop.received(2, [Say("higher ballot")])
    await run_callbacks()
    assert not fixture.loop.inbox.commands


async def test_an_iteration_proposes_about_a_megabyte():
    fixture = LoopFixture("thread")
    fixture.loop.propose(*[large_put(400_000)] * 7, large_put(2_000_000))
    await run_callbacks()
    assert [len(commands) for commands in fixture.protocol.waiting.values()] == [3, 3, 2]


async def test_a_local_snapshot_takes_effect_while_writes_are_in_flight():
    fixture = LoopFixture("thread")
    outcomes = fixture.put(b"key")
    await run_callbacks()
    fixture.loop.switch(fixture.driver.manifest_at(0), installed=False)
    assert fixture.protocol.seen[-1] == ["SnapshotTaken"]
    fixture.complete()
    await fixture.loop.until(lambda: outcomes)
    assert fixture.failure is None
