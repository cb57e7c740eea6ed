"""Crash tests for the protocols that `test_kill` omits: histories stay linearizable under ``kill -9``.

Clients on all replicas read and write a few shared keys with unique values, and record a history that ends with a read
of every key. It must be linearizable, so no acknowledged write is lost and no read is stale. If the protocol is
exactly-once, clients also increment counters. If it has transactions, they write two keys atomically, and no read may
see them differ.

Every second victim stays down while the others complete as many operations as between kills, so its objects are stolen
and its unfinished commands recovered. The other victims restart at once, and may be killed while catching up.
"""

from __future__ import annotations

import asyncio
import os
import random
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from deploy import Cluster
from replica.verification import Verdict, check
from tests.faults.kill_keyed_support import WORKERS, Load
from tests.support.packages import install

STALL_S = 5.0
"""After this long without progress, check whether a replica crashed on its own."""
KILLS_THAT_INTERRUPT = 20
"""With this many kills, at least one hits a replica that owns an object or has a command in flight."""
ACKNOWLEDGED_BETWEEN_KILLS = 300


@dataclass(frozen=True)
class Case:
    """A cluster configuration and its kill pattern."""

    protocol: str
    replicas: int
    options: dict[str, int | float | str | bool] = field(default_factory=dict)
    together: int = 1
    """Replicas killed at once: those with equal ids modulo the number of zones."""
    stays_available: bool = True
    """Whether the survivors serve all keys."""
    takeover_counter: str = ""
    """The protocol's counter of takeovers from a failed replica."""
    victims: tuple[int, ...] = ()
    """The replicas that may be killed, one at a time; empty for all."""


# Resulting quorums. ABD: any two of three. EPaxos: f = e = 1 of three, f = e = 2 of five, or f = 2 and e = 0, where the
# fast path needs all five. WPaxos: f_z = 1 and f_n = 0 in three zones of one replica, or f_z = f_n = 1 in three zones
# of three, where a whole zone is killed at a time. VPaxos and WanKeeper also survive the loss of a region.
CASES = {
    "abd": Case("abd", 3),
    "epaxos": Case("epaxos", 3, takeover_counter="recoveries"),
    "wpaxos": Case("wpaxos", 3, takeover_counter="steals"),
    "epaxos-of-five": Case("epaxos", 5, takeover_counter="recoveries"),
    "epaxos-of-five-slowly": Case("epaxos", 5, {"e": 0, "f": 2}, takeover_counter="recoveries"),
    "wpaxos-of-nine": Case("wpaxos", 9, {"zones": 3}, together=3, takeover_counter="steals"),
    "sdpaxos": Case("sdpaxos", 3),
    "sdpaxos-of-five": Case("sdpaxos", 5),
    "vpaxos": Case("vpaxos", 3),
    "vpaxos-of-nine": Case("vpaxos", 9, {"zones": 3}, together=3),
    "wankeeper": Case("wankeeper", 3),
    # Two zones that decide alone. Replicas 1 and 2 are their preferred leaders, and so their relays.
    **{
        f"{name}-with-relays": Case(
            name, 6, {"zones": 2, "local_master": True}, takeover_counter="relayed", victims=(1, 2)
        )
        for name in ("vpaxos", "wankeeper")
    },
    **{
        name: Case(name, 3)
        for name in ("pigpaxos", "bodega", "n2paxos", "mencius", "kpaxos", "chain", "craq", "caspaxos")
    },
    **{f"{name}-with-leases": Case(name, 3, {"view_lease_s": 1.0}) for name in ("chain", "craq")},
    "mencius-of-five": Case("mencius", 5),
    "m2paxos": Case("m2paxos", 3, takeover_counter="steals"),
    "partitioned": Case("partitioned", 3, stays_available=False),
}
QUICK = ("abd", "epaxos", "wpaxos")


@pytest.fixture(params=[pytest.param(name, marks=() if name in QUICK else pytest.mark.slow) for name in CASES])
def case(request: pytest.FixtureRequest) -> Case:
    return CASES[request.param]


@pytest.fixture
def cluster(tmp_path: Path, case: Case, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    site = install("partitioned", tmp_path / "site")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(filter(None, (str(site), os.environ.get("PYTHONPATH")))))
    monkeypatch.syspath_prepend(str(site))
    found = Cluster.create(
        tmp_path / "cluster", replicas=case.replicas, protocol=case.protocol, options=case.options, base_port=0
    )
    try:
        found.up()
        yield found
    finally:
        found.down(timeout_s=5.0)


async def kills_under_load(cluster: Cluster, case: Case, kills: int) -> Load:
    load = Load(cluster, kills)
    rng = random.Random(f"kills {kills}")
    workers = [asyncio.create_task(load.work(number)) for number in range(WORKERS)]

    async def progress(more: int, killed: Sequence[int] = ()) -> None:
        target = load.acknowledged + more
        checked_at = time.monotonic()
        while load.acknowledged < target:
            if any(worker.done() for worker in workers):
                await asyncio.gather(*workers)
            if time.monotonic() > checked_at + STALL_S:
                running = {each.replica for each in await asyncio.to_thread(cluster.status) if each.running}
                died = {each.replica for each in cluster.layout.replicas} - running - set(killed)
                assert not died, "\n".join(line for replica in died for line in cluster.log_tail(replica))
                checked_at = time.monotonic()
            await asyncio.sleep(0.005)

    zone_count = case.replicas // case.together
    zones = [[each.replica for each in cluster.layout.replicas[first::zone_count]] for first in range(zone_count)]
    for number in range(kills):
        await progress(ACKNOWLEDGED_BETWEEN_KILLS)
        stays_dead = case.stays_available and number % 2 == 0
        if stays_dead or case.together > 1:
            await asyncio.to_thread(cluster.wait_ready)  # otherwise the kill could leave no quorum
        victims = [rng.choice(case.victims)] if case.victims else rng.choice(zones)
        for victim in victims:
            cluster.kill(victim)
        if stays_dead:
            await progress(ACKNOWLEDGED_BETWEEN_KILLS, victims)
            await asyncio.to_thread(load.sample_counter, case.takeover_counter)
        else:
            await asyncio.sleep(rng.uniform(0.0, 0.5))
        for victim in victims:
            await asyncio.to_thread(cluster.start, victim, wait=False)
    await asyncio.to_thread(cluster.wait_ready)
    await progress(ACKNOWLEDGED_BETWEEN_KILLS)
    load.stopping = True
    await asyncio.gather(*workers)
    await load.end()
    return load


@pytest.mark.parametrize("kills", [3, pytest.param(20, marks=pytest.mark.slow)])
@pytest.mark.timeout(600)
@pytest.mark.heavy
def test_the_history_is_linearizable_whichever_replica_is_killed(cluster: Cluster, case: Case, kills: int) -> None:
    load = asyncio.run(kills_under_load(cluster, case, kills))
    report = check(load.recorder.history())
    assert report.verdict is Verdict.OK, report.explanation
    assert load.acknowledged >= ACKNOWLEDGED_BETWEEN_KILLS * (kills + 1)
    assert not load.torn
    takeovers = sum(load.takeovers.values())
    counted = f"{sum(load.counted.values())} increments counted once" if load.counts else "no increments"
    replacing = f"{case.takeover_counter} {takeovers}" if case.takeover_counter else "no takeovers"
    sys.stdout.write(f"\n{case}: {kills} kills, {load.acknowledged} acknowledged, {counted}, {replacing}\n")
    if kills >= KILLS_THAT_INTERRUPT:
        assert takeovers or not case.takeover_counter
