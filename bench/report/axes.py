"""Matplotlib helpers shared by the report's plots: ticks, markers, confidence bands, legends and titles."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from matplotlib.lines import Line2D
from matplotlib.ticker import FixedLocator, FuncFormatter, MaxNLocator, NullFormatter

from bench.report.style import FAULT, INK, Palette, thousands
from bench.report.views import ExperimentView, PointView
from bench.results import Estimate

WIDTH: Final = 8.6
"""Inches."""

BAND_REPETITIONS_MIN: Final = 3
"""With two repetitions the interval is so wide that it would hide the data; the tables still show it."""


def bounds(estimate: Estimate) -> tuple[float, float]:
    if estimate.count < BAND_REPETITIONS_MIN:
        return estimate.mean, estimate.mean
    return (
        estimate.mean if estimate.low is None else max(estimate.low, 0.0),
        estimate.mean if estimate.high is None else estimate.high,
    )


def error_bar(estimate: Estimate) -> dict[str, Any]:
    """Return the arguments of ``bar`` for a confidence interval; none without one, as a flat bar claims certainty."""
    low, high = bounds(estimate)
    if low == high:
        return {}
    style = {"ecolor": INK, "elinewidth": 1, "capsize": 3}
    return {"yerr": [[estimate.mean - low], [high - estimate.mean]], "error_kw": style}


def use_plain_ticks(axis: Any) -> None:
    axis.set_major_formatter(FuncFormatter(thousands))
    axis.set_minor_formatter(NullFormatter())


def use_log_ticks(axis: Any) -> None:
    """Label a log axis with the fewest round values that make three within its current limits."""
    low, high = axis.get_view_interval()
    for steps in ((1,), (1, 3), (1, 2, 5), (1, 2, 3, 5, 7), (1, 1.2, 1.5, 2, 2.5, 3, 4, 5, 6, 7, 8, 9)):
        marks = [mark for power in range(-4, 9) for step in steps if low <= (mark := step * 10.0**power) <= high]
        if len(marks) >= 3:
            axis.set_major_locator(FixedLocator(marks))
            break
    else:
        axis.set_major_locator(MaxNLocator(5, min_n_ticks=3))
    use_plain_ticks(axis)


def draw_marker(axes: Any, point: PointView, x: float, y: float, palette: Palette) -> None:
    """Draw a point's marker, showing whether it is simulated, client-bound or unverified."""
    colour = palette.colour(point.label)
    axes.plot(
        [x], [y], linestyle="none", marker=palette.marker(point.label), color=colour,
        markerfacecolor="white" if point.simulated else colour, zorder=4,
    )  # fmt: skip
    if point.harness_limited:
        axes.plot([x], [y], linestyle="none", marker="x", markersize=11, color=INK, zorder=5)
    if point.mark not in {"checked", "not applicable"}:
        axes.plot(
            [x], [y], linestyle="none", marker="o", markersize=13, markerfacecolor="none",
            markeredgecolor=FAULT, markeredgewidth=1.6, zorder=5,
        )  # fmt: skip


def draw_series(
    axes: Any, series: Sequence[tuple[PointView, Estimate]], palette: Palette, *, scale: float = 1.0
) -> None:
    """Draw one target's estimates along a numeric axis: a line, its confidence band and the markers."""
    if not series:
        return
    colour = palette.colour(series[0][0].label)
    xs = [float(point.value) for point, _ in series]
    axes.plot(xs, [scale * estimate.mean for _, estimate in series], color=colour, zorder=3)
    lows, highs = ([scale * bounds(estimate)[side] for _, estimate in series] for side in (0, 1))
    axes.fill_between(xs, lows, highs, color=colour, alpha=0.15, linewidth=0)
    for x, (point, estimate) in zip(xs, series, strict=True):
        draw_marker(axes, point, x, scale * estimate.mean, palette)


def add_legend(fig: Any, view: ExperimentView, palette: Palette, extra: Sequence[Any] = ()) -> None:
    """Add a legend below the plot, with the targets and the special markers that occur."""
    handles: list[Any] = [
        Line2D([], [], color=palette.colour(label), marker=palette.marker(label), label=label)
        for label in view.labels
        if any(point.usable for point in view.of(label))
    ]
    handles += extra
    if view.predictions:
        names = dict.fromkeys(prediction.name for prediction in view.predictions)
        handles += [Line2D([], [], color=INK, linestyle="--", linewidth=1.1, label=name) for name in names]
    points = [point for point in view.points if point.usable]
    if any(point.simulated for point in points):
        handles.append(
            Line2D([], [], color=INK, marker="o", markerfacecolor="white", linestyle="none", label="simulated")
        )
    if any(point.harness_limited for point in points):
        handles.append(Line2D([], [], color=INK, marker="x", linestyle="none", label="limited by the load generator"))
    if any(point.mark not in {"checked", "not applicable"} for point in points):
        handles.append(
            Line2D([], [], markeredgecolor=FAULT, marker="o", markersize=10, markerfacecolor="none",
                   linestyle="none", label="not verified")
        )  # fmt: skip
    fig.legend(handles=handles, loc="outside lower center", ncols=min(4, max(2, len(handles))))


def set_headline(fig: Any, title: str, what: str = "") -> None:
    """Set the title above all panels."""
    fig.suptitle(f"{title}\n{what}" if what else title, x=0.01, ha="left", fontsize=11, fontweight="bold")
