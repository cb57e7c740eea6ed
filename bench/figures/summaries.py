"""The README's figures, and the first screen of the performance page.

Their rows are fixed, so a loss is shown as a win is. The page gives each figure the caveats of its full table. The
README has no room for those, so its comparison with etcd leaves out a figure that has one.
"""

from __future__ import annotations

from statistics import median
from typing import Final

import msgspec

from bench.figures import etcd_tables
from bench.figures.markdown import caveats, numbers, table
from bench.figures.saved import Saved
from bench.figures.suite_tables import ranked_cells, throughput_ratio
from bench.micro.everyday.report import SYNOD, Row
from bench.report.significance import LOST_WAIT, MEAN_LATENCY, SURVIVING_WAIT

_ANSWERS: Final = {
    "a training's call": ("training", MEAN_LATENCY),
    "a model server's call": ("serving", MEAN_LATENCY),
    "a region is lost: wait elsewhere": ("region-loss", SURVIVING_WAIT),
    "wait in that region": ("region-loss", LOST_WAIT),
}
_REQUESTS: Final = {
    "single puts, 1 caller": ("put", 1),
    "single puts, 512 callers": ("put", 512),
    "compare-and-swaps, 1 caller": ("cas", 1),
    "compare-and-swaps, 64 callers": ("cas", 64),
    "linearizable gets, 64 callers": ("get", 64),
    "pages of 500 keys, 2 callers": ("page", 2),
    "transactions of 128 puts, 4 callers": ("batch", 4),
}


def chart(saved: Saved) -> str:
    """Show the plot of ``make bench``, and say what was measured."""
    runs = [run for view in saved.experiments for run in view.runs]
    round_trips = [link.declared_ms for run in runs if run.network for link in run.network.links if not link.client]
    repetitions = min(len(point.usable) for view in saved.experiments for point in view.points)
    return (
        "![The latency of metadata calls under five protocols](docs/images/variants.png)\n\n"
        "`make bench` times the metadata calls of users in three emulated regions, with round trips of "
        f"{min(round_trips):g} to {max(round_trips):g} ms.\nThe error bars span {repetitions} repetitions. "
        "The protocol `bodega` reads locally, and relies on clocks to do so."
    )


def rivals(etcd: Saved, transactions: Saved) -> str:
    """List the loads at which Synod is faster than etcd, and those at which it is slower."""
    views = {view.name: view for saved in (etcd, transactions) for view in saved.experiments}
    loads: dict[str, list[str]] = {"faster": [], "slower": []}
    for title, (name, callers) in _REQUESTS.items():
        points = etcd_tables.points_at(views[name], callers)
        if (outcome := etcd_tables.compare_with_etcd(points)) in loads:
            ratio = throughput_ratio(points["synod"], points["etcd"]).partition(" ")[0]
            loads[outcome].append(f"{title.replace(', ', ' with ')} ({ratio})")
    return "\n".join(f"- **Synod is {outcome}** at {'; '.join(each) or 'none'}." for outcome, each in loads.items())


def answers(saved: Saved) -> str:
    """Tabulate the answers of ``make bench``."""
    views = {view.name: view for view in saved.experiments}
    columns = [ranked_cells(views[name], metric) for name, metric in _ANSWERS.values()]
    rows = []
    for label in views["training"].labels:
        points = [point for view in views.values() for point in view.of(label)]
        marks = sorted({str(point.mark) for point in points} - {"checked"}) or ["consistent"]
        rows.append((f"`{label}`", *(column[label] for column in columns), "; ".join([*marks, *caveats(*points)])))
    return table(("protocol", *_ANSWERS, "verdict"), rows)


def beside_etcd(etcd: Saved, transactions: Saved, batched: Saved) -> str:
    """Tabulate throughputs relative to etcd's."""
    views = {view.name: view for saved in (etcd, transactions) for view in saved.experiments}
    loads = {title: etcd_tables.points_at(views[name], callers) for title, (name, callers) in _REQUESTS.items()}
    loads["puts batched by Synod's own client, against etcd's transactions"] = etcd_tables.batched_points(batched)
    rows = [
        (title, throughput_ratio(points["synod"], points["etcd"]), etcd_tables.compare_with_etcd(points))
        for title, points in loads.items()
    ]
    return table(("load", "throughput relative to etcd (95 % interval)", "Synod is"), rows)


def overview(pauses: Saved, organisation: Saved, everyday: Saved) -> str:
    """Tabulate the main figures other than throughputs beside etcd's."""

    def pause_ms(event: str) -> list[float]:
        return [median(pauses.output[event][f"{system}, etcd API"]) for system in ("multipaxos", "etcd")]

    tasks = {row.name: row for row in msgspec.convert(everyday.output["rows"], list[Row])}
    runs = tasks["library-runs"].sizes[-1]

    def task(name: str, quantity: str) -> tuple[str | float, ...]:
        row = tasks[name]
        return row.peer, *(getattr(row.costs[system][-1], quantity) for system in (SYNOD, row.peer))

    rows: list[tuple[str | float, ...]] = [
        ("pause when the leader is killed, ms", "etcd", *pause_ms("leader killed")),
        ("pause when the leader falls silent, ms", "etcd", *pause_ms("leader silent")),
        ("pause when a member is added, ms", "etcd", *pause_ms("member added")),
        ("an idle cluster's memory, MB", *task("cli-idle", "peak_mb")),
        ("a get on the command line, CPU s", *task("cli-get", "cpu_s")),
        ("live trainings sustained (one run)", "MLflow", *_sustained(organisation)),
        (f"the first sorted search of {runs:,} runs, CPU s", *task("mlflow-first-search", "cpu_s")),
        (f"reading {runs:,} runs into a frame, CPU s", *task("library-runs", "cpu_s")),
    ]
    return table(("figure", "compared with", "Synod", "the other"), rows)


def _sustained(saved: Saved) -> list[str]:
    return [numbers(saved.output["sides"][side]["sustained"]) for side in ("Synod", "MLflow")]
