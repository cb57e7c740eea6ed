"""Tests of a watch's resume position, its connection status and its end."""

import asyncio
import gc

import pytest

import synod
from replica.client import Put, connect, connect_async
from synod.metadata import AsyncMetadata, Metadata
from tests.support.nodes import eventually, nodes
from tests.support.virtual_time import run_in_virtual_time

pytestmark = pytest.mark.heavy


def test_the_position_stays_before_buffered_events_and_advances_on_a_quiet_prefix():
    async def scenario():
        async with connect_async("memory:") as store:
            async with store.watch("jobs/") as watch:
                written = await store.put("jobs/1", "")
                last = await store.put("other", "")
                await asyncio.sleep(10)
                assert await watch.begin() == watch.revision == written.revision
                await watch.next()
                assert watch.revision == last.revision + 1
                await store.compact(last.revision)
                written = await store.put("jobs/2", "")
                await asyncio.sleep(10)
            assert (await store.watch("jobs/", revision=watch.revision).next()).revision == written.revision

    run_in_virtual_time(scenario())


def test_a_named_watch_continues_after_break_even_within_a_batch():
    with connect("memory:") as store, store.watch() as watch:
        written = store.transaction([], [Put(key, b"") for key in (b"a", b"b", b"c")])
        assert [next(watch.events()).key for _ in range(2)] == [b"a", b"b"]
        assert watch.revision == written.revision
        assert [event.key for event in watch.next().events] == [b"c"]
        assert watch.revision == written.revision + 1


def test_an_unreferenced_watch_closes_without_the_cycle_collector(monkeypatch):
    monkeypatch.setattr("replica.client.watches.engine.WATCHES_MAX", 3)
    with connect("memory:", timeout_s=60) as store:
        md = Metadata(store)
        md.alias("net@production", md.publish(md.draft("model", "net")))
        gc.disable()
        try:
            for _ in range(10):
                assert next(store.watch(revision=1))
                assert next(md.watch(revision=1))
                assert next(md.watch_promotions("net@production"))
        finally:
            gc.enable()


async def test_watches_report_an_outage_and_its_end(tmp_path):
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        address = cluster.members[1][1]
        async with connect_async(address, timeout_s=60) as store, store.watch() as watch:
            md = AsyncMetadata(store)
            await md.alias("net@production", await md.publish(await md.draft("model", "net")))
            moves = synod.watch_promotions("net@production", endpoints=address)
            await asyncio.to_thread(next, moves)
            watches = [watch, moves, await md.watch(), await md.watch_promotions("net", stage="Production")]
            await eventually(lambda: all(each.connected for each in watches), "all are connected")
            await cluster.stop()
            await eventually(lambda: not any(each.connected for each in watches), "all are disconnected")
            await cluster.start()
            await eventually(lambda: all(each.connected for each in watches), "all are connected again")
            await asyncio.to_thread(moves.close)
            assert (moves.connected, list(moves)) == (False, [])
