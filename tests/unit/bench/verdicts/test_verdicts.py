"""Tests that verdicts catch misordered conflicts and divergence, and report what was not checked."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import numpy as np
import pytest

from bench.load.measurements import LatencyCollector, Window, merge
from bench.report import experiments_of
from bench.report.compare import Comparison, Side
from bench.report.compare import compare as compare_sides
from bench.report.formatting import fault_lines, gap_text, interval, ratio_text
from bench.results import FaultEvent, Manifest, ResultSet, RunResult, RunVerdict, read_results
from bench.runs.planning import COMPETITORS_MIN, plan_suite
from bench.runs.runner import Settings, run_suite
from bench.suites.config import SuiteError, parse_suite
from bench.verdicts.agreement import ReplicaDigest, compare, describe_difference, split_outliers
from bench.verdicts.summary import UNCHECKED, WRONG, summarize
from bench.workloads.config import parse_workload
from bench.workloads.sampling import KeySample, contended_keys
from replica.kv.operations import KeyValue
from tests.unit.bench.result_fixtures import run_result, write_results

HALF = {"keys": 200, "writes": 1.0, "conflict": {"percent": 50.0}}


async def measured(tmp_path: Path, protocol: str, **experiment: Any) -> list[RunResult]:
    """The runs of one simulated experiment with half of the writes in conflict, and the default sample."""
    suite = parse_suite(
        {
            "name": "x",
            "repetitions": 1,
            "targets": [{"target": "simulated", "protocol": protocol}],
            "experiments": [
                {
                    "name": "x",
                    "workload": "conflict",
                    "changes": {"conflict.percent": 50.0},
                    "load": {"in_flight": 12, "seconds": 0.2, "warm_up_s": 0.1},
                    **experiment,
                }
            ],
        }
    )
    progress: Any = SimpleNamespace(**dict.fromkeys(("planned", "started", "ended", "message"), lambda *_: None))
    await run_suite(suite, Settings(directory=tmp_path / "results", ceilings=False), progress)
    return read_results(tmp_path / "results").runs


@pytest.mark.heavy
async def test_misordered_conflicts_are_caught_by_the_history_and_the_digests(tmp_path):
    path = tmp_path / "broken.py"
    path.write_text(
        "from replica.consensus.epaxos.planted import planted\nPROTOCOL = planted('executes ignoring dependencies')\n"
    )
    [run] = await measured(tmp_path, f"{path}:PROTOCOL")
    assert run.verdict.answer == "violation"
    assert run.verdict.digests == "differ"
    assert "differs from" in run.verdict.digest_detail


@pytest.mark.heavy
@pytest.mark.parametrize("protocol", ["epaxos", "wpaxos", "abd"])
async def test_replicas_of_a_correct_protocol_without_total_order_agree(tmp_path, protocol):
    [run] = await measured(tmp_path, protocol)
    assert run.verdict.answer == "ok", run.verdict.reason
    assert run.verdict.digests == "agree", run.verdict.digest_detail
    assert run.verdict.sampled > 0.4, "the key that half of the writes go to is checked"


@pytest.mark.heavy
async def test_repetitions_of_a_simulation_differ(tmp_path):
    one, other = await measured(tmp_path, "multipaxos", repetitions=2, cluster={"topology": "edge"})
    assert one.seed != other.seed
    assert one.latencies != other.latencies


# ------------------------------------------------------------------------------------------------------------- sampling


@pytest.mark.parametrize(
    ("table", "most"),
    [
        ({"conflict": {"percent": 5.0, "keys": 1}}, [0]),
        ({"distribution": {"kind": "zipfian", "scramble": False}}, [0, 1]),
        ({"distribution": {"kind": "normal", "mean": 0.25}}, [250]),
        ({"distribution": {"kind": "exponential"}}, [0]),
        ({"distribution": {"kind": "uniform"}}, []),
    ],
)
def test_contended_keys_are_in_every_sample(table, most):
    workload = parse_workload({"keys": 1000, **table})
    assert contended_keys(workload) == most
    for seed in range(20):
        assert all(KeySample(workload, seed, 0.002).holds(np.array(most, dtype=np.int64)))
        assert not any(KeySample(workload, seed, 0.0).holds(np.array(most, dtype=np.int64)))


def test_keys_at_region_boundaries_are_in_every_sample():
    workload = parse_workload({"keys": 1000, "locality": {"deviation": 0.1}})
    assert contended_keys(workload, regions=2) == [500]
    assert contended_keys(workload, regions=5) == [200, 400]


def test_a_conflict_workload_gets_several_clients():
    table = {"name": "x", "targets": [{"protocol": "epaxos"}], "experiments": [{"name": "x", "workload": "conflict"}]}
    assert {plan.clients for plan in plan_suite(parse_suite(table)).plans} == {COMPETITORS_MIN}
    table["experiments"] = [{"name": "x", "workload": "conflict", "load": {"in_flight": 1}}]
    assert {plan.clients for plan in plan_suite(parse_suite(table)).plans} == {1}


# ----------------------------------------------------------------------------------------------------------- divergence


def item(value: bytes, revision: int) -> KeyValue:
    return KeyValue(b"k", value, 1, revision, revision)


def test_diverged_replicas_are_named_with_the_first_differing_revision():
    same = {b"a": item(b"x", 1), b"b": item(b"old", 7)}
    message = describe_difference(
        {1: same, 2: {**same, b"b": item(b"new", 9), b"c": item(b"z", 12)}, 3: same}, ordered=True
    )
    assert message == (
        "replica 2 differs from replicas 1 and 3 from revision 7 on, at key 'b': replica 2 has 'new' (revision 9), "
        "replicas 1 and 3 have 'old' (revision 7) (2 keys differ)"
    )


def test_without_total_order_the_first_differing_key_is_named():
    message = describe_difference({1: {b"a": None}, 2: {b"a": item(b"x", 0)}, 3: {b"a": None}}, ordered=False)
    assert (
        message
        == "replica 2 differs from replicas 1 and 3 at key 'a': replica 2 has 'x', replicas 1 and 3 have nothing"
    )
    assert describe_difference({1: {b"a": None}, 2: {b"a": None}}, ordered=False) == ""


def test_states_are_compared_only_at_the_same_frontier():
    assert compare({1: ReplicaDigest(5, "d"), 2: ReplicaDigest(5, "d")})[0] is True
    assert compare({1: ReplicaDigest(5, "d"), 2: ReplicaDigest(5, "e")})[0] is False
    same, message = compare({1: ReplicaDigest(5, "d"), 2: ReplicaDigest(4, "e")})
    assert same is None
    assert "replica 2 at 4" in message
    assert compare({1: ReplicaDigest(5, "d", "p"), 2: ReplicaDigest(5, "e", "q")})[0] is None
    assert split_outliers({1: "x", 2: "y", 3: "y"}) == ([1], [2, 3])


# -------------------------------------------------------------------------------------------------------------- summary


def result_set(*verdicts: RunVerdict) -> ResultSet:
    runs = [run_result("x", "a", repetition=place, verdict=verdict) for place, verdict in enumerate(verdicts)]
    return ResultSet(path=Path(), manifest=Manifest(name="x"), runs=runs, missing=[], problems=[])


def test_an_unchecked_run_has_its_own_exit_status():
    fine = RunVerdict(answer="ok", digests="agree")
    sentence, status = summarize(result_set(fine, RunVerdict(reason="no operation was recorded")))
    assert status == UNCHECKED
    assert "1 could not be checked" in sentence
    assert "no operation was recorded" in sentence
    undecided = RunVerdict(reason="the budget ran out", operations=900, digests="agree")
    assert summarize(result_set(undecided))[1] == UNCHECKED
    assert summarize(result_set(fine, RunVerdict(digests="agree")))[1] == 0
    assert summarize(result_set(RunVerdict(answer="not applicable")))[1] == 0
    assert summarize(result_set(RunVerdict(digests="differ", digest_detail="replica 2 differs")))[1] == WRONG


async def test_an_invalid_deployment_is_rejected_before_anything_starts(tmp_path):
    for cluster, message in (
        ({"options": {"q1": 9}}, "a quorum of 9 is not possible among 3"),
        ({"options": {"windows": 1}}, "no such option"),
        ({"node": {"storage": {"no_such": 1}}}, "no_such"),
    ):
        table = {"name": "x", "targets": [{"protocol": "fpaxos"}], "experiments": [{"name": "x", "cluster": cluster}]}
        progress: Any = None  # any progress event would raise
        suite = parse_suite(table)
        with pytest.raises(SuiteError, match=message):
            await run_suite(suite, Settings(directory=tmp_path / "results"), progress)
        assert not (tmp_path / "results").exists()


def test_a_fault_during_warm_up_is_flagged():
    early = FaultEvent(at_s=0.5, kind="kill", replica=1, detail="kill 1")
    run = run_result("x", "a", faults=[early, FaultEvent(at_s=2.0, kind="heal")])
    assert run.early_faults == [early]
    assert "excluding kill 1 at 0.5 s, in the warm-up of 1 s" in gap_text(run)


def test_a_failover_without_a_fault_is_reported():
    run = run_result("x", "a")
    assert fault_lines(run) == []
    run.summary.failovers, run.summary.leader_probes = 2, 3
    assert fault_lines(run) == ["a: client failovers without a fault: 2; probes for a new leader: 3"]


def test_late_faults_and_unfinished_stalls_are_flagged(tmp_path):
    late = FaultEvent(at_s=6.1, kind="kill", detail="kill leader")
    run = run_result("x", "a", faults=[late])
    assert run.late_faults == [late]
    assert "excluding kill leader at 6.1 s, after the measurement interval" in gap_text(run)
    down = msgspec.structs.replace(run.summary, gap_s=1.4, gap_open=True)
    run = run_result("x", "a", faults=[FaultEvent(at_s=4.6, kind="kill")], summary=down)
    assert "1,400 ms or more: the stall outlasted the measurement interval" in gap_text(run)
    [view] = experiments_of(read_results(write_results(tmp_path, [run])))
    assert "stalled at end of run" in view.points[0].flags()
    ended = msgspec.structs.replace(down, gap_open=False)
    assert "or more" not in gap_text(run_result("x", "a", faults=run.faults, summary=ended))


def test_a_generator_reports_whether_its_longest_gap_is_open():
    window = Window(start=0.0, measured_from=0.0, measured_to=10.0, end=10.0)
    for ends, gap_s, gap_open in (((1.0, 2.0, 9.0), 7.0, False), ((1.0, 2.0, 3.0), 7.0, True)):
        notes = LatencyCollector(window, 1.0, open_loop=False)
        for moment in ends:
            notes.record(0, moment - 0.001, moment)
        result = notes.finish()
        summary, _, _ = merge([("", result)], window, open_loop=False)
        assert (summary.gap_s, summary.gap_open) == (gap_s, gap_open)


def test_no_durability_claim_is_made_beyond_the_checked_history():
    late = FaultEvent(at_s=3.0, kind="kill", replica=1)
    verdict = RunVerdict(answer="ok", sampled=0.5, digests="agree", until_s=2.0)
    assert "data loss is unknown" in gap_text(run_result("x", "a", faults=[late], verdict=verdict))
    whole = msgspec.structs.replace(verdict, until_s=None)
    assert "no acknowledged write was lost" in gap_text(run_result("x", "a", faults=[late], verdict=whole))


# ------------------------------------------------------------------------------------------------- ratios


def ratio_of(path: Path, *runs: RunResult) -> str:
    [view] = experiments_of(read_results(write_results(path, list(runs))))
    point = view.at("b", 1)
    assert point is not None
    return ratio_text(view.ratio_to_baseline(point))


def pair(repetition: int = 0, *, region: str = "", factor: float = 1.0, **deployment: Any) -> list[RunResult]:
    result = []
    for label, throughput in (("a", 100.0), ("b", 200.0 * factor)):
        run = run_result("e", label, 1, repetition, axis="x", throughput=throughput, deployment=deployment)
        result.append(msgspec.structs.replace(run, leader=region if label == "b" else "ohio"))
    return result


def test_no_ratio_is_given_after_a_violation(tmp_path):
    one, other = pair()
    wrong = msgspec.structs.replace(other, verdict=RunVerdict(answer="violation", reason="a stale read"))
    assert ratio_of(tmp_path / "x", one, wrong) == "–"
    [result] = against(tmp_path / "x", tmp_path / "x", "a", "b")
    assert result.throughput is None
    assert "b: consistency violation" in result.differences


def against(first: Path, second: Path, *labels: str) -> list[Comparison]:
    sides = [Side(folder=read_results(path), label=label) for path, label in zip((first, second), labels, strict=True)]
    return compare_sides(*sides)


def test_identical_simulations_give_no_interval_across_directories(tmp_path):
    for name in ("one", "other"):
        write_results(tmp_path / name, [*pair(simulated=True), *pair(1, simulated=True)])
    [result] = against(tmp_path / "one", tmp_path / "other", "a", "b")
    assert ratio_text(result.throughput) == "2.00× (2 equal runs)"
    assert interval(result.first.throughput) == "100"


def test_a_ratio_without_an_interval_states_its_sample_size(tmp_path):
    assert ratio_of(tmp_path / "one", *pair()) == "2.00× (1 run)"
    assert "–" in ratio_of(tmp_path / "two", *pair(), *pair(1, factor=1.1))
    again = [*pair(simulated=True), *pair(1, simulated=True)]
    assert ratio_of(tmp_path / "again", *again) == "2.00× (2 equal runs)"


def test_leaders_in_different_regions_are_not_compared(tmp_path):
    assert ratio_of(tmp_path / "apart", *pair(region="japan", topology="wan5")) == "–"
    assert ratio_of(tmp_path / "none", *pair(region="", topology="wan5")) == "2.00× (1 run)"
    assert ratio_of(tmp_path / "one", *pair(region="ohio", topology="wan5")) == "2.00× (1 run)"
    assert ratio_of(tmp_path / "here", *pair(region="replica 2")) == "2.00× (1 run)"


def test_simulations_that_differ_only_by_rounding_give_no_interval(tmp_path):
    runs = [*pair(simulated=True), *pair(1, factor=1 + 1e-15, simulated=True)]
    assert ratio_of(tmp_path / "one", *runs) == "2.00× (2 equal runs)"
    write_results(tmp_path / "other", runs)
    [result] = against(tmp_path / "one", tmp_path / "other", "a", "b")
    assert ratio_text(result.throughput) == "2.00× (2 equal runs)"
    assert interval(result.second.throughput) == "200"
