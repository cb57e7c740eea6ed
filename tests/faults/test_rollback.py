"""Rollback detection: a replica restored to an older copy of its data directory can neither vote nor serve.

Without detection, acknowledged writes could be lost. A write reaches two of three replicas. One of them is rolled back,
the other is down, and the third restarts. The two running replicas then form a quorum that lacks the write.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from deploy import Cluster, ClusterError
from deploy.administration import admin
from deploy.commands.top import counters_of
from replica.client import connect
from replica.consensus.registry import find_protocol
from tests.support.clusters import wait_caught_up, wait_for_leader
from tests.support.trainings import wait_until

pytestmark = pytest.mark.heavy

WRITES = 20


@dataclass(frozen=True)
class Case:
    """The protocol, which replica is rolled back, and when its copy is made."""

    protocol: str
    leader: bool = False
    running: bool = False
    """Whether the data directory is copied while its replica runs."""


CASES = {
    "multipaxos": Case("multipaxos"),
    "the leader": Case("multipaxos", leader=True, running=True),
    "raft": Case("raft", running=True),
    "fpaxos": Case("fpaxos"),
    "epaxos": Case("epaxos", running=True),
    "abd": Case("abd"),
}
QUICK = ("the leader", "epaxos")


@pytest.fixture(params=[pytest.param(name, marks=() if name in QUICK else pytest.mark.slow) for name in CASES])
def case(request: pytest.FixtureRequest) -> Case:
    return CASES[request.param]


@pytest.fixture
def cluster(tmp_path: Path, case: Case) -> Iterator[Cluster]:
    found = Cluster.create(tmp_path / "cluster", replicas=3, protocol=case.protocol, base_port=0)
    try:
        found.up()
        yield found
    finally:
        found.down(timeout_s=5.0)


def data_directory(cluster: Cluster, replica: int) -> Path:
    return cluster.folder.resolve() / f"replica-{replica}" / "data"


def write(cluster: Cluster, name: str) -> None:
    with connect(",".join(cluster.endpoints)) as store:
        for number in range(WRITES):
            store.put(f"{name}/{number}", name)


def has(cluster: Cluster, name: str) -> bool:
    with connect(",".join(cluster.endpoints)) as store:
        found = [store.get(f"{name}/{number}") for number in range(WRITES)]
    return all(item is not None and item.value == name.encode() for item in found)


@pytest.mark.timeout(300)
@pytest.mark.replica_failure("status 5")
def test_a_rolled_back_disk_is_rejected_permanently_and_nothing_is_lost(
    cluster: Cluster, case: Case, tmp_path: Path
) -> None:
    victim = wait_for_leader(cluster) if case.leader else 3
    observer, other = [replica.replica for replica in cluster.layout.replicas if replica.replica != victim]
    endpoint = cluster.layout.replica(observer).client
    copy = tmp_path / "copy"

    write(cluster, "first")
    if not case.running:
        cluster.stop(victim)
    shutil.copytree(data_directory(cluster, victim), copy)
    if not case.running:
        cluster.start(victim)
    write(cluster, "second")
    if case.running:
        # A quorum need not include both. The victim's probes tell the observer how far its disk has advanced.
        wait_caught_up(cluster)
        wait_until(lambda: admin.measure_links(cluster.layout.replica(victim).client).get(observer), "a probe's echo")
    cluster.stop(observer)
    write(cluster, "third")  # reaches only `victim` and `other`
    cluster.stop(other)
    cluster.stop(victim)

    shutil.rmtree(data_directory(cluster, victim))
    shutil.copytree(copy, data_directory(cluster, victim))
    cluster.start(observer, wait=False)
    with pytest.raises(ClusterError, match=rf"rolled back: .*older copy.*`synod member replace {victim}`"):
        cluster.start(victim)
    cluster.stop(observer)
    with pytest.raises(ClusterError, match=r"is an older copy of what this disk held.*: .*`synod member replace"):
        cluster.start(victim)  # even with no peer running

    cluster.start(observer, wait=False)
    cluster.start(other)
    assert has(cluster, "first")
    assert has(cluster, "second")
    assert has(cluster, "third")
    status = next(status for status in cluster.status() if status.replica == victim)
    assert "rolled back to an older copy: replace it" in status.problem
    assert counters_of(admin.metrics(endpoint))["synod_members_to_replace"] == 1

    if find_protocol(case.protocol).capabilities.reconfiguration:
        cluster.replace(victim)
        assert all(status.ready for status in cluster.wait_ready())
        wait_until(lambda: counters_of(admin.metrics(endpoint))["synod_members_to_replace"] == 0, "the alarm ends")
        write(cluster, "fourth")
        assert has(cluster, "third")


@pytest.mark.parametrize("case", [CASES["multipaxos"]], ids=["multipaxos"], indirect=False)
@pytest.mark.timeout(300)
def test_a_replica_killed_at_any_point_of_startup_restarts(cluster: Cluster) -> None:
    write(cluster, "first")
    for delay_s in (0.0, 0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.8, 1.0):
        cluster.kill(3)
        cluster.start(3, wait=False)
        time.sleep(delay_s)
    cluster.kill(3)
    cluster.start(3)
    write(cluster, "second")
    assert not any(status.problem for status in cluster.wait_ready())
