"""Benchmark loading and querying a large lineage graph.

Artifacts form layers of a thousand. Each execution reads ten artifacts of the previous layer and writes ten. The other
edges assign artifacts to a hundred projects.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any, Final

from bench.micro.harness import running_cluster
from replica.client import connect_async
from replica.system.platforms import peak_resident_bytes
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.query.lineage import Direction

LAYER: Final = 1000
FAN: Final = 10
"""Inputs, and outputs, per execution."""

PROJECTS: Final = 100
REPETITIONS: Final = 20

PROGRESS_S: Final = 5.0
TIMEOUT_S: Final = 120.0


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--artifacts", type=int, default=100_000)
    parser.add_argument("--edges", type=int, default=1_000_000, help="minimum number of edges; 3 to 102 per artifact")


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Return the results, their table, and True if the consistency checker found no fault."""
    with tempfile.TemporaryDirectory(prefix="synod-metadata-", dir=options.directory) as directory:
        with running_cluster(Path(directory) / "cluster", replicas=options.replicas) as cluster:
            results = asyncio.run(at_scale(",".join(cluster.endpoints), options.artifacts, options.edges))
        stored = sum(each.stat().st_blocks * 512 for each in Path(directory).rglob("*") if each.is_file())
        results["disk_mb"] = stored / options.replicas / 1e6
    return results, table(results), not results["faults"]


def log(text: str) -> None:
    """Print a progress message to standard error."""
    sys.stderr.write(text + "\n")
    sys.stderr.flush()


async def fill(
    md: AsyncMetadata, artifacts: int, edges: int, progress: Callable[[int, int], None] = lambda _made, _linked: None
) -> int:
    """Load ``artifacts`` and at least ``edges``, keeping two layers in memory. Return the number of edges."""
    await md.define_type("Step", properties={"number": int}, index=["number"])
    await md.define_type("Run", kind="execution")
    await md.define_type("Project", kind="context")
    memberships = max(1, min(PROJECTS, -(-edges // artifacts) - 2))
    linked = 0
    async with md.load() as load:
        projects = [await load.put_context("Project", f"p{number}") for number in range(PROJECTS)]
        before: list[int] = []
        layer: list[int] = []
        maker = 0
        for number in range(artifacts):
            if number % FAN == 0:
                progress(number, linked)
                maker = await load.put_execution("Run", contexts=[projects[number // FAN % PROJECTS]])
                linked += 1
                # Use distant inputs, so that lineages fan out.
                places = dict.fromkeys((number * 7 + index * 101) % len(before) for index in range(FAN) if before)
                for index in places:
                    await load.put_input(maker, before[index])
                linked += len(places)
            made = await load.put_artifact(
                "Step",
                name=f"step {number}",
                properties={"number": number},
                contexts=[projects[(number + 13 * index) % PROJECTS] for index in range(memberships)],
            )
            await load.put_output(maker, made)
            linked += 1 + memberships
            layer.append(made)
            if len(layer) == LAYER:
                before, layer = layer, []
    return linked


async def timed(what: Iterable[Awaitable[Any]]) -> dict[str, Any]:
    """Await the queries in sequence, and return their times in ms and their results."""
    times, answers = [], []
    for each in what:
        begin = time.perf_counter()
        answers.append(await each)
        times.append((time.perf_counter() - begin) * 1e3)
    return {"p50_ms": statistics.median(times), "max_ms": max(times), "answers": answers}


async def pages(md: AsyncMetadata, source: str, order_by: str, limit: int) -> AsyncIterator[int]:
    """Run a query page by page, and yield each page's size."""
    token = None
    while True:
        page = await md.find("Step", source, order_by=order_by, limit=limit, page=token)
        yield len(page)
        if (token := page.next) is None:
            return


async def at_scale(url: str, artifacts: int, edges: int) -> dict[str, Any]:
    """Load the graph, time the queries, and run the consistency checker."""
    begin = shown = time.perf_counter()

    def progress(made: int, linked: int) -> None:
        nonlocal shown
        if (now := time.perf_counter()) - shown >= PROGRESS_S:
            shown = now
            log(f"{made} of {artifacts} artifacts, {linked} edges, {now - begin:.0f} s, client {peak_mb():.0f} MB")

    async with connect_async(url, timeout_s=TIMEOUT_S) as store:
        md = AsyncMetadata(store, actor="scale")
        linked = await fill(md, artifacts, edges, progress)
        results: dict[str, Any] = {"artifacts": artifacts, "edges": linked, "load_s": time.perf_counter() - begin}
        results["load_peak_mb"] = peak_mb()
        log(f"loaded in {results['load_s']:.0f} s")
        queries: dict[str, dict[str, Any]] = {}
        results["asked"] = queries
        numbers = [artifacts * (each + 1) // (REPETITIONS + 2) for each in range(REPETITIONS)]
        queries["by name"] = await timed(md.by_name("Step", f"step {each}") for each in numbers)
        named = queries["by name"]["answers"]
        queries["find by an indexed property"] = await timed(
            md.find("Step", f"properties.number = {each}") for each in numbers
        )
        queries["find a hundred by a range of it"] = await timed(
            md.find("Step", f"properties.number >= {each} AND properties.number < {each + 100}") for each in numbers
        )
        queries["the first 20 by an indexed property, descending"] = await timed(
            md.find("Step", order_by="-properties.number", limit=20) for _ in numbers
        )
        queries["20 members of a context"] = await timed(
            md.find("Step", f"context = 'p{each % PROJECTS}'", limit=20) for each in numbers
        )
        for hops in (2, 10):
            for direction in list[Direction](("up", "down")):
                queries[f"lineage of {hops} hops {direction}"] = await timed(
                    md.lineage(each, direction=direction, hops=hops)
                    for each in (named[-10:] if direction == "up" else named[:10])
                )
        for what, source, order_by, limit in (
            ("all artifacts in pages of 1000", "", "id", 1000),
            ("all artifacts in pages of 1000 by an indexed property", "", "-properties.number", 1000),
            ("all members of a context in pages of 100", "context = 'p5'", "id", 100),
        ):
            queries[what] = await paged(pages(md, source, order_by, limit))
        for each in queries.values():
            _count(each)
        results["asked_peak_mb"] = peak_mb()
        begin = time.perf_counter()
        report = await check(store)
        results |= {"check_s": time.perf_counter() - begin, "checked": str(report), "check_peak_mb": peak_mb()}
        results["faults"] = report.count + (report.edges != linked)
        results["first_faults"] = report.faults[:3]
        return results


async def paged(source: AsyncIterator[int]) -> dict[str, Any]:
    """Return the page times and the total number of objects."""
    times: list[float] = []
    objects, begin = 0, time.perf_counter()
    async for some in source:
        times.append((time.perf_counter() - begin) * 1e3)
        begin = time.perf_counter()
        objects += some
    return {"p50_ms": statistics.median(times), "max_ms": max(times), "objects": objects, "s": sum(times) / 1e3}


def _count(queries: dict[str, Any]) -> None:
    """Replace the query results by their median size."""
    answers = queries.pop("answers", None)
    if answers is not None:
        queries["objects"] = statistics.median(
            len(getattr(each, "nodes", getattr(each, "items", [0]))) for each in answers
        )


def peak_mb() -> float:
    """Return the peak resident memory of this process."""
    return peak_resident_bytes() / (1 << 20)


def table(results: dict[str, Any]) -> str:
    """Format the results as Markdown."""
    loaded = f"{results['artifacts']} artifacts, {results['edges']} edges: loaded in {results['load_s']:.0f} s"
    lines = [
        f"{loaded} ({results['edges'] / results['load_s']:.0f} edges/s), {results['disk_mb']:.0f} MB per replica",
        "",
        "| query | p50 ms | max ms | objects returned |",
        "| --- | --- | --- | --- |",
    ]
    for what, each in results["asked"].items():
        whole = f" in {each['s']:.1f} s" if "s" in each else ""
        lines.append(f"| {what} | {each['p50_ms']:.1f} | {each['max_ms']:.1f} | {each['objects']:g}{whole} |")
    memory = f"{results['load_peak_mb']:.0f} MB loading, {results['asked_peak_mb']:.0f} MB querying"
    checking = f"{results['check_peak_mb']:.0f} MB with the checker, which took {results['check_s']:.0f} s"
    return "\n".join(
        [*lines, "", f"peak memory of the client: {memory}, {checking}", *results["first_faults"], results["checked"]]
    )
