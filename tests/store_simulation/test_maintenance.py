"""Maintenance that is abandoned, or comes at a bad moment, harms neither a replica nor its clients."""

import asyncio

import pytest

from replica.rpc import RpcError
from synod.metadata import AsyncMetadata

from . import faults
from .cluster import start_cluster
from .scripted import simulated

pytestmark = pytest.mark.heavy


@simulated
async def test_a_replica_goes_on_after_a_defragmentation_that_was_abandoned_at_any_sync():
    cluster = await start_cluster(replicas=1, settings={"sync_mode": "thread"})
    store, node = cluster.connect(), cluster.leader

    async def abandon_at(number):
        """Return False if there were fewer syncs."""
        syncs = []

        def count_sync(descriptor):
            syncs.append(descriptor)
            if len(syncs) == number:
                call.cancel()

        node.process.before_sync = count_sync
        with faults.delay_syncs(node.machine, 0.01):
            call = asyncio.create_task(node.admin("TakeSnapshot", defragment=True))
            await asyncio.wait([call])
        node.process.before_sync = None
        await asyncio.sleep(0.2)
        return call.cancelled()

    attempts = 0
    while await abandon_at(attempts + 1):
        attempts = (await store.add("attempts", 1)).value
    node.cut_power()
    node.start()
    assert int((await store.get("attempts")).value) == attempts > 3


@simulated
async def test_a_replica_goes_on_after_a_defragmentation_that_timed_out_behind_a_commit():
    cluster = await start_cluster(replicas=1, settings={"sync_mode": "thread"})
    node, quiesce = cluster.leader, cluster.leader.engine.loop.quiesce

    async def quiesce_behind_a_commit(**options):
        node.machine.sync_delays.append(2.0)
        node.engine.loop.commit(())
        await quiesce(**options)

    node.engine.loop.quiesce = quiesce_behind_a_commit
    with pytest.raises(RpcError, match="deadline"):
        await node.admin("TakeSnapshot", defragment=True, deadline_s=1)
    node.machine.sync_delays.remove(2.0)
    await cluster.connect().put("key", "value")


@simulated
async def test_a_metadata_store_is_created_although_a_compaction_overtakes_its_first_read():
    cluster = await start_cluster(replicas=1)
    store, other = cluster.connect(), cluster.connect()
    await other.put("key", "")

    async def compact_first(operation):
        del store.execute
        await other.put("key", "")
        await other.compact((await other.put("key", "")).revision)
        return await store.execute(operation)

    store.execute = compact_first
    assert (await AsyncMetadata(store).define_type("Training", kind="execution")).name == "Training"
