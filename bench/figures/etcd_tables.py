"""Tables that compare Synod's throughput with etcd's. A second cluster of etcd is their control."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from bench.figures.markdown import caveats, control_text, is_precise, numbers, table, verdict
from bench.figures.saved import Saved
from bench.figures.suite_tables import throughput_ratio
from bench.report.formatting import mean_text
from bench.report.significance import THROUGHPUT, contrast
from bench.report.views import ExperimentView, PointView, paired_ratio
from bench.results import Estimate, RunResult, Scalar

BATCH_PUTS: Final = 128
"""The puts in the request ``batch`` of etcd's Go client."""

_OUTCOMES: Final = {"better": "faster", "worse": "slower", "equal": "equal within 5 %"}


def points_at(view: ExperimentView, value: Scalar) -> dict[str, PointView]:
    """Return the points at one load, by the kind of target. A second cluster of one kind is the ``control``."""
    return {
        "control" if point.label.startswith("control") else point.deployment.target: point
        for point in view.points
        if point.value == value
    }


def batched_points(saved: Saved) -> dict[str, PointView]:
    """Return the points of both experiments of ``batched.toml``, with etcd's counted in puts."""

    def in_puts(run: RunResult) -> RunResult:
        rate, count = BATCH_PUTS * run.summary.throughput, BATCH_PUTS * run.summary.operations
        return replace(run, summary=replace(run.summary, throughput=rate, operations=count))

    views = {view.name: points_at(view, "") for view in saved.experiments}
    rivals = {name: replace(point, runs=[*map(in_puts, point.runs)]) for name, point in views["transactions"].items()}
    return views["own-client"] | rivals


def _control(points: dict[str, PointView]) -> Estimate | None:
    return paired_ratio(points["control"], points["etcd"], THROUGHPUT.of)


def etcd_control(points: dict[str, PointView]) -> str:
    """Format the control of one load: the throughput of a second etcd cluster relative to the first."""
    return control_text(_control(points)) if "control" in points else "none"


def compare_with_etcd(points: dict[str, PointView]) -> str:
    """Say how Synod compares with etcd, with every caveat of the row. It must compare so with both etcd clusters."""
    if any(point.mark == "violation" for point in points.values()):
        return "**consistency was violated**"
    outcome, again = (contrast(points["synod"], points[name], THROUGHPUT).outcome for name in ("etcd", "control"))
    reading = _OUTCOMES.get(outcome, "undecided") if outcome == again else "undecided"
    control = [] if is_precise(_control(points)) else ["the control failed"]
    return "; ".join([reading, *control, *caveats(*points.values())])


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


def batched(saved: Saved) -> str:
    """Tabulate Synod's batching client beside etcd's transactions."""
    points = batched_points(saved)
    clients = {"synod": "Synod, its own client", "etcd": "etcd, transactions of 128"}
    rows = [
        (
            title,
            mean_text(point.throughput),
            point.cpu_us(generator=False),
            point.cpu_us(generator=True),
            verdict(point),
        )
        for name, title in clients.items()
        for point in [points[name]]
    ]
    ratio = throughput_ratio(points["synod"], points["etcd"])
    header = ("512 puts in flight", "puts/s", "server CPU µs", "client CPU µs", "verdict")
    return f"{table(header, rows)}\n\nSynod's rate is {ratio} that of etcd. The control {etcd_control(points)}."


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
