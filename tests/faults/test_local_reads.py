"""Bodega on real processes: reads send no message, and stay linearizable at a replica that is paused or cut off.

The readers use the etcd API, whose requests stay at the replica that they were sent to.
"""

import asyncio
import time

import pytest

from deploy import Cluster
from deploy.administration import admin
from deploy.commands.top import counters_of
from replica.rpc import Channel, RpcError
from replica.verification import Verdict, check
from tests.faults.kill_keyed_support import KEYS, Load
from tests.integration.gateways.gateway_support import get, put
from tests.support.nodes import eventually

pytestmark = [pytest.mark.peers, pytest.mark.timeout(300)]

READS = 200


@pytest.fixture
def cluster(tmp_path):
    node = {"etcd": {"enabled": True}, "enable_fault_injection": True}
    cluster = Cluster.create(tmp_path, protocol="bodega", base_port=0, node=node)
    try:
        cluster.up()
        yield cluster
    finally:
        cluster.down(timeout_s=5.0)


async def read_at(endpoint, load, process):
    async with Channel(endpoint) as connection:
        while not load.stopping:
            key = f"k{load.acknowledged % KEYS}"
            invocation = load.recorder.invoke(process, "read", time.monotonic(), key=key)
            try:
                reply = await get(connection, key.encode())
            except RpcError as error:
                load.recorder.fail(invocation, time.monotonic(), str(error))
            else:
                value = reply.kvs[0].value.decode() if reply.kvs else None
                load.recorder.ok(invocation, time.monotonic(), {"value": value})
            await asyncio.sleep(0.01)


async def counter(endpoint, name):
    return counters_of(await asyncio.to_thread(admin.metrics, endpoint))[f"synod_{name}"]


async def wait_for_local_reads(endpoint):
    before = await counter(endpoint, "protocol_local_reads")
    while await counter(endpoint, "protocol_local_reads") == before:  # noqa: ASYNC110 - another process
        await asyncio.sleep(0.25)


async def test_reads_at_every_replica_send_no_message(cluster):
    names = ("protocol_local_reads", "protocol_fallback_reads", "peer_sent_messages_total")
    for endpoint in cluster.endpoints:
        async with Channel(endpoint) as connection:
            await put(connection, b"key", endpoint.encode())
            for _ in range(100):  # leases may lapse on a busy machine, and heartbeats and renewals count too
                before = {name: await counter(endpoint, name) for name in names}
                for _ in range(READS):
                    assert (await get(connection, b"key")).kvs[0].value == endpoint.encode()
                local, fallback, sent = [await counter(endpoint, name) - before[name] for name in names]
                if local >= READS and fallback == 0 and sent < READS / 2:
                    break
            else:
                pytest.fail(f"{local} local reads and {fallback} others sent {sent} messages")


@pytest.mark.parametrize("fault", ["paused", "cut off"])
async def test_the_history_is_linearizable_while_a_responder_and_then_the_leader_is(cluster, fault):
    load = Load(cluster, 0)
    tasks = [asyncio.create_task(load.work(number)) for number in range(3)]
    tasks += [asyncio.create_task(read_at(at, load, number)) for number, at in enumerate(cluster.endpoints * 2, 100)]
    for offset in (1, 0):
        for endpoint in cluster.endpoints:
            await wait_for_local_reads(endpoint)
        victim = (await eventually(cluster.leader, "a leader") - 1 + offset) % 3 + 1
        if fault == "paused":
            cluster.pause(victim)
        else:
            await asyncio.to_thread(cluster.partition, [[victim], sorted({1, 2, 3} - {victim})])
        target = load.acknowledged + 200
        await eventually(lambda target=target: load.acknowledged >= target, "progress without it", 120)
        if fault == "paused":
            cluster.resume(victim)
        else:
            await asyncio.to_thread(cluster.heal)
        await wait_for_local_reads(cluster.endpoints[victim - 1])
    load.stopping = True
    await asyncio.gather(*tasks)
    await load.end()
    report = check(load.recorder.history())
    assert report.verdict is Verdict.OK, report.explanation
    assert not load.torn
