"""Benchmark the upload and download of a large file through a console, and through ``mlflow server``.

The sides take turns in each round, and both servers write to the same disk. Only the console hashes and syncs what it
stores, and only Synod's client verifies what it downloads.
"""

from __future__ import annotations

import argparse
import filecmp
import os
import shutil
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple
from unittest import mock

import psutil

from bench.micro.harness import process_family
from bench.micro.micro_metadata.cluster import temporary_cluster
from bench.micro.micro_metadata.console_server import console_server
from bench.micro.micro_metadata.mlflow_server import Server, mlflow_environment, mlflow_server
from replica.client import connect
from replica.client.artifact_roots import RootRecord, write_root
from synod.metadata.api import fluent
from synod.metadata.storage.artifact_root import PROBE_FILE

_MLFLOW_CLIENT: Final = """
import sys, mlflow
client = mlflow.MlflowClient(sys.argv[1])
for line in sys.stdin:
    if line.strip() == "upload":
        run = client.create_run("0").info.run_id
        client.log_artifact(run, "weights")
    else:
        client.download_artifacts(run, "weights", "downloads")
    print("done", flush=True)
"""


class Side(NamedTuple):
    """A client and a server."""

    transfer: Callable[[str], None]
    client: int
    server: Server


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mlflow", metavar="PYTHON", required=True, help="an interpreter with MLflow")
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--repetitions", type=int, default=5, help="rounds, after one to warm up")


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Return the results, their table, and whether every download had the uploaded bytes."""
    with ExitStack() as stack:
        endpoints, directory = stack.enter_context(temporary_cluster(options))
        root = directory.resolve() / "artifacts"
        (root / PROBE_FILE).mkdir(parents=True)  # so that the client cannot prove that it sees the root
        reference = stack.enter_context(mlflow_server(options.mlflow, f"sqlite:///{directory}/mlflow.db", directory))
        console = stack.enter_context(console_server(endpoints, directory, "--artifacts", str(root)))
        sides = {
            "Synod's client, console": stack.enter_context(_native_client(endpoints, console, root)),
            "MLflow's client, console": stack.enter_context(_mlflow_client(options.mlflow, console, directory)),
            "MLflow's client, mlflow server": stack.enter_context(_mlflow_client(options.mlflow, reference, directory)),
        }
        with (directory / "weights").open("wb") as file:
            file.writelines(os.urandom(10**6) for _ in range(options.megabytes))
        samples: dict[str, list[tuple[float, ...]]] = {}
        same = True
        for _ in range(options.repetitions + 1):
            for name, side in sides.items():
                (directory / "downloads").mkdir()
                for step in ("upload", "download"):
                    os.sync()  # no step pays for the writes of an earlier one
                    samples.setdefault(f"{step}: {name}", []).append(_time(side, step))
                same &= filecmp.cmp(directory / "weights", directory / "downloads" / "weights", shallow=False)
                for path in (directory / "downloads", directory / "cache"):
                    shutil.rmtree(path, ignore_errors=True)
                for path in (*root.rglob("weights"), *directory.glob("mlartifacts/**/weights")):
                    path.unlink()
    columns = ("seconds", "client_cpu_s", "server_cpu_s")
    cases = {
        case: dict(zip(columns, map(statistics.median, zip(*rounds[1:], strict=True)), strict=True))
        for case, rounds in sorted(samples.items())
    }
    lines = [f"{f'{options.megabytes} MB, medians':<42}{'seconds':>9}{'client CPU s':>14}{'server CPU s':>14}"]
    lines += ["{:<42}{:>9.2f}{:>14.2f}{:>14.2f}".format(case, *row.values()) for case, row in cases.items()]
    return {"megabytes": options.megabytes, "cases": cases}, "\n".join(lines), same


def _time(side: Side, step: str) -> tuple[float, ...]:
    """Return the duration of a step, and the CPU time of its client and its server."""
    groups = [psutil.Process(side.client)], list(map(psutil.Process, process_family(side.server.pid)))

    def clocks() -> list[float]:
        return [time.perf_counter(), *(sum(sum(each.cpu_times()[:2]) for each in group) for group in groups)]

    before = clocks()
    side.transfer(step)
    return tuple(end - start for start, end in zip(before, clocks(), strict=True))


@contextmanager
def _native_client(endpoints: str, console: Server, root: Path) -> Iterator[Side]:
    directory = root.parent
    with connect(endpoints) as store:
        store.call(partial(write_root, prefix="md/", record=RootRecord(f"{root.as_uri()}/", (console.url,))))
    variables = {
        "HOME": str(directory / "home"),
        "DATA_CACHE": str(directory / "cache"),
        "ARTIFACTS": "",
        "CONSOLE": "",
    }
    with (
        mock.patch.dict(os.environ, {f"SYNOD_{name}": value for name, value in variables.items()}),
        fluent.start_run("files", endpoints=endpoints) as run,
    ):

        def transfer(step: str) -> None:
            if step == "upload":
                run.log_artifact(directory / "weights")
            else:
                fluent.download(run, "weights", target=directory / "downloads")

        yield Side(transfer, os.getpid(), console)


@contextmanager
def _mlflow_client(python: str, server: Server, directory: Path) -> Iterator[Side]:
    environment = mlflow_environment() | {"MLFLOW_ENABLE_ARTIFACTS_PROGRESS_BAR": "false"}
    command, pipe = [python, "-c", _MLFLOW_CLIENT, server.url], subprocess.PIPE
    with subprocess.Popen(command, cwd=directory, env=environment, stdin=pipe, stdout=pipe, text=True) as process:

        def transfer(step: str) -> None:
            assert process.stdin is not None
            assert process.stdout is not None
            print(step, file=process.stdin, flush=True)
            if process.stdout.readline() != "done\n":
                raise SystemExit(f"MLflow's client failed to {step} through {server.url}")

        yield Side(transfer, process.pid, server)
