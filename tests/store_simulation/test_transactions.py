"""etcd's transactions beside writers of the keys that they compare."""

import asyncio
from random import Random

import pytest

from replica.gateways.barrier import ReadBarrier
from replica.gateways.etcd import comparison_budget, transaction_runner
from replica.gateways.store import Store
from replica.kv import evaluation
from replica.kv.features import SUPPORTED_LEVEL
from replica.rpc import RpcError

from . import faults
from .cluster import Cluster, start_cluster
from .go_client import GoClient
from .plan import Plan
from .scripted import simulated

pytestmark = pytest.mark.heavy

BUSY = b"jobs/0"
THEN = [{"request_put": {"key": b"done"}}]
PLAIN = {"compare": [{"key": BUSY, "result": "GREATER", "version": 0}], "success": THEN}
PREFIX = {"compare": [{"key": b"jobs/", "range_end": b"jobs0", "result": "GREATER", "version": 0}], "success": THEN}
REQUESTS = [
    ("KV/Txn", PLAIN),
    ("KV/Txn", PREFIX),
    ("KV/Txn", {"compare": [{"key": BUSY, "target": "LEASE", "lease": 0}], "success": THEN}),
    ("KV/Txn", {"success": [{"request_txn": PLAIN}]}),
    ("KV/Txn", {"success": [{"request_put": {"key": BUSY, "ignore_value": True}}]}),
    ("KV/Put", {"key": BUSY, "ignore_lease": True}),
]


async def start_contended(*, authentication=False):
    """Return a client, a follower, and the task that keeps writing."""
    cluster = Cluster(Plan(delay_s=0.03, authentication=authentication))
    await cluster.start(["app"])
    store, go = cluster.connect(), GoClient(cluster, Random(0), "app" if authentication else "")
    for key in (BUSY, b"jobs/1"):
        await go.call("KV/Put", cluster.followers[0], key=key)

    async def keep_writing():
        while True:
            store.put(BUSY, "")
            await asyncio.sleep(0.03)

    await store.put(BUSY, "")
    return go, cluster.followers[0], asyncio.create_task(keep_writing())


def record_calls(calls, cls, name):
    original = getattr(cls, name)
    setattr(cls, name, lambda *arguments, **options: calls.append(name) or original(*arguments, **options))


@pytest.mark.parametrize("authentication", [False, True])
@simulated
async def test_every_kind_takes_one_round(authentication):
    go, follower, _writer = await start_contended(authentication=authentication)
    rounds = []
    for cls, name in ((Store, "write"), (Store, "read"), (ReadBarrier, "wait")):
        record_calls(rounds, cls, name)
    for method, request in REQUESTS:
        assert getattr(await go.call(method, follower, **request), "succeeded", True)
    assert rounds == ["write"] * len(REQUESTS)


@pytest.mark.parametrize("reason", ["size", "level"])
@simulated
async def test_optimistic_attempts_end_with_a_definite_error(reason):
    evaluation.COMPARED_KEYS_MAX = 1
    if reason == "level":
        transaction_runner.LEVEL_8 = SUPPORTED_LEVEL + 1
    go, follower, writer = await start_contended()
    with pytest.raises(
        RpcError, match="nothing was changed.*" + {"size": "compare at most", "level": "upgrade"}[reason]
    ):
        await go.call("KV/Txn", follower, timeout_s=9, **PREFIX)
    assert not (await go.call("KV/Range", key=b"done")).kvs
    writer.cancel()
    assert (await go.call("KV/Txn", follower, **PREFIX)).succeeded


@simulated
async def test_a_nearly_full_store_accepts_a_range_deletion_and_the_writes_in_its_batch():
    cluster = await start_cluster(replicas=1)
    go, node = GoClient(cluster, Random(0)), cluster.leader
    for key in (BUSY, b"single"):
        await go.call("KV/Put", key=key)
    with faults.fill_disk(node.machine, 50 << 20):
        await asyncio.sleep(1)
        deletions = (
            go.call("KV/DeleteRange", key=b"jobs/", range_end=b"jobs0"),
            go.call("KV/DeleteRange", key=b"single"),
        )
        assert [each.deleted for each in await asyncio.gather(*deletions)] == [1, 1]
        with pytest.raises(RpcError, match="space exceeded"):
            await go.call("KV/Txn", success=THEN)


@simulated
async def test_concurrent_puts_succeed_although_they_keep_more_than_a_batch_may():
    evaluation.OPERATION_BYTES_MAX = 5
    go, keys = GoClient(await start_cluster(replicas=1), Random(0)), (b"a", b"b", b"c")
    for key in keys:
        await go.call("KV/Put", key=key, value=b"kept")
    await asyncio.gather(*(go.call("KV/Put", key=key, ignore_value=True) for key in keys))
    found = await go.call("KV/Range", key=b"a", range_end=b"d")
    assert [(each.value, each.version) for each in found.kvs] == [(b"kept", 2)] * 3


@simulated
async def test_wide_comparisons_enter_the_log_a_few_at_a_time():
    comparison_budget.KEYS_IN_FLIGHT_MAX = 25
    cluster = await start_cluster(delay_s=0.01)
    store, go = cluster.connect(), GoClient(cluster, Random(0), "")
    await store.put_many({f"jobs/{number}": "" for number in range(10)})
    before = (await go.call("KV/Put", cluster.leader, key=b"other")).header.revision
    wide = asyncio.gather(*(go.call("KV/Txn", cluster.leader, **PREFIX) for _ in range(30)))
    await asyncio.sleep(0.001)
    assert (await go.call("KV/Put", cluster.leader, key=b"other")).header.revision <= before + 3
    assert all(each.succeeded for each in await wide)
