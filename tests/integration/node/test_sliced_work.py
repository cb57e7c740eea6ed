"""Tests that large requests run in slices: work per iteration is bounded, and slicing changes no result."""

import asyncio
import gc
import tracemalloc
from contextlib import suppress

import pytest

from replica.client import InvalidArgument, TooLarge, connect_async
from replica.gateways.etcd import range_reads
from replica.kv import batches
from replica.kv.layout import HISTORY
from replica.kv.objects import evaluation
from replica.kv.operations import DeleteRange, Get, Range, Transaction
from replica.node import slices
from replica.node.mainloop import applier
from replica.node.telemetry import lag, rate_limit
from replica.rpc import Channel, RpcError, Status
from replica.wire import typed as wire
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd import call
from tests.support.nodes import attach, eventually, nodes, state_of

pytestmark = pytest.mark.heavy

MIB = 1 << 20


async def fill(store, count, value=b"v"):
    for start in range(0, count, 2000):
        await asyncio.gather(*(store.put(b"k/%06d" % n, value) for n in range(start, min(count, start + 2000))))


def address(node):
    return f"127.0.0.1:{node.client_port}"


def largest_slice(node):
    """Return the upper bound of the histogram bucket that holds the largest slice so far."""
    family = node.engine.metrics.slice_records.family("slices", "")
    buckets = [(float(each.labels["le"]), each.value) for each in family.samples if each.labels]
    return min(bound for bound, count in buckets if count == buckets[-1][1])


@pytest.fixture
async def node(tmp_path):
    limits = {"limits__response_memory_bytes_max": 16 * MIB, "limits__read_timeout_s": 600.0}
    async with nodes(tmp_path, 1, etcd__enabled=True, **limits) as cluster:
        await cluster.start()
        await cluster.ready()
        yield await cluster.leader()


async def test_later_requests_wait_for_a_large_delete_while_the_protocol_continues(tmp_path, monkeypatch):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with connect_async(address(leader), timeout_s=60) as store:
            await fill(store, 6000)
            watch = store.watch("k/", revision=6001)
            history, apply_slice = state_of(leader).history, leader.engine.loop.applier.apply_slice
            stalled = True

            def stall():  # no progress in the middle of the delete, as on a very slow machine
                return 0 if stalled and history.writing else apply_slice()

            monkeypatch.setattr(leader.engine.loop.applier, "apply_slice", stall)
            delete = store.delete_range("k/")
            await eventually(lambda: history.writing, "the middle of the delete")
            put, count = store.put("k/later", "x"), asyncio.ensure_future(store.count("k/"))
            snapshot = asyncio.ensure_future(leader.snapshots.take())
            followers = await cluster.followers()
            await eventually(
                lambda: all(each.engine.state.machine.revision == 6002 for each in followers), "the put is decided"
            )
            assert await store.count("k/", consistency="stale") in {6000, 1}
            assert not any(each.done() for each in (delete, put, count, snapshot))
            stalled = False
            assert ((await delete).count, (await put).revision) == (6000, 6002)
            assert await count in {0, 1}
            assert len((await watch.next()).events) == 6000
            await snapshot
        await cluster.converge()
        assert all(largest_slice(node) <= 2 * applier.SLICE_COST for node in cluster.running.values())


async def test_a_replica_that_stops_in_the_middle_of_a_delete_applies_all_of_it_when_it_returns(tmp_path, monkeypatch):
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with connect_async(address(leader)) as store:
            await fill(store, 3000)
        history, apply_slice = state_of(leader).history, leader.engine.loop.applier.apply_slice
        monkeypatch.setattr(leader.engine.loop.applier, "apply_slice", lambda: 0 if history.writing else apply_slice())
        leader.engine.propose_detached(batches.encode_operations([DeleteRange(b"", b"")]), 1, lambda _: None)
        await eventually(lambda: history.writing, "the middle of the delete")
        leader.engine.loop.halt()
        await cluster.stop()
        await cluster.start()
        async with connect_async(address(await cluster.leader())) as store:
            assert await store.count() == 0


async def test_a_scrub_in_the_middle_of_a_delete_waits_for_its_end(node, monkeypatch):
    async with connect_async(address(node)) as store:
        await fill(store, 3000)
        history, apply_slice = state_of(node).history, node.engine.loop.applier.apply_slice
        with monkeypatch.context() as stalled:
            stalled.setattr(node.engine.loop.applier, "apply_slice", lambda: 0 if history.writing else apply_slice())
            delete = store.delete_range("k/")
            await eventually(lambda: history.writing, "the middle of the delete")
            scrub = asyncio.create_task(node.integrity.scrub())
            await asyncio.sleep(0)
        await scrub
        assert not node.failed.done()
        assert ((await delete).count, node.engine.metrics.scrubs) == (3000, 1)


async def test_garbage_is_collected_after_the_caller_of_a_physical_compaction_has_gone(node):
    async with connect_async(address(node)) as store:
        await fill(store, 100)
        revision = (await store.delete_range("k/")).revision
        with state_of(node).history.pinned(1):
            await store.compact(revision)
            waiting = asyncio.create_task(node.snapshots.collect_garbage())
            await asyncio.sleep(0)
            await node.snapshots.checkpointer.checkpoint()
            waiting.cancel()
        await eventually(lambda: not state_of(node).gc_pending, "garbage collection")


async def test_a_client_that_waits_for_a_sliced_read_gets_keepalives_and_then_its_response(node):
    async with connect_async(address(node)) as store:
        await fill(store, 2000)
    held = [await node.engine.responses.reserve() for _ in range(4)]
    async with await attach(node) as session:
        read = wire.Read(id=1, count=1, operations=batches.encode_operations([Range(b"", b"")]))
        await session.send(wire.ClientFrame(reads=[read]))
        assert (await session.call.read()).ByteSize() == 0
        held.pop().release()
        while not (frame := await session.call.read()).read_results:
            pass
        assert batches.decode_results(frame.read_results[0].results, 1)[0].count == 2000
    assert node.engine.responses.used == sum(each.size for each in held)


async def test_a_read_that_misses_its_deadline_is_refused_and_unpins_its_revision(tmp_path):
    limits = {"limits__response_memory_bytes_max": 16 * MIB, "limits__read_timeout_s": 0.05}
    async with nodes(tmp_path, 1, etcd__enabled=True, **limits) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with connect_async(address(leader)) as store, Channel(address(leader)) as channel:
            await fill(store, 1000)
            for _ in range(4):
                await leader.engine.responses.reserve()
            with pytest.raises(TooLarge, match=r"limits\.read_timeout_s.*smaller pages"):
                await store.range("k/").all()
            with pytest.raises(RpcError, match=r"limits\.read_timeout_s"):
                await call(channel, "KV/Range", pb.RangeRequest(key=b"k", range_end=b"l"), pb.RangeResponse)
        assert not state_of(leader).history.garbage.pins


async def test_large_responses_share_the_budget_and_one_over_the_limit_is_refused(node):
    async with connect_async(address(node)) as store:
        await fill(store, 150, bytes(100_000))
    peak = 0

    async def observe():
        nonlocal peak
        while True:
            peak = max(peak, node.engine.responses.used)
            await asyncio.sleep(0)

    async with Channel(address(node), message_bytes_max=64 * MIB) as channel:

        def read(**fields):
            return call(channel, "KV/Range", pb.RangeRequest(key=b"k", range_end=b"l", **fields), pb.RangeResponse)

        observer = asyncio.create_task(observe())
        by_version = {"sort_target": pb.RangeRequest.MOD, "sort_order": pb.RangeRequest.DESCEND}
        responses = await asyncio.gather(*(read(limit=100, **order) for order in ({}, by_version, {}, {})))
        observer.cancel()
        assert [(len(each.kvs), each.count, each.more) for each in responses] == [(100, 150, True)] * 4
        assert [each.kvs[0].key for each in responses[:2]] == [b"k/000000", b"k/000149"]
        assert 10_000_000 < peak <= 16 * MIB
        for fields in ({}, by_version, {"min_mod_revision": 1}):
            with pytest.raises(
                RpcError, match=r"larger than 12582912 bytes.*response_memory_bytes_max.*pages"
            ) as error:
                await read(**fields)
            assert error.value.status == Status.RESOURCE_EXHAUSTED
        assert len((await read(keys_only=True)).kvs) == 150
        everything = pb.DeleteRangeRequest(key=b"k", range_end=b"l", prev_kv=True)
        with pytest.raises(RpcError, match="took effect at revision 152"):
            await call(channel, "KV/DeleteRange", everything, pb.DeleteRangeResponse)
    await eventually(lambda: not node.engine.responses.used, "all memory is released")
    assert largest_slice(node) <= 2 * slices.SLICE_COST


async def test_abandoned_attempts_at_a_response_are_freed_without_the_cycle_collector(node):
    async with connect_async(address(node)) as store:
        await fill(store, 150, bytes(100_000))
    await node.snapshots.take()
    async with Channel(address(node), message_bytes_max=64 * MIB) as channel:

        async def read(**fields):
            with suppress(RpcError):
                await call(channel, "KV/Range", pb.RangeRequest(key=b"k", range_end=b"l", **fields), pb.RangeResponse)

        gc.disable()
        tracemalloc.start()
        try:
            await asyncio.gather(*(read(limit=100) for _ in range(4)), read(min_mod_revision=1))
            await eventually(lambda: not node.engine.responses.used, "all reservations are released")
            held = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, range_reads.__file__)])
        finally:
            tracemalloc.stop()
            gc.enable()
    assert sum(each.size for each in held.traces) < MIB


async def test_gets_of_large_values_wait_for_memory_instead_of_overflowing_their_connection(node):
    async with connect_async(address(node)) as store:
        await store.put("k", bytes(2 * MIB))
    async with Channel(address(node)) as channel:

        async def get(serializable):
            request = pb.RangeRequest(key=b"k", serializable=serializable)
            return len((await call(channel, "KV/Range", request, pb.RangeResponse)).kvs[0].value)

        assert await asyncio.gather(*(get(number % 2 == 0) for number in range(300))) == [2 * MIB] * 300


async def test_physical_compaction_returns_when_the_data_are_gone_and_defragmenting_frees_their_space(node):
    async with connect_async(address(node)) as store, Channel(address(node)) as channel:
        await fill(store, 2000, bytes(4000))
        await node.snapshots.take()
        revision = (await store.delete_range("k/")).revision
        before = node.snapshots.state_bytes()
        request = pb.CompactionRequest(revision=revision + 1, physical=True)
        await call(channel, "KV/Compact", request, pb.CompactionResponse)
        assert state_of(node).store.count(HISTORY) == 0
        await call(channel, "Maintenance/Defragment", pb.DefragmentRequest(), pb.DefragmentResponse)
        assert node.snapshots.state_bytes() < before / 10

        await fill(store, 2000, bytes(4000))
        await store.compact((await store.delete_range("k/")).revision)
        await node.snapshots.defragment()  # as `synod defrag`, at once after the compaction
        assert node.snapshots.state_bytes() < before / 10


async def test_the_request_that_overran_is_logged_by_its_keys(node, monkeypatch):
    async with connect_async(address(node)) as store:
        await store.put("secret\nkey", "secret value")
        lines = []
        monkeypatch.setattr(lag, "OVERRUN_S", 0.0)
        monkeypatch.setattr(rate_limit, "LOG_INTERVAL_S", 0.0)
        monkeypatch.setattr(node.engine.lag._log, "info", lambda _event, **fields: lines.append(fields.get("request")))
        await store.count("secret\n")
        await store.delete_range("secret\n")
    assert {r"Range 'secret\n' 'secret\x0b'", r"DeleteRange 'secret\n' 'secret\x0b'"} <= set(lines)
    await eventually(lambda: node.engine.metrics.loop_lag_seconds.count, "a sample of the lag")


async def test_a_per_key_protocol_limits_the_keys_that_a_request_examines(tmp_path, monkeypatch):
    monkeypatch.setattr(evaluation, "KEYED_RANGE_RECORDS_MAX", 20)
    monkeypatch.setattr("replica.client.ranges.PAGE_KEYS", 10)
    monkeypatch.setattr("replica.client.ranges.PAGE_KEYS_MAX", 10)
    async with nodes(tmp_path, protocol__name="epaxos") as cluster:
        await cluster.start()
        await cluster.ready()
        async with connect_async(cluster.members[1][1]) as store:
            await fill(store, 30)
            with pytest.raises(InvalidArgument, match="examines at most"):
                await store.read(Range(b"", b"", count_only=True))
            assert await store.count("k/") == 30
            with pytest.raises(TooLarge, match="examines at most"):
                await store.execute(Transaction((), (Get(b"a"), Range(b"", b""))))
