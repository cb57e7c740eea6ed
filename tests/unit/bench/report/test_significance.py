"""A winner is named only if repetitions show one, and a drifting run is marked."""

import asyncio
import json
from random import Random
from statistics import fmean

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from bench.cli import bench
from bench.load.measurements import LatencyCollector, Window, merge
from bench.report.headlines import headline, remarks, standing_rows
from bench.report.significance import MEAN_LATENCY, contrast
from bench.report.views import ExperimentView, PointView
from bench.results import FaultEvent, RunVerdict, read_results
from bench.results.blocks import latency_blocks, throughput_blocks
from bench.runs.progress import SilentProgress
from bench.runs.runner import Settings, run_suite
from bench.suites.config import parse_suite
from tests.unit.bench.result_fixtures import run_result, write_results

WINDOW = Window(start=0.0, measured_from=1.0, measured_to=11.0, end=11.0)
CALLS = {"resolve_alias": 0.9, "log_model": 0.1}


def collect(latencies_ms, kinds=(0,)):
    """Return the measurements of operations that end at even intervals."""
    collector = LatencyCollector(WINDOW, 11.0, open_loop=False, kinds=list(CALLS))
    for index, latency_ms in enumerate(latencies_ms):
        ended = 1 + 10 * (index + 0.5) / len(latencies_ms)
        collector.record(kinds[index % len(kinds)], ended - latency_ms / 1e3, ended)
    return collector.finish()


def run_of(parts, label="a", **fields):
    run = run_result("x", label, measured_s=(1.0, 11.0), **fields)
    run.summary, run.series, run.latencies = merge(
        parts, WINDOW, open_loop=False, client_shares=run.client_shares, call_shares=run.call_shares
    )
    return run


def open_loop(latencies_ms, kinds=(0,), **fields):
    run = run_of([("", collect(latencies_ms, kinds))], **fields)
    run.summary.offered = run.summary.throughput
    return run


def view_of(*runs):
    points = [PointView(label=label, value="", runs=[run]) for label, run in zip("ab", runs, strict=False)]
    return ExperimentView(name="x", title="x", axis="", axis_title="", plot="", points=points)


def said(*runs):
    view = view_of(*runs)
    return " ".join([headline(view), *remarks(view)])


@pytest.mark.parametrize("call_shares", [{}, CALLS])
def test_the_blocks_have_the_weighted_figures_of_their_run(call_shares, monkeypatch):
    monkeypatch.setattr("bench.load.measurements.SAMPLES_MAX", 64)
    parts = [("near", collect([1, 9] * 200, (0, 1))), ("near", collect([3] * 50)), ("far", collect([90] * 8))]
    run = run_of(parts, client_shares={"near": 0.75, "far": 0.25}, call_shares=call_shares)
    assert latency_blocks(run) == pytest.approx([run.summary.mean_ms] * 10, rel=0.002)
    assert fmean(throughput_blocks(run)) == pytest.approx(run.summary.throughput)


@pytest.mark.parametrize("simulated", [True, False])
@pytest.mark.parametrize("other_ms", [10, 30])
def test_steady_blocks_show_neither_a_lead_nor_an_equality(simulated, other_ms):
    runs = [open_loop([ms] * 100, deployment={"simulated": simulated}) for ms in (10, other_ms)]
    assert said(*runs).startswith("No clear winner in mean latency without repetitions")


def test_a_mix_does_not_lead_by_lacking_its_slow_call():
    whole = open_loop([10, 500] * 50, (0, 1), call_shares=CALLS)
    view = view_of(open_loop([10] * 100, call_shares=CALLS), whole)
    assert "No clear winner in mean latency without longer runs" in headline(view)
    assert view.ratio_to_baseline(view.points[1], "mean latency") is None
    other_shares = open_loop([10, 10, 10, 500] * 50, (0, 0, 0, 1), call_shares=CALLS)
    assert [row[2] for row in standing_rows(view_of(other_shares, whole))] == ["59 ms"] * 2


@pytest.mark.parametrize(("step_ms", "drift"), [(-0.2, "falling"), (0.2, "rising"), (0.02, "")])
def test_a_large_trend_is_marked_unless_a_fault_explains_it(step_ms, drift):
    view = view_of(run := open_loop([50 + step_ms * index for index in range(100)]))
    assert (f"a (latency still {drift}" in said(run)) == ("no steady state" in view.points[0].flags()) == bool(drift)
    run.faults = [FaultEvent(at_s=5.0, kind="kill")]
    assert not view.points[0].drift


@pytest.mark.heavy
def test_correlated_noise_is_seldom_a_drift():
    random = Random(1)
    runs = [open_loop([ms for _ in range(30) for ms in [10 + random.expovariate(0.25)] * 10]) for _ in range(100)]
    assert sum("No steady state" in said(run) for run in runs) <= 10


@pytest.mark.parametrize(
    ("latencies_ms", "outcome"),
    [
        ([5] * 100, "the second leads in mean latency"),
        ([10.1] * 100, "equal within 5%"),
        (range(200, 100, -1), "the first leads in mean latency; the second had no steady state"),
    ],
)
def test_compare_follows_the_rules_of_a_headline(tmp_path, latencies_ms, outcome):
    sides = [
        str(write_results(tmp_path / name, [open_loop(each, repetition=index) for index in range(2)]))
        for name, each in (("1", [10] * 100), ("2", latencies_ms))
    ]
    named = outcome.replace("the first", sides[0]).replace("the second", sides[1])
    assert f"a: {named}." in " ".join(CliRunner().invoke(bench, ["compare", *sides]).output.split())
    assert json.loads(CliRunner().invoke(bench, ["compare", *sides, "--json"]).output)[0]["outcome"] == outcome


def test_compare_does_not_rank_an_eventual_system_against_a_linearizable_one(tmp_path):
    runs = {"1": open_loop([10] * 100), "2": open_loop([5] * 100, verdict=RunVerdict(answer="not applicable"))}
    sides = [str(write_results(tmp_path / name, [run])) for name, run in runs.items()]
    [comparison] = json.loads(CliRunner().invoke(bench, ["compare", *sides, "--json"]).output)
    assert comparison["outcome"] == "the second is not ranked (not checked for consistency)"


def simulate(directory, protocol, repetitions, **experiment):
    targets = [{"target": "simulated", "protocol": protocol}]
    suite = parse_suite(
        {"repetitions": repetitions, "targets": targets, "experiments": [{"name": "run", **experiment}]}
    )
    asyncio.run(run_suite(suite, Settings(directory=directory, ceilings=False), SilentProgress()))
    return read_results(directory).runs


@pytest.mark.heavy
def test_wpaxos_has_no_steady_state_while_it_acquires_its_keys(tmp_path):
    load = {"loop": "open", "rate": 100.0}
    runs = simulate(tmp_path, "wpaxos", 1, workload="locality", cluster={"topology": "wan3"}, load=load)
    assert said(*runs).endswith("a longer warm-up may change the result: a (latency still falling).")


@pytest.mark.timeout(900)
@pytest.mark.slow
def test_a_protocol_seldom_beats_itself_and_nearly_always_its_slower_twin(tmp_path):
    def runs_on(scale, repetitions):
        # Only targets whose topologies have the same name are ranked together.
        (topology := tmp_path / "sites.toml").write_text(
            '[regions]\nnames = ["a", "b"]\nreplicas = ["a"]\n'
            f'[round_trip_ms]\n"a.b" = {60 * scale}\n[link]\njitter_ms = {15 * scale}\n'
        )
        load = {"loop": "open", "rate": 20.0, "seconds": 4.0, "window_s": 10.0, "clients": {"b": 1}}
        cluster = {"topology": str(topology)}
        return simulate(tmp_path / str(scale), "multipaxos", repetitions, workload="writes", cluster=cluster, load=load)

    # Each repetition has its own seeds for the operations and for the network. No comparison has one on both sides.
    usual, slower = runs_on(1.0, 300), runs_on(1.3, 150)
    own, twins = usual[150:], usual[:150]
    assert len({run.summary.mean_ms for run in usual}) == 300
    slowdown = fmean(run.summary.mean_ms for run in slower) / fmean(run.summary.mean_ms for run in usual)
    assert slowdown == pytest.approx(1.3, abs=0.04)

    def outcomes(*sides):
        for start in range(0, 150, 3):
            runs = ([replace(side[start + index], repetition=index) for index in range(3)] for side in sides)
            yield contrast(*(PointView(label="", value="", runs=each) for each in runs), MEAN_LATENCY).outcome

    assert sum(outcome in {"better", "worse"} for outcome in outcomes(own, twins)) <= 5
    assert sum(outcome == "better" for outcome in outcomes(own, slower)) >= 45
