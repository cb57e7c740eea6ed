"""Large requests on real processes: the leader is stable, other clients succeed, and slices keep their budget.

Run with ``-s`` to see, for each case, its duration, the slowest put of another client, event-loop lag and memory.
"""

import asyncio
import os
import time
from contextlib import asynccontextmanager
from pathlib import Path

import grpc
import pytest
from prometheus_client.parser import text_string_to_metric_families

from deploy import Cluster
from deploy.administration import admin
from replica.client import InvalidArgument, connect_async
from replica.kv.operations import prefix_end
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.peers import BUSY_MACHINE_TIMEOUTS

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

MIB = 1 << 20

SLICE_RECORDS_MAX = 2048
"""The budget of a slice, one step beyond it, and the change record of a large delete, rounded up to a bucket."""

# Whether the leader lasts at the default timeouts depends on the machine's load too, so that case gates no change.
scales = pytest.mark.parametrize(
    ("scale", "options"),
    [
        pytest.param(1, BUSY_MACHINE_TIMEOUTS, id="once, long election timeouts", marks=pytest.mark.peers),
        pytest.param(1, {}, id="once"),
        pytest.param(10, {}, id="tenfold"),
    ],
)


@pytest.fixture
def cluster(tmp_path, options):
    made = Cluster.create(
        tmp_path / "cluster", replicas=3, base_port=0, options=options, node={"etcd": {"enabled": True}}
    )
    try:
        made.up()
        yield made
    finally:
        made.down(timeout_s=30.0)
        for replica in made.layout.replicas:
            print(*(line for line in made.log_tail(replica.replica, 2000) if "[info" not in line), sep="\n")  # noqa: T201
        made.remove()


def samples(endpoint):
    """Scrape a replica's metrics, keyed by name and histogram bucket."""
    families = text_string_to_metric_families(admin.metrics(endpoint, timeout_s=60))
    return {(each.name, each.labels.get("le", "")): each.value for family in families for each in family.samples}


def highest_bucket(name, before, after):
    """The upper bound of the largest observation between two scrapes."""
    added = {float(le): count - before[key, le] for (key, le), count in after.items() if key == f"{name}_bucket"}
    return min(bound for bound, count in added.items() if count == added[float("inf")])


@asynccontextmanager
async def undisturbed(cluster, name):
    """Assert that a concurrent client never fails, the leader does not change, and slices keep their budget."""
    latencies = []

    async def bystander(store):
        while True:
            began = time.monotonic()
            await store.put("bystander", "x")
            assert (await store.get("bystander")).value == b"x"
            latencies.append(time.monotonic() - began)
            await asyncio.sleep(0.02)

    before = [await asyncio.to_thread(samples, each) for each in cluster.endpoints]
    async with connect_async(",".join(cluster.endpoints)) as store:
        await store.put("bystander", "x")
        task = asyncio.create_task(bystander(store))
        began = time.monotonic()
        try:
            yield
            seconds = time.monotonic() - began
            await store.put("bystander", "x")
            if task.done():
                task.result()
        finally:
            task.cancel()
    after = [await asyncio.to_thread(samples, each) for each in cluster.endpoints]
    pairs = list(zip(before, after, strict=True))
    lag = max(highest_bucket("synod_event_loop_lag_seconds", *pair) for pair in pairs)
    records = max(highest_bucket("synod_slice_records", *pair) for pair in pairs)
    print(  # noqa: T201
        f"\n{name}: {seconds:.2f} s; slowest put and get of another client {max(latencies, default=0):.2f} s; "
        f"lag up to {lag} s; slices up to {records:.0f} records; heap {max(heaps(cluster)) // MIB} MiB"
    )
    changes = "synod_leader_changes_total", ""
    assert [each[changes] for each in after] == [each[changes] for each in before]
    assert records <= SLICE_RECORDS_MAX


def heaps(cluster):
    """Return each replica's anonymous memory in bytes, which excludes mapped files; 0 if unavailable."""
    found = []
    for lock in cluster.folder.rglob("LOCK"):
        status = Path(f"/proc/{lock.read_text().strip()}/status")
        lines = status.read_text().splitlines() if status.exists() else []
        found.append(sum(int(line.split()[1]) << 10 for line in lines if line.startswith("RssAnon")))
    return found


def connected(cluster):
    return connect_async(",".join(cluster.endpoints), timeout_s=120)


async def fill(store, prefix, count, size):
    value, at_once = os.urandom(size), max(4, min(2000, 4 * MIB // size))
    for start in range(0, count, at_once):
        numbers = range(start, min(count, start + at_once))
        await asyncio.gather(*(store.put(b"%s%08d" % (prefix, number), value) for number in numbers))


async def etcd(endpoint, method, request, response):
    """Call an etcd method through grpcio."""
    async with grpc.aio.insecure_channel(endpoint, [("grpc.max_receive_message_length", -1)]) as channel:
        call = channel.unary_unary(f"/etcdserverpb.{method}", type(request).SerializeToString, response.FromString)
        return await call(request, timeout=300)


def range_of(prefix, **fields):
    return pb.RangeRequest(key=prefix, range_end=prefix_end(prefix), **fields)


@scales
async def test_counts_watches_deletes_and_compaction_of_many_keys(cluster, scale):
    keys, back = 300_000 * scale, 20_000 * scale
    async with connected(cluster) as store:
        await fill(store, b"k/", keys, 100)
        revision = (await store.put("last", "")).revision

        async with undisturbed(cluster, f"count of {keys} keys"):
            assert await store.count("k/") == keys
            for endpoint in cluster.endpoints:
                counted = await etcd(endpoint, "KV/Range", range_of(b"k/", count_only=True), pb.RangeResponse)
                assert counted.count == keys

        async def catch_up():
            async with connected(cluster) as own:
                watch = own.watch("k/", revision=revision - back)
                for expected in range(revision - back, revision):
                    assert (await watch.next()).revision == expected

        async with undisturbed(cluster, f"four watches from {back} revisions back"):
            await asyncio.gather(*(catch_up() for _ in range(4)))

        async with undisturbed(cluster, f"delete of {keys} keys, refused"):
            with pytest.raises(InvalidArgument, match="more than 100000 keys"):
                await store.delete_range("k/")

        watch = store.watch("k/", revision=revision + 1)
        async with undisturbed(cluster, "delete of 100,000 keys, watched"):
            deleted = await store.delete_range(first="k/00100000", last="k/00200000")
            assert deleted.count == len((await watch.next()).events) == 100_000
        watch.close()

        async with undisturbed(cluster, "count and page from before the delete"):
            assert await store.count("k/", revision=revision) == keys
            page = await store.range(first="k/00150000", limit=500, revision=revision).all()
            assert [item.key for item in page] == [b"k/%08d" % number for number in range(150_000, 150_500)]

        async with undisturbed(cluster, "physical compaction, then defragmentation"):
            compaction = pb.CompactionRequest(revision=deleted.revision + 1, physical=True)
            await etcd(cluster.endpoints[0], "KV/Compact", compaction, pb.CompactionResponse)
            for endpoint in cluster.endpoints:
                await etcd(endpoint, "Maintenance/Defragment", pb.DefragmentRequest(), pb.DefragmentResponse)
        assert await store.count("k/") == keys - 100_000


@scales
async def test_large_responses(cluster, scale):
    size = 10_000 * scale
    async with connected(cluster) as store:
        await fill(store, b"big/a/", 5000, size)
        await fill(store, b"big/b/", 23_000, size)

    async def read_prefix():
        async with connected(cluster) as own:
            return sum([len(item.value) async for item in own.range("big/a/")])

    async def read_by_etcd(endpoint, prefix):
        response = await etcd(endpoint, "KV/Range", range_of(prefix), pb.RangeResponse)
        return sum(len(each.value) for each in response.kvs)

    async with undisturbed(cluster, f"four clients read {5000 * size // 10**6} MB each"):
        assert await asyncio.gather(*(read_prefix() for _ in range(4))) == [5000 * size] * 4

    leader = cluster.endpoints[cluster.leader() - 1]
    heap = max(heaps(cluster))
    async with undisturbed(cluster, f"four etcd ranges of {5000 * size // 10**6} MB at once"):
        assert await asyncio.gather(*(read_by_etcd(leader, b"big/a/") for _ in range(4))) == [5000 * size] * 4

    async with undisturbed(cluster, f"one etcd range of {28_000 * size // 10**6} MB, four times"):
        for _ in range(4):
            if scale == 1:
                assert await read_by_etcd(leader, b"big/") == 28_000 * size
                continue
            with pytest.raises(grpc.RpcError, match=r"larger than 805306368 bytes .* in pages"):
                await read_by_etcd(leader, b"big/")
    async with asyncio.timeout(60):
        while max(heaps(cluster)) > heap + 100 * MIB:  # noqa: ASYNC110 - another process frees it
            await asyncio.sleep(0.1)
