"""The advisor's report: one self-contained page, its picture, and the same advice as JSON."""

from __future__ import annotations

import base64
from pathlib import Path

import msgspec

from bench.report.style import COLOURS, INK, figure, render
from bench.report.templating import environment
from replica.text.output import printable

from .summary import Summary


def write_report(summary: Summary, directory: Path) -> Path:
    """Write advice.html, advice.png and advice.json, and return the page's path. Raises `OSError`."""
    picture = draw(summary)
    (directory / "advice.png").write_bytes(picture)
    (directory / "advice.json").write_bytes(msgspec.json.format(msgspec.json.encode(summary.to_json())))
    template = environment().get_template("advice.html.j2")
    page = directory / "advice.html"
    page.write_text(template.render(summary=summary, picture=base64.b64encode(picture).decode()), encoding="utf-8")
    return page


def draw(summary: Summary) -> bytes:
    """Return a PNG of each protocol's mean latency: overall as bars, and by client region as a heat map."""
    ranking, scenario = summary.ranking, summary.scenario
    entries, regions = list(filter(summary.is_comparable, ranking.by_protocol)), list(scenario.clients)
    widths = [4.6, 0.9 * max(2, len(regions))]
    labels_width = max(2.6, 0.075 * max(len(entry.candidate.label) for entry in entries))
    with figure(labels_width + sum(widths), 1.4 + 0.33 * len(entries), 1, 2, sharey=True, width_ratios=widths) as (
        fig,
        axes,
    ):
        bars, cells = axes[0]
        longest_ms = 0.0
        for row, entry in enumerate(entries):
            mean_ms, runs_ms = entry.latencies.mean_ms, sorted(entry.measurement.repetitions_ms.values())
            colour = COLOURS[2] if entry is ranking.recommended else "#A5D9C8" if entry in ranking.tied else "#C8C8C8"
            mark = "recommended" if entry is ranking.recommended else summary.mark(entry)
            bars.barh(row, mean_ms, 0.65, color=colour)
            bars.vlines(runs_ms, row - 0.2, row + 0.2, color=INK, linewidth=1)
            end_ms = max(mean_ms, entry.predicted.mean_ms, *runs_ms)
            bars.text(end_ms, row, f"   {mean_ms:.0f}  {mark}", va="center", fontsize=9)
            longest_ms = max(longest_ms, end_ms)
        if summary.measured:
            predicted = [entry.predicted.mean_ms for entry in entries]
            bars.scatter(predicted, range(len(entries)), 22, "white", marker="D", edgecolors=INK, zorder=3)
        basis = "bar: measured,  | one run,  ◇ predicted" if summary.measured else "predicted"
        bars.set(xlim=(0, 1.35 * longest_ms), xlabel=f"ms ({basis})")
        bars.set_title(f"Mean latency of a call: {scenario.workload.name}")
        bars.set_yticks(range(len(entries)), [printable(entry.candidate.label) for entry in entries])
        bars.grid(visible=False, axis="y")

        table = [[entry.latencies.regions_ms[region] for region in regions] for entry in entries]
        cells.imshow(table, cmap="Oranges", aspect="auto", vmin=0, vmax=1.7 * max(map(max, table)))
        for row, means_ms in enumerate(table):
            for column, mean_ms in enumerate(means_ms):
                cells.text(column, row, f"{mean_ms:.0f}", ha="center", va="center", fontsize=9)
        cells.set_xticks(range(len(regions)), list(map(printable, regions)), fontsize=9)
        cells.set_title("By client region")
        cells.grid(visible=False)
    return render(fig, "png")
