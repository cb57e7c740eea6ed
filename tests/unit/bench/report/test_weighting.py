"""Overall latencies follow the declared share of clients, and figures that the samples cannot support are not shown."""

import io
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import pytest
from matplotlib.container import ErrorbarContainer
from rich.console import Console

from bench import results
from bench.load.measurements import LatencyCollector, Window, merge
from bench.report import plots, plots_by_region, print_tables
from bench.report.brief import print_brief
from bench.report.compare import incomparable
from bench.report.style import Palette
from bench.report.table_export import rows_of
from bench.report.views import experiments_of
from bench.results import Deployment, Manifest, ResultSet, RunResult
from bench.runs.planning import plan_suite
from bench.suites.config import load_suite

pytestmark = pytest.mark.heavy

WINDOW = Window(start=0.0, measured_from=0.0, measured_to=3.0, end=3.0)
SKEWED = {"home": 1.0, "far": 100.0, "further": 100.0}


def closed_loop(
    latency_ms: Mapping[str, float], shares: dict[str, float] | None = None, label: str = "raft", **fields: Any
) -> RunResult:
    """Return the run of one client in each region, which always waits as long."""
    parts = []
    for region, waited in latency_ms.items():
        collector = LatencyCollector(WINDOW, 3.0, open_loop=False)
        for _ in range(int(3000 / waited)):
            collector.record(0, 0.0, waited / 1e3)
        parts.append((region, collector.finish()))
    run = RunResult(
        id=f"{label}{fields.get('repetition', 0)}",
        experiment="wide",
        deployment=Deployment(target="synod", label=label),
        regions=list(latency_ms),
        client_shares=shares or dict.fromkeys(latency_ms, 1 / len(latency_ms)),
        measured_s=(0.0, 3.0),
        **fields,
    )
    run.summary, run.series, run.latencies = merge(parts, WINDOW, open_loop=False, client_shares=shares)
    return run


def result_set(*runs: RunResult) -> ResultSet:
    return ResultSet(path=Path(), manifest=Manifest(name="wide"), runs=list(runs), missing=[], problems=[])


@pytest.mark.parametrize(
    ("shares", "median", "mean"), [(None, 100, 67), ({"home": 0.8, "far": 0.1, "further": 0.1}, 1, 20.8)]
)
def test_a_region_counts_by_its_clients_and_not_by_its_operations(shares, median, mean):
    run = closed_loop(SKEWED, shares)
    row = rows_of([result_set(run)])[0]
    assert [run.summary.p50_ms, *run.series.p50_ms, row["run_p50_ms"]] == pytest.approx([median] * 3, rel=0.002)
    assert (run.summary.mean_ms, run.summary.max_ms) == pytest.approx((mean, 100), rel=0.002)
    assert run.summary.operations == row["run_operations"] == 3060


def test_tables_show_each_region_and_prefer_the_protocol_that_most_clients_find_faster():
    even = closed_loop(dict.fromkeys(SKEWED, 33.5), label="even")
    print_tables(result_set(closed_loop(SKEWED), even), Console(file=(output := io.StringIO()), width=200))
    for text in ("mean latency vs raft", "0.50×", "further (33%)", "100 (100 / – / –)", "1 (1 / 1 / 1)"):
        assert text in output.getvalue()


def test_a_stored_run_with_pooled_latencies_is_weighted_when_it_is_read(tmp_path):
    run = closed_loop(SKEWED, format=1, load={"loop": "closed", "in_flight": 4, "processes": 1})
    run.client_shares, run.summary.mean_ms = {}, 2.9
    results.write_manifest(tmp_path, Manifest(name="old", format=1))
    results.write_run(tmp_path, run)
    [stored] = results.read_results(tmp_path).runs
    assert stored.client_shares == {"home": 0.5, "far": 0.25, "further": 0.25}
    assert stored.summary.mean_ms == pytest.approx(50.5, rel=0.002)


def test_a_region_that_completed_nothing_is_flagged():
    [view] = experiments_of(result_set(closed_loop({"home": 1.0, "cut-off": 9000.0})))
    assert "no samples of cut-off" in view.points[0].flags()


def test_runs_with_clients_in_different_places_are_not_compared():
    [reason] = incomparable(closed_loop(SKEWED), closed_loop(SKEWED, {"home": 0.8, "far": 0.1, "further": 0.1}))
    assert reason.startswith("clients: home 33%")


@pytest.mark.parametrize(("latency_ms", "highest"), [({"": 10.0}, "90 %"), ({"": 1.0}, "99 %"), (SKEWED, "90 %")])
def test_a_percentile_is_shown_only_with_enough_samples_beyond_it(latency_ms, highest):
    stored = result_set(closed_loop(latency_ms))
    [view], row = experiments_of(stored), rows_of([stored])[0]
    assert plots.cdf(view, Palette(view.labels), "").axes[0].get_yticklabels()[-1].get_text() == highest
    assert bool(view.points[0].p99) == (highest == "99 %")
    assert all(row[column] > 0 for column in ("run_p99_ms", "p999_ms", "p9999_ms")), "released columns keep a number"
    assert f"{row['run_supported_percentile']:g} %" == highest.replace("90", "95")


@pytest.mark.parametrize(("repetitions", "bars"), [(1, 0), (3, 2)])
def test_error_bars_need_repetitions(repetitions, bars):
    runs = [closed_loop({"a": 10.0 + index, "b": 50.0 + index}, repetition=index) for index in range(repetitions)]
    [view] = experiments_of(result_set(*runs))
    palette = Palette(view.labels)
    for figure in (plots.bars(view, palette), plots_by_region.regions(view, palette, "")):
        assert sum(isinstance(part, ErrorbarContainer) for axes in figure.axes for part in axes.containers) == bars


def test_the_figures_of_the_demo_fit_a_screen():
    suite, stored = load_suite("demo"), result_set()
    stored.manifest.suite = msgspec.to_builtins(suite)
    for plan in plan_suite(suite).plans:
        if plan.experiment.name not in {"metadata", "region-loss"}:  # those of `make demo`
            continue
        run = closed_loop(dict.fromkeys(plan.regions, 100.0), label=plan.label, point=plan.point)
        run.experiment, run.repetition = plan.experiment.name, plan.repetition
        run.faults = [results.FaultEvent(at_s=1, kind="kill", pause_s=(1, 2)) for _ in plan.experiment.faults]
        if plan.workload.calls:
            run.call_shares = plan.workload.shares
            run.latencies = [
                msgspec.structs.replace(entry, kind=call) for entry in run.latencies for call in run.call_shares
            ]
        stored.runs.append(run)
    print_brief(stored, Console(file=(output := io.StringIO()), width=80))
    lines = output.getvalue().splitlines()
    assert len(lines) <= 16, "the progress, the report's path and the verdict need the rest of 24 lines"
    assert sum(line.split()[2:] == ["100"] * 3 for line in lines) == 4
    assert "…" not in output.getvalue()
