"""Manually raised alarms apply on every replica until they are disarmed."""

import asyncio

import pytest

from replica.rpc import RpcError
from replica.wire.etcd import rpc_pb2 as pb
from tests.integration.gateways.alarms_support import alarm, call_at
from tests.support.nodes import eventually, nodes

pytestmark = pytest.mark.heavy

PUT = pb.PutRequest(key=b"k")
ADDING = [
    ("KV/Put", PUT, pb.PutResponse),
    ("KV/Txn", pb.TxnRequest(failure=[pb.RequestOp(request_put=PUT)]), pb.TxnResponse),
    ("Lease/LeaseGrant", pb.LeaseGrantRequest(TTL=60), pb.LeaseGrantResponse),
]


@pytest.fixture
async def cluster(tmp_path):
    async with nodes(tmp_path, etcd__enabled=True) as made:
        await made.start()
        await made.ready()
        yield made


async def test_an_alarm_survives_a_restart_and_blocks_new_data_until_it_is_disarmed(cluster):
    clients = [client for _, client in cluster.members.values()]
    await call_at(clients[0], *ADDING[0])
    raised = await asyncio.gather(*(alarm(client, "ACTIVATE", member) for member, client in enumerate(clients)))
    assert raised == [[0], [1], [2]]
    await cluster.stop(*cluster.members)
    await cluster.start()
    await cluster.ready()

    def warns():
        return "NOSPACE" in str(cluster.running[1].engine.health.problems)

    await eventually(warns, "the warning")
    everything = pb.DeleteRangeRequest(key=b"\0", range_end=b"\0")
    assert (await call_at(clients[0], "KV/DeleteRange", everything, pb.DeleteRangeResponse)).deleted == 1
    for member, client in enumerate(clients):
        assert await alarm(client, "GET", kind="NONE") == [0, 1, 2][member:]
        for arguments in ADDING:
            with pytest.raises(RpcError, match="database space exceeded"):
                await call_at(client, *arguments)
        assert [await alarm(client, "DEACTIVATE", member) for _ in range(2)] == [[member], []]
    for arguments in ADDING:
        await call_at(clients[-1], *arguments)
    await eventually(lambda: not warns(), "the end of the warning")


async def test_unsupported_alarms_and_unauthorized_peers_are_rejected(cluster):
    peer, client = cluster.members[1]
    with pytest.raises(RpcError, match="member not found"):
        await alarm(client, "ACTIVATE", 99)
    with pytest.raises(RpcError, match="only NOSPACE"):
        await alarm(client, "ACTIVATE", kind="CORRUPT")
    with pytest.raises(RpcError, match="only members"):
        await alarm(peer, "ACTIVATE")
    assert await alarm(client, "GET") == []
