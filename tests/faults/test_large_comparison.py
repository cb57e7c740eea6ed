"""A transaction that compares a million keys costs no lease and no election."""

import asyncio

import pytest

from deploy.administration import admin
from deploy.commands.restore import restore_cluster
from replica.client import connect_async
from replica.kv.operations import KeyValue
from replica.rpc import Channel
from replica.storage.snapshots.backup import BackupHeader, write_backup
from replica.wire.etcd import rpc_pb2 as pb
from tests.support.etcd import call

KEYS = 1_000_000


@pytest.mark.slow
@pytest.mark.timeout(1200)
async def test_comparing_a_million_keys_at_the_leader(tmp_path):
    items = (KeyValue(b"key/%07d" % number, b"", 1, 1, 1) for number in range(KEYS))
    write_backup(tmp_path / "backup", BackupHeader(1, "original", 1, "multipaxos", "", ""), items)
    cluster = await asyncio.to_thread(restore_cluster, tmp_path / "backup", tmp_path / "cluster", base_port=0)
    try:
        await asyncio.to_thread(cluster.up, timeout_s=600)
        async with connect_async(",".join(cluster.endpoints), timeout_s=600) as store:
            await store.put("builds the range index", "")
            leader = cluster.endpoints[await asyncio.to_thread(cluster.leader) - 1]
            before = await asyncio.to_thread(admin.status, leader)
            every_key = {"key": b"key/", "range_end": b"key0", "version": 1}
            request = pb.TxnRequest(compare=[every_key], success=[{"request_put": {"key": b"done"}}])
            async with store.lease(2) as lease, Channel(leader) as channel:
                assert (await call(channel, "KV/Txn", request, pb.TxnResponse)).succeeded
                assert lease.held
            assert (await asyncio.to_thread(admin.status, leader)).ballot == before.ballot
    finally:
        await asyncio.to_thread(cluster.down)
