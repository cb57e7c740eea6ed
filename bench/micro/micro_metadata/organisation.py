"""Find the most trainings that a server sustains while people search, beside ``mlflow server`` on PostgreSQL.

Runs have 200 parameters and 30 metrics. A number of trainings is sustained if no call fails, 99 % of the searches take
less than a second, and 99 % of the uploads end before the next is due. The servers take turns: each doubles its number
until it fails, and then bisects. With ``--trainings``, that number runs once instead, as a soak test.
"""

from __future__ import annotations

import argparse
import math
import multiprocessing
import random
import tempfile
import time
from collections.abc import Generator, Mapping
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import msgspec

from bench.micro.harness import peak_bytes
from bench.micro.micro_metadata.organisation_load import PROCESSES, SEARCHES, Load, Period, Schedule
from bench.micro.micro_metadata.organisation_sites import System, mlflow_system, synod_system
from bench.micro.micro_metadata.rounds import cpu_times
from bench.micro.micro_metadata.scale import log

SEARCH_LIMIT_S: Final = 1.0
BISECTIONS: Final = 2
"""With two, the result is within a fifth of the number that fails."""

LARGE_PAGE_RUNS: Final = 700
"""Each token fetches this many runs once, so that memory kept for each credential would show."""

COST_ROUNDS: Final = 5
COST_TRAININGS: Final = 100


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--mlflow", metavar="PYTHON", help="compare with the MLflow of this interpreter")
    parser.add_argument("--runs", type=int, default=5000)
    parser.add_argument("--interval", type=float, default=10.0, help="seconds between the uploads of a training")
    parser.add_argument("--seconds", type=float, default=20.0, help="how long each number of trainings runs")
    parser.add_argument("--first", type=int, default=250, help="the number of trainings to try first")
    parser.add_argument("--trainings", type=int, help="run only this number")
    parser.add_argument("--native", type=int, default=0, metavar="PERCENT", help="trainings that bypass the console")
    parser.add_argument("--tokens", type=int, default=0, help="require authentication, and use this many tokens")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep Synod's filled store here, or use it again")


def is_sustained(period: Period, interval_s: float) -> bool:
    """Return True if the server kept up during a period."""
    return (
        not (period.uploads.errors or period.searches.errors)
        and period.searches.percentile_s(99) < SEARCH_LIMIT_S
        and period.uploads.percentile_s(99) < interval_s
    )


def candidates(first: int, limit: int) -> Generator[int, bool, None]:
    """Yield numbers of trainings up to ``limit``, and receive whether each was sustained."""
    sustained, failed, count = 0, 0, min(first, limit)
    while not (sustained and failed):
        if (yield count):
            sustained, count = count, min(2 * count, limit)
        else:
            failed, count = count, count // 2
        if sustained == limit or failed == 1:
            return
    for _ in range(BISECTIONS):
        if (count := round(math.sqrt(sustained * failed))) in (sustained, failed):
            return
        sustained, failed = (count, failed) if (yield count) else (sustained, count)


def measure(options: argparse.Namespace) -> tuple[dict[str, Any], str, bool]:
    """Return the results, their table, and whether all points were stored and the servers found the same runs."""
    if (options.trainings or 0) > options.runs:
        raise SystemExit("each training continues a stored run, so --trainings may not exceed --runs")
    schedule = Schedule(options.interval, options.seconds, options.native)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="synod-micro-", dir=options.directory)))
        systems = {"Synod": stack.enter_context(synod_system(options, options.keep or directory))}
        if options.mlflow:
            systems["MLflow"] = stack.enter_context(mlflow_system(options, directory))
        workers = stack.enter_context(ProcessPoolExecutor(PROCESSES, multiprocessing.get_context("spawn")))
        loads = {side: Load(system.site, workers) for side, system in systems.items()}
        since_ms = time.time_ns() // 1_000_000
        sides: dict[str, dict[str, Any]] = {side: {"warm_up_s": _warm_up(each)} for side, each in systems.items()}
        costs, same = _search_costs(systems, loads, min(COST_TRAININGS, options.runs))
        for side, periods in _run_periods(systems, loads, schedule, options).items():
            system, load = systems[side], loads[side]
            sides[side] |= {
                "periods": periods,
                "sustained": max((each["trainings"] for each in periods if each["sustained"]), default=0),
                "search_cpu_ms": costs[side],
                "server_peak_mb": _peak_mb(system),
                "points": load.acknowledged_points,
                "lost": max(0, load.acknowledged_points - system.count_points(load.started, since_ms)),
            }
    good = not any(each["lost"] for each in sides.values()) and (same or bool(options.keep))
    good &= not options.trainings or not sides["Synod"]["periods"][0]["errors"]
    results = {"runs": options.runs, "interval_s": options.interval, "sides": sides, "same_runs": same}
    return results, _table(results), good


def _warm_up(system: System) -> float:
    """Make every kind of search in every experiment, and return how long that took."""
    site, began, rng = system.site, time.monotonic(), random.Random(0)
    for project in site.projects:
        for kind in SEARCHES.values():
            site.search(kind(site._replace(projects=[project]), rng))
    for kind in SEARCHES.values():
        site.search(kind(site, rng))
    seconds = time.monotonic() - began
    for number in range(len(site.tokens) if site.tokens[0] else 0):
        site.search(
            {"experiment_ids": [site.projects[number % len(site.projects)]], "max_results": LARGE_PAGE_RUNS}, number
        )
    return seconds


def _search_costs(
    systems: Mapping[str, System], loads: Mapping[str, Load], trainings: int
) -> tuple[dict[str, dict[str, float]], bool]:
    """Return the CPU time of each kind of search right after all trainings have uploaded, and if the answers agree."""
    costs = {side: dict.fromkeys(SEARCHES, 0.0) for side in systems}
    same = True
    for load in loads.values():
        load.set_trainings(trainings)
    for repetition in range(COST_ROUNDS):
        found: dict[str, list[str]] = {}
        for side, system in systems.items():
            loads[side].run(Schedule(60.0, 0.0, 0), searching=False)
            rng, pids = random.Random(repetition), system.pids()
            for name, kind in SEARCHES.items():
                before = cpu_times(pids)
                runs = msgspec.json.decode(system.site.search(kind(system.site, rng))).get("runs", [])
                used_s = sum(after - before[pid] for pid, after in cpu_times(before).items())
                costs[side][name] += 1000 * used_s / COST_ROUNDS
                names = [run["info"]["run_name"] for run in runs]
                if found.setdefault(name, names) != names:
                    log(f"the servers gave different results for {name!r}")
                    same = False
    return costs, same


def _run_periods(
    systems: Mapping[str, System], loads: Mapping[str, Load], schedule: Schedule, options: argparse.Namespace
) -> dict[str, list[dict[str, Any]]]:
    first, limit = options.trainings or options.first, options.trainings or options.runs
    searches = {side: candidates(first, limit) for side in systems}
    counts = {side: next(search) for side, search in searches.items()}
    periods: dict[str, list[dict[str, Any]]] = {side: [] for side in systems}
    while counts:
        for side, count in list(counts.items()):
            loads[side].set_trainings(count)
            before = cpu_times(systems[side].pids())
            period = loads[side].run(schedule)
            used_s = sum(after - before.get(pid, 0) for pid, after in cpu_times(systems[side].pids()).items())
            summary = _summary(period, schedule) | {"cores": used_s / schedule.seconds}
            log(f"{side}: {summary}")
            periods[side].append(summary)
            try:
                counts[side] = searches[side].send(bool(summary["sustained"] or options.trainings))
            except StopIteration:
                del counts[side]
    return periods


def _summary(period: Period, schedule: Schedule) -> dict[str, Any]:
    errors = period.uploads.errors + period.searches.errors
    percentiles = {
        f"{name}_p{percent}_ms": 1000 * seconds if math.isfinite(seconds := outcome.percentile_s(percent)) else None
        for name, outcome in (("search", period.searches), ("upload", period.uploads))
        for percent in (50, 99)
    }
    sustained = is_sustained(period, schedule.interval_s)
    return {"trainings": period.trainings, "sustained": sustained, **percentiles, "errors": errors[:5]}


def _peak_mb(system: System) -> float:
    """Return the sum of the peak resident sizes of the HTTP server's processes."""
    pids = set(system.pids()) - set(system.storage_pids())
    return sum(map(peak_bytes, pids)) / 1e6


def _table(results: Mapping[str, Any]) -> str:
    lines = [f"{results['runs']} runs; each training uploads every {results['interval_s']:g} s"]
    for side, result in results["sides"].items():
        lines.append(
            f"{side}: {result['sustained']} trainings sustained; {result['lost']} of {result['points']} points lost; "
            f"the server peaked at {result['server_peak_mb']:.0f} MB, and warmed up in {result['warm_up_s']:.1f} s"
        )
        for period in result["periods"]:
            times = ", ".join(
                f"{name[:-3].replace('_', ' ')} {'late' if value is None else f'{value:.0f} ms'}"
                for name, value in period.items()
                if name.endswith("_ms")
            )
            lines.append(f"{period['trainings']:8}: {times}, {period['cores']:.2f} cores {' '.join(period['errors'])}")
        lines += [f"  {name:<28}{cpu_ms:7.1f} ms of CPU time" for name, cpu_ms in result["search_cpu_ms"].items()]
    return "\n".join(lines)
