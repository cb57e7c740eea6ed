"""With ``batching = false``, replica processes give each operation its own messages, frames and sync."""

import asyncio
from collections import Counter

import pytest

from bench.model.papers import declarations
from deploy import Cluster
from deploy.administration import admin
from deploy.commands.top import counters_of
from replica.client import connect_async

WRITE_MESSAGES = {each.protocol: each.write.ours[0][1] for each in declarations().costs if not each.options}
QUICK = ("multipaxos", "wpaxos")
CONCURRENT = 64


def totals(cluster):
    """Return the replicas' metrics, summed."""
    counted = Counter()
    for endpoint in cluster.endpoints:
        counted.update(counters_of(admin.metrics(endpoint)))
    return counted


async def write_concurrently(cluster, protocol, messages):
    """Return the growth of the metrics, once the replicas have sent at least ``messages``."""
    async with connect_async(",".join(cluster.endpoints), timeout_s=60) as store:
        await store.put("key", "first")
        before = totals(cluster)
        await asyncio.gather(*(store.put("key", str(number)) for number in range(CONCURRENT)))
        consistency = "stale" if protocol == "dynamo" else "linearizable"
        assert (await store.get("key", consistency=consistency)).value.isdigit()
    for _ in range(3):  # followers outside the quorum may still be voting; heartbeats add too little to matter
        grown = totals(cluster) - before
        if grown["synod_peer_sent_messages_total"] >= messages:
            break
    return grown


@pytest.mark.heavy
@pytest.mark.parametrize(
    "protocol", [pytest.param(name, marks=() if name in QUICK else pytest.mark.slow) for name in WRITE_MESSAGES]
)
def test_concurrent_writes_cost_the_messages_of_the_table(tmp_path, protocol):
    cluster = Cluster.create(tmp_path / "cluster", replicas=3, protocol=protocol, base_port=0, node={"batching": False})
    # The slower follower need not have voted yet, and one commit may announce several decisions.
    at_least = 0.75 * CONCURRENT * WRITE_MESSAGES[protocol]
    try:
        cluster.up()
        grown = asyncio.run(write_concurrently(cluster, protocol, at_least))
    finally:
        cluster.down(timeout_s=5.0)
    assert grown["synod_peer_sent_frames_total"] >= grown["synod_peer_sent_messages_total"] >= at_least
    assert grown["synod_sync_seconds_count"] >= CONCURRENT
