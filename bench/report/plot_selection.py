"""Selects the plots that suit an experiment's swept parameter (its axis), faults and regions."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from bench.report import plots
from bench.report import plots_breakdown as breakdown
from bench.report import plots_by_region as by_region
from bench.report.convergence import convergence_rows
from bench.report.style import Palette
from bench.report.views import LOAD_AXES, ExperimentView
from bench.results import RunResult

TIMELINES_MAX: Final = 8
"""Maximum timeline plots per experiment. The run files hold the data of the others."""


class PlotSpec(msgspec.Struct, frozen=True):
    """A plot that can be drawn on demand."""

    kind: str
    """The suffix of its file name."""
    text: str
    """Its alt text."""
    draw: Callable[[], Any]


def palette_of(views: Sequence[ExperimentView]) -> Palette:
    """Return the colours of a report's targets."""
    deployments = {point.label: point.deployment for view in views for point in view.points}
    systems = {label: "etcd" if each.target == "etcd" else each.protocol for label, each in deployments.items()}
    return Palette(list(deployments), systems)


def select_plots(view: ExperimentView, palette: Palette) -> Iterator[PlotSpec]:
    """Yield the plots of an experiment; none if it has no measurements."""
    if not any(point.usable for point in view.points):
        return
    value = middle_value(view)
    for index, mix in enumerate(view.values if view.axis == "workload" else [value], start=1):
        if any(run.call_shares for point in view.points if point.value == mix for run in point.usable):
            yield PlotSpec(
                f"calls-{index}", f"{view.title}: latency by call", partial(by_region.calls, view, palette, mix)
            )
    yield from _throughput_plots(view, palette)
    yield from _region_plots(view, palette, value)
    if view.numeric and view.has_slow_paths:
        yield PlotSpec("slow-paths", f"{view.title}: share of slow paths", lambda: breakdown.slow_paths(view, palette))
    if any(run.latencies for run in view.runs):
        yield PlotSpec("cdf", f"{view.title}: distribution of latencies", lambda: plots.cdf(view, palette, value))
    if any(point.stages() for point in view.points):
        yield PlotSpec("stages", f"{view.title}: write latency by stage", lambda: breakdown.stages(view, palette))
    if any(run.resources for run in view.runs):
        yield PlotSpec("resources", f"{view.title}: CPU time", lambda: breakdown.resources(view, palette, value))


def _throughput_plots(view: ExperimentView, palette: Palette) -> Iterator[PlotSpec]:
    """Yield the overview that suits the axis, and the timelines of the first points with faults."""
    faulty = [run for run in view.runs if run.faults and len(run.series.completed) > 1]
    if view.axis in LOAD_AXES and view.numeric:
        yield PlotSpec("curve", f"{view.title}: latency vs throughput", lambda: plots.curve(view, palette))
    elif view.numeric:
        yield PlotSpec(
            "lines", f"{view.title}: throughput and latency by {view.axis_title}", lambda: plots.lines(view, palette)
        )
    elif not faulty or len(view.labels) > 1:
        yield PlotSpec("bars", f"{view.title}: throughput and latency", lambda: plots.bars(view, palette))
    plotted: dict[str, RunResult] = {}
    for run in faulty:
        plotted.setdefault(f"{run.deployment.label}/{run.point.value}", run)
    for number, run in enumerate(list(plotted.values())[:TIMELINES_MAX], start=1):
        title = f"{run.deployment.label}: throughput and errors over time, with faults"
        yield PlotSpec(f"timeline-{number}", title, partial(breakdown.timeline, run, palette))


def _region_plots(view: ExperimentView, palette: Palette, value: Any) -> Iterator[PlotSpec]:
    """Yield the plots by region, if a run had clients in several."""
    if not any(len({entry.region for entry in run.latencies}) > 1 for run in view.runs):
        return
    title = f"{view.title}: latency by region"
    if view.numeric and view.axis not in LOAD_AXES:
        yield PlotSpec(
            "regions-along", f"{title} and {view.axis_title}", lambda: by_region.regions_along(view, palette)
        )
    yield PlotSpec("regions", title, lambda: by_region.regions(view, palette, value))
    if any(convergence_rows(point) for point in view.points):
        yield PlotSpec(
            "regions-over-time", f"{title} over time", lambda: by_region.regions_over_time(view, palette, value)
        )


def middle_value(view: ExperimentView) -> Any:
    """Return the axis value for single-point plots: the middle one of those measured for all targets."""
    having = [
        value
        for value in view.values
        if all((point := view.at(label, value)) is not None and point.usable for label in view.labels)
    ]
    values = having or [value for value in view.values if any(p.usable for p in view.points if p.value == value)]
    return values[len(values) // 2]


def file_name(text: str) -> str:
    return "".join(letter if letter.isalnum() or letter in "-_" else "-" for letter in text)
