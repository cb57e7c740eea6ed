"""Backups, garbage collection and other upkeep of a large store, under live trainings and searches.

It fails on an election that no step causes, a failed call or step, and a replica's heap above `HEAP_MB_MAX`. Replicas,
native clients and commands have their default settings, and retention is on. It needs Linux.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.micro.harness import running_cluster
from bench.micro.micro_metadata.console_server import console_server
from bench.micro.micro_metadata.copied_runs import PREFIX, create_filled_cluster
from bench.micro.micro_metadata.paced_calls import call_api
from bench.micro.micro_metadata.scale import log
from bench.micro.micro_metadata.upkeep_load import SAMPLE_INTERVAL_S, LiveLoad, StepReport, heap_mb
from bench.micro.scale import disk_usage
from deploy import Cluster, ClusterError
from deploy.administration import admin
from replica.client import Store, SynodError, connect
from replica.kv.retention import DEFAULT_KEEP_S
from replica.system.children import python_command
from synod.metadata import Metadata
from synod.metadata.model import RUN_TYPE, Execution

HEAP_MB_MAX: Final = 1000

STEPS: Final = ("idle", "backup", "gc", "backup-again", "compact", "verify", "crash", "restart", "replace")

ELECTING_STEPS: Final = ("restart", "replace")
"""Each causes one election: the leader stops, or an epoch begins."""

DELETED_SHARE: Final = 0.01
"""Of the runs, for the garbage collection. The oldest go, and searches look for those of the newer half."""

_COLUMNS: Final = "{:13}{:>8}{:>15}{:>10}{:>11}{:>7}{:>8}{:>12}  {}"
_HEADING: Final = _COLUMNS.format(
    "step", "seconds", "write pause s", "search s", "elections", "calls", "failed", "command MB", "heap MB by replica"
)


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--runs", type=int, default=30_000, help="each has 369 keys")
    parser.add_argument("--trainings", type=int, default=3, help="live runs, each of which logs once a second")
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=STEPS)
    parser.add_argument("--pause", type=float, default=10.0, help="seconds that a step is observed after its end")
    parser.add_argument("--keep", type=Path, help="keep the store here, or use the one of as many --runs that is here")


class Operator:
    """Executes the steps on the cluster and the artifact root in ``directory``."""

    def __init__(self, directory: Path, backups: Path, store: Store, console: str, runs: int) -> None:
        self._directory, self._artifacts, self._backups = directory / "cluster", directory / "artifacts", backups
        self._store, self._console, self._runs = store, console, runs
        self._command_heap_mb = 0
        self._ended_at = Metadata(store).revision()
        """The revision at the end of the last step."""

    def execute(self, step: str, report: StepReport) -> None:
        """Execute one of `STEPS`, and add its time and any failure to a report."""
        actions: dict[str, Callable[[Cluster], object]] = {
            "idle": lambda _: None,
            "backup": self._back_up,
            "gc": self._collect_garbage,
            "compact": self._compact,
            "backup-again": self._back_up,
            "verify": lambda _: self._synod("verify", "--folder", self._directory),
            "crash": self._crash_follower,
            "restart": lambda cluster: cluster.restart(_leader(cluster)),
            "replace": self._replace_follower,
        }
        began, self._command_heap_mb = time.monotonic(), 0
        try:
            actions[step](Cluster.open(self._directory))
            self._ended_at = Metadata(self._store).revision()
        except (subprocess.CalledProcessError, ClusterError, admin.AdminError, SynodError, OSError) as error:
            report.failures.append(repr(error))
        report.seconds, report.command_heap_mb = time.monotonic() - began, self._command_heap_mb

    def _synod(self, *arguments: object) -> None:
        command = python_command("-m", "synod.cli", *map(str, arguments))
        with subprocess.Popen(command, stdout=2) as process:
            while process.poll() is None:
                self._command_heap_mb = max(self._command_heap_mb, heap_mb(process.pid))
                time.sleep(SAMPLE_INTERVAL_S)
        if process.returncode:
            raise subprocess.CalledProcessError(process.returncode, command)

    def _all_stores(self, cluster: Cluster) -> tuple[object, ...]:
        return "--all", "--endpoints", ",".join(cluster.endpoints), "--artifacts", self._artifacts

    def _back_up(self, cluster: Cluster) -> None:
        self._synod("backup", self._backups, *self._all_stores(cluster))

    def _collect_garbage(self, cluster: Cluster) -> None:
        for run in Metadata(self._store).find(RUN_TYPE, limit=max(1, int(DELETED_SHARE * self._runs))).items:
            assert isinstance(run, Execution)
            call_api(self._console, "runs/delete", {"run_id": run.mlflow_id})
        self._synod("md", "gc", "--grace", "0", *self._all_stores(cluster))

    def _compact(self, cluster: Cluster) -> None:
        """Compact the history, and have each replica rewrite its whole state, as its largest merge does."""
        self._store.compact(self._ended_at)
        for address in cluster.endpoints:
            admin.defragment(address)

    def _crash_follower(self, cluster: Cluster) -> None:
        follower = _follower(cluster)
        cluster.kill(follower)
        cluster.start(follower)

    def _replace_follower(self, cluster: Cluster) -> None:
        follower = _follower(cluster)
        cluster.replace(follower)
        shutil.rmtree(self._directory / f"replica-{follower}" / "data")


def _leader(cluster: Cluster) -> int:
    leader = cluster.leader(timeout_s=admin.DECIDE_TIMEOUT_S)
    if leader is None:
        raise ClusterError("no replica leads")
    return leader


def _follower(cluster: Cluster) -> int:
    return min({member.replica for member in cluster.layout.replicas} - {_leader(cluster)})


def find_violations(step: str, report: StepReport) -> list[str]:
    """Return what a step must not have done."""
    violations = sorted(set(report.failures))
    if report.elections > (step in ELECTING_STEPS):
        violations.append(f"{report.elections} elections")
    for replica, size in report.heap_mb.items():
        if size > HEAP_MB_MAX:
            violations.append(f"replica {replica} had a heap of {size} MB")
    return [f"{step}: {violation}" for violation in violations]


def _format_row(step: str, report: StepReport) -> str:
    times = (f"{report.seconds:.1f}", f"{report.write_pause_s:.2f}", f"{report.search_s:.2f}")
    counts = (report.elections, report.calls, len(report.failures), report.command_heap_mb or "")
    heaps = ", ".join(f"{replica}: {size}" for replica, size in sorted(report.heap_mb.items()))
    return _COLUMNS.format(step, *times, *counts, heaps)


def _run_steps(options: argparse.Namespace, operator: Operator, load: LiveLoad) -> dict[str, StepReport]:
    reports: dict[str, StepReport] = {}
    log(_HEADING)
    with load.running(options.trainings):
        for step in dict.fromkeys(options.steps):
            load.report = reports[step] = StepReport()
            operator.execute(step, load.report)
            time.sleep(options.pause)
            log(_format_row(step, load.report))
    return reports


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Return the results, their table, and whether there was no violation."""
    if options.replicas < 3:
        raise SystemExit("the steps stop a replica, so --replicas must be 3 or more")
    with tempfile.TemporaryDirectory(prefix="synod-upkeep-", dir=options.directory) as scratch:
        directory = (options.keep or Path(scratch)).resolve()
        artifacts, marker = directory / "artifacts", directory / f"filled-with-{options.runs}-runs"
        os.environ["SYNOD_HOME"] = str(Path(scratch, "home"))
        if not marker.exists():
            if Cluster.exists(directory / "cluster"):
                raise SystemExit(f"the kept store was not filled with --runs {options.runs}; name another directory")
            create_filled_cluster(directory / "cluster", artifacts, options.runs, options.replicas)
            marker.touch()
        with (
            running_cluster(directory / "cluster") as cluster,
            connect(",".join(cluster.endpoints)) as store,
            console_server(",".join(cluster.endpoints), Path(scratch), "--artifacts", str(artifacts)) as console,
        ):
            admin.set_retention(cluster.layout.replica(_leader(cluster)).client, DEFAULT_KEEP_S, 0)
            operator = Operator(directory, Path(scratch, "backups"), store, console.url, options.runs)
            load = LiveLoad(cluster.folder, store, console.url, artifacts, range(options.runs // 2, options.runs))
            reports = _run_steps(options, operator, load)
            keys, console_mb = store.count(prefix=PREFIX), heap_mb(console.pid)
        disk_mb = max(sum(disk_usage(data).values()) for data in cluster.folder.glob("replica-*/data")) // 10**6
    violations = [violation for step, report in reports.items() for violation in find_violations(step, report)]
    sizes = {"runs": options.runs, "keys": keys, "disk_mb": disk_mb, "console_mb": console_mb}
    title = f"{keys:,} keys at the end, {disk_mb:,} MB on a replica's disk, {console_mb} MB in the console's heap"
    lines = [title, _HEADING, *map(_format_row, reports, reports.values()), *(violations or ["no violation"])]
    return {**sizes, "steps": msgspec.to_builtins(reports), "violations": violations}, "\n".join(lines), not violations
