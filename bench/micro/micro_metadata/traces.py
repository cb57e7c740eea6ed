"""Benchmark logging and searching traces on a console, and on ``mlflow server`` with PostgreSQL.

One client calls both servers in alternating rounds. Both get the same traces of three spans by OTLP and sync every
commit, and PostgreSQL has fresh statistics. All cases but the first use MLflow's stock client.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from functools import partial
from typing import Any, Final

from bench.micro.harness import process_family
from bench.micro.micro_metadata.cluster import temporary_cluster
from bench.micro.micro_metadata.console_server import console_server
from bench.micro.micro_metadata.databases import postgresql, servers
from bench.micro.micro_metadata.mlflow_server import mlflow_server
from bench.micro.micro_metadata.rounds import run_rounds, timing_table
from deploy import Cluster

_SUMMARIES: Final = {"max_results": 100, "include_spans": False}

CASES: Final[dict[str, tuple[str, int, dict[str, Any]]]] = {
    "log one trace": ("trace", 10, {}),
    "newest 100": ("search", 3, _SUMMARIES),
    "100 by tag": ("search", 3, _SUMMARIES | {"filter_string": "tag.user = 'u7'"}),
    "slowest 100": ("search", 3, _SUMMARIES | {"order_by": ["execution_time_ms DESC"]}),
    "newest 100 with spans": ("search", 1, {"max_results": 100}),
}


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mlflow", metavar="PYTHON", required=True, help="an interpreter with MLflow and psycopg")
    parser.add_argument("--traces", type=int, default=10_000)
    parser.add_argument("--repetitions", type=int, default=7, help="rounds, after one to warm up")
    parser.add_argument("--driver", choices=("psycopg2", "psycopg"), default="psycopg2")


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Return the results, their table, and whether both servers found the same traces."""
    cases, same = compare_servers(options, CASES)
    return {"traces": options.traces, "cases": cases}, timing_table(f"{options.traces} traces", cases), same


def compare_servers(
    options: argparse.Namespace,
    cases: Mapping[str, tuple[str, int, dict[str, Any]]],
    fill: Callable[[str], None] = lambda _url: None,
) -> tuple[dict[str, Any], bool]:
    """Start both servers, ``fill`` them and store the traces. Returns the timings, and whether the answers agreed."""
    with ExitStack() as stack:
        endpoints, directory = stack.enter_context(temporary_cluster(options))
        database = stack.enter_context(postgresql(directory / "postgresql", 32))
        uri = f"postgresql+{options.driver}:///?{database.replace(' ', '&')}"
        reference = stack.enter_context(mlflow_server(options.mlflow, uri, directory))
        console = stack.enter_context(console_server(endpoints, directory, "--artifacts", str(directory / "artifacts")))
        replicas = [each.process for each in Cluster.open(directory / "cluster").layout.replicas if each.process]
        sides: dict[str, tuple[str, Callable[[], Iterable[int]]]] = {
            "Synod": (console.url, lambda: [console.pid, *replicas]),
            "MLflow": (
                reference.url,
                lambda: [*process_family(reference.pid), *servers(directory / "postgresql").values()],
            ),
        }
        for url, _ in sides.values():
            fill(url)
        calls = {"export 100 by OTLP": ("export", 1, {"stored": options.traces}), **cases}
        timings, same = run_rounds(options, sides, directory, cases=calls, warmed_up=partial(_analyze, database))
    return {case: {side: each.summary() for side, each in both.items()} for case, both in timings.items()}, same


def _analyze(database: str) -> None:
    import psycopg  # an extra

    with psycopg.connect(database, autocommit=True) as connection:
        connection.execute("VACUUM ANALYZE")
