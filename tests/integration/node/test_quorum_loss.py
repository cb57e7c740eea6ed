"""Survivors of a lost majority: logs that hold more than was carried out, and disks of different moments."""

import shutil
from pathlib import Path

from replica.consensus.registry import find_protocol
from replica.kv.history_origin import REVISION_GAP
from replica.storage.quorum_loss import force_new_cluster
from tests.support.nodes import eventually, nodes

from .test_membership import change


async def test_a_change_of_the_members_that_was_under_way_does_not_bring_the_lost_ones_back(tmp_path: Path) -> None:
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
        left = survivor.config.replica
        await cluster.stop()

        force_new_cluster(Path(survivor.config.data), "new", find_protocol("multipaxos"), [left])
        await cluster.start(left, cluster="new")
        await cluster.ready()
        alone = await cluster.leader()
        configuration = alone.engine.driver.configuration
        assert (configuration.epoch, configuration.replicas) == (2, (left,))
        assert set(configuration.retired) == {1, 2, 3} - {left}
        async with await cluster.session() as session:
            assert await session.get(b"key") == b"value"
            assert await session.put(b"key", b"again") > REVISION_GAP


async def test_disks_that_were_all_put_back_to_different_moments_recover_from_the_two_that_have_most(
    tmp_path: Path,
) -> None:
    """As volumes are that were copied one after the other, and restored together."""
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
            folder = Path(cluster.config(replica).data)
            force_new_cluster(folder, "new", find_protocol("multipaxos"), [2, 3])
        await cluster.start(2, 3, cluster="new")
        await cluster.ready()
        await cluster.converge()
        async with await cluster.session() as session:
            assert await session.get(b"key") == b"3"
