"""Runs tasks on Synod and its peers in turn, checks their results, and returns their costs."""

from __future__ import annotations

import argparse
import reprlib
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from bench.micro.everyday.loop_probe import probing_loops
from bench.micro.everyday.meter import Meter
from bench.micro.everyday.programs import commands
from bench.micro.everyday.report import SIZE_FACTOR, SYNOD, Cost, Row, median_cost
from bench.micro.everyday.site import Facts, Site, TaskFailed
from bench.micro.everyday.task import Call, Group, Step, Task
from bench.micro.micro_metadata.scale import log


class _Run(NamedTuple):
    """One measurement of a task."""

    site: Site
    step: Step
    size: int


def scale_sizes(task: Task, scale: float) -> tuple[int, int]:
    """Return a task's usual and large size."""
    usual = task.size and max(1, round(task.size * scale / SIZE_FACTOR))
    return usual, SIZE_FACTOR * usual


def run_group(group: Group, options: argparse.Namespace, *, has_peer: bool) -> list[Row]:
    """Measure a group's tasks. Each system has servers for the usual sizes, and others for the large ones."""
    rows = [
        Row(task.name, task.title, scale_sizes(task, options.scale), group.peer if has_peer and task.peer else "")
        for task in group.tasks
    ]
    starts = {SYNOD: group.start_synod} | ({group.peer: group.start_peer} if any(row.peer for row in rows) else {})
    for _ in range(group.repetitions):
        with _running_sites(starts, options) as usual, _running_sites(starts, options) as large:
            for number, (task, row) in enumerate(zip(group.tasks, rows, strict=True)):
                steps = {SYNOD: task.run} | ({row.peer: task.peer} if row.peer and task.peer else {})
                # A shared host's speed drifts within minutes. So the runs whose costs are divided are neighbours:
                # Synod's two sizes, and the large size on both systems.
                runs = [_Run(usual[system], steps[system], row.sizes[0]) for system in reversed(steps)]
                runs += [_Run(large[system], steps[system], row.sizes[1]) for system in steps]
                if not row.error:
                    _fill_row(row, task, runs, is_reversed=bool(number % 2))
    for row in rows:
        row.costs = {system: [median_cost(each[::2]), median_cost(each[1::2])] for system, each in row.costs.items()}
    return rows


@contextmanager
def _running_sites(
    starts: Mapping[str, Callable[[Site], object]], options: argparse.Namespace
) -> Iterator[dict[str, Site]]:
    settings = {"seed": options.seed, "replicas": options.replicas, "mlflow": options.mlflow}
    with tempfile.TemporaryDirectory(prefix="synod-micro-") as directory, ExitStack() as stack:
        Path(directory).chmod(0o711)  # PostgreSQL may run as another user
        sites = {system: Site(system, Path(directory, system), stack, **settings) for system in starts}
        for system, start in starts.items():
            start(sites[system])
        yield sites


def _fill_row(row: Row, task: Task, runs: Sequence[_Run], *, is_reversed: bool) -> None:
    """Add the costs of the runs to the row, in their order, or replace its costs by an error.

    Nothing happens between the measurements: the inputs are stored before the first, and the results are checked
    after the last. Neither is measured, and a peer seldom fills two cores, so two sites do them at a time.
    """
    run = runs[0]
    try:
        facts, outputs, costs = dict[_Run, Facts](), dict[_Run, object](), dict[_Run, Cost]()
        with ThreadPoolExecutor(2) as threads:
            inputs = {run: threads.submit(run.site.once, task.given, run.size) for run in runs}
        for run in runs:
            facts[run] = inputs[run].result() | {"name": task.name}
            _prepare(run)
        for run in reversed(runs) if is_reversed else runs:
            outputs[run], costs[run] = _measure(run.site, run.step, facts[run], is_offline=task.is_offline)
        with ThreadPoolExecutor(2) as threads:
            results = {run: threads.submit(_read_result, task, run.site, facts[run], outputs[run]) for run in runs}
        own_facts = {run.size: facts[run] for run in runs if run.site.system == SYNOD}
        for run in runs:
            expected = task.expected if isinstance(task.expected, bool) else own_facts[run.size][task.expected]
            if (result := results[run].result()) != expected:
                raise TaskFailed(f"the result is {reprlib.repr(result)}, and not {reprlib.repr(expected)}")
            row.costs.setdefault(run.site.system, []).append(costs[run])
            log(f"{task.name}, size {run.size:,}, {run.site.system}: {costs[run].cpu_s:.2f} CPU s")
    except Exception as error:  # noqa: BLE001 - the other tasks still run, and the benchmark fails at its end
        row.costs, row.error = {}, f"{run.site.system}, size {run.size:,}: {type(error).__name__}: {error}"
        log(f"{task.name} FAILED: {row.error}")


def _read_result(task: Task, site: Site, facts: Facts, output: object) -> object:
    return task.read(site, facts | {"output": output}) if task.read else output


def _prepare(run: _Run) -> None:
    """Start the client, and wait until the servers are idle."""
    run.site.start_client(run.step.function if isinstance(run.step, Call) else commands.run)
    run.site.take_snapshots()  # no task pays for the work that an earlier one has deferred
    Meter(run.site.servers).read_when_idle()


def _measure(site: Site, step: Step, facts: Facts, *, is_offline: bool) -> tuple[object, Cost]:
    servers, replicas = ([], {}) if is_offline else (site.servers, site.own_replicas)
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
