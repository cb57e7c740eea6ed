"""Crash tests for MultiPaxos and Raft: under ``kill -9``, acknowledged writes survive and apply exactly once."""

from __future__ import annotations

import asyncio
import random
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

import pytest

from bench.load.increments import Audit, Outcome, audit
from deploy import Cluster
from replica.client import connect_async
from tests.faults import guest_cluster
from tests.faults.kill_support import digests_at_one_position
from tests.support.load import IncrementClient

IN_FLIGHT = 64
CLIENTS = ("one", "two")
ACKNOWLEDGED_BETWEEN_KILLS = 1_000


@pytest.fixture
def protocol() -> str:
    """The default protocol, which a test may override by parametrisation."""
    return "multipaxos"


@pytest.fixture
def cluster(tmp_path: Path, protocol: str) -> Iterator[Cluster]:
    found = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0, protocol=protocol)
    try:
        found.up()
        yield found
    finally:
        found.down(timeout_s=5.0)


def kill_leader(cluster: Cluster, rng: random.Random) -> list[int]:
    """Kill the leader and return the victims."""
    while (leader := cluster.leader()) is None:
        time.sleep(0.02)
    cluster.kill(leader)
    return [leader]


def kill_random(cluster: Cluster, rng: random.Random) -> list[int]:
    """Kill a random replica and return the victims."""
    victim = rng.choice([replica.replica for replica in cluster.layout.replicas])
    cluster.kill(victim)
    return [victim]


def kill_all(cluster: Cluster, rng: random.Random) -> list[int]:
    """Kill all replicas at once, in random order, and return the victims."""
    victims = [replica.replica for replica in cluster.layout.replicas]
    rng.shuffle(victims)
    for victim in victims:
        cluster.kill(victim)
    return victims


def run_kills(cluster: Cluster, kills: int, kill: object, seed: int) -> tuple[list[Outcome], list[float]]:
    """Call ``kill`` ``kills`` times at random moments under load from two processes, with progress in between.

    Return the clients' outcomes, and the longest gap between acknowledgements after each kill, in seconds.
    """
    rng = random.Random(seed)
    kill_times = []
    with ExitStack() as stack:
        clients = [
            stack.enter_context(IncrementClient(cluster, name, in_flight=IN_FLIGHT // len(CLIENTS))) for name in CLIENTS
        ]
        for _ in range(kills):
            before = sum(client.acknowledged for client in clients)
            extra = rng.randrange(ACKNOWLEDGED_BETWEEN_KILLS // 2)
            while sum(client.acknowledged for client in clients) < before + ACKNOWLEDGED_BETWEEN_KILLS + extra:
                for client in clients:
                    client.wait_acknowledged(client.acknowledged + 1)
            time.sleep(rng.uniform(0, 0.05))  # so that the kill falls anywhere in an iteration
            kill_times.append(time.monotonic())
            for victim in kill(cluster, rng):  # type: ignore[operator]
                cluster.start(victim, wait=False)
        cluster.wait_ready()
        after = sum(client.acknowledged for client in clients)
        while sum(client.acknowledged for client in clients) < after + ACKNOWLEDGED_BETWEEN_KILLS:
            for client in clients:
                client.wait_acknowledged(client.acknowledged + 1)
        outcomes = [client.finish() for client in clients]
    times = [t for outcome in outcomes for t in outcome.times]
    end = max(times)
    gaps = [
        longest_gap(times, begin, following)
        for begin, following in zip(kill_times, [*kill_times[1:], end], strict=True)
    ]
    return outcomes, gaps


def verify(cluster: Cluster, outcomes: list[Outcome], gaps: list[float]) -> Audit:
    """Assert that the store agrees with the clients' outcomes, and the replicas with each other."""

    async def read_back() -> Audit:
        async with connect_async(",".join(cluster.endpoints)) as store:
            return await audit(store, outcomes)

    found = asyncio.run(read_back())
    gaps_ms = " ".join(f"{gap * 1e3:.0f}" for gap in gaps)
    sys.stdout.write(
        f"\n{found.acknowledged} acknowledged, {found.unknown} unknown, total {found.total}; gaps in ms: {gaps_ms}\n"
    )
    assert not found.lost
    assert not found.resurrected
    assert not found.duplicated
    assert not found.problems
    assert found.acknowledged >= ACKNOWLEDGED_BETWEEN_KILLS * len(gaps)
    assert len(set(digests_at_one_position(cluster))) == 1
    return found


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
@pytest.mark.parametrize("kills", [3, pytest.param(20, marks=pytest.mark.slow)])
@pytest.mark.timeout(600)
def test_no_acknowledged_write_is_lost_when_the_leader_is_killed_repeatedly(cluster: Cluster, kills: int) -> None:
    outcomes, gaps = run_kills(cluster, kills, kill_leader, seed=kills)
    verify(cluster, outcomes, gaps)


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
@pytest.mark.timeout(600)
def test_no_acknowledged_write_is_lost_when_random_replicas_are_killed(cluster: Cluster) -> None:
    outcomes, gaps = run_kills(cluster, 20, kill_random, seed=20)
    verify(cluster, outcomes, gaps)


@pytest.mark.parametrize(
    ("protocol", "kills"),
    [
        ("multipaxos", 2),
        pytest.param("multipaxos", 20, marks=pytest.mark.slow),
        pytest.param("raft", 20, marks=pytest.mark.slow),
    ],
)
@pytest.mark.timeout(600)
def test_no_acknowledged_write_is_lost_when_all_replicas_are_killed_at_once(cluster: Cluster, kills: int) -> None:
    outcomes, gaps = run_kills(cluster, kills, kill_all, seed=kills)
    verify(cluster, outcomes, gaps)


@pytest.mark.heavy
def test_the_file_search_finds_the_writes_that_killed_replicas_synced(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with IncrementClient(cluster, "traced", in_flight=8) as client:
        client.wait_acknowledged(100)
        outcome = client.finish()
    kill_all(cluster, random.Random(0))
    monkeypatch.setattr(guest_cluster, "DIRECTORY", cluster.folder)
    assert guest_cluster.missing_operations([outcome]) == []
    never = Outcome(client="traced", acknowledged=[9_999_999_999])
    assert guest_cluster.missing_operations([never]) == ["traced/9999999999"]


def longest_gap(times: list[float], begin: float, end: float) -> float:
    """The longest time within ``[begin, end]`` without an acknowledgement, in seconds."""
    inside = [begin, *(t for t in sorted(times) if begin <= t <= end), end]
    return max(later - earlier for earlier, later in pairwise(inside))
