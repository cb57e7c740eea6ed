"""Tables from the results of ``synod bench`` and ``synod advise``."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import median
from typing import Final

from bench.figures.markdown import control_text, numbers, table, verdict
from bench.figures.saved import Saved
from bench.model.calibration_files import CALIBRATION, load, reliability_warnings
from bench.report.convergence import convergence_rows
from bench.report.formatting import duration_text, mean_text, ratio_text, share_text
from bench.report.impacts import impact_rows
from bench.report.predictions import Model
from bench.report.significance import LONGEST_WAIT, MEAN_LATENCY, THROUGHPUT, find_doubt, mean_of
from bench.report.standings import rank_points
from bench.report.views import ExperimentView, PointView, paired_ratio
from bench.results import Scalar

_SHAPERS: Final = {
    "transport": "in the transports of replicas and clients, not by netem",
    "netem": "by netem",
    "relay": "by the packet relay",
}


def points_at(view: ExperimentView, value: Scalar) -> dict[str, PointView]:
    """Return the points at one load, by the kind of target. A second cluster of one kind is the ``control``."""
    return {
        "control" if point.label.startswith("control") else point.deployment.target: point
        for point in view.points
        if point.value == value
    }


def throughput_ratio(point: PointView, baseline: PointView) -> str:
    """Format the ratio of two throughputs, paired by repetition."""
    return ratio_text(paired_ratio(point, baseline, lambda run: run.summary.throughput))


def etcd_control(points: dict[str, PointView]) -> str:
    """Format the control of one load: the throughput of a second etcd cluster relative to the first."""
    if "control" not in points:
        return "none"
    return control_text(paired_ratio(points["control"], points["etcd"], lambda run: run.summary.throughput))


def compare_with_etcd(points: dict[str, PointView]) -> str:
    """Say whether Synod is faster or slower than etcd. A lead must hold against the second etcd cluster too."""
    synod, rivals = points["synod"], [points[name] for name in ("etcd", "control") if name in points]
    is_faster = {mean_of(synod, THROUGHPUT) > mean_of(rival, THROUGHPUT) for rival in rivals}
    if len(is_faster) > 1 or any(find_doubt(synod, rival, THROUGHPUT) for rival in rivals):
        return "within the noise"
    return "faster" if is_faster.pop() else "slower"


def variants_summary(saved: Saved) -> str:
    """Tabulate the answers of ``make bench``. A figure is bold if it leads, or cannot be told from the best."""
    views = {view.name: view for view in saved.experiments}
    columns = []
    for name, metric in (("training", MEAN_LATENCY), ("serving", MEAN_LATENCY), ("region-loss", LONGEST_WAIT)):
        leaders = {entry.point.label for entry in rank_points(views[name].points, metric).leaders}
        cells = {point.label: duration_text(mean_of(point, metric)) for point in views[name].points}
        columns.append({label: f"**{cell}**" if label in leaders else cell for label, cell in cells.items()})
    rows = []
    for label in views["training"].labels:
        marks = {point.mark for view in views.values() for point in view.of(label)} - {"checked"}
        rows.append((f"`{label}`", *(column[label] for column in columns), ", ".join(sorted(marks)) or "consistent"))
    return table(
        ("protocol", "a training's call", "a model server's call", "wait when a region is lost", "verdict"), rows
    )


def variants(saved: Saved) -> str:
    """Tabulate the figures of ``make bench`` by region."""
    names, rows = saved.experiments[0].region_names, []
    for view in saved.experiments:
        for point in view.points:
            waits = {row.region: numbers(row.longest_wait_ms) for row in impact_rows(point)}
            cells = [waits.get(name) or mean_text(point.latency(region=name).mean) for name in names]
            rows.append((f"{view.name}: {'longest wait' if waits else 'mean'}", point.label, *cells, verdict(point)))
    return f"{table(('ms', 'protocol', *map(str.title, names), 'verdict'), rows)}\n\n{_shaping(saved.experiments[0])}"


def like_for_like(saved: Saved) -> str:
    """Tabulate etcd's client on both systems, and the control."""
    rows = []
    for view in saved.experiments:
        for callers in view.values:
            points = points_at(view, callers)
            both = points["synod"], points["etcd"]
            rates = ", ".join(mean_text(point.throughput) for point in both)
            cpu = numbers(*(point.cpu_us(generator=False) for point in both))
            memory = numbers(*(point.memory_mb for point in both))
            ratios = throughput_ratio(*both), etcd_control(points)
            rows.append((view.title, callers, rates, *ratios, cpu, memory, verdict(*points.values())))
    header = ("request", "callers", "Synod, etcd: requests/s", "ratio", "control", "server CPU µs", "MB", "verdict")
    return table(header, rows)


def own_client(saved: Saved) -> str:
    """Tabulate Synod's client beside etcd and the bare pipeline."""
    [view], rows = saved.experiments, []
    for in_flight in view.values:
        points = points_at(view, in_flight)
        synod = points["synod"]
        latency = synod.latency()
        costs = numbers(latency.p50, latency.p99), numbers(synod.cpu_us(generator=False), synod.cpu_us(generator=True))
        ratios = [throughput_ratio(synod, points[name]) for name in ("etcd", "bare")]
        checks = etcd_control(points), verdict(synod, points["etcd"])
        rows.append((in_flight, mean_text(synod.throughput), *costs, *ratios, *checks))
    header = ("in flight", "puts/s", "p50, p99 ms", "CPU µs: replicas, client", "ratio to etcd", "to the bare pipeline")
    return table((*header, "control", "verdict"), rows)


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
    [view], constants = saved.experiments, load(calibration.results / CALIBRATION)
    compared = {(row.label, row.region): row for row in Model(constants).compared(view) if row.region}
    names, rows = view.runs[0].regions, []
    for point in view.points:
        if not all((point.label, name) in compared for name in names):
            rows.append((point.label, *["–"] * (len(names) + 1), verdict(point)))
            continue
        by_region = [compared[point.label, name] for name in names]
        cells = [numbers(row.measured_ms, row.predicted_ms) for row in by_region]
        worst = max((row.latency_error for row in by_region), key=abs)
        rows.append((point.label, *cells, f"{worst:+.0%}", verdict(point)))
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
                    (scenario, protocol, measured_ms, predicted_ms, f"{errors[-1]:+.0%}", verdict(points[protocol]))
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
