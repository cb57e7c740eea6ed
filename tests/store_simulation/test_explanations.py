"""A replica's log and metrics say why the leader changed, and where a slow request waited."""

import asyncio
from contextlib import contextmanager

import pytest
import structlog
from structlog.testing import LogCapture

import synod
from replica.rpc import Channel, RpcError

from . import cluster as clusters
from . import faults
from .cluster import eventually, start_cluster
from .failover_support import etcd_client
from .scripted import simulated

pytestmark = pytest.mark.heavy


async def start_logged(**plan):
    """Return a cluster, and a function that returns its replicas' lines with a message since it became ready."""
    capture = LogCapture()
    clusters.make_replica_logger = lambda: structlog.wrap_logger(None, [capture]).bind()
    cluster = await start_cluster(**plan)
    await asyncio.sleep(1)
    capture.entries.clear()
    return cluster, lambda event: [line for line in capture.entries if line["event"] == event]


def total(cluster, name, **labels):
    return sum(node.engine.metrics.registry.get_sample_value(f"synod_{name}", labels) or 0 for node in cluster.members)


@contextmanager
def killed(node):
    node.kill()
    yield
    node.start()


@contextmanager
def vanished(node):
    with faults.silence(node.machine), killed(node):
        yield


@contextmanager
def transferred(node):
    request = asyncio.create_task(node.admin("Yield"))
    yield
    request.result()


FAULTS = {
    "transfer": transferred,
    "killed": killed,
    "silent": vanished,
    "partition": lambda node: faults.silence(node.machine),
    "slow disk": lambda node: faults.delay_syncs(node.machine, 2),
    "stalled": lambda node: faults.pause(node.process),
}


@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
@pytest.mark.parametrize(
    ("fault", "sync_mode", "elected", "stepped_down"),
    [
        ("transfer", "auto", "transfer", ["transfer"]),
        ("killed", "auto", "leader_down", []),
        ("silent", "auto", "leader_silent", []),
        ("partition", "auto", "leader_silent", ["quorum_lost"]),
        ("slow disk", "inline", "leader_silent", ["slow_disk"]),
        ("slow disk", "thread", "transfer", ["slow_disk"]),
        ("stalled", "auto", "leader_silent", ["process_stalled"]),
    ],
)
@simulated
async def test_the_logs_tell_the_causes_of_a_leader_change_apart(protocol, fault, sync_mode, elected, stepped_down):
    cluster, lines = await start_logged(protocol=protocol, settings={"sync_mode": sync_mode})
    leader, store = cluster.leader, cluster.connect(timeout_s=30)
    await store.put("key", b"value")
    with FAULTS[fault](leader):
        await store.put("key", b"value")
        await eventually(lambda: lines("elected"), "another replica is elected")
        await asyncio.sleep(2)
    await asyncio.sleep(3)
    await cluster.wait_until_ready()
    assert [(line["cause"], line["former_leader"]) for line in lines("elected")] == [(elected, leader.id)]
    assert {line["cause"] for line in lines("campaign started")} == {elected}
    assert [line["cause"] for line in lines("stepped down")] == stepped_down, lines("stepped down")
    assert total(cluster, "elections_won_total", cause=elected) == 1
    assert all(total(cluster, "step_downs_total", cause=cause) == 1 for cause in stepped_down)


@pytest.mark.parametrize("protocol", ["multipaxos", "raft", "sdpaxos"])
@simulated
async def test_repeated_refusals_are_logged_with_their_cause_and_number(protocol):
    cluster, lines = await start_logged(protocol=protocol)
    cut_off = cluster.followers[0]
    with faults.partition([cluster.leader.machine], [cut_off.machine]):
        await asyncio.sleep(8)
    first, later = [line for line in lines("pre-vote refused") if line["candidate"] == cut_off.id]
    assert (first["cause"], first["leader"], first["omitted_before"]) == ("leader_alive", cluster.leader.id, 0)
    assert later["omitted_before"] > 2


@pytest.mark.parametrize("method", ["etcdserverpb.KV/Put", "synod.v1.Session/Write"])
@pytest.mark.parametrize("wait", ["disk_ms", "remote_ms"])
@simulated
async def test_a_slow_write_gets_one_line_without_its_value(method, wait):
    cluster, lines = await start_logged(settings={"sync_mode": "thread"})
    store, call = cluster.connect(), etcd_client(cluster, cluster.leader)
    put = store.put if "synod" in method else lambda key, value: call("KV/Put", key=key, value=value)
    await put(b"fast", b"value")
    for node in cluster.members if wait == "disk_ms" else cluster.followers:
        node.machine.sync_s = 1.0
    await put(b"line\nbreak" + b"k" * 200, b"secret" * 100)
    for node in cluster.members:
        node.engine.flush_logs(force=True)
    (line,) = lines("slow request")
    assert (line["method"], line["request"]) == (method, r"Put 'line\nbreak" + "k" * 70 + "'")
    assert line["client"].startswith("ipv4:")
    assert line["bytes"] > 800
    assert line[wait] > line["ms"] / 2, line
    assert "secret" not in str(line)
    assert total(cluster, "request_seconds_count", method=method) == 2


@simulated
async def test_requests_errors_and_expired_leases_are_counted_once():
    cluster = await start_cluster()
    store, call = cluster.connect(), etcd_client(cluster, cluster.followers[0])
    await store.put("key", b"value")
    await store.get("key")
    await call("Lease/LeaseRevoke", ID=(await call("Lease/LeaseGrant", TTL=2)).ID)
    lease = (await call("Lease/LeaseGrant", TTL=2)).ID
    await call("KV/Put", key=b"key", lease=lease)
    await asyncio.sleep(5)
    with pytest.raises(RpcError):
        await call("KV/Put", key=b"key", lease=lease)
    async with Channel(cluster.leader.endpoint) as channel:
        for path in ("/made.Up/One", "/etcdserverpb.KV/Two"):
            with pytest.raises(RpcError):
                await channel.unary_unary(path)(b"")
    cluster.leader.engine.availability.space.nearly_full = lambda **_: "no space"
    with pytest.raises(synod.StorageFull):
        await store.put("key", b"value")
    counts = {"synod.v1.Session/Write": 2, "synod.v1.Session/Read": 1, "etcdserverpb.KV/Put": 2, "unknown": 2}
    assert {method: total(cluster, "requests_total", method=method) for method in counts} == counts
    assert total(cluster, "request_errors_total", method="etcdserverpb.KV/Put", code="NOT_FOUND") == 1
    assert total(cluster, "request_errors_total", method="synod.v1.Session/Write", code="STORAGE_FULL") == 1
    assert total(cluster, "leases_expired_total") == 1
