"""Snapshot transfer and learner catch-up between two transports."""

import asyncio
import threading

import grpc
import pytest

from replica.transport import (
    LinkFault,
    SnapshotError,
    SnapshotInterrupted,
    SnapshotQuery,
    SnapshotRefused,
    SnapshotUnserved,
    bind,
    create_server,
)
from replica.wire.typed import LearnChunk, PeerServicer, SnapshotChunk, add_peer_servicer
from tests.integration.transport.snapshots_support import Sink, Source
from tests.support.transports import TIMEOUT_S, Peer, eventually, running

pytestmark = pytest.mark.heavy

CONTENT = bytes(range(256)) * 10_000
"""2.5 MB: several chunks."""


class FakeCatchUpSource:
    """Serves a snapshot, followed by a list of events."""

    def __init__(self, source: Source, events: list[bytes | Exception]) -> None:
        self.snapshot = source
        self.positions: list[int] = []
        self.closed = 0
        self._events = events

    async def news(self) -> bytes | None:
        if not self._events:
            return None
        event = self._events.pop(0)
        if isinstance(event, Exception):
            raise event
        return event

    def applied(self, position: int, /) -> None:
        self.positions.append(position)

    def close(self) -> None:
        self.closed += 1


class FakeLearner:
    """Records events until it receives ``b"the end"``."""

    def __init__(self) -> None:
        self.taken: list[bytes] = []

    async def begin(self, total_bytes: int, /) -> int:
        return total_bytes

    async def take(self, event: bytes, /) -> int | None:
        self.taken.append(event)
        return None if event == b"the end" else len(self.taken)


@pytest.fixture
async def pair():
    one, two = Peer(1), Peer(2)
    async with running(one, two):
        yield one, two


async def test_a_snapshot_arrives_whole_and_its_source_is_closed(pair):
    one, two = pair
    source, sink = Source(CONTENT), Sink()
    two.host.source = lambda _: source
    size = await one.transport.fetch_snapshot(2, frontier=7, epoch=3, sink=sink)
    assert size == len(CONTENT)
    assert sink.content == CONTENT
    await eventually(lambda: source.closed == 1)
    assert two.host.queries == [SnapshotQuery(replica=1, disk="disk-1", frontier=7, epoch=3)]


async def test_an_empty_snapshot_is_a_snapshot(pair):
    one, two = pair
    two.host.source = lambda _: Source(b"")
    assert await one.transport.fetch_snapshot(2, frontier={"a": 1}, epoch=1, sink=Sink()) == 0
    assert two.host.queries[0].frontier == {"a": 1}


async def test_a_refusal_has_a_reason_and_says_whether_to_retry(pair):
    one, two = pair
    with pytest.raises(SnapshotRefused, match="there is none") as refused:
        await one.transport.fetch_snapshot(2, frontier=7, epoch=1, sink=Sink())
    assert not refused.value.busy

    def busy(_):
        raise SnapshotUnserved("taking one right now", busy=True)

    two.host.source = busy
    with pytest.raises(SnapshotRefused, match="taking one right now") as refused:
        await one.transport.fetch_snapshot(2, frontier=7, epoch=1, sink=Sink())
    assert refused.value.busy


async def test_another_cluster_gets_no_snapshot(pair):
    _, two = pair
    two.host.source = lambda _: Source(CONTENT)
    stranger = Peer(1, cluster="another")
    async with running(stranger, connected=False):
        stranger.transport.set_peers({2: two.address})
        with pytest.raises(SnapshotRefused, match="cluster 'test'"):
            await stranger.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=Sink())
    assert not two.host.queries


@pytest.mark.replica_failure("Input/output error")
async def test_a_source_that_fails_is_an_interruption_and_is_closed(pair):
    one, two = pair
    source = Source(CONTENT, error_at=1_000_000)
    two.host.source = lambda _: source
    with pytest.raises(SnapshotInterrupted):
        await one.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=Sink())
    await eventually(lambda: source.closed == 1)


async def test_a_truncated_snapshot_is_an_interruption(pair):
    one, two = pair
    two.host.source = lambda _: Source(CONTENT, total_bytes=len(CONTENT) + 1)
    with pytest.raises(SnapshotInterrupted, match=f"{len(CONTENT)} of {len(CONTENT) + 1}"):
        await one.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=Sink())


@pytest.mark.parametrize(
    ("chunks", "complaint"),
    [
        ([SnapshotChunk(data=b"abc", offset=0, total_bytes=5, last=True)], "3 of 5 bytes"),
        ([SnapshotChunk(data=b"abc", offset=0, total_bytes=5), SnapshotChunk(offset=4)], "expected byte 3, got 4"),
        ([SnapshotChunk(data=b"abc", offset=0, total_bytes=5)], "ended after 3 bytes"),
        ([], "ended after 0 bytes"),
    ],
)
async def test_an_invalid_chunk_sequence_is_an_interruption(chunks, complaint):
    class FaultyPeer(PeerServicer):
        async def Connect(self, request_iterator, context):  # noqa: N802 - the name is the contract's
            await context.abort(grpc.StatusCode.UNIMPLEMENTED)
            yield

        async def FetchSnapshot(self, request, context):  # noqa: N802
            for chunk in chunks:
                yield chunk

        async def Learn(self, request_iterator, context):  # noqa: N802
            await anext(request_iterator)
            for chunk in chunks:
                yield LearnChunk(snapshot=chunk)

    server = create_server()
    add_peer_servicer(FaultyPeer(), server)
    port = bind(server, "127.0.0.1:0")
    await server.start()
    one = Peer(1)
    try:
        async with running(one, connected=False):
            one.transport.set_peers({2: f"127.0.0.1:{port}"})
            with pytest.raises(SnapshotInterrupted, match=complaint):
                await one.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=Sink())
            with pytest.raises(SnapshotInterrupted, match=complaint):
                await one.transport.learn(2, sink=Sink(), learning=FakeLearner())
    finally:
        await server.stop(None)


async def test_a_stalled_transfer_times_out(pair):
    one, two = pair
    source = Source(CONTENT)
    source.proceed.clear()
    two.host.source = lambda _: source
    with pytest.raises(SnapshotInterrupted, match=r"nothing came for 0\.05 s"):
        await one.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=Sink(), stall_s=0.05)
    source.proceed.set()
    await eventually(lambda: source.closed == 1)


async def test_a_sink_that_fails_ends_the_fetch_with_its_own_error(pair):
    one, two = pair
    source = Source(CONTENT)
    two.host.source = lambda _: source

    class FullDisk:
        def write(self, data: bytes, /) -> None:
            raise OSError(28, "No space left on device")

    with pytest.raises(OSError, match="No space left"):
        await one.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=FullDisk())
    await eventually(lambda: source.closed == 1)


async def test_a_cancelled_fetch_writes_nothing_afterwards(pair):
    one, two = pair
    source = Source(CONTENT)
    two.host.source = lambda _: source
    written, proceed = threading.Event(), threading.Event()

    class SlowSink:
        calls = 0
        running = False

        def write(self, data: bytes, /) -> None:
            self.calls += 1
            self.running = True
            written.set()
            proceed.wait(TIMEOUT_S)
            self.running = False

    sink = SlowSink()
    fetch = asyncio.create_task(one.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=sink))
    await eventually(written.is_set)
    fetch.cancel()
    await asyncio.sleep(0)
    assert not fetch.done(), "the write that is under way is waited for"
    proceed.set()
    with pytest.raises(asyncio.CancelledError):
        await fetch
    assert not sink.running
    assert sink.calls == 1
    await eventually(lambda: source.closed == 1)


async def test_concurrent_snapshot_transfers_are_limited(pair):
    one, two = pair
    sources = [Source(CONTENT), Source(CONTENT)]
    for source in sources:
        source.proceed.clear()
    waiting = iter(sources)
    two.host.source = lambda _: next(waiting)
    sinks = [Sink(), Sink()]
    fetches = [asyncio.create_task(one.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=sink)) for sink in sinks]
    await eventually(lambda: len(two.host.queries) == 2)
    with pytest.raises(SnapshotRefused, match="2 snapshots") as refused:
        await one.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=Sink())
    assert refused.value.busy
    for source in sources:
        source.proceed.set()
    assert await asyncio.gather(*fetches) == [len(CONTENT)] * 2
    assert [sink.content for sink in sinks] == [CONTENT] * 2


async def test_messages_are_not_held_up_by_a_snapshot(pair):
    one, two = pair
    source = Source(CONTENT)
    source.proceed.clear()
    two.host.source = lambda _: source
    fetch = asyncio.create_task(one.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=Sink()))
    await eventually(lambda: two.host.queries)
    two.transport.send((1,), b"meanwhile")
    await one.host.until(lambda: one.host.messages == [b"meanwhile"])
    assert not fetch.done()
    source.proceed.set()
    await fetch


async def test_a_slow_sink_applies_backpressure_to_its_source(pair):
    """Neither side holds a snapshot in memory: flow control reaches from the sink to the file."""
    one, two = pair
    chunk, chunks = 512 * 1024, 200
    source = Source(b"x" * chunk * chunks)
    two.host.source = lambda _: source
    first, proceed = threading.Event(), threading.Event()

    class SlowSink:
        size = 0

        def write(self, data: bytes, /) -> None:
            first.set()
            proceed.wait(TIMEOUT_S)
            self.size += len(data)

    sink = SlowSink()
    fetch = asyncio.create_task(one.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=sink))
    await eventually(first.is_set)
    seen = -1
    while seen != source.reads:
        # Until the source has stopped being read: nothing moves while the sink does not.
        seen = source.reads
        await asyncio.sleep(0.3)
    assert source.reads < chunks / 2
    proceed.set()
    assert await fetch == chunk * chunks
    assert sink.size == chunk * chunks


async def test_a_blocked_link_carries_no_snapshot(pair):
    one, two = pair
    source = Source(CONTENT)
    two.host.source = lambda _: source
    one.transport.set_faults({2: LinkFault(blocked=True)})
    with pytest.raises(SnapshotInterrupted, match="blocked"):
        await one.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=Sink())
    one.transport.set_faults({}, heal=True)

    two.transport.set_faults({1: LinkFault(blocked=True)})
    fetch = asyncio.create_task(one.transport.fetch_snapshot(2, frontier=0, epoch=1, sink=Sink()))
    await eventually(lambda: source.reads == 1)
    assert not fetch.done()
    two.transport.set_faults({}, heal=True)
    assert await fetch == len(CONTENT)


async def test_fetching_from_an_unknown_peer_fails(pair):
    one, _ = pair
    with pytest.raises(SnapshotInterrupted, match="not one of the peers"):
        await one.transport.fetch_snapshot(9, frontier=0, epoch=1, sink=Sink())


async def test_catch_up_streams_a_snapshot_then_events_and_the_learner_reports_progress(pair):
    one, two = pair
    sender = FakeCatchUpSource(Source(CONTENT), [b"first", b"", b"second", b"the end"])
    two.host.catch_up = lambda _: sender
    learner, sink = FakeLearner(), Sink()
    await one.transport.learn(2, sink=sink, learning=learner)
    assert sink.content == CONTENT
    assert learner.taken == [b"first", b"second", b"the end"]
    await eventually(lambda: sender.closed == 1)
    assert sender.snapshot.closed == 1
    assert set(sender.positions) <= {len(CONTENT), 1, 2}


@pytest.mark.parametrize("events", [[b"first"], [SnapshotUnserved("it was given up", busy=True)]])
async def test_a_catch_up_that_ends_early_is_an_error(pair, events, monkeypatch):
    monkeypatch.setattr("replica.transport.snapshots.LEARNER_CLOSE_TIMEOUT_S", 0.1)
    one, two = pair
    sender = FakeCatchUpSource(Source(CONTENT), events)
    two.host.catch_up = lambda _: sender
    # The reason is lost if the learner was about to send.
    with pytest.raises(SnapshotError):
        await one.transport.learn(2, sink=Sink(), learning=FakeLearner())
    await eventually(lambda: sender.closed == 1)


async def test_a_catch_up_that_closes_before_a_slow_learner_finishes_is_an_error(pair, monkeypatch):
    monkeypatch.setattr("replica.transport.snapshots.LEARNER_CLOSE_TIMEOUT_S", 0)
    one, two = pair
    sender = FakeCatchUpSource(Source(CONTENT), [b"first"])
    two.host.catch_up = lambda _: sender

    class Slow(FakeLearner):
        async def take(self, event: bytes, /) -> int | None:
            await eventually(lambda: sender.closed == 1)
            for _ in range(100):
                await asyncio.sleep(0)  # the end arrives
            return await super().take(event)

    with pytest.raises(SnapshotInterrupted, match="the catch-up stream has ended"):
        await one.transport.learn(2, sink=Sink(), learning=Slow())


async def test_a_host_can_refuse_a_catch_up(pair):
    one, _ = pair
    with pytest.raises(SnapshotRefused, match="catch-up is not served"):
        await one.transport.learn(2, sink=Sink(), learning=FakeLearner())
