"""Tests of compaction on running replicas: the automatic policy, watches, and garbage collection."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from replica.client import Compacted, connect_async
from tests.support.nodes import eventually, nodes

pytestmark = pytest.mark.heavy

KEPT = 5


async def test_all_replicas_compact_automatically_and_a_watch_learns_where_to_resume(tmp_path: Path) -> None:
    policy: dict[str, Any] = {"compaction__keep_revisions": KEPT, "compaction__every_s": 0.05}
    async with nodes(tmp_path, **policy) as cluster:
        await cluster.start()
        await cluster.ready()
        leader = await cluster.leader()
        async with connect_async(f"127.0.0.1:{leader.client_port}") as store:
            for number in range(30):
                await store.put("key", str(number))
            replicas = list(cluster.running.values())
            await eventually(
                lambda: all(node.engine.state.machine.compacted == 30 - KEPT for node in replicas),
                "compaction on all replicas",
            )
            await cluster.converge()
            with pytest.raises(Compacted) as compacted:
                await store.watch(revision=1).next()
            assert compacted.value.revision == 30 - KEPT + 1
            resumed = store.watch(revision=compacted.value.revision)
            seen = [(await resumed.next()).revision for _ in range(KEPT)]
            assert seen == list(range(30 - KEPT + 1, 31))
            found = await store.get("key")
            assert found is not None
            assert found.value == b"29"


async def test_compaction_frees_space_without_further_writes(tmp_path: Path) -> None:
    async with nodes(tmp_path, count=1) as cluster:
        await cluster.start()
        leader = await cluster.leader()
        async with connect_async(f"127.0.0.1:{leader.client_port}") as store:
            await asyncio.gather(*(store.put(f"key/{number:04}", bytes(500)) for number in range(2000)))
            await leader.snapshots.take()
            before = leader.disk.storage.state.used_bytes
            assert before > 1_000_000
            deleted = await store.delete_range("key/")
            await store.compact(deleted.revision)
            await eventually(lambda: leader.disk.storage.state.used_bytes < before / 10, "the space is freed")
            assert await store.count("key/") == 0
