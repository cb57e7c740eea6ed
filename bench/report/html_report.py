"""Writes the self-contained HTML report of a benchmark, with all plots embedded.

Each plot is also written to ``plots/`` as SVG and PNG. The page has no scripts or external resources, so it works
offline and can be archived.
"""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.report.bottlenecks import explain
from bench.report.convergence import convergence_rows
from bench.report.formatting import fault_lines, run_suffix, verdict_text
from bench.report.headlines import (
    STANDING_NOTE,
    STANDING_TITLES,
    describe_caveats,
    describe_noise,
    describe_symbols,
    headline,
    remarks,
    report_subtitle,
    report_title,
    standing_rows,
)
from bench.report.impacts import impact_rows, is_closed_loop
from bench.report.latency_tables import call_rows, column_titles, region_rows
from bench.report.main_plot import select_main_plot
from bench.report.model_error import model_errors
from bench.report.phases import PHASE_NOTE, PHASE_TITLES, phase_rows
from bench.report.plot_selection import PlotSpec, file_name, middle_value, palette_of, select_plots
from bench.report.request_shares import SHARE_NOTE, SHARE_TITLES, share_rows
from bench.report.style import Palette, render
from bench.report.target_names import with_display_names
from bench.report.templating import environment
from bench.report.views import ExperimentView, PointView, Predictor, deviations_of, experiments_of
from bench.results import PLOTS, REPORT, Network, ResultSet
from bench.results.directory import write_result_file

__all__ = ["environment", "write_report"]

LOG_LINES_SHOWN: Final = 12


class Plot(msgspec.Struct, frozen=True, kw_only=True):
    """An embedded plot. ``text`` is its alt text."""

    name: str
    text: str
    data: str
    """The image as a data URL."""


def write_report(folder: ResultSet, predictor: Predictor | None = None) -> Path:
    """Write ``plots/`` and ``report.html`` into the results directory, and return the page's path.

    The predictions of ``predictor`` are drawn on the same plots.
    """
    named = with_display_names(folder)
    views = experiments_of(named, predictor)
    palette = palette_of(views)
    target = folder.path / PLOTS
    target.mkdir(parents=True, exist_ok=True)
    sections = [_section(view, palette, target, folder.manifest.machine.cores, predictor) for view in views]
    main_plot = select_main_plot(views, palette)
    name = folder.path.name
    text = (
        environment()
        .get_template("report.html.j2")
        .render(
            disagreements=None if predictor is None else model_errors([(name, named, predictor)]),
            manifest=folder.manifest,
            title=report_title(folder.manifest, views),
            subtitle=report_subtitle(folder.manifest, views),
            main_plot=main_plot and _plot(main_plot.kind, main_plot, target),
            noise=describe_noise(views),
            symbols=describe_symbols(views),
            caveats=describe_caveats(views),
            result_set=folder,
            sections=sections,
            deviations=deviations_of(folder.runs),
            totals=_totals(views),
            checked=sum(point.checked for view in views for point in view.points if point.mark == "checked"),
            suite=msgspec.json.format(msgspec.json.encode(folder.manifest.suite), indent=2).decode(),
            standing_titles=STANDING_TITLES,
            standing_note=STANDING_NOTE,
            phase_titles=PHASE_TITLES,
            phase_note=PHASE_NOTE,
            share_titles=SHARE_TITLES,
            share_note=SHARE_NOTE,
            verdict_text=verdict_text,
        )
    )
    path = folder.path / REPORT
    write_result_file(path, text.encode())
    return path


def _section(
    view: ExperimentView, palette: Palette, target: Path, cores: int, predictor: Predictor | None
) -> dict[str, Any]:
    compared = [] if predictor is None else list(predictor.compared(view))
    return {
        "compared": compared,
        "wrong": [row for row in compared if not row.good],
        "view": view,
        "headline": headline(view),
        "remarks": remarks(view),
        "standings": standing_rows(view),
        "ratios": view.compared_by if len(view.labels) > 1 else [],
        "impacts": [row for point in view.points for row in impact_rows(point)],
        "phases": phase_rows(view),
        "shares": share_rows(view),
        "closed_loop": any(map(is_closed_loop, view.points)),
        "rows": [point for value in view.values for label in view.labels if (point := view.at(label, value))],
        "columns": column_titles(view),
        "by_region": region_rows(view),
        "by_call": call_rows(view),
        "plots": [_plot(f"{file_name(view.name)}-{each.kind}", each, target) for each in select_plots(view, palette)],
        "bottlenecks": explain(view, cores),
        "networks": _networks(view),
        "relay_lags": [run for run in view.runs if run.network and run.network.relay_lag],
        "failures": [run for run in view.runs if run.failure is not None],
        "log_lines": LOG_LINES_SHOWN,
        "parameters": _parameters(view),
        "resources": _resources(view),
        "reasons": list(dict.fromkeys(reason for point in view.points for reason in point.reasons)),
        "faults": [line + run_suffix(view, run) for run in view.runs for line in fault_lines(run)],
        "slow_paths": view.has_slow_paths,
        "convergence": [row for point in view.points for row in convergence_rows(point)],
        "notes": list(dict.fromkeys(note for run in view.runs for note in run.notes)),
    }


def _plot(name: str, drawing: PlotSpec, target: Path) -> Plot:
    """Write a plot into ``target``, and return it for embedding."""
    fig = drawing.draw()
    vector = render(fig)
    fig.set_layout_engine(None)  # the PNG reuses the layout, which costs as much as drawing
    (target / f"{name}.svg").write_bytes(vector)
    (target / f"{name}.png").write_bytes(render(fig, "png"))
    address = "data:image/svg+xml;base64," + base64.b64encode(vector).decode("ascii")
    return Plot(name=name, text=drawing.text, data=address)


def _parameters(view: ExperimentView) -> list[tuple[str, str]]:
    """Return the parameters that all runs of an experiment share."""
    run = view.runs[0]
    deployments = [point.deployment for point in view.points]

    def all_of(name: str) -> str:
        return ", ".join(dict.fromkeys(str(getattr(each, name)) for each in deployments if getattr(each, name)))

    loop = run.load.get("loop", "")
    described = f"{loop} loop" if loop else ""
    for name, text in (("in_flight", "users" if view.calls else "in flight"), ("rate", "operations/s offered")):
        if name in run.load and (loop == "open") == (name == "rate") and view.axis != f"load.{name}":
            described += f", {round(run.load[name], 3)} {text}"
    measured = run.measured_s[1] - run.measured_s[0]
    pairs = [
        ("replicas", all_of("replicas")),
        ("durability", all_of("durability")),
        ("sync", all_of("sync_mode")),
        ("maximum operations per command", all_of("batch_max")),
        ("all batching off", ", ".join(dict.fromkeys(p.label for p in view.points if not p.deployment.batching))),
        ("reads", all_of("consistency")),
        ("network", all_of("topology") or ("a running cluster" if all_of("driver") == "running" else "this machine")),
        ("leader", _leaders(view)),
        ("clients in", ", ".join(filter(None, run.regions))),
        ("load", described),
        ("measured", f"{measured:g} s, {max(len(point.runs) for point in view.points)} repetition(s)"),
        ("workload", str(run.workload.get("name") or run.workload.get("summary") or "")),
    ]
    return [(name, text) for name, text in pairs if text]


def _leaders(view: ExperimentView) -> str:
    """Describe leader region, by target if they differ."""
    result: dict[str, dict[str, None]] = {}
    for run in view.runs:
        if run.deployment.topology and run.leader:
            result.setdefault(run.leader, {})[run.deployment.label] = None
    if len(result) == 1:
        return next(iter(result))
    return "; ".join(f"{place}: {', '.join(labels)}" for place, labels in result.items())


def _networks(view: ExperimentView) -> list[Network]:
    """Return one network per topology and method, preferring one that was out of tolerance."""
    result: dict[tuple[str, str], Network] = {}
    for run in view.runs:
        network = run.network
        if network is not None and (network.topology or network.problems):
            kept = result.setdefault((network.topology, network.method), network)
            if kept.as_declared and not network.as_declared:
                result[network.topology, network.method] = network
    return list(result.values())


def _resources(view: ExperimentView) -> list[dict[str, Any]]:
    """Return each process's resource usage at the middle axis value."""
    value = middle_value(view) if any(point.usable for point in view.points) else None
    rows = []
    for label in view.labels:
        point: PointView | None = view.at(label, value) if value is not None else None
        run = point.usable[0] if point is not None and point.usable else None
        if run is None:
            continue
        seconds = (run.measured_s[1] - run.measured_s[0]) or 1.0
        rows += [
            {
                "label": label,
                "used": used,
                "cores": (used.cpu_user_s + used.cpu_system_s) / seconds,
                "seconds": seconds,
            }
            for used in run.resources
        ]
    return rows


def _totals(views: list[ExperimentView]) -> dict[str, int]:
    result = {"checked": 0, "violation": 0, "unknown": 0, "not applicable": 0, "failed": 0}
    for view in views:
        for point in view.points:
            result[point.mark] += 1
    return result
