"""Benchmark the rate at which one program appends metric points."""

from __future__ import annotations

import argparse
import asyncio
import time
from typing import Any, Final

from bench.micro.micro_metadata.cluster import temporary_cluster
from replica.client import connect, connect_async
from synod.metadata import AsyncMetadata, Metadata
from synod.metadata.maintenance.check import check

BATCH: Final = 1000
METRICS: Final = 4
"""Metrics logged per training step."""

TASKS: Final = 4


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seconds", type=float, default=10.0, help="duration of each of the two measurements")


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Measure points per second from a training loop and in batches, and read them back to count them."""
    with temporary_cluster(options) as (url, _):
        results: dict[str, Any] = {"as_a_training": from_training_loop(url, options.seconds)}
        results |= asyncio.run(in_batches(url, options.seconds))
    good = not results["faults"] and all(results[each]["lost"] == 0 for each in ("as_a_training", "in_batches"))
    lines = ["| points | points/s | lost | read back, points/s |", "| --- | --- | --- | --- |"]
    for key, what in (
        ("as_a_training", f"`run.log`, {METRICS} metrics per step, one thread"),
        ("in_batches", f"`log_metrics`, {BATCH} points per call, {TASKS} calls at once"),
    ):
        each = results[key]
        lines.append(f"| {what} | {each['per_s']:.0f} | {each['lost']} | {each['read_per_s']:.0f} |")
    return results, "\n".join(lines), good


def from_training_loop(url: str, seconds: float) -> dict[str, Any]:
    """Log at every step of an otherwise empty loop."""
    with connect(url, timeout_s=60) as store:
        md = Metadata(store)
        md.define_type("Train", kind="execution")
        begin = time.perf_counter()
        with md.execution("Train") as run:
            step = 0
            while time.perf_counter() - begin < seconds:
                run.log(step, {f"metric {number}": step / (1 + number) for number in range(METRICS)})
                step += 1
        took = time.perf_counter() - begin
        points = step * METRICS
        begin = time.perf_counter()
        result = sum(1 for number in range(METRICS) for _ in md.metric(run.id, f"metric {number}"))
        read = time.perf_counter() - begin
    return {"points": points, "per_s": points / took, "lost": points - result, "read_per_s": result / read}


async def in_batches(url: str, seconds: float) -> dict[str, Any]:
    """Log batches from concurrent tasks, each to its own metric."""
    async with connect_async(url, timeout_s=60) as store:
        md = AsyncMetadata(store)
        await md.define_type("Train", kind="execution")
        owner = await md.put_execution("Train")
        begin = time.perf_counter()

        async def work(task: int) -> int:
            step = 0
            while time.perf_counter() - begin < seconds:
                await md.log_metrics(owner, {f"metric {task}": [(step + at, float(at)) for at in range(BATCH)]})
                step += BATCH
            return step

        points = sum(await asyncio.gather(*(work(task) for task in range(TASKS))))
        took = time.perf_counter() - begin
        begin, result = time.perf_counter(), 0
        for task in range(TASKS):
            async for _ in md.metric(owner, f"metric {task}"):
                result += 1
        read = time.perf_counter() - begin
        report = await check(store)
    one = {"points": points, "per_s": points / took, "lost": points - result, "read_per_s": result / read}
    return {"in_batches": one, "faults": report.count}
