"""Executes the study's simulated runs on Dask workers.

A worker runs one plan in a temporary directory, with this machine's costs, and returns what that directory holds. Every
run of the study has a cluster of its own, so neither the order nor the machine affects a result.
"""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from msgspec.structs import replace

from bench import results
from bench.results import RunResult
from bench.runs.planning import Plan, SuitePlan
from bench.runs.progress import SilentProgress
from bench.runs.runner import Settings, run_plans
from bench.study.suite import COMMITS_PROTOCOL
from bench.suites.config import Suite
from bench.targets.simulated import COSTS_VARIABLE
from replica.system.dask_pool import DaskPool

_Task = tuple[Suite, Plan, bytes, bool]
"""The suite, the plan, the costs file, and whether the protocol is the study's own file."""


class StudyWorkers:
    """The `RemoteExecutor` of a study whose results go to ``directory``."""

    def __init__(self, pool: DaskPool, suite: Suite, costs: Path, directory: Path) -> None:
        self._pool = pool
        self._suite = suite
        self._costs = costs.read_bytes()
        self._directory = directory

    def execute(self, plans: Sequence[Plan]) -> Iterator[tuple[RunResult, list[str]]]:
        tasks = ((self._suite, plan, self._costs, plan.entry.protocol == COMMITS_PROTOCOL) for plan in plans)
        for run, history, notes in self._pool.map(_run_plan, tasks):
            if history:
                path = results.history_path(self._directory, run.id)
                path.parent.mkdir(exist_ok=True)
                path.write_bytes(history)
            yield run, notes

    def cancel(self) -> None:
        self._pool.cancel()


def _run_plan(task: _Task) -> tuple[RunResult, bytes, list[str]]:
    suite, plan, costs, own_file = task
    protocol = plan.entry.protocol
    if own_file:  # it has another path here
        plan = replace(plan, entry=replace(plan.entry, protocol=COMMITS_PROTOCOL))
    with tempfile.TemporaryDirectory(prefix="synod-study-") as name:
        directory = Path(name)
        (directory / "costs.json").write_bytes(costs)
        os.environ[COSTS_VARIABLE] = str(directory / "costs.json")
        settings = Settings(directory=directory, ceilings=False)
        manifest = asyncio.run(run_plans(suite, SuitePlan(plans=[plan], skipped=[]), settings, SilentProgress()))
        (run,) = results.read_results(directory).runs
        run.deployment = replace(run.deployment, protocol=protocol)
        return run, (directory / run.verdict.history).read_bytes() if run.verdict.history else b"", manifest.notes
