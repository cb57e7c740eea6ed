"""Every figure of the tables, plots, export and headlines is that which `recompute` finds in the whole histories.

A column or a plot that is neither recomputed nor listed here fails a test, even if none of these runs shows it.
"""

import ast
import csv
import html
import math
import re
from functools import partial
from pathlib import Path
from statistics import fmean, median
from types import SimpleNamespace

import pytest
import tomli_w
from click.testing import CliRunner

from bench.cli import bench
from bench.report import convergence, headlines, main_plot, phases, plot_selection, request_shares
from bench.report.main_plot import ranking_plot
from bench.report.plot_selection import palette_of, select_plots
from bench.report.predictions import Model
from bench.report.views import experiments_of
from bench.results import read_results
from bench.simulated.faults import KINDS

from . import recompute
from .recompute import is_supported, mean, percentile, weighted

pytestmark = pytest.mark.heavy

# What a history cannot give, because only the replicas, the clients' library or the machine know it.
NOT_IN_A_HISTORY = {
    *("messages_per_operation", "cpu_us_per_operation", "busiest_cpu_us_per_operation", "client_cpu_us_per_operation"),
    *("failovers", "leader_probes", "fault_recovery_ms", "cluster could commit after", "elections", "slow paths"),
    *("share of the requests, by replica", "measured ms", "cores", "memory MiB", "disk written MiB/s"),
    *("to peers MiB/s", "from peers MiB/s", "local quorum, ms", "over measured links, ms", "predicted", "error"),
}
# The history of a metadata mix has only the operations on aliases, so it gives no figure of the calls.
PLOTS_NOT_IN_A_HISTORY = {"resources", "stages", "slow-paths", "calls"}
RECOMPUTED = {
    *("figure", "ratio to the first", "operations/s", "mean ms", "p50 ms", "p99 ms", "seconds", "all clients"),
    *("delayed", "failed", "time stalled", "disrupted for", "longest wait", "delayed means over"),
    *("first 10 s, ms", "last 10 s, ms", "measured, ops/s", "measured, mean ms"),
}
# Settings, names and verdicts.
NO_FIGURES = {
    *("folder", "run", "experiment", "target", "system", "protocol", "options", "replicas", "durability"),
    *("consistency", "topology", "driver", "simulated", "repetition", "seed", "started", "axis", "value", "sitting"),
    *("region", "kind", "latency_from", "verdict", "digests", "harness_limited", "failure", "shaping", "faults"),
    *("congestion_control", "fault_address", "caveats", "notes", "region_lost", "measured", "ranked by", "standing"),
    *("clients in", "phase", "between", "and", "configured ms", "process", "role", "swept", "call", "converged"),
    *("results", "at", "bottleneck", "interface", "responder", "in flight", "values, bytes"),
}

TARGETS = ["raft", "epaxos"]
EDGE_S = 1.0
"""In place of the first and last ten seconds, so that a short run has a table of convergence."""
PERCENTILES = {"p50_ms": 50, "p90_ms": 90, "p95_ms": 95, "p99_ms": 99, "p999_ms": 99.9, "p9999_ms": 99.99}
FAULTS = {
    "drop": {"replica": 1, "peer": 2},
    "slow": {"replica": 1, "delay_ms": 60},
    "flaky": {"replica": 1, "loss": 0.2},
    "slow-disk": {"replica": 1, "delay_ms": 40},
}
SWEEPS = {"numbers": ("workload.writes", [0.2, 0.9]), "names": ("workload", ["uniform", "writes"])}
"""Sweeps of something else than the load."""
IN_CI = {("wan3", "open", "power-off"), ("", "closed", "sweep"), ("", "closed", "kill")}
IN_CI |= {("wan3", "closed", "numbers"), ("", "open", "names")}
CASES = [
    pytest.param(topology, loop, what, marks=[pytest.mark.slow] * ((topology, loop, what) not in IN_CI))
    for topology in ("", "wan3")
    for loop in ("open", "closed")
    for what in ("none", "sweep", *SWEEPS, *(kind for kind in KINDS if kind != "heal"))
]


def experiment_of(topology, loop, what):
    """Return a run that ends within a time window, and has a fault that begins within one."""
    load = {"loop": loop, "warm_up_s": 0.5, "seconds": 2.6, "cool_down_s": 0.1, "window_s": 0.5, "processes": 2}
    load |= {"rate": 90} if loop == "open" else {"in_flight": 6}
    cluster = {"topology": topology} if topology else {"simulated": {"throttle": 20}}
    experiment = {"name": "x", "changes": {"keys": 200}, "load": load, "cluster": cluster, "history": {"fraction": 1.0}}
    if what == "sweep":
        axis, values = ("load.rate", [60, 240]) if loop == "open" else ("load.in_flight", [6, 12])
        load["seconds"] = 1.1
        experiment["sweep"] = {"axis": axis, "values": values, "title": "swept"}
    elif what in SWEEPS:
        axis, values = SWEEPS[what]
        load["seconds"] = 2.6 if topology else 0.6
        experiment["sweep"] = {"axis": axis, "values": values, "title": "swept"}
    elif what != "none":
        experiment["faults"] = [{"kind": what, "at_s": 1.23, "for_s": 1.4} | FAULTS.get(what, {"replica": 1})]
    return experiment


@pytest.mark.usefixtures("unrendered_plots")
@pytest.mark.parametrize(("topology", "loop", "what"), CASES)
def test_every_figure_is_that_of_the_histories(tmp_path, monkeypatch, topology, loop, what):
    monkeypatch.setattr(convergence, "EDGE_S", EDGE_S)
    experiment = experiment_of(topology, loop, what)
    targets = [{"target": "simulated", "protocol": name, "label": name} for name in TARGETS]
    (tmp_path / "suite.toml").write_text(
        tomli_w.dumps({"repetitions": 2, "targets": targets, "experiments": [experiment]})
    )
    output = invoke(f"suite {tmp_path}/suite.toml --into {tmp_path}/out")
    invoke(f"export {tmp_path}/out --csv {tmp_path}/rows.csv --series {tmp_path}/series.csv")
    runs = {path.stem: recompute.Run(path, experiment["load"]) for path in sorted(tmp_path.glob("out/histories/*"))}
    values = experiment.get("sweep", {}).get("values", [""])
    points = {
        (label, value): [runs["--".join(filter(None, ["x", label, str(value), each]))] for each in ("r1", "r2")]
        for value in values
        for label in TARGETS
    }
    for name, expect in (("rows.csv", expected_row), ("series.csv", expected_window)):
        for row in csv.DictReader((tmp_path / name).read_text().splitlines()):
            check_export(row, expect(runs[row["run"]], row))
    columns = check_tables((tmp_path / "out/report.html").read_text(), points)
    check_terminal(" ".join(output.split()), points)
    plots = check_plots(tmp_path / "out", points)
    if topology and what == "numbers":
        assert "last 10 s, ms" in columns
        assert {"lines", "regions-along", "regions-over-time"} <= plots


def test_every_column_of_the_page_is_recomputed_or_listed():
    templates = Path(main_plot.__file__).with_name("templates")
    page = (templates / "report.html.j2").read_text()
    page += "".join((templates / name).read_text() for name in re.findall(r'include "(.*?)"', page))
    titles = {*re.findall(r"<th\b[^>]*>([^<{]+)</th>", page)}
    titles |= {*headlines.STANDING_TITLES, *phases.PHASE_TITLES, *request_shares.SHARE_TITLES}
    assert titles - NO_FIGURES - NOT_IN_A_HISTORY == RECOMPUTED - {"all clients"}


def test_every_plot_is_recomputed_or_listed():
    kinds = {
        family_of(re.sub(r"^f|\{.*\}|'", "", ast.unparse(node.args[0])))
        for module in (main_plot, plot_selection)
        for node in ast.walk(ast.parse(Path(module.__file__).read_text()))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "PlotSpec"
    }
    assert kinds - PLOTS_NOT_IN_A_HISTORY == PLOT_CHECKS.keys()


def invoke(command):
    result = CliRunner().invoke(bench, command.split(), catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


# ----------------------------------------------------------------------------------------------------------- the export


def expected_row(run, row):
    expected = {
        "failed": len(run.counted(outcome="fail")),
        "unknown": len(run.counted(outcome="unknown")),
        "unfinished": run.unanswered if run.is_open else None,
        "checked": len(run.operations),
        "samples": len(run.counted(row["region"], row["kind"])),
    }
    for prefix, selection in (("", (row["region"], row["kind"])), ("run_", ())):
        pairs = run.latencies(*selection)
        figures = {name: percentile(pairs, percent) for name, percent in PERCENTILES.items()}
        figures |= {"throughput": run.throughput(*selection), "mean_ms": mean(pairs), "max_ms": max(pairs)[0]}
        figures["operations"] = len(run.ended(run.first, run.last, *selection))
        figures["supported_percentile"] = max(each for each in PERCENTILES.values() if is_supported(pairs, each))
        expected |= {prefix + name: value for name, value in figures.items()}
    impact = run.impact(row["region"]) if run.faults else {}
    return expected | {f"fault_{name}": impact.get(name) for name in ("share", "longest_wait_ms", "disrupted_s")}


def expected_window(run, row):
    [(first, last)] = [bounds for bounds in run.windows() if math.isclose(bounds[0], float(row["from_s"]))]
    ended, is_last = run.ended(first, last), math.isinf(last)
    expected = {"from_s": first, "to_s": None if is_last else last, "operations": len(ended)}
    expected["throughput"] = None if is_last else len(ended) / (last - first)
    expected |= {"p50_ms": percentile(weighted(ended), 50), "p99_ms": percentile(weighted(ended), 99)}
    for name, outcome in (("failed", "fail"), ("unknown", "unknown")):
        expected[name] = sum(each.outcome == outcome and first <= each.ended < last for each in run.operations)
    for region in filter(None, run.regions):
        own = run.ended(first, last, region)
        expected |= {f"operations.{region}": len(own), f"mean_ms.{region}": mean(weighted(own))}
    return expected


def check_export(row, expected):
    columns = {name for name in row if not name.startswith("set.") and not name.endswith("_digest")}
    assert columns - NO_FIGURES - NOT_IN_A_HISTORY == expected.keys()
    # A histogram has three significant digits.
    for name, value in expected.items():
        assert [float(row[name] or "nan")] == near([value]), name


# ----------------------------------------------------------------------------------------------------------- the tables


def numbers(text):
    """Return each number of a text in ms or as a fraction, with half the unit of its last digit."""
    found = re.findall(r"(\d+(?:\.(\d+))?(?:e\+\d+)?)(%| s\b)?", text.replace("\N{NARROW NO-BREAK SPACE}", ""))
    scales = {"": 1, "%": 0.01, " s": 1e3}
    return [(float(value) * scales[unit], 0.5 * 10 ** -len(digits) * scales[unit]) for value, digits, unit in found]


def check_text(text, expected):
    """``expected`` has None where the text has a dash. The noise of a mean's histogram may be most of an interval."""
    shown, expected = numbers(text), [value for value in expected if value is not None]
    if len(shown) == 1 and len(expected) == 2 and expected[1] < 0.01 * expected[0]:  # equal runs have no interval
        expected.pop()
    assert len(shown) == len(expected), (text, expected)
    for index, ((value, rounding), wanted) in enumerate(zip(shown, expected, strict=True)):
        noise = 0.01 * expected[0] + 0.02 * wanted if index and ("±" in text or "×" in text) else 2e-3 * wanted
        assert abs(value - wanted) <= rounding + noise, (text, expected)


def interval(values):
    return [fmean(values), recompute.half_width(values)]


def means(runs, region=None):
    return [mean(run.latencies(region)) for run in runs]


def rates(runs):
    return [run.throughput() for run in runs]


def percentiles(runs, percent):
    pairs = [run.latencies() for run in runs]
    return [percentile(each, percent) for each in pairs] if all(is_supported(x, percent) for x in pairs) else None


def pooled(runs, region=None):
    return [(value, weight / len(runs)) for run in runs for value, weight in run.latencies(region)]


def shares(runs, regions):
    return [fmean(run.impact(region)["share"] for region in regions) for run in runs]


def longest_wait_ms(runs, regions):
    return max(run.impact(region)["longest_wait_ms"] for run in runs for region in regions)


def check_ratio(text, above, below):
    """An interval that spans orders of magnitude is too sensitive to the histograms' rounding to compare its ends."""
    quotient, low, high = recompute.ratio(above, below)
    shown = [value for value, _ in numbers(text)]
    assert shown[0] == pytest.approx(quotient, abs=0.006, rel=3e-3), text
    if "equal runs" not in text:
        assert math.log(shown[2] / shown[0]) == pytest.approx(math.log(high / quotient), abs=0.04, rel=0.02), text
        assert shown[1] == pytest.approx(low, abs=0.01, rel=0.04), text


def tables_of(page):
    for table in re.findall(r"<table.*?</table>", page, re.DOTALL):
        titles, *rows = (
            [
                html.unescape(re.sub("<.*?>", "", cell)).strip()
                for cell in re.findall(r"<t[hd]\b.*?</t[hd]>", row, re.DOTALL)
            ]
            for row in re.findall(r"<tr.*?</tr>", table, re.DOTALL)
        )
        yield titles, [dict(zip(titles, row, strict=True)) for row in rows]


def check_tables(page, points):
    seen = set()
    for titles, rows in tables_of(page):
        if not (figures := set(titles) - NO_FIGURES - NOT_IN_A_HISTORY):
            continue
        seen |= figures
        if "ranked by" in titles:
            assert figures == {"figure", "ratio to the first"}
            check_standings(rows, points, page)
            continue
        for index, row in enumerate(rows):
            [value] = [each for each in values_of(points) if str(each) == row.get("swept", "").removesuffix(".0")]
            runs, baseline = points[row["target"], value], points[TARGETS[0], value]
            expected = expected_cells(row, runs, sum(each["target"] == row["target"] for each in rows[:index]))
            for title in figures:
                if " vs " in title and runs is not baseline:
                    of = rates if title.startswith("throughput") else means
                    check_ratio(row[title], of(runs), of(baseline))
                else:
                    check_text(row[title], [1] if " vs " in title else expected[title])
            if "verdict" in row:
                check_text(row["verdict"], [sum(len(run.operations) for run in runs), 1])
    assert {"figure", "operations/s", "mean ms", "p99 ms"} <= seen
    return seen


def values_of(points):
    return list(dict.fromkeys(value for _, value in points))


def expected_cells(row, runs, occurrence):
    if "phase" in row:
        first, last, rate, mean_ms = zip(*(run.phases()[occurrence] for run in runs), strict=True)
        known = [each for each in mean_ms if each is not None]
        return {
            "seconds": [fmean(first), fmean(last)],
            "operations/s": [fmean(rate)],
            "mean ms": [fmean(known)] if known else [],
        }
    if "converged" in row:
        return {
            "first 10 s, ms": interval([run.mean_of_windows(0, EDGE_S, row["region"]) for run in runs]),
            "last 10 s, ms": interval(
                [run.mean_of_windows(run.last - EDGE_S, run.last, row["region"]) for run in runs]
            ),
        }
    if "longest wait" in row:
        region = row.get("clients in", "").partition(" ")[0]
        impacts = [run.impact(region) for run in runs]
        average = {name: fmean(impact[name] for impact in impacts) for name in impacts[0]}
        return {
            "delayed": [average["delayed"]],
            "failed": [average["failed"]],
            "time stalled": [average["share"]],
            "disrupted for": [1e3 * average["disrupted_s"]],
            "longest wait": [longest_wait_ms(runs, [region])],
            "delayed means over": [average["threshold_ms"]],
        }
    if "all clients" in row:
        expected = {}
        for title, region in {**{f"{each} (33%)": each for each in runs[0].regions}, "all clients": None}.items():
            pairs = pooled(runs, region)
            tails = [percentile(pairs, each) if is_supported(pairs, each) else None for each in (50, 90, 99)]
            is_tail = "/" in row[title]
            expected[title] = [*tails, recompute.sample_size(pairs)] if is_tail else interval(means(runs, region))
        return expected
    tail = percentiles(runs, 99)
    return {
        "operations/s": interval(rates(runs)),
        "mean ms": interval(means(runs)),
        "p50 ms": interval(percentiles(runs, 50)),
        "p99 ms": interval(tail) if tail else [],
    }


def check_standings(rows, points, page):
    """Check each comparison's figures, and that the headline names as its leader only one with the best figure."""
    values = values_of(points)
    lost = ["ohio"] if "(lost)" in page else []
    headline = html.unescape(re.search(r'<p class="headline">(.*?)<', page)[1])
    assert len(re.findall(r"\.( |$)", headline.strip())) <= 2
    best = {"is disrupted least": set(), "leads in mean latency": set(), "leads in throughput": set()}
    for first, second in zip(rows[::2], rows[1::2], strict=True):
        title, samples = first["ranked by"], []
        at = [value for value in values if re.search(rf"\b{value}( operation|,)", title)] or values
        for row in (first, second):
            runs = max((points[row["target"], value] for value in at), key=lambda runs: sum(rates(runs)))
            if title.endswith("affected load"):
                regions = [each for each in runs[0].regions if (each in lost) == ("(lost)" in title)]
                claim, sample, rest = "is disrupted least", shares(runs, regions), [longest_wait_ms(runs, regions)]
            elif title.endswith("mean latency"):
                claim, sample, rest = "leads in mean latency", means(runs), []
            else:
                claim, sample, rest = "leads in throughput", rates(runs), []
            check_text(row["figure"], [fmean(sample), *rest])
            samples.append(sample)
        if first["standing"] == "best":
            assert (sum(samples[0]) > sum(samples[1])) == (claim == "leads in throughput")
            best[claim].add(first["target"])
        if "×" in second["ratio to the first"] and second["standing"] != "equal":  # an equality has a 90 % interval
            check_ratio(second["ratio to the first"], samples[1], samples[0])
    for claim, leaders in best.items():
        assert set(re.findall(rf"(\w+) {claim}", headline)) == leaders, headline
    if waits := re.search(r"(longest waits were|waited up to) (.*?s)\.( |$)", headline):
        waits_ms = sorted(longest_wait_ms(runs, runs[0].regions) for runs in points.values())
        check_text(waits[2], waits_ms if " to " in waits[2] else waits_ms[1:])


def check_terminal(output, points):
    """Check the sentences about each run. The terminal's tables have the cells of the page."""
    for (label, _), runs in points.items():
        for repetition, run in enumerate(runs, 1):
            for fault in run.faults:
                rest = rf"([\d,]+) ms(?:(?!\(repetition).)*\(repetition {repetition}\)"
                [gap] = re.findall(rf"{label}: the longest time without a completed operation was {rest}", output)
                check_text(gap.replace(",", ""), [run.longest_pause_ms()])
                [pause] = re.findall(rf"{label}: [^:]*: the longest pause was {rest}", output)
                check_text(pause.replace(",", ""), [run.longest_pause_ms(fault["time"], fault["until"])])


# ------------------------------------------------------------------------------------------------------------ the plots


def check_plots(directory, points):
    [view] = views = experiments_of(read_results(directory))
    check_predictions(view, points)
    palette = palette_of(views)
    plots = [ranking_plot(view, palette), *select_plots(view, palette)]
    for plot in plots:
        if (family := family_of(plot.kind)) not in PLOTS_NOT_IN_A_HISTORY:
            if family == "main" and view.numeric:
                family = "curve" if view.axis.startswith("load.") else "lines"
            PLOT_CHECKS[family](SimpleNamespace(kind=plot.kind, axes=plot.draw().axes), points)
    return {plot.kind for plot in plots}


def check_predictions(view, points):
    """Check the measured side of the model's table. The model predicts no simulated run, so a stub does."""
    regions = [SimpleNamespace(region=region, latency_ms=1.0) for region in view.region_names]
    stub = SimpleNamespace(of=lambda _: SimpleNamespace(throughput=1.0, latency_ms=1.0, limit="", regions=regions))
    rows = Model.compared(stub, view)
    assert len(rows) >= len(points)
    for row in rows:
        runs = points[row.label, row.value]
        latency_ms = fmean(means(runs, row.region)) if row.region else median(means(runs))
        assert [row.measured_rate, row.measured_ms] == near([median(rates(runs)), latency_ms])


def family_of(kind):
    return kind.rstrip("0123456789-")


def near(values):
    return pytest.approx([math.nan if value is None else value for value in values], 2e-3, 2e-3, nan_ok=True)


def heights(axes):
    """Return the bars from left to right."""
    return [bar.get_height() for bar in sorted(axes.patches, key=lambda bar: bar.get_x())]


def check_main(plot, points):
    if len(values_of(points)) > 1:
        [axes] = plot.axes
        of = rates if axes.get_ylabel().startswith("operations/s") else means
        assert heights(axes) == near(fmean(of(runs)) for runs in points.values())
        return
    everyone = points[TARGETS[0], ""][0].regions
    for axes in plot.axes:
        names = [label.get_text().split()[1] for label in plot.axes[-1].get_xticklabels()]
        groups = [everyone if name == "clients" else [name] for name in names]
        figure = {
            "operations/s": lambda runs, _: fmean(rates(runs)),
            "mean": lambda runs, regions: fmean(means(runs, None if regions is everyone else regions[0])),
            "longest": lambda runs, regions: longest_wait_ms(runs, regions) / 1e3,
            "delayed": lambda runs, regions: 100 * fmean(shares(runs, regions)),
            "clients": lambda runs, regions: 100 * fmean(shares(runs, regions)),
        }[axes.get_ylabel().split()[0]]
        assert heights(axes) == near(figure(runs, regions) for regions in groups for runs in points.values())


def check_bars(plot, points):
    for axes, of in zip(plot.axes, (rates, means), strict=True):
        assert heights(axes) == near(fmean(of(runs)) for runs in points.values())


def check_curve(plot, points):
    lines = [line for line in plot.axes[0].lines if line.get_zorder() == 3]
    for label, line in zip(TARGETS, [line for line in lines if line.get_linestyle() == "-"], strict=True):
        own = [runs for (name, _), runs in points.items() if name == label]
        assert list(line.get_xdata()) == near(fmean(rates(runs)) for runs in own)
        assert list(line.get_ydata()) == near(fmean(means(runs)) for runs in own)
    for label, line in zip(TARGETS, [line for line in lines if line.get_linestyle() == ":"], strict=False):
        tails = [percentiles(runs, 99) for (name, _), runs in points.items() if name == label]
        assert list(line.get_ydata()) == near(tail and fmean(tail) for tail in tails)


def check_along(axes, points, of):
    """Check each target's line along the axis of a sweep."""
    lines = [line for line in axes.lines if line.get_zorder() == 3]
    for label, line in zip(TARGETS, lines, strict=True):
        assert list(line.get_xdata()) == values_of(points)
        assert list(line.get_ydata()) == near(fmean(of(points[label, value])) for value in values_of(points))


def check_lines(plot, points):
    for axes, of in zip(plot.axes, (rates, means), strict=True):
        check_along(axes, points, of)


def check_regions_along(plot, points):
    for axes, region in zip(plot.axes, at_last_value(points)[0][0].regions, strict=True):
        check_along(axes, points, partial(means, region=region))


def check_regions_over_time(plot, points):
    runs = [run for runs in at_last_value(points) for run in runs]
    for axes, region in zip(plot.axes, runs[0].regions, strict=True):
        for line, run in zip(axes.lines, runs, strict=True):
            windows = [expected_window(run, {"from_s": first}) for first, _ in run.windows() if first < run.last]
            assert list(line.get_ydata()) == near(each[f"mean_ms.{region}"] for each in windows)


def at_last_value(points):
    return list(points.values())[-len(TARGETS) :]


def check_regions(plot, points):
    shown = at_last_value(points)
    regions = shown[0][0].regions
    assert heights(plot.axes[0]) == near(fmean(means(runs, region)) for region in regions for runs in shown)
    tails = [pooled(runs, region) for runs in shown for region in regions]
    expected = [percentile(pairs, 99) if is_supported(pairs, 99) else None for pairs in tails]
    assert [line.get_ydata()[0] for line in plot.axes[0].lines] == near(expected)


def check_cdf(plot, points):
    for line, runs in zip(plot.axes[0].lines, at_last_value(points), strict=True):
        pairs = sorted(pooled(runs))
        assert list(line.get_xdata()) == near(percentile(pairs, 100 - 100 / 10**nines) for nines in line.get_ydata())


def check_timeline(plot, points):
    run = points[TARGETS[int(plot.kind[-1]) - 1], ""][0]
    throughput, errors, latency = plot.axes
    windows = [expected_window(run, {"from_s": first}) for first, _ in run.windows()]
    assert list(throughput.patches[0].get_data().values) == near(each["throughput"] for each in windows[:-1])
    both = [(each["failed"] + each["unknown"]) / run.load["window_s"] for each in windows[:-1]]
    assert list(errors.patches[1].get_data().values) == near(both)
    lines = [line for line in latency.lines if not line.get_label().startswith("_")]
    assert lines
    for line in lines:
        name = f"mean_ms.{line.get_label()}" if len(run.regions) > 1 else f"{line.get_label()}_ms"
        assert list(line.get_ydata()) == near(each[name] for each in windows)


PLOT_CHECKS = {
    "main": check_main,
    "bars": check_bars,
    "curve": check_curve,
    "regions": check_regions,
    "lines": check_lines,
    "regions-along": check_regions_along,
    "regions-over-time": check_regions_over_time,
    "cdf": check_cdf,
    "timeline": check_timeline,
}
