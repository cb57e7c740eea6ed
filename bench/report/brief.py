"""Prints the answer of a benchmark: the report's headlines, and in brief the latencies by region."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from rich.console import Console
from rich.table import Table
from rich.text import Text

from bench.output import literal_text
from bench.report.formatting import duration_text, mean_text
from bench.report.headlines import (
    describe_caveats,
    describe_noise,
    describe_symbols,
    headline,
    metric_of,
    remarks,
    standing_rows,
)
from bench.report.impacts import has_impacts, impact_rows, region_title
from bench.report.significance import MEAN_LATENCY
from bench.report.target_names import with_display_names
from bench.report.views import ExperimentView, PointView, experiments_of
from bench.results import ResultSet
from bench.results.error_reasons import describe_errors

HEADLINE_CALLS: Final = ("start_run", "log_metrics", "log_model", "resolve_alias")
"""The calls that are shown first, if the mix has them. No more calls than these are shown."""


def print_headlines(views: Sequence[ExperimentView], console: Console) -> None:
    """Print the headline of each experiment."""
    for view in views:
        console.print(Text.assemble(literal_text(_lead_in(view, ": "), "bold"), literal_text(headline(view))))
        for remark in remarks(view):
            console.print(literal_text(f"  {remark}", "yellow"))
    if symbols := describe_symbols(views):
        console.print(symbols)
    if noise := describe_noise(views):
        console.print(noise, style="yellow")


def print_brief(result_set: ResultSet, console: Console) -> None:
    """Print the headlines, and then the latencies or the longest waits by region, or else the ranked figures."""
    views = experiments_of(with_display_names(result_set))
    print_headlines(views, console)
    for view in views:
        is_by_latency = metric_of(view) == MEAN_LATENCY
        if (view.calls or view.wide_area) and is_by_latency:
            console.print()
            console.print(literal_text(f"{_lead_in(view, ', ')}mean ms:", "bold"))
            console.print(_latency_table(view))
        elif has_impacts(view) and not is_by_latency and len(view.points) > 1:
            console.print()
            console.print(literal_text(f"{_lead_in(view, ', ')}longest wait:", "bold"))
            console.print(_wait_table(view))
        elif rows := standing_rows(view):
            console.print()
            console.print(literal_text(f"{_lead_in(view, ', ')}standings:", "bold"))
            console.print(_standing_table(rows))
        for label in view.labels:
            if errors := describe_errors(*(run for point in view.of(label) for run in point.runs)):
                console.print(literal_text(f"{view.name}, {label}: client errors: {errors}", "yellow"))
    if caveats := describe_caveats(views):
        console.print(literal_text(f"Caveats on some results: {'; '.join(caveats)}.", "yellow"))


def _lead_in(view: ExperimentView, separator: str) -> str:
    return view.title + (" " if view.title.endswith("?") else separator)


def _label(view: ExperimentView, point: PointView) -> str:
    return f"{point.label} at {point.value}" if len(view.values) > 1 else point.label


def _standing_table(rows: Sequence[Sequence[str]]) -> Table:
    grid = _region_grid(["ranked by", "target"], ["figure"])
    for row in rows:
        grid.add_row(*map(literal_text, row[:3]))
    return grid


def _wait_table(view: ExperimentView) -> Table:
    """Return a column for each region, and a row for each point."""
    regions = view.region_names or [""]
    grid = _region_grid(["target"], [region_title(region, view.points) for region in regions])
    for point in view.points:
        waits = {row.region: duration_text(row.longest_wait_ms) for row in impact_rows(point)}
        grid.add_row(literal_text(_label(view, point)), *(waits.get(region, "–") for region in regions))
    return grid


def _region_grid(titles: Sequence[str], regions: Sequence[str]) -> Table:
    grid = Table(box=None, padding=(0, 0, 0, 2), header_style="dim")
    for title in titles:
        grid.add_column(title, overflow="fold")
    for region in regions:
        grid.add_column(literal_text(region or "all clients"), justify="right", overflow="fold")
    return grid


def _latency_table(view: ExperimentView) -> Table:
    """Return a column for each region, and a row for each call and point, so that a cell is one number."""
    calls: list[str | None] = [*sorted(view.calls, key=lambda call: call not in HEADLINE_CALLS)[: len(HEADLINE_CALLS)]]
    regions = view.region_names or [""]
    grid = _region_grid(["call", "target"] if calls else ["target"], regions)
    for call in calls or [None]:
        for point in view.points:
            label = _label(view, point)
            means = (point.latency(region=region, kind=call).mean for region in regions)
            # In a table without rules, a space within a number would look like the gap between two columns.
            cells = ("".join(mean_text(mean).split()) for mean in means)
            grid.add_row(*map(literal_text, [call, label] if call else [label]), *cells)
    return grid
