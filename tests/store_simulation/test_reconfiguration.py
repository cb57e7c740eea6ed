"""A reconfiguration that succeeds leaves the cluster serving."""

import asyncio
from math import inf
from random import Random

import pytest

from replica.rpc import RpcError

from . import faults
from .cluster import eventually, start_cluster
from .scripted import simulated

pytestmark = pytest.mark.heavy

WRITER_THREAD = {"sync_mode": "thread"}
"""A replica then answers its peers while its disk hangs."""


@simulated
async def test_a_removal_does_not_count_on_a_member_whose_disk_hangs():
    cluster = await start_cluster(settings=WRITER_THREAD)
    healthy, sick = cluster.followers
    healthy.may_be_removed = True
    with faults.delay_syncs(sick.machine, inf):
        with pytest.raises(RpcError, match="nothing was changed"):
            await cluster.leader.admin("ReplaceMember", remove=healthy.id)
        await cluster.connect().put("key", "value")


@simulated
async def test_a_slow_disk_that_the_quorum_needs_anyway_prevents_no_change():
    cluster = await start_cluster(settings=WRITER_THREAD)
    dead, slow = cluster.followers
    dead.kill()
    with faults.delay_syncs(slow.machine, 1.2):
        await cluster.connect().put("key", "value")
        assert (await cluster.leader.admin("ReplaceMember", remove=dead.id)).epoch == 2


@simulated
async def test_a_protocol_switch_does_not_count_on_a_member_whose_disk_hangs():
    cluster = await start_cluster(settings=WRITER_THREAD)
    await cluster.connect().put("key", "value")
    with faults.delay_syncs(cluster.followers[0].machine, inf), pytest.raises(RpcError, match="nothing was changed"):
        await cluster.leader.admin("SwitchProtocol", protocol="fpaxos", options={"q1": "1", "q2": "3"})


@simulated
async def test_a_member_that_missed_an_epoch_does_not_wait_for_a_sender_that_has_fallen_silent():
    cluster = await start_cluster()
    leader, (healthy, laggard) = cluster.leader, cluster.followers
    throttled = faults.throttle([leader.machine], [laggard.machine], 20_000)
    with faults.partition([laggard.machine], [healthy.machine]), throttled:
        with faults.partition([laggard.machine], [leader.machine]):
            await cluster.connect([leader]).put("key", Random(1).randbytes(500_000))
            await leader.admin("SwitchProtocol", protocol="raft")
            await eventually(lambda: healthy.engine.driver.epoch == 2, "the switch")
        await asyncio.sleep(3)
        assert laggard.engine.driver.epoch == 1
        leader.process.pause()
    await eventually(lambda: laggard.engine.driver.epoch == 2, "the catch-up from the healthy member", timeout_s=7)
