"""The report's main plots: latency-throughput curves, line and bar charts, and latency CDFs.

Latencies are means, as in the rankings and the predictions. Medians can put the targets in the opposite order.

Predictions are dashed, in the colour of their target. Simulated points are hollow, client-bound points (limited by the
load generator) have a cross, and unverified points have a ring.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final

from matplotlib.lines import Line2D

from bench.report.axes import (
    BAND_REPETITIONS_MIN,
    WIDTH,
    add_legend,
    bounds,
    draw_marker,
    draw_series,
    error_bar,
    set_headline,
    use_log_ticks,
    use_plain_ticks,
)
from bench.report.style import INK, Palette, figure
from bench.report.views import ExperimentView, PointView
from bench.results import Estimate, Scalar, percentile_ms
from bench.results.weighting import TAIL_SAMPLES_MIN, mixture, weighted_latencies
from replica.text.output import printable

CDF_POINTS: Final = 400

NINES_MAX: Final = 4
"""The distribution is drawn up to 99.99 %, as far as its samples reach."""

TAILS_MAX: Final = 4
"""With more targets than this, a curve omits the 99th percentiles."""


def _predicted(axes: Any, view: ExperimentView, palette: Palette, quantity: str) -> None:
    low, high = axes.get_ylim()
    left, right = axes.get_xlim()
    for prediction in view.predictions:
        if prediction.quantity == quantity and prediction.x and not prediction.region:
            axes.plot(
                prediction.x,
                prediction.y,
                color=palette.colour(prediction.label),
                linestyle="--",
                linewidth=1.1,
                zorder=2,
            )
    # Predictions may diverge, so keep the limits that the measurements set.
    axes.set_ylim(low, high)
    axes.set_xlim(left, right)


def curve(view: ExperimentView, palette: Palette, *, tails: bool = True) -> Any:
    """Plot mean latency against throughput. With ``tails``, add the 99th percentile if there are few targets."""
    with figure(WIDTH, 4.6) as (fig, grid):
        axes = grid[0][0]
        tails = tails and len(view.labels) <= TAILS_MAX and any(point.p99 for point in view.points)
        banded = any(len(point.usable) >= BAND_REPETITIONS_MIN for point in view.points)
        heaviest: list[tuple[PointView, float, float]] = []
        for label in view.labels:
            points = [(p, p.throughput, p.mean, p.p99) for p in view.of(label)]
            plotted = [(p, t, m, n) for p, t, m, n in points if t is not None and m is not None]
            if not plotted:
                continue
            colour = palette.colour(label)
            xs = [t.mean for _, t, _, _ in plotted]
            axes.plot(xs, [m.mean for _, _, m, _ in plotted], color=colour, zorder=3)
            if tails:
                axes.plot(
                    xs,
                    [n.mean if n else math.nan for _, _, _, n in plotted],
                    color=colour,
                    linestyle=":",
                    linewidth=1.3,
                    zorder=3,
                )
            axes.fill_between(
                xs, [bounds(m)[0] for _, _, m, _ in plotted], [bounds(m)[1] for _, _, m, _ in plotted],
                color=colour, alpha=0.15, linewidth=0,
            )  # fmt: skip
            for point, throughput, latency, _ in plotted:
                low, high = bounds(throughput)
                axes.plot([low, high], [latency.mean] * 2, color=colour, linewidth=1, alpha=0.6)
                draw_marker(axes, point, throughput.mean, latency.mean, palette)
            heaviest.append((plotted[-1][0], xs[-1], plotted[-1][2].mean))
        axes.set_xlim(left=0)
        axes.set_yscale("log")
        use_plain_ticks(axes.xaxis)
        _predicted(axes, view, palette, "latency")
        use_log_ticks(axes.yaxis)
        _name_ends(fig, axes, heaviest, palette)
        axes.set_xlabel("throughput, operations/s")
        axes.set_ylabel("latency, ms (log)")
        axes.set_title(f"{view.title}\nlatency vs throughput, by {view.axis_title}")
        extra = [Line2D([], [], color=INK, label="mean, with 95 % band" if banded else "mean")]
        if tails:
            extra.append(Line2D([], [], color=INK, linestyle=":", linewidth=1.3, label="99th percentile"))
        add_legend(fig, view, palette, extra)
        return fig


def _name_ends(fig: Any, axes: Any, ends: Sequence[tuple[PointView, float, float]], palette: Palette) -> None:
    """Label the last point of each curve with its load, skipping labels that would overlap."""
    fig.draw_without_rendering()  # fixes the pixel coordinates
    written: list[tuple[float, float]] = []
    for point, x, y in ends:
        column, row = axes.transData.transform((x, y))
        if all(abs(column - other) > 45 or abs(row - height) > 16 for other, height in written):
            written.append((column, row))
            axes.annotate(
                f"{point.value}", (x, y), xytext=(8, 3), textcoords="offset points", fontsize=8.5,
                color=palette.colour(point.label), zorder=6,
                bbox={"boxstyle": "round,pad=0.1", "facecolor": "white", "edgecolor": "none", "alpha": 0.8},
            )  # fmt: skip


def lines(view: ExperimentView, palette: Palette) -> Any:
    """Plot throughput and mean latency along a numeric axis, with confidence bands."""
    with figure(WIDTH, 4.2, 1, 2) as (fig, grid):
        for axes, quantity, of in (
            (grid[0][0], "throughput", attrgetter("throughput")),
            (grid[0][1], "latency", attrgetter("mean")),
        ):
            for label in view.labels:
                draw_series(axes, [(p, measured) for p in view.of(label) if (measured := of(p)) is not None], palette)
            values = [float(value) for value in view.values]
            if min(values) > 0 and max(values) / min(values) >= 16:
                axes.set_xscale("log")
            axes.set_xticks(values)
            use_plain_ticks(axes.xaxis)
            use_plain_ticks(axes.yaxis)
            axes.update_datalim([(values[0], 0)])  # so that the top margin is a share of the whole axis
            axes.autoscale_view()
            axes.set_ylim(bottom=0)
            _predicted(axes, view, palette, quantity)
            axes.set_xlabel(view.axis_title)
            axes.set_ylabel("throughput, operations/s" if quantity == "throughput" else "mean latency, ms")
        set_headline(fig, view.title)
        add_legend(fig, view, palette)
        return fig


def bars(view: ExperimentView, palette: Palette) -> Any:
    """Plot throughput and mean latency for a categorical or single-valued axis."""
    values = view.values
    with figure(WIDTH, 4.2, 1, 2) as (fig, grid):
        for axes, name, of in (
            (grid[0][0], "throughput, operations/s", attrgetter("throughput")),
            (grid[0][1], "mean latency, ms", attrgetter("mean")),
        ):
            _grouped(axes, view, palette, values, of)
            axes.set_ylabel(name)
            use_plain_ticks(axes.yaxis)
            if len(values) > 1:
                axes.set_xlabel(view.axis_title)
        set_headline(fig, view.title)
        add_legend(fig, view, palette)
        return fig


def _grouped(
    axes: Any,
    view: ExperimentView,
    palette: Palette,
    values: Sequence[Scalar],
    of: Callable[[PointView], Estimate | None],
) -> None:
    labels = view.labels
    width = 0.8 / len(labels)
    tallest = 0.0
    for index, label in enumerate(labels):
        for position, value in enumerate(values):
            point = view.at(label, value)
            measured = of(point) if point is not None else None
            if point is None or measured is None:
                continue
            x = position + (index - (len(labels) - 1) / 2) * width
            tallest = max(tallest, bounds(measured)[1])
            axes.bar(
                [x], [measured.mean], width * 0.9, color=palette.colour(label), alpha=0.35 if point.simulated else 0.85,
                hatch="//" if point.simulated else None, edgecolor=palette.colour(label), **error_bar(measured),
            )  # fmt: skip
            draw_marker(axes, point, x, measured.mean, palette)
    names = [printable(f"{value}") for value in values] if len(values) > 1 or values[0] else [""]
    axes.set_xticks(range(len(values)), names)
    longest = max(len(f"{value}") for value in values)
    if longest * len(values) > 44:
        axes.tick_params(axis="x", labelrotation=30)
    axes.grid(visible=False, axis="x")
    if len(values) == 1:
        axes.set_xlim(-1.0, 1.0)  # a single group need not fill the plot
    if tallest:
        axes.set_ylim(0, tallest * 1.12)


def cdf(view: ExperimentView, palette: Palette, value: Scalar) -> Any:
    """Plot the latency CDF at one axis value, with equal height per "nine" so that the tail is visible."""
    with figure(WIDTH, 4.2) as (fig, grid):
        axes = grid[0][0]
        highest = 0.0
        for label in view.labels:
            point = view.at(label, value)
            if point is None or not point.usable:
                continue
            total, samples = mixture((weighted_latencies(run), 1.0) for run in point.usable)
            if not samples:
                continue
            seen = min(NINES_MAX, math.log10(max(2, samples / TAIL_SAMPLES_MIN)))  # the median at least
            highest = max(highest, seen)
            nines = [seen * step / CDF_POINTS for step in range(CDF_POINTS + 1)]
            xs = [percentile_ms(total, 100 * (1 - 10**-digits)) for digits in nines]
            axes.plot(xs, nines, color=palette.colour(label), label=label)
        if highest:
            axes.set_xscale("log")
            use_log_ticks(axes.xaxis)
        axes.set_ylim(0, highest or 1)
        ticks = [share for share in (0, 50, 90, 99, 99.9, 99.99) if round(-math.log10(1 - share / 100), 9) <= highest]
        axes.set_yticks([-math.log10(1 - share / 100) for share in ticks], [f"{share:g} %" for share in ticks])
        axes.set_xlabel(f"latency {view.latencies_from}, ms (log)")
        axes.set_ylabel("share of operations, weighted by clients" if view.wide_area else "share of operations")
        at = f" at {value} {view.axis_title}" if value != "" else ""
        axes.set_title(f"{view.title}\nlatencies{at}")
        fig.legend(
            handles=[
                Line2D([], [], color=palette.colour(label), label=label)
                for label in view.labels
                if (point := view.at(label, value)) is not None and point.usable
            ],
            loc="outside lower center",
            ncols=4,
        )
        return fig
