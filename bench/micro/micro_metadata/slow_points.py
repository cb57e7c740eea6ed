"""Measure a replica's disk space and CPU time for metric points that arrive one step at a time."""

from __future__ import annotations

import argparse
import asyncio
import random
import subprocess
from pathlib import Path
from typing import Any, Final

import psutil

from bench.micro.micro_metadata.cluster import temporary_cluster
from replica.client import connect_async
from replica.system.children import python_command
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.mlflow.api import MlflowStore
from synod.metadata.mlflow.api.entities import Metric
from synod.metadata.model import RUN_TYPE, now_ms

CALLS: Final = ("native", "log-batch", "log-metric")

STATE_COMMIT_S: Final = 4.0
"""The wait for a replica to write its pending state."""


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--steps", type=int, default=5000)
    parser.add_argument("--metrics", type=int, default=20)
    parser.add_argument(
        "--pause-ms",
        type=float,
        default=4.0,
        help="between steps; replicas checkpoint in each pause, as they do when a step takes seconds. 0: back to back",
    )
    parser.add_argument("--calls", nargs="+", choices=CALLS, default=CALLS)


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Log random values through each call, to a new cluster. The runs are measured before they end."""
    results: dict[str, Any] = {}
    lines = ["| per point | bytes | bytes after compaction | CPU, ms |", "| --- | --- | --- | --- |"]
    node = {"storage": {"state_commit_ms": options.pause_ms / 4}} if options.pause_ms else None
    for call in options.calls:
        with temporary_cluster(options, node) as (url, directory):
            cost = results[call] = asyncio.run(_measure_call(url, directory, call, options))
        lines.append(f"| {call} | {cost['bytes']:.1f} | {cost['compacted_bytes']:.1f} | {cost['cpu_ms']:.3f} |")
    return results, "\n".join(lines), not any(cost["lost"] or cost["faults"] for cost in results.values())


async def _measure_call(url: str, directory: Path, call: str, options: argparse.Namespace) -> dict[str, Any]:
    rng, points = random.Random(1), options.steps * options.metrics
    names = [rng.randbytes(8).hex() for _ in range(options.metrics)]  # unrelated names are the expensive case
    copies = points * options.replicas
    async with connect_async(url, timeout_s=60) as store:
        md = AsyncMetadata(store)
        mlflow = MlflowStore(md, "")
        async with md.execution(RUN_TYPE, ttl_s=3600) as run:
            run_id = (await mlflow.runs.create("0")).info.run_id
            began_s, time_ms = _cpu_seconds(directory), now_ms()
            for step in range(options.steps):
                values = {name: rng.random() for name in names}
                time_ms += rng.randrange(900, 1100)
                if call == "native":
                    run.log_metrics(values, step)
                    await run.flush()
                elif call == "log-batch":
                    await mlflow.logger.log_batch(run_id, [Metric(*pair, time_ms, step) for pair in values.items()])
                else:
                    for name, value in values.items():
                        time_ms += rng.randrange(3, 9)
                        await mlflow.logger.log_batch(run_id, [Metric(name, value, time_ms, step)])
                await asyncio.sleep(options.pause_ms / 1000)
            await md.backend.merger.wait()
            cost: dict[str, Any] = {"cpu_ms": 1000 * (_cpu_seconds(directory) - began_s) / copies}
            await asyncio.sleep(STATE_COMMIT_S)
            cost["bytes"] = _state_bytes(directory) / copies
            await store.compact(await md.revision())
            defrag = python_command("-m", "synod.cli", "defrag", "--endpoints", url)
            await asyncio.to_thread(subprocess.run, defrag, check=True, stdout=subprocess.DEVNULL)
            cost["compacted_bytes"] = _state_bytes(directory) / copies
        stored = sum(len(curve.points) for curve in await md.curves(await md.find(RUN_TYPE)))
        return cost | {"lost": points - stored, "faults": (await check(store)).faults}


def _state_bytes(directory: Path) -> int:
    """Return the disk space of all replicas' states and snapshots. Hard links count once."""
    files = [path.stat() for part in ("state", "snapshots") for path in directory.glob(f"**/{part}/**/*")]
    return sum({status.st_ino: 512 * status.st_blocks for status in files}.values())


def _cpu_seconds(directory: Path) -> float:
    running = [child for child in psutil.Process().children(True) if child.status() != psutil.STATUS_ZOMBIE]
    replicas = [child for child in running if str(directory) in " ".join(child.cmdline())]
    return sum(replica.cpu_times().user + replica.cpu_times().system for replica in replicas)
