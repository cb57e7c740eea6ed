"""Plots for the study's page: our results as solid lines and bars, beside the reference values.

A reference is drawn as no more than it is. Published points are hollow markers, not joined. A peak throughput and an
idle latency were measured at different loads, so each is a mark in its own panel. A lower bound is an arrow, and a
value of the model a bar.

The plots are inline SVG, so their foreground and background colours follow the page's light or dark theme.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from matplotlib.lines import Line2D
from matplotlib.path import Path

from bench.model.figures import FIGURES
from bench.report.axes import WIDTH, use_log_ticks, use_plain_ticks
from bench.report.formatting import number
from bench.report.plot_selection import PlotSpec
from bench.report.style import INK, Palette, figure, render
from bench.report.views import ExperimentView
from bench.study.comparison import Row, has_peaked, latency_ms
from bench.study.config import BASE, Published, Series, StudyFigure, published
from bench.study.scalability import CoreScaling
from bench.study.suite import experiment_name

THEMED: Final = {
    "#222222": "var(--ink)",
    "#888888": "var(--soft)",
    "#e4e4e4": "var(--line)",
    "#ffffff": "var(--paper)",
    "#444444": "var(--soft)",
}
"""Colours of plots that follow the page's theme."""

Views = Mapping[str, ExperimentView]

Style = Mapping[str, Any]

POINT: Final[Style] = {"marker": "o", "markersize": 9, "markerfacecolor": "none", "linestyle": "none", "zorder": 5}
ARROW: Final = Path([(-0.3, 0), (0.3, 0), (0, 0), (0, 1), (-0.3, 0.6), (0, 1), (0.3, 0.6)])
"""Points up from the value."""
LOWER_BOUND: Final[Style] = {**POINT, "marker": ARROW, "markersize": 22, "markeredgewidth": 1.4}
MODEL: Final[Style] = {**POINT, "marker": "_", "markersize": 14, "markeredgewidth": 2}
IDLE: Final[Style] = {**POINT, "marker": 5, "markersize": 8, "markerfacecolor": None, "clip_on": False}


def inline_svg(svg: bytes, name: str) -> str:
    """Prepare an SVG for embedding: strip its header, prefix its ids, and use the theme's colours."""
    text = svg.decode("utf-8")
    text = text[text.index("<svg") :]
    text = re.sub(r"<metadata>.*?</metadata>\s*", "", text, flags=re.DOTALL)
    text = re.sub(r'\bid="', f'id="{name}-', text)
    text = re.sub(r'(href="|url\()#', rf"\1#{name}-", text)
    return re.sub(r"#[0-9a-f]{6}\b", lambda measured: THEMED.get(measured[0], measured[0]), text)


def figure_drawings(
    spec: StudyFigure, views: Views, rows: Sequence[Row], scaling: Sequence[CoreScaling]
) -> Iterator[PlotSpec]:
    """Yield the plots of a figure."""
    drawn = [name for name in spec.drawn if experiment_name(spec.name, name) in views]
    if not drawn:
        return
    draw: Callable[..., Any]
    if spec.shows == "curve":
        draw = _curves
    elif spec.shows == "along":
        draw = _along
    elif "sweep" in spec.experiment:
        draw = _regions_along
    else:
        draw = _regions
    palette = Palette([series.label for series in spec.series])
    text = f"{spec.title}: our results and the published ones"
    if spec.shows == "regions":  # a plot for each setting, where the others have a panel
        for name in drawn:
            caption = f"{text}, with {spec.setting(name).description}"
            yield PlotSpec(experiment_name(spec.name, name), caption, partial(draw, spec, views, [name], rows, palette))
    else:
        yield PlotSpec(spec.name, text, partial(draw, spec, views, drawn, rows, palette))
    if scaling:
        text = f"{spec.title}: single-machine throughput by core count"
        yield PlotSpec(f"{spec.name}-cores", text, lambda: _cores(scaling, palette))


def figure_plots(
    spec: StudyFigure, views: Views, rows: Sequence[Row], scaling: Sequence[CoreScaling]
) -> Iterator[tuple[str, str]]:
    """Yield the alt text and SVG of each plot of a figure."""
    for drawing in figure_drawings(spec, views, rows, scaling):
        yield drawing.text, inline_svg(render(drawing.draw()), drawing.kind)


def _legend(fig: Any, palette: Palette, series: Sequence[Series], references: Mapping[str, Style]) -> None:
    """Add the legend: the series, and the kinds of reference values by name."""
    handles = [
        Line2D([], [], color=palette.colour(each.label), marker=palette.marker(each.label), label=each.label)
        for each in series
    ]
    handles += [Line2D([], [], color=INK, label=name, **style) for name, style in references.items()]
    fig.legend(handles=handles, loc="outside lower center", ncols=min(4, max(2, len(handles))))


def _measured_series(spec: StudyFigure, views: Views, drawn: Sequence[str]) -> list[Series]:
    """Return the series that were run under the plotted settings."""
    labels = {label for name in drawn for label in views[experiment_name(spec.name, name)].labels}
    return [each for each in spec.series if each.label in labels]


def _curves(spec: StudyFigure, views: Views, drawn: Sequence[str], _: Sequence[Row], palette: Palette) -> Any:
    """Plot latency against throughput, and below that each curve's peak as a bar.

    Throughput is linear, with a scale for each setting: batching multiplies it by far more than the protocols differ.
    """
    series = _measured_series(spec, views, drawn)
    with figure(WIDTH, 7.0, 2, len(drawn), sharex="col", sharey="row") as (fig, grid):
        for above, below, name in zip(grid[0], grid[1], drawn, strict=True):
            view = views[experiment_name(spec.name, name)]
            idle = views.get(experiment_name(spec.name, name, idle=True))
            for position, each in enumerate(series):
                colour = palette.colour(each.label)
                points = [p for p in [idle.at(each.label, "") if idle else None, *view.of(each.label)] if p is not None]
                usable = [(p.throughput.mean, p.mean.mean) for p in points if p.throughput and p.mean]
                if usable:
                    above.plot(*zip(*usable, strict=True), color=colour, marker=palette.marker(each.label), zorder=3)
                    peak = max(rate for rate, _ in usable)
                    bar = below.barh([position], [peak], 0.7, color=colour, alpha=0.6, zorder=3)
                    text = number(peak) if has_peaked(spec, views, each, name) else f"at least {number(peak)}"
                    below.bar_label(bar, [text], label_type="center", color=INK, fontsize="small", zorder=6)
                reference = _published_series(spec, each)
                if reference is not None and reference.rate and reference.ms:
                    below.plot(reference.rate, [position], color=INK, **POINT)
                    above.plot([0], reference.ms, color=colour, transform=above.get_yaxis_transform(), **IDLE)
            above.set_yscale("log")
            above.set_title(_wrap(spec.setting(name).description))
            below.set_xlim(left=0)
            use_plain_ticks(below.xaxis)
            below.locator_params(axis="x", nbins=4)
            below.grid(visible=False, axis="y")
            below.set_xlabel("throughput, operations/s")
        use_log_ticks(grid[0][0].yaxis)
        grid[0][0].set_ylabel("mean latency, ms (log)")
        grid[1][0].set_yticks(range(len(series)), [each.name for each in series])
        grid[1][0].invert_yaxis()
        grid[1][0].set_ylabel("peak throughput")
        _legend(fig, palette, series, {"published peak throughput": POINT, "published idle latency": IDLE})
        return fig


def _published_series(spec: StudyFigure, series: Series) -> Published | None:
    name = series.published or series.name
    return next((each for each in published()[1] if (each.figure, each.series) == (spec.name, name)), None)


def _wrap(text: str, width: int = 34) -> str:
    return textwrap.fill(text[:1].upper() + text[1:], width)


def _regions(spec: StudyFigure, views: Views, drawn: Sequence[str], rows: Sequence[Row], palette: Palette) -> Any:
    """A group of bars for each region; markers are the published values, or the model's."""
    view = views[experiment_name(spec.name, drawn[0])]
    series = _measured_series(spec, views, drawn)
    regions = view.region_names
    width = 0.84 / max(1, len(series))
    with figure(WIDTH, 4.4) as (fig, grid):
        axes = grid[0][0]
        for index, each in enumerate(series):
            point = view.at(each.label, "")
            for position, region in enumerate(regions):
                x = position + (index - (len(series) - 1) / 2) * width
                colour = palette.colour(each.label)
                measured = latency_ms(point, region)
                if measured is not None:
                    axes.bar([x], [measured], width * 0.86, color=colour, alpha=0.75, zorder=3)
                reference = next((r.published for r in rows if (r.series, r.region) == (each, region)), None)
                if reference is not None:
                    axes.plot([x], [reference], color=INK, **(MODEL if spec.network else POINT))
        axes.set_xticks(range(len(regions)), [region.capitalize() for region in regions])
        axes.set_title(_wrap(spec.setting(drawn[0]).description))
        axes.grid(visible=False, axis="x")
        use_plain_ticks(axes.yaxis)
        axes.set_ylabel("mean latency, ms")
        _legend(fig, palette, series, {"the study's model": MODEL} if spec.network else {"published": POINT})
        return fig


def _regions_along(spec: StudyFigure, views: Views, drawn: Sequence[str], _: Sequence[Row], palette: Palette) -> Any:
    """A panel for each region, with its own scale: latency along the axis."""
    view = views[experiment_name(spec.name, drawn[0])]
    series = _measured_series(spec, views, drawn)
    regions = view.region_names
    with figure(WIDTH, 4.2, 1, len(regions)) as (fig, grid):
        for axes, region in zip(grid[0], regions, strict=True):
            for each in series:
                measured = [(float(p.value), latency) for p in view.of(each.label)
                         if (latency := latency_ms(p, region)) is not None]  # fmt: skip
                colour = palette.colour(each.label)
                if measured:
                    axes.plot(*zip(*measured, strict=True), color=colour, marker=palette.marker(each.label), zorder=3)
                reference = _published_series(spec, each)
                if reference is not None and region in reference.regions:
                    style = {**POINT, "marker": palette.marker(each.label)}
                    axes.plot(reference.at, reference.regions[region], color=colour, **style)
            axes.set_title(region.capitalize())
            axes.set_xlabel(view.axis_title)
            axes.set_ylim(bottom=0)
            use_plain_ticks(axes.yaxis)
        grid[0][0].set_ylabel("mean latency, ms")
        fig.suptitle(_wrap(spec.setting(drawn[0]).description))
        _legend(fig, palette, series, {"published (hollow)": POINT})
        return fig


def _along(spec: StudyFigure, views: Views, drawn: Sequence[str], _: Sequence[Row], palette: Palette) -> Any:
    """Throughput along the axis."""
    series = _measured_series(spec, views, drawn)
    references: dict[str, Style] = {}
    with figure(WIDTH, 4.4, 1, len(drawn)) as (fig, grid):
        for axes, name in zip(grid[0], drawn, strict=True):
            view = views[experiment_name(spec.name, name)]
            for each in series:
                measured = [(float(p.value), p.throughput.mean) for p in view.of(each.label) if p.throughput]
                colour = palette.colour(each.label)
                if measured:
                    axes.plot(*zip(*measured, strict=True), color=colour, marker=palette.marker(each.label), zorder=3)
                reference = _published_series(spec, each)
                if reference is not None and name != BASE:
                    style = LOWER_BOUND if reference.at_least else POINT
                    references["published lower bound" if reference.at_least else "published"] = style
                    axes.plot(reference.at, reference.rate, color=colour, **style)
            if len(drawn) > 1:
                axes.set_title(_wrap(spec.setting(name).description))
            axes.set_xticks([float(value) for value in view.values])
            axes.set_xlabel(view.axis_title)
            axes.set_ylim(bottom=0)
            use_plain_ticks(axes.xaxis)
            use_plain_ticks(axes.yaxis)
        grid[0][0].set_ylabel("throughput, operations/s")
        _legend(fig, palette, series, references)
        return fig


def _cores(scaling: Sequence[CoreScaling], palette: Palette) -> Any:
    """Plot single-machine throughput by core count."""
    with figure(WIDTH, 4.0) as (fig, grid):
        axes = grid[0][0]
        for each in scaling:
            axes.plot(
                [cores for cores, _ in each.by_cores], [rate for _, rate in each.by_cores],
                color=palette.colour(each.series.label), marker=palette.marker(each.series.label),
                label=f"{each.series.label}",
            )  # fmt: skip
        axes.set_xscale("log", base=2)
        axes.set_xticks([cores for cores, _ in scaling[0].by_cores])
        use_plain_ticks(axes.xaxis)
        use_plain_ticks(axes.yaxis)
        axes.set_ylim(bottom=0)
        axes.set_xlabel(f"cores of one machine with all {scaling[0].replicas} replicas")
        axes.set_ylabel("throughput, operations/s")
        fig.legend(loc="outside lower center", ncols=4)
        return fig


def model_plot(name: str) -> tuple[str, str]:
    """Return the title and SVG of one of the study's model figures."""
    measured = FIGURES[name]()
    families = list(dict.fromkeys(_family(series.label) for series in measured.series))
    palette = Palette(families)
    with figure(WIDTH, 4.2) as (fig, grid):
        axes = grid[0][0]
        for series in measured.series:
            axes.plot(
                series.x, series.y, color=palette.colour(_family(series.label)),
                linestyle="--" if series.dashed else "-", label=series.label,
            )  # fmt: skip
        axes.set_xlim(left=0)
        axes.set_ylim(bottom=0)
        use_plain_ticks(axes.xaxis)
        use_plain_ticks(axes.yaxis)
        axes.set_xlabel(measured.x_label)
        axes.set_ylabel(measured.y_label)
        fig.legend(loc="outside lower center", ncols=2)
        return measured.title, inline_svg(render(fig), f"model-{name}")


def _family(label: str) -> str:
    return label.partition(" (t_in")[0]
