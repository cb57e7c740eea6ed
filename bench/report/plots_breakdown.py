"""Plots that break a run down: fault timelines, latency by stage, CPU by process, and slow-path rates."""

from __future__ import annotations

import math
from typing import Any, Final

from matplotlib.lines import Line2D
from matplotlib.patches import Patch

from bench.report.axes import WIDTH, draw_series, use_log_ticks, use_plain_ticks
from bench.report.style import FAULT, INK, MARKERS, STAGE_COLOURS, Palette, figure
from bench.report.views import ExperimentView
from bench.results import RunResult, Scalar, Series
from bench.results.weighting import supports
from replica.text.output import printable

PROCESSES_MAX: Final = 8
"""The busiest processes of a target that are shown individually."""

LINE_STYLES: Final = ("-", ":", "--", "-.")
"""In a timeline, these and the markers tell the lines apart. A colour would be taken for another target's."""

UNKNOWN_COLOUR: Final = "#BBBBBB"


def slow_paths(view: ExperimentView, palette: Palette) -> Any:
    """The measured share of commands that took the slow path, along an axis of numbers."""
    with figure(WIDTH, 3.2) as (fig, grid):
        axes = grid[0][0]
        handles = []
        for label in view.labels:
            plotted = [(point, share) for point in view.of(label) if (share := point.slow_paths) is not None]
            if not plotted:
                continue
            colour = palette.colour(label)
            draw_series(axes, plotted, palette, scale=100)
            handles.append(Line2D([], [], color=colour, marker=palette.marker(label), label=label))
        axes.set_ylim(0, 105)
        axes.set_xticks([float(value) for value in view.values])
        use_plain_ticks(axes.xaxis)
        axes.set_xlabel(view.axis_title)
        axes.set_ylabel("slow paths, % of commands")
        axes.set_title(f"{view.title}\ncommands on the slow path")
        fig.legend(handles=handles, loc="outside lower center", ncols=4)
        return fig


def _draw_latency(axes: Any, series: Series, colour: str) -> None:
    """Draw each region's mean over time, or else the median, and p99 in the windows with enough samples."""
    lines = series.region_mean_ms
    if not (regional := len(lines) > 1):
        windows = zip(series.p99_ms, series.completed, strict=False)
        lines = {"p50": series.p50_ms, "p99": [tail if supports(count, 99) else None for tail, count in windows]}
    for index, (name, values) in enumerate(lines.items()):
        if any(values):
            axes.plot(
                [(position + 0.5) * series.window_s for position in range(len(values))],
                [value or math.nan for value in values],
                color=colour, linestyle=LINE_STYLES[index % len(LINE_STYLES)], linewidth=1.4, label=name,
                marker=MARKERS[index % len(MARKERS)] if regional else ".", markersize=4,
            )  # fmt: skip
    if axes.lines:
        axes.set_yscale("log")
        use_log_ticks(axes.yaxis)
        axes.legend(handles=list(axes.lines), loc="center left", bbox_to_anchor=(1, 0.5), fontsize=8)
    axes.set_ylabel(f"{'mean' if regional else 'latency'}, ms (log)")


def timeline(run: RunResult, palette: Palette) -> Any:
    """Throughput, errors and tail latency of one run over time, with its faults."""
    series = run.series
    window_s = series.window_s
    times = [position * window_s for position in range(len(series.completed))]
    completed = series.rates(series.completed)
    colour = palette.colour(run.deployment.label)
    with figure(WIDTH, 5.4, 3, 1, sharex=True, height_ratios=[3, 1.2, 1.8]) as (fig, grid):
        throughput, errors, latency = grid[0][0], grid[1][0], grid[2][0]
        throughput.stairs(completed, times, fill=True, color=colour, alpha=0.35)
        throughput.stairs(completed, times, color=colour, linewidth=1.4)
        throughput.set_ylabel("completed,\noperations/s")
        unknown = series.rates(series.unknown) or [0.0] * (len(times) - 1)
        failed = series.rates(series.failed) or [0.0] * (len(times) - 1)
        errors.stairs(failed, times, fill=True, color=FAULT)
        both = [one + other for one, other in zip(failed, unknown, strict=True)]
        errors.stairs(both, times, baseline=failed, fill=True, color=UNKNOWN_COLOUR)
        errors.set_ylabel("errors/s")
        errors.set_ylim(0, max([*both, 1.0]) * 1.15)
        _draw_latency(latency, series, colour)
        latency.set_xlabel("seconds from the start of the run")
        for axes in (throughput, errors):
            use_plain_ticks(axes.yaxis)
        top = max(completed, default=1.0) or 1.0
        throughput.set_ylim(0, top * 1.25)
        measured_from, measured_to = run.measured_s
        if measured_to > measured_from:
            throughput.plot(
                [measured_from, measured_to], [0, 0], color=INK, linewidth=3, solid_capstyle="butt", clip_on=False
            )
        throughput.set_xlim(0, max(times[-1], measured_to, *(event.at_s for event in run.faults), 0.001))
        for number, event in enumerate(sorted(run.faults, key=lambda event: event.at_s), start=1):
            for axes in (throughput, errors, latency):
                axes.axvline(event.at_s, color=FAULT, linewidth=1.1, linestyle="-" if not event.error else ":")
                if event.until_s is not None and event.until_s > event.at_s:
                    axes.axvspan(event.at_s, event.until_s, color=FAULT, alpha=0.07, linewidth=0)
            if event.pause_s is not None and event.pause_ms:
                # Drawn to scale: a pause that is shorter than a window would otherwise be only a dip.
                throughput.axvspan(
                    *event.pause_s, facecolor="white", edgecolor=INK, hatch="////", linewidth=0.6, zorder=3
                )
                throughput.annotate(
                    f"pause {event.pause_ms:,.0f} ms", (event.pause_s[1], top * 1.12), xytext=(14, 0),
                    textcoords="offset points", fontsize=9, va="center",
                )  # fmt: skip
            throughput.annotate(
                f"{number}", (event.at_s, top * 1.25), xytext=(3, -11), textcoords="offset points", fontsize=9,
                fontweight="bold", color=FAULT,
            )  # fmt: skip
        throughput.set_title(f"{run.deployment.label}: availability around the faults")
        handles: list[Any] = [
            Patch(color=colour, alpha=0.5, label="completed"),
            Patch(color=FAULT, label="failed"),
            Patch(color=UNKNOWN_COLOUR, label="outcome unknown"),
            Line2D([], [], color=INK, linewidth=3, label="measurement interval"),
        ]
        if any(event.pause_ms for event in run.faults):
            handles.append(Patch(facecolor="white", edgecolor=INK, hatch="////", label="no operation completed"))
        handles += [
            Line2D([], [], color=FAULT, label=f"{number}: {fault_text(event)}")
            for number, event in enumerate(sorted(run.faults, key=lambda event: event.at_s), start=1)
        ]
        fig.legend(handles=handles, loc="outside lower center", ncols=2)
        return fig


def fault_text(event: Any) -> str:
    """Describe a fault and its time in one line."""
    until = f" until {event.until_s:.1f} s" if event.until_s is not None else ""
    return f"{event.detail or event.kind} at {event.at_s:.1f} s{until}" + (" (failed)" if event.error else "")


def stages(view: ExperimentView, palette: Palette) -> Any:
    """Plot the stages of a write as stacked bars that add up to the client-observed mean latency."""
    del palette
    plotted = [(point, measured) for label in view.labels for point in view.of(label) if (measured := point.stages())]
    with figure(WIDTH, 1.5 + 0.36 * max(2, len(plotted))) as (fig, grid):
        axes = grid[0][0]
        for row, (_, measured) in enumerate(plotted):
            left = 0.0
            for name, colour in STAGE_COLOURS.items():
                value = measured.get(name, 0.0)
                axes.barh([row], [value], left=left, color=colour, height=0.7)
                left += value
            axes.annotate(
                f"{left:.3g} ms", (left, row), xytext=(4, 0), textcoords="offset points", va="center", fontsize=8.5
            )
        names = [point.label + (f", {point.value}" if point.value != "" else "") for point, _ in plotted]
        axes.set_yticks(range(len(plotted)), [*map(printable, names)])
        axes.set_ylim(len(plotted) - 0.4, -0.6)
        axes.margins(x=0.12)
        axes.grid(visible=False, axis="y")
        use_plain_ticks(axes.xaxis)
        axes.set_xlabel("mean write latency, ms")
        by = f", by target and {view.axis_title}" if view.axis else ""
        axes.set_title(f"{view.title}\nwrite latency by stage{by}")
        texts = {"way": "client and client RTT", "network": "network (between replicas)"}
        fig.legend(
            handles=[Patch(color=colour, label=texts.get(name, name)) for name, colour in STAGE_COLOURS.items()],
            loc="outside lower center",
            ncols=4,
        )
        return fig


def resources(view: ExperimentView, palette: Palette, value: Scalar) -> Any:
    """Plot each process's CPU usage in cores, at one axis value."""
    rows: list[tuple[str, float, float, str]] = []
    for label in view.labels:
        point = view.at(label, value)
        run = point.usable[0] if point is not None and point.usable else None
        if run is None:
            continue
        seconds = (run.measured_s[1] - run.measured_s[0]) or 1.0
        busiest = sorted(run.resources, key=lambda each: -(each.cpu_user_s + each.cpu_system_s))
        plotted = {each.name for each in busiest[:PROCESSES_MAX]}
        rest = [each for each in run.resources if each.name not in plotted]
        for used in run.resources:
            if used.name in plotted:
                role = f" ({used.role})" if used.role and not used.name.startswith(used.role) else ""
                name = f"{label}: {used.name}{role}"
                rows.append((name, used.cpu_user_s / seconds, used.cpu_system_s / seconds, label))
        if rest:
            means = [sum(getattr(each, name) for each in rest) / len(rest) for name in ("cpu_user_s", "cpu_system_s")]
            name = f"{label}: mean of the {len(rest)} others"
            rows.append((name, means[0] / seconds, means[1] / seconds, label))
    with figure(WIDTH, 1.4 + 0.32 * max(2, len(rows))) as (fig, grid):
        axes = grid[0][0]
        for row, (_, user, system, label) in enumerate(rows):
            axes.barh([row], [user], color=palette.colour(label), alpha=0.9, height=0.7)
            axes.barh([row], [system], left=user, color=palette.colour(label), alpha=0.45, height=0.7)
            axes.annotate(
                f"{user + system:.2f}", (user + system, row), xytext=(4, 0), textcoords="offset points", va="center",
                fontsize=8.5,
            )  # fmt: skip
        axes.set_yticks(range(len(rows)), [printable(name) for name, _, _, _ in rows])
        axes.set_ylim(max(1, len(rows)) - 0.4, -0.6)
        axes.margins(x=0.12)
        axes.grid(visible=False, axis="y")
        axes.set_xlabel("CPU, cores (dark: user, light: system)")
        at = f" at {value} {view.axis_title}" if value != "" else ""
        axes.set_title(f"{view.title}\nCPU time{at}")
        return fig
