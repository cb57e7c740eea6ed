"""An open loop accounts for every operation that was due, and no report names a load that was not offered."""

import csv
import time
from random import Random
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from bench.cli import bench
from bench.load.driver import arrival_times
from bench.load.measurements import LatencyCollector, Window, decode_ticks, merge
from bench.load.metadata.driver import MetadataDriver
from bench.report.method_changes import describe_method_changes
from bench.report.table_export import rows_of
from bench.results import Network, read_results
from bench.results.blocks import throughput_blocks
from bench.workloads.config import load_workload
from tests.unit.bench.result_fixtures import run_result, write_results
from tests.unit.bench.simulated.simulated_faults_support import simulate


def test_latencies_count_what_was_due_and_throughput_what_ended(tmp_path):
    window = Window(start=0.0, measured_from=0.0, measured_to=10.0, end=10.0)
    collector = LatencyCollector(window, 1.0, open_loop=True)
    for due in (0.05 + index / 10 for index in range(100)):  # ten are due each second, and five are served
        collector.offer(due)
        if due < 9:
            collector.record_open(0, due, due, 2 * due)
        elif due < 9.3:
            collector.failure(30.0, TimeoutError(), unknown=True, started=due)
    run = run_result("x", "a", measured_s=(0.0, 10.0), network=Network(shaper="relay", relay_lag="9 were late"))
    run.summary, run.series, run.latencies = merge([("", collector.finish())], window, open_loop=True)
    assert (run.summary.samples, run.summary.unknown, run.summary.unfinished) == (90, 3, 7)
    assert run.summary.max_ms == pytest.approx(8950, rel=0.01)
    assert throughput_blocks(run) == [5.0] * 10
    write_results(tmp_path, [run])
    [row] = rows_of([read_results(tmp_path)])
    assert (row["throughput"], row["run_throughput"], row["samples"], row["shaping"]) == (5, 5, 90, "relay")
    assert {"7 operations never ended", "3 calls failed", "relay fell behind"} <= {*row["caveats"].split("; ")}
    assert "9 were late" in row["notes"]


@pytest.mark.parametrize(("ended_s_ago", "unfinished"), [(1, 0), (7200, 10)])
def test_a_mix_makes_its_overdue_calls_or_reports_them(monkeypatch, ended_s_ago, unfinished):
    monkeypatch.setattr("bench.load.metadata.driver.BACKLOG_S", 3600)
    end = time.monotonic() - ended_s_ago
    window = Window(start=end - 10.5, measured_from=end - 10.5, measured_to=end, end=end)
    driver, calls = MetadataDriver(load_workload("serving"), None, operations_max=1), []
    state = SimpleNamespace(random=Random(1))
    driver.users = [SimpleNamespace(state=state, perform=calls.append, count_failovers=lambda: (0, 0))]
    measured = driver.drive(window, 1.0, arrival_times(1, "constant", seed=1, start=window.start))
    assert (measured.offered, len(calls), measured.unfinished) == (10, 10 - unfinished, unfinished)


@pytest.mark.heavy
async def test_a_pause_costs_as_much_at_the_end_of_a_run_as_in_its_middle(tmp_path):
    early, late = [
        await simulate(tmp_path / str(at_s), f"{at_s}s pause 3 for 2s", protocol="epaxos", cluster={"topology": "wan3"})
        for at_s in (1, 2.1)
    ]
    assert late.summary.p99_ms == pytest.approx(early.summary.p99_ms, rel=0.2)


@pytest.mark.heavy
async def test_a_comparison_names_each_correction_since_0_8(tmp_path):
    run = await simulate(tmp_path, "1s kill leader", seconds=2.0)
    run.network = Network(shaper="netem", drops_packets=True)
    released = replace(run, format=2, summary=replace(run.summary, unfinished=None))
    assert len(describe_method_changes(released, run)) == len(describe_method_changes(run, released)) == 3
    assert not describe_method_changes(run, run) + describe_method_changes(released, released)
    assert not describe_method_changes(*(replace(each, faults=[], network=None) for each in (run, released)))


@pytest.mark.heavy
@pytest.mark.parametrize("rate", ['sweep = { axis = "load.rate", values = [20, 40] }', "load.rate = 1000"])
def test_a_closed_loop_refuses_a_rate_and_earlier_results_do_not_name_it(tmp_path, monkeypatch, rate):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine.toml").write_text(
        'repetitions = 1\n[[targets]]\ntarget = "simulated"\n[[experiments]]\nname = "x"\ncluster.topology = "wan3"\n'
        f"load.seconds = 0.5\nload.in_flight = 3\n{rate}"
    )
    output = CliRunner().invoke(bench, "suite mine.toml --no-report --into out", catch_exceptions=False).output
    assert 'rate has no effect in a closed loop: set load.loop = "open"' in output
    assert not (tmp_path / "out").exists()
    monkeypatch.setattr("bench.runs.runner.require_effective_loads", lambda _: None)  # as earlier releases ran it
    output = CliRunner().invoke(bench, "suite mine.toml --no-report --into out", catch_exceptions=False).output
    assert "20 operations/s" not in output
    assert "offered load" not in output
    CliRunner().invoke(bench, "export out --csv out.csv", catch_exceptions=False)
    row = next(csv.DictReader((tmp_path / "out.csv").read_text().splitlines()))
    assert (row["set.loop"], "not applied" in row["caveats"]) == ("closed", "sweep" in rate)


def test_generators_whose_clocks_differ_divide_a_run_alike():
    """A host's monotonic clock starts at its boot, so the same duration is rounded differently on each."""
    windows = [Window(start=at, measured_from=at, measured_to=at + 12, end=at + 12.3) for at in (1000.123, 65530.31)]
    parts = [LatencyCollector(window, 0.1, open_loop=True).finish() for window in windows]
    assert {(len(part.completed), decode_ticks(part.ticks).shape[1]) for part in parts} == {(123, 1231)}
