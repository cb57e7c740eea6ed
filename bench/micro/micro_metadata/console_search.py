"""Benchmark run search in the web console against an MLflow server with the same runs.

Both are queried over HTTP, warm and interleaved, for pages of a hundred runs: the newest, filtered by a metric, and
sorted by another. MLflow uses a bulk-loaded SQLite database. ``--mlflow`` names a Python interpreter that has MLflow
installed; without it, only the console is measured. Its index is not warmed up, so "at first" is the worst case.
"""

from __future__ import annotations

import argparse
import asyncio
import http.client
import json
import os
import random
import sqlite3
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any, Final, TypeAlias
from urllib.parse import quote, urlsplit

from bench.micro.micro_metadata.cluster import temporary_cluster
from bench.micro.micro_metadata.mlflow_server import Server, mlflow_environment, mlflow_server
from bench.micro.micro_metadata.scale import log
from replica.client import connect_async
from replica.system.children import python_command
from synod.metadata import AsyncMetadata

REPETITIONS: Final = 15
WARM_UP_S: Final = 5.0
"""Warm-up time per server and query."""

ANSWER_TIMEOUT_S: Final = 60.0
"""A server that exceeds this is skipped for the query."""

WRITERS: Final = 64
PAGE: Final = 100
RUNS_MIN: Final = 8 * PAGE

QUERIES: Final = {
    "the newest": ("", ""),
    "below a value of a metric": ("metrics.m0 < 0.2", ""),
    "by the best of another": ("", "metrics.m1.best"),
    "by its last value": ("", "-metrics.m1"),
}
"""Filter and sort order by name. The query that MLflow may never finish comes last."""

Request: TypeAlias = Callable[[http.client.HTTPConnection, str, str], int]


def _enough_runs(text: str) -> int:
    if not text.isdecimal() or int(text) < RUNS_MIN:
        raise argparse.ArgumentTypeError(f"give {RUNS_MIN} or more, so that every query fills a page")
    return int(text)


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--runs", type=_enough_runs, default=100_000, help=f"{RUNS_MIN} or more")
    parser.add_argument("--metrics", type=int, default=10, help="metrics per run, 2 or more")
    parser.add_argument("--mlflow", metavar="PYTHON", help="an interpreter that has MLflow")
    parser.add_argument(
        "--analyzed", action="store_true", help="measure again after SQLite's ANALYZE, which MLflow never runs"
    )


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Return the results, their table, and True."""
    results: dict[str, Any] = {"runs": options.runs, "metrics": options.metrics}
    with temporary_cluster(options) as (endpoints, directory):
        began = time.monotonic()
        asyncio.run(fill(endpoints, options.runs, options.metrics))
        results["fill_s"] = time.monotonic() - began
        with console_server(endpoints, directory, "--no-warm-up") as (address, _):
            results["ms"] = _time_queries(address, directory / "plain.db", options, analyzed=False)
            if options.mlflow and options.analyzed:
                results["analyzed_ms"] = _time_queries(address, directory / "other.db", options, analyzed=True)
    return results, table(results), True


def value(run: int, metric: int) -> float:
    """Return a run's metric value, which is the same in both stores."""
    return random.Random(run * 1000 + metric).random()


async def fill(endpoints: str, runs: int, metrics: int) -> None:
    """Create runs with one point per metric."""
    async with connect_async(endpoints, timeout_s=60.0) as store:
        md = AsyncMetadata(store)
        await md.define_type("Run", kind="execution", metrics={f"m{each}": "max" for each in range(metrics)})
        async with md.load() as load:
            ids = [await load.put_execution("Run", name=f"run-{number}") for number in range(runs)]
        left = iter(enumerate(ids))
        done = 0

        async def write() -> None:
            nonlocal done
            for number, identity in left:
                await md.log_metrics(identity, {f"m{each}": [(0, value(number, each))] for each in range(metrics)})
                done += 1
                if done % 10_000 == 0:
                    log(f"{done} runs have their metrics")

        await asyncio.gather(*(write() for _ in range(WRITERS)))


# -------------------------------------------------------------------------------------------------------------- queries


def _time_queries(
    console: str, base: Path, options: argparse.Namespace, *, analyzed: bool
) -> dict[str, dict[str, float | None]]:
    own: dict[str, tuple[str, Request]] = {"console": (console, _console_request)}
    both = dict(own)
    with ExitStack() as stack:
        if options.mlflow:
            other = _mlflow(options.mlflow, base, options.runs, options.metrics, analyzed=analyzed)
            both["MLflow"] = stack.enter_context(other), _mlflow_request
        # MLflow cannot sort by a metric's best value.
        return {
            name: _time_interleaved(own if order.endswith(".best") else both, condition, order)
            for name, (condition, order) in QUERIES.items()
        }


def _time_interleaved(servers: dict[str, tuple[str, Request]], condition: str, order: str) -> dict[str, float | None]:
    """Return each server's first and warm median latency in ms; None on a timeout."""
    result: dict[str, float | None] = dict.fromkeys(servers)
    times: dict[str, list[float]] = {}
    for name, server in servers.items():
        end = time.monotonic() + WARM_UP_S
        try:
            result[f"{name}, at first"] = _timed(*server, condition, order)
        except TimeoutError:
            continue
        while time.monotonic() < end:
            _timed(*server, condition, order)
        times[name] = []
    for _ in range(REPETITIONS):
        for name, taken in times.items():
            taken.append(_timed(*servers[name], condition, order))
    return result | {name: statistics.median(taken) for name, taken in times.items()}


def _timed(address: str, request: Request, condition: str, order: str) -> float:
    with closing(http.client.HTTPConnection(urlsplit(address).netloc, timeout=ANSWER_TIMEOUT_S)) as connection:
        connection.connect()
        began = time.perf_counter()
        rows = request(connection, condition, order)
        assert rows == PAGE, f"{condition} {order}: {rows} runs in the answer"
        return 1000 * (time.perf_counter() - began)


def _console_request(connection: http.client.HTTPConnection, condition: str, order: str) -> int:
    query = f"/runs?type=Run&filter={quote(condition)}" + (f"&order={order}" if order else "")
    connection.request("GET", query)
    answer = connection.getresponse()
    text = answer.read()
    assert answer.status == 200, text[:500]
    return text.count(b'<td><input type="checkbox" name="runs"')


def _mlflow_request(connection: http.client.HTTPConnection, condition: str, order: str) -> int:
    request = {"experiment_ids": ["0"], "max_results": PAGE, "filter": condition}
    request["order_by"] = [f"{order.removeprefix('-')} DESC"] if order else ["attributes.start_time DESC"]
    connection.request("POST", "/api/2.0/mlflow/runs/search", json.dumps(request), {"content-type": "application/json"})
    answer = connection.getresponse()
    text = answer.read()
    assert answer.status == 200, text[:500]
    return len(json.loads(text)["runs"])


@contextmanager
def console_server(endpoints: str, directory: Path, *options: str) -> Iterator[Server]:
    """Run a console on a free port. Its search index stays in ``directory``, where a later console finds it."""
    arguments = python_command("-m", "synod.cli", "console", "--endpoints", endpoints, "--port", "0")
    command = [*arguments, "--timeout", "60", *options]
    environment = {**os.environ, "SYNOD_HOME": str(directory / "console-home")}
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment) as process:
        assert process.stdout is not None
        line = process.stdout.readline()
        try:
            yield Server(next(word for word in line.split() if word.startswith("http")).rstrip("/"), process.pid)
        finally:
            process.terminate()


@contextmanager
def _mlflow(python: str, base: Path, runs: int, metrics: int, *, analyzed: bool) -> Iterator[str]:
    """MLflow's server on a database with the same runs."""
    uri = f"sqlite:///{base}"
    made = f"import mlflow; mlflow.MlflowClient({uri!r}).search_experiments()"
    subprocess.run([python, "-c", made], check=True, capture_output=True, env=mlflow_environment())
    _fill_mlflow(base, runs, metrics, analyzed=analyzed)
    with mlflow_server(python, uri, base.parent) as server:
        yield server.url


def _fill_mlflow(base: Path, runs: int, metrics: int, *, analyzed: bool) -> None:
    now = int(time.time() * 1000)
    with closing(sqlite3.connect(base)) as store, store:
        names = [f"{number:032x}" for number in range(runs)]
        store.executemany(
            "INSERT INTO runs (run_uuid, name, source_type, user_id, status, start_time, end_time, lifecycle_stage, "
            "artifact_uri, experiment_id) VALUES (?, ?, 'LOCAL', 'bench', 'FINISHED', ?, ?, 'active', '', 0)",
            ((name, f"run-{number}", now + number, now + number) for number, name in enumerate(names)),
        )
        points = [
            (f"m{each}", value(number, each), now, name) for number, name in enumerate(names) for each in range(metrics)
        ]
        for name in ("metrics", "latest_metrics"):
            columns = "(key, value, timestamp, run_uuid, step, is_nan) VALUES (?, ?, ?, ?, 0, 0)"
            store.executemany(f"INSERT INTO {name} {columns}", points)
        if analyzed:
            store.execute("ANALYZE")


def table(results: dict[str, Any]) -> str:
    lines = [f"{results['runs']} runs with {results['metrics']} metrics each; {PAGE} per page, medians in ms"]
    for part, remark in (("ms", ""), ("analyzed_ms", ", analyzed")):
        for name, times in results.get(part, {}).items():
            own, other = times["console"], times.get("MLflow")
            line = (
                f"{name + remark:<36} console {_format_ms(own)} (at first {_format_ms(times.get('console, at first'))})"
            )
            if "MLflow" in times:
                line += f", MLflow {_format_ms(other)}"
            lines.append(line + (f": {other / own:.1f} times" if own and other else ""))
    return "\n".join(lines)


def _format_ms(milliseconds: float | None) -> str:
    return f"none in {ANSWER_TIMEOUT_S:.0f} s" if milliseconds is None else f"{milliseconds:.0f}"
