"""Count the records that pages read as a store's curves grow tenfold, and measure the memory of a large frame."""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import subprocess
import tempfile
from typing import Any, Final
from unittest import mock

import httpx

from bench.micro.micro_metadata.cluster import temporary_cluster
from replica.client import connect_async
from replica.kv.operations import Got, Ranged
from replica.system.children import python_command
from synod.console import Settings, create_app
from synod.metadata import AsyncMetadata
from synod.metadata.model import now_ms

RUNS: Final = 5
METRICS: Final = 4
BATCH_STEPS: Final = 20_000

FRAME: Final = """
import pathlib, re, sys, synod
with synod.connect(sys.argv[1], timeout_s=60) as store:
    frame = synod.Metadata(store).curves([int(sys.argv[2])], names=["m0"]).to_pandas()
print(len(frame), re.search(r"VmHWM:\\s*(\\d+)", pathlib.Path("/proc/self/status").read_text())[1])
"""


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--points", type=int, default=20_000_000)


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Log a tenth of the points and then the rest, through `log_metrics`, and read the pages after each."""
    steps = options.points // (RUNS * METRICS)
    with temporary_cluster(options) as (url, _):
        run, (tenth, whole) = asyncio.run(_grow(url, steps))
        rows, peak_kib = map(int, subprocess.check_output(python_command("-c", FRAME, url, str(run))).split())
    peak_mb = peak_kib * 1024 / 1e6
    lines = [f"| records read | {options.points // 10} points | {options.points} points |", "| --- | --- | --- |"]
    lines += [f"| {page} | {tenth[page]} | {whole[page]} |" for page in whole]
    lines.append(f"\nA process that reads {rows} points into a frame peaks at {peak_mb:.0f} MB.")
    return {"tenth": tenth, "whole": whole, "frame_peak_mb": peak_mb}, "\n".join(lines), rows == steps


async def _grow(url: str, steps: int) -> tuple[int, list[dict[str, int]]]:
    rng, began_ms, counts = random.Random(1), now_ms(), []
    async with connect_async(url, timeout_s=60) as store:
        md = AsyncMetadata(store)
        await md.define_type("Train", kind="execution")
        runs = [(await md.put_execution("Train")).id for _ in range(RUNS)]
        pages = {
            "a run's page": f"/runs/{runs[0]}",
            "a search": "/runs?filter=metrics.m0>0",
            "a plot": f"/curves.json?runs={runs[0]}&metric=m0",
        }
        for stage in (range(steps // 10), range(steps // 10, steps)):
            for at in range(0, len(stage), BATCH_STEPS):
                points = [(step, rng.random(), began_ms + 1000 * step) for step in stage[at : at + BATCH_STEPS]]
                for run in runs:
                    await md.log_metrics(run, {f"m{number}": points for number in range(METRICS)})
            await md.backend.merger.wait()
            await md.reap()
            counts.append({name: await _records_read(url, path) for name, path in pages.items()})
    return runs[0], counts


async def _records_read(url: str, path: str) -> int:
    """Return the number of key-value items that a new console reads for a page."""
    store, records = connect_async(url, timeout_s=60), 0
    read = store.read

    async def counting(*arguments: Any, **options: Any) -> object:
        nonlocal records
        result = await read(*arguments, **options)
        records += len(result.items) if isinstance(result, Ranged) else isinstance(result, Got) and bool(result.item)
        return result

    store.read = counting  # type: ignore[method-assign, assignment]
    # A console keeps its search index in its home. One that found an earlier console's would read less.
    with tempfile.TemporaryDirectory(prefix="synod-console-") as home, mock.patch.dict(os.environ, SYNOD_HOME=home):
        app = create_app(Settings(endpoints=url), connect=lambda *_arguments, **_options: store)
        async with (
            app.router.lifespan_context(app),
            httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://127.0.0.1:8400") as client,
        ):
            (await client.get(path)).raise_for_status()
    return records
