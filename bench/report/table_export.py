"""Exports benchmark results as a tidy CSV or Parquet table, with one row per run, region and operation kind.

The columns are:

- Configuration: ``folder``, ``run``, ``experiment``, ``target`` (the label), ``system``, ``protocol``, ``options``,
  ``replicas``, ``durability``, ``consistency``, ``topology``, ``driver`` (the deployment driver), ``simulated``,
  ``repetition``, ``seed``, ``started``, ``axis``, ``value``, and ``set.NAME`` for each point parameter.
- Row key: ``region`` (of the clients; empty without a topology) and ``kind`` (``read``, ``write`` …).
- Metrics: ``operations``, ``throughput`` per second, ``mean_ms``, ``p50_ms`` to ``p9999_ms``, ``max_ms``, and
  ``latency_from`` (``intended`` for open loops, else ``sent``). Operations may be summed over rows; percentiles may
  not. Unlike the report, the table has every percentile, however few the ``operations`` behind it.
- Per-run values, repeated in each row: ``failed``, ``unknown``, ``verdict``, ``digests``, ``harness_limited``,
  ``failure``, ``checked`` (the operations behind the verdict), and each metric over all regions and kinds, as
  ``run_p99_ms`` and so on, weighted by the share of clients. A run without measurements has one row, with the
  reason.
"""

from __future__ import annotations

import csv
import io
import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, Final, TypeAlias

from bench.results import ResultsError, ResultSet, RunResult, decode_histogram, merged_latencies, percentile_ms
from bench.results.weighting import Distribution, weighted_latencies
from replica.extras import install_command
from replica.spreadsheets import escape_formulas

__all__ = ["as_csv", "rows_of", "write_parquet"]

Row: TypeAlias = dict[str, Any]

PERCENTILES: Final = {"p50_ms": 50, "p90_ms": 90, "p95_ms": 95, "p99_ms": 99, "p999_ms": 99.9, "p9999_ms": 99.99}

METRICS: Final = ("operations", "throughput", "mean_ms", *PERCENTILES, "max_ms")


def rows_of(directories: Iterable[ResultSet]) -> list[Row]:
    """Return the rows of all runs, with identical columns."""
    runs = [(result_set, run) for result_set in directories for run in result_set.runs]
    parameters = sorted({name for _, run in runs for name in run.point.parameters})
    return [row for result_set, run in runs for row in _of_run(result_set, run, parameters)]


def _of_run(result_set: ResultSet, run: RunResult, parameters: list[str]) -> Iterator[Row]:
    deployment = run.deployment
    head: Row = {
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
    totals: Row = {
        "failed": run.summary.failed,
        "unknown": run.summary.unknown,
        "verdict": run.verdict.answer,
        "digests": run.verdict.digests,
        "harness_limited": run.harness_limited,
        "failure": run.failure.reason if run.failure else "",
        "checked": run.verdict.checked,
        **{
            f"run_{name}": value
            for name, value in _metrics(run, merged_latencies(run), weighted_latencies(run)).items()
        },
        "failovers": run.summary.failovers,
        "leader_probes": run.summary.leader_probes,
    }
    intended = any(entry.origin == "intended" for entry in run.latencies)
    origin = "intended" if intended else "sent"
    visible = [entry for entry in run.latencies if entry.origin == origin]
    for entry in visible:
        yield (
            head
            | {"region": entry.region, "kind": entry.kind}
            | _metrics(run, decode_histogram(entry.hdr))
            | {"latency_from": origin}
            | totals
        )
    if not visible:
        yield head | {"region": "", "kind": ""} | dict.fromkeys(METRICS) | {"latency_from": ""} | totals


def _metrics(run: RunResult, histogram: Any, weighted: Distribution | None = None) -> Row:
    latencies = weighted or Distribution.of(histogram)
    operations = histogram.get_total_count()
    seconds = run.measured_s[1] - run.measured_s[0]
    result: Row = {
        "operations": operations,
        "throughput": operations / seconds if seconds > 0 else None,
        "mean_ms": latencies.mean_ms if operations else None,
    }
    for name, percentile in PERCENTILES.items():
        result[name] = percentile_ms(latencies.histogram, percentile) if operations else None
    return result | {"max_ms": histogram.get_max_value() / 1e3 if operations else None}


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
