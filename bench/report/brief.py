"""Prints the answer of a benchmark: the report's headlines, and in brief the latencies by region."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rich.console import Console
from rich.table import Table
from rich.text import Text

from bench.output import literal_text
from bench.report.formatting import mean_text
from bench.report.headlines import describe_noise, describe_symbols, headline
from bench.report.target_names import with_display_names
from bench.report.views import ExperimentView, experiments_of
from bench.results import ResultSet

HEADLINE_CALLS: Final = ("start_run", "log_metrics", "log_model", "resolve_alias")
"""The calls that get a column, if the mix has them. With three regions, as many fit in 80 columns."""


def print_headlines(views: Sequence[ExperimentView], console: Console) -> None:
    """Print the sentence of each experiment."""
    for view in views:
        console.print(Text.assemble(literal_text(f"{view.title}: ", "bold"), literal_text(headline(view))))
    if symbols := describe_symbols(views):
        console.print(symbols)
    if noise := describe_noise(views):
        console.print(noise, style="yellow")


def print_brief(result_set: ResultSet, console: Console) -> None:
    """Print the headlines, and then the latencies by region and call of the experiments without faults."""
    views = experiments_of(with_display_names(result_set))
    print_headlines(views, console)
    for view in views:
        if (view.calls or view.wide_area) and not any(run.faults for run in view.runs):
            regions = f" in {' / '.join(view.region_names)}" if view.region_names else ""
            console.print(literal_text(f"{view.title}, mean ms{regions}:", "bold"))
            console.print(_latency_table(view))
    points = [point for view in views for point in view.points]
    if flagged := sum(bool(point.flags()) for point in points):
        console.print(f"{flagged} of {len(points)} results have caveats, which the report lists.", style="yellow")


def _latency_table(view: ExperimentView) -> Table:
    calls = sorted(view.calls, key=lambda call: call not in HEADLINE_CALLS)[: len(HEADLINE_CALLS)]
    grid = Table("  target", box=None, padding=(0, 1, 0, 0), header_style="dim")
    for name in calls or ["all operations"]:
        grid.add_column(literal_text(name), justify="right", overflow="fold")
    kinds: list[str | None] = [*calls] or [None]
    for point in view.points:
        label = f"{point.label} at {point.value}" if len(view.values) > 1 else point.label
        cells = (
            "/".join(mean_text(point.latency(region=region, kind=call).mean) for region in view.region_names or [""])
            for call in kinds
        )
        grid.add_row(literal_text(f"  {label}"), *cells)
    return grid
