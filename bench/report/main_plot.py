"""The plot on a report's first screen, which shows the figures that the experiment's headline compares."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from matplotlib.patches import Patch
from msgspec.structs import replace

from bench.report import plots
from bench.report.axes import WIDTH, set_headline, use_plain_ticks
from bench.report.formatting import duration_text, number, percent_text
from bench.report.headlines import metric_of
from bench.report.impacts import impact_rows, is_closed_loop, lost_regions, region_title
from bench.report.plot_selection import PlotSpec
from bench.report.significance import AFFECTED_SHARE, LONGEST_WAIT, MEAN_LATENCY, THROUGHPUT, Metric, mean_of
from bench.report.style import FAULT, Palette, figure
from bench.report.views import LOAD_AXES, ExperimentView, PointView
from replica.text.output import printable

ALL_CLIENTS: Final = "all clients"

LABELLED_BARS_MAX: Final = 48
"""With more bars in a panel, their figures would overlap even upright."""

PANEL_CHARACTERS: Final = 90
"""How many characters of the bars' figures fit side by side in a panel."""


class _Panel(NamedTuple):
    """One group of bars for each key of ``groups``, with one bar for each target."""

    title: str
    groups: Mapping[str, Sequence[tuple[PointView, float]]]
    text: Callable[[float], str] = number
    scale: float = 1.0


def select_main_plot(views: Sequence[ExperimentView], palette: Palette) -> PlotSpec | None:
    """Return the plot of the first experiment that compares targets, or else of the first with measurements."""
    counts = [len({point.label for point in view.points if point.usable}) for view in views]
    if not any(counts):
        return None
    view = max(zip(views, counts, strict=True), key=lambda pair: min(2, pair[1]))[0]
    return ranking_plot(view, palette)


def ranking_plot(view: ExperimentView, palette: Palette) -> PlotSpec:
    """Return the plot of the figure by which an experiment is ranked. The experiment must have measurements."""
    metric = metric_of(view)
    if view.numeric and metric in {THROUGHPUT, MEAN_LATENCY}:
        draw = partial(plots.curve, tails=False) if view.axis in LOAD_AXES else plots.lines
        return PlotSpec("main", f"{view.title}: throughput and mean latency", partial(draw, view, palette))
    panels = _panels(view, metric)
    return PlotSpec(
        "main", f"{view.title}: {' '.join(panels[0].title.split())}", partial(_draw_bars, view, palette, panels)
    )


def _panels(view: ExperimentView, metric: Metric) -> list[_Panel]:
    if metric == THROUGHPUT:
        return [_Panel("operations/s (higher is better)", _groups(view, metric, None))]
    if metric == MEAN_LATENCY:
        return [_Panel("mean latency, ms (lower is better)", _groups(view, metric, _latencies))]
    waits = _Panel("longest wait, s", _groups(view, LONGEST_WAIT, _waits), duration_text, 1e-3)
    if metric == LONGEST_WAIT:
        return [waits]
    is_closed = any(map(is_closed_loop, view.points))
    what = "clients kept waiting,\n% of the time" if is_closed else "delayed or failed,\n% of operations"
    return [_Panel(f"{what}\n(lower is better)", _groups(view, AFFECTED_SHARE, _shares), percent_text, 100), waits]


def _latencies(point: PointView) -> dict[str, float]:
    return {region: mean.mean for region, (mean, _) in point.by_region().items()}


def _shares(point: PointView) -> dict[str, float]:
    return {row.region: row.share for row in impact_rows(point)}


def _waits(point: PointView) -> dict[str, float]:
    return {row.region: row.longest_wait_ms for row in impact_rows(point)}


def _groups(
    view: ExperimentView, metric: Metric, by_region: Callable[[PointView], Mapping[str, float]] | None
) -> dict[str, list[tuple[PointView, float]]]:
    """Group the figures by the value of the axis. With only one value, group them by the clients' region."""
    groups: dict[str, list[tuple[PointView, float]]] = {}
    is_swept = len(view.values) > 1
    for point, suffix in _comparable_points(view):
        overall = max(map(metric.of, point.usable)) if metric == LONGEST_WAIT else mean_of(point, metric)
        if is_swept or not lost_regions(view.points):
            groups.setdefault(f"{point.value if is_swept else ALL_CLIENTS}{suffix}", []).append((point, overall))
        if view.wide_area and by_region is not None and not is_swept:
            figures = by_region(point)
            for region in filter(figures.__contains__, view.region_names):
                title = f"in {region_title(region, view.points)}{suffix}"
                groups.setdefault(title, []).append((point, figures[region]))
    return groups


def _comparable_points(view: ExperimentView) -> Iterator[tuple[PointView, str]]:
    """Yield the points with a suffix for their group's name. Bars share a group only if they ran side by side."""
    points = [point for value in view.values for point in view.points if point.value == value and point.usable]
    if not view.sittings_differ:
        yield from ((point, "") for point in points)
        return
    for sitting in sorted({each for point in points for each in point.sittings}):
        for point in points:
            if runs := [run for run in point.usable if run.sitting == sitting]:
                yield replace(point, runs=runs), f", sitting {sitting + 1}"


def _draw_bars(view: ExperimentView, palette: Palette, panels: Sequence[_Panel]) -> Any:
    labels = [label for label in view.labels if any(point.usable for point in view.of(label))]
    with figure(WIDTH, 4.6, len(panels), 1, sharex=True) as (fig, grid):
        for (axes,), panel in zip(grid, panels, strict=True):
            _draw_panel(axes, panel, labels, palette)
        if len(view.values) > 1:
            grid[-1][0].set_xlabel(view.axis_title)
        set_headline(fig, view.title)
        handles = [Patch(color=palette.colour(label), label=label) for label in labels]
        if any(point.mark == "violation" for point in view.points):
            handles.append(Patch(facecolor="white", edgecolor=FAULT, hatch="xx", label="violated consistency"))
        fig.legend(handles=handles, loc="outside lower center", ncols=4)
        return fig


def _draw_panel(axes: Any, panel: _Panel, labels: Sequence[str], palette: Palette) -> None:
    width = 0.8 / len(labels)
    span = len(panel.groups) if len(panel.groups) > 1 else max(1.0, 2 - len(labels) / 8)  # a few bars stay slim
    longest = max(len(panel.text(value)) for bars in panel.groups.values() for _, value in bars)
    scale = axes.figure.get_figwidth() / WIDTH  # below 1 in a paper's column
    is_upright = longest > scale * PANEL_CHARACTERS * width / span
    for position, bars in enumerate(panel.groups.values()):
        for point, value in bars:
            x = position + (labels.index(point.label) - (len(labels) - 1) / 2) * width
            marks = {"edgecolor": FAULT, "hatch": "xx"} if point.mark == "violation" else {}
            bar = axes.bar([x], [panel.scale * value], width * 0.9, facecolor=palette.colour(point.label), **marks)
            if len(labels) * len(panel.groups) <= scale * LABELLED_BARS_MAX:
                axes.bar_label(
                    bar, [panel.text(value)], fontsize=8 if is_upright else 9, padding=2, rotation=90 * is_upright
                )
    axes.set_xticks(range(len(panel.groups)), [*map(printable, panel.groups)])
    if len(panel.groups) * max(map(len, panel.groups)) > scale * PANEL_CHARACTERS:
        for label in axes.get_xticklabels():
            label.set(rotation=30, horizontalalignment="right", rotation_mode="anchor")
    if len(panel.groups) == 1:
        axes.set_xlim(-span / 2, span / 2)
    axes.margins(x=0.02, y=0.08 * longest if is_upright else 0.15)
    axes.set_ylim(bottom=0)
    axes.grid(visible=False, axis="x")
    axes.set_ylabel(panel.title)
    use_plain_ticks(axes.yaxis)
