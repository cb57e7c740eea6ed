"""The pictures of the README and of the performance page, as PNG."""

from __future__ import annotations

from typing import Final

from bench.figures.saved import Saved
from bench.report.formatting import number
from bench.report.style import figure, render, thousands

BLUE: Final = "#0072b2"
GREY: Final = "#a9b0b8"


def headline(saved: Saved) -> bytes:
    """Draw every measured call of MLflow's client on both servers."""
    cases = saved.output["cases"]
    series = (
        ("Synod", "Synod, three replicas", BLUE, -0.2),
        ("MLflow", "mlflow server, one worker, on PostgreSQL", GREY, 0.2),
    )
    with figure(8, 4.4) as (fig, grid):
        fig.set_layout_engine("constrained", w_pad=0.2, h_pad=0.1)
        axes = grid[0][0]
        for side, label, colour, offset in series:
            shares = [100 * sides[side]["median_ms"] / sides["MLflow"]["median_ms"] for sides in cases.values()]
            bars = axes.barh([row + offset for row in range(len(cases))], shares, 0.38, color=colour, label=label)
            axes.bar_label(bars, [f"{number(sides[side]['median_ms'])} ms" for sides in cases.values()], padding=3)
        axes.set_yticks(range(len(cases)), [case if case.startswith("log_") else f"search: {case}" for case in cases])
        axes.invert_yaxis()
        axes.margins(x=0.15, y=0.02)
        axes.grid(visible=False)
        axes.set_xlabel("median time of a repeated call, % of MLflow's (shorter is better)")
        fig.suptitle(f"MLflow's own client, on a store of {saved.output['runs']:,} runs", fontweight="bold")
        fig.legend(loc="outside lower center", ncols=2)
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
