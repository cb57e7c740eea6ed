"""Draining several replicas leaves the cluster serving."""

import asyncio

import pytest
from click.testing import CliRunner

from deploy.commands.member import drain
from replica.client import connect_async
from replica.consensus.leader.check_quorum import QuorumMonitor
from replica.node.availability import Condition
from replica.node.maintenance import housekeeping
from tests.integration.node.clients.auth_support import secure
from tests.support.nodes import RequestRejected, attach, eventually, nodes

pytestmark = pytest.mark.heavy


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


async def test_a_client_that_knows_only_a_drained_replica_is_redirected(tmp_path, monkeypatch):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        _, token = await secure(cluster)
        node = (await cluster.followers())[0]
        node.engine.availability.set(Condition.DRAINED)
        with monkeypatch.context() as later:
            later.setattr(housekeeping, "ISOLATED_S", 0)
            await node.housekeeper.poll()  # the replica has not been ready for long
        with pytest.raises(RequestRejected, match="is drained"):
            await attach(node, token=token, nonce=b"")
        address = cluster.members[node.engine.config.replica][1]
        async with connect_async(address, token=token, timeout_s=20) as store:
            await store.put("app/key", "value")
