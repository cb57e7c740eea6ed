"""Benchmark the metadata workload on Synod, SQLite and PostgreSQL, in interleaved rounds."""

from __future__ import annotations

import argparse
import asyncio
import multiprocessing
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.micro.harness import running_cluster
from bench.micro.micro_metadata.databases import PostgreSQLUnavailable, open_database, postgresql, servers, sql_worker
from bench.micro.micro_metadata.workload import RoundCounts, audit, prepare, synod_worker
from bench.results import ratio
from bench.runs.process_usage import Meter
from replica.system.children import safe_path

START_S: Final = 0.3
"""Time for the start message to reach all processes."""

READY_S: Final = 300.0
SIDES: Final = ("synod", "sqlite", "postgresql")
MADE: Final = ("runs", "models", "points")
CPU: Final = ("servers", "callers")
IDENTITY: Final = {
    "sqlite": "INTEGER PRIMARY KEY",
    "postgresql": "BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY",
}


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--processes", type=int, default=16)
    parser.add_argument("--tasks", type=int, default=1, help="callers in each process; on SQL each has a connection")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of a round")
    parser.add_argument("--repetitions", type=int, default=5)
    parser.add_argument("--sides", default=",".join(SIDES), help="which of " + ", ".join(SIDES))


class Side(msgspec.Struct):
    """One of the compared systems, with its worker processes."""

    name: str
    processes: list[Any]
    pipes: list[Any]
    count_objects: Callable[[], tuple[dict[str, int], list[str]]]
    servers: Callable[[], dict[str, int]] = dict
    """Returns the server's process ids by name."""
    rates: list[float] = []
    kinds: Counter[str] = Counter()
    made: Counter[str] = Counter()
    server_cpu_s: float = 0.0
    client_cpu_s: float = 0.0

    def ready(self) -> None:
        """Wait until all workers are ready."""
        for pipe in self.pipes:
            if not pipe.poll(READY_S):
                raise SystemExit(f"a process of {self.name} was not ready within {READY_S:g} s")
            pipe.recv()

    def round(self, seconds: float) -> None:
        """Run one round on all workers."""
        meter = Meter(self.servers())
        meter.begin()
        begin = time.time() + START_S
        for pipe in self.pipes:
            pipe.send((begin, seconds))
        done = 0
        for pipe in self.pipes:
            if not pipe.poll(READY_S):
                raise SystemExit(f"a process of {self.name} did not end its round within {READY_S:g} s")
            counted: RoundCounts = pipe.recv()
            done += sum(counted.within.values())
            self.kinds += Counter(counted.within)
            self.made += Counter(counted.made)
            self.client_cpu_s += counted.cpu_s
        self.server_cpu_s += sum(each.cpu_user_s + each.cpu_system_s for each in meter.end())
        self.rates.append(done / seconds)

    def end(self) -> None:
        """Stop the workers."""
        for pipe in self.pipes:
            with suppress(OSError):  # the worker may have exited
                pipe.send(None)
        for process in self.processes:
            process.join(30.0)
            if process.is_alive():
                process.kill()
                process.join()


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Return the results, their table, and True if no acknowledged write was lost."""
    wanted = options.sides.split(",")
    if unknown := set(wanted) - set(SIDES):
        raise SystemExit(f"there is no side {', '.join(sorted(unknown))}; there are {', '.join(SIDES)}")
    skipped: dict[str, str] = {}
    sides: list[Side] = []
    with ExitStack() as stack:
        directory = Path(
            stack.enter_context(tempfile.TemporaryDirectory(prefix="synod-metadata-", dir=options.directory))
        ).resolve()
        for name in wanted:
            try:
                sides.append(_start_side(name, directory, options, stack))
            except PostgreSQLUnavailable as error:
                skipped[name] = str(error)
                sys.stderr.write(f"skipped {name}: {error}\n")
        for side in sides:
            side.ready()
        for number in range(options.repetitions if sides else 0):
            # Rotate the order, so that drift favours no system.
            at = number % len(sides)
            for side in sides[at:] + sides[:at]:
                side.round(options.seconds)
            text = ", ".join(f"{side.name} {side.rates[-1]:.0f}/s" for side in sides)
            sys.stderr.write(f"round {number + 1} of {options.repetitions}: {text}\n")
        for side in sides:
            side.end()
        results: dict[str, Any] = _results(sides, options) | {"skipped": skipped}
    good = not results["faults"] and not any(any(each["lost"].values()) for each in results["sides"].values())
    return results, table(results), good


def _start_side(name: str, directory: Path, options: argparse.Namespace, stack: ExitStack) -> Side:
    """Start a system and its workers, with cleanup on ``stack``. Raises `PostgreSQLUnavailable`."""
    found: Callable[[], tuple[dict[str, int], list[str]]]
    serving: Callable[[], dict[str, int]] = dict
    target: Any = sql_worker
    arguments: tuple[str, ...]
    if name == "synod":
        cluster = stack.enter_context(running_cluster(directory / "cluster", replicas=options.replicas))
        url = ",".join(cluster.endpoints)
        asyncio.run(prepare(url))
        target, arguments = synod_worker, (url,)

        def serving() -> dict[str, int]:
            return {f"replica {each.replica}": each.process for each in cluster.layout.replicas if each.process}

        def found() -> tuple[dict[str, int], list[str]]:
            return asyncio.run(audit(url))
    else:
        address = str(directory / "metadata.sqlite")
        if name == "postgresql":
            index = directory / "postgresql"
            address = stack.enter_context(postgresql(index, options.processes * options.tasks))

            def serving() -> dict[str, int]:
                return servers(index)

        database = open_database(name, address)
        database.prepare(IDENTITY[name])
        database.close()
        arguments = (name, address)

        def found() -> tuple[dict[str, int], list[str]]:
            again = open_database(name, address)
            try:
                return again.audit(), []
            finally:
                again.close()

    context = multiprocessing.get_context("spawn")
    side = Side(name, [], [], found, serving, [], Counter(), Counter())
    stack.callback(side.end)
    for worker in range(options.processes):
        ours, theirs = context.Pipe()
        process = context.Process(target=target, args=(theirs, *arguments, worker, options.tasks), daemon=True)
        with safe_path():
            process.start()
        theirs.close()
        side.processes.append(process)
        side.pipes.append(ours)
    return side


def _results(sides: list[Side], options: argparse.Namespace) -> dict[str, Any]:
    results: dict[str, Any] = {
        "processes": options.processes,
        "tasks": options.tasks,
        "seconds": options.seconds,
        "repetitions": options.repetitions,
        "replicas": options.replicas,
        "sides": {},
        "ratios": {},
        "faults": [],
    }
    for side in sides:
        there, faults = side.count_objects()
        results["faults"] += faults
        results["sides"][side.name] = {
            "per_s": side.rates,
            "acknowledged": dict(side.made),
            "found": there,
            # Rounds wait for every reply, so there cannot be more objects than were acknowledged.
            "lost": {what: side.made[what] - count for what, count in there.items()},
            "kinds": dict(side.kinds),
            "server_cpu_ms": 1e3 * side.server_cpu_s / max(1, side.kinds.total()),
            "caller_cpu_ms": 1e3 * side.client_cpu_s / max(1, side.kinds.total()),
        }
    if sides and sides[0].name == "synod":
        for other in sides[1:]:
            result = ratio(list(zip(sides[0].rates, other.rates, strict=True)))
            if result is not None:
                results["ratios"][f"synod / {other.name}"] = msgspec.to_builtins(result)
    return results


def table(results: dict[str, Any]) -> str:
    """Format the results as Markdown."""
    callers = f"{results['processes']} processes, {results['tasks']} callers each, {results['replicas']} replicas"
    lines = [
        f"{callers}, {results['repetitions']} interleaved rounds of {results['seconds']:g} s",
        "",
        f"| | operations/s, median, min, max | CPU ms per operation: {', '.join(CPU)} | {', '.join(MADE)} | lost |",
        "| --- | --- | --- | --- | --- |",
    ]
    for name, side in results["sides"].items():
        rates, made = side["per_s"], side["acknowledged"]
        counts = ", ".join(str(made.get(what, 0)) for what in MADE)
        spread = f"{statistics.median(rates):.0f}, {min(rates):.0f}, {max(rates):.0f}"
        cpu = f"{side['server_cpu_ms']:.2f}, {side['caller_cpu_ms']:.2f}"
        lines.append(f"| {name} | {spread} | {cpu} | {counts} | {sum(side['lost'].values())} |")
    lines += [f"| {name} | skipped: {why} | | | |" for name, why in results["skipped"].items()]
    lines.append("")
    for what, each in results["ratios"].items():
        interval = f"95 % interval {each['low']:.2f} to {each['high']:.2f}" if each["low"] is not None else "one round"
        lines.append(f"{what}: {each['mean']:.2f} ({interval})")
    lines += [f"fault: {each}" for each in results["faults"][:3]] or ["the checker found no fault"]
    return "\n".join(lines)
