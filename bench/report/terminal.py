"""Prints benchmark results and comparisons as terminal tables."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rich.console import Console
from rich.table import Table
from rich.text import Text

from bench.output import literal_text
from bench.report.brief import print_headlines
from bench.report.compare import Comparison
from bench.report.convergence import Convergence, convergence_rows
from bench.report.formatting import (
    fault_lines,
    gap_text,
    interval,
    latency_note,
    mean_text,
    number,
    percentiles_text,
    ratio_text,
    run_suffix,
    share_text,
    verdict_short,
)
from bench.report.headlines import STANDING_NOTE, STANDING_TITLES, standing_rows
from bench.report.impacts import impact_rows
from bench.report.latency_tables import LatencyRow, call_rows, column_titles, region_rows
from bench.report.model_error import model_errors, print_model_errors
from bench.report.phases import PHASE_NOTE, PHASE_TITLES, phase_rows
from bench.report.request_shares import SHARE_NOTE, SHARE_TITLES, share_rows
from bench.report.target_names import with_display_names
from bench.report.views import ExperimentView, Mark, PointView, Predictor, deviations_of, experiments_of
from bench.results import ResultSet, RunResult

PIPE_WIDTH: Final = 140
"""Output width when not writing to a terminal."""

_STYLES: Final[dict[Mark, str]] = {
    "checked": "green",
    "violation": "bold red",
    "unknown": "yellow",
    "not applicable": "dim",
    "failed": "bold red",
}


def table(view: ExperimentView) -> Table:
    """Return an experiment's table, with one row per point."""
    grid = Table(title=literal_text(view.title), title_justify="left", title_style="bold")
    several = len(view.labels) > 1
    if view.axis:
        grid.add_column(literal_text(view.axis_title), justify="right")
    grid.add_column("target")
    ratios = view.compared_by if several else []
    for name, metric in (("operations/s", "throughput"), ("mean ms", "mean latency")):
        grid.add_column(name, justify="right", no_wrap=True)
        if metric in ratios:
            grid.add_column(literal_text(f"{metric} vs {view.baseline}"), justify="right")
    grid.add_column("p50 ms", justify="right", no_wrap=True)
    grid.add_column("p99 ms", justify="right", no_wrap=True)
    slow = view.has_slow_paths
    if slow:
        grid.add_column("slow paths", justify="right", no_wrap=True)
    grid.add_column("verdict", no_wrap=True)
    flagged = any(point.flags() for point in view.points)
    if flagged:
        grid.add_column("caveats")
    for value in view.values:
        for label in view.labels:
            point = view.at(label, value)
            if point is None:
                continue
            cells: list[str | Text] = [literal_text(value)] if view.axis else []
            cells += [literal_text(label), *_figures(view, point, ratios)]
            if slow:
                cells.append(share_text(point.slow_paths))
            grid.add_row(*cells, _verdict(point), *([literal_text(", ".join(point.flags()))] if flagged else []))
        if several:
            grid.add_section()
    passed = "linearizable, with the number and share of operations checked"
    if view.calls:
        passed = "invariants hold, acknowledged metric points are stored once, aliases are linearizable"
    grid.caption = f"✓ {passed}; latencies {view.latencies_from}{latency_note(view)}"
    grid.caption_justify = "left"
    return grid


def _figures(view: ExperimentView, point: PointView, ratios: Sequence[str]) -> list[str]:
    """Return a row's throughput and latencies. Each ratio follows the figure that it is the ratio of."""
    cells = []
    for metric, text in (("throughput", interval(point.throughput)), ("mean latency", mean_text(point.mean))):
        cells.append(text)
        if metric in ratios:
            cells.append("1" if point.label == view.baseline else ratio_text(view.ratio_to_baseline(point, metric)))
    return [*cells, mean_text(point.p50), mean_text(point.p99)]


def text_table(title: str, titles: Sequence[str], rows: Sequence[Sequence[str]], note: str) -> Table:
    """Return a table whose cells are formatted already."""
    grid = Table(title=literal_text(title), title_justify="left", title_style="bold")
    for column in titles:
        grid.add_column(column, overflow="fold")
    for row in rows:
        grid.add_row(*map(literal_text, row))
    grid.caption, grid.caption_justify = note, "left"
    return grid


def latency_table(view: ExperimentView, rows: Sequence[LatencyRow]) -> Table:
    """Return the table of latency by region, or of mean latency by call and region."""
    by_call, swept = rows[0].call is not None, len(view.values) > 1
    what = "mean ms by call" if by_call else "mean (p50 / p90 / p99) ms by region"
    grid = Table(title=literal_text(f"{view.title}: {what}"), title_justify="left", title_style="bold")
    for title in [*["call"] * by_call, *[view.axis_title] * swept, "target"]:
        grid.add_column(literal_text(title), overflow="fold")
    for title in column_titles(view):
        grid.add_column(literal_text(title), justify="right", overflow="fold")
    for row in rows:
        names = [*[row.call] * by_call, *[row.point.value] * swept, row.point.label]
        cells = (interval(cell.mean) + ("" if by_call else f" ({percentiles_text(cell)})") for cell in row.cells)
        grid.add_row(*map(literal_text, names), *cells)
    if not by_call and any(len(row.point.usable) > 1 for row in rows):
        grid.caption, grid.caption_justify = "Percentiles pool the samples of all repetitions.", "left"
    return grid


def cost_table(view: ExperimentView) -> Table:
    """CPU time per request and memory, for the runs of etcd's Go client."""
    grid = Table(title=literal_text(f"{view.title}: costs"), title_justify="left", title_style="bold")
    if view.axis:
        grid.add_column(literal_text(view.axis_title), justify="right")
    grid.add_column("target")
    for name in ("server CPU µs/request", "client CPU µs/request", "MB/replica", "errors"):
        grid.add_column(name, justify="right", no_wrap=True)
    for point in (view.at(label, value) for value in view.values for label in view.labels):
        if point is not None and point.usable:
            names = [point.value, point.label] if view.axis else [point.label]
            figures = (point.cpu_us(generator=False), point.cpu_us(generator=True), point.memory_mb)
            errors = sum(run.summary.failed + run.summary.unknown for run in point.usable)
            grid.add_row(*map(literal_text, names), *map(number, figures), str(errors))
    grid.caption = "medians; server CPU of all replicas together; resident memory of the largest"
    grid.caption_justify = "left"
    return grid


def convergence_table(view: ExperimentView, rows: Sequence[Convergence]) -> Table:
    """Return the table of latency at the start and the end of long runs, by region."""
    grid = Table(
        title=literal_text(f"{view.title}: first and last ten seconds"),
        title_justify="left",
        title_style="bold",
    )
    if view.axis:
        grid.add_column(literal_text(view.axis_title), justify="right")
    grid.add_column("target")
    grid.add_column("region")
    for name in ("first 10 s, mean ms", "last 10 s", "local quorum", "over measured links"):
        grid.add_column(name, justify="right", no_wrap=True)
    grid.add_column("converged")
    for row in rows:
        local = ["–" if result is None else number(result) for result in (row.declared_ms, row.measured_ms)]
        names = [row.value, row.label, row.region] if view.axis else [row.label, row.region]
        grid.add_row(*map(literal_text, names), interval(row.first), interval(row.last), *local, row.status)
    return grid


def _verdict(point: PointView) -> Text:
    thin = point.mark == "checked" and any(run.verdict.thin for run in point.usable)
    return Text(verdict_short(point), style=_STYLES["unknown" if thin else point.mark])


def _console() -> Console:
    out = Console()
    return out if out.is_terminal else Console(width=PIPE_WIDTH)


MODEL_ERRORS_SHOWN: Final = 12
"""The largest prediction errors to print. The HTML report has all of them."""


def print_deviations(runs: Sequence[RunResult], console: Console | None = None) -> None:
    """Print how the protocols of these runs deviate from their papers."""
    out = console or _console()
    lines = deviations_of(runs)
    if lines:
        out.print(literal_text("Deviations from the papers:", "bold"))
    for line in lines:
        out.print(literal_text(f"  {line}"))


def print_tables(folder: ResultSet, console: Console | None = None, predictor: Predictor | None = None) -> None:
    """Print a result set's headlines and tables, its missing runs, and the prediction errors of ``predictor``."""
    out = console or _console()
    folder = with_display_names(folder)
    views = experiments_of(folder)
    print_headlines(views, out)
    for view in views:
        _print_experiment(view, out)
    if len({run.deployment.label for run in folder.runs}) > 1:
        print_deviations(folder.runs, out)
    if predictor is not None:
        result = model_errors([(folder.path.name, folder, predictor)])
        if result.rows:
            print_model_errors(result, out, rows_max=MODEL_ERRORS_SHOWN)
    networks = [run.network for run in folder.runs if run.network is not None]
    if methods := sorted({network.method for network in networks if network.topology} - {"", "simulated"}):
        out.print(literal_text(f"links shaped by: {', '.join(methods)}"))
    for warning in dict.fromkeys(warning for network in networks for warning in network.warnings):
        out.print(literal_text(warning, "yellow"))
    for skipped in folder.manifest.skipped:
        out.print(literal_text(f"skipped: {skipped.experiment}: {skipped.label}: {skipped.reason}", "yellow"))
    for problem in folder.problems:
        out.print(literal_text(f"problem: {problem}", "red"))
    if folder.missing:
        out.print(f"{len(folder.missing)} of {len(folder.manifest.planned)} planned runs are missing", style="yellow")


def _print_experiment(view: ExperimentView, out: Console) -> None:
    """Print an experiment's tables, its faults, and the reasons for its verdicts."""
    runs = [run for point in view.points for run in point.usable]
    out.print(table(view))
    if standings := standing_rows(view):
        out.print(text_table(f"{view.title}: standings", STANDING_TITLES, standings, STANDING_NOTE))
    if phases := phase_rows(view):
        out.print(text_table(f"{view.title}: phases", PHASE_TITLES, phases, PHASE_NOTE))
    if shares := share_rows(view):
        out.print(text_table(f"{view.title}: requests", SHARE_TITLES, shares, SHARE_NOTE))
    for rows in filter(None, (region_rows(view), call_rows(view))):
        out.print(latency_table(view, rows))
    if any(run.load.get("request") for run in runs):
        out.print(cost_table(view))
    converged = [row for point in view.points for row in convergence_rows(point)]
    if converged:
        out.print(convergence_table(view, converged))
    for point in view.points:
        at = f" (at {point.value})" if len(view.values) > 1 else ""
        for row in impact_rows(point):
            out.print(literal_text(f"  {row.text}{at}"))
    for run in runs:
        which = run_suffix(view, run)
        if run.faults:
            out.print(literal_text(f"  {run.deployment.label}: {gap_text(run)}{which}"))
        for line in fault_lines(run):
            out.print(literal_text(f"  {line}{which}"))
    for reason in dict.fromkeys(reason for point in view.points for reason in point.reasons):
        wrong = any(point.mark in {"violation", "failed"} for point in view.points)
        out.print(literal_text(f"  {reason}", "red" if wrong else ""))


def comparison_table(comparisons: Sequence[Comparison], first: str, second: str) -> Table:
    """Return the table of second / first ratios. Every cell that names both sides has them in that order."""
    grid = Table(title=literal_text(f"{second} over {first}"), title_justify="left", title_style="bold")
    grid.add_column("experiment")
    grid.add_column("at", justify="right")
    grid.add_column("target")
    for name in ("operations/s", "mean", "p50", "p99"):
        grid.add_column(f"{name} ratio", justify="right")
    grid.add_column("verdict")
    grid.add_column("not comparable because")
    for each in comparisons:
        targets = each.first.label
        if each.second.label != targets:
            targets = f"{each.second.label} / {targets}"
        verdicts = " / ".join(dict.fromkeys([each.second.mark, each.first.mark]))
        grid.add_row(
            literal_text(each.experiment),
            literal_text(each.value),
            literal_text(targets),
            ratio_text(each.throughput),
            ratio_text(each.mean),
            ratio_text(each.p50),
            ratio_text(each.p99),
            Text(
                f"{verdicts} ({each.second.checked} / {each.first.checked} operations)",
                style=_STYLES[_worse(each)],
            ),
            literal_text("; ".join(each.differences), "yellow"),
        )
    return grid


def _worse(each: Comparison) -> Mark:
    order: list[Mark] = ["violation", "failed", "unknown", "not applicable", "checked"]
    return min((each.first.mark, each.second.mark), key=order.index)


def print_comparison(
    comparisons: Sequence[Comparison], first: str, second: str, console: Console | None = None
) -> None:
    """Print the table of ratios, and then which side leads at each comparable point."""
    out = console or _console()
    out.print(comparison_table(comparisons, first, second))
    for each in comparisons:
        if each.outcome:
            at = f" at {each.value}" if each.axis else ""
            targets = " and ".join(dict.fromkeys([each.second.label, each.first.label]))
            out.print(literal_text(f"{each.experiment}{at}, {targets}: {each.describe_outcome(first, second)}."))
