"""Rolling upgrade under load, from the first release to this checkout.

Clients of both releases run throughout. No acknowledged write may be lost or duplicated, and the history must be
linearizable.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.load.increments import audit
from deploy import Cluster
from replica.client import connect_async
from replica.storage.data_directory import FORMAT_VERSION, read_identity
from replica.verification import Verdict, check
from tests.support.load import IncrementClient
from tests.support.releases import environment_of, released_sources

from .test_kill import digests_at_one_position
from .test_kill_keyed import Load

WORKERS = 4
ACKNOWLEDGED_BETWEEN = 300


@pytest.fixture
def sources(tmp_path: Path) -> Path:
    return released_sources(tmp_path / "sources")


@pytest.fixture
def cluster(tmp_path: Path, sources: Path, protocol: str) -> Iterator[Cluster]:
    """Three replicas of the first release, started by that release's CLI."""
    directory = tmp_path / "cluster"
    up = ["cluster", "up", "--folder", str(directory), "--protocol", protocol, "--base-port", "0"]
    subprocess.run(
        [sys.executable, "-m", "replica.cli", *up],
        cwd=sources,
        env=environment_of(sources),
        check=True,
        stdout=subprocess.DEVNULL,
    )
    found = Cluster.open(directory)
    try:
        yield found
    finally:
        found.down(timeout_s=5.0)


def formats(cluster: Cluster) -> set[int]:
    """Return the format versions of the data directories. Each has that of the last release that ran on it."""
    return {
        read_identity(cluster.folder / f"replica-{each.replica}" / "data").format for each in cluster.layout.replicas
    }


async def upgrade_under_load(cluster: Cluster) -> Load:
    load = Load(cluster, 1)
    workers = [asyncio.create_task(load.work(number)) for number in range(WORKERS)]

    async def progress() -> None:
        target = load.acknowledged + ACKNOWLEDGED_BETWEEN
        while load.acknowledged < target:
            if any(worker.done() for worker in workers):
                await asyncio.gather(*workers)
            await asyncio.sleep(0.01)

    for entry in cluster.layout.replicas:
        await progress()
        await asyncio.to_thread(cluster.restart, entry.replica)
        await asyncio.to_thread(cluster.wait_ready)
    await progress()
    load.stopping = True
    await asyncio.gather(*workers)
    await load.end()
    return load


def assert_linearizable(load: Load) -> None:
    report = check(load.recorder.history())
    assert report.verdict is Verdict.OK, report.explanation
    assert not load.torn


def slow(*protocols: str) -> list[object]:
    return [pytest.param(name, marks=pytest.mark.slow) for name in protocols]


@pytest.mark.parametrize("protocol", ["multipaxos", *slow("raft", "fpaxos", "epaxos")])
@pytest.mark.timeout(600)
def test_replicas_are_upgraded_one_by_one_while_clients_of_both_releases_run(cluster: Cluster, sources: Path) -> None:
    assert formats(cluster) == {1}
    with (
        IncrementClient(cluster, "old", in_flight=8, sources=sources) as old,
        IncrementClient(cluster, "new", in_flight=8) as new,
    ):
        for client in (old, new):
            client.wait_acknowledged(100)
        load = asyncio.run(upgrade_under_load(cluster))
        for client in (old, new):
            client.wait_acknowledged(client.acknowledged + 100)
        outcomes = [old.finish(), new.finish()]
    assert formats(cluster) == {FORMAT_VERSION}

    async def read_back() -> None:
        async with connect_async(",".join(cluster.endpoints)) as store:
            found = await audit(store, outcomes)
            assert found.clean, found

    asyncio.run(read_back())
    assert_linearizable(load)
    assert len(set(digests_at_one_position(cluster))) == 1


@pytest.mark.parametrize("protocol", slow("wpaxos", "abd"))
@pytest.mark.timeout(600)
def test_replicas_without_transactions_across_keys_are_upgraded_one_by_one_under_load(cluster: Cluster) -> None:
    assert formats(cluster) == {1}
    load = asyncio.run(upgrade_under_load(cluster))
    assert formats(cluster) == {FORMAT_VERSION}
    assert_linearizable(load)
