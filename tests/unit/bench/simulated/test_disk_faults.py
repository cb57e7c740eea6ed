"""Hung and slow disks in simulated benchmarks, and the targets that refuse them."""

import pytest

from bench.load.measurements import longest_pause
from bench.simulated.costs import Costs
from bench.suites.config import ClusterShape, TargetEntry
from bench.targets import find_target
from bench.verdicts.agreement import compare
from bench.workloads.config import parse_workload
from tests.unit.bench.simulated.simulated_support import WRITES, load, simulation

MIXED = {**WRITES, "writes": 0.5}


@pytest.mark.heavy
@pytest.mark.parametrize(
    ("protocol", "sync_mode", "fault"),
    [
        ("multipaxos", "thread", "hung-disk leader"),
        ("multipaxos", "inline", "hung-disk leader"),
        ("raft", "auto", "slow-disk leader 2s"),
        pytest.param("mencius", "thread", "hung-disk 1", marks=pytest.mark.slow),
        ("epaxos", "thread", "hung-disk 1"),
    ],
)
def test_a_simulated_cluster_serves_again_while_one_disk_is_stalled(protocol, sync_mode, fault):
    cluster = simulation(protocol, costs=Costs(sync_s=0.02), sync_mode=sync_mode)
    _, results, _ = load(cluster, MIXED, seconds=7.0, in_flight=2, faults=(f"0.5s {fault} for 6s",))
    (event,) = cluster.fault_events
    assert (event.at_s, event.until_s, event.error) == (0.5, pytest.approx(6.5), "")
    start, end = longest_pause([result.measured for result in results], event.at_s, event.until_s)
    assert 0.5 < end - start < 4
    assert compare(cluster.replica_digests())[0]


def test_simulated_clients_leave_a_blocked_leader_soon_after_the_election():
    cluster = simulation(costs=Costs(sync_s=0.02), sync_mode="inline")
    _, results, _ = load(cluster, MIXED, seconds=4.0, in_flight=2, faults=("0.5s hung-disk leader for 3.2s",))
    start, end = longest_pause([result.measured for result in results], 0.5, 3.7)
    assert 0.4 < end - start < 1.5


def test_nothing_completes_while_all_simulated_disks_hang():
    cluster = simulation(costs=Costs(sync_s=0.02), sync_mode="thread")
    faults = ("0.5s hung-disk 1", "0.5s hung-disk 2", "0.5s hung-disk 3", "4.5s heal")
    _, results, _ = load(cluster, seconds=5.0, faults=faults)
    assert longest_pause([result.measured for result in results], 0.5, 4.5) == pytest.approx((0.5, 4.5), abs=0.1)


@pytest.mark.parametrize(
    ("target", "shape", "kind", "refusal"),
    [
        ("synod", {}, "hung-disk", "no seccomp"),
        ("synod", {}, "slow-disk", ""),
        ("synod", {"durability": "none"}, "hung-disk", "durability = sync"),
        ("etcd", {}, "slow-disk", "no seccomp"),
        ("etcd", {"driver": "docker"}, "hung-disk", "--driver process"),
        ("simulated", {}, "hung-disk", ""),
    ],
)
def test_a_target_that_cannot_inject_a_disk_fault_says_why(monkeypatch, target, shape, kind, refusal):
    monkeypatch.setattr("bench.targets.clusters.unsupported_reason", lambda: "no seccomp")
    monkeypatch.setattr("bench.targets.clusters.check_driver", lambda *_shape, **_image: None)
    monkeypatch.setattr("bench.targets.etcd.installed_version", lambda: "3.5.16")
    fault = {"at_s": 1, "kind": kind, "replica": 1, "delay_ms": 5 * (kind == "slow-disk")}
    reason = find_target(target)(TargetEntry(target=target), ClusterShape(**shape)).refusal(
        parse_workload(WRITES), [fault]
    )
    assert refusal in reason
    assert bool(reason) == bool(refusal)
