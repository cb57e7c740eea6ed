"""Draining several replicas leaves the cluster serving."""

import asyncio

import pytest
from click.testing import CliRunner

from deploy.member_cli import drain
from replica.consensus.leader.check_quorum import QuorumMonitor
from replica.node.availability import Condition
from tests.support.nodes import eventually, nodes


async def run_drain(cluster, replica):
    arguments = [str(replica), "--endpoints", cluster.members[1][1]]
    result = await asyncio.to_thread(CliRunner().invoke, drain, arguments)
    return result.exit_code, result.output


def drained(cluster):
    return [replica for replica, node in cluster.running.items() if Condition.DRAINED in node.engine.availability]


@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
async def test_drained_replicas_do_not_keep_the_leadership_among_themselves(tmp_path, monkeypatch, protocol):
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        await cluster.start()
        await cluster.ready()
        first = cluster.running[1].engine.driver.status().leader
        second, last = sorted({1, 2, 3} - {first})
        # A tie among the followers, as on an idle cluster, is always resolved in the same way.
        monkeypatch.setattr(QuorumMonitor, "furthest", lambda self: min({first, second} - {self._state.replica}))
        for replica in (second, first):
            cluster.running[replica].engine.availability.set(Condition.DRAINED)
        await eventually(lambda: cluster.running[last].engine.driver.status().leader == last, "the serving leader")


async def test_the_last_replica_in_service_is_not_drained(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        for replica in (1, 2):
            assert (await run_drain(cluster, replica))[0] == 0
        status, output = await run_drain(cluster, 3)
        assert (status, drained(cluster)) == (1, [1, 2])
        assert "synod drain 1 --undo" in output
        assert (await run_drain(cluster, 2))[0] == 0
