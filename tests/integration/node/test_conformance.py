"""The client API, the etcd API and the metrics behave alike under every total-order protocol in the registry.

The checks of one protocol share a cluster.
"""

import asyncio

import pytest

from deploy.commands.top import counters_of
from replica.client import SynodError, connect_async
from replica.consensus.registry import available, find_protocol
from replica.kv import operations as kv
from replica.kv.features import SUPPORTED_LEVEL
from replica.rpc import RpcError
from replica.wire import typed as wire
from tests.integration.gateways.alarms_support import alarm
from tests.integration.node.conformance_support import etcd, http_get
from tests.support.nodes import LONG_ELECTION_TIMEOUTS, WAIT_TIMEOUT_S, admin, eventually, nodes, state_of

pytestmark = pytest.mark.heavy

TOTAL_ORDER = [name for name in available() if find_protocol(name).capabilities.total_order]
KEPT_REVISIONS = 50


async def until(probe):
    async with asyncio.timeout(WAIT_TIMEOUT_S):
        while not await probe():  # noqa: ASYNC110 - the state is behind an RPC
            await asyncio.sleep(0.05)


async def metrics_of(node):
    async with admin(node) as stub:
        return counters_of((await stub.Metrics(wire.MetricsRequest())).exposition)


async def check_keys(store):
    first = (await store.put("k/a", "1")).revision
    async with store.watch("k/a", revision=first) as watch:
        assert (await anext(aiter(watch))).revision == first
    swap = kv.Transaction((kv.Compare(b"k/a", "create", "=", first),), (kv.Put(b"k/a", b"2"), kv.Put(b"k/b", b"3")))
    assert (await store.execute(swap)).succeeded
    assert [item.value async for item in store.range(prefix="k/")] == [b"2", b"3"]
    assert (await store.get("k/a", revision=first)).value == b"1"
    for mode in store.read_modes:
        assert (await store.get("k/a", consistency=mode)).value == b"2"
    async with store.lock("job", ttl_s=60):
        assert (await store.add("count", 2)).value == 2


async def check_leases(store, replicas):
    lease = (await store.execute(kv.GrantLease(600_000))).lease
    short = (await store.execute(kv.GrantLease(1000))).lease
    for node in replicas:
        await eventually(lambda node=node: lease in state_of(node).leases, "the grant is applied")

    async def expired():
        return short not in [described.lease for described in await store.leases()]

    await until(expired)
    for mode in store.read_modes:
        for described in (await store.describe_lease(lease, consistency=mode), *await store.leases(consistency=mode)):
            assert 0 < described.remaining_ms < described.ttl_ms, mode
    for node in replicas:
        assert 0 < (await etcd(node, "Lease/LeaseTimeToLive", ID=lease)).TTL < 600
    await store.put("leased", "v", lease=lease)
    await etcd(replicas[-1], "Lease/LeaseRevoke", ID=lease)
    assert await store.get("leased") is None


async def check_etcd(replicas):
    for index, node in enumerate(replicas):
        revision = (await etcd(node, "KV/Put", key=b"e")).header.revision
        assert (await etcd(replicas[index - 1], "KV/Range", key=b"e")).kvs[0].mod_revision == revision
        assert len((await etcd(node, "Cluster/MemberList")).members) == len(replicas)
        for probe in ("/health", "/readyz", "/livez"):
            assert (await asyncio.to_thread(http_get, node.config.listen.client, probe))[0] == 200
    assert len({(await etcd(node, "Maintenance/HashKV", revision=revision - 1)).hash for node in replicas[-2:]}) == 1
    assert await alarm(replicas[0].config.listen.client, "ACTIVATE", 1) == [1]
    assert await alarm(replicas[-1].config.listen.client, "DEACTIVATE", 1) == [1]


async def check_one_leader(replicas):
    async def agreed():
        views = set()
        for node in replicas:
            status, metrics = await etcd(node, "Maintenance/Status"), await metrics_of(node)
            consistent = metrics["etcd_server_is_leader"] == (status.leader == node.config.replica)
            healthy = metrics["etcd_server_has_leader"] and metrics["synod_ready"] and not status.errors
            live = status.leader in [replica.config.replica for replica in replicas]
            views.add((status.leader, status.raftTerm, live, consistent, healthy))
        return len(views) == 1 and all(views.pop())

    await until(agreed)
    if all(node.engine.driver.status().leader is None for node in replicas):
        with pytest.raises(RpcError, match="has no leader to move"):
            await etcd(replicas[0], "Maintenance/MoveLeader", targetID=2)


async def check_background_work(store, replicas):
    written = await asyncio.gather(*(store.put("filler", "v") for _ in range(2 * KEPT_REVISIONS)))
    for node in replicas:
        await eventually(lambda node=node: state_of(node).compacted > written[0].revision, "automatic compaction")
        await eventually(lambda node=node: state_of(node).feature_level == SUPPORTED_LEVEL, "the feature level")
        await eventually(lambda node=node: not node.engine.health.why_not_ready(), "readiness")
        await eventually(lambda node=node: node.engine.driver.status().decided == state_of(node).applied, "no lag")
    with pytest.raises(SynodError, match="compacted"):
        await store.get("filler", revision=written[0].revision)


async def check_minority(node):
    async def reports_outage():
        metrics = await metrics_of(node)
        return not (metrics["synod_ready"] or metrics["etcd_server_has_leader"])

    await until(reports_outage)
    expiry = node.engine.duties.expiry
    expiry.tick()
    assert expiry._unable_since is not None, "leases must not run out while no client can renew them"


@pytest.mark.parametrize("protocol", TOTAL_ORDER)
async def test_a_protocol_conforms(tmp_path, protocol):
    elects = "election_timeout_min_s" in find_protocol(protocol).options.__struct_fields__
    settings = {
        "protocol.name": protocol,
        "protocol.options": LONG_ELECTION_TIMEOUTS if elects else "",
        "etcd.enabled": True,
        "compaction.keep_revisions": KEPT_REVISIONS,
        "compaction.every_s": 0.1,
        "durability": "none",
    }
    async with nodes(tmp_path, 1 if protocol == "null" else 3, **settings) as cluster:
        await cluster.start()
        await cluster.ready()
        replicas = list(cluster.running.values())
        endpoints = ",".join(node.config.listen.client for node in replicas)
        async with connect_async(endpoints, timeout_s=WAIT_TIMEOUT_S) as store:
            await check_keys(store)
            await check_leases(store, replicas)
            await check_one_leader(replicas)
            await check_etcd(replicas)
            await check_background_work(store, replicas)
        if len(replicas) > 1:
            await cluster.stop(1)
            await check_one_leader(replicas[1:])
            await cluster.stop(2)
            await check_minority(replicas[2])
