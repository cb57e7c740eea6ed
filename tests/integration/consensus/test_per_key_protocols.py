"""Tests of protocols without a total order on running replicas: per-key logs, a plug-in, and registers."""

import asyncio
import sys

import grpc.aio
import pytest

from bench.runs.networks import round_trips
from replica.client import AsyncStore, connect_async
from replica.client.errors import Unsupported
from replica.client.port import PortOptions
from replica.client.transport.grpc import GrpcPort
from replica.kv.operations import VALUE_BYTES_MAX, Add, Delete, KeyValue, Put, Transaction, Written
from replica.wire import typed as wire
from tests.integration.consensus.per_key_protocols_support import converge, ready, urls, value
from tests.support.nodes import WAIT_TIMEOUT_S, RequestRejected, admin, attach, nodes
from tests.support.packages import install

pytestmark = pytest.mark.heavy

KEYS = 40


@pytest.fixture
def partitioned(tmp_path, monkeypatch):
    """Install the package `partitioned` on this process's module path."""
    monkeypatch.syspath_prepend(str(install("partitioned", tmp_path / "site")))
    yield "partitioned"
    sys.modules.pop("partitioned", None)


async def read_all(store: AsyncStore) -> list[KeyValue]:
    return [item async for item in store.range(prefix="")]


async def overwrite(store: AsyncStore) -> None:
    async with store.txn() as transaction:
        await transaction.get("a")
        transaction.put("a", b"1")


async def test_a_protocol_from_another_package_serves_clients_on_any_replica(tmp_path, partitioned):
    async with nodes(tmp_path, protocol__name=partitioned) as cluster:
        await cluster.start()
        await ready(cluster)
        for replica in cluster.members:
            async with connect_async(urls(cluster, replica)) as store:
                await asyncio.gather(*(store.add(f"n/{key}", 1) for key in range(KEYS)))
        async with connect_async(urls(cluster)) as store:
            items = await asyncio.gather(*(store.get(f"n/{key}") for key in range(KEYS)))
            assert {item.value for item in items if isinstance(item, KeyValue)} == {b"3"}
            assert {item.mod_revision for item in items if isinstance(item, KeyValue)} == {3}
        await converge(cluster)


async def test_applied_writes_survive_a_restart_of_all_replicas(tmp_path, partitioned):
    async with nodes(tmp_path, protocol__name=partitioned, snapshot__every_positions=20) as cluster:
        await cluster.start()
        await ready(cluster)
        async with connect_async(urls(cluster)) as store:
            await asyncio.gather(*(store.put(f"k/{key}", b"%d" % key) for key in range(KEYS)))
            before = await converge(cluster)
        await cluster.stop()
        await cluster.start()
        await ready(cluster)
        assert await converge(cluster) == before
        async with connect_async(urls(cluster)) as store:
            assert await value(store, "k/7") == b"7"
            assert await store.put("k/7", b"again") == Written(2)


async def test_operations_that_need_a_global_revision_or_several_keys_are_rejected(tmp_path, partitioned):
    async with nodes(tmp_path, protocol__name=partitioned) as cluster:
        await cluster.start()
        await ready(cluster)
        async with connect_async(urls(cluster)) as store:
            await store.put("a", b"1")
            with pytest.raises(Unsupported, match="one revision for all keys"):
                await store.get("a", revision=1)
            with pytest.raises(Unsupported, match="spans several keys"):
                await read_all(store)
            with pytest.raises(Unsupported, match="one revision for all keys"):
                await store.compact(1)


async def test_registers_are_read_and_written_through_any_replica(tmp_path):
    async with nodes(tmp_path, protocol__name="abd") as cluster:
        await cluster.start()
        await ready(cluster)
        for replica in cluster.members:
            async with connect_async(urls(cluster, replica)) as store:
                await asyncio.gather(*(store.put(f"k/{key}", b"%d" % replica) for key in range(KEYS)))
                for other in cluster.members:
                    async with connect_async(urls(cluster, other)) as reader:
                        items = await asyncio.gather(*(reader.get(f"k/{key}") for key in range(KEYS)))
                        assert {item.value for item in items if isinstance(item, KeyValue)} == {b"%d" % replica}
        async with connect_async(urls(cluster)) as store:
            assert [(await store.delete(key)).count for key in ("k/1", "k/1", "never")] == [1, 0, 0]
            assert await store.get("k/1") is None


async def test_concurrent_large_register_operations_succeed_beyond_the_frame_limit(tmp_path):
    async with nodes(tmp_path, protocol__name="abd") as cluster:
        await cluster.start()
        await ready(cluster)
        large = bytes(VALUE_BYTES_MAX)
        async with connect_async(urls(cluster, 1), timeout_s=WAIT_TIMEOUT_S) as store:
            await asyncio.gather(*(store.put(f"k/{key}", large) for key in range(6)))
        async with connect_async(urls(cluster, 2), timeout_s=WAIT_TIMEOUT_S) as store:
            items = await asyncio.gather(*(store.get(f"k/{key}") for key in range(6)))
        assert [item.value == large for item in items if isinstance(item, KeyValue)] == [True] * 6
        assert not any(node.failed.done() for node in cluster.running.values())


async def test_registers_survive_the_loss_of_one_replica_and_the_restart_of_all(tmp_path):
    async with nodes(tmp_path, protocol__name="abd") as cluster:
        await cluster.start()
        await ready(cluster)
        async with connect_async(urls(cluster)) as store:
            await store.put("a", b"before")
        await cluster.stop(2)
        async with connect_async(urls(cluster, 1, 3)) as store:
            await store.put("a", b"meanwhile")
        await cluster.stop()
        await cluster.start()
        await ready(cluster)
        async with connect_async(urls(cluster, 2)) as store:
            assert await value(store, "a") == b"meanwhile"


async def test_registers_reject_operations_that_depend_on_the_stored_value(tmp_path):
    async with nodes(tmp_path, protocol__name="abd") as cluster:
        await cluster.start()
        await ready(cluster)
        async with connect_async(urls(cluster)) as store:
            with pytest.raises(Unsupported, match="condition on a write depends on what the key holds"):
                await store.put("a", b"1", if_revision=0)
            with pytest.raises(Unsupported, match="addition depends"):
                await store.add("a", 1)
            with pytest.raises(Unsupported, match="transaction depends"):
                await overwrite(store)
            with pytest.raises(Unsupported, match="spans several keys"):
                await read_all(store)
            assert await store.get("a") is None


async def test_registers_reject_digests_and_snapshots_with_a_reason(tmp_path):
    async with nodes(tmp_path, protocol__name="abd") as cluster:
        await cluster.start()
        await ready(cluster)
        async with admin(cluster.running[1]) as stub:
            with pytest.raises(grpc.aio.AioRpcError, match="linearizable reads of the keys"):
                await stub.Digest(wire.DigestRequest())
            with pytest.raises(grpc.aio.AioRpcError, match="has no snapshots"):
                await stub.TakeSnapshot(wire.TakeSnapshotRequest())


async def test_transactions_and_ranges_work_under_a_per_key_order(tmp_path):
    async with nodes(tmp_path, protocol__name="epaxos") as cluster:
        await cluster.start()
        await ready(cluster)
        async with connect_async(urls(cluster, 1)) as one, connect_async(urls(cluster, 2)) as other:
            await one.put("from", b"100")
            await asyncio.gather(*(transfer(store) for store in (one, other) * 10))
            assert [(item.key, item.value) for item in await read_all(other)] == [(b"from", b"80"), (b"to", b"20")]
            with pytest.raises(Unsupported, match="one revision for all keys"):
                await one.get("from", revision=1)
        await converge(cluster)


def owned_by(*replicas: int) -> list[str]:
    """Return some keys that these replicas own."""
    owner_of = sys.modules["partitioned"].owner_of
    return [name for name in (f"k/{key}" for key in range(KEYS)) if owner_of(name, (1, 2, 3)) in replicas]


async def transfer(store: AsyncStore) -> None:
    done = await store.transaction((), (Add(b"from", -1), Add(b"to", 1)))
    assert done.succeeded


async def test_a_replica_that_missed_everything_fetches_the_state_of_others(tmp_path, partitioned):
    async with nodes(tmp_path, protocol__name=partitioned, snapshot__every_positions=50) as cluster:
        await cluster.start()
        await ready(cluster)
        await cluster.stop(3)
        async with connect_async(urls(cluster, 1, 2)) as store:
            for number in range(20):
                await asyncio.gather(*(store.put(name, b"%d" % number) for name in owned_by(1, 2)))
        await cluster.start(3)
        await ready(cluster)
        await converge(cluster)


async def test_a_forged_session_id_does_not_exhaust_the_session_ids(tmp_path, partitioned):
    async with nodes(tmp_path, protocol__name=partitioned) as cluster:
        await cluster.start()
        await ready(cluster)
        node = cluster.running[1]
        async with await attach(node, session=(1 << 63) - 1) as forged:
            assert forged.session == 0, "the handshake must fail"
        async with await attach(node) as session:
            assert session.session < 1 << 48


async def test_a_transaction_whose_keys_would_overfill_a_peer_message_is_refused(tmp_path):
    keys = [b"%04096d" % number for number in range(256)]
    async with nodes(tmp_path, protocol__name="epaxos") as cluster:
        await cluster.start()
        await ready(cluster)
        async with await attach(cluster.running[1]) as session:
            with pytest.raises(RequestRejected, match="split the transaction"):
                await session.run(Transaction((), (*map(Delete, keys[1:]), Put(b"k", bytes(1_900_000)))))
            [done] = await session.run(Transaction((), (*map(Delete, keys[:31]), Put(b"k", bytes(VALUE_BYTES_MAX)))))
            assert done.succeeded
            assert len(await session.run(*map(Delete, keys))) == len(keys)


async def test_the_probe_of_a_client_link_does_not_wait_for_a_register_quorum(tmp_path):
    async with nodes(tmp_path, protocol__name="abd") as cluster:
        await cluster.start()
        await ready(cluster)
        await cluster.stop(2, 3)
        port = GrpcPort(urls(cluster, 1), PortOptions())
        try:
            async with asyncio.timeout(WAIT_TIMEOUT_S):
                assert len(await round_trips(port, urls(cluster, 1), samples=3)) == 3
        finally:
            await port.close()
