"""Rolling upgrade under load, from the last release to this checkout.

Clients of both releases run throughout. No acknowledged write may be lost or duplicated, and the history must be
linearizable.
"""

from __future__ import annotations

import asyncio
import base64
import json
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from bench.load.increments import audit
from deploy import Cluster, ClusterError
from deploy.administration import etcd
from replica.client import connect, connect_async
from replica.kv.features import SUPPORTED_LEVEL
from replica.storage.data_directory import FORMAT_VERSION
from synod.metadata import Metadata
from synod.metadata.maintenance.check import check as check_metadata
from tests.faults.upgrade_support import WORKERS, assert_linearizable, formats, levels
from tests.support import metadata_writers
from tests.support.load import IncrementClient
from tests.support.nodes import RawSession, RequestRejected, eventually
from tests.support.releases import (
    environment_of,
    released_sources,
    run_cli,
)

from .kill_keyed_support import Load
from .kill_support import digests_at_one_position

ACKNOWLEDGED_BETWEEN = 300
PAUSE_DURING_A_STAGE_S = 0.05
"""A stage brings its own clients. Before and during each restart, the load runs at full speed."""


IN_EVERY_CHANGE = pytest.param("multipaxos", marks=pytest.mark.peers)


@pytest.fixture
def sources(tmp_path: Path) -> Path:
    return released_sources(tmp_path / "sources")


@pytest.fixture
def cluster(tmp_path: Path, sources: Path, protocol: str) -> Iterator[Cluster]:
    """Three replicas of the last release, started by that release's CLI."""
    directory = tmp_path / "cluster"
    up = ["cluster", "up", "--folder", str(directory), "--protocol", protocol, "--base-port", "0"]
    run_cli(sources, *up)
    found = Cluster.open(directory)
    try:
        yield found
    finally:
        found.down(timeout_s=5.0)


async def upgrade_under_load(
    cluster: Cluster, at_each_stage: Callable[[int], Awaitable[None]] = lambda _upgraded: asyncio.sleep(0)
) -> Load:
    """Upgrade the replicas in order. ``at_each_stage`` receives the number of those that are upgraded."""
    load = Load(cluster, 1)
    workers = [asyncio.create_task(load.work(number)) for number in range(WORKERS)]

    async def stage(upgraded: int) -> None:
        load.pause_s = PAUSE_DURING_A_STAGE_S
        await at_each_stage(upgraded)
        load.pause_s = 0.0

    async def progress() -> None:
        target = load.acknowledged + ACKNOWLEDGED_BETWEEN
        while load.acknowledged < target:
            if any(worker.done() for worker in workers):
                await asyncio.gather(*workers)
            await asyncio.sleep(0.01)

    for upgraded, entry in enumerate(list(cluster.layout.replicas)):
        await stage(upgraded)
        await progress()
        await asyncio.to_thread(cluster.restart, entry.replica)
        await asyncio.to_thread(cluster.wait_ready)
    await eventually(lambda: levels(cluster) == {SUPPORTED_LEVEL}, "the feature level rises")
    await progress()
    await stage(len(cluster.layout.replicas))
    load.stopping = True
    await asyncio.gather(*workers)
    await load.end()
    return load


@pytest.mark.slow
@pytest.mark.parametrize("protocol", [IN_EVERY_CHANGE, "raft", "fpaxos", "epaxos"])
@pytest.mark.timeout(600)
def test_replicas_are_upgraded_one_by_one_while_clients_of_both_releases_run(cluster: Cluster, sources: Path) -> None:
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


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
@pytest.mark.timeout(600)
def test_members_change_and_expiring_keys_are_deleted_during_an_upgrade(cluster: Cluster, sources: Path) -> None:
    async def at_each_stage(upgraded: int) -> None:
        async with connect_async(",".join(cluster.endpoints), timeout_s=60) as store:
            await store.put("session", "", ttl_s=3600)
            await store.delete("session")
        if upgraded == 2:  # replica 3 still runs the old release
            await asyncio.to_thread(cluster.replace, 1)
        elif upgraded == 3:
            await asyncio.to_thread(cluster.replace, 2)

    async def read_back() -> None:
        async with connect_async(",".join(cluster.endpoints)) as store:
            found = await audit(store, [outcome])
            assert found.clean, found

    with IncrementClient(cluster, "old", in_flight=8, sources=sources) as old:
        old.wait_acknowledged(100)
        load = asyncio.run(upgrade_under_load(cluster, at_each_stage))
        old.wait_acknowledged(old.acknowledged + 100)
        outcome = old.finish()
    asyncio.run(read_back())
    assert_linearizable(load)
    assert len(set(digests_at_one_position(cluster))) == 1


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["wpaxos", "abd", "mencius", "craq"])
@pytest.mark.timeout(600)
def test_replicas_of_other_protocols_are_upgraded_one_by_one_under_load(cluster: Cluster) -> None:
    load = asyncio.run(upgrade_under_load(cluster))
    assert formats(cluster) == {FORMAT_VERSION}
    assert_linearizable(load)


async def read_natively(endpoint: str, key: bytes) -> bytes | None:
    """Ask one replica for a follower read. If it refuses, as it may below level 3, let the client find the leader."""
    try:
        async with await RawSession.open(endpoint, follower_reads=True, nonce=b"") as session:
            return await session.get(key)
    except RequestRejected:
        async with connect_async(endpoint, timeout_s=60) as store:
            item = await store.get(key)
            return None if item is None else item.value


async def read_through_etcd(endpoint: str, key: bytes) -> bytes | None:
    request = {"key": base64.b64encode(key).decode()}
    reply = await asyncio.to_thread(etcd.call, endpoint, "kv/range", request, timeout_s=60)
    return base64.b64decode(reply["kvs"][0]["value"])


async def assert_fresh_reads(cluster: Cluster, leader: int) -> None:
    """Make a replica the leader, and read each write back at once, at every replica and through both APIs."""
    while (current := await asyncio.to_thread(cluster.leader)) != leader:
        if current is not None:
            with suppress(ClusterError):  # a leader abandons a transfer that takes an election timeout
                await asyncio.to_thread(cluster.transfer_leadership, current, leader)
    async with connect_async(",".join(cluster.endpoints), timeout_s=60) as store:
        for endpoint in cluster.endpoints * 3:
            for read in (read_natively, read_through_etcd):
                value = b"%d" % time.monotonic_ns()
                await store.put(b"fresh", value)
                assert await read(endpoint, b"fresh") == value


async def write_metadata(cluster: Cluster, sources: Path | None, writer: int) -> list[int]:
    """Run a metadata client of the release in ``sources``, and return the ids of the objects that it wrote."""
    arguments = ("-P", metadata_writers.__file__, ",".join(cluster.endpoints), str(writer), str(writer), "20")
    process = await asyncio.create_subprocess_exec(
        sys.executable, *arguments, env=environment_of(sources), stdout=asyncio.subprocess.PIPE
    )
    output, _ = await process.communicate()
    outcomes = list(map(json.loads, output.splitlines()))
    assert process.returncode == 0
    assert not [outcome for outcome in outcomes if "lost" in outcome]
    assert sum("did" in outcome for outcome in outcomes) > len(outcomes) / 2, outcomes
    return [identity for outcome in outcomes for identity in outcome.get("ids", [])]


@pytest.mark.slow
@pytest.mark.parametrize("protocol", [IN_EVERY_CHANGE, "raft"])
@pytest.mark.timeout(600)
def test_follower_reads_and_metadata_clients_of_both_releases_work_at_every_stage(
    cluster: Cluster, sources: Path
) -> None:
    written: set[int] = set()
    (initial_level,) = levels(cluster)

    async def exercise(upgraded: int) -> None:
        releases = enumerate((sources, None), start=2 * upgraded)
        writers = asyncio.gather(*(write_metadata(cluster, tree, writer) for writer, tree in releases))
        for leader in (1, 3):  # in a mixed cluster, one of each release
            await assert_fresh_reads(cluster, leader)
        written.update(*await writers)
        assert levels(cluster) == {SUPPORTED_LEVEL if upgraded == 3 else initial_level}

    with connect(",".join(cluster.endpoints), timeout_s=60) as store:
        metadata_writers.prepare(Metadata(store))
        assert_linearizable(asyncio.run(upgrade_under_load(cluster, exercise)))
        report = store.call(lambda inner: check_metadata(inner, present=written))
    assert not report.count, report.faults
    assert len(set(digests_at_one_position(cluster))) == 1
