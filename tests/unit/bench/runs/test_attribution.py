"""Tests of latency attribution, resource accounting and network verification."""

from types import SimpleNamespace

import psutil
import pytest

from bench.results import Stage
from bench.runs.attribution import (
    Reading,
    assign_client_shares,
    counters_between,
    critical_paths_ms,
    leader_of,
    quantile,
    quorum_of,
    resources_between,
    split_stages,
    stages_between,
)
from bench.runs.networks import compare
from bench.runs.process_usage import _machine_cpu_s
from deploy.configuration.layout import ClusterLayout, ReplicaLayout
from deploy.emulation.topology import load_topology
from replica.consensus.registry import BUILT_IN


def stage(name: str, mean_ms: float) -> Stage:
    return Stage(name=name, replica=1, count=10, mean_ms=mean_ms)


def split(round_trips_ms: list[float], *, decide: float = 10.0, sync: float = 1.0, quorum: int = 2) -> dict[str, float]:
    measured = {name: stage(name, 0.1) for name in ("queue", "batch", "apply")}
    measured |= {"decide": stage("decide", decide), "sync": stage("sync", sync), "total": stage("total", decide + 0.3)}
    return {
        result.name: result.mean_ms for result in split_stages(measured, round_trips_ms=round_trips_ms, quorum=quorum)
    }


def test_the_stages_sum_to_the_total():
    for round_trips in ([], [0.4, 3.0], [20.0, 30.0]):
        result = split(round_trips)
        total = result.pop("total")
        assert sum(result.values()) == pytest.approx(total), round_trips
        assert min(result.values()) >= 0


def test_the_network_stage_is_the_round_trip_that_completes_the_quorum():
    assert split([3.0, 9.0, 2.0, 8.0], quorum=3)["network"] == 3.0
    assert split([3.0, 9.0, 2.0, 8.0], quorum=2)["network"] == 2.0
    assert split([3.0], quorum=1)["network"] == 0.0


def test_a_slow_local_disk_counts_as_sync_and_a_slow_peer_as_quorum():
    assert split([0.5, 0.5], decide=10.0, sync=9.5)["sync"] == 9.5
    assert split([0.5, 0.5], decide=10.0, sync=0.5)["quorum"] == 9.0


def test_a_slow_probe_does_not_displace_a_measured_fsync():
    result = split([1.1, 1.5], decide=1.0, sync=0.5)
    assert (result["sync"], result["network"], result["quorum"]) == (0.5, 0.5, 0.0)


def paths(protocol: str, *, down: int = 0, regions: tuple[str, ...] = ("a", "b", "c")) -> dict[int, float]:
    probes = {1: {2: 10.0, 3: 50.0}, 2: {1: 10.0, 3: 60.0}, 3: {1: 50.0, 2: 60.0}}
    replicas = [ReplicaLayout(replica=number, peer="", client="", region=regions[number - 1]) for number in probes]
    readings = {number: Reading(replica=number, round_trips_ms=probes[number]) for number in probes.keys() - {down}}
    return critical_paths_ms(
        ClusterLayout(cluster="c", driver="process", protocol=protocol, replicas=replicas), readings
    )


@pytest.mark.parametrize(("protocol", "network_ms"), [("raft", 10), ("bodega", 50), ("chain", 60), ("abd", 20)])
def test_the_network_stage_follows_the_critical_path_of_the_protocol(protocol, network_ms):
    stages = stages_between(reading(0, 0.0), reading(10, 1.0), quorum=2, path_ms=paths(protocol)[1])
    assert {part.name: part.mean_ms for part in stages}["network"] == network_ms


def test_every_protocol_has_a_critical_path_unless_a_replica_is_down():
    for protocol in sorted(set(BUILT_IN) - {"null"}):
        assert 0 <= paths(protocol)[3] <= 120, protocol
        assert 0 <= paths(protocol, regions=("", "", ""))[3] <= 120, protocol
        assert paths(protocol, down=2) == {}


def test_the_quorum_size_is_q2_or_a_majority():
    assert quorum_of({}, 5) == 3
    assert quorum_of({"q2": 2}, 5) == 2


def reading(count: float, seconds: float, **fields) -> Reading:
    buckets = {
        f"synod_stage_{name}_seconds": {0.001: 0.0, 0.01: count, float("inf"): count} for name in ("decide", "total")
    }
    values = {f"{name}_sum": seconds for name in buckets}
    return Reading(replica=1, values={**values, **fields}, buckets=buckets)


def test_stages_cover_only_the_interval_between_readings():
    result = {s.name: s for s in stages_between(reading(10, 5.0), reading(30, 5.1), quorum=2)}
    assert result["total"].count == 20
    assert result["total"].mean_ms == pytest.approx(5.0)
    assert 1 < result["total"].p50_ms < 10


@pytest.mark.parametrize(("protocol", "shares"), [("epaxos", [0.2, 0.2, 0.6]), ("multipaxos", [0, 0, 0])])
def test_a_replica_gets_the_share_of_the_clients_that_are_nearest_to_it(protocol, shares):
    regions = {1: "ohio", 2: "ohio", 3: "california"}
    replicas = [ReplicaLayout(replica=replica, client="", peer="", region=at) for replica, at in regions.items()]
    layout = ClusterLayout(cluster="", driver="process", protocol=protocol, replicas=replicas, topology="wan5")
    stages = [Stage(name="total", replica=replica, count=10) for replica in regions]
    assign_client_shares(stages, layout, {"ohio": 0.3, "virginia": 0.1, "california": 0.1, "japan": 0.5})
    assert [stage.client_share for stage in stages] == pytest.approx(shares)


def test_a_replica_that_served_no_client_has_no_stages():
    assert stages_between(reading(10, 5.0), reading(10, 5.0), quorum=2) == []


def test_resource_usage_is_the_difference_between_readings():
    before = Reading(replica=2, cpu_user_s=1.0, values={"synod_peer_sent_bytes_total": 100.0})
    now = Reading(
        replica=2, role="leader", cpu_user_s=3.0, memory_bytes=7, values={"synod_peer_sent_bytes_total": 350.0}
    )
    result = resources_between(before, now)
    assert (result.name, result.role, result.cpu_user_s, result.memory_bytes) == ("replica 2", "leader", 2.0, 7)
    assert (result.network_sent_bytes, result.network_received_bytes) == (250, 0)


def test_protocol_counters_exclude_gauges_with_the_same_prefix():
    before = Reading(replica=1, values={"synod_protocol_fast": 5.0, "synod_protocol_queued": 9.0})
    now = Reading(
        replica=1,
        values={
            "synod_protocol_fast": 8.0,
            "synod_protocol_slow": 2.0,
            "synod_protocol_queued": 1.0,
            "synod_protocol_in_flight": 3.0,
            "synod_turns": 70.0,
        },
    )
    assert counters_between(before, now) == {"fast": 3, "slow": 2}


def test_a_leader_is_named_by_region_only_if_it_is_unique():
    follower = Reading(replica=1, region="ohio")
    one, other = Reading(replica=2, region="virginia", leads=True), Reading(replica=3, leads=True)
    assert leader_of([follower, one]) == "virginia"
    assert leader_of([follower, other]) == "replica 3"
    assert leader_of([one, other]) == ""
    assert leader_of([follower]) == ""


def test_a_quantile_lies_within_its_bucket():
    assert quantile({0.001: 50.0, 0.01: 100.0, float("inf"): 100.0}, 0.5) == pytest.approx(0.001)
    assert quantile({0.001: 50.0, 0.01: 100.0, float("inf"): 100.0}, 0.75) == pytest.approx(0.0055)
    assert quantile({0.001: 0.0, float("inf"): 10.0}, 0.5) == 0.001, "beyond the last bound nothing is known"
    assert quantile({}, 0.5) == 0.0


# ----------------------------------------------------------------------------------------------------------- networks


def test_a_network_within_ten_percent_or_two_milliseconds_is_in_tolerance():
    topology = load_topology("wan3")
    result = compare(
        topology, {("ohio", "virginia"): [12.0, 12.2, 99.0]}, {("california", "ohio"): [55.0]}, name="wan3", shaper="x"
    )
    assert result.as_declared
    assert [(link.one, link.declared_ms, link.achieved_ms, link.client) for link in result.links] == [
        ("ohio", 10.5, 12.2, False), ("california", 50.6, 55.0, True)
    ]  # fmt: skip


def test_links_out_of_tolerance_are_named():
    topology = load_topology("wan3")
    result = compare(topology, {("ohio", "virginia"): [13.0]}, {("california", "ohio"): []}, name="wan3", shaper="x")
    assert not result.as_declared
    assert "ohio and virginia a round trip takes 13.0 ms instead of 10.5 ms" in result.problems[0]
    assert "clients in california and ohio no round trip could be measured" in result.problems[1]


def test_without_a_topology_the_expected_round_trip_is_zero():
    assert compare(None, {("", ""): [0.4]}, {("", ""): [0.7]}, name="", shaper="none").as_declared


def test_niced_cpu_time_counts_as_machine_user_time(monkeypatch):
    monkeypatch.setattr(psutil, "cpu_times", lambda: SimpleNamespace(user=3.0, nice=2.0, system=1.0))
    assert _machine_cpu_s() == (5.0, 1.0)
    monkeypatch.setattr(
        psutil, "cpu_times", lambda: SimpleNamespace(user=3.0, system=1.0)
    )  # some platforms have no nice time
    assert _machine_cpu_s() == (3.0, 1.0)
