"""Exports benchmark results as a tidy CSV or Parquet table, with one row per run, region and operation kind.

The columns are:

- Configuration: ``folder``, ``run``, ``experiment``, ``target`` (the label), ``system``, ``protocol``, ``options``,
  ``replicas``, ``durability``, ``consistency``, ``topology``, ``driver`` (the deployment driver), ``simulated``,
  ``repetition``, ``seed``, ``started``, ``axis``, ``value``, and ``set.NAME`` for each point parameter.
- Row key: ``region`` (of the clients; empty without a topology) and ``kind`` (``read``, ``write`` …).
- Metrics: ``operations``, ``throughput`` per second, ``mean_ms``, ``p50_ms`` to ``p9999_ms``, ``max_ms``, and
  ``latency_from`` (``intended`` for open loops, else ``sent``). Operations may be summed over rows; percentiles may
  not. Unlike the report, the table has every percentile, however few the ``operations`` behind it:
  ``supported_percentile`` and ``run_supported_percentile`` give the highest that has enough samples.
- Per-run values, repeated in each row: ``failed``, ``unknown``, ``verdict``, ``digests``, ``harness_limited``,
  ``failure``, ``checked`` (the operations behind the verdict), and each metric over all regions and kinds, as
  ``run_p99_ms`` and so on, weighted by the share of clients. A run without measurements has one row, with the
  reason.
- Costs of the run, divided by its completed operations: ``messages_per_operation`` between replicas, and
  ``cpu_us_per_operation`` of all replicas, also with the prefixes ``busiest_`` (one replica) and ``client_``. They are
  empty where unknown, as after a fault that reset a process's counters.
- The digests of the run's inputs: ``topology_digest``, ``workload_digest``, ``plugin_digest`` and so on.
- Under faults, the `FaultImpact` of the row's region: ``fault_share``, ``fault_longest_wait_ms`` and
  ``fault_disrupted_s``. ``fault_address`` says whether the address ``refused`` connections or fell ``silent``.
  ``region_lost`` is true if the region lost all its replicas, and empty if that is unknown.
  ``fault_recovery_ms`` is the time until the cluster could commit again.
- ``samples``: the latencies behind a row. In an open loop they are of the operations that were due, while
  ``operations`` counts those that ended. ``unfinished`` counts the run's operations that never ended.
- ``sitting``: how often the directory had been extended. Compare only rows of one sitting.
- Conditions: ``shaping``, ``congestion_control``, the report's ``caveats``, and its ``notes`` on the run.
"""

from __future__ import annotations

import csv
import io
import json
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, TypeAlias

from bench.report.caveats import caveats_by_run, explanations
from bench.results import ResultsError, ResultSet, RunResult, decode_histogram, merged_latencies, percentile_ms
from bench.results.inputs import CODE_INPUTS, INPUTS
from bench.results.weighting import Distribution, supports, weighted_latencies
from bench.suites.faults import CRASHES
from replica.extras import install_command
from replica.text.spreadsheets import escape_formulas

Row: TypeAlias = dict[str, Any]

PERCENTILES: Final = {"p50_ms": 50, "p90_ms": 90, "p95_ms": 95, "p99_ms": 99, "p999_ms": 99.9, "p9999_ms": 99.99}

METRICS: Final = ("operations", "throughput", "mean_ms", *PERCENTILES, "max_ms")

_ENDS_A_PROCESS: Final = CRASHES | {"stop", "remove", "replace"}


def rows_of(directories: Iterable[ResultSet]) -> list[Row]:
    """Return the rows of all runs, with identical columns."""
    runs = list(_with_conditions(directories))
    parameters = sorted({name for _, run, _ in runs for name in run.point.parameters})
    return [
        row
        | conditions
        | {"notes": "; ".join(explanations(run)), "region_lost": run.is_region_lost(row["region"])}
        | {"fault_recovery_ms": run.recovery_ms, "sitting": run.sitting}
        for result_set, run, conditions in runs
        for row in _of_run(result_set, run, parameters)
    ]


def _with_conditions(directories: Iterable[ResultSet]) -> Iterator[tuple[ResultSet, RunResult, Row]]:
    """Yield each run with the columns that say how far its figures can be trusted."""
    for result_set in directories:
        caveats = caveats_by_run(result_set)
        for run in result_set.runs:
            conditions = {
                "shaping": run.network.shaper if run.network else "",
                "congestion_control": run.network.congestion_control if run.network else "",
                "fault_address": "; ".join(fault.address for fault in run.faults if fault.address),
                "caveats": "; ".join(caveats[run.id]),
            }
            yield result_set, run, conditions


def series_rows(directories: Iterable[ResultSet]) -> list[Row]:
    """Return one row per run and time window, with columns for each client region. Raises `ResultsError` if none."""
    runs = list(_with_conditions(directories))
    parameters = sorted({name for _, run, _ in runs for name in run.point.parameters})
    regions = sorted({region for _, run, _ in runs for region in run.series.regions})
    rows = [
        _configuration(result_set, run, parameters) | _window(run, index, regions) | conditions
        for result_set, run, conditions in runs
        for index in range(len(run.series.completed))
    ]
    if not rows:
        raise ResultsError("no run has a time series")
    return rows


def _window(run: RunResult, index: int, regions: list[str]) -> Row:
    series = run.series
    from_s, to_s = round(index * series.window_s, 6), round((index + 1) * series.window_s, 6)

    def cell(values: Sequence[float | None]) -> float | None:
        return values[index] if index < len(values) else None

    throughput = next(iter(series.rates(series.completed[index : index + 2])), None)
    begun = [fault for fault in run.faults if fault.was_injected and fault.at_s < to_s]
    active = [fault for fault in begun if fault.until_s is None or round(fault.until_s, 6) > from_s]
    return {
        "from_s": from_s,
        "to_s": None if throughput is None else to_s,
        "measured": round(run.measured_s[0], 6) <= from_s and to_s <= round(run.measured_s[1], 6),
        "operations": series.completed[index],
        "throughput": throughput,
        **{name: cell(getattr(series, name)) for name in ("failed", "unknown", "p50_ms", "p99_ms")},
        "faults": "; ".join(fault.detail or fault.kind for fault in active),
        **{f"operations.{region}": cell(series.regions.get(region, [])) for region in regions},
        **{f"mean_ms.{region}": cell(series.region_mean_ms.get(region, [])) for region in regions},
    }


def _costs(run: RunResult) -> Row:
    replicas = [usage for usage in run.resources if usage.replica]
    has_restarts = not run.deployment.simulated and any(fault.kind in _ENDS_A_PROCESS for fault in run.faults)
    if has_restarts or len(replicas) < run.deployment.replicas:
        replicas = []
    messages = [usage.messages_sent for usage in replicas if usage.messages_sent is not None]
    replicas_us = sorted(1e6 * (usage.cpu_user_s + usage.cpu_system_s) for usage in replicas)
    clients_us = [1e6 * (usage.cpu_user_s + usage.cpu_system_s) for usage in run.resources if usage.role == "generator"]
    operations = client_operations = run.summary.operations
    if not (run.deployment.simulated or run.load.get("request")):
        client_operations = sum(run.series.completed)  # these generators meter the warm-up and the cool-down too

    def divide(amounts: Sequence[float], count: int) -> float | None:
        return sum(amounts) / count if amounts and count else None

    return {
        "messages_per_operation": divide(messages, operations),
        "cpu_us_per_operation": divide(replicas_us, operations),
        "busiest_cpu_us_per_operation": divide(replicas_us[-1:], operations),
        "client_cpu_us_per_operation": divide(clients_us, client_operations),
    }


def _configuration(result_set: ResultSet, run: RunResult, parameters: list[str]) -> Row:
    deployment = run.deployment
    return {
        "folder": str(result_set.path),
        "run": run.id,
        "experiment": run.experiment,
        "target": deployment.label,
        "system": deployment.target,
        "protocol": deployment.protocol,
        "options": json.dumps(deployment.options, sort_keys=True, ensure_ascii=False),
        "replicas": deployment.replicas,
        "durability": deployment.durability,
        "consistency": deployment.consistency,
        "topology": deployment.topology,
        "driver": deployment.driver,
        "simulated": deployment.simulated,
        "repetition": run.repetition,
        "seed": run.seed,
        "started": run.started,
        "axis": run.point.axis,
        "value": run.point.value,
        **{f"set.{name}": run.point.parameters.get(name) for name in parameters},
    }


def _of_run(result_set: ResultSet, run: RunResult, parameters: list[str]) -> Iterator[Row]:
    head = _configuration(result_set, run, parameters)
    merged = merged_latencies(run)
    # The histograms of an open loop hold what was due, and not what ended.
    operations = merged.get_total_count() if run.summary.unfinished is None else run.summary.operations
    totals: Row = {
        "failed": run.summary.failed,
        "unknown": run.summary.unknown,
        "verdict": run.verdict.answer,
        "digests": run.verdict.digests,
        "harness_limited": run.harness_limited,
        "failure": run.failure.reason if run.failure else "",
        "checked": run.verdict.checked,
        **{f"run_{name}": value for name, value in _metrics(run, operations, merged, weighted_latencies(run)).items()},
        "failovers": run.summary.failovers,
        "leader_probes": run.summary.leader_probes,
        **_costs(run),
        **{f"{name}_digest": run.inputs.get(name, "") for name in INPUTS},
        "run_supported_percentile": _supported_percentile(weighted_latencies(run).samples),
        "supported_percentile": None,
        **{f"{name}_digest": run.inputs.get(name, "") for name in CODE_INPUTS},
    }
    intended = any(entry.origin == "intended" for entry in run.latencies)
    origin = "intended" if intended else "sent"
    visible = [entry for entry in run.latencies if entry.origin == origin]
    for entry in visible:
        histogram = decode_histogram(entry.hdr)
        samples = histogram.get_total_count()
        yield (
            head
            | {"region": entry.region, "kind": entry.kind}
            | _metrics(run, sum(entry.block_completions) if entry.block_completions else samples, histogram)
            | {"latency_from": origin}
            | totals
            | {"supported_percentile": _supported_percentile(samples)}
            | _impact(run, entry.region)
            | {"samples": samples, "unfinished": run.summary.unfinished}
        )
    if not visible:
        empty = {"region": "", "kind": ""} | dict.fromkeys(METRICS) | {"latency_from": ""}
        yield head | empty | totals | _impact(run, "") | {"samples": 0, "unfinished": run.summary.unfinished}


def _impact(run: RunResult, region: str) -> Row:
    impact = next((impact for impact in run.impacts if impact.region == region), None)
    return {f"fault_{name}": getattr(impact, name, None) for name in ("share", "longest_wait_ms", "disrupted_s")}


def _supported_percentile(samples: float) -> float | None:
    return max((float(each) for each in PERCENTILES.values() if supports(samples, each)), default=None)


def _metrics(run: RunResult, operations: int, histogram: Any, weighted: Distribution | None = None) -> Row:
    latencies = weighted or Distribution.of(histogram)
    samples = histogram.get_total_count()
    seconds = run.measured_s[1] - run.measured_s[0]
    result: Row = {
        "operations": operations,
        "throughput": operations / seconds if seconds > 0 else None,
        "mean_ms": latencies.mean_ms if samples else None,
    }
    for name, percentile in PERCENTILES.items():
        result[name] = percentile_ms(latencies.histogram, percentile) if samples else None
    return result | {"max_ms": histogram.get_max_value() / 1e3 if samples else None}


def as_csv(rows: list[Row]) -> str:
    """Format the rows as CSV with a header. Cells that a spreadsheet would evaluate get a leading apostrophe."""
    with io.StringIO(newline="") as text:
        writer = csv.writer(text)
        writer.writerow(rows[0])
        for row in rows:
            writer.writerow([escape_formulas(cell) if isinstance(cell, str) else cell for cell in row.values()])
        return text.getvalue()


def write_parquet(rows: list[Row], path: Path) -> None:
    """Write the rows as a Parquet file. Raises `ResultsError` if pyarrow is not installed."""
    try:
        import pyarrow as pa
        from pyarrow import parquet
    except ImportError:
        raise ResultsError(f"Parquet export needs pyarrow: {install_command('data')}") from None
    columns = {name: _of_one_type([row[name] for row in rows]) for name in rows[0]}
    parquet.write_table(pa.table(columns), path)


def _of_one_type(cells: list[Any]) -> list[Any]:
    """Convert a column of mixed types, such as the values of different axes, to text."""
    kinds = {type(cell) for cell in cells if cell is not None}
    if len(kinds) < 2 or kinds == {int, float}:
        return [float(cell) if float in kinds and cell is not None else cell for cell in cells]
    return [None if cell is None else str(cell) for cell in cells]
