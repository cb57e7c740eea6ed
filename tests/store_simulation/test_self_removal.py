"""A replica that removes itself says so, even if its peers learn of the decision first."""

import asyncio

import pytest

from . import faults
from .cluster import eventually, start_cluster
from .scripted import simulated

pytestmark = pytest.mark.heavy


@pytest.mark.parametrize("protocol", ["sdpaxos", "mencius"])
@simulated
async def test_a_replica_that_hears_of_its_removal_from_a_peer_reports_success(protocol):
    cluster = await start_cluster(protocol=protocol, delay_s=0.02)
    leaving, *others = sorted(cluster.members, key=lambda node: node.engine.driver.status().leader == node.id)
    leaving.may_be_removed = True
    machines, proposed, request = [node.machine for node in others], asyncio.Event(), leaving.engine.loop.request
    leaving.engine.loop.request = lambda *arguments: proposed.set() or request(*arguments)
    removal = asyncio.create_task(leaving.admin("ReplaceMember", remove=leaving.id))
    await eventually(proposed.is_set, "the removal is proposed")
    with faults.partition(machines, [leaving.machine], both_ways=False):
        await eventually(lambda: all(node.engine.driver.epoch == 2 for node in others), "the others have moved on")
        with faults.refuse(machines, leaving):  # the decision is lost with the connections
            pass
    assert (await removal).epoch == 2
