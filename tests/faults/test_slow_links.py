"""Bulk writes against replica processes: over slow links to and between them, and through the loss of the leader."""

import asyncio
import json
import os
import subprocess
import sys
import time
from contextlib import contextmanager

import pytest

from deploy import Cluster
from deploy.administration import admin
from replica.client import connect_async
from replica.client.store import count_failovers
from replica.consensus.options import LogOptions
from replica.consensus.registry import BUILT_IN
from replica.kv.operations import VALUE_BYTES_MAX
from tests.support.links import relay_skip_reason, write_topology
from tests.support.marks import slow

SCENARIOS = ("migration", "values of 10 kB", "values of 2 MiB", "import", "backlog")
"""The migration is first, because it needs an empty store."""

LONGER_THAN_TTL_S = 14


@pytest.fixture
def cluster(tmp_path):
    made = Cluster.create(tmp_path / "cluster", base_port=0)
    try:
        made.up(timeout_s=200)
        yield made
    finally:
        made.down(timeout_s=5.0)


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("mbit", [8, 40])
def test_bulk_writes_finish_keep_their_leases_and_are_sent_once(tmp_path, mbit):
    probe = "unshare --net sh -c 'ip tuntap add wan mode tun && tc qdisc add dev wan root tbf help'"
    if os.geteuid() or "Usage" not in subprocess.getoutput(probe):
        pytest.skip("needs root, network namespaces, TUN devices and tc")
    guest = ["unshare", "--net", sys.executable, "-m", "tests.faults.guest_slow_link", tmp_path / "cluster"]
    arguments = [str(mbit), "0.1", str(LONGER_THAN_TTL_S), *SCENARIOS]
    printed = subprocess.check_output([*guest, *arguments], env=os.environ | {"SYNOD_HOME": str(tmp_path)}, text=True)
    sys.stdout.write(printed)
    reports = [json.loads(line) for line in printed.splitlines()]
    assert [(each["scenario"], each["complete"], each["kept"]) for each in reports] == [
        (name, True, True) for name in SCENARIOS
    ]
    assert [each for each in reports if each["sent"] > 1.2 * each["payload"]] == []


@pytest.mark.heavy
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("count", [80_000, slow(1_000_000)])
async def test_every_key_arrives_exactly_once_although_the_leader_is_killed(cluster, count):
    leader = cluster.leader(timeout_s=60)
    async with connect_async(",".join(cluster.endpoints), timeout_s=60.0) as store:
        call = asyncio.create_task(store.put_many((b"%07d" % number, b"v") for number in range(count)))
        async with store.watch(key=b"%07d" % (count // 2), revision=1) as midway:
            await anext(midway)
        cluster.kill(leader)
        assert not call.done()
        results = await call
        assert count_failovers(store)[0]
        assert sorted(each.revision for each in results) == list(range(2, count + 2))  # 1: the retention policy
        assert await store.count("") == count
        assert (await store.put("last", "v")).revision == count + 2  # a second execution would have taken a revision


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_an_upload_leaves_a_paused_leader_without_waiting_for_the_stall(cluster):
    leader, items = cluster.leader(timeout_s=60), {f"key{number}": bytes(2 << 20) for number in range(8)}
    async with connect_async(cluster.layout.replica(leader).client, stall_s=3600.0, timeout_s=120.0) as store:
        await store.put("first", "v")
        cluster.pause(leader)
        try:
            results = await store.put_many(items)
        finally:
            cluster.resume(leader)
        assert sorted(each.revision for each in results) == list(range(3, len(items) + 3))


# ------------------------------------------------------------------------------------------ slow links between replicas

LINKS = {
    "lossy": {"round_trip_ms": 150, "loss": 0.01},
    "narrow": {"round_trip_ms": 20, "bandwidth_mbit_s": 10},
    "far": {"round_trip_ms": 400},
}
MAIN_PROTOCOLS = ("multipaxos", "raft", "bodega")
OTHER_PROTOCOLS = sorted(BUILT_IN.keys() - {*MAIN_PROTOCOLS, "null"})

TIMEOUT_S = 240.0
"""CUBIC gets about 120 kB/s out of the lossy link, so the largest value alone needs some 20 s."""

BULK_KEYS, BULK_VALUE_BYTES = 300, 10_000
TRAFFIC_RATIO_MAX = 1.3


@pytest.fixture
def wide_area(tmp_path, link, protocol):
    """Three replicas with default options, on shaped packets. The test's client reaches each without delay."""
    if reason := relay_skip_reason():
        pytest.skip(reason)
    made = Cluster.create(
        tmp_path / "cluster",
        protocol=protocol,
        driver="namespace",
        topology=write_topology(tmp_path, **LINKS[link]),
        shaping="relay",
        congestion_control="cubic",
    )
    try:
        made.claim()
        made.up(timeout_s=TIMEOUT_S)
        yield made
    finally:
        made.down(timeout_s=5.0)
        made.discard_volumes()


def client_of(cluster):
    return connect_async(",".join(cluster.endpoints), timeout_s=TIMEOUT_S)


def ballots(cluster):
    return sorted({status.ballot for status in cluster.status() if status.ballot})


def bytes_sent_to(cluster):
    """Return the bytes that each replica's peers have sent to it, with TCP's headers and retransmissions."""
    by_source = cluster.relay_counters().links.values()
    return {
        each.replica: sum(links[each.address].sent_bytes for links in by_source if each.address in links)
        for each in cluster.layout.replicas
    }


@contextmanager
def step(cluster, name, payload_bytes, *, is_steady):
    """Print a step's time, ballots and traffic. A steady step must have no election, and send its payload once."""
    sent_before, ballots_before, began = bytes_sent_to(cluster), ballots(cluster), time.monotonic()
    try:
        yield
    finally:
        seconds, ballots_after = time.monotonic() - began, ballots(cluster)
        ratios = [(sent - sent_before[replica]) / payload_bytes for replica, sent in bytes_sent_to(cluster).items()]
        traffic = ", ".join(f"{ratio:.2f}" for ratio in ratios)
        sys.stdout.write(f"{name}: {seconds:.1f} s; ballots {ballots_before} to {ballots_after}; ratios {traffic}\n")
    if is_steady:
        assert ballots_after == ballots_before, f"an election during the {name}"
        assert max(ratios) <= TRAFFIC_RATIO_MAX, f"the {name} was sent more than once"


async def wait_until(condition):
    async with asyncio.timeout(TIMEOUT_S):
        while not await asyncio.to_thread(condition):  # noqa: ASYNC110 - it is about other processes
            await asyncio.sleep(0.25)


async def write_and_converge(cluster, store):
    """Make a small write, and wait until each running replica has it. Links are FIFO, so they are drained by then."""
    revision = (await store.put("small", "value")).revision
    await wait_until(lambda: all(status.revision >= revision for status in cluster.status() if status.running))


def bulk_items():
    return {f"bulk/{number}": os.urandom(BULK_VALUE_BYTES) for number in range(BULK_KEYS)}


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("link", LINKS)
class TestWideArea:
    @pytest.mark.parametrize("protocol", MAIN_PROTOCOLS)
    async def test_the_largest_value_and_a_bulk_load_are_sent_once(self, wide_area, link):
        cluster, value, is_lossless = wide_area, os.urandom(VALUE_BYTES_MAX), "loss" not in LINKS[link]
        bulk_bytes = BULK_KEYS * BULK_VALUE_BYTES
        async with client_of(cluster) as store:
            await write_and_converge(cluster, store)
            with step(cluster, "largest value", len(value), is_steady=is_lossless):
                await store.put("large", value)
                await write_and_converge(cluster, store)
            with step(cluster, "bulk load", bulk_bytes, is_steady=is_lossless):
                await store.put_many(bulk_items())
                await write_and_converge(cluster, store)
            assert (await store.get("large")).value == value
            assert await store.count("bulk/") == BULK_KEYS

    @pytest.mark.parametrize("protocol", MAIN_PROTOCOLS)
    async def test_a_follower_catches_up_by_a_snapshot_that_is_sent_once(self, wide_area, link):
        cluster, value_bytes = wide_area, 100_000
        keys = (LogOptions().tail_bytes_max + (1 << 20)) // value_bytes  # more than the log keeps for a follower
        async with client_of(cluster) as store:
            await write_and_converge(cluster, store)
            leader = cluster.leader(timeout_s=TIMEOUT_S)
            follower = next(each.replica for each in cluster.layout.replicas if each.replica != leader)
            cluster.kill(follower)
            with step(cluster, "load without a follower", keys * value_bytes, is_steady="loss" not in LINKS[link]):
                await store.put_many({f"missed/{number}": os.urandom(value_bytes) for number in range(keys)})
                await write_and_converge(cluster, store)
            for each in cluster.layout.replicas:
                if each.replica != follower:
                    admin.take_snapshot(each.client)
            with step(cluster, "snapshot", keys * value_bytes, is_steady="loss" not in LINKS[link]):
                await asyncio.to_thread(cluster.start, follower, timeout_s=TIMEOUT_S)
                await write_and_converge(cluster, store)
            assert any("snapshot installed" in line for line in cluster.log_tail(follower, 10_000))

    @pytest.mark.parametrize("protocol", MAIN_PROTOCOLS)
    async def test_a_leader_that_is_killed_during_the_largest_put_is_replaced(self, wide_area):
        cluster, value, killed = wide_area, os.urandom(VALUE_BYTES_MAX), asyncio.Event()

        async def put_until_killed(store):
            """Keep a put in flight, however late the kill comes."""
            acknowledged = 0
            while not killed.is_set():
                await store.put("large", value)
                acknowledged += 1
            return acknowledged

        async with client_of(cluster) as store:
            await write_and_converge(cluster, store)
            leader, sent_before = cluster.leader(timeout_s=TIMEOUT_S), sum(bytes_sent_to(cluster).values())
            with step(cluster, "put through a failover", len(value), is_steady=False):
                puts = asyncio.create_task(put_until_killed(store))
                await wait_until(lambda: sum(bytes_sent_to(cluster).values()) > sent_before + len(value) // 16)
                cluster.kill(leader)
                killed.set()
                acknowledged = await puts
                await write_and_converge(cluster, store)
            assert cluster.leader(timeout_s=TIMEOUT_S) not in {None, leader}
            stored = await store.get("large")
            assert (stored.value == value, stored.version) == (True, acknowledged)

    @pytest.mark.parametrize("protocol", OTHER_PROTOCOLS)
    async def test_no_other_protocol_stays_down_after_the_largest_put(self, wide_area):
        async with client_of(wide_area) as store:
            await store.put("large", "not yet")
            with step(wide_area, "largest value", VALUE_BYTES_MAX, is_steady=False):
                await store.put("large", os.urandom(VALUE_BYTES_MAX))
                for number in range(5):
                    await store.put(f"small/{number}", "value")
                await store.put("large", "no longer")
            assert all(status.ready for status in wide_area.wait_ready(timeout_s=TIMEOUT_S))
