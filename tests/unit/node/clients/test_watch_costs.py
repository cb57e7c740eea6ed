"""Watches share their scan of the history, and their fan-out runs in slices, without changing what they receive."""

import asyncio
import random
from collections import Counter
from unittest.mock import patch

import pytest

from replica.kv import sorted_changes
from replica.kv.operations import DeleteRange, Put, Transaction
from replica.node.clients import wake_queue, watches
from replica.wire import typed as wire
from tests.support.sweeps import sweep

from .watches_support import Stream, WatchFixture, _decode, no_broadcast_delay, run_callbacks  # noqa: F401


async def count_scanned_writes(fixture):
    """Let all watches catch up, and return how many writes were read from the change log."""
    history, scanned = fixture.replica.machine.history, 0
    read = history.changes_page

    def counting(*arguments):
        nonlocal scanned
        page = read(*arguments)
        scanned += len(page[0])
        return page

    with patch.object(history, "changes_page", counting):
        while fixture.watches.behind:
            await asyncio.sleep(0)
            assert fixture.watches._changes.size <= sorted_changes.CACHE_BYTES_MAX
    return scanned


@pytest.mark.parametrize(("cache_bytes", "scans_max"), [(16 << 20, 2), (500_000, 10)])
async def test_resumed_watches_share_their_scan_even_if_it_exceeds_the_cache(monkeypatch, cache_bytes, scans_max):
    monkeypatch.setattr(sorted_changes, "CACHE_BYTES_MAX", cache_bytes)
    fixture = WatchFixture()
    for batch in range(20):
        fixture.puts(*[b"other/%d/%d" % (batch, n) for n in range(1000)])
    fixture.puts(*[b"%03d/" % n for n in range(200)])
    stream, chance = Stream(fixture), random.Random(0)
    for n in range(200):
        stream.watch(n, b"%03d/" % n, revision=chance.randint(1, 10_000))
    assert await count_scanned_writes(fixture) <= scans_max * 20_200
    await stream.take()
    assert all(stream.events(n) == [(20_001 + n, [b"%03d/" % n])] for n in range(200))


async def test_quiet_watches_share_their_scan_of_a_large_revision():
    fixture = WatchFixture()
    for batch in range(5):
        fixture.puts(*[b"other/%d/%d" % (batch, n) for n in range(1000)])
    fixture.do(DeleteRange(b"", b""))
    stream = Stream(fixture)
    for n in range(100):
        stream.watch(n, b"%03d/" % n, revision=5001)
    assert await count_scanned_writes(fixture) <= 2 * 5000


@pytest.mark.parametrize("live", [True, False])
async def test_one_iteration_wakes_a_bounded_number_of_streams(live):
    fixture, woken, iteration = WatchFixture(), Counter(), 0
    if not live:
        fixture.puts(b"hot")
    for _ in range(3000):
        stream = Stream(fixture)
        stream.watch(1, b"hot", revision=1)
        stream.client_stream.on_wake = lambda: woken.update([iteration])
    if live:
        fixture.puts(b"hot")
    while woken.total() < 3000:
        iteration += 1
        await asyncio.sleep(0)
    assert max(woken.values()) <= 128


@pytest.fixture
async def mid_fan_out(monkeypatch):
    """The service, and a stream that the fan-out of revision 1 has not reached."""
    monkeypatch.setattr(watches, "UPDATES_PER_SLICE", 0)
    fixture = WatchFixture()
    stream = Stream(fixture)
    stream.watch(1)
    fixture.puts(b"a")
    await stream.take()
    yield fixture, stream
    fixture.watches.detach(stream.client_stream)


async def test_a_watch_that_is_revoked_during_a_fan_out_receives_nothing_more(mid_fan_out, monkeypatch):
    fixture, stream = mid_fan_out
    fixture.watches.end_denied(stream.client_stream, lambda *_: (wire.Code.PERMISSION_DENIED, "revoked"))
    monkeypatch.setattr(watches, "UPDATES_PER_SLICE", 1)
    await stream.take()
    assert stream.updates[1] == [("started", 1), ("ended", "PERMISSION_DENIED", 1)]


async def test_progress_waits_for_the_fan_out(mid_fan_out):
    fixture, stream = mid_fan_out
    fixture.watches._send_progress()
    await stream.take()
    assert (stream.updates[1], fixture.watches.reached(stream.client_stream)) == ([("started", 1)], 0)


class CheckedStream(Stream):
    """Reads only when woken, and compares each update with a list of all writes."""

    def __init__(self, fixture, writes):
        super().__init__(fixture)
        self.client_stream.on_wake = self._on_wake
        self._writes = writes
        self.specs, self.received, self.unfinished, self.wrong = {}, {}, set(), []

    def expected(self, id_, until):
        prefix, first = self.specs[id_]
        return [
            (revision, key) for revision, key in self._writes if first <= revision <= until and key.startswith(prefix)
        ]

    def _on_wake(self):
        while (update := self.client_stream.take_watch_update()) is not None:
            batches = _decode(update.batches) if update.batches else []
            complete = batches[-1].revision if batches and not update.partial else update.progress
            for id_ in update.ids:
                received = self.received.setdefault(id_, [])
                received += [(batch.revision, event.key) for batch in batches for event in batch.events]
                if batches:
                    (self.unfinished.add if update.partial else self.unfinished.discard)(id_)
                if update.end or (complete and received != self.expected(id_, complete)):
                    self.wrong.append((id_, update))


@pytest.mark.parametrize("seed", range(sweep(60)))
async def test_any_sizes_of_blocks_pages_and_slices_deliver_each_event_once_and_in_order(seed, monkeypatch):
    chance = random.Random(seed)
    for name in ("PAGE_WRITES_MAX", "LIVE_PAGE_WRITES", "UPDATES_PER_SLICE", "WATCHES_PER_SLICE", "SLICE_COST"):
        monkeypatch.setattr(watches, name, chance.choice([1, 3, 20]))
    monkeypatch.setattr(wake_queue, "MESSAGES_PER_SLICE", chance.choice([1, 100]))
    monkeypatch.setattr(sorted_changes, "BLOCK_WRITES_MAX", chance.choice([2, 7, 40]))
    monkeypatch.setattr(sorted_changes, "CACHE_BYTES_MAX", chance.choice([3000, 1 << 20]))
    fixture, writes, revision = WatchFixture(progress_s=0, frame_bytes_max=4096), [], 0
    streams = [CheckedStream(fixture, writes) for _ in range(4)]
    keys = [bytes([first, second]) for first in b"abcde" for second in b"123"]
    for id_ in range(150):
        if chance.random() < 0.3:
            stream, prefix = chance.choice(streams), chance.choice([b"", b"a", b"b1", b"e", b"z"])
            first = chance.choice([revision + 1, chance.randint(1, revision + 3)])
            stream.specs[id_] = prefix, first
            stream.watch(id_, prefix, revision=first)
        else:
            revision += 1
            written = chance.sample(keys, chance.choice([1, 1, 1, 2, 10]))
            writes += [(revision, key) for key in written]
            fixture.do(Transaction((), tuple(Put(key, bytes(chance.choice([1, 900]))) for key in written)))
        for _ in range(chance.choice([0, 1, 8])):
            await asyncio.sleep(0)
    while any(fixture.watches.reached(stream.client_stream) != revision for stream in streams):
        await run_callbacks()
    await run_callbacks()
    for stream in streams:
        fixture.watches.detach(stream.client_stream)
        assert (stream.wrong, stream.unfinished) == ([], set())
        assert stream.received == {id_: stream.expected(id_, revision) for id_ in stream.specs}
