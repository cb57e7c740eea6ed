"""Tests of forcing a new cluster after quorum loss, with unapplied log entries or disks of different ages."""

import shutil
from pathlib import Path

import pytest

from replica.consensus.registry import find_protocol
from replica.kv.history_origin import REVISION_GAP
from replica.storage.quorum_loss import force_new_cluster
from tests.support.nodes import eventually, nodes

from .administration.membership_support import change

pytestmark = pytest.mark.heavy


async def test_a_pending_reconfiguration_does_not_bring_back_lost_members(tmp_path: Path) -> None:
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        survivor, other = await cluster.followers()
        async with await cluster.session() as session:
            await session.put(b"key", b"value")
        applier = survivor.engine.loop.applier
        applier._hooks = applier._hooks._replace(on_sealed=lambda _sealed: None)
        await change(leader, remove=other.config.replica)
        await eventually(lambda: survivor.engine.loop.sealed, "the seal")
        assert survivor.disk.storage.manifest is not None
        assert survivor.disk.storage.manifest.configuration.epoch == 1
        survivor_id = survivor.config.replica
        await cluster.stop()

        force_new_cluster(Path(survivor.config.data), "new", find_protocol("multipaxos"), [survivor_id])
        await cluster.start(survivor_id, cluster="new")
        await cluster.ready()
        recovered = await cluster.leader()
        configuration = recovered.engine.driver.configuration
        assert (configuration.epoch, configuration.replicas) == (2, (survivor_id,))
        assert set(configuration.retired) == {1, 2, 3} - {survivor_id}
        async with await cluster.session() as session:
            assert await session.get(b"key") == b"value"
            assert await session.put(b"key", b"again") > REVISION_GAP


async def test_disks_rolled_back_to_different_times_recover_from_the_two_newest(
    tmp_path: Path,
) -> None:
    """This happens when volumes are backed up one after another and restored together."""
    async with nodes(tmp_path / "data") as cluster:
        await cluster.start()
        await cluster.ready()
        async with await cluster.session() as session:
            for replica in cluster.members:
                for _ in range(10):
                    await session.put(b"key", b"%d" % replica)
                await cluster.converge()
                shutil.copytree(tmp_path / "data" / f"replica-{replica}", tmp_path / "copies" / f"replica-{replica}")
        await cluster.stop()
        shutil.rmtree(tmp_path / "data")
        shutil.move(tmp_path / "copies", tmp_path / "data")

        for replica in (2, 3):
            directory = Path(cluster.config(replica).data)
            force_new_cluster(directory, "new", find_protocol("multipaxos"), [2, 3])
        await cluster.start(2, 3, cluster="new")
        await cluster.ready()
        await cluster.converge()
        async with await cluster.session() as session:
            assert await session.get(b"key") == b"3"
