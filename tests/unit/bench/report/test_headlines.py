"""The first screen of a report answers: it names the leader or a tie, and leaves the figures to its tables."""

import html
import io
import re
import shlex
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from msgspec.structs import replace
from rich.console import Console

from bench.cli import bench
from bench.load.measurements import LatencyCollector, Window
from bench.report import experiments_of, print_tables, write_report
from bench.report.brief import print_brief
from bench.report.formatting import number
from bench.report.headlines import headline, remarks, report_title, standing_rows
from bench.report.plot_selection import palette_of
from bench.report.table_export import rows_of
from bench.report.target_names import display_name
from bench.results import FaultEvent, RunVerdict, Summary, read_results
from bench.results.recovery import CommitLog
from bench.runs.fault_impact import measure_impacts
from bench.runs.runner import Settings, run_suite
from bench.suites.config import parse_suite
from bench.suites.faults import parse_faults
from tests.unit.bench.result_fixtures import conflict, failed, resources, run_result, wide, write_results

pytestmark = pytest.mark.heavy

WINDOW = Window(start=0.0, measured_from=1.0, measured_to=11.0, end=11.0)
KILL = [FaultEvent(at_s=3.0, kind="kill", until_s=7.0)]

REGION_LOSS = """
repetitions = 1
[[targets]]
target = "simulated"
protocol = "vpaxos"
label = "zoned"
cluster = { options = { f_z = 0 } }
[[targets]]
target = "simulated"
protocol = "multipaxos"
label = "single"
[[experiments]]
name = "loss"
workload = "uniform"
cluster = { topology = "wan3" }
load = { loop = "open", rate = 60.0, seconds = 5.0, warm_up_s = 0.5 }
faults = [{ at_s = 1.0, kind = "kill", region = "ohio", for_s = 3.0 }]
"""


@pytest.fixture
def said(tmp_path):
    def say(runs):
        [view] = experiments_of(read_results(write_results(tmp_path, runs)))
        return told(view)

    return say


def told(view):
    return " ".join([headline(view), *remarks(view)]).replace("\N{NARROW NO-BREAK SPACE}", "")


@pytest.fixture
def peaks(tmp_path):
    def figures(runs):
        [view] = experiments_of(read_results(write_results(tmp_path, runs)))
        return [row[1:3] for row in standing_rows(view)[-2:]]

    return figures


def rates(**by_label):
    return [
        run_result("x", label, "", repetition, throughput=float(rate))
        for label, repetitions in by_label.items()
        for repetition, rate in enumerate(repetitions)
    ]


@pytest.mark.parametrize("repetitions", [1, 2])
def test_tables_say_whether_percentiles_are_averaged_or_pooled(tmp_path, repetitions):
    runs = [run for run in wide() if run.repetition < repetitions]
    console = Console(file=io.StringIO(), width=400)
    print_tables(read_results(write_results(tmp_path, runs)), console)
    text = " ".join(console.file.getvalue().split())
    assert ("percentiles are means over the repetitions" in text) == (repetitions > 1)
    assert ("Percentiles pool the samples of all repetitions" in text) == (repetitions > 1)


def repeated(runs):
    return [*runs, *(replace(run, id=f"{run.id}-again", repetition=1) for run in runs)]


def open_loop(label, offered, throughput, mean_ms):
    run = run_result(
        "x", label, offered, axis="load.rate", throughput=throughput, mean_ms=mean_ms, load={"loop": "open"}
    )
    run.summary.offered = offered
    return run


BEYOND_SATURATION = [
    open_loop("a", 100, 100.0, 16.8),
    open_loop("b", 100, 100.0, 6.7),
    open_loop("a", 900, 800.0, 900.0),
    open_loop("b", 900, 400.0, 3000.0),
]


@pytest.mark.parametrize(
    ("by_label", "sentence"),
    [
        (
            {"a": [100], "b": [200]},
            "No clear winner in throughput without repetitions.",
        ),
        ({"a": [100] * 2, "b": [200] * 2}, "b leads in throughput."),
        ({"a": [100] * 2, "b": [104] * 2}, "a and b are equal within 5% in throughput."),
        ({"a": [100, 110, 120], "b": [108, 119, 130]}, "b leads in throughput."),
        (
            {"a": [100, 200, 150], "b": [220, 120, 200], "c": [10, 10, 10]},
            "No clear winner in throughput among a and b.",
        ),
        (
            {"a": [100] * 2, "b": [200] * 2, "c": [300] * 2, "d": [400] * 2},
            "d leads in throughput.",
        ),
        (dict.fromkeys("abcd", [100] * 2), "All 4 targets are equal within 5% in throughput."),
        ({"a": [100]}, "a had 100 operations/s."),
    ],
)
def test_a_lead_is_claimed_only_beyond_the_noise(said, by_label, sentence):
    assert said(rates(**by_label)) == sentence


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"verdict": RunVerdict(answer="violation")}, "it violated consistency"),
        ({"deployment": {"durability": "none"}}, "other durability"),
        ({"deployment": {"replicas": 1}}, "another number of replicas"),
        ({"deployment": {"simulated": True}}, "simulated"),
        ({"verdict": RunVerdict(answer="not applicable")}, "not checked for consistency"),
        ({"summary": Summary()}, "no measurements"),
    ],
)
def test_a_target_on_other_terms_does_not_lead(said, fields, reason):
    sentence = said([run_result("x", "odd", throughput=900.0, **fields), *rates(a=[100] * 2, b=[200] * 2)])
    assert sentence == f"b leads in throughput. Not ranked: odd ({reason})."


def test_a_latency_that_leaves_out_part_of_the_load_does_not_lead(said):
    shares = {"near": 0.5, "far": 0.5}
    runs = [
        run_result("x", "sound", mean_ms=50.0, regions={"near": 10.0, "far": 90.0}, client_shares=shares),
        run_result("x", "starving", mean_ms=10.0, regions={"near": 10.0}, client_shares=shares),
        run_result("x", "rejecting", mean_ms=20.0, regions={"near": 10.0, "far": 30.0}, client_shares=shares),
    ]
    runs[0].summary.failed = 1
    runs[2].summary.failed = runs[2].summary.operations
    assert said(runs) == (
        "sound had a mean latency of 50 ms. "
        "Not ranked: starving (no operation completed in far); rejecting (50% of its operations failed)."
    )


def test_the_load_generator_decides_no_lead(said):
    runs = rates(a=[100] * 2, b=[200] * 2)
    runs[2].harness_limited = True
    assert said(runs) == "b leads in throughput."
    runs[0].harness_limited = True
    assert said(runs) == "No winner can be named, because the load generator limited a and b."


def test_a_sweep_of_the_load_is_decided_at_both_ends(said, peaks):
    assert peaks(repeated(BEYOND_SATURATION)) == [("a", "800–900"), ("b", "400–900")]
    assert said(repeated(BEYOND_SATURATION)) == (
        "At 100 operations/s, b leads in mean latency. "
        "At the peak, no clear winner in throughput without more rates near the knee. "
        "Overloaded, so a lower rate may serve more: a (800 of 900 operations/s); "
        "b (400 of 900 operations/s)."
    )


def test_a_peak_leads_if_it_exceeds_a_rate_that_overloaded_the_other(said, peaks):
    runs = [*BEYOND_SATURATION, open_loop("a", 600, 600.0, 20.0), open_loop("b", 600, 450.0, 900.0)]
    assert "At the peak, a leads in throughput." in said(repeated(runs))
    assert peaks(repeated(runs)) == [("a", "800–900"), ("b", "450–600")]


@pytest.mark.parametrize("overloaded_ms", [1.0, 3000.0])
def test_targets_that_keep_up_are_ranked_by_latency_beside_an_overloaded_one(said, overloaded_ms):
    figures = [("a", 1000.0, 2.0), ("b", 1000.0, 200.0), ("c", 400.0, overloaded_ms)]
    assert said(repeated([open_loop(label, 1000, served, ms) for label, served, ms in figures])) == (
        "a leads in mean latency. Not ranked: c (overloaded: served 40% of the offered load)."
    )


def test_an_overload_at_one_value_of_an_axis_leaves_the_others_ranked_by_latency(said):
    runs = [replace(run, point=replace(run.point, axis="keys")) for run in BEYOND_SATURATION]
    assert re.match(r"At keys = 100, b leads in mean latency; at keys = 900, a leads in thr", said(repeated(runs)))


def test_a_target_that_is_not_ranked_at_one_value_is_named_with_that_value(said):
    figures = [("a", 100, 50.0), ("b", 100, 50.0), ("c", 100, 2.0), ("a", 900, 2.0), ("b", 900, 50.0)]
    runs = [open_loop(label, rate, float(rate), ms) for label, rate, ms in figures]
    runs = [replace(run, point=replace(run.point, axis="keys")) for run in (*runs, open_loop("c", 900, 360.0, 9.0))]
    assert "Not ranked: c (at keys = 900, overloaded: served 40% of the offered load)." in said(repeated(runs))


def sweep_with_a_shortfall():
    """Return a sweep in which a serves every rate. The last run is b's shortfall."""
    kept_up = [open_loop(label, rate, float(rate), 5.0) for label, rate in (("a", 500), ("a", 900), ("b", 500))]
    return [*kept_up, open_loop("b", 900, 400.0, 5.0)]


@pytest.mark.parametrize("loop", ["open", "open, then collapsed", "closed"])
def test_a_client_bound_point_does_not_cap_a_peak(said, peaks, loop):
    runs = sweep_with_a_shortfall()
    runs[-1].harness_limited = True
    if loop == "open, then collapsed":
        runs += [open_loop("a", 2000, 2000.0, 5.0), open_loop("b", 2000, 100.0, 900.0)]
    for run in runs if loop == "closed" else ():
        run.summary.offered = 0.0
    sentence = said(repeated(runs))
    assert "no clear winner in throughput, because the load generator was the limit" in sentence
    assert "500–" not in str(peaks(repeated(runs)))


@pytest.mark.parametrize(
    ("field", "count", "error", "is_overload"),
    [
        ("unknown", 2500, "RpcError", False),
        ("failed", 2500, "StorageFull", False),
        ("failed", 25, "StorageFull", True),
        ("failed", 2500, "OverloadTimeout", True),
    ],
)
def test_a_shortfall_that_errors_explain_is_no_overload(tmp_path, field, count, error, is_overload):
    runs = sweep_with_a_shortfall()
    runs[-1].errors = {error: count}
    setattr(runs[-1].summary, field, count)
    [view] = experiments_of(read_results(write_results(tmp_path, repeated(runs))))
    assert "overloaded: " * is_overload + "served 44% of the offered load" in view.at("b", 900).flags()
    assert ("a leads in throughput" if is_overload else "because operations failed") in headline(view)
    assert standing_rows(view)[-1][1:3] == ("b", "500–900" if is_overload else "at least 500")


def shown_everywhere(path):
    """Return the brief answer, the tables, the page, the export, and the comparison of the targets a and b."""
    stored = read_results(path)
    texts = [html.unescape(write_report(stored).read_text()), str(rows_of([stored]))]
    for show in (print_brief, print_tables):
        show(stored, Console(file=(output := io.StringIO()), width=400))
        texts.append(output.getvalue())
    return [*texts, CliRunner().invoke(bench, ["compare", f"{path}:a", f"{path}:b", "--json"]).output]


@pytest.mark.usefixtures("unrendered_plots")
def test_an_overload_and_the_reason_for_errors_are_shown_everywhere(tmp_path):
    collector = LatencyCollector(WINDOW, 1.0, open_loop=True)
    for message in ["database space\nexceeded"] * 2 + [f"key {key}" for key in range(7)]:
        collector.failure(2.0, OSError(message), unknown=False)
    measured, run = collector.finish(), open_loop("a", 4000, 1000.0, 900.0)
    run.errors, run.error_reasons = measured.errors, measured.error_reasons
    for text in shown_everywhere(write_results(tmp_path, [run, open_loop("b", 4000, 4000.0, 5.0)])):
        assert re.search(r"served (only )?(25%|part) of the offered load", text)
        assert "9 times OSError (database space exceeded; key 0; key 1)" in text


def test_a_change_of_the_lead_along_an_axis_is_named(said):
    assert said(conflict()) == (
        "At conflicting operations, % = 0 to 25, epaxos leads in throughput; "
        "at conflicting operations, % = 50 to 100, multipaxos leads in throughput."
    )


def test_an_undecided_stretch_of_an_axis_is_not_said_to_have_the_same_lead(said):
    text = said([run for run in conflict() if run.repetition == 0])  # epaxos is ahead at 0, and multipaxos at 100
    assert text == "At conflicting operations, % = 0 to 100, no clear winner in throughput without repetitions."


def test_a_busy_machine_is_named_with_the_answer(tmp_path):
    stored = read_results(write_results(tmp_path, [run_result("x", "a", resources=resources(0.2)), *rates(b=[100])]))
    print_brief(stored, Console(file=(output := io.StringIO()), width=200))
    assert output.getvalue().splitlines()[1].startswith("Other programs kept the machine busy in 1 of 2 runs")


def test_runs_that_all_failed_have_a_headline(said):
    assert said([failed()]) == "No run has measurements."


@pytest.mark.usefixtures("unrendered_plots")
@pytest.mark.parametrize(
    ("runs", "ratios"),
    [(BEYOND_SATURATION, 4), (rates(a=[100, 900, 500], b=[400, 500]), 1)],
    ids=["beyond saturation", "noisy and incomplete"],
)
def test_every_ratio_is_of_the_figure_on_its_left(tmp_path, runs, ratios):
    stored = read_results(write_results(tmp_path, runs))
    print_tables(stored, Console(file=(output := io.StringIO()), width=200))
    page = write_report(stored).read_text()
    page = re.sub(r'<table class="standings">.*?</table>', "", page, flags=re.DOTALL)
    in_terminal = [
        line.split("│") for line in output.getvalue().partition(": standings")[0].splitlines() if "│" in line
    ]
    on_page = [
        re.findall(r"<td.*?>(.*?)</td>", row) for row in re.findall(r"<tr>.*?</tr>", page, re.DOTALL) if "<td" in row
    ]

    def figure(cell):
        return float(re.match(r"[\d.]+", cell.strip().replace("\N{NARROW NO-BREAK SPACE}", ""))[0])

    for rows in (in_terminal, on_page):
        found = [
            (figure(cell), figure(row[column - 1]) / figure(baseline[column - 1]))
            for baseline, row in zip(rows[::2], rows[1::2], strict=True)
            for column, cell in enumerate(row)
            if "×" in cell
        ]
        assert len(found) == ratios
        assert all(printed == pytest.approx(quotient, abs=0.006) for printed, quotient in found)


@pytest.mark.usefixtures("unrendered_plots")
def test_the_page_and_the_terminal_lead_with_the_same_answer(tmp_path):
    runs = [run_result("run", name, throughput=rate) for name, rate in (("multipaxos", 200.0), ("epaxos", 100.0))]
    stored = read_results(write_results(tmp_path, runs))
    [view] = experiments_of(stored)
    assert report_title(stored.manifest, [view]) == "multipaxos vs epaxos: Workload uniform"
    page = html.unescape(write_report(stored).read_text())
    parts = (
        "<h1>multipaxos vs",
        "passed the consistency check",
        headline(view),
        "<img",
        "<details>",
        "deviate",
        "<table",
    )
    assert sorted(parts, key=page.index) == list(parts)
    assert "<details open" not in page
    for show in (print_brief, print_tables):
        show(stored, Console(file=(output := io.StringIO()), width=200))
        assert output.getvalue().startswith(f"Workload uniform: {headline(view)}\n")


@pytest.mark.usefixtures("unrendered_plots")
def test_a_target_is_named_with_its_settings_and_their_meaning(tmp_path):
    runs = [
        run_result("x", "vpaxos, my own", throughput=100.0),
        run_result("x", "vpaxos, f_z 0", throughput=200.0, deployment={"options": {"f_z": 0}}),
    ]
    stored = read_results(write_results(tmp_path, repeated(runs)))
    stored.manifest.suite["baseline"] = "vpaxos, f_z"
    print_tables(stored, Console(file=(output := io.StringIO()), width=200))
    for text in (output.getvalue(), write_report(stored).read_text()):
        assert "vpaxos (f_z=0) leads in throughput." in text
        assert "f_z is the number of regions that may fail." in text
        assert "throughput vs vpaxos (f_z=0)" in text
    for name in ("vpaxos (f_z=0)", "vpaxos, f_z 0"):
        done = CliRunner().invoke(bench, ["compare", f"{stored.path}:vpaxos, my own", f"{stored.path}:{name}"])
        assert "2.00×" in done.output
    unknown = CliRunner().invoke(bench, ["compare", f"{stored.path}:vpaxos", str(stored.path)])
    assert "(available: 'vpaxos (f_z=0)', 'vpaxos, my own')" in unknown.output


def test_a_protocol_has_the_same_colour_in_every_report(tmp_path):
    def colours(*labels):
        runs = [run_result("x", label, deployment={"protocol": label.split()[0]}) for label in labels]
        palette = palette_of(experiments_of(read_results(write_results(tmp_path / labels[0], runs))))
        return {label: palette.colour(label) for label in labels}

    few, many = colours("vpaxos", "multipaxos"), colours("mine", "multipaxos", "multipaxos again", "raft", "vpaxos")
    assert few.items() < many.items()
    assert len(set(many.values())) == len(many)


# --------------------------------------------------------------------------------------------------------------- faults


def test_an_outage_of_some_keys_is_not_taken_for_a_short_pause(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "loss.toml").write_text(REGION_LOSS)
    done = CliRunner().invoke(bench, shlex.split("suite loss.toml --no-report --into out"), catch_exceptions=False)
    assert "loss: No clear winner without repetitions: the longest waits were" in done.output
    assert re.search(r"zoned: in california, \d\d% of the operations were delayed.* wait was [34]\.\d s", done.output)
    stored = read_results("out")
    zoned, single = stored.runs
    assert zoned.faults[0].lost_regions == ["ohio"]
    assert zoned.faults[0].pause_ms < single.faults[0].pause_ms, "the pause keeps its meaning"
    assert all(0.1 < row["fault_share"] < 0.4 for row in rows_of([stored]) if row["target"] == "zoned")

    for run in stored.runs:  # as release 0.6.0 stored them
        run.impacts = []
    stored.runs[:] = repeated(stored.runs)
    assert headline(experiments_of(stored)[0]).startswith("single is disrupted least.")


def impact_of(spans, failures=(), callers=None):
    collector = LatencyCollector(WINDOW, 1.0, open_loop=False)
    for started, ended in spans:
        collector.record(0, started, ended)
    for started, ended in failures:
        collector.failure(ended, TimeoutError(), unknown=True, started=started)
    (impact,) = measure_impacts([("", collector.finish())], KILL, (1.0, 11.0), callers)
    return impact


def test_a_delay_is_relative_to_the_latency_before_the_fault():
    impact = impact_of([(0.0, 0.9), (1.0, 1.4), (3.0, 3.6), (4.0, 5.0), (4.5, 6.0)])
    assert (impact.operations, impact.delayed, impact.share) == (4, 2, 0.5)
    assert (impact.threshold_ms, impact.longest_wait_ms, impact.disrupted_s) == pytest.approx((650, 1500, 2), rel=0.01)


def test_a_wait_that_outlasts_the_measurement_counts():
    impact = impact_of([(1.0, 1.01), (3.0, 14.0)], failures=[(4.0, 14.0), (11.5, 14.0)])
    assert (impact.operations, impact.delayed, impact.failed, impact.longest_wait_ms) == (3, 1, 1, 11_000)


def test_immediate_failures_disrupt_for_as_long_as_they_go_on():
    impact = impact_of([(1.0, 1.01)], failures=[(3 + step / 50, 3 + step / 50) for step in range(201)], callers=[1])
    assert (impact.disrupted_s, impact.share) == pytest.approx((4, 0.4), rel=0.01)


def test_a_closed_loop_is_ranked_by_time_since_any_outage_delays_one_operation():
    usual = [(1 + step / 100, 1.01 + step / 100) for step in range(200)]
    brief, long = (impact_of([*usual, (3.0, 3.0 + seconds)], callers=[1]) for seconds in (0.5, 4.0))
    assert (brief.delayed, long.delayed) == (1, 1)
    assert (brief.share, long.share) == pytest.approx((0.05, 0.4))


def test_a_closed_loop_says_for_how_long_its_clients_were_stalled(said):
    run = run_result("x", "a", faults=KILL, impacts=[impact_of([(1.0, 1.01), (3.0, 7.0)], callers=[1])])
    assert said([run]) == "a had clients stalled 40% of the time (longest wait 4.0 s)."


def test_a_fault_without_effect_says_so(said):
    run = run_result("x", "a", faults=KILL, impacts=[impact_of([(1.0, 1.01), (4.0, 4.04)])])
    assert said([run]) == "a had no operation delayed or failed (longest wait 40 ms)."
    other = run_result("x", "b", faults=KILL, impacts=[impact_of([(1.0, 1.01), (4.0, 6.0)])])
    assert said([run, other]) == "No clear winner without repetitions: the longest waits were 40 ms to 2.0 s."
    assert said(repeated([run, other])) == "a is disrupted least."


def test_a_closed_loop_does_not_lead_by_waits_that_outlast_the_measurement(said):
    slow = [FaultEvent(at_s=3.0, kind="slow")]
    runs = [
        run_result("x", name, faults=slow, impacts=[impact_of([(1.0, 1.01), (3.0, end)], callers=[1])], mean_ms=ms)
        for name, end, ms in (("stuck", 12.0, 5.0), ("sound", 3.02, 10.0))
    ]
    assert said(repeated(runs)) == (
        "sound is disrupted least. "
        "Not ranked: stuck (in mean latency, its longest waits failed or outlasted the measurement)."
    )


def test_a_kill_that_leaves_a_target_slower_shows_in_the_ranking(tmp_path, said):
    impacts = [impact_of([(1.0, 1.01), (4.0, 4.2)])]  # too fast to count as delayed
    runs = [run_result("x", name, faults=KILL, impacts=impacts, mean_ms=ms) for name, ms in (("a", 150.0), ("b", 10.0))]
    assert said(repeated(runs)) == "a and b are equal within 5% in disruption. b leads in mean latency."
    comparison = CliRunner().invoke(bench, ["compare", f"{tmp_path}:a", f"{tmp_path}:b", "--json"]).output
    assert "the second leads in mean latency" in comparison


@pytest.mark.usefixtures("unrendered_plots")
@pytest.mark.parametrize("fields", [{"lost_regions": ["ohio"]}, {"detail": "kill region ohio"}], ids=["today", "0.9.0"])
def test_the_surviving_regions_are_ranked_apart_from_the_lost_one(tmp_path, fields):
    def run_of(label, **waits_s):
        impacts = [
            replace(impact_of([(1.0, 1.01), (3.0, 3 + wait_s)], callers=[1]), region=region)
            for region, wait_s in waits_s.items()
        ]
        faults = [FaultEvent(at_s=3.0, kind="kill", **fields)]
        return run_result("x", label, regions=dict.fromkeys(waits_s, 9.0), faults=faults, impacts=impacts)

    runs = repeated([run_of("a", ohio=3.2, japan=0.7), run_of("b", ohio=1.0, japan=1.5)])
    page, export, brief, tables, comparison = shown_everywhere(write_results(tmp_path, runs))
    for text in (page, brief, tables):
        assert re.search(r"surviving regions, a is disrupted least; in ohio \(lost\), b is disrupted", text)
    assert "surviving regions, the first is disrupted less; in ohio (lost), the second is" in comparison
    assert export.count("'region_lost': True") == export.count("'region_lost': False") == 4


@pytest.mark.parametrize(
    ("detail", "fields", "expected"),
    [
        ("kill 1", {}, None),
        ("kill 1", {"lost_regions": []}, False),
        ("kill 1", {"at_s": 9.0}, False),
        ("kill region ohio", {"error": "no such process"}, None),
        ("slow-disk region ohio", {}, False),
    ],
)
def test_the_export_does_not_guess_whether_a_region_was_lost(tmp_path, detail, fields, expected):
    fault = replace(FaultEvent(at_s=3.0, kind=detail.split()[0], detail=detail), **fields)
    run = run_result("x", "a", regions={"ohio": 9.0, "japan": 9.0}, faults=[fault])
    assert {row["region_lost"] for row in rows_of([read_results(write_results(tmp_path, [run]))])} == {expected}


@pytest.mark.parametrize(
    ("text", "replicas", "lost"),
    [("kill 1", [1], []), ("kill 3", [3], ["b"]), ("partition 1,2", [1, 2], ["b"]), ("hung-disk 3", [3], [])],
)
def test_a_region_is_lost_only_with_all_its_replicas(text, replicas, lost):
    [fault] = parse_faults([f"1s {text}"], replicas=3)
    assert fault.lost_regions(replicas, {1: "a", 2: "a", 3: "b"}) == lost


def test_a_label_that_has_equals_signs_gets_no_further_ones():
    deployment = run_result("x", "fpaxos, q1 = 4, q2 = 2").deployment
    assert display_name(replace(deployment, options={"q1": 4, "q2": 2})) == "fpaxos (q1=4, q2=2)"


async def simulate(tmp_path, targets, repetitions=1, **experiment):
    """Return the view of one experiment in virtual time. A target is a protocol, or its settings."""
    entries = [{"target": "simulated"} | ({"protocol": each} if isinstance(each, str) else each) for each in targets]
    experiment = {"name": "x", "workload": "writes", "changes": {"keys": 500}} | experiment
    suite = parse_suite({"name": "x", "repetitions": repetitions, "targets": entries, "experiments": [experiment]})
    progress = SimpleNamespace(**dict.fromkeys(("planned", "started", "ended", "message"), lambda *_: None))
    await run_suite(suite, Settings(directory=tmp_path / "results", ceilings=False), progress)
    [view] = experiments_of(read_results(tmp_path / "results"))
    return view


@pytest.mark.parametrize("delay_ms", [20, 200, 2000])
async def test_under_a_slowdown_of_any_size_the_faster_target_leads(tmp_path, delay_ms):
    fault = {"at_s": 1.0, "kind": "slow", "replica": "leader", "delay_ms": delay_ms, "for_s": 3.0}
    load = {"loop": "open", "rate": 30, "seconds": 4.0, "warm_up_s": 0.5}
    view = await simulate(
        tmp_path, ["multipaxos", "epaxos"], 3, cluster={"topology": "wan3"}, load=load, faults=[fault]
    )
    faster, _ = sorted(view.points, key=lambda point: sum(run.summary.mean_ms for run in point.runs))
    assert headline(view) in {
        f"{faster.deployment.protocol} leads in mean latency.",
        "No clear winner in mean latency.",
    }


SLOWDOWNS = [
    pytest.param(kind, loop, delay_ms, marks=[pytest.mark.slow] * ((kind, loop) != ("slow", "open") or delay_ms != 20))
    for kind in ("slow", "slow-disk")
    for loop in ("open", "closed")
    for delay_ms in (20, 50, 100, 240, 260, 500, 1000, 2000)
]


@pytest.mark.parametrize("with_kill", [False, True])
@pytest.mark.parametrize(("kind", "loop", "delay_ms"), SLOWDOWNS)
async def test_of_one_target_before_and_after_a_planted_slowdown_the_slower_never_leads(
    tmp_path, kind, loop, delay_ms, with_kill
):
    """Both sides have the same faults on record, so nothing but their figures tells the report which is slower."""
    load = {"loop": loop, "seconds": 4.0, "warm_up_s": 0.5} | ({"rate": 20} if loop == "open" else {"in_flight": 3})
    sides, kill = [], [{"at_s": 1.0, "kind": "kill", "replica": 3, "for_s": 1.0}] * with_kill
    for label, planted_ms in (("before", 0.001), ("after", delay_ms)):
        planted = [
            {"at_s": 1.0, "kind": kind, "replica": each, "delay_ms": planted_ms, "for_s": 3.0} for each in (1, 2)
        ]
        target = {"protocol": "multipaxos", "label": label}
        view = await simulate(
            tmp_path / label, [target], 2, cluster={"topology": "wan3"}, load=load, faults=kill + planted
        )
        sides += view.points
    for run in (run for point in sides for run in point.runs) if with_kill else ():
        run.faults = [fault for fault in run.faults if fault.kind == "kill"]  # as if the kill had caused the slowdown
    sentence = headline(replace(view, points=sides))
    assert not re.search("after (leads|is disrupted least)|equal within 5% in mean latency", sentence)
    assert ("mean latency", "before") in [row[:2] for row in standing_rows(replace(view, points=sides))]


async def test_linearizable_read_modes_are_ranked_together_and_stale_reads_apart(tmp_path):
    modes = ("log", "read-index", "stale")
    targets = [{"protocol": "raft", "label": mode, "cluster": {"consistency": mode}} for mode in modes]
    load = {"loop": "open", "rate": 30, "seconds": 1.0}
    view = await simulate(tmp_path, targets, workload="ycsb-b", cluster={"topology": "wan3"}, load=load)
    assert re.fullmatch(r"No clear winner in mean latency without repetitions. Not ranked: stale[^;]*", told(view))
    assert {row[1] for row in standing_rows(view)} == {"log", "read-index"}


async def test_a_search_for_saturation_quotes_no_load_that_broke_its_bound(tmp_path):
    saturation = {"first": 500, "factor": 1.4, "last": 5000, "p99_ms": 100.0}
    load = {"loop": "open", "seconds": 0.5, "warm_up_s": 0.2, "regions": 1, "saturation": saturation}
    cluster = {"topology": "wan3", "batch_max": 1, "options": {"batch_max": 4, "window_slots": 3}}
    view = await simulate(tmp_path, ["multipaxos"], cluster=cluster, load=load)
    *_, within, beyond = view.points
    assert view.values[:3] == [500, 700, 980]
    assert within.runs[0].summary.p99_ms <= 100 < beyond.runs[0].summary.p99_ms
    served = number(within.runs[0].summary.throughput)
    assert f"With a 99th percentile of at most 100 ms, multipaxos had {served}–" in headline(view)


async def test_a_sweep_of_an_option_names_it_and_quotes_its_best_and_worst_value(tmp_path):
    sweep = {"axis": "cluster.options.batch_max", "values": [2, 12, 1, 3]}
    cluster = {"topology": "wan3", "batch_max": 1, "options": {"window_slots": 1}}
    load = {"in_flight": 12, "seconds": 0.5, "regions": 1}
    view = await simulate(tmp_path, ["multipaxos"], sweep=sweep, cluster=cluster, load=load)
    by_speed = sorted(view.points, key=lambda point: point.runs[0].summary.throughput)
    quoted = re.findall(r"[Aa]t option batch_max = (\d+)", headline(view))
    assert sorted(map(int, quoted)) == sorted([by_speed[0].value, by_speed[-1].value])


def test_an_election_after_the_cluster_went_on_committing_is_no_recovery_from_the_fault():
    def recovery_s(stalled_from_s):
        log, fault = CommitLog(by_election=True), FaultEvent(at_s=2.0, kind="partition", until_s=6.0)
        for tick in range(80):
            position = tick if tick >= 65 else min(tick, round(10 * stalled_from_s))
            log.observe(tick / 10, 1, leads=True, term="2" if tick >= 65 else "1", position=position)
        log.annotate([fault])
        return fault.recovered_s

    assert (recovery_s(2.1), recovery_s(5.9)) == (6.5, None)


@pytest.mark.parametrize(
    ("axis", "loop", "scope"),
    [
        ("load.in_flight", "closed", "With 1 to 64 operations at a time"),
        ("load.rate", "open", "At 1 to 64 operations/s"),
    ],
)
def test_a_range_of_loads_names_its_unit_last(said, axis, loop, scope):
    runs = [
        run_result("x", label, load, axis=axis, faults=KILL, load={"loop": loop})
        for label in "ab"
        for load in (1, 8, 64)
    ]
    assert said(runs).startswith(f"{scope}, no clear winner")


@pytest.mark.parametrize(
    ("throughputs", "expected"),
    [
        ([(200, 201), (90, 400), (200, 201)], "a leads in throughput at 2 of 3 points, and trails at none."),
        ([(100, 100), (90, 400), (100, 100)], "No target leads at any of the 3 points."),
        ([(200, 201), (50, 51), (200, 201)], "The outcome changes several times with fraction of writes."),
    ],
)
def test_a_noisy_point_of_a_sweep_is_no_change_of_the_leader(said, throughputs, expected):
    runs = [
        run_result("x", label, value, repetition, axis="workload.writes", throughput=100.0 * throughput)
        for value, pair in zip((0, 0.5, 1), throughputs, strict=True)
        for repetition in range(2)
        for label, throughput in (("a", pair[repetition]), ("b", 100))
    ]
    assert said(runs).startswith(expected)


@pytest.mark.parametrize(
    "axis",
    [
        "workload.distribution.rate",
        "workload.value.deviation",
        "workload.transactions.writes",
        "workload.conflict.keys",
        "cluster.simulated.sync_s",
    ],
)
def test_an_axis_does_not_get_the_title_of_a_namesake(said, axis):
    assert f"At {axis} = 2, " in said([run_result("x", "a", n, axis=axis, throughput=1e3 * n) for n in (2, 3)])
