"""Plots of latency by client region, for WAN experiments."""

from __future__ import annotations

import math
from typing import Any, Final

from matplotlib.lines import Line2D
from matplotlib.patches import Patch

from bench.report.axes import WIDTH, add_legend, bounds, draw_series, error_bar, set_headline, use_plain_ticks
from bench.report.convergence import convergence_rows
from bench.report.style import INK, Palette, figure
from bench.report.views import ExperimentView
from bench.results import Scalar
from replica.text.output import printable


def regions(view: ExperimentView, palette: Palette, value: Scalar) -> Any:
    """Mean latency by the region of the client, with confidence intervals; a dash at the 99th percentile."""
    measured = {label: point.by_region() for label in view.labels if (point := view.at(label, value)) is not None}
    names = list(dict.fromkeys(name for run in view.runs for name in run.regions)) or sorted(
        {name for by_region in measured.values() for name in by_region}
    )
    width = 0.8 / max(1, len(measured))
    with figure(WIDTH, 4.4) as (fig, grid):
        axes = grid[0][0]
        tallest = 0.0
        for index, (label, by_region) in enumerate(measured.items()):
            predicted = [p for p in view.predictions if p.label == label and p.regions]
            for position, name in enumerate(names):
                if name not in by_region:
                    continue
                mean, tail = by_region[name]
                x = position + (index - (len(measured) - 1) / 2) * width
                tallest = max(tallest, bounds(mean)[1], 0 if math.isnan(tail) else tail)
                axes.bar([x], [mean.mean], width * 0.9, color=palette.colour(label), alpha=0.85, **error_bar(mean))
                axes.plot([x - width * 0.3, x + width * 0.3], [tail] * 2, color=palette.colour(label), linewidth=1.6)
                for prediction in predicted:
                    if name in prediction.regions:
                        height = [prediction.regions[name]] * 2
                        ends = [x - width * 0.45, x + width * 0.45]
                        axes.plot(ends, height, color=INK, linestyle="--", linewidth=1.1)
        axes.set_xticks(range(len(names)), [*map(printable, names)])
        axes.set_ylim(0, tallest * 1.08 if tallest else 1)
        axes.grid(visible=False, axis="x")
        use_plain_ticks(axes.yaxis)
        axes.set_xlabel("region of the client")
        axes.set_ylabel("latency, ms")
        at = f" at {value} {view.axis_title}" if value != "" else ""
        axes.set_title(f"{view.title}\nlatency by region{at}")
        handles: list[Any] = [
            Patch(color=palette.colour(label), alpha=0.85, label=f"{label}: mean") for label in measured
        ]
        if any(not math.isnan(tail) for by_region in measured.values() for _, tail in by_region.values()):
            handles.append(Line2D([], [], color="#777777", linewidth=1.6, label="99th percentile"))
        if any(prediction.regions for prediction in view.predictions):
            handles.append(Line2D([], [], color=INK, linestyle="--", linewidth=1.1, label="model"))
        fig.legend(handles=handles, loc="outside lower center", ncols=4)
        return fig


PANELS: Final = 3
"""Maximum panels per row."""


def _finish_panels(grid: Any, count: int, title: str) -> None:
    """Start the shared y axis at 0, label the last panel of each column, and hide unused panels."""
    grid[0][0].set_ylim(bottom=0)
    columns = len(grid[0])
    for index in range(columns * len(grid)):
        axes = grid[index // columns][index % columns]
        axes.set_visible(index < count)
        if index < count <= index + columns:
            axes.set_xlabel(title)
            axes.tick_params(labelbottom=True)


def calls(view: ExperimentView, palette: Palette, value: Scalar) -> Any:
    """Plot the mean latency of each call of a metadata mix, with one panel per region."""
    points = [point for label in view.labels if (point := view.at(label, value)) is not None and point.usable]
    names = view.region_names or [""]
    shown = list(dict.fromkeys(call for point in points for call in point.usable[0].call_shares))
    columns = min(PANELS, len(names))
    rows = math.ceil(len(names) / columns)
    height = 0.8 / len(points)
    inches = 1.6 + rows * len(shown) * (0.12 + 0.09 * len(points))
    with figure(WIDTH, inches, rows, columns, sharey=True, sharex=True) as (fig, grid):
        for index, name in enumerate(names):
            axes = grid[index // columns][index % columns]
            for offset, point in enumerate(points):
                means = [point.latency(region=name, kind=call).mean for call in shown]
                axes.barh(
                    [position - 0.4 + (offset + 0.5) * height for position in range(len(shown))],
                    [mean.mean if mean else math.nan for mean in means],
                    height * 0.9,
                    color=palette.colour(point.label),
                )
            axes.set_title(name, fontsize=10)
            axes.set_yticks(range(len(shown)), [*map(printable, shown)])
            axes.grid(visible=False, axis="y")
            use_plain_ticks(axes.xaxis)
        _finish_panels(grid, len(names), "mean latency, ms")
        grid[0][0].set_ylim(len(shown) - 0.5, -0.5)
        set_headline(fig, view.title, "by call" + (f", {view.axis_title}: {value}" if value != "" else ""))
        handles = [Patch(color=palette.colour(point.label), label=point.label) for point in points]
        fig.legend(handles=handles, loc="outside lower center", ncols=4)
        return fig


def regions_along(view: ExperimentView, palette: Palette) -> Any:
    """Plot mean latency along a numeric axis, with one panel per region."""
    names = view.region_names
    columns = min(PANELS, len(names))
    rows = math.ceil(len(names) / columns)
    measured = {label: [(point, point.by_region()) for point in view.of(label)] for label in view.labels}
    with figure(WIDTH, 1.4 + 2.5 * rows, rows, columns, sharey=True, sharex=True) as (fig, grid):
        values = [float(value) for value in view.values]
        for index, name in enumerate(names):
            axes = grid[index // columns][index % columns]
            for points in measured.values():
                draw_series(axes, [(p, by_region[name][0]) for p, by_region in points if name in by_region], palette)
            for prediction in view.predictions:
                if prediction.region == name and prediction.quantity == "latency":
                    axes.plot(
                        prediction.x, prediction.y, color=palette.colour(prediction.label), linestyle="--",
                        linewidth=1.1, zorder=2,
                    )  # fmt: skip
            axes.set_title(name, fontsize=10)
            axes.set_xticks(values)
            use_plain_ticks(axes.xaxis)
            use_plain_ticks(axes.yaxis)
            if index % columns == 0:
                axes.set_ylabel("mean latency, ms")
        _finish_panels(grid, len(names), view.axis_title)
        set_headline(fig, view.title, "by region of the client")
        add_legend(fig, view, palette)
        return fig


def regions_over_time(view: ExperimentView, palette: Palette, value: Scalar) -> Any:
    """Plot mean latency over time, with one panel per region, to show how object placement converges."""
    names = view.region_names
    columns = min(PANELS, len(names))
    rows = math.ceil(len(names) / columns)
    local = False
    with figure(WIDTH, 1.4 + 2.3 * rows, rows, columns, sharey=True, sharex=True) as (fig, grid):
        for index, name in enumerate(names):
            axes = grid[index // columns][index % columns]
            for label in view.labels:
                point = view.at(label, value)
                for run in point.usable if point is not None else []:
                    # After the load ends, only slow operations are still completing.
                    until = math.ceil(round(run.measured_s[1] / run.series.window_s, 6))
                    means = run.series.region_mean_ms.get(name, [])[:until]
                    middles = [(step + 0.5) * run.series.window_s for step in range(len(means))]
                    heights = [math.nan if mean is None else mean for mean in means]
                    axes.plot(middles, heights, color=palette.colour(label), linewidth=1.1, alpha=0.8)
                for row in convergence_rows(point) if point is not None else []:
                    if row.region == name and row.declared_ms is not None:
                        axes.axhline(row.declared_ms, color=INK, linestyle="--", linewidth=1.1)
                        local = True
            axes.set_title(name, fontsize=10)
            use_plain_ticks(axes.yaxis)
            if index % columns == 0:
                axes.set_ylabel("mean latency, ms")
        _finish_panels(grid, len(names), "seconds from the start of the run")
        at = f" at {value} {view.axis_title}" if value != "" else ""
        set_headline(fig, view.title, f"latency over time{at}")
        handles = [Line2D([], [], color=palette.colour(label), label=label) for label in view.labels]
        if local:
            text = "local quorum (network only)"
            handles.append(Line2D([], [], color=INK, linestyle="--", linewidth=1.1, label=text))
        fig.legend(handles=handles, loc="outside lower center", ncols=4)
        return fig
