"""Tests of the watch engine without a network."""

from typing import Any

import msgspec
import pytest

from replica.client.errors import Compacted, InvalidArgument, Overloaded, Unsupported
from replica.client.watches import engine as watches
from replica.client.watches.engine import RETRY_S, WatchEngine, WatchOptions, WatchState
from replica.kv.operations import KeyValue, WatchBatch, WatchEvent
from replica.wire.typed import (
    WIRE_VERSION,
    ClientFrame,
    Code,
    Endpoint,
    Limits,
    Rejection,
    ServerFrame,
    WatchEnded,
    WatchNews,
)

EVERYTHING = WatchOptions(b"", b"")


def batch(revision: int, *keys: bytes) -> WatchBatch:
    return WatchBatch(revision, tuple(WatchEvent(KeyValue(key, b"", revision, revision, 1)) for key in keys))


class WatchDriver:
    """An engine with a scripted replica."""

    def __init__(self, **options: Any) -> None:
        self.engine = WatchEngine(**options)
        self.now = 0.0

    def attach(self, watches_max: int = 100) -> ClientFrame | None:
        """Open a stream, complete the handshake and return the client's next frame."""
        self.engine.begin_attach()
        welcome = ServerFrame.Welcome(wire_version=WIRE_VERSION, replica=1, limits=Limits(watches_max=watches_max))
        self.engine.received(ServerFrame(welcome=welcome), self.now)
        return self.engine.next_frame(self.now)

    def open(self, revision: int = 0, options: WatchOptions = EVERYTHING) -> WatchState:
        return self.engine.open(options, revision, lambda: None)

    def deliver(self, *ids: int, partial: bool = False, **content: Any) -> None:
        if "batches" in content:
            content["batches"] = msgspec.msgpack.encode(content["batches"])
        self.engine.received(ServerFrame(watch_news=[WatchNews(ids=ids, partial=partial, **content)]), self.now)

    def end(self, id_: int, code: Code, revision: int = 0) -> None:
        self.deliver(id_, ended=WatchEnded(code=code, message="why", revision=revision))


def requested(frame: ClientFrame | None) -> list[tuple[int, int]]:
    assert frame is not None
    return [(watch.id, watch.revision) for watch in frame.watches]


def taken(watch: WatchState) -> list[int]:
    revisions = []
    while (item := watch.take()) is not None:
        revisions.append(item.revision)
    return revisions


@pytest.fixture
def driver() -> WatchDriver:
    return WatchDriver()


def test_watches_are_requested_after_the_handshake(driver):
    driver.open(7)
    assert driver.engine.next_frame(0.0) is None
    assert requested(driver.attach()) == [(1, 7)]
    assert driver.engine.next_frame(0.0) is None
    driver.open()
    assert requested(driver.engine.next_frame(0.0)) == [(2, 0)]


def test_a_watch_resumes_after_its_last_revision_on_a_new_stream(driver):
    watch = driver.open(3)
    driver.attach()
    driver.deliver(1, started=3)
    driver.deliver(1, batches=[batch(3, b"a"), batch(5, b"b")])
    driver.engine.detached()
    assert requested(driver.attach()) == [(2, 6)]
    driver.deliver(2, batches=[batch(6, b"c")])
    assert taken(watch) == [3, 5, 6]


def test_a_watch_without_a_start_revision_resumes_where_it_started(driver):
    driver.open()
    driver.attach()
    driver.deliver(1, started=12)
    driver.engine.detached()
    assert requested(driver.attach()) == [(2, 12)]


def test_duplicates_are_ignored(driver):
    watch = driver.open(1)
    driver.attach()
    driver.deliver(1, batches=[batch(1, b"a"), batch(2, b"b")])
    driver.deliver(1, batches=[batch(2, b"b"), batch(3, b"c")])
    driver.deliver(77, batches=[batch(4, b"unknown")])
    assert taken(watch) == [1, 2, 3]


def test_a_fragmented_revision_is_reassembled_and_restarted_if_the_stream_breaks(driver):
    watch = driver.open(1)
    driver.attach()
    driver.deliver(1, batches=[batch(1, b"a")])
    driver.deliver(1, batches=[batch(2, b"b")], partial=True)
    assert taken(watch) == [1]
    driver.engine.detached()
    assert requested(driver.attach()) == [(2, 2)]
    driver.deliver(2, batches=[batch(2, b"b")], partial=True)
    driver.deliver(2, batches=[batch(2, b"c")], partial=True)
    driver.deliver(2, batches=[WatchBatch(2, ()), batch(3, b"d")])
    whole = watch.take()
    assert whole is not None
    assert (whole.revision, [event.key for event in whole.events]) == (2, [b"b", b"c"])
    assert taken(watch) == [3]


def test_progress_advances_the_position_and_is_yielded_on_request(driver):
    quiet = driver.open(1)
    shown = driver.open(1, WatchOptions(b"", b"", progress=True))
    driver.attach()
    driver.deliver(1, 2, progress=9)
    driver.deliver(1, 2, progress=9)
    assert (taken(quiet), taken(shown)) == ([], [9])
    driver.engine.detached()
    assert requested(driver.attach()) == [(3, 10), (4, 10)]


def test_a_watch_with_a_full_buffer_pauses_until_it_is_drained(driver, monkeypatch):
    monkeypatch.setattr(watches, "BUFFERED_BYTES_MAX", 40)
    watch = driver.open(1)
    driver.attach()
    for revision in range(1, 10):
        driver.deliver(1, batches=[batch(revision, b"a" * 20)])
    assert watch.paused
    frame = driver.engine.next_frame(0.0)
    assert frame is not None
    assert (list(frame.unwatch), list(frame.watches)) == ([1], [])
    received = taken(watch)
    assert received == list(range(1, len(received) + 1))
    assert len(received) < 9
    assert driver.engine.taken(watch)
    assert requested(driver.engine.next_frame(0.0)) == [(2, len(received) + 1)]


def test_compaction_ends_a_watch_with_the_revision_to_resume_from(driver):
    watch = driver.open(1)
    driver.attach()
    driver.end(1, Code.COMPACTED, 8)
    assert isinstance(watch.error, Compacted)
    assert (watch.error.revision, watch.ended, driver.engine.idle) == (8, True, True)


@pytest.mark.parametrize(("code", "error"), [(Code.INVALID, InvalidArgument), (Code.UNSUPPORTED, Unsupported)])
def test_a_permanent_rejection_ends_a_watch(driver, code, error):
    watch = driver.open()
    driver.attach()
    driver.end(1, code)
    assert isinstance(watch.error, error)


def test_a_watch_ended_as_slow_is_requested_again_at_once(driver):
    driver.open(1)
    driver.attach()
    driver.deliver(1, batches=[batch(1, b"a")])
    driver.end(1, Code.SLOW, 2)
    assert requested(driver.engine.next_frame(0.0)) == [(2, 2)]


def test_an_overloaded_replica_is_retried_after_a_delay(driver):
    driver.open(1)
    driver.attach()
    driver.end(1, Code.OVERLOADED)
    assert driver.engine.next_frame(0.0) is None
    assert driver.engine.next_retry() == RETRY_S
    assert requested(driver.engine.next_frame(RETRY_S)) == [(2, 1)]


def test_a_replica_that_cannot_serve_the_watch_causes_a_reconnect(driver):
    driver.open(4)
    driver.attach()
    driver.end(1, Code.UNAVAILABLE)
    assert driver.engine.take_reconnect() is not None
    driver.engine.detached()
    assert requested(driver.attach()) == [(2, 4)]


def test_a_rejected_stream_causes_a_reconnect(driver):
    driver.open()
    driver.engine.begin_attach()
    rejection = Rejection(code=Code.WRONG_CLUSTER, definite=True, message="another one")
    driver.engine.received(ServerFrame(rejections=[rejection]), 0.0)
    reconnect = driver.engine.take_reconnect()
    assert reconnect is not None
    assert reconnect.mismatch


def test_replicas_of_a_release_without_watches_are_named_as_such(driver):
    watch = driver.open()
    driver.attach(watches_max=0)
    assert isinstance(watch.error, Unsupported)


def test_a_nearer_replica_is_tried_once():
    driver = WatchDriver(region="here")
    driver.open()
    driver.engine.begin_attach()
    endpoints = [Endpoint(replica=1, address="far", region="there"), Endpoint(replica=2, address="near", region="here")]
    welcome = ServerFrame.Welcome(
        wire_version=WIRE_VERSION, replica=1, limits=Limits(watches_max=9), endpoints=endpoints
    )
    driver.engine.received(ServerFrame(welcome=welcome), 0.0)
    reconnect = driver.engine.take_reconnect()
    assert reconnect is not None
    assert reconnect.hint == "near"
    driver.engine.received(ServerFrame(welcome=welcome), 0.0)
    assert driver.engine.take_reconnect() is None


def test_a_closed_watch_is_cancelled_at_the_replica(driver):
    watch = driver.open(1)
    driver.attach()
    driver.engine.close(watch)
    frame = driver.engine.next_frame(0.0)
    assert frame is not None
    assert list(frame.unwatch) == [1]
    driver.deliver(1, batches=[batch(1, b"late")])
    assert taken(watch) == []


def test_watches_are_limited_per_store_and_per_replica(driver, monkeypatch):
    monkeypatch.setattr(watches, "WATCHES_MAX", 3)
    opened = [driver.open(1) for _ in range(3)]
    with pytest.raises(Overloaded):
        driver.open(1)
    assert len(requested(driver.attach(watches_max=2))) == 2
    driver.engine.close(opened[0])
    assert len(requested(driver.engine.next_frame(0.0))) == 1


def test_undecodable_events_are_an_error(driver):
    driver.open(1)
    driver.attach()
    with pytest.raises(ValueError, match="cannot decode"):
        driver.engine.received(ServerFrame(watch_news=[WatchNews(ids=[1], batches=b"\xc1")]), 0.0)
