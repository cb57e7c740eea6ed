"""Watches of etcd's API across compaction, and their progress notifications."""

import asyncio
from unittest.mock import Mock

import pytest

from replica.client import connect_async
from replica.client.errors import Compacted
from replica.gateways.etcd import watch as service
from replica.rpc import Channel
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.gateways.watches_support import put, watch
from tests.support.etcd import RESPONSE_BYTES_MAX, StreamClient, call
from tests.support.nodes import eventually, nodes, state_of

EVERYTHING = {"key": b"\x00", "range_end": b"\x00"}


@pytest.fixture
async def cluster(tmp_path):
    async with nodes(tmp_path, 1, etcd__enabled=True, limits__watch_stream_bytes_max=4 << 20) as made:
        await made.start()
        await made.ready()
        yield made


@pytest.fixture
async def channel(cluster):
    async with Channel(cluster.members[1][1], message_bytes_max=RESPONSE_BYTES_MAX) as opened:
        yield opened


async def compact(cluster, channel, revision):
    """Compact, and wait until garbage collection has passed that revision."""
    await call(channel, "KV/Compact", pb.CompactionRequest(revision=revision, physical=True), pb.CompactionResponse)
    history = state_of(cluster.running[1]).history
    await eventually(lambda: history.gc_floor == history.compacted, "garbage collection")


@pytest.mark.heavy
@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("by", ["delete", "lease"])
async def test_a_deletion_at_the_compacted_revision_is_delivered(cluster, channel, by, restart):
    await call(channel, "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=7, TTL=600), pb.LeaseGrantResponse)
    await put(channel, b"k", lease=7)
    if by == "delete":
        done = await call(channel, "KV/DeleteRange", pb.DeleteRangeRequest(key=b"k"), pb.DeleteRangeResponse)
    else:
        done = await call(channel, "Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=7), pb.LeaseRevokeResponse)
    await compact(cluster, channel, done.header.revision)
    if restart:
        await cluster.stop()
        await cluster.start(bootstrap=False)
        await cluster.ready()
    async with Channel(cluster.members[1][1]) as again:
        (event,) = (
            await (await watch(again, key=b"k", start_revision=done.header.revision, prev_kv=True)).next()
        ).events
    assert (event.type, event.kv.mod_revision, event.HasField("prev_kv")) == (event.DELETE, done.header.revision, False)


async def test_synods_own_watch_from_the_compacted_revision_is_refused_and_skips_nothing(cluster, channel):
    await put(channel, b"k")
    done = await call(channel, "KV/DeleteRange", pb.DeleteRangeRequest(key=b"k"), pb.DeleteRangeResponse)
    await compact(cluster, channel, done.header.revision)
    async with connect_async(cluster.members[1][1]) as store:
        with pytest.raises(Compacted):
            await anext(aiter(store.watch(key="k", revision=done.header.revision - 1)))


async def test_a_watch_from_before_the_first_write_is_cancelled_once_that_is_compacted(cluster, channel):
    await compact(cluster, channel, await put(channel, b"k"))
    ended = await (await watch(channel, key=b"k", start_revision=1)).next()
    assert (ended.canceled, ended.compact_revision) == (True, 2)


@pytest.mark.heavy
async def test_a_large_deletion_at_the_compacted_revision_comes_in_one_response(cluster, channel):
    keys = [b"%05d" % number for number in range(3000)]
    async with connect_async(cluster.members[1][1]) as store:
        await asyncio.gather(*(store.put(key, b"") for key in keys))
    done = await call(channel, "KV/DeleteRange", pb.DeleteRangeRequest(**EVERYTHING), pb.DeleteRangeResponse)
    await compact(cluster, channel, done.header.revision)
    response = await (await watch(channel, **EVERYTHING, start_revision=done.header.revision)).next()
    assert [each.kv.key for each in response.events] == keys


@pytest.mark.heavy
async def test_progress_never_overtakes_an_event(channel):
    """One watch catches up from history and one is live, while large writes and progress requests keep coming."""
    for _ in range(20):
        start = await put(channel, b"k", b"x" * 200_000) + 1
    watching, following = StreamClient(channel), {1: 2, 2: start}
    for id_, revision in following.items():
        watching.ask(create_request=pb.WatchCreateRequest(key=b"k", watch_id=id_, start_revision=revision))
    for _ in range(15):
        watching.ask(progress_request=pb.WatchProgressRequest())
        last = max(await asyncio.gather(*(put(channel, b"k", b"x" * size) for size in (1, 400_000, 1))))
    watching.ask(progress_request=pb.WatchProgressRequest())
    reported = 0
    while reported < last:
        response = await watching.next()
        for event in response.events:
            assert event.kv.mod_revision == following[response.watch_id]
            following[response.watch_id] += 1
        if response.watch_id == -1:
            reported = response.header.revision
            assert reported < min(following.values())


async def test_progress_is_withheld_while_a_watch_starts_in_the_future(channel):
    revision = await put(channel, b"k")
    watching = await watch(channel, key=b"k", start_revision=revision + 2)
    watching.ask(progress_request=pb.WatchProgressRequest())
    for _ in range(2):
        await put(channel, b"k")
    first = await watching.next()
    assert first.header.revision > revision


@pytest.mark.heavy
async def test_one_stream_holds_5000_watches_and_their_event_is_converted_once(channel, monkeypatch):
    monkeypatch.setattr(service, "_event", Mock(wraps=service._event))
    watching, ids = StreamClient(channel), [-7, 1 << 62, *range(1, 4999)]
    for id_ in ids:
        watching.ask(create_request=pb.WatchCreateRequest(key=b"k", watch_id=id_))
    assert [(await watching.next()).watch_id for _ in ids] == ids
    other = await watch(channel, key=b"k")
    await put(channel, b"k")
    events = (await other.next()).events
    responses = [await watching.next() for _ in ids]
    assert [(each.watch_id, each.events) for each in responses] == [(id_, events) for id_ in ids]
    assert service._event.call_count == 1
