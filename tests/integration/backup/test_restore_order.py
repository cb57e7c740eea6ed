"""Backups, restores and recoveries in any order, with default gaps and moments apart, never issue a number twice."""

import asyncio
import random
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from replica.backup.restore import restore_replica
from replica.client import connect_async
from replica.consensus.registry import find_protocol
from replica.kv import execution
from replica.storage.quorum_loss import clock_revision, force_new_cluster
from replica.storage.upgrade import LEVEL_OF_FORMAT
from synod.cli import main
from tests.support.nodes import nodes
from tests.support.sweeps import sweep

pytestmark = pytest.mark.heavy

STEPS = 7


class Lineage:
    """A cluster and its successors, of which one runs at a time."""

    def __init__(self, cluster):
        self._cluster, self._name = cluster, "test"
        self._all_members = dict(cluster.members)
        self._data = Path(cluster.config(1).data)
        self.backups, self.disks, self.issued, self.leases = [], [], [], []

    async def serve(self):
        """Issue some numbers, and keep a backup that lacks the last of them, and a copy of a disk."""
        cluster, endpoint = self._cluster, self._cluster.members[1][1]
        await cluster.start(cluster=self._name)
        await cluster.ready()
        self.backups.append(cluster.root / f"backup-{len(self.backups)}")
        async with connect_async(endpoint, timeout_s=60) as store:
            self.issued.append((await store.put("key", "")).revision)
            arguments = ["backup", str(self.backups[-1]), "--endpoints", endpoint, "--timeout", "60"]
            assert (await asyncio.to_thread(CliRunner().invoke, main, arguments)).exit_code == 0
            async with store.lock(f"job-{len(self.backups)}") as lock:
                self.issued.append(lock.token)
                self.leases.append(lock.lease.id)
        await cluster.stop()
        self.keep_disk()

    def keep_disk(self):
        self.disks.append(shutil.copytree(self._data, self._cluster.root / f"disk-{len(self.disks)}"))

    def restore(self, backup, replicas=1, **gap):
        self._reset(replicas)
        for replica in self._cluster.members:
            restored = restore_replica(backup, self._cluster.config(replica), label=str(len(self.disks)), **gap)
        self._name = restored.config.cluster

    def recover(self, disk, **gap):
        self._reset(1)
        shutil.copytree(disk, self._data)
        self._name = f"recovered-{len(self.disks)}"
        force_new_cluster(self._data, self._name, find_protocol("raft"), [1], **gap)

    def _reset(self, replicas):
        for directory in self._cluster.root.glob("replica-*"):
            shutil.rmtree(directory)
        self._cluster.members = {replica: self._all_members[replica] for replica in range(1, replicas + 1)}


@pytest.fixture
async def lineage(tmp_path):
    async with nodes(tmp_path, 2, protocol__name="raft") as cluster:
        found = Lineage(cluster)
        await found.serve()
        yield found


@pytest.mark.parametrize("seed", range(sweep(9)))
async def test_each_history_starts_above_all_earlier_ones(lineage, seed):
    choose = random.Random(seed).choice
    for _ in range(STEPS):
        if choose([True, False]):
            lineage.restore(choose(lineage.backups), replicas=choose([1, 2]))
        else:
            lineage.recover(choose(lineage.disks))
        if choose([True, True, True, False]):
            await lineage.serve()
        else:
            lineage.keep_disk()  # of a cluster that never started
    assert lineage.issued == sorted(set(lineage.issued))
    assert lineage.issued[-1] < clock_revision() < 2**53
    assert len(set(lineage.leases)) == len(lineage.leases)


async def test_an_explicit_gap_is_exact_and_a_history_ahead_of_the_clock_stays_ahead(lineage):
    lineage.restore(lineage.backups[0], revision_gap=1000)
    await lineage.serve()
    assert lineage.issued[-2] == lineage.issued[0] + 1001
    lineage.recover(lineage.disks[-1], revision_gap=2**55)
    await lineage.serve()
    lineage.restore(lineage.backups[-1])
    await lineage.serve()
    lineage.recover(lineage.disks[-1])
    await lineage.serve()
    assert lineage.issued == sorted(set(lineage.issued))


async def test_a_history_starts_as_earlier_releases_start_it_while_a_member_may_run_one(lineage, monkeypatch):
    lineage.restore(lineage.backups[-1])
    await lineage.serve()
    lineage.restore(lineage.backups[-1], replicas=2)
    monkeypatch.setitem(LEVEL_OF_FORMAT, max(LEVEL_OF_FORMAT), 7)  # what the members advertise
    monkeypatch.setattr(execution, "origin_after", origin_after := Mock(wraps=execution.origin_after))
    await lineage.serve()
    assert {extra_ids for (*_, extra_ids), _ in origin_after.call_args_list} == {0}
