"""Tests of the watch service, on a directly driven state machine and streams that are read on demand."""

import asyncio
from typing import Any

import pytest

import replica.node.clients.watches
from replica.kv.memory import MemoryStore
from replica.kv.operations import SYSTEM_PREFIX, Compact, Delete, DeleteRange, Put
from replica.node.clients.watches import LIVE_WRITES_MAX
from replica.wire import typed as wire
from tests.unit.kv.support import Replica
from tests.unit.node.clients.watches_support import Stream, WatchFixture, no_broadcast_delay, run_callbacks

__all__ = ["no_broadcast_delay"]


@pytest.fixture
async def fixture() -> WatchFixture:
    return WatchFixture()


async def test_a_watch_receives_changes_from_now_on(fixture):
    stream = Stream(fixture)
    fixture.puts(b"before")
    stream.watch(1)
    fixture.puts(b"a")
    fixture.do(Delete(b"a"), Put(b"b", b""))
    await stream.take()
    assert stream.updates[1] == [("started", 2), [(2, [b"a"]), (3, [b"a"]), (4, [b"b"])]]


async def test_a_watch_from_an_earlier_revision_catches_up_first(fixture):
    stream = Stream(fixture)
    fixture.puts(*[b"%03d" % n for n in range(10)])
    stream.watch(1, revision=4)
    fixture.puts(b"later")
    await stream.take()
    assert stream.updates[1][0] == ("started", 4)
    assert [revision for revision, _ in stream.events(1)] == list(range(4, 12))
    fixture.puts(b"live")
    await stream.take()
    assert stream.events(1)[-1] == (12, [b"live"])
    assert fixture.watches.behind == 0


async def test_a_watch_from_a_revision_that_was_not_reached_waits_for_it(fixture):
    stream = Stream(fixture)
    stream.watch(1, revision=3)
    stream.watch(2)
    fixture.puts(b"1")
    await stream.take()
    fixture.puts(b"2", b"3", b"4")
    await stream.take()
    fixture.puts(b"5")
    await stream.take()
    assert [revision for revision, _ in stream.events(1)] == [3, 4, 5]
    assert [revision for revision, _ in stream.events(2)] == [1, 2, 3, 4, 5]


async def test_a_watch_that_is_ahead_is_served_after_the_last_live_one_ends(fixture):
    stream = Stream(fixture)
    stream.watch(1)
    stream.watch(2, revision=2)
    await stream.take()
    fixture.puts(b"1", b"2")
    fixture.watches.cancel(stream.client_stream, 1)  # before the broadcast
    await stream.take()
    assert stream.events(2) == [(2, [b"2"])]


async def test_each_watch_receives_only_its_keys(fixture):
    stream = Stream(fixture)
    stream.watch(1, b"a/")
    stream.watch(2, b"a/x")
    stream.watch(3)
    fixture.watches.open(stream.client_stream, wire.Watch(id=4, first=b"a/x", last=b"a/x\x00"))
    fixture.watches.open(stream.client_stream, wire.Watch(id=5, first=b"a/b", last=b"a/y"))
    stream.watch(6, SYSTEM_PREFIX)
    fixture.puts(b"a/x", b"a/xy", b"b", b"a/a")
    fixture.replica.do(Put(SYSTEM_PREFIX + b"k", b""), system=True)
    fixture.watches.applied()
    await stream.take()
    events = {id_: [keys[0] for _, keys in stream.events(id_)] for id_ in range(1, 7)}
    assert events == {
        1: [b"a/x", b"a/xy", b"a/a"],
        2: [b"a/x", b"a/xy"],
        3: [b"a/x", b"a/xy", b"b", b"a/a"],
        4: [b"a/x"],
        5: [b"a/x", b"a/xy"],
        6: [SYSTEM_PREFIX + b"k"],
    }


async def test_filtered_event_types_are_omitted(fixture):
    stream = Stream(fixture)
    stream.watch(1, no_puts=True)
    stream.watch(2, no_deletes=True)
    fixture.do(Put(b"a", b""), Delete(b"a"), Put(b"b", b""), DeleteRange(b"", b""))
    await stream.take()
    assert stream.events(1) == [(2, [b"a"]), (4, [b"b"])]
    assert stream.events(2) == [(1, [b"a"]), (3, [b"b"])]


async def test_a_thousand_watches_of_one_prefix_need_one_message_per_stream(fixture):
    streams = [Stream(fixture) for _ in range(4)]
    for stream in streams:
        for id_ in range(250):
            stream.watch(id_, b"a/")
        await stream.take()
        stream.frames = 0
    fixture.puts(b"a/1", b"a/2")
    encoded = {id(update.batches) for stream in streams for update in await queued_updates(stream)}
    assert len(encoded) == 1
    for stream in streams:
        await stream.take()
        assert stream.frames == 1
        assert all(stream.events(id_) == [(1, [b"a/1"]), (2, [b"a/2"])] for id_ in range(250))


async def queued_updates(stream: Stream) -> list[Any]:
    await run_callbacks()
    return list(stream.client_stream._watch_updates)


async def test_a_compacted_revision_is_refused_with_the_one_to_resume_from(fixture):
    stream = Stream(fixture)
    fixture.puts(*[b"%d" % n for n in range(9)])
    fixture.do(Compact(5))
    stream.watch(1, revision=5)
    stream.watch(2, revision=6)
    await stream.take()
    assert stream.ends(1) == [("COMPACTED", 6)]
    assert [revision for revision, _ in stream.events(2)] == [6, 7, 8, 9]
    assert len(fixture.watches) == 1


async def test_a_watch_that_compaction_overtakes_is_ended_with_the_revision_to_resume_from(fixture, monkeypatch):
    monkeypatch.setattr(replica.node.clients.watches, "LOW_WATERMARK_BYTES", 0)  # blocks catch-up
    stream = Stream(fixture)
    fixture.puts(*[b"%d" % n for n in range(9)])
    stream.watch(1, revision=2)
    await stream.take()
    fixture.do(Compact(7))
    fixture.replica.machine.commit()
    monkeypatch.setattr(replica.node.clients.watches, "LOW_WATERMARK_BYTES", 1 << 20)
    fixture.watches._schedule_catch_up()
    await stream.take()
    assert (stream.events(1), stream.ends(1)) == ([], [("COMPACTED", 8)])


async def test_a_live_watch_receives_changes_that_are_compacted_in_the_same_iteration(fixture):
    stream = Stream(fixture)
    stream.watch(1)
    fixture.do(Put(b"a", b"1"), Put(b"a", b"2"), Compact(2))
    await stream.take()
    assert [revision for revision, _ in stream.events(1)] == [1, 2]


async def test_a_slow_client_gets_a_resume_revision_and_loses_nothing():
    fixture = WatchFixture(watch_stream_bytes_max=2000)
    slow, quick = Stream(fixture), Stream(fixture)
    slow.watch(1)
    quick.watch(1)
    for n in range(100):
        fixture.puts(b"%04d" % n)
        await quick.take()
    await slow.take()
    ((code, resume),) = slow.ends(1)
    events = [revision for revision, _ in slow.events(1)]
    assert (code, events) == ("SLOW", list(range(1, resume)))
    assert 1 < resume < 100
    assert [revision for revision, _ in quick.events(1)] == list(range(1, 101))
    assert (len(fixture.watches), fixture.metrics.watches_ended_slow) == (1, 1)
    slow.watch(2, revision=resume)
    await slow.take()
    assert [revision for revision, _ in slow.events(2)] == list(range(resume, 101))


async def test_unsent_updates_are_bounded_across_all_streams(monkeypatch):
    monkeypatch.setattr(replica.node.clients.watches, "LOW_WATERMARK_BYTES", 200)
    fixture = WatchFixture(watch_bytes_max=5000)
    streams = [Stream(fixture) for _ in range(50)]
    for stream in streams:
        stream.watch(1)
        await stream.take()
    for n in range(20):
        fixture.puts(b"%04d" % n)
        await run_callbacks()
    assert fixture.watches.unsent_bytes < 50 * 500
    for stream in streams:
        await stream.take()
    assert any(stream.ends(1) for stream in streams)
    assert fixture.watches.unsent_bytes == 0


async def test_catch_up_is_subject_to_backpressure(fixture, monkeypatch):
    monkeypatch.setattr(replica.node.clients.watches, "PAGE_WRITES_MAX", 10)
    monkeypatch.setattr(replica.node.clients.watches, "LOW_WATERMARK_BYTES", 1000)
    fixture.puts(*[b"%04d" % n for n in range(1000)])
    stream = Stream(fixture)
    stream.watch(1, revision=1)
    await run_callbacks()
    assert fixture.watches.unsent_bytes < 3000
    await stream.take()
    assert [revision for revision, _ in stream.events(1)] == list(range(1, 1001))


async def test_beyond_the_total_limit_a_stalled_stream_queues_one_page_and_starves_no_other(monkeypatch):
    monkeypatch.setattr(replica.node.clients.watches, "PAGE_WRITES_MAX", 1)
    fixture = WatchFixture(watch_bytes_max=5000)
    fixture.do(*[Put(b"%02d" % n, bytes(1000)) for n in range(30)])
    reading, *stalled = [Stream(fixture) for _ in range(11)]
    for stream in stalled:
        stream.watch(1, revision=1)
        await run_callbacks()
    assert fixture.watches.unsent_bytes < 5000 + len(stalled) * 1500
    reading.watch(1, revision=1)
    for stream in (reading, *stalled):
        await stream.take()
        assert [revision for revision, _ in stream.events(1)] == list(range(1, 31))


async def test_a_revision_too_large_for_one_message_is_split():
    fixture = WatchFixture(frame_bytes_max=4096)
    fixture.puts(*[b"%04d" % n for n in range(200)])
    stream = Stream(fixture)
    stream.watch(1)
    fixture.do(DeleteRange(b"", b""))
    fixture.puts(b"after")
    await stream.take()
    pieces = [each for each in stream.updates[1] if isinstance(each, list)]
    assert len(pieces) > 3
    revisions = [revision for piece in pieces for revision, _ in piece]
    assert set(revisions) == {201, 202}
    assert [key for revision, keys in stream.events(1) if revision == 201 for key in keys] == [
        b"%04d" % n for n in range(200)
    ]
    assert fixture.watches.behind == 0


async def test_watches_continue_after_a_snapshot_is_installed(fixture):
    stream = Stream(fixture)
    stream.watch(1)
    fixture.puts(b"a")
    await stream.take()
    other = Replica(MemoryStore())
    other.do(*[Put(b"%d" % n, b"") for n in range(6)], Compact(1))
    other.machine.commit()
    fixture.replica = other
    fixture.watches.applied()
    await stream.take()
    assert [revision for revision, _ in stream.events(1)] == [1, 2, 3, 4, 5, 6]


async def test_a_snapshot_that_has_compacted_the_next_revision_ends_the_watch(fixture):
    stream = Stream(fixture)
    stream.watch(1)
    fixture.puts(b"a")
    await stream.take()
    other = Replica(MemoryStore())
    other.do(*[Put(b"%d" % n, b"") for n in range(6)], Compact(4))
    other.machine.commit()
    fixture.replica = other
    fixture.watches.applied()
    await stream.take()
    assert stream.ends(1) == [("COMPACTED", 5)]


async def test_after_very_many_writes_live_watches_catch_up_in_pages(fixture, monkeypatch):
    monkeypatch.setattr(replica.node.clients.watches, "LIVE_WRITES_MAX", 5)
    assert LIVE_WRITES_MAX > 5
    stream = Stream(fixture)
    stream.watch(1)
    fixture.puts(*[b"%d" % n for n in range(9)])
    await stream.take()
    fixture.puts(b"x")
    await stream.take()
    assert [revision for revision, _ in stream.events(1)] == list(range(1, 11))


async def test_a_cancelled_watch_receives_nothing_more(fixture):
    stream = Stream(fixture)
    for id_ in (1, 2):
        stream.watch(id_)
    await stream.take()
    fixture.watches.cancel(stream.client_stream, 1)
    fixture.watches.cancel(stream.client_stream, 77)
    fixture.puts(b"a")
    await stream.take()
    assert (stream.events(1), stream.events(2)) == ([], [(1, [b"a"])])


async def test_detached_streams_leave_no_state(fixture):
    streams = [Stream(fixture) for _ in range(3)]
    fixture.puts(b"a", b"b")
    for stream in streams:
        stream.watch(1)
        stream.watch(2, b"a", revision=1)
        stream.watch(3, b"a", revision=100)
    await run_callbacks()
    for stream in streams:
        fixture.watches.detach(stream.client_stream)
    watches = fixture.watches
    assert (len(watches), watches.behind, watches.unsent_bytes, watches.count) == (0, 0, 0, 0)
    assert not watches._groups
    assert not list(watches._index.find(b"a"))
    fixture.puts(b"c")
    await run_callbacks()


async def test_cancelled_watches_that_were_ahead_do_not_accumulate(fixture):
    stream = Stream(fixture)
    for id_ in range(1000):
        stream.watch(id_, revision=10_000)
        fixture.watches.cancel(stream.client_stream, id_)
    assert len(fixture.watches._ahead) < 100


@pytest.mark.parametrize(
    ("watch", "code"),
    [
        (wire.Watch(id=1, first=b"b", last=b"a"), "INVALID"),
        (wire.Watch(id=1, first=b"k" * 4098), "INVALID"),
        (wire.Watch(id=1, no_puts=True, no_deletes=True), "INVALID"),
        (wire.Watch(id=1, revision=1 << 63), "INVALID"),
        (wire.Watch(id=7), "INVALID"),  # id in use
    ],
)
async def test_an_invalid_watch_is_rejected(fixture, watch, code):
    stream = Stream(fixture)
    stream.watch(7)
    fixture.watches.open(stream.client_stream, watch)
    await stream.take()
    assert [end for end, _ in stream.ends(watch.id)] == [code]
    assert len(fixture.watches) == 1


async def test_the_number_of_watches_is_limited():
    fixture = WatchFixture(session_watches_max=2, watches_max=3)
    streams = [Stream(fixture) for _ in range(2)]
    for stream in streams:
        for id_ in (1, 2, 3):
            stream.watch(id_)
        await stream.take()
    assert [stream.ends(id_) for stream in streams for id_ in (1, 2, 3)] == [
        [], [], [("OVERLOADED", 0)], [], [("OVERLOADED", 0)], [("OVERLOADED", 0)],
    ]  # fmt: skip


async def test_an_unsupported_watch_is_rejected_with_the_reason(fixture):
    fixture.refusal = wire.Code.UNSUPPORTED, "no order"
    stream = Stream(fixture)
    stream.watch(1, revision=4)
    await stream.take()
    assert stream.ends(1) == [("UNSUPPORTED", 4)]


async def test_ending_all_watches_reports_their_resume_revisions(fixture):
    stream = Stream(fixture)
    fixture.puts(b"a", b"b")
    stream.watch(1)
    stream.watch(2, revision=9)
    await stream.take()
    fixture.watches.end_all(wire.Code.UNAVAILABLE, "out of touch")
    await stream.take()
    assert (stream.ends(1), stream.ends(2)) == ([("UNAVAILABLE", 3)], [("UNAVAILABLE", 9)])


async def test_idle_live_watches_receive_progress_notifications():
    fixture = WatchFixture(progress_s=0.01)
    stream = Stream(fixture)
    stream.watch(1, b"a/")
    fixture.puts(b"b", b"c")
    while ("progress", 2) not in stream.updates.get(1, ()):
        await stream.take()
        await asyncio.sleep(0.005)
    before = len(stream.updates[1])
    await asyncio.sleep(0.05)
    await stream.take()
    assert len(stream.updates[1]) == before  # no progress without new revisions


async def test_with_many_streams_updates_are_delayed_and_batched(monkeypatch):
    monkeypatch.setattr(replica.node.clients.watches, "SEND_COST_S", 0.02)
    fixture = WatchFixture()
    stream = Stream(fixture)
    stream.watch(1)
    await stream.take()
    fixture.puts(b"first")
    await stream.take()
    for n in range(10):
        fixture.puts(b"%d" % n)
        await run_callbacks()
    stream.frames = 0
    while len(stream.events(1)) < 11:
        await stream.take()
        await asyncio.sleep(0.001)
    assert stream.frames <= 2


async def test_a_watch_that_starts_beyond_the_live_ones_does_not_count_as_current(fixture):
    other, stream = Stream(fixture), Stream(fixture)
    other.watch(1)
    fixture.puts(b"a", b"b", b"c")
    stream.watch(1, revision=3)
    assert fixture.watches.reached(stream.client_stream) < 3
    await stream.take()
    assert (stream.events(1), fixture.watches.reached(stream.client_stream)) == ([(3, [b"c"])], 3)


async def test_a_watch_that_starts_beyond_the_live_ones_is_served_when_they_all_fall_behind(fixture, monkeypatch):
    monkeypatch.setattr(replica.node.clients.watches, "LIVE_PAGE_WRITES", 2)
    other, stream = Stream(fixture), Stream(fixture)
    fixture.puts(b"a", b"b", b"c")
    other.watch(1)
    fixture.do(DeleteRange(b"", b""), Put(b"d", b""), Put(b"e", b""))
    stream.watch(1, revision=6)
    await other.take()
    await stream.take()
    assert stream.events(1) == [(6, [b"e"])]
