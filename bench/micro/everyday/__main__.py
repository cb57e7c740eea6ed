"""Selects the tasks, runs them, and prints the report."""

from __future__ import annotations

import argparse
import compileall
import json
import math
import shutil
import sys
from fnmatch import fnmatch
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from bench.micro.everyday import keys, tables, tracking
from bench.micro.everyday.report import Row, format_table, to_json, worst_first
from bench.micro.everyday.runner import run_group
from bench.micro.micro_metadata.databases import PostgreSQLUnavailable, postgresql_programs
from bench.micro.micro_metadata.scale import log

GROUPS: Final = (keys.EMPTY, keys.SCANS, keys.KEYS, keys.BULK, tracking.TRACKING, tables.TABLES)

PEER_CLIENTS: Final = ("etcdctl", "mlflow")
"""The interfaces that are missing with their peer."""


def find_missing_peers(mlflow: str) -> dict[str, str]:
    """Return why each peer that cannot run here cannot. DuckDB is a dependency of the tasks themselves."""
    missing = {}
    if absent := [name for name in ("etcd", "etcdctl", "etcdutl") if shutil.which(name) is None]:
        missing["etcd"] = f"{absent[0]} is not on the PATH"
    try:
        postgresql_programs()
    except PostgreSQLUnavailable as error:
        missing["MLflow"] = f"it needs PostgreSQL: {error}"
    if find_spec("psycopg") is None:
        missing["MLflow"] = "psycopg, which fills its database, is not installed"
    if not mlflow:
        missing["MLflow"] = "--mlflow names no interpreter"
    return missing


def parse_options(arguments: list[str] | None) -> argparse.Namespace:
    """Return the validated options."""
    names = [task.name for group in GROUPS for task in group.tasks]
    parser = argparse.ArgumentParser(
        prog="python -m bench.micro.everyday",
        description="benchmark everyday tasks beside etcd, MLflow's server and DuckDB",
        epilog=f"tasks: {', '.join(names)}",
    )
    parser.add_argument("--only", nargs="+", default=["*"], metavar="TASK", help="names, or patterns such as 'cli-*'")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies every size")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--replicas", type=int, default=3, help="of Synod and of etcd")
    parser.add_argument("--mlflow", default="", metavar="PYTHON", help="an interpreter with MLflow and psycopg")
    parser.add_argument("--json", action="store_true", help="print the results as one line of JSON")
    options = parser.parse_args(arguments)
    if unknown := [pattern for pattern in options.only if not any(fnmatch(name, pattern) for name in names)]:
        parser.error(f"no task matches {unknown[0]}; --help lists them")
    if not (0 < options.scale < math.inf and options.replicas > 0):
        parser.error("--scale and --replicas must be positive")
    if options.mlflow:
        python = shutil.which(options.mlflow) or parser.error(f"--mlflow: {options.mlflow} is not a program")
        options.mlflow = str(Path(python).absolute())
    if sys.platform != "linux":
        parser.error("it reads the CPU time and the peak memory of other processes, and so needs Linux")
    return options


def main(arguments: list[str] | None = None) -> int:
    """Run the benchmark. Return 1 if a task failed, else 0."""
    options = parse_options(arguments)
    for package in ("replica", "synod", "deploy"):  # or the first commands would pay for compiling their sources
        compileall.compile_dir(Path(__file__).parents[3] / package, quiet=2)
    missing, rows, skipped = find_missing_peers(options.mlflow), list[Row](), list[str]()
    selected = 0
    for group in GROUPS:
        tasks = [task for task in group.tasks if any(fnmatch(task.name, pattern) for pattern in options.only)]
        selected += len(tasks)
        if group.peer in missing and any(task.peer for task in tasks):
            left_out = [task.name for task in tasks if task.interface in PEER_CLIENTS]
            tasks = [task for task in tasks if task.name not in left_out]
            skipped.append(f"SKIPPED {', '.join([group.peer, *left_out])}: {missing[group.peer]}")
            log(skipped[-1])
        if tasks:
            rows += run_group(group._replace(tasks=tasks), options, has_peer=group.peer not in missing)
    log(f"ran {len(rows)} of {selected} tasks")
    rows, skipped = worst_first(rows), list(dict.fromkeys(skipped))
    failures = [f"FAILED {row.name}: {row.error}" for row in rows if row.error]
    settings = {"seed": options.seed, "scale": options.scale, "replicas": options.replicas}
    report = json.dumps(settings | {"rows": list(map(to_json, rows)), "skipped": skipped})
    sys.stdout.write((report if options.json else "\n".join([format_table(rows), *skipped, *failures])) + "\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
