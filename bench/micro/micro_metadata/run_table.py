"""Benchmark ``synod.runs`` against ``mlflow.search_runs``, through ``mlflow server`` and directly on PostgreSQL.

Each call returns all runs as a DataFrame. The sides alternate, and CPU time is that of the client and its servers.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from bench.micro.harness import process_family
from bench.micro.micro_metadata.cluster import temporary_cluster
from bench.micro.micro_metadata.databases import postgresql, servers
from bench.micro.micro_metadata.mlflow_api import Timing, cpu_times
from bench.micro.micro_metadata.mlflow_server import mlflow_environment, mlflow_server
from bench.micro.micro_metadata.stored_runs import fill_postgresql, fill_synod, small_runs
from deploy import Cluster
from synod.metadata.api.fluent import runs


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mlflow", metavar="PYTHON", required=True, help="an interpreter with MLflow and psycopg2")
    parser.add_argument("--runs", type=int, default=10_000)
    parser.add_argument("--repetitions", type=int, default=3, help="rounds, after one to warm up")


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Return the results, their table, and whether all sides found the same runs."""
    with ExitStack() as stack:
        endpoints, directory = stack.enter_context(temporary_cluster(options))
        database = stack.enter_context(postgresql(directory / "postgresql", 32))
        uri = f"postgresql+psycopg2:///?{database.replace(' ', '&')}"
        server = stack.enter_context(mlflow_server(options.mlflow, uri, directory))
        fill_postgresql(database, small_runs(options.runs))
        asyncio.run(fill_synod(endpoints, small_runs(options.runs)))
        command, pipe = [options.mlflow, "-P", str(Path(__file__).with_name("mlflow_client.py"))], subprocess.PIPE
        client = stack.enter_context(
            subprocess.Popen(command, cwd=directory, env=mlflow_environment(), stdin=pipe, stdout=pipe, text=True)
        )
        replicas = [each.process for each in Cluster.open(directory / "cluster").layout.replicas if each.process]

        def mlflow_processes() -> list[int]:
            return [*process_family(server.pid), *servers(directory / "postgresql").values()]

        sides: dict[str, tuple[Callable[[], dict[str, Any]], Callable[[], list[int]]]] = {
            "synod.runs": (partial(_call_synod, endpoints), lambda: replicas),
            "MLflow, server": (partial(_call_mlflow, client, server.url), mlflow_processes),
            "MLflow, direct": (partial(_call_mlflow, client, uri), mlflow_processes),
        }
        timings, names = {side: Timing() for side in sides}, set()
        for repetition in range(options.repetitions + 1):
            for side, (call, processes) in sides.items():
                before = cpu_times(processes())
                response, timing = call(), timings[side]
                names.add(tuple(response["names"]))
                if not repetition:
                    timing.first_s = response["times_s"][0]
                    continue
                timing.times_s += response["times_s"]
                timing.client_cpu_s += response["cpu_s"]
                timing.server_cpu_s += sum(used - before.get(pid, 0) for pid, used in cpu_times(processes()).items())
    results = {side: timing.summary() for side, timing in timings.items()}
    lines = [f"{options.runs:<11,} runs" + "".join(f"{name:>16}" for name in results["synod.runs"])]
    lines += [f"{side:<16}" + "".join(f"{ms:16,.0f}" for ms in result.values()) for side, result in results.items()]
    return {"runs": options.runs, "sides": results}, "\n".join(lines), len(names) == 1


def _call_synod(endpoints: str) -> dict[str, Any]:
    began, began_cpu = time.perf_counter(), time.process_time()
    names = list(runs("Default", endpoints=endpoints)["name"])
    return {"times_s": [time.perf_counter() - began], "cpu_s": time.process_time() - began_cpu, "names": names}


def _call_mlflow(client: subprocess.Popen[str], url: str) -> dict[str, Any]:
    assert client.stdout is not None
    print(json.dumps({"url": url, "call": "frame", "calls": 1}), file=client.stdin, flush=True)
    if not (line := client.stdout.readline()):
        raise SystemExit("MLflow's client failed")
    return dict(json.loads(line))
