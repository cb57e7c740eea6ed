"""Tables from the results of ``synod bench`` and ``synod advise``."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import fmean, median
from typing import Final

import msgspec

from bench.figures.markdown import numbers, table, verdict
from bench.figures.saved import Saved
from bench.model.calibration import Calibration
from bench.model.calibration_files import reliability_warnings
from bench.report.convergence import convergence_rows
from bench.report.formatting import duration_text, mean_text, ratio_text, share_text
from bench.report.predictions import Model
from bench.report.significance import MEAN_LATENCY, Metric
from bench.report.standings import rank_points
from bench.report.views import ExperimentView, PointView, paired_ratio

_SHAPERS: Final = {
    "transport": "in the transports of replicas and clients, not by netem",
    "netem": "by netem",
    "relay": "by the packet relay",
}


def throughput_ratio(point: PointView, baseline: PointView) -> str:
    """Format the ratio of two throughputs, paired by repetition."""
    return ratio_text(paired_ratio(point, baseline, lambda run: run.summary.throughput))


def variants(saved: Saved) -> str:
    """Tabulate the figures of ``make bench`` by region. They are means over the repetitions."""
    names, rows = saved.experiments[0].region_names, []
    for view in saved.experiments:
        for point in view.points:
            impacts = [impact for run in point.usable for impact in run.impacts]
            by_region = {name: [each.longest_wait_ms for each in impacts if each.region == name] for name in names}
            waits = {name: numbers(fmean(longest_ms)) for name, longest_ms in by_region.items() if longest_ms}
            cells = [waits.get(name) or mean_text(point.latency(region=name).mean) for name in names]
            rows.append((f"{view.name}: {'longest wait' if waits else 'mean'}", point.label, *cells, verdict(point)))
    return f"{table(('ms', 'protocol', *map(str.title, names), 'verdict'), rows)}\n\n{_shaping(saved.experiments[0])}"


def leaderless(saved: Saved) -> str:
    """Tabulate throughputs relative to MultiPaxos."""
    points = {point.deployment.protocol: point for point in saved.experiments[0].points}
    baseline = points.pop("multipaxos")
    rows = [(name, throughput_ratio(point, baseline), verdict(point)) for name, point in points.items()]
    return table(("protocol", "throughput relative to MultiPaxos", "verdict"), rows)


def _shaping(view: ExperimentView) -> str:
    shapers = sorted({run.network.shaper for run in view.runs if run.network})
    algorithms = sorted({run.network.congestion_control for run in view.runs if run.network} - {""})
    tcp = f", and TCP's congestion control was {' and '.join(algorithms).upper()}" if algorithms else ""
    return f"Links were shaped {' and '.join(_SHAPERS.get(name, name) for name in shapers)}{tcp}."


def ranked_cells(view: ExperimentView, metric: Metric) -> dict[str, str]:
    """Format each target's duration, with its standing and the interval of its ratio to the lowest.

    It is bold only if it is shown to be the best, or as good as the best.
    """
    standings = rank_points(view.points, metric)
    cells = {label: f"not ranked: {reason}" for label, reason in standings.unranked.items()}
    for entry in standings.entries:
        text, ratio = duration_text(entry.value), entry.ratio
        if entry.standing in {"best", "equal"}:
            cells[entry.point.label] = f"**{text}**" if len(standings.entries) > 1 else text
        else:
            interval = f", {ratio.low:.2f}–{ratio.high:.2f}×" if ratio and ratio.low and ratio.high else ""
            cells[entry.point.label] = f"{text} ({entry.standing}{interval})"
    return cells


def shapers(*measurements: Saved) -> str:
    """Tabulate the same comparison of protocols under each shaper."""
    views = [view for saved in measurements for view in saved.experiments]
    names, rows = views[0].region_names, []
    for view in views:
        overall = ranked_cells(view, MEAN_LATENCY)
        for point in view.points:
            methods = ", ".join(sorted({run.network.method for run in point.runs if run.network}))
            means = [mean_text(point.latency(region=name).mean) for name in names]
            rows.append((methods, point.label, overall[point.label], *means, verdict(point)))
    return table(("links", "protocol", "mean", *(f"{name.title()}, ms" for name in names), "verdict"), rows)


def containers(saved: Saved) -> str:
    """Tabulate the latencies by region of replicas in containers."""
    names, rows = saved.experiments[0].runs[0].regions, []
    for view in saved.experiments:
        for point in sorted(view.points, key=lambda point: view.values.index(point.value)):
            load = f"{view.title} {numbers(float(point.value))} bytes" if point.value else view.title
            cells = [numbers(latency.p50, latency.p90) for latency in (point.latency(region=name) for name in names)]
            rows.append((load, point.label, *cells, mean_text(point.throughput), verdict(point)))
    header = ("p50, p90 ms", "system", *map(str.title, names), "calls/s", "verdict")
    return f"{table(header, rows)}\n\n{_shaping(saved.experiments[0])}"


def _model_error(errors: Sequence[float]) -> str:
    sizes = [abs(error) for error in errors]
    return f"The model's median error here is {median(sizes):.0%}, and its largest {max(sizes):.0%}."


def regions(calibration: Saved, saved: Saved) -> str:
    """Tabulate measured and predicted latencies by region."""
    [view], constants = saved.experiments, msgspec.convert(calibration.output, Calibration)
    compared = {(row.label, row.region): row for row in Model(constants).compared(view) if row.region}
    names, rows = view.runs[0].regions, []
    for point in view.points:
        if not all((point.label, name) in compared for name in names):
            rows.append((point.label, *["–"] * (len(names) + 1), verdict(point)))
            continue
        by_region = [compared[point.label, name] for name in names]
        cells = [numbers(row.measured_ms, row.predicted_ms) for row in by_region]
        worst = max((row.latency_error for row in by_region), key=abs)
        rows.append((point.label, *cells, f"{worst:+z.0%}", verdict(point)))
    notes = [_model_error([row.latency_error for row in compared.values()]), _shaping(view)]
    notes += [f"The calibration warned: {reason}." for reason in reliability_warnings(constants)]
    header = ("mean ms: measured, predicted", *map(str.title, names), "largest error", "verdict")
    return f"{table(header, rows)}\n\n{' '.join(notes)}"


def advice(*scenarios: Saved) -> str:
    """Tabulate the measured and predicted latency of metadata calls."""
    rows, errors = [], []
    for saved in scenarios:
        [view] = saved.experiments
        points = {point.deployment.protocol: point for point in view.points}
        scenario = f"`{saved.output['scenario']['workload']['name']}` on `{view.runs[0].deployment.topology}`"
        for entry in saved.output["ranking"]:
            if latencies := entry["measured"]["latencies"]:
                protocol, measured_ms, predicted_ms = (
                    entry["protocol"],
                    latencies["mean_ms"],
                    entry["predicted"]["mean_ms"],
                )
                errors.append(predicted_ms / measured_ms - 1)
                rows.append(
                    (scenario, protocol, measured_ms, predicted_ms, f"{errors[-1]:+z.0%}", verdict(points[protocol]))
                )
    header = ("workload", "protocol", "mean ms", "predicted", "error", "verdict")
    return f"{table(header, rows)}\n\n{_model_error(errors)} {_shaping(scenarios[0].experiments[0])}"


def conflicts(saved: Saved) -> str:
    """Tabulate latencies by region and share of conflicts."""
    [view], rows = saved.experiments, []
    names = view.runs[0].regions
    for label in view.labels:
        for point in view.of(label):
            means = [mean_text(point.latency(region=name).mean) for name in names]
            rows.append((point.deployment.protocol, point.value, *means, share_text(point.slow_paths), verdict(point)))
    header = ("mean ms", "conflicts, %", *map(str.title, names), "slow paths", "verdict")
    return f"{table(header, rows)}\n\n{_shaping(view)}"


def migration(saved: Saved) -> str:
    """Tabulate latencies before and after objects have moved."""
    [view] = saved.experiments
    [point] = view.points
    rows = [(row.region.title(), row.first.mean, row.last.mean, row.measured_ms) for row in convergence_rows(point)]
    header = ("mean ms", "first ten seconds", "last ten seconds", "round trip to the local quorum")
    return f"{table(header, rows)}\n\nVerdict: {verdict(point)}. {_shaping(view)}"


def faults(saved: Saved) -> str:
    """Tabulate what clients see of each fault."""
    rows = []
    for view in saved.experiments:
        [run] = view.runs
        pauses = numbers(*(fault.pause_ms for fault in run.faults))
        errors = numbers(run.summary.failed, run.summary.unknown)
        rows.append((view.title, pauses, run.summary.max_ms, errors, verdict(*view.points)))
    return table(("event", "pause, ms", "slowest operation, ms", "operations: failed, unknown", "verdict"), rows)
