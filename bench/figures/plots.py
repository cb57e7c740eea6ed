"""The pictures of the README and of the performance page, as PNG."""

from __future__ import annotations

from operator import itemgetter
from statistics import fmean
from typing import Final

from bench.figures.saved import Saved
from bench.report.axes import use_log_ticks, use_plain_ticks
from bench.report.style import figure, render, thousands

BLUE: Final = "#0072b2"
GREY: Final = "#a9b0b8"
DARK_GREY: Final = "#5b636b"


def variants(saved: Saved) -> bytes:
    """Draw the mean latency of a call under each protocol of ``make bench``, and the range of its repetitions."""
    views = {view.name: view for view in saved.experiments}
    titles = {"training": "A training, which writes", "serving": "A model server, which mostly reads"}
    with figure(8, 2.6, columns=2, sharex=True, sharey=True) as (fig, grid):
        for axes, (name, title) in zip(grid[0], titles.items(), strict=True):
            for point in views[name].points:
                times = [run.summary.mean_ms for run in point.usable]
                mean = fmean(times)
                axes.barh(point.label, mean, xerr=[[mean - min(times)], [max(times) - mean]], color=BLUE, capsize=3)
                axes.annotate(f"{mean:.0f}", (max(times), point.label), (5, 0), textcoords="offset points", va="center")
            axes.set(title=title, xlabel="mean time of a call in ms; lower is better")
            axes.grid(visible=False, axis="y")
            axes.margins(x=0.1)
        grid[0][0].invert_yaxis()
    return render(fig, "png")


def headline(saved: Saved) -> bytes:
    """Draw the latency of searches against the number of live trainings, on both servers."""
    output = saved.output
    series = (("Synod", "Synod, three replicas", BLUE), ("MLflow", "mlflow server on PostgreSQL", DARK_GREY))
    with figure(8, 4) as (fig, grid):
        axes = grid[0][0]
        for side, label, colour in series:
            periods = sorted(output["sides"][side]["periods"], key=itemgetter("trainings"))
            drawn = [period for period in periods if period["search_p99_ms"]]
            points = [(period["trainings"], period["search_p99_ms"]) for period in drawn]
            axes.plot(*zip(*points, strict=True), color=colour, label=label)
            for period, point in zip(drawn, points, strict=True):
                axes.plot(*point, "o" if period["sustained"] else "x", color=colour)
        axes.plot([], [], "x", color="black", label="not sustained")
        axes.axhline(1000, color=GREY, linestyle="--")
        axes.set(yscale="log", xlim=(0, None), ylabel="search, p99 ms")
        axes.set_xlabel(f"live trainings, each uploading 30 metrics every {output['interval_s']:g} s")
        use_plain_ticks(axes.xaxis)
        use_log_ticks(axes.yaxis)
        fig.suptitle(f"Searching {output['runs']:,} runs of 200 parameters while trainings write", fontweight="bold")
        fig.legend(loc="outside lower center", ncols=3)
    return render(fig, "png")


def failover(saved: Saved) -> bytes:
    """Draw the throughput while the leader is killed and restarted."""
    [run] = next(view.runs for view in saved.experiments if view.name == "kill-leader")
    [fault], window_s = run.faults, run.series.window_s
    rates = [count / window_s for count in run.series.completed]
    with figure(8, 2.8) as (fig, grid):
        axes = grid[0][0]
        axes.axvspan(
            fault.at_s, fault.until_s or run.measured_s[1], color=GREY, alpha=0.3, label="the old leader is down"
        )
        axes.stairs(rates, [window_s * index for index in range(len(rates) + 1)], color=BLUE, linewidth=1.6)
        axes.set(xlim=run.measured_s, xlabel="seconds", ylabel="operations/s")
        axes.yaxis.set_major_formatter(thousands)
        fig.legend(loc="outside upper right")
    return render(fig, "png")
