"""Tests that a replica pauses when its disk is full, reports it, and resumes when space is freed."""

import asyncio
import errno
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from replica.client import connect_async
from replica.node.availability import Condition
from replica.node.replica import Replica
from replica.storage.state.generations import StateDirectory
from tests.support.nodes import Nodes, eventually, nodes, state_of

MIB = 1 << 20


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A 64 MiB file system for the data directory of replica 3."""
    path = tmp_path / "replica-3"
    path.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", str(path)], capture_output=True, check=False
    )
    if mounted.returncode != 0:
        pytest.skip("mounting a file system is not allowed here")
    yield path
    subprocess.run(["umount", "--lazy", str(path)], check=True)


def set_disk_problem(node: Replica, problem: str | None) -> None:
    """Make the replica's free space check report ``problem``."""
    node.disk.storage.space.exhausted = lambda: problem  # type: ignore[method-assign]


async def write(cluster: Nodes, count: int) -> None:
    async with await cluster.session() as session:
        for number in range(count):
            await session.put(b"key %d" % number, b"value")


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
async def test_a_follower_with_a_full_disk_pauses_and_then_catches_up(tmp_path: Path, protocol: str) -> None:
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        await cluster.start()
        await cluster.ready()
        await write(cluster, 10)
        await cluster.converge()
        follower = (await cluster.followers())[0]
        set_disk_problem(follower, "the disk is full")
        await eventually(lambda: Condition.LOW_DISK in follower.engine.availability, "the pause for low disk")
        paused_at = state_of(follower).applied
        await write(cluster, 20)
        assert state_of(follower).applied == paused_at
        assert follower.links.readiness_problem() == "the disk is full"
        await eventually(lambda: not follower.housekeeper.ready, "the replica is not ready")
        follower.housekeeper.refresh_gauges()
        assert follower.engine.metrics.values()["resting"] == 1
        assert not follower.failed.done()
        set_disk_problem(follower, None)
        await cluster.ready()
        await cluster.converge()
        assert state_of(follower).applied > paused_at
        follower.housekeeper.refresh_gauges()
        assert follower.engine.metrics.values()["resting"] == 0


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
async def test_another_replica_replaces_a_leader_with_a_full_disk(tmp_path: Path, protocol: str) -> None:
    async with nodes(tmp_path, protocol__name=protocol) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        async with await cluster.session() as session:
            await session.put(b"key", b"before")
            set_disk_problem(leader, "the disk is full")
            closing = await session.ended()
            assert closing is not None
            assert "the disk is full" in closing.message
        others = [node for node in cluster.running.values() if node is not leader]
        await eventually(lambda: any(node.engine.driver.status().accepting for node in others), "another leader")
        del cluster.running[leader.config.replica]
        await write(cluster, 5)
        cluster.running[leader.config.replica] = leader
        set_disk_problem(leader, None)
        await cluster.ready()
        await cluster.converge()


@pytest.mark.heavy
async def test_two_full_disks_pause_the_cluster_and_lose_nothing(tmp_path: Path) -> None:
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        await write(cluster, 10)
        followers = await cluster.followers()
        for node in followers:
            set_disk_problem(node, "the disk is full")
        await eventually(
            lambda: all((Condition.LOW_DISK in node.engine.availability) for node in followers),
            "the pause for low disk",
        )
        await asyncio.sleep(0)
        for node in followers:
            set_disk_problem(node, None)
        await cluster.ready()
        async with await cluster.session() as session:
            assert await session.get(b"key 9") == b"value"
        await cluster.converge()


async def test_a_replica_survives_a_disk_filled_by_another_process(tmp_path: Path, small_disk: Path) -> None:
    settings: dict[str, Any] = {"limits__storage_reserve_bytes": 8 * MIB}
    async with nodes(tmp_path, **settings) as cluster:
        await cluster.start()
        await cluster.ready()
        await write(cluster, 10)
        small = cluster.running[3]
        ballast = small_disk / "ballast"
        with ballast.open("wb") as file:
            while Condition.LOW_DISK not in small.engine.availability:
                # Each step is smaller than the free space at which it pauses, so no commit meets a completely full
                # disk.
                if small.disk.storage.space.exhausted() is None:
                    file.write(bytes(MIB // 2))
                    file.flush()
                await asyncio.sleep(0.01)
        assert "the file system has" in small.links.readiness_problem()
        others = [node for node in cluster.running.values() if node is not small]
        await eventually(
            lambda: any(node.engine.driver.status().accepting for node in others), "a leader with free space"
        )
        del cluster.running[3]
        await write(cluster, 20)
        cluster.running[3] = small
        assert not small.failed.done()
        ballast.unlink()
        await cluster.ready()
        await cluster.converge()


@pytest.mark.heavy
async def test_a_follower_without_space_for_a_snapshot_fetches_it_again(tmp_path: Path, monkeypatch: Any) -> None:
    set_pending = StateDirectory.set_pending
    refused: list[str] = []

    def full_once(states: StateDirectory, *arguments: Any) -> None:
        if not refused:
            refused.append("once")
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        set_pending(states, *arguments)

    async with nodes(tmp_path, protocol__options="tail_slots=0,tail_bytes_max=0") as cluster:
        await cluster.start()
        await cluster.ready()
        stopped = (await cluster.followers())[0].config.replica
        await cluster.stop(stopped)
        leader = await cluster.leader()
        await write(cluster, 20)
        for node in list(cluster.running.values()):
            await node.engine.loop.until(lambda node=node: state_of(node).applied >= state_of(leader).applied)
            await node.snapshots.take()
        monkeypatch.setattr(StateDirectory, "set_pending", full_once)
        await cluster.start(stopped)
        restarted = cluster.running[stopped]
        await cluster.converge()
        assert refused
        assert restarted.engine.metrics.snapshots_installed == 1
        assert not restarted.failed.done()


async def fill_and_delete(store, node: Replica, mebibytes: int) -> int:
    """Put a few large values into a layer beside many small ones, delete them, and return the revision."""
    await store.put_many({f"small/{number}": "" for number in range(2000)})
    for number in range(mebibytes):
        await store.put(f"large/{number}", bytes(MIB))
    await node.snapshots.take()
    assert node.snapshots.state_bytes() > mebibytes * MIB
    return (await store.delete_range(prefix="large/")).revision


@pytest.mark.heavy
async def test_a_few_large_values_give_their_space_back_after_a_compaction(tmp_path: Path) -> None:
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        node = await cluster.leader()
        async with connect_async(cluster.members[1][1], timeout_s=60) as store:
            await store.compact(await fill_and_delete(store, node, 20))
        await eventually(lambda: node.snapshots.state_bytes() < MIB, "the space comes back")


@pytest.mark.heavy
async def test_a_full_disk_names_the_missing_step_and_is_freed_by_it(tmp_path: Path, monkeypatch) -> None:
    async def advice() -> str:
        (status,) = await store.status()
        return " ".join(status.warnings)

    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        node = await cluster.leader()
        async with connect_async(cluster.members[1][1], timeout_s=60) as store:
            revision = await fill_and_delete(store, node, 4)
            node.disk.storage.space.nearly_full = lambda removing=False: None if removing else "the disk is full"
            free = SimpleNamespace(f_bavail=1, f_frsize=1)
            system = SimpleNamespace(**vars(os) | {"statvfs": lambda _path: free})
            monkeypatch.setattr("replica.storage.snapshots.store.os", system)
            assert f"`synod compact {revision}`" in await advice()

            await store.compact(revision)
            await eventually(lambda: node.engine.health.lacks_space_to_merge, "an attempt")
            assert "delete more and compact again" in await advice()

            free.f_bavail = MIB  # enough for the live data, but not by an estimate from the number of records
            await store.compact((await store.delete("small/0")).revision)
            await eventually(lambda: node.snapshots.state_bytes() < MIB, "the space comes back")
