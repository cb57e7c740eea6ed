"""A data folder that is put back while replicas of this process look on."""

import shutil

import pytest

from replica.node.errors import EXIT_IDENTITY, WrongIdentity
from tests.support.nodes import attach, eventually, failure_of, nodes


async def test_what_a_peer_was_told_outlives_that_peer_and_gives_an_older_copy_away(tmp_path):
    """The copy is of the same start, and the peer that knows better was itself killed since."""
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        followers = await cluster.followers()
        victim, witness = (follower.config.replica for follower in followers)
        async with await attach(leader) as session:
            await session.put(b"key", b"before")
            shutil.copytree(tmp_path / f"replica-{victim}", tmp_path / "copy")
            await session.put(b"key", b"after")
            applied = followers[0].disk.storage.log.last_promise
        # Followers have nothing to say to each other but this, and write it down within a second or so.
        await eventually(
            lambda: followers[1].disk.storage.log.peers[victim].commits >= applied,
            "the witness has noted the last write",
        )
        remembered = followers[1].disk.storage.log.peers[victim]
        await cluster.stop()

        shutil.rmtree(tmp_path / f"replica-{victim}")
        shutil.copytree(tmp_path / "copy", tmp_path / f"replica-{victim}")
        await cluster.start(witness, victim)
        back = cluster.running[victim]
        failure = await failure_of(back)
        assert isinstance(failure, WrongIdentity)
        assert failure.exit_status == EXIT_IDENTITY
        assert "rolled back" in str(failure)
        assert cluster.running[witness].links.disks.alarm(victim)
        assert remembered.starts == cluster.running[witness].disk.storage.log.peers[victim].starts
        assert not back.housekeeper.ready


async def test_the_folder_itself_is_welcome_again_after_a_copy_was_refused(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        victim = (await cluster.followers())[0].config.replica
        folder, copy, kept = (tmp_path / name for name in (f"replica-{victim}", "copy", "kept"))
        await cluster.stop(victim)
        shutil.copytree(folder, copy)
        await cluster.start(victim)
        await cluster.ready()
        await cluster.stop(victim)
        folder.rename(kept)
        copy.rename(folder)
        await cluster.start(victim)
        await failure_of(cluster.running[victim])
        others = [node for replica, node in cluster.running.items() if replica != victim]
        assert any(node.links.disks.alarm(victim) for node in others)
        await cluster.stop(victim)
        shutil.rmtree(folder)
        kept.rename(folder)
        await cluster.start(victim)
        await cluster.ready()
        await eventually(lambda: not any(node.links.disks.alarm(victim) for node in others), "no alarm any more")


async def test_if_nobody_who_is_up_has_heard_of_it_the_first_who_has_raises_the_alarm(tmp_path):
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        await cluster.stop(1, 3)
        shutil.copytree(tmp_path / "replica-3", tmp_path / "copy")
        await cluster.start(3)
        async with await cluster.session() as session:
            await session.put(b"key", b"on the disks of 2 and 3")
        await cluster.stop()
        shutil.rmtree(tmp_path / "replica-3")
        (tmp_path / "copy").rename(tmp_path / "replica-3")

        await cluster.start(1, 3)
        await cluster.ready()  # nobody here can know
        back = cluster.running[3]
        await cluster.start(2)
        assert "rolled back" in str(await failure_of(back))
        assert cluster.running[2].links.disks.alarm(3)
        await cluster.stop(1, 2, 3)
        with pytest.raises(WrongIdentity, match="is an older copy"):
            await cluster.start(3)
