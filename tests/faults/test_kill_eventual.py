"""``kill -9`` under load of a cluster whose replicas agree in the end, and promise no more (Dynamo).

Each worker writes a key of its own through one replica, ever higher numbers, and waits for that replica when it is
killed: another one might not know of its last write yet, and the next would lose to that. Whatever it is told was
written must not be replaced by anything older, and in the end everybody has the same.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from pathlib import Path

import pytest

from deploy import Cluster
from replica.client import AsyncStore, Indefinite, NotCommitted, Unsupported, connect_async
from replica.client.options import make_options
from replica.client.transport.grpc import GrpcPort, GrpcStream
from replica.client.transport.interface import StreamLost
from replica.wire.typed import Hello

WRITTEN_BETWEEN_KILLS = 300


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    found = Cluster.create(tmp_path / "cluster", replicas=3, protocol="dynamo", base_port=0)
    try:
        found.up()
        yield found
    finally:
        found.down(timeout_s=5.0)


class Faithful(GrpcPort):
    """The way to one replica, whatever others there are."""

    async def attach(self, endpoint: str, hello: Hello) -> GrpcStream:
        if endpoint not in self.endpoints:
            raise StreamLost(f"{endpoint} is another replica")
        return await super().attach(endpoint, hello)


class Writer:
    """One worker."""

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self.key = f"written/{endpoint}"
        self.acknowledged = 0
        """The last number that was."""
        self.tried = 0
        self.stopping = False

    async def work(self) -> None:
        """Write until `stopping`."""
        async with AsyncStore(self.endpoint, make_options({"timeout_s": 5.0}), opener=Faithful) as store:
            while not self.stopping:
                self.tried += 1
                try:
                    await store.put(self.key, str(self.tried))
                except (Indefinite, NotCommitted):
                    await asyncio.sleep(0.01)
                else:
                    self.acknowledged = self.tried


async def read(endpoint: str, key: str) -> int:
    async with connect_async(endpoint, consistency="stale") as store:
        item = await store.get(key)
        return 0 if item is None else int(item.value)


async def agreed(cluster: Cluster, key: str) -> int:
    """What all replicas have under a key, once they have the same."""
    while True:
        found = {await read(endpoint, key) for endpoint in cluster.endpoints}
        if len(found) == 1:
            return found.pop()
        await asyncio.sleep(0.05)


async def kill_under_load(cluster: Cluster, kills: int) -> list[Writer]:
    draw = random.Random(5)
    writers = [Writer(endpoint) for endpoint in cluster.endpoints]
    tasks = [asyncio.create_task(writer.work()) for writer in writers]
    for _ in range(kills):
        aim = sum(writer.acknowledged for writer in writers) + WRITTEN_BETWEEN_KILLS
        while sum(writer.acknowledged for writer in writers) < aim:
            assert not any(task.done() for task in tasks), [task.exception() for task in tasks if task.done()]
            await asyncio.sleep(0.005)
        victim = draw.choice(cluster.layout.replicas).replica
        cluster.kill(victim)
        await asyncio.to_thread(cluster.start, victim, wait=False)
    await asyncio.to_thread(cluster.wait_ready)
    for writer in writers:
        writer.stopping = True
    await asyncio.gather(*tasks)
    return writers


@pytest.mark.parametrize("kills", [6, pytest.param(20, marks=pytest.mark.slow)])
@pytest.mark.timeout(600)
def test_replicas_agree_in_the_end_and_nothing_older_replaces_what_was_acknowledged(
    cluster: Cluster, kills: int
) -> None:
    writers = asyncio.run(kill_under_load(cluster, kills))
    for writer in writers:
        assert writer.acknowledged <= asyncio.run(agreed(cluster, writer.key)) <= writer.tried
    assert sum(writer.acknowledged for writer in writers) > kills * WRITTEN_BETWEEN_KILLS


@pytest.mark.timeout(120)
def test_a_read_that_is_to_be_linearizable_is_refused_with_the_way_out(cluster: Cluster) -> None:
    async def ask() -> None:
        async with connect_async(cluster.endpoints[0]) as store:
            await store.put("a", "1")
            with pytest.raises(Unsupported, match="consistency 'stale'"):
                await store.get("a")
            item = await store.get("a", consistency="stale")
            assert item is not None
            assert item.value == b"1"

    asyncio.run(ask())
