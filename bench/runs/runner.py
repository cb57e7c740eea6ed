"""Runs a benchmark suite: manages deployments, executes the runs in order, and writes their results.

Each run deploys its target (or reuses the previous deployment), sets up the network, applies load and faults, and then
checks the history and the replicas' state digests. An error becomes part of the run's result, with the last lines of
the replica logs. A run's file is written when it ends, so `run_suite` on the same directory resumes a suite.

Every process that was started is stopped on completion, on error and on cancellation (which includes Ctrl-C).
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, Protocol

import msgspec

from bench import results
from bench.load.clients import Credentials
from bench.load.generator_pool import LoadError
from bench.results import (
    Failure,
    Manifest,
    RunResult,
)
from bench.results.error_reasons import describe_errors
from bench.results.inputs import CODE_INPUTS
from bench.runs import hosts
from bench.runs.ceilings import CEILING_S, ceiling_of, measure_ceiling, missing_ceilings, record_null_baseline
from bench.runs.growth import describe_sitting, plan_sittings
from bench.runs.inputs import (
    describe_changed_modules,
    describe_inputs,
    input_digests,
    input_digests_by_run,
    module_digests,
)
from bench.runs.load_checks import require_effective_loads
from bench.runs.planning import Plan, SuitePlan
from bench.runs.progress import ProgressListener
from bench.runs.resumption import require_resumable
from bench.runs.single_run import measure
from bench.suites.config import Suite, SuiteError
from bench.suites.faults import FaultError, parse_faults
from bench.targets import Target, TargetError, find_target
from bench.workloads.config import WorkloadError
from deploy import ClusterError
from deploy.administration import admin
from deploy.configuration.hosts import HostsError
from deploy.emulation.topology import TopologyError
from deploy.local_cluster.leftovers import remove_leftovers
from replica.client import SynodError
from replica.system.children import python_command
from replica.system.threads import run_to_completion

INTERLEAVED: Final = (
    "Runs are interleaved: each repetition runs every target at each point, with the same operations, on the same "
    "hardware and, unless a label says otherwise, with the same durability."
)

ONE_BY_ONE: Final = (
    "Each repetition runs the targets sequentially, each at all its points, with the same operations, on the same "
    "hardware and, unless a label says otherwise, with the same durability."
)

STALLED_STEPS: Final = 2

CALIBRATIONS: Final = "calibrations"
"""Subdirectory of the results that holds the calibration passes."""

CALIBRATION_S: Final = 30.0
"""Approximate duration of one pass."""


class SuiteInterrupted(Exception):
    """The time limit was reached or a signal arrived. The suite can be resumed."""


class HostLost(SuiteInterrupted):
    """A host became unreachable during the suite."""


class RemoteExecutor(Protocol):
    """Executes independent runs on other machines."""

    def execute(self, plans: Sequence[Plan]) -> Iterator[tuple[RunResult, list[str]]]:
        """Yield the result of each plan, in order, with its notes for the manifest. Stores the histories."""

    def cancel(self) -> None:
        """Make the iterator stop waiting. May be called from any thread."""


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """Options for running a suite that are not part of its definition."""

    directory: Path
    command: list[str] = []
    seconds_max: float = 0.0
    """Do not start a run that would end after this time; 0 for no limit."""
    ceilings: bool = True
    keep_data: bool = False
    """Keep the clusters' data directories."""
    check_perf: bool = False
    """Also run ``etcdctl check perf`` once against etcd, which takes a minute."""
    credentials: Credentials = Credentials()
    """For a cluster that is already running."""
    remote: RemoteExecutor | None = None
    """Executes the runs instead of this machine. Not for saturation searches, whose runs depend on each other."""


async def run_suite(suite: Suite, settings: Settings, progress: ProgressListener) -> Manifest:
    """Execute the runs of ``suite`` that are missing from the results directory, and return the manifest.

    Raises:
        SuiteError: The suite is invalid, or the directory holds the results of a different one.
        HostsUnavailable: A host of a hosts file cannot be used. Nothing was started.
        SuiteInterrupted: The time limit was reached, or a host was lost. Completed runs are stored.
    """
    for message in remove_leftovers():
        progress.message(message)
    return await run_plans(suite, plan_sittings(suite, settings.directory), settings, progress)


async def run_plans(suite: Suite, planned: SuitePlan, settings: Settings, progress: ProgressListener) -> Manifest:
    """Like `run_suite`, for the given runs of the suite."""
    _check_plans(planned.plans)
    notes = await run_to_completion(hosts.prepare_hosts, planned, progress.message)
    return await _SuiteRunner(suite, planned, settings, progress).run(notes)


def _check_plans(plans: list[Plan]) -> None:
    """Validate all loads, faults and deployments before anything starts."""
    require_effective_loads(plans)
    deployments: dict[str, Plan] = {}
    for plan in plans:
        try:
            parse_faults(plan.experiment.faults, replicas=plan.shape.replicas)
        except FaultError as error:
            raise SuiteError(f"experiment {plan.experiment.name}: {error}") from None
        deployments.setdefault(plan.deployment, plan)
    for plan in deployments.values():
        with tempfile.TemporaryDirectory(prefix="synod-bench-") as directory:
            try:
                find_target(plan.entry.target)(plan.entry, plan.shape).check(Path(directory))
            except TargetError as error:
                raise SuiteError(f"experiment {plan.experiment.name}: {plan.label}: {error}") from None


def _fault_warnings(plans: list[Plan]) -> list[str]:
    """Return a warning for each fault that is scheduled outside the measurement interval."""
    result: dict[str, None] = {}
    for plan in plans:
        for fault in parse_faults(plan.experiment.faults):
            if fault.at_s < plan.load.warm_up_s:
                result[
                    f"{plan.experiment.name}: {fault.kind} at {fault.at_s:g} s falls in the warm-up, which "
                    f"is not measured: measurement begins at {plan.load.warm_up_s:g} s"
                ] = None
            elif fault.at_s >= plan.load.warm_up_s + plan.load.seconds:
                result[
                    f"{plan.experiment.name}: {fault.kind} at {fault.at_s:g} s comes after the "
                    "measurement interval, which "
                    f"ends at {plan.load.warm_up_s + plan.load.seconds:g} s"
                ] = None
    return list(result)


class _SuiteRunner:
    def __init__(self, suite: Suite, planned: SuitePlan, settings: Settings, progress: ProgressListener) -> None:
        self._suite = suite
        self._plans = planned.plans
        self._sitting = max((plan.sitting for plan in planned.plans), default=0)
        self._settings = settings
        self._directory = settings.directory
        self._progress = progress
        self._began = time.monotonic()
        self._target: Target | None = None
        self._deployed = ""
        self._idle: dict[str, Target] = {}
        """The idle deployments of a resident experiment."""
        self._scratch: Path | None = None
        self._remote: Iterator[tuple[RunResult, list[str]]] | None = None
        self._saturated: set[tuple[str, str, int]] = set()
        self._stalled: dict[tuple[str, str, int], int] = {}
        self._best: dict[tuple[str, str, int], float] = {}
        self._checked: set[str] = set()
        self._inputs = input_digests_by_run(self._plans)
        self._manifest = self._open_manifest(planned)

    def _open_manifest(self, planned: SuitePlan) -> Manifest:
        configuration = msgspec.to_builtins(self._suite)
        announced = [plan.announced() for plan in planned.plans]
        if (self._directory / results.MANIFEST).exists():
            stored = results.read_results(self._directory)
            manifest = stored.manifest
            if self._sitting > len(manifest.earlier_suites):
                manifest.earlier_suites.append(manifest.suite)
                manifest.format, manifest.suite, manifest.finished = results.FORMAT, configuration, ""
                manifest.summary = self._suite.summary
                manifest.notes.append(describe_sitting(self._plans, results.timestamp()))
            require_resumable(stored, self._suite, self._plans, self._inputs)
            manifest.modules = module_digests(self._plans)
            manifest.planned, manifest.skipped = announced, planned.skipped
            return manifest
        return Manifest(
            name=self._suite.name,
            summary=self._suite.summary,
            command=self._settings.command,
            created=results.timestamp(),
            versions=results.versions(),
            machine=results.this_machine(),
            seed=self._suite.seed,
            suite=configuration,
            planned=announced,
            skipped=planned.skipped,
            notes=[INTERLEAVED if self._suite.turns == "points" else ONE_BY_ONE],
            modules=module_digests(self._plans),
        )

    def _stop_if_edited(self, plan: Plan) -> None:
        """Raise `SuiteInterrupted` if a file that each run reads again has changed since the suite began."""
        try:
            digests = input_digests(plan)
        except (TopologyError, HostsError, TargetError, OSError) as error:
            raise SuiteInterrupted(str(error)) from None
        changed = [name for name, value in self._inputs[plan.id].items() if digests.get(name) != value]
        if find_target(plan.entry.target).simulated:  # it runs the code that this process has loaded already
            changed = [name for name in changed if name not in CODE_INPUTS]
        if changed:
            modules = describe_changed_modules(changed, self._manifest.modules, self._plans)
            raise SuiteInterrupted(f"{describe_inputs(changed)} changed during the suite{modules}; undo that change")

    async def run(self, notes: list[str]) -> Manifest:
        self._manifest.notes += [note for note in notes if note not in self._manifest.notes]
        self._directory.mkdir(parents=True, exist_ok=True)
        self._save()
        done = self._done()
        # A failed run of an earlier sitting stays failed: the other runs of its block are too long ago.
        waiting = [plan for plan in self._plans if plan.id not in done and plan.sitting == self._sitting]
        for run in results.read_results(self._directory).runs:
            self._track_saturation(run)
        ceilings = missing_ceilings(waiting, self._manifest.ceilings) if self._settings.ceilings else []
        for skip in self._manifest.skipped:
            self._progress.message(f"skipped: {skip.experiment}, {skip.label}: {skip.reason}")
        replays = dict.fromkeys(f"{plan.experiment.name}: {note}" for plan in waiting for note in plan.trace_notes)
        for remark in (*_fault_warnings(waiting), *replays):
            self._progress.message(remark)
        self._progress.planned(self._plans, len(ceilings), len(self._plans) - len(waiting))
        self._scratch = Path(tempfile.mkdtemp(prefix=".data-", dir=self._directory))
        if self._settings.remote is not None:
            self._remote = self._settings.remote.execute(waiting)
        try:
            for plan in ceilings:
                await self._ceiling(plan)
            for plan in waiting:
                if self._suite.calibrate:
                    await self._calibrate(plan.experiment.name)
                await self._next(plan)
            if self._suite.calibrate:
                await self._calibrate("end")
        finally:
            await asyncio.shield(self._clean_up())
            record_null_baseline(self._directory, self._manifest)
            self._save()
        done = self._done()
        self._manifest.planned = [each for each in self._manifest.planned if each.id in done]
        self._manifest.finished = results.timestamp()
        self._save()
        return self._manifest

    async def _clean_up(self) -> None:
        if self._settings.remote is not None:
            self._settings.remote.cancel()
        await self._undeploy()
        if self._scratch is not None and not self._settings.keep_data:
            await asyncio.to_thread(shutil.rmtree, self._scratch, ignore_errors=True)

    def _done(self) -> set[str]:
        return {run.id for run in results.read_results(self._directory).runs if run.failure is None}

    def _save(self) -> None:
        results.write_manifest(self._directory, self._manifest)

    # --------------------------------------------------------------------------------------------------- the order

    async def _next(self, plan: Plan) -> None:
        limit = self._settings.seconds_max
        if limit and time.monotonic() - self._began + plan.seconds > limit:
            raise SuiteInterrupted("the time limit was reached")
        index = (plan.experiment.name, plan.label, plan.repetition)
        if index in self._saturated:
            return
        what = f"{plan.experiment.name}: {plan.label}"
        if plan.point.axis:
            what += f", {plan.point.axis.rpartition('.')[2].replace('_', ' ')} {plan.point.value}"
        self._stop_if_edited(plan)
        self._progress.started(f"{what} ({plan.repetition + 1})")
        if self._remote is None:
            run = await self._run(plan)
        else:
            run, notes = await asyncio.to_thread(self._remote.__next__)
            self._manifest.notes += [note for note in notes if note not in self._manifest.notes]
        self._stop_if_edited(plan)
        results.write_run(self._directory, run)
        self._track_saturation(run)
        self._progress.ended(run, plan.seconds)
        if run.failure is not None and plan.shape.hosts and (lost := await asyncio.to_thread(hosts.lost, plan.shape)):
            raise HostLost(lost)

    def _track_saturation(self, run: RunResult) -> None:
        """End a saturation search when throughput stops growing or latency exceeds its bound.

        Throughput must stall for `STALLED_STEPS` consecutive steps, so that one noisy run does not end the search.
        """
        experiment = next((each for each in self._suite.experiments if each.name == run.experiment), None)
        steps = experiment.load.saturation if experiment is not None else None
        if steps is None or run.failure is not None:
            return
        index = (run.experiment, run.deployment.label, run.repetition)
        best = self._best.get(index, 0.0)
        slow = steps.p99_ms and run.summary.p99_ms > steps.p99_ms
        stalled = bool(best) and run.summary.throughput < best * (1 + steps.gain)
        self._stalled[index] = self._stalled.get(index, 0) + 1 if stalled else 0
        if slow or self._stalled[index] >= STALLED_STEPS:
            self._saturated.add(index)
        self._best[index] = max(best, run.summary.throughput)

    # -------------------------------------------------------------------------------------------------- calibration

    async def _calibrate(self, name: str) -> None:
        """Run one calibration pass per ``name``, in a separate process while nothing is deployed."""
        from bench.model import ModelError
        from bench.model.calibration_files import CALIBRATION, combine, load, store
        from bench.model.rounds import PROTOCOLS

        path = self._directory / CALIBRATIONS / f"{name}.json"
        if path.exists():
            return
        limit = self._settings.seconds_max
        if limit and time.monotonic() - self._began + CALIBRATION_S > limit:
            raise SuiteInterrupted("the time limit was reached")
        await self._undeploy()
        self._progress.message("calibrating the model")
        protocols = sorted({plan.entry.protocol for plan in self._plans} & set(PROTOCOLS))
        command = python_command("-m", "synod.cli", "model", "calibrate", "--passes", "1", "--out", str(path))
        command += [
            "--folder",
            str(self._new_data_directory()),
            *(part for each in protocols for part in ("--protocol", each)),
        ]
        process = await asyncio.create_subprocess_exec(
            *command, stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.PIPE, start_new_session=True
        )
        try:
            _, message = await process.communicate()
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()
        try:
            if process.returncode:
                raise ModelError((message.decode(errors="replace").strip().splitlines() or ["no output"])[-1])
            created = sorted((self._directory / CALIBRATIONS).glob("*.json"))
            store(self._directory / CALIBRATION, combine([load(each) for each in created]))
        except ModelError as error:
            self._progress.message(f"the model could not be calibrated: {error}")

    # ---------------------------------------------------------------------------------------------------- ceilings

    async def _ceiling(self, plan: Plan) -> None:
        rpc = find_target(plan.entry.target).rpc
        self._progress.started(f"load generator ceiling: {rpc}, {plan.load.in_flight} in flight")
        self._manifest.ceilings.append(await measure_ceiling(plan, self._new_data_directory()))
        self._save()
        self._progress.ended(None, CEILING_S)

    # ------------------------------------------------------------------------------------------------- deployments

    def _new_data_directory(self) -> Path:
        assert self._scratch is not None
        return Path(tempfile.mkdtemp(dir=self._scratch))

    async def _deploy(self, plan: Plan) -> Target:
        """Return the plan's deployment, reusing the previous one if possible."""
        fresh = plan.needs_new_deployment
        kind = find_target(plan.entry.target)
        # A simulated cluster is deterministic, so each repetition needs a new one with a different seed.
        wanted = f"{plan.deployment}/{plan.repetition}" if kind.simulated else plan.deployment
        group = f"{plan.experiment.name}/" if plan.experiment.resident and not plan.experiment.faults else ""
        wanted = group + wanted
        if self._target is not None and self._deployed == wanted and not fresh:
            self._target.faults = plan.experiment.faults
            return self._target
        if self._target is not None and group and self._deployed.startswith(group) and not fresh:
            self._idle[self._deployed] = self._target
            self._target, self._deployed = self._idle.pop(wanted, None), wanted
            if self._target is not None:
                return self._target
        else:
            await self._undeploy()
        target = kind(plan.entry, plan.shape)
        target.seed, target.credentials = 1 + plan.repetition, self._settings.credentials
        target.faults = plan.experiment.faults
        self._target, self._deployed = target, wanted
        await run_to_completion(target.start, self._new_data_directory())
        return target

    async def _undeploy(self) -> None:
        targets = [*self._idle.values(), *([] if self._target is None else [self._target])]
        self._idle, self._target, self._deployed = {}, None, ""
        if targets:
            await asyncio.gather(*(self._stop(target) for target in targets))
            if self._scratch is not None and not self._settings.keep_data:
                for directory in self._scratch.iterdir():
                    await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)

    async def _stop(self, target: Target) -> None:
        try:
            await run_to_completion(target.stop)
        except ClusterError as error:
            self._progress.message(f"{error}; the next benchmark there removes them")

    # ----------------------------------------------------------------------------------------------------- one run

    async def _run(self, plan: Plan) -> RunResult:
        run = RunResult(
            id=plan.id,
            experiment=plan.experiment.name,
            deployment=find_target(plan.entry.target)(plan.entry, plan.shape).describe(),
            point=plan.point,
            repetition=plan.repetition,
            sitting=plan.sitting,
            seed=plan.seed,
            started=results.timestamp(),
            workload=msgspec.to_builtins(plan.workload),
            load=plan.load.settings(),
            regions=[region for region in plan.regions if region],
            inputs=self._inputs[plan.id],
            notes=list(plan.trace_notes),
            partial_trace=plan.partial_trace,
        )
        try:
            target = await self._deploy(plan)
            run.deployment = target.describe()
            if target.simulated and target.note() not in self._manifest.notes:
                self._manifest.notes.append(target.note())
                self._save()
            ceiling = ceiling_of(plan, self._manifest.ceilings)
            await measure(plan, target, run, ceiling=ceiling, directory=self._directory)
            await self._check_liveness(target, run)
            if plan.entry.target == "etcd":
                await self._cross_check(plan, target)
        except (
            TargetError,
            LoadError,
            WorkloadError,
            ClusterError,
            admin.AdminError,
            SynodError,
            OSError,
            results.ResultsError,
        ) as error:
            run.failure = await self._describe_failure(str(error))
        if plan.shape.hosts and self._target is not None:
            await asyncio.to_thread(hosts.collect_logs, self._target, self._directory, run.id)
        if run.failure is not None or plan.experiment.fresh or plan.experiment.faults:
            await self._undeploy()
        return run

    async def _check_liveness(self, target: Target, run: RunResult) -> None:
        """Fail the run if a process died or no operation completed."""
        dead = await asyncio.to_thread(target.dead)
        if dead:
            run.failure = await self._describe_failure("it was not running at the end")
        elif not run.summary.operations:
            errors = describe_errors(run)
            run.failure = await self._describe_failure(f"no operation was completed ({errors or 'and none failed'})")

    async def _describe_failure(self, reason: str) -> Failure:
        """Return a `Failure` with the reason, the dead processes and the last log lines."""
        target = self._target
        if target is None:
            return Failure(reason=reason)
        try:
            dead = await asyncio.to_thread(target.dead)
            logs = await asyncio.to_thread(target.logs, results.LOG_LINES)
        except (TargetError, ClusterError, admin.AdminError, OSError) as error:
            return Failure(reason=f"{reason} (and its logs cannot be read: {error})")
        if dead:
            reason = f"{', '.join(dead)} died: {reason}"
        return Failure(reason=reason, logs=logs)

    async def _cross_check(self, plan: Plan, target: Target) -> None:
        """Run ``etcdctl check perf`` once, to show that etcd's results do not depend on our client."""
        from bench.targets.etcd import EtcdTarget

        if not self._settings.check_perf or plan.label in self._checked or not isinstance(target, EtcdTarget):
            return
        self._checked.add(plan.label)
        mark = f"{plan.label}, by its own program (etcdctl check perf"
        if any(note.startswith(mark) for note in self._manifest.notes):
            return
        message = await asyncio.to_thread(target.check_perf)
        self._manifest.notes.append(f"{mark}): {message}" if message else f"{mark}): not installed")
        self._save()
        self._progress.message(self._manifest.notes[-1])


def default_command() -> list[str]:
    """Return the command line to store in the manifest, without any token."""
    program = Path(sys.argv[0]).name
    given = ["synod" if program == "__main__.py" else program, *sys.argv[1:]]
    for index, word in enumerate(given):
        if word.startswith("--token="):
            given[index] = "--token=…"
        elif word == "--token":
            given[index + 1 : index + 2] = ["…"]
    # Bytes that are not valid UTF-8, as in some paths, are escaped.
    return [os.fsencode(each).decode("utf-8", "backslashreplace") for each in given]
