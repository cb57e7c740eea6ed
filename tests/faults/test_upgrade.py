"""Rolling upgrade under load, from earlier releases to this checkout.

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
from deploy.administration import admin, etcd
from deploy.commands.top import counters_of
from replica.client import connect, connect_async
from replica.kv.features import SUPPORTED_LEVEL
from replica.storage.data_directory import COMPATIBLE_FORMAT, FORMAT_VERSION
from synod.metadata import Metadata
from synod.metadata.maintenance.check import check as check_metadata
from tests.faults.upgrade_support import WORKERS, assert_linearizable, formats, levels
from tests.support import metadata_writers
from tests.support.load import IncrementClient
from tests.support.nodes import RawSession, RequestRejected, eventually
from tests.support.releases import (
    LAST_AT_LEVEL_2,
    LAST_AT_LEVEL_3,
    LAST_AT_LEVEL_4,
    LAST_AT_LEVEL_5,
    LAST_AT_LEVEL_6,
    RELEASE_0_8,
    RELEASE_0_9,
    RELEASE_0_10,
    RELEASED,
    environment_of,
    released_sources,
    run_cli,
)

from .kill_keyed_support import Load
from .kill_support import digests_at_one_position

RELEASES = {
    "first": (RELEASED, 1),
    "0.3.0": (LAST_AT_LEVEL_2, COMPATIBLE_FORMAT),
    "0.4.0": (LAST_AT_LEVEL_3, 7),
    "0.5.0": (LAST_AT_LEVEL_4, 8),
    "0.6.0": (LAST_AT_LEVEL_5, 9),
    "0.7.0": (LAST_AT_LEVEL_6, 10),
    "0.8.0": (RELEASE_0_8, 11),
    "0.9.0": (RELEASE_0_9, 11),
    "0.10.0": (RELEASE_0_10, 12),
}
"""The commit and the data format of each."""

ACKNOWLEDGED_BETWEEN = 300
PAUSE_DURING_A_STAGE_S = 0.05
"""A stage brings its own clients. Before and during each restart, the load runs at full speed."""


def marks_of(release: str, protocol: str) -> list[pytest.MarkDecorator]:
    """Every change is tested against the first release and the last, under one protocol. The rest runs nightly."""
    return [pytest.mark.peers] if protocol == "multipaxos" and release in {"first", list(RELEASES)[-1]} else []


@pytest.fixture
def sources(tmp_path: Path, release: str) -> Path:
    return released_sources(tmp_path / "sources", RELEASES[release][0])


@pytest.fixture
def options() -> tuple[str, ...]:
    """The protocol's options, as NAME=VALUE."""
    return ()


@pytest.fixture
def cluster(tmp_path: Path, sources: Path, protocol: str, options: tuple[str, ...]) -> Iterator[Cluster]:
    """Three replicas of an earlier release, started by that release's CLI."""
    directory = tmp_path / "cluster"
    up = ["cluster", "up", "--folder", str(directory), "--protocol", protocol, "--base-port", "0"]
    run_cli(sources, *up, *(f"--option={option}" for option in options))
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
@pytest.mark.parametrize(
    ("release", "protocol"),
    [
        pytest.param(release, protocol, marks=marks_of(release, protocol))
        for release in RELEASES
        for protocol in ("multipaxos", "raft", "fpaxos", "epaxos")
    ],
)
@pytest.mark.timeout(600)
def test_replicas_are_upgraded_one_by_one_while_clients_of_both_releases_run(
    cluster: Cluster, sources: Path, release: str
) -> None:
    assert formats(cluster) == {RELEASES[release][1]}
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
@pytest.mark.parametrize("release", ["0.7.0"])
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
@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.parametrize("protocol", ["wpaxos", "abd"])
@pytest.mark.timeout(600)
def test_replicas_without_transactions_across_keys_are_upgraded_one_by_one_under_load(
    cluster: Cluster, release: str
) -> None:
    assert formats(cluster) == {RELEASES[release][1]}
    load = asyncio.run(upgrade_under_load(cluster))
    assert formats(cluster) == {FORMAT_VERSION}
    assert_linearizable(load)


@pytest.mark.slow
@pytest.mark.parametrize(("release", "protocol", "options"), [("0.6.0", "wankeeper", ("zones=2",))])
@pytest.mark.timeout(600)
def test_regions_relay_decisions_only_once_every_replica_is_upgraded(cluster: Cluster) -> None:
    def relayed() -> float:
        return sum(counters_of(admin.metrics(each)).get("synod_protocol_relayed", 0) for each in cluster.endpoints)

    async def check_stage(upgraded: int) -> None:
        if upgraded < len(cluster.endpoints):
            assert not await asyncio.to_thread(relayed)

    async def write_until_relayed() -> None:
        async with connect_async(cluster.endpoints[1], timeout_s=60) as store:  # the only member of the second zone
            while not await asyncio.to_thread(relayed):
                await store.put("moves here", "value")

    assert_linearizable(asyncio.run(upgrade_under_load(cluster, check_stage)))
    asyncio.run(write_until_relayed())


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
@pytest.mark.parametrize(
    ("release", "protocol"),
    [
        pytest.param(release, protocol, marks=marks_of(release, protocol))
        for release in ("0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0", "0.10.0")
        for protocol in ("multipaxos", "raft")
    ],
)
@pytest.mark.timeout(600)
def test_follower_reads_and_metadata_clients_of_both_releases_work_at_every_stage(
    cluster: Cluster, sources: Path, release: str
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
        if release == "0.3.0":
            store.put("md/layout", "2")  # as that release creates it; a new store would lock it out
            store.put("md/summarised", "")
        metadata_writers.prepare(Metadata(store))
        assert_linearizable(asyncio.run(upgrade_under_load(cluster, exercise)))
        report = store.call(lambda inner: check_metadata(inner, present=written))
    assert not report.count, report.faults
    assert len(set(digests_at_one_position(cluster))) == 1


@pytest.mark.slow
@pytest.mark.parametrize(("release", "protocol"), [("0.7.0", "multipaxos"), ("0.7.0", "raft")])
async def test_large_values_pass_between_replicas_with_and_without_progress_reports(cluster: Cluster) -> None:
    async def write_large(upgraded: int) -> None:
        async with connect_async(",".join(cluster.endpoints), timeout_s=60) as store:
            value = bytes([upgraded]) * (2 << 20)
            await store.put("large", value)
            assert (await store.get("large")).value == value

    assert_linearizable(await upgrade_under_load(cluster, write_large))
