"""Runs tasks on Synod and its peers in turn, checks their results, and returns their costs."""

from __future__ import annotations

import argparse
import reprlib
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from bench.micro.everyday.loop_probe import probing_loops
from bench.micro.everyday.meter import Meter
from bench.micro.everyday.programs import commands
from bench.micro.everyday.report import SIZE_FACTOR, SYNOD, Cost, Row, median_cost
from bench.micro.everyday.site import Facts, Site, TaskFailed
from bench.micro.everyday.task import Call, Group, Step, Task
from bench.micro.micro_metadata.scale import log


def scale_sizes(task: Task, scale: float) -> tuple[int, int]:
    """Return a task's usual and large size."""
    usual = task.size and max(1, round(task.size * scale / SIZE_FACTOR))
    return usual, SIZE_FACTOR * usual


def run_group(group: Group, options: argparse.Namespace, *, has_peer: bool) -> list[Row]:
    """Measure a group's tasks at the usual sizes, and then on new servers at the large ones."""
    rows = [
        Row(task.name, task.title, scale_sizes(task, options.scale), group.peer if has_peer and task.peer else "")
        for task in group.tasks
    ]
    starts = {SYNOD: group.start_synod} | ({group.peer: group.start_peer} if any(row.peer for row in rows) else {})
    settings = {"seed": options.seed, "replicas": options.replicas, "mlflow": options.mlflow}
    for stage in (0, 1) * group.repetitions:
        with tempfile.TemporaryDirectory(prefix="synod-micro-") as directory, ExitStack() as stack:
            Path(directory).chmod(0o711)  # PostgreSQL may run as another user
            sites = {system: Site(system, Path(directory, system), stack, **settings) for system in starts}
            for system, start in starts.items():
                start(sites[system])
            for number, (task, row) in enumerate(zip(group.tasks, rows, strict=True)):
                steps = {sites[SYNOD]: task.run} | ({sites[row.peer]: task.peer} if row.peer and task.peer else {})
                if not row.error:
                    _fill_row(row, task, steps, row.sizes[stage], is_peer_first=bool(number % 2))
    for row in rows:
        row.costs = {system: [median_cost(each[::2]), median_cost(each[1::2])] for system, each in row.costs.items()}
    return rows


def _fill_row(row: Row, task: Task, steps: Mapping[Site, Step], size: int, *, is_peer_first: bool) -> None:
    """Add each system's cost at one size to the row, or replace its costs by an error."""
    sites: Sequence[Site] = list(steps)
    site = sites[0]
    try:
        facts = {}
        for site in sites:
            facts[site] = site.once(task.given, size) | {"name": task.name}
        expected = task.expected if isinstance(task.expected, bool) else facts[sites[0]][task.expected]
        for site in reversed(sites) if is_peer_first else sites:
            output, cost = _measure(site, steps[site], facts[site], is_offline=task.is_offline)
            result = task.read(site, facts[site] | {"output": output}) if task.read else output
            if result != expected:
                raise TaskFailed(f"the result is {reprlib.repr(result)}, and not {reprlib.repr(expected)}")
            row.costs.setdefault(site.system, []).append(cost)
            log(f"{task.name}, size {size:,}, {site.system}: {cost.cpu_s:.2f} CPU s")
    except Exception as error:  # noqa: BLE001 - the other tasks still run, and the benchmark fails at its end
        row.costs, row.error = {}, f"{site.system}, size {size:,}: {type(error).__name__}: {error}"
        log(f"{task.name} FAILED: {row.error}")


def _measure(site: Site, step: Step, facts: Facts, *, is_offline: bool) -> tuple[object, Cost]:
    servers, replicas = ([], {}) if is_offline else (site.servers, site.own_replicas)
    site.start_client(step.function if isinstance(step, Call) else commands.run)
    site.take_snapshots()  # no task pays for the work that an earlier one has deferred
    Meter(site.servers).read_when_idle()
    site.client_usage.clear()
    with probing_loops(replicas) as longest_iterations_s:
        meter = Meter(servers)
        output = step(site, facts)
        usage = meter.read_when_idle()
    client_cpu_s = sum(each.cpu_s for each in site.client_usage)
    return output, Cost(
        cpu_s=usage.cpu_s + client_cpu_s,
        client_cpu_s=client_cpu_s,
        peak_mb=(usage.peak_bytes + max((each.peak_bytes for each in site.client_usage), default=0)) / 1e6,
        iteration_cpu_ms=1000 * max(longest_iterations_s) if longest_iterations_s else None,
    )
