"""Benchmark MLflow's stock client against a console, and against ``mlflow server`` on PostgreSQL.

One client calls both servers in alternating rounds. Both hold the same runs and sync every commit, and PostgreSQL has
fresh statistics. Each round of logging precedes one of searches, so a search never meets an unchanged store.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import statistics
import subprocess
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.micro.harness import process_family
from bench.micro.micro_metadata.cluster import temporary_cluster
from bench.micro.micro_metadata.console_search import console_server
from bench.micro.micro_metadata.databases import postgresql, servers
from bench.micro.micro_metadata.mlflow_server import mlflow_environment, mlflow_server
from bench.micro.micro_metadata.scale import log
from bench.micro.micro_metadata.stored_runs import fill_postgresql, fill_synod, small_runs
from deploy import Cluster

CASES: Final[Mapping[str, tuple[str, int, dict[str, Any]]]] = {
    "log_metric": ("log_metric", 50, {}),
    "log_batch, 1,000 points": ("log_batch", 3, {}),
    "newest 100": ("search_runs", 1, {"max_results": 100}),
    "newest 1,000": ("search_runs", 1, {"max_results": 1000}),
    "100 by a metric filter": ("search_runs", 1, {"filter_string": "metrics.loss < 0.2", "max_results": 100}),
    "best 100 by a metric": ("search_runs", 1, {"order_by": ["metrics.acc DESC"], "max_results": 100}),
    "best 10 with a parameter": (
        "search_runs",
        1,
        {"filter_string": "params.opt = 'adam'", "order_by": ["metrics.acc DESC"], "max_results": 10},
    ),
    "one by a parameter": ("search_runs", 1, {"filter_string": "params.seed = '7'"}),
}
"""The client's method, the calls in a round, and the arguments of a search."""


class Timing(msgspec.Struct):
    """The calls of one case on one server."""

    first_s: float = 0.0
    times_s: list[float] = []
    client_cpu_s: float = 0.0
    server_cpu_s: float = 0.0

    def summary(self) -> dict[str, float]:
        """Return the first and the median latency, and the CPU time of a call, in ms."""
        return {
            "first_ms": 1000 * self.first_s,
            "median_ms": 1000 * statistics.median(self.times_s),
            "client_cpu_ms": 1000 * self.client_cpu_s / len(self.times_s),
            "server_cpu_ms": 1000 * self.server_cpu_s / len(self.times_s),
        }


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mlflow", metavar="PYTHON", required=True, help="an interpreter with MLflow and psycopg2")
    parser.add_argument("--runs", type=int, default=100_000)
    parser.add_argument("--repetitions", type=int, default=7, help="rounds, after one to warm up")


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Return the results, their table, and whether both servers found the same runs."""
    with ExitStack() as stack:
        endpoints, directory = stack.enter_context(temporary_cluster(options))
        database = stack.enter_context(postgresql(directory / "postgresql", 32))
        uri = f"postgresql+psycopg2:///?{database.replace(' ', '&')}"
        reference = stack.enter_context(mlflow_server(options.mlflow, uri, directory))
        fill_postgresql(database, small_runs(options.runs))
        asyncio.run(fill_synod(endpoints, small_runs(options.runs)))
        console = stack.enter_context(console_server(endpoints, directory, "--no-warm-up"))
        replicas = [each.process for each in Cluster.open(directory / "cluster").layout.replicas if each.process]
        sides: dict[str, tuple[str, Callable[[], Iterable[int]]]] = {
            "Synod": (console.url, lambda: [console.pid, *replicas]),
            "MLflow": (
                reference.url,
                lambda: [*process_family(reference.pid), *servers(directory / "postgresql").values()],
            ),
        }
        timings, same = run_rounds(options, sides, directory)
    cases = {case: {side: each.summary() for side, each in both.items()} for case, both in timings.items()}
    return {"runs": options.runs, "cases": cases}, timing_table(f"{options.runs} runs", cases), same


def run_rounds(
    options: argparse.Namespace,
    sides: Mapping[str, tuple[str, Callable[[], Iterable[int]]]],
    directory: Path,
    *,
    cases: Mapping[str, tuple[str, int, dict[str, Any]]] = CASES,
    program: str = "mlflow_client.py",
    warmed_up: Callable[[], None] = lambda: None,
) -> tuple[dict[str, dict[str, Timing]], bool]:
    """Time each case on each side with a client program. Also returns whether the sides gave the same results."""
    timings = {case: {side: Timing() for side in sides} for case in cases}
    same = True
    command = [options.mlflow, "-P", str(Path(__file__).with_name(program))]
    pipe = subprocess.PIPE
    with subprocess.Popen(
        command, cwd=directory, env=mlflow_environment(), stdin=pipe, stdout=pipe, text=True
    ) as client:
        assert client.stdin is not None
        assert client.stdout is not None
        for repetition in range(options.repetitions + 1):
            if repetition == 1:
                warmed_up()
            for case, (call, calls, arguments) in cases.items():
                found = []
                for side, (url, processes) in list(sides.items())[:: 1 if repetition % 2 else -1]:
                    before = cpu_times(processes())
                    request = {"url": url, "call": call, "calls": calls, "arguments": arguments}
                    print(json.dumps(request), file=client.stdin, flush=True)
                    if not (line := client.stdout.readline()):
                        raise SystemExit(f"MLflow's client failed in {case!r} on {side}")
                    answer, timing = json.loads(line), timings[case][side]
                    found.append(answer["names"])
                    if not repetition:
                        timing.first_s = answer["times_s"][0]
                        continue
                    timing.times_s += answer["times_s"]
                    timing.client_cpu_s += answer["cpu_s"]
                    timing.server_cpu_s += sum(
                        used - before.get(pid, 0) for pid, used in cpu_times(processes()).items()
                    )
                if found[0] != found[1]:
                    log(f"the servers gave different results for {case!r}")
                    same = False
    return timings, same


def cpu_times(pids: Iterable[int]) -> dict[int, float]:
    import psutil  # an extra

    found = {}
    for pid in pids:
        with suppress(psutil.Error):
            found[pid] = sum(psutil.Process(pid).cpu_times()[:2])
    return found


def timing_table(size: str, cases: Mapping[str, Mapping[str, Mapping[str, float]]]) -> str:
    lines = [
        f"{size}; ms for each call, Synod / MLflow",
        f"{'':<26}{'median':>19}{'ratio':>7}{'first':>19}{'server CPU':>19}{'client CPU':>19}",
    ]
    for case, both in cases.items():
        own, other = both["Synod"], both["MLflow"]
        median, *rest = (
            f"{own[name]:.1f} / {other[name]:.1f}".rjust(19)
            for name in ("median_ms", "first_ms", "server_cpu_ms", "client_cpu_ms")
        )
        lines.append(f"{case:<26}{median}{other['median_ms'] / own['median_ms']:>7.1f}{''.join(rest)}")
    return "\n".join(lines)
