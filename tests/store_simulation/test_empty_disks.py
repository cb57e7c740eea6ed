"""An empty directory never replaces a cluster."""

import pytest

from replica.client.status import TWO_HISTORIES

from . import faults
from .cluster import eventually, start_cluster
from .scripted import simulated

pytestmark = pytest.mark.heavy


def apart(cluster, node):
    return faults.partition([node.machine], [each.machine for each in cluster.nodes])


async def conflicts(cluster):
    statuses = await cluster.connect(cluster.nodes).status()
    return {each for status in statuses for each in status.warnings if each.startswith(TWO_HISTORIES)}


@simulated
async def test_a_founder_that_is_given_the_flag_again_shows_in_the_status_and_stops_for_good():
    cluster = await start_cluster(grown=True)
    founder = cluster.nodes[0]
    assert not await conflicts(cluster)
    founder.kill()
    with founder.empty_disk():
        with apart(cluster, founder):
            founder.start(flag=True)
            await eventually(lambda: founder.ready, "the new cluster")
            (conflict,) = await conflicts(cluster)
            assert "know replica 1 with different disks" in conflict
        await eventually(lambda: not founder.process.alive, "the founder stops")
        assert "has replica 1 on record with another disk" in str(founder.replica.failed.result())
        with apart(cluster, founder):
            founder.start(flag=True)
            await eventually(lambda: not founder.process.alive, "the founder does not start")
            assert founder.replica is None
    founder.start()
    await cluster.wait_until_ready()
    assert not await conflicts(cluster)


@simulated
async def test_a_founder_that_has_missed_a_change_catches_up():
    cluster = await start_cluster(grown=True)
    founder = cluster.nodes[0]
    await founder.stop()
    newcomer = cluster.add_node()
    leader = await eventually(lambda: cluster.leader, "a leader")
    addresses = {"peer_address": newcomer.peer_address, "client_address": newcomer.endpoint}
    await leader.admin("ReplaceMember", add=newcomer.id, **addresses)
    founder.start()
    await cluster.wait_until_ready()
    await cluster.converge()
