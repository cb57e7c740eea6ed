"""Benchmark searching and sorting a large number of training runs by their metrics."""

from __future__ import annotations

import argparse
import asyncio
import random
import statistics
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final

from bench.micro.micro_metadata.cluster import temporary_cluster
from replica.client import connect_async
from synod.metadata import AsyncMetadata

METRICS: Final = 10
"""Metrics of each run, with `STEPS` points each."""

STEPS: Final = 3
PAGE: Final = 100
REPETITIONS: Final = 20

IN_FLIGHT: Final = 64
TIMEOUT_S: Final = 120.0


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--runs", type=int, default=100_000)


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Time pages of a hundred runs. Return the results, their table, and True if every page was full."""
    with temporary_cluster(options) as (url, _):
        results = asyncio.run(run_queries(url, options.runs))
    lines = [f"| a page of {PAGE} of {options.runs} runs | p50 ms | max ms |", "| --- | --- | --- |"]
    lines += [
        f"| {name} | {each['p50_ms']:.0f} | {each['max_ms']:.0f} |" for name, each in results["questions"].items()
    ]
    return results, "\n".join(lines), all(each["found"] == PAGE for each in results["questions"].values())


async def run_queries(url: str, runs: int) -> dict[str, Any]:
    """Load the runs, and time the queries."""
    async with connect_async(url, timeout_s=TIMEOUT_S) as store:
        md = AsyncMetadata(store)
        await md.define_type("Train", kind="execution", properties={"lr": float}, metrics={"m0": "max"})
        begin = time.perf_counter()
        await load(md, runs)
        results: dict[str, Any] = {"loading_s": time.perf_counter() - begin, "questions": {}}
        queries: dict[str, Callable[[], Awaitable[Any]]] = {
            "the newest": lambda: md.find("Train", order_by="-created", limit=PAGE),
            "`metrics.m1 < 0.5`": lambda: md.find("Train", "metrics.m1 < 0.5", limit=PAGE),
            "`metrics.m1 < 0.01`": lambda: md.find("Train", "metrics.m1 < 0.01", limit=PAGE),
            "by `metrics.m0.best`": lambda: md.find("Train", order_by="metrics.m0.best", limit=PAGE),
            "`metrics.m1 < 0.5` by `metrics.m0.best`": lambda: md.find(
                "Train", "metrics.m1 < 0.5", order_by="metrics.m0.best", limit=PAGE
            ),
        }
        for name, query in queries.items():
            took = []
            result: Any = ()
            for _ in range(REPETITIONS):
                begin = time.perf_counter()
                result = await query()
                took.append((time.perf_counter() - begin) * 1000)
            results["questions"][name] = {
                "p50_ms": statistics.median(took),
                "max_ms": max(took),
                "found": len(result),
            }
    return results


async def load(md: AsyncMetadata, runs: int) -> None:
    """Create runs with metrics between 0 and 1."""
    draw = random.Random(1)
    async with md.load() as loading:
        ids = [await loading.put_execution("Train", properties={"lr": draw.random()}) for _ in range(runs)]
    left = iter(ids)

    async def work() -> None:
        for each in left:
            points = {f"m{number}": [(step, draw.random()) for step in range(STEPS)] for number in range(METRICS)}
            await md.log_metrics(each, points)

    await asyncio.gather(*(work() for _ in range(IN_FLIGHT)))
