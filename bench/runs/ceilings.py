"""Throughput upper bounds for a run: the load generator's maximum (*ceiling*) and the unreplicated baseline."""

from __future__ import annotations

from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final, TypeAlias

import msgspec

from bench import results
from bench.load.measurements import merge
from bench.results import Ceiling, Manifest, RunResult
from bench.runs.planning import Plan
from bench.runs.routes import Route, planned_spread
from bench.runs.single_run import generate
from bench.suites.config import ClusterShape, TargetEntry
from bench.targets import find_target
from bench.workloads.config import parse_workload
from replica.system.threads import run_to_completion

CEILING_SECONDS: Final = 1.0
CEILING_WARM_UP_S: Final = 0.3
CEILING_S: Final = CEILING_SECONDS + CEILING_WARM_UP_S + 1.0
"""Approximate time to measure one ceiling."""


def missing_ceilings(plans: list[Plan], ceilings: list[Ceiling]) -> list[Plan]:
    """Return one plan per RPC and load without a known ceiling. WAN runs need none: their links are the limit."""
    known = {_ceiling_key(each) for each in ceilings if each.responder == "instant"}
    result = []
    for plan in plans:
        rpc = find_target(plan.entry.target).rpc
        if plan.shape.hosts:
            continue  # this machine's ceiling says nothing about the hosts'
        if plan.shape.topology or plan.load.loop == "open" or _plan_key(plan) in known:
            continue
        if plan.workload.calls:
            continue  # the stub server cannot hold metadata
        if plan.load.request:
            continue  # the stub server is slower than the Go client, whose CPU time is reported instead
        if plan.entry.target.startswith("instant") or rpc not in {"session", "etcd"}:
            continue
        known.add(_plan_key(plan))
        result.append(plan)
    return result


async def measure_ceiling(plan: Plan, directory: Path) -> Ceiling:
    """Measure the generator's throughput against a stub server at the plan's load."""
    rpc = find_target(plan.entry.target).rpc
    entry = TargetEntry(target="instant" if rpc == "session" else "instant-etcd")
    target = find_target(entry.target)(entry, ClusterShape())
    load = msgspec.structs.replace(
        plan.load, seconds=CEILING_SECONDS, warm_up_s=CEILING_WARM_UP_S, cool_down_s=0.0, saturation=None
    )
    value_bytes = plan.workload.value.bytes
    table = {"name": "ceiling", "writes": 1.0, "value": {"bytes": value_bytes}}
    probe = msgspec.structs.replace(plan, load=load, workload=parse_workload(table))
    try:
        await run_to_completion(target.start, directory)
        url = target.url("")
        route = Route(url, (url,) * _count_sessions(plan), "all")
        async with AsyncExitStack() as stack:
            result, window = await generate(stack, probe, target, None, routes=[route] * plan.clients)
        summary, _, _ = merge([("", each.measured) for each in result], window, open_loop=False)
    finally:
        await run_to_completion(target.stop)
    return Ceiling(
        rpc=rpc,
        in_flight=plan.load.in_flight,
        processes=plan.load.processes,
        value_bytes=value_bytes,
        throughput=summary.throughput,
        p50_ms=summary.p50_ms,
        sessions=_count_sessions(plan),
    )


def _count_sessions(plan: Plan) -> int:
    """Return the sessions of a generator without a topology. With more of them, its batches are smaller."""
    is_spread = planned_spread(plan, find_target(plan.entry.target)(plan.entry, plan.shape), "")
    return plan.shape.replicas if is_spread and not plan.load.pinned else 1


def ceiling_of(plan: Plan, ceilings: list[Ceiling]) -> float:
    """Return the ceiling for the plan's load in operations per second, or 0 if it is unknown."""
    if plan.load.loop == "open" or plan.load.request or plan.shape.hosts or plan.workload.calls:
        return 0.0
    for each in ceilings:
        if each.responder == "instant" and _ceiling_key(each) == _plan_key(plan):
            return each.throughput
    return 0.0


def record_null_baseline(directory: Path, manifest: Manifest) -> None:
    """Store with each run the throughput of the ``null`` protocol at the same point.

    This applies only to closed loops, since an open loop offers both the same load.
    """
    runs = [run for run in results.read_results(directory).runs if run.usable]
    reached: dict[tuple[str, results.Scalar, str, str], list[float]] = {}
    loads: dict[int, list[float]] = {}
    for run in runs:
        if run.deployment.protocol == "null":
            reached.setdefault(_baseline_key(run), []).append(run.summary.throughput)
            if run.load["loop"] == "closed" and not run.deployment.simulated:
                loads.setdefault(run.load["in_flight"], []).append(run.summary.throughput)
    for run in runs:
        result = reached.get(_baseline_key(run))
        if result and run.load["loop"] == "closed" and run.deployment.protocol not in {"", "null"}:
            run.null = sum(result) / len(result)
            results.write_run(directory, run)
    kept = [each for each in manifest.ceilings if each.responder != "null"]
    manifest.ceilings = kept + [
        Ceiling(rpc="session", in_flight=in_flight, throughput=sum(result) / len(result), responder="null")
        for in_flight, result in sorted(loads.items())
    ]


_CeilingKey: TypeAlias = tuple[str, int, int, int, int]


def _ceiling_key(ceiling: Ceiling) -> _CeilingKey:
    return ceiling.rpc, ceiling.in_flight, ceiling.processes, ceiling.value_bytes, ceiling.sessions


def _plan_key(plan: Plan) -> _CeilingKey:
    rpc = find_target(plan.entry.target).rpc
    return rpc, plan.load.in_flight, plan.load.processes, plan.workload.value.bytes, _count_sessions(plan)


def _baseline_key(run: RunResult) -> tuple[str, results.Scalar, str, str]:
    """Return what a run and its ``null`` baseline must have in common."""
    return run.experiment, run.point.value, run.deployment.target, run.deployment.durability
