"""Watches under ``kill -9``: every revision arrives once, in order, and matches what was written."""

import asyncio
import random
from pathlib import Path

import pytest

import replica.client.watches.engine
from deploy import Cluster
from replica.client import WatchBatch, connect_async
from tests.faults.watch_kill_support import LAST_KEY, follow
from tests.support.nodes import eventually

WRITES_BETWEEN_KILLS = 300


async def wait_for_writes(written: dict[int, tuple[bytes, bytes]]) -> None:
    """Wait until `WRITES_BETWEEN_KILLS` more writes are acknowledged."""
    enough = len(written) + WRITES_BETWEEN_KILLS
    await eventually(lambda: len(written) >= enough, "writes")


async def run(cluster: Cluster, kills: int, rng: random.Random) -> None:
    endpoints = ",".join(cluster.endpoints)
    written: dict[int, tuple[bytes, bytes]] = {}
    writing = True
    async with connect_async(endpoints, timeout_s=60) as writer:

        async def write(name: int) -> None:
            number = 0
            while writing:
                key, value = b"k%d/%d" % (name, number % 7), b"%d" % number
                written[(await writer.put(key, value)).revision] = key, value
                number += 1

        stores = [connect_async(endpoints, timeout_s=60) for _ in range(3)]
        seen: list[dict[int, WatchBatch]] = [{} for _ in stores]
        watchers = [asyncio.create_task(follow(*each, rng)) for each in zip(stores, seen, strict=True)]
        writers = [asyncio.create_task(write(name)) for name in range(8)]
        for number in range(kills):
            await wait_for_writes(written)
            assert not any(task.done() for task in (*writers, *watchers))
            leader = cluster.leader()
            victim = leader if leader is not None else rng.choice([each.replica for each in cluster.layout.replicas])
            await asyncio.to_thread(cluster.kill, victim)
            if number % 3 == 2:
                await writer.compact(max(written) - 50)
            await wait_for_writes(written)
            await asyncio.to_thread(cluster.restart, victim)
        writing = False
        await asyncio.gather(*writers)
        last = (await writer.put(LAST_KEY, b"")).revision
        written[last] = LAST_KEY, b""
        await asyncio.gather(*watchers)
        for store in stores:
            await store.close()
    for each in seen:
        assert last in each
        for revision, batch in each.items():
            ((event,),) = [batch.events]
            if revision in written:  # the rest come from attempts whose reply was lost
                assert (event.key, event.value) == written[revision]
        assert len(each) > last // 2


@pytest.mark.parametrize(
    "kills", [2, pytest.param(15, marks=[pytest.mark.slow, pytest.mark.timeout(400)])], ids=["twice", "fifteen times"]
)
@pytest.mark.heavy
def test_watchers_see_each_revision_once_while_leaders_are_killed(tmp_path: Path, monkeypatch, kills):
    monkeypatch.setattr(replica.client.watches.engine, "BUFFERED_BYTES_MAX", 10_000)
    cluster = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0)
    try:
        cluster.up()
        asyncio.run(run(cluster, kills, random.Random(kills)))
    finally:
        cluster.down(timeout_s=5.0)
