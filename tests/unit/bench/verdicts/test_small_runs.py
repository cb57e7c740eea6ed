"""Tests that a verdict rests on enough operations and says on how many, and that a simulated window fits its costs."""

import io

import msgspec
import pytest
from rich.console import Console

from bench.load.history import WHOLE_MAX
from bench.report import print_tables
from bench.report.table_export import rows_of
from bench.results import Network, RunVerdict, read_results
from bench.runs.progress import ProgressDisplay, SilentProgress
from bench.runs.runner import Settings, run_suite
from bench.simulated.costs import Costs
from bench.study.config import select_figures
from bench.study.suite import StudyOptions, suite_of
from bench.suites.config import parse_suite
from bench.targets.simulated import COSTS_VARIABLE
from bench.verdicts.summary import summarize
from tests.unit.bench.result_fixtures import run_result, write_results

FEW = {"in_flight": 4, "seconds": 0.1, "warm_up_s": 0.0, "cool_down_s": 0.0, "processes": 2}


async def simulate(directory, **experiment):
    suite = {"repetitions": 1, "targets": [{"target": "simulated"}], "experiments": [{"name": "x", **experiment}]}
    await run_suite(parse_suite(suite), Settings(directory=directory, ceilings=False), SilentProgress())
    return read_results(directory)


def printed(result_set):
    out = io.StringIO()
    print_tables(result_set, Console(file=out, width=200))
    return out.getvalue()


@pytest.mark.heavy
@pytest.mark.parametrize("workload", ["uniform", "transactions", "metadata", "ycsb-d", "ycsb-e", "ycsb-f"])
async def test_a_small_run_is_checked_whole_and_says_so(tmp_path, workload):
    result_set = await simulate(tmp_path, workload=workload, changes={"keys": 600, "value.bytes": 32}, load=FEW)
    (run,) = result_set.runs
    assert run.verdict.answer == "ok", run.verdict.reason
    assert run.verdict.checked >= sum(run.series.completed) > 100
    assert f"1 linearizable ({run.verdict.checked} operations checked)" in summarize(result_set)[0]
    assert f"✓ {run.verdict.checked} (100%)" in printed(result_set)
    assert rows_of([result_set])[0]["checked"] == run.verdict.checked


@pytest.mark.heavy
async def test_a_longer_run_is_sampled_even_if_its_preload_exceeds_the_recording(tmp_path):
    changes, history = {"keys": 3000, "preload": True}, {"fraction": 1.0, "operations_max": 500}
    (run,) = (await simulate(tmp_path, changes=changes, history=history, load=FEW | {"in_flight": 128})).runs
    assert sum(run.series.completed) > WHOLE_MAX
    assert run.verdict.answer == "ok", run.verdict.reason
    assert run.verdict.checked > 400
    assert run.verdict.preloaded < 520


def test_a_verdict_on_a_handful_of_a_runs_operations_is_flagged(tmp_path):
    thin = RunVerdict(answer="ok", sampled=0.02, operations=4)
    text = printed(read_results(write_results(tmp_path, [run_result("x", "raft", verdict=thin)])))
    assert "✓ 4 (2%)" in text
    assert "few operations checked" in text


def test_a_fallback_from_netem_is_reported_at_once_and_under_the_tables(tmp_path):
    network = Network(topology="wan3", shaper="transport", fallback="this kernel has no netem")
    run, out = run_result("x", "raft", network=network), io.StringIO()
    display = ProgressDisplay(Console(file=out))
    display.ended(run, 1.0)
    display.ended(run, 1.0)
    assert out.getvalue() == "without netem: this kernel has no netem\n"
    assert out.getvalue() in printed(read_results(write_results(tmp_path, [run])))


@pytest.mark.heavy
async def test_the_studys_window_follows_a_slow_calibration(tmp_path, monkeypatch):
    slow = Costs(turn_s=500e-6, frame_s=50e-6, sync_s=4e-3)
    (tmp_path / "costs.json").write_bytes(msgspec.json.encode(slow))
    monkeypatch.setenv(COSTS_VARIABLE, str(tmp_path / "costs.json"))
    options = StudyOptions(figures=select_figures(["lan"]), series=("Paxos",), settings=("single",), at=(72,))
    suite, _ = suite_of(options)
    suite = msgspec.structs.replace(suite, experiments=suite.experiments[:1])
    await run_suite(suite, Settings(directory=tmp_path / "results", ceilings=False), SilentProgress())
    (run,) = read_results(tmp_path / "results").runs
    assert run.failure is None
    assert run.summary.operations >= 2 * run.load["in_flight"]
    assert "too short for its latency" in run.notes[0]


@pytest.mark.slow
async def test_unbatched_epaxos_drains_after_a_slow_calibration(tmp_path, monkeypatch):
    slow = Costs(turn_s=164e-6, frame_s=34e-6, client_frame_s=132e-6, sync_s=206e-6, commit_s=322e-6)
    (tmp_path / "costs.json").write_bytes(msgspec.json.encode(slow))
    monkeypatch.setenv(COSTS_VARIABLE, str(tmp_path / "costs.json"))
    options = StudyOptions(figures=select_figures(["lan"]), series=("EPaxos",), settings=("single",), scale=0.1)
    suite, _ = suite_of(options)
    suite = msgspec.structs.replace(suite, experiments=suite.experiments[:1])
    await run_suite(suite, Settings(directory=tmp_path / "results", ceilings=False), SilentProgress())
    (run,) = read_results(tmp_path / "results").runs
    assert run.failure is None
    assert run.summary.operations >= run.load["in_flight"]
