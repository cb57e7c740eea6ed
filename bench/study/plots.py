"""The study's pictures: our curves solid, published ones dashed or as hollow stars, in the same colours.

They stand in the page itself, not as images, and take its colours: what is ink or paper follows the reader's theme.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from matplotlib.lines import Line2D
from matplotlib.ticker import FuncFormatter, NullFormatter

from bench.model.figures import FIGURES
from bench.report.style import INK, Palette, figure, render, thousands
from bench.report.views import ExperimentView
from bench.study.comparison import Row, latency_ms
from bench.study.config import BASE, Published, Series, StudyFigure, published
from bench.study.scalability import CoreScaling
from bench.study.suite import experiment_name

__all__ = ["model_plot", "figure_plots", "inline_svg"]

WIDTH: Final = 8.6
"""Inches."""

THEMED: Final = {
    "#222222": "var(--ink)",
    "#888888": "var(--soft)",
    "#e4e4e4": "var(--line)",
    "#ffffff": "var(--paper)",
    "#444444": "var(--soft)",
}
"""Colours of plots that follow the page's theme."""

Views = Mapping[str, ExperimentView]


def inline_svg(picture: bytes, name: str) -> str:
    """An SVG as part of a page: without its head, with names of its own, and colours that follow the page's theme."""
    text = picture.decode("utf-8")
    text = text[text.index("<svg") :]
    text = re.sub(r"<metadata>.*?</metadata>\s*", "", text, flags=re.DOTALL)
    text = re.sub(r'\bid="', f'id="{name}-', text)
    text = re.sub(r'(href="|url\()#', rf"\1#{name}-", text)
    return re.sub(r"#[0-9a-f]{6}\b", lambda found: THEMED.get(found[0], found[0]), text)


def figure_plots(
    shown: StudyFigure, views: Views, rows: Sequence[Row], carried: Sequence[CoreScaling]
) -> Iterator[tuple[str, str]]:
    """What is to be seen, and the picture; none where nothing was run."""
    drawn = [name for name in shown.drawn if experiment_name(shown.name, name) in views]
    if not drawn:
        return
    draw: Callable[..., Any]
    if shown.shows == "curve":
        draw = _curves
    elif shown.shows == "along":
        draw = _along
    elif "sweep" in shown.experiment:
        draw = _regions_along
    else:
        draw = _regions
    palette = Palette([series.label for series in shown.series])
    made = draw(shown, views, drawn, rows, palette)
    yield f"{shown.title}: ours, and what was published", inline_svg(render(made), shown.name)
    if carried:
        made = _cores(carried, palette)
        yield (
            f"{shown.title}: what one machine with so many cores carries",
            inline_svg(render(made), f"{shown.name}-cores"),
        )


def _plain(axis: Any) -> None:
    axis.set_major_formatter(FuncFormatter(thousands))
    axis.set_minor_formatter(NullFormatter())


def _legend(made: Any, palette: Palette, series: Sequence[Series], *, star: str = "", dashed: str = "") -> None:
    handles = [
        Line2D([], [], color=palette.colour(each.label), marker=palette.marker(each.label), label=each.label)
        for each in series
    ]
    if star:
        handles.append(
            Line2D([], [], color=INK, marker="*", markersize=11, markerfacecolor="none", linestyle="none",
                   label=star)
        )  # fmt: skip
    if dashed:
        handles.append(Line2D([], [], color=INK, linestyle="--", linewidth=1.2, label=dashed))
    made.legend(handles=handles, loc="outside lower center", ncols=min(4, max(2, len(handles))))


def _measured_series(shown: StudyFigure, views: Views, drawn: Sequence[str]) -> list[Series]:
    """The series that were run in what is drawn."""
    labels = {label for name in drawn for label in views[experiment_name(shown.name, name)].labels}
    return [each for each in shown.series if each.label in labels]


def _star(axes: Any, x: float, y: float, colour: str) -> None:
    axes.plot([x], [y], marker="*", markersize=12, markerfacecolor="none", markeredgecolor=colour, linestyle="none",
              zorder=5)  # fmt: skip


def _curves(shown: StudyFigure, views: Views, drawn: Sequence[str], _: Sequence[Row], palette: Palette) -> Any:
    """Latency over throughput; a star is where a published curve ends, as far to the right as it carried."""
    series = _measured_series(shown, views, drawn)
    with figure(WIDTH, 4.6, 1, len(drawn), sharex=True, sharey=True) as (made, grid):
        for axes, name in zip(grid[0], drawn, strict=True):
            view = views[experiment_name(shown.name, name)]
            idle = views.get(experiment_name(shown.name, name, idle=True))
            for each in series:
                points = [p for p in [idle.at(each.label, "") if idle else None, *view.of(each.label)] if p is not None]
                usable = [(p.throughput.mean, p.mean.mean) for p in points if p.throughput and p.mean]
                if usable:
                    colour, marker = palette.colour(each.label), palette.marker(each.label)
                    axes.plot(*zip(*usable, strict=True), color=colour, marker=marker, zorder=3)
                theirs = _published_series(shown, each)
                if theirs is not None and theirs.rate and theirs.ms:
                    _star(axes, theirs.rate[0], theirs.ms[0], palette.colour(each.label))
            axes.set_xscale("log")
            axes.set_yscale("log")
            _plain(axes.xaxis)
            _plain(axes.yaxis)
            axes.set_title(_wrap(shown.setting(name).words))
            axes.set_xlabel("throughput, operations/s (log)")
        grid[0][0].set_ylabel("mean latency, ms (log)")
        _legend(made, palette, series, star="published")
        return made


def _published_series(shown: StudyFigure, series: Series) -> Published | None:
    name = series.published or series.name
    return next((each for each in published()[1] if (each.figure, each.series) == (shown.name, name)), None)


def _wrap(text: str, width: int = 46) -> str:
    import textwrap

    return textwrap.fill(text[:1].upper() + text[1:], width)


def _regions(shown: StudyFigure, views: Views, drawn: Sequence[str], rows: Sequence[Row], palette: Palette) -> Any:
    """A group of bars for each region; a star is the published value, or the model's."""
    view = views[experiment_name(shown.name, drawn[0])]
    series = _measured_series(shown, views, drawn)
    regions = view.region_names
    width = 0.84 / max(1, len(series))
    with figure(WIDTH, 4.4) as (made, grid):
        axes = grid[0][0]
        for place, each in enumerate(series):
            point = view.at(each.label, "")
            for position, region in enumerate(regions):
                x = position + (place - (len(series) - 1) / 2) * width
                colour = palette.colour(each.label)
                found = latency_ms(point, region)
                if found is not None:
                    axes.bar([x], [found], width * 0.86, color=colour, alpha=0.75, zorder=3)
                theirs = next((r.published for r in rows if (r.series, r.region) == (each, region)), None)
                if theirs is not None:
                    _star(axes, x, theirs, INK)
        axes.set_xticks(range(len(regions)), [region.capitalize() for region in regions])
        axes.grid(visible=False, axis="x")
        _plain(axes.yaxis)
        axes.set_ylabel("mean latency, ms")
        _legend(made, palette, series, star="by the model" if shown.network else "published")
        return made


def _regions_along(
    shown: StudyFigure, views: Views, drawn: Sequence[str], rows: Sequence[Row], palette: Palette
) -> Any:
    """A panel for each region: latency along the axis."""
    view = views[experiment_name(shown.name, drawn[0])]
    series = _measured_series(shown, views, drawn)
    regions = view.region_names
    with figure(WIDTH, 4.2, 1, len(regions), sharey=True) as (made, grid):
        for axes, region in zip(grid[0], regions, strict=True):
            for each in series:
                found = [(float(p.value), latency) for p in view.of(each.label)
                         if (latency := latency_ms(p, region)) is not None]  # fmt: skip
                colour = palette.colour(each.label)
                if found:
                    axes.plot(*zip(*found, strict=True), color=colour, marker=palette.marker(each.label), zorder=3)
                theirs = [(float(r.at), r.published) for r in rows if (r.series, r.region) == (each, region)]
                if theirs:
                    axes.plot(*zip(*theirs, strict=True), color=colour, linestyle="--", linewidth=1.2, zorder=2)
            axes.set_title(region.capitalize())
            axes.set_xlabel(view.axis_title)
            axes.set_ylim(bottom=0)
            _plain(axes.yaxis)
        grid[0][0].set_ylabel("mean latency, ms")
        _legend(made, palette, series, dashed="published")
        return made


def _along(shown: StudyFigure, views: Views, drawn: Sequence[str], _: Sequence[Row], palette: Palette) -> Any:
    """Throughput along the axis."""
    series = _measured_series(shown, views, drawn)
    starred = False
    with figure(WIDTH, 4.4, 1, len(drawn)) as (made, grid):
        for axes, name in zip(grid[0], drawn, strict=True):
            view = views[experiment_name(shown.name, name)]
            for each in series:
                found = [(float(p.value), p.throughput.mean) for p in view.of(each.label) if p.throughput]
                colour = palette.colour(each.label)
                if found:
                    axes.plot(*zip(*found, strict=True), color=colour, marker=palette.marker(each.label), zorder=3)
                theirs = _published_series(shown, each)
                if theirs is not None and name != BASE:
                    starred = True
                    for x, y in zip(theirs.at, theirs.rate, strict=True):
                        _star(axes, x, y, colour)
            if len(drawn) > 1:
                axes.set_title(_wrap(shown.setting(name).words))
            axes.set_xticks([float(value) for value in view.values])
            axes.set_xlabel(view.axis_title)
            axes.set_ylim(bottom=0)
            _plain(axes.xaxis)
            _plain(axes.yaxis)
        grid[0][0].set_ylabel("throughput, operations/s")
        _legend(made, palette, series, star="published" if starred else "")
        return made


def _cores(carried: Sequence[CoreScaling], palette: Palette) -> Any:
    """What one machine carries, by its cores."""
    with figure(WIDTH, 4.0) as (made, grid):
        axes = grid[0][0]
        for each in carried:
            axes.plot(
                [cores for cores, _ in each.by_cores], [rate for _, rate in each.by_cores],
                color=palette.colour(each.series.label), marker=palette.marker(each.series.label),
                label=f"{each.series.label}",
            )  # fmt: skip
        axes.set_xscale("log", base=2)
        axes.set_xticks([cores for cores, _ in carried[0].by_cores])
        _plain(axes.xaxis)
        _plain(axes.yaxis)
        axes.set_ylim(bottom=0)
        axes.set_xlabel(f"cores of one machine with all {carried[0].replicas} replicas")
        axes.set_ylabel("throughput, operations/s")
        made.legend(loc="outside lower center", ncols=4)
        return made


def model_plot(name: str) -> tuple[str, str]:
    """One of the study's model figures, computed from its constants: what is to be seen, and the picture."""
    found = FIGURES[name]()
    families = list(dict.fromkeys(_family(series.label) for series in found.series))
    palette = Palette(families)
    with figure(WIDTH, 4.2) as (made, grid):
        axes = grid[0][0]
        for series in found.series:
            axes.plot(
                series.x, series.y, color=palette.colour(_family(series.label)),
                linestyle="--" if series.dashed else "-", label=series.label,
            )  # fmt: skip
        axes.set_xlim(left=0)
        axes.set_ylim(bottom=0)
        _plain(axes.xaxis)
        _plain(axes.yaxis)
        axes.set_xlabel(found.x_label)
        axes.set_ylabel(found.y_label)
        made.legend(loc="outside lower center", ncols=2)
        return found.title, inline_svg(render(made), f"model-{name}")


def _family(label: str) -> str:
    return label.partition(" (t_in")[0]
