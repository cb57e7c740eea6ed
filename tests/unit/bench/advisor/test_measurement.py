"""`synod advise --measure`, with made-up runs in place of the benchmark."""

import json
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from bench.advisor import command
from bench.results import (
    Deployment,
    Failure,
    Latencies,
    RunResult,
    RunVerdict,
    Series,
    Summary,
    encode_histogram,
    new_histogram,
)
from deploy.emulation.topology import load_topology

pytestmark = pytest.mark.heavy

ARGUMENTS = "--for kv --workload writes --topology wan3 --clients ohio=3,virginia --measure --driver process"


def run_of(target, experiment, repetition, latency_ms):
    """Return a run in which Ohio takes half of ``latency_ms``, and the mean by share of clients is ``latency_ms``."""
    run = RunResult(
        id="run",
        experiment=experiment,
        repetition=repetition,
        deployment=Deployment(target="synod", label=target.label),
        verdict=RunVerdict(answer="ok"),
        measured_s=(3, 19),
        summary=Summary(operations=1010, mean_ms=latency_ms),
    )
    for region, factor, count in (("ohio", 0.5, 1000), ("virginia", 2.5, 10)):
        histogram = new_histogram()
        histogram.record_value(round(1e3 * factor * latency_ms), count)
        run.latencies.append(Latencies(region=region, kind="write", origin="sent", hdr=encode_histogram(histogram)))
        run.series.regions[region], run.series.region_mean_ms[region] = [1] * 19, [999.0] * 14 + [70.0] * 5
    return run


@pytest.fixture
def bench(invoke, monkeypatch):
    state = SimpleNamespace(runs=[], raft_loss={}, read=lambda directory: state)

    def measure(latencies_ms, arguments="--protocol multipaxos,raft --json"):
        def execute(suite, settings, **options):
            state.suite = suite
            for target in suite.targets:
                steady, loss = target.experiments
                state.runs += [run_of(target, steady, *pair) for pair in enumerate(latencies_ms[target.protocol])]
                state.runs.append(run_of(target, loss, 0, 70))
                for field, value in state.raft_loss.items() if target.protocol == "raft" else ():
                    setattr(state.runs[-1], field, value)

        monkeypatch.setattr(command, "execute", execute)
        monkeypatch.setattr(command, "read_results", state.read)
        return invoke(f"{ARGUMENTS} {arguments}", picture="--json" not in arguments)

    state.measure = measure
    return state


@pytest.mark.parametrize(
    ("raft_ms", "tied", "recommended"),
    [
        ([30, 31, 30], ["raft"], "raft"),
        ([20, 45, 30], ["raft", "multipaxos"], "multipaxos"),
        ([39, 39, 39], ["raft", "multipaxos"], "multipaxos"),
        ([50, 51, 50], ["multipaxos"], "multipaxos"),
    ],
)
def test_only_a_difference_beyond_the_noise_decides(bench, raft_ms, tied, recommended):
    advice = json.loads(bench.measure({"multipaxos": [40] * 3, "raft": raft_ms}).stdout)
    assert [entry["protocol"] for entry in advice["ranking"] if entry["tied"]] == tied
    assert advice["recommended"]["undecided"] == (raft_ms == [20, 45, 30])
    assert advice["recommended"]["protocol"] == recommended


@pytest.mark.parametrize(
    ("sdpaxos_ms", "recommended"),
    [([100, 222, 161], "multipaxos"), ([20, 150, 40], "multipaxos"), ([120] * 3, "multipaxos"), ([60] * 3, "sdpaxos")],
)
def test_a_drawback_needs_a_large_gain_beyond_the_noise(bench, sdpaxos_ms, recommended):
    result = bench.measure({"multipaxos": [129] * 3, "sdpaxos": sdpaxos_ms}, "--protocol multipaxos,sdpaxos --json")
    assert json.loads(result.stdout)["recommended"]["protocol"] == recommended


def test_a_candidate_that_another_beats_is_not_tied_with_a_noisy_fastest_one(bench):
    latencies_ms = {"fpaxos": [10, 60, 20], "raft": [40] * 3, "multipaxos": [50] * 3}
    advice = json.loads(bench.measure(latencies_ms, "--protocol multipaxos,raft,fpaxos --json").stdout)
    assert [entry["protocol"] for entry in advice["ranking"] if entry["tied"]] == ["fpaxos", "raft"]


def test_a_rough_prediction_wins_by_a_measurement(bench):
    result = bench.measure({"multipaxos": [129] * 3, "caspaxos": [60] * 3}, "--protocol multipaxos,caspaxos --json")
    recommended = json.loads(result.stdout)["recommended"]
    assert (recommended["protocol"], recommended["rough"]) == ("caspaxos", True)


def test_each_candidate_is_measured_on_its_own_placement(bench):
    arguments = "--topology wan5 --place --protocol multipaxos,mencius --json"
    advice = json.loads(bench.measure({"multipaxos": [40, 40], "mencius": [80, 80]}, arguments).stdout)
    shapes = [target.cluster for target in bench.suite.targets]
    measured = [entry["placement"] for entry in advice["ranking"][:2]]
    assert [list(load_topology(shape["topology"]).regions.replicas) for shape in shapes] == measured
    assert [shape["replicas"] for shape in shapes] == list(map(len, measured))


def test_the_best_few_differ_and_lose_the_leaders_region(bench):
    latencies_ms = {"multipaxos": [40, 40], "bodega": [80, 80]}
    output = bench.measure(latencies_ms, "--protocol raft,multipaxos,bodega --top 2 --leader virginia").output
    assert [target.protocol for target in bench.suite.targets] == ["multipaxos", "bodega"]
    assert [fault["region"] for fault in bench.suite.experiments[1].faults] == ["virginia"]
    assert "40.0 ms a call, measured" in output
    assert "afterwards a call took 70 ms" in output


@pytest.mark.parametrize(
    "damage",
    [
        {"verdict": RunVerdict(answer="violation")},
        {"verdict": RunVerdict(answer="unknown")},
        {"failure": Failure(reason="crashed")},
        {"series": Series()},
    ],
)
def test_a_bad_run_disqualifies_the_fastest(bench, damage):
    bench.raft_loss = damage
    result = bench.measure({"multipaxos": [40, 40], "raft": [10, 10]})
    assert (result.exit_code, json.loads(result.stdout)["recommended"]["protocol"]) == (1, "multipaxos")
    assert "no recommendation" in bench.measure({"raft": [10, 10]}, "--protocol raft").output


def test_runs_on_other_inputs_are_not_resumed(bench):
    latencies_ms, arguments = {"raft": [10, 10]}, "--protocol raft --json --into out"
    assert bench.measure(latencies_ms, arguments).exit_code == 0
    assert bench.measure(latencies_ms, arguments).exit_code == 0
    assert "choose another --into" in bench.measure(latencies_ms, f"{arguments} --topology wan5").output


@pytest.mark.parametrize("sampled", [(), (0,)], ids=["never", "once"])
def test_runs_that_lack_samples_of_a_call_name_no_winner(bench, monkeypatch, sampled):
    def with_slow_reads(directory):
        for run in bench.runs:
            is_raft = run.deployment.label.startswith("raft")
            if not is_raft or run.repetition in sampled:
                slow = run_of(run.deployment, run.experiment, run.repetition, 200 if is_raft else 400)
                run.latencies += [replace(entry, kind="read") for entry in slow.latencies]
        return bench

    monkeypatch.setattr(bench, "read", with_slow_reads)
    result = bench.measure({"multipaxos": [40] * 3, "raft": [40] * 3}, "--protocol multipaxos,raft --workload uniform")
    output = " ".join(result.output.split())
    assert "It is undecided against raft" in output
    assert "no samples of read" in output


@pytest.mark.parametrize(("multipaxos_rate", "recommended"), [(1000, "multipaxos"), (400, "raft")])
def test_an_overloaded_candidate_is_recommended_only_if_none_keeps_up(bench, monkeypatch, multipaxos_rate, recommended):
    def with_rates(directory):
        for run in bench.runs:
            run.summary.offered = 1000
            run.summary.throughput = 400 if run.deployment.label.startswith("raft") else multipaxos_rate
        return bench

    monkeypatch.setattr(bench, "read", with_rates)
    result = bench.measure({"multipaxos": [40] * 3, "raft": [10] * 3})
    advice = json.loads(result.stdout)
    assert [entry["protocol"] for entry in advice["ranking"] if entry["tied"]] == [recommended]
    assert (result.exit_code, advice["ranking"][0]["protocol"]) == (0, recommended)
    assert any("raft" in note and "served 40% of the offered load" in note for note in advice["notes"])
