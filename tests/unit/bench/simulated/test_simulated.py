"""Tests of benchmarks in virtual time, and of their cost calibration."""

import random
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from bench.calibration.simulation_costs import ClientSample, ReplicaSample, fit
from bench.report import experiments_of
from bench.report.convergence import convergence_rows
from bench.results import decode_histogram, read_results
from bench.runs.runner import Settings, run_suite
from bench.simulated.costs import Costs, load_costs
from bench.simulated.replica import SimulationLimit
from bench.simulated.simulation import Simulation
from bench.suites.config import ClusterShape, HistoryOptions, TargetEntry, load_suite
from bench.targets import TargetError, find_target
from bench.targets.simulated import COSTS_VARIABLE
from bench.verdicts.linearizability import check_history
from bench.workloads.config import parse_workload
from deploy.emulation.topology import load_topology
from replica.consensus.registry import find_protocol
from tests.unit.bench.simulated.simulated_support import WRITES, load, simulation

pytestmark = pytest.mark.heavy


def read_latencies_ms(protocol="multipaxos", faults=(), **shape):
    """Return the mean latency of reads in the regions of `offices` that have a replica, the leader's first."""
    cluster = simulation(protocol, topology="offices", **shape)
    assert cluster.place_leader(cluster.topology.regions.names[0])
    _, results, window = load(cluster, WRITES | {"writes": 0.0}, in_flight=1, seconds=2, warm_up_s=1, faults=faults)
    return [1000 * window.measured_s / each.measured.operations for each in results[:3]]


@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
def test_distant_clients_read_at_their_own_follower(protocol):
    at_followers, at_leader = read_latencies_ms(protocol), read_latencies_ms(protocol, simulated={"leader_reads": 1})
    assert at_followers[0] == pytest.approx(at_leader[0], rel=0.1)
    assert all(near < 0.8 * far for near, far in zip(at_followers[1:], at_leader[1:], strict=True))


def test_stale_reads_stay_in_the_clients_region():
    assert max(read_latencies_ms(consistency="stale", simulated={"throttle": 100})) < 11


@pytest.mark.parametrize("kind", ["kill", "pause", "partition"])
def test_reads_fall_back_from_a_failed_follower_to_the_leader(kind):
    at_leader = read_latencies_ms(simulated={"leader_reads": 1})
    assert read_latencies_ms(faults=(f"0.1s {kind} 3",))[2] == pytest.approx(at_leader[2], rel=0.25)


def test_a_simulated_run_is_deterministic():
    first, second = (load(simulation()) for _ in range(2))
    assert first[0] == second[0]
    assert first[0].operations > 100
    assert [each.measured for each in first[1]] == [each.measured for each in second[1]]


def test_a_throttle_limits_each_callers_rate_but_adds_no_latency():
    summary, _, _ = load(simulation(simulated={"throttle": 100}), in_flight=2)
    assert summary.throughput == pytest.approx(200, rel=0.05)
    assert summary.mean_ms < 5


def test_write_latency_follows_from_the_costs():
    quick = Costs()
    slow = msgspec.structs.replace(quick, sync_s=quick.sync_s + 0.01)
    without, _, _ = load(simulation(costs=quick), in_flight=1)
    with_it, _, _ = load(simulation(costs=slow), in_flight=1)
    # The leader and a follower sync at the same time.
    assert with_it.mean_ms - without.mean_ms == pytest.approx(10.0, abs=1.0)
    not_durable, _, _ = load(simulation(costs=slow, durability="none"), in_flight=1)
    assert not_durable.mean_ms < without.mean_ms


def test_leader_load_grows_with_the_cluster_size():
    few, _, _ = load(simulation(replicas=3), in_flight=64)
    cluster = simulation(replicas=25)
    many, _, _ = load(cluster, in_flight=64)
    assert many.throughput < 0.6 * few.throughput
    used = {each.role: each.cpu_user_s for each in cluster.resources}
    assert used["leader"] > 5 * used["follower"]
    assert len({digest for _, digest in cluster.digests().values()}) == 1


def test_wan_write_latency_matches_the_topology():
    cluster = simulation(replicas=5, topology="wan5")
    _, result, _ = load(cluster, in_flight=1, seconds=4.0, warm_up_s=0.5)
    topology = cluster.topology
    assert topology is not None
    regions = topology.regions.names
    leader = regions[cluster.leader - 1]
    quorum_ms = sorted(topology.round_trip(leader, other) for other in regions if other != leader)[1]
    for region, each in zip(regions, result, strict=True):
        histogram = decode_histogram(each.measured.histograms["write"]["sent"])
        predicted_ms = topology.round_trip(region, leader) + quorum_ms
        assert histogram.get_mean_value() / 1e3 == pytest.approx(predicted_ms, abs=3.0), region
    network = cluster.network()
    assert network is not None
    assert network.shaper == "simulated"
    assert network.as_declared


@pytest.mark.parametrize("region", ["virginia", "california"])
@pytest.mark.parametrize("protocol", ["multipaxos", "raft"])
def test_a_leader_is_placed_and_stays_there(protocol, region):
    cluster = simulation(protocol, topology="wan3")
    cluster.place_leader(region)
    load(cluster, in_flight=3, seconds=1.0)
    assert cluster.led_by == [region, region]


def test_a_placed_leader_stays_despite_a_concurrent_campaign():
    slow = {"heartbeat_s": 0.25, "election_timeout_min_s": 2.0, "election_timeout_max_s": 4.0, "retransmit_s": 0.75}
    for seed in (1, 2, 3):
        shape = ClusterShape(replicas=3, topology="wan3", options=slow)
        cluster = Simulation(
            find_protocol("multipaxos"), shape, topology=load_topology("wan3"), costs=Costs(), seed=seed
        )
        cluster.start()
        assert cluster.place_leader("ohio")
        load(cluster, in_flight=3, seconds=0.5, warm_up_s=4.0)
        assert cluster.led_by == ["ohio", "ohio"]


def test_protocol_counters_are_summed_over_the_measurement_interval():
    cluster = simulation("epaxos", topology="wan3")
    alone, _, _ = load(cluster, {**WRITES, "conflict": {"percent": 0.0}}, in_flight=1, seconds=2.0)
    assert cluster.counters["fast"] == pytest.approx(alone.operations, rel=0.1)
    assert not cluster.counters.get("slow")
    load(cluster, {**WRITES, "conflict": {"percent": 100.0}}, in_flight=1, seconds=2.0)
    assert cluster.counters["slow"] > cluster.counters["fast"]


@pytest.mark.parametrize("protocol", ["kpaxos", "vpaxos", "wankeeper"])
def test_migrated_keys_are_served_locally(protocol):
    cluster = simulation(protocol, topology="wan3", options={} if protocol == "kpaxos" else {"f_z": 0})
    used = {"name": "local", "writes": 1.0, "keys": 15, "locality": {"kind": "uniform", "deviation": 0.05}}
    load(cluster, used, loop="open", rate=90.0, seconds=6.0)
    _, result, _ = load(cluster, used, loop="open", rate=90.0, seconds=0.5)
    slowest = max(decode_histogram(each.measured.histograms["write"]["sent"]).max_value for each in result) / 1e3
    assert slowest > 50.0 if protocol == "kpaxos" else slowest < 5.0
    assert bool(cluster.counters["forwarded"]) == (protocol == "kpaxos")


@pytest.mark.parametrize("protocol", ["multipaxos", "null"])
@pytest.mark.parametrize("sync_mode", ["inline", "thread"])
def test_simulated_histories_are_checked_like_real_ones(tmp_path: Path, protocol, sync_mode):
    cluster = simulation(protocol, 1 if protocol == "null" else 3, sync_mode=sync_mode)
    mix = {"name": "mix", "keys": 20, "mix": {"read": 0.4, "write": 0.4, "transaction": 0.2}, "group": 4}
    _, result, window = load(cluster, mix, fraction=1.0, preload=True, in_flight=16, seconds=0.1)
    assert result[0].loaded.operations
    verdict = check_history(
        [("client", result[0].recording)],
        loaded=[("loader", result[0].loaded)],
        start=window.start,
        total=result[0].measured.total,
        stale=False,
        revisions="all",
        options=HistoryOptions(fraction=1.0),
        faults=[],
        directory=tmp_path,
        run_id="x",
        attributes={},
    )
    assert verdict.answer == "ok", verdict.reason
    assert verdict.operations > 100
    assert verdict.sampled == pytest.approx(len(result[0].recording.operations) / result[0].measured.total)
    assert verdict.operations == len(result[0].recording.operations) + len(result[0].loaded.operations)


def test_an_open_loop_offers_the_configured_rate():
    summary, _, _ = load(simulation(), loop="open", rate=400.0, arrivals="constant", seconds=1.0)
    assert summary.offered == pytest.approx(400, abs=5)
    assert summary.throughput == pytest.approx(400, abs=10)


def test_an_interrupt_aborts_a_run():
    cluster = simulation()
    threading.Timer(0.2, cluster.interrupt).start()
    with pytest.raises(SimulationLimit, match="interrupted"):
        load(cluster, seconds=3600.0)


def test_the_simulated_target_reports_its_costs_and_rejects_faults(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    target = find_target("simulated")(TargetEntry(target="simulated"), ClusterShape(replicas=9))
    described = target.describe()
    assert (described.simulated, described.label, described.replicas) == (True, "multipaxos, simulated", 9)
    assert described.node["costs"]["sync_s"] == Costs().sync_s
    assert "not calibrated on this machine" in target.note()
    assert f"sync {Costs().sync_s * 1e6:.4g}" in target.note()
    workload = parse_workload(WRITES)
    assert "do not support faults" in target.refusal(workload, [{"kind": "add"}])
    assert target.refusal(workload, []) == ""


# --------------------------------------------------------------------------------------------------------------- costs


def test_the_fit_recovers_known_costs():
    true = Costs(turn_s=50e-6, frame_s=80e-6, message_s=5e-6, apply_s=2e-6, serve_s=1e-6, byte_s=2e-9)
    draw = random.Random(5)
    samples = []
    for _ in range(24):
        turns, frames, messages = draw.uniform(100, 1000), draw.uniform(200, 3000), draw.uniform(300, 9000)
        applied, size, commits = draw.uniform(200, 60_000), draw.uniform(1e5, 4e7), draw.uniform(80, 300)
        served = applied if draw.random() < 0.4 else 0.0
        spent = turns * true.turn_s + frames * true.frame_s + messages * true.message_s + commits * true.commit_s
        spent += applied * true.apply_s + served * true.serve_s + size * true.byte_s
        samples.append(
            ReplicaSample(
                cpu_s=spent + 0.08,  # idle CPU time
                iterations=turns,
                frames=frames,
                messages=messages,
                applied=applied,
                served=served,
                bytes=size,
                commits=commits,
            )
        )
    clients = [
        ClientSample(cpu_s=frames * 90e-6 + operations * 5e-6, frames=frames, operations=operations)
        for frames, operations in ((500, 500), (300, 30_000), (900, 2000))
    ]
    result = fit(samples, clients, [0.002, 0.001, 0.004], true.frame_s)
    for name in ("turn_s", "frame_s", "message_s", "apply_s", "serve_s", "byte_s", "commit_s"):
        assert getattr(result, name) == pytest.approx(getattr(true, name), rel=0.02), name
    assert result.client_frame_s == pytest.approx(90e-6)
    assert result.client_operation_s == pytest.approx(5e-6)
    assert result.sync_s == 0.002
    assert result.misfit < 0.01
    assert result.measured


def test_fitting_no_samples_is_an_error():
    with pytest.raises(ValueError, match="nothing was measured"):
        fit([], [], [], 0.0)


def test_costs_are_read_from_a_file_and_a_corrupt_one_is_rejected(tmp_path, monkeypatch):
    path = tmp_path / "costs.json"
    assert load_costs(path) == Costs()
    path.write_bytes(msgspec.json.encode(Costs(sync_s=0.123)))
    assert load_costs(path).sync_s == 0.123
    path.write_text("{")
    with pytest.raises(ValueError, match=r"costs\.json"):
        load_costs(path)
    monkeypatch.setenv("SYNOD_BENCH_COSTS", str(path))
    with pytest.raises(TargetError, match=r"costs\.json"):
        find_target("simulated")(TargetEntry(target="simulated"), ClusterShape())


@pytest.mark.slow
async def test_remote_objects_migrate_home_within_a_minute(tmp_path, monkeypatch):
    monkeypatch.setenv(COSTS_VARIABLE, str(tmp_path / "none.json"))
    shipped = load_suite("locality")
    (moving,) = [each for each in shipped.experiments if each.name == "moving"]
    (wpaxos,) = [each for each in shipped.targets if each.protocol == "wpaxos"]
    assert moving.sweep is not None
    half = msgspec.structs.replace(
        moving,
        sweep=msgspec.structs.replace(moving.sweep, values=[0.05]),
        # Half as many of both: each object is used as often.
        changes={**moving.changes, "keys": 150},
        load=msgspec.structs.replace(moving.load, rate=25.0),
    )
    suite = msgspec.structs.replace(
        shipped,
        experiments=[half],
        targets=[msgspec.structs.replace(wpaxos, target="simulated")],
        repetitions=1,
    )
    watcher: Any = SimpleNamespace(**dict.fromkeys(("planned", "started", "ended", "message"), lambda *_: None))
    await run_suite(suite, Settings(directory=tmp_path / "results", ceilings=False), watcher)
    (view,) = experiments_of(read_results(tmp_path / "results"))
    point = view.at("wpaxos", 0.05)
    assert point is not None
    assert [run.verdict.answer for run in point.runs] == ["ok"]
    rows = convergence_rows(point)
    assert {row.region for row in rows} == set(load_topology("wan5").regions.names)
    for row in rows:
        assert row.last.mean <= row.first.mean / 2, row
        assert row.declared_ms is not None
        assert row.declared_ms < row.last.mean, row


def test_lease_reads_and_local_reads_need_no_quorum():
    def slowest_read_ms(protocol, **shape):
        cluster = simulation(protocol, topology="wan3", **shape)
        assert cluster.place_leader(cluster.topology.region_of(0))
        return load(cluster, WRITES | {"writes": 0.0}, in_flight=1, warm_up_s=0.5)[0].max_ms

    leased = {"options": {"lease_s": 0.4}}
    by_quorum_ms = slowest_read_ms("raft", simulated={"leader_reads": 1}, **leased)
    assert slowest_read_ms("raft", consistency="lease", **leased) < by_quorum_ms - 5
    assert slowest_read_ms("bodega") < 5


@pytest.mark.parametrize("setting", [{"node": {"reads": "log"}}, {"driver": "docker"}, {"shaping": "none"}], ids=str)
def test_a_setting_that_the_simulation_cannot_honour_is_refused(setting):
    target = find_target("simulated")(TargetEntry(target="simulated"), ClusterShape(**setting))
    assert f"cluster.{next(iter(setting))}" in target.refusal(parse_workload(WRITES), [])


def test_without_batching_every_read_costs_its_own_round():
    cluster = simulation(simulated={"one_by_one": 1})
    load(cluster, WRITES | {"writes": 0.0}, in_flight=16, seconds=0.05, warm_up_s=0.0)
    requests = cluster.replicas[cluster.leader]._grants.take_token() - 1
    assert requests == sum(client._next_read - 1 for client in cluster._clients.values()) > 16


def test_an_exception_in_a_protocol_fails_only_its_run_and_names_the_line(tmp_path):
    (tmp_path / "broken.py").write_text(
        "from msgspec.structs import replace\n"
        "from replica.consensus.raft import PROTOCOL as RAFT\n"
        "PROTOCOL = replace(RAFT, create=lambda context, options: context.missing)\n"
    )
    entry = TargetEntry(target="simulated", protocol=f"{tmp_path}/broken.py:PROTOCOL")
    with pytest.raises(TargetError, match=r"AttributeError: .*missing.*broken\.py:3"):
        find_target("simulated")(entry, ClusterShape()).start(tmp_path)
