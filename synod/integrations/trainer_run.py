"""The run behind a framework's logger: when it starts, which run a checkpoint continues, and when it ends.

Every such run has a key, because a key can be resumed while the store is unreachable. Checkpoints carry it.
"""

from __future__ import annotations

import asyncio
import inspect
import multiprocessing
import os
import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, TypedDict

from msgspec.structs import replace

from synod.integrations.evaluation import Evaluation, join_evaluation
from synod.integrations.folds import FoldCounter
from synod.integrations.worker_reports import WorkerReport
from synod.metadata import InvalidValue, RunLost, SyncRun, WrongState
from synod.metadata.api.fluent import _describe_fork, start_run
from synod.metadata.maintenance.space.deleter import validate_retention
from synod.metadata.model import CANCELED, FAILED
from synod.metadata.objects.params import PARAMS_MAX, flatten
from synod.metadata.runs.attempts.cut_off import CURVE_STEP_PROPERTY
from synod.metadata.runs.attempts.forks import SOURCE_TAG, STEP_TAG
from synod.metadata.runs.attempts.key_lookup import external_id_for
from synod.metadata.runs.lifecycle.records import KEY_TAG, End, Fork
from synod.metadata.tracking.artifacts.files import validate_artifact_name
from synod.metadata.tracking.manager import TTL_S
from synod.metadata.tracking.processes.failures import Failure, is_pruned
from synod.metadata.tracking.processes.launch import validate_label
from synod.metadata.tracking.processes.owner import Owner
from synod.metadata.tracking.recorder import Replay, validate_params
from synod.metadata.tracking.saved_versions import FinalMetrics
from synod.metadata.tracking.settings import logger

CHECKPOINT_ENTRY: Final = "synod"
"""Where a checkpoint holds `TrainerRun.identity`."""

FAILURE_TIMEOUT_S: Final = 5.0
"""How long a rank that joins only to report its failure waits for the store at its end."""

UNFINISHED: Final = "the training has not finished"


class RunOptions(TypedDict, total=False):
    """The options of `start_run` that a logger takes. ``LightningCLI`` reads these types to parse its configuration."""

    experiment: str | None
    key: str | int | None
    params: Any
    tags: Mapping[str, Any] | None
    parent: Any
    fork_from: Any
    step: int | None
    reopen: bool
    attempt: str | int | None
    mask_secrets: bool
    capture_output: bool
    endpoints: str | None
    artifacts: Any
    storage_options: Mapping[str, Any] | None
    offline: bool | None
    disabled: bool
    reclaim: bool
    machine: bool
    ttl_s: float
    exit_timeout_s: float | None
    prefix: str


class TrainerRun:
    """One process's view of the run. Rank 0 owns the run; another rank joins it only on demand.

    Args:
        checkpoints, keep: the model that receives the checkpoints, and how many of them stay.
        options: for `start_run`.
        fork: a training from another run's checkpoint never continues that run.
    """

    def __init__(
        self, checkpoints: str | None, keep: int | None, options: Mapping[str, Any], *, fork: bool = False
    ) -> None:
        inspect.signature(start_run).bind(**options)  # a misspelled option fails now, and not after the setup
        if "resume" in options or "rank" in options:
            raise InvalidValue("the trainer supplies the rank, and key= or a checkpoint names the run to continue")
        if keep is not None and checkpoints is None:
            raise InvalidValue("keep= counts stored checkpoints, so it needs checkpoints='MODEL-NAME'")
        self.checkpoints = None if checkpoints is None else validate_artifact_name(checkpoints)
        self._keep = None if keep is None else validate_retention(keep, None)
        self.options = dict(options)
        source = self.options.pop("fork_from", None)
        self._named_source = None if source is None else _describe_fork(source, self.options.get("step") or 0)
        self._source = self._named_source
        """The run that the next attempt forks, if it creates a run; with `_is_adopted`, the one that it continues."""
        self._fallback: Fork | None = None
        """Replaces the checkpoint's run if that is live or complete. Set until the store has decided."""
        self._forks = fork or source is not None
        key = self.options.pop("key", None)
        self._own_key = None if key is None else validate_label("the key of a run", key)
        self._folds = None if self._own_key is None else FoldCounter(self._own_key, options)
        self._identity = {"key": self._own_key or uuid.uuid4().hex, "experiment": self.options.pop("experiment", None)}
        self._evaluation: Evaluation | None = None
        """While set, it receives what is logged."""
        self._is_copy = False
        self.rank = 0
        self._run: SyncRun | None = None
        self._last_run: SyncRun | None = None
        self._early_run: SyncRun | None = None
        """What the program got before a checkpoint named the run. It stands for that run once it has started."""
        self._trainings = 0
        self._has_begun = False
        self._is_adopted = False
        """The identity is that of a checkpoint, and this process has not started that run yet."""
        self._creator_pid = 0
        """The process that found the run without steps, so that they are all its own."""
        self._found_unfinished = False
        """The key named a run that an earlier job has trained and has not completed."""
        self._replay = Replay() if self._own_key else None
        """What is logged before the first training."""
        self._step = 0
        self._logged: dict[str, Any] = {}
        """The values at `_step`."""
        self._report = WorkerReport(uuid.uuid4().hex)
        self._last_report: dict[str, Any] | None = None
        self._has_worker_run = False
        """A worker's copy of this object has started the run."""

    def __getstate__(self) -> dict[str, Any]:
        """A spawned process starts or joins the run itself."""
        runs = dict.fromkeys(("_run", "_last_run", "_early_run", "_evaluation"))
        return vars(self) | runs | {"_identity": self.identity, "_is_copy": True}

    def report_to_parent(self, *, has_trained: bool = False) -> None:
        """In a worker, pass the run and the finished trainings on to the process that has copied this object."""
        if self._is_unused:
            return
        self._last_report = {
            "identity": self.identity,
            "trainings": self._trainings,
            "has_begun": self._has_begun,
            "is_creator": self._creator_pid == os.getpid(),
        }
        self._report.write(self._last_report)
        if self._folds and has_trained:
            self._folds.report()

    def follow_workers(self) -> None:
        """Continue from where the last worker's `report_to_parent` has left off."""
        report = self._report.read()
        if report is None or report == self._last_report:
            return
        if report["identity"]["key"] != self._identity["key"]:
            with suppress(RunLost):  # a worker has continued it
                self.finish()
            if self._last_run is not None:
                self._last_run._reopen, self._last_run = None, None
        self._last_report, self._has_worker_run = report, True
        self._identity, self._trainings, self._has_begun = report["identity"], report["trainings"], report["has_begun"]
        self._creator_pid = os.getpid() if report["is_creator"] else 0
        self.options.pop("step", None)

    @property
    def identity(self) -> dict[str, Any]:
        """What checkpoints carry: ``key``, ``experiment``, ``fold``, the external id ``run`` and the attempt ``spool``.

        Until the run starts, the key moves past the folds that other loggers finish.
        """
        if self._folds and self._is_unused and not self.options.get("reopen") and self._folds.next() > self._fold:
            self._identity = self._identity | self._folds.identify(self._folds.next())
        if self._run is not None and self._run.is_owner:
            self._follow(self._run)
        return self._identity

    @identity.setter
    def identity(self, identity: dict[str, Any]) -> None:
        self._identity = identity

    def _follow(self, run: SyncRun) -> None:
        """Take the identity from an owned run. It may have become a fork when it reached the store."""
        header = run._started._role.header
        assert header.begin is not None
        if header.id:
            self._fallback = None
        key = header.begin.tags.get(KEY_TAG, self._identity["key"])
        self._identity = self._identity | {"key": key, "run": run.mlflow_id, "spool": header.key}

    @property
    def _fold(self) -> int:
        return int(self._identity.get("fold", 1))

    @property
    def _is_unused(self) -> bool:
        return self._run is None and not self._had_run and not self._has_begun

    @property
    def _had_run(self) -> bool:
        return self._last_run is not None or self._has_worker_run

    @property
    def is_terminated(self) -> bool:
        """True if the live run's owner has received SIGTERM."""
        owner = _owner(self._run)
        return owner is not None and owner.terminated

    @property
    def has_training(self) -> bool:
        """True if the live run may have the parameters of a training, this job's or an earlier one's."""
        is_reopened = bool(self._own_key and self.options.get("reopen")) and self._creator_pid != os.getpid()
        return self._has_begun or self._found_unfinished or is_reopened

    @property
    def run(self) -> SyncRun:
        """The live run, or else the last one. If there is none, it is started."""
        return self._run or self._last_run or self.live_run()

    def live_run(self) -> SyncRun:
        """Return the run, and start or reopen it if need be. No points are hidden, unless the options name a step."""
        if self._evaluation is not None:
            return self._evaluation.run
        if self._run is None or self._run._started.ended:
            self.finish()
            # A spawned process cannot know whether an earlier one has completed the run.
            is_spawned = multiprocessing.parent_process() is not None and not self._is_adopted
            self._run = self._start(self.options.pop("step", None), reopen=is_spawned)
            if (started := self._run._started)._next_step == 0 and not started._relative_steps:
                self._creator_pid = os.getpid()
            elif self._own_key and not (self._had_run or is_spawned or self.options.get("reopen")):
                self._found_unfinished = started._next_step > 1  # an evaluation alone logs at step 0
        return self._run

    def select(self, saved: object, *, resumes: bool, step: int = 0) -> None:
        """Choose the run of the next training, given the `identity` in its checkpoint, if any, and that one's step."""
        source = _parse_identity(saved)
        chosen, is_adopted = self._choose(source, resumes=resumes)
        self._source, self._is_adopted = self._named_source, is_adopted or self._is_adopted
        if source is not None and self._source is None and (is_adopted or source["key"] != chosen["key"]):
            self._source = _fork_of(source, step)
        if chosen["key"] != self.identity["key"]:
            self.finish()
            self.identity, self._is_adopted, self._fallback = chosen, is_adopted, None
            if self._last_run is not None:
                self._last_run._reopen = None
                if self._is_adopted and not self._has_begun and not self.rank:
                    self._early_run = self._last_run
                    logger.warning(
                        "the run %s was started before the checkpoint named the run to continue. It stays as a "
                        "separate run, with what was logged so far. To avoid that, pass key=, or do not use the run "
                        "before the training",
                        self._early_run.ref,
                    )
            self._last_run, self._has_worker_run, self._logged = None, False, {}

    def _choose(self, saved: dict[str, Any] | None, *, resumes: bool) -> tuple[dict[str, Any], bool]:
        """Return the identity of the next training, and whether only its checkpoint supplies that."""
        current, folds = self.identity, self._folds
        if folds is None:
            if not resumes and self._has_begun:  # the next fold or trial
                return current | {"key": uuid.uuid4().hex}, False
            if saved is not None and not self._forks and self._may_continue(saved):
                # Once this process has left its own run, another job may have continued it.
                has_left = self._run is None and self._had_run
                return saved, has_left or saved["key"] != current["key"]
            if saved is not None and self._forks and (self._has_begun or self._is_unused):
                return {"key": uuid.uuid4().hex, "experiment": current["experiment"] or saved["experiment"]}, False
        elif self._trainings and (not resumes or (self._forks and saved is not None)):
            first_free = 0 if self.options.get("reopen") else folds.next()
            return current | folds.identify(max(self._trainings + 1, first_free)), False
        elif saved is not None and self._may_continue(saved) and folds.find(saved) > self._fold:
            return current | folds.identify(folds.find(saved)), False  # a requeued job has skipped its finished folds
        return current, False

    def _may_continue(self, saved: Mapping[str, Any]) -> bool:
        """Return True unless the options name another run than the one that wrote a checkpoint."""
        experiment = self._identity["experiment"]
        if self._folds is not None:
            return experiment == saved["experiment"] and bool(self._folds.find(saved))
        return self._named_source is None and experiment in {None, saved["experiment"]}

    def select_trial(self) -> None:
        """Give a trial a run of its own, also if a search has copied the logger into several processes."""
        if self._is_copy and self._is_unused:
            if self._own_key:
                raise InvalidValue("these trials run in separate processes and would share one run. Leave out key=")
            self.identity = self.identity | {"key": uuid.uuid4().hex}

    def expect_checkpoint(self) -> None:
        """Keep the evaluation of a checkpoint from taking over the key's run, should `select_evaluation` not apply."""
        if self._own_key and self._is_unused and multiprocessing.parent_process() is None:
            run = external_id_for(self.identity["experiment"] or "default", self.identity["key"])
            self._source, self._is_adopted = _fork_of({"run": run}, 0), True

    def select_evaluation(self, saved: object, step: int) -> bool:
        """Log to the run that wrote a checkpoint, unless this logger has a run of its own. Returns True if it does."""
        source = _parse_identity(saved)
        if source is not None and self._is_unused and self._may_continue(source):
            options = self.options | ({"capture_output": False, "params": None, "tags": None} if self.rank else {})
            self._evaluation, self._logged = join_evaluation(source["run"], step, options), {}
        return self._evaluation is not None

    def leave_evaluation(self) -> None:
        """Undo `expect_checkpoint` and `select_evaluation`, before the trainer's next call."""
        if self._own_key:
            self._source, self._is_adopted, self._fallback = self._named_source, False, None
        if self._evaluation is not None:
            self._evaluation, self._logged = None, {}

    def begin_training(self, step: int, logged: Mapping[str, Any] | None = None, params: Sequence[object] = ()) -> None:
        """Start rank 0's attempt, which repeats the steps from ``step`` on. ``logged`` is the step before it.

        The attempt starts with ``params``, by which the store tells another training with this key from a restart.
        """
        if self._folds:
            self._folds.begin(self.identity.get("fold", 1))
        is_first, self._has_begun = not self._has_begun, True
        replay, self._replay, self._found_unfinished = self._replay, None, False
        if self.rank:
            return
        is_new = self._own_key is None or (is_first and self._creator_pid == os.getpid())
        if step and self._source is not None:
            self._source = replace(self._source, step=step)
        # A run that the program has used before its training was created without the link.
        unlinked = self._source if is_first and self._creator_pid == os.getpid() and not self._is_adopted else None
        if not step and is_new and not self._is_adopted:
            self.live_run()  # there is no earlier attempt, so what was logged before the training stays
        else:
            self._restart(step, logged, None if step else replay, params)
        if unlinked is not None and isinstance(unlinked.source, str):
            self.run.set_tags({SOURCE_TAG: unlinked.source, STEP_TAG: unlinked.step})
        self._source = None
        for each in params:
            self.log_params(each)
        if owner := _owner(self._run):
            owner.unfinished, owner.recorder.replay = Failure(End(FAILED, UNFINISHED)), None

    def _restart(
        self, step: int, logged: Mapping[str, Any] | None, replay: Replay | None, params: Sequence[object]
    ) -> None:
        self.finish(asyncio.CancelledError("the training restarts the run at its own step"))
        first = self.options.pop("step", step)
        self._run = self._start(first, params=_merge_params(self.options.get("params"), params))
        if replay is not None and first == 0:
            self._run._started._recorder.repeat(replay)
        else:
            self._step, self._logged = step - 1, dict(logged or {})

    def count_training(self) -> None:
        """Note that a training will not be retried, so that the next one from step 0 gets another run."""
        self._trainings += 1
        if self._folds:
            self._folds.finish(self._fold)

    def end_training(self) -> None:
        """Note that a training has finished, unless SIGTERM has stopped it early."""
        if self.is_terminated:
            return
        self.count_training()
        self._found_unfinished = False
        if owner := _owner(self._run):
            owner.unfinished = None

    def end_evaluation(self) -> None:
        """End the run after an evaluation. One whose training has not finished stays resumable."""
        if self._found_unfinished and (owner := _owner(self._run)):
            owner.unfinished = Failure(End(CANCELED, UNFINISHED))
        self.finish()

    def _start(self, step: int | None, *, reopen: bool = False, **overrides: Any) -> SyncRun:
        """Start an attempt. All those of one run share a `SyncRun`, which reopens a complete run for logging."""
        run, last = self._start_attempt(step, reopen, overrides), self._last_run
        if last is not None:
            if (before := _owner(last)) and (owner := _owner(run)):
                owner.unfinished = before.unfinished
            run = last._continue_as(run)
        elif self._early_run is not None:
            run, self._early_run = self._early_run._continue_as(run), None
        if owner := _owner(run):
            owner.recorder.replay = self._replay
        run._reopen = self.live_run
        return run

    def _start_attempt(self, step: int | None, reopen: bool, overrides: dict[str, Any]) -> SyncRun:
        options: dict[str, Any] = self.options | overrides | {"rank": self.rank, "step": step}
        is_adopted, self._is_adopted = self._is_adopted, False
        is_own = self._had_run or not (self._own_key or is_adopted)
        options["reopen"] = reopen or is_own or options.get("reopen", False)
        if self._source is not None and is_adopted and self._fallback is None:
            self._fallback = replace(
                self._source,
                fallback_key=uuid.uuid4().hex,
                wait_s=options.get("ttl_s", TTL_S),
                reopen=options["reopen"],
            )
            self._source = None
        if not self.rank:
            options["fork_from"] = self._fallback or self._source
        try:
            return start_run(**options, key=self.identity["key"], experiment=self.identity["experiment"])
        except WrongState as error:
            if self._own_key and step == 0:
                raise WrongState(f"{error.reason}. For a new training, pass another key instead") from error
            raise

    def log_params(self, params: object) -> None:
        """Log parameters on rank 0, unless the attempt has started with them. Too many must not end the training."""
        if self.rank:
            return
        try:
            if self._evaluation is not None:
                self._evaluation.log_params(params)
                return
            recorder = self.live_run()._for_logging._recorder
            given = validate_params(params, mask_secrets=recorder.config.mask_secrets)
            if not given.items() <= recorder.logged_params.items():
                recorder.params(given)
        except InvalidValue as error:
            logger.warning("the parameters are not stored: %s", error.reason)

    def log_metrics(self, metrics: Mapping[str, Any], step: int | None) -> None:
        """Log numbers on rank 0. Frameworks repeat some, such as the epoch, at one step: those are logged once."""
        if self.rank:
            return
        if step is not None:
            if step != self._step:
                self._step, self._logged = step, {}
            logged = self._logged
            metrics = {name: value for name, value in metrics.items() if not _repeats(logged.get(name), value)}
            logged.update(metrics)
        self.live_run().log_metrics(metrics, step)

    def log_checkpoint(
        self,
        path: str | os.PathLike[str],
        step: int,
        metrics: Mapping[str, Any] | None = None,
        *,
        is_best: bool = False,
        monitor: Mapping[str, str] | None = None,
        curve_step: int | None = None,
    ) -> None:
        """Store a checkpoint as the model's next version, in the background.

        ``keep`` spares the framework's best, and the best by ``monitor``. They differ if a resume has reset the former.
        """
        assert self.checkpoints is not None
        properties = {"step": step}
        # A save inside a batch comes before Lightning counts that batch, so a difference of 1 is the same step.
        if curve_step is not None and step > curve_step + 1:
            properties[CURVE_STEP_PROPERTY] = curve_step
        try:
            self.live_run().log_model(
                path,
                self.checkpoints,
                properties=properties,
                step=step,
                metrics=None if metrics is None else FinalMetrics(metrics),
                best=is_best,
                keep=self._keep,
                keep_best=monitor if self._keep else None,
                background=True,
            )
        except InvalidValue as error:
            logger.warning("the checkpoint of step %d is not stored: %s", step, error.reason)

    def fail(self, error: BaseException) -> None:
        """End the run with an error. A process that has not started or joined it does so, to leave its traceback."""
        if is_pruned(error):
            self.count_training()
        if self._run is None and self._evaluation is None and isinstance(error, Exception):
            overrides: dict[str, Any] = {"exit_timeout_s": FAILURE_TIMEOUT_S} if self.rank else {}
            try:
                self._run = self._start(None, **overrides)
            except (WrongState, RunLost, InvalidValue) as problem:  # the training's own error matters more
                logger.warning("the failure was not recorded: %s", problem.reason)
        self.finish(error)

    def finish(self, error: BaseException | None = None) -> None:
        """End the run, or on another rank leave it."""
        if self._evaluation is not None:
            self._evaluation.finish()
        if (run := self._run) is not None:
            self._run, self._last_run = None, run
            # After a failure, a requeued job may have the run, and logging must not take it from that job.
            reopen, run._reopen = run._reopen, None
            run._end(error)
            if run.is_owner:
                self._follow(run)
            if error is None and not ((owner := _owner(run)) and owner.unfinished):
                run._reopen = reopen
                if self._folds and run.is_owner:
                    self._folds.finish(self._fold)


def _parse_identity(saved: object) -> dict[str, Any] | None:
    """Return the `TrainerRun.identity` of a checkpoint's entry, or None if another logger has written it."""
    if isinstance(saved, Mapping) and saved.get("key") is not None:
        first_with_key = external_id_for(saved.get("experiment") or "default", saved["key"])
        return {"experiment": None, "run": first_with_key, **saved}
    return None


def _fork_of(identity: Mapping[str, Any], step: int) -> Fork:
    """Describe a fork of a checkpoint's run, which this store may lack."""
    return Fork(source=identity["run"], step=step, spool=identity.get("spool", ""), required=False)


def _merge_params(own: object, others: Sequence[object]) -> dict[str, Any]:
    """Add a framework's parameters to the logger's own, as far as they are valid. `log_params` reports the rest."""
    merged = validate_params(own, mask_secrets=False)
    for each in others:
        with suppress(InvalidValue):
            extended = merged | flatten(each)[0]
            if len(extended) <= PARAMS_MAX:
                merged = extended
    return merged


def _owner(run: SyncRun | None) -> Owner | None:
    return run._started._owner if run is not None and run.is_owner else None


def _repeats(before: object, value: object) -> bool:
    return isinstance(value, int | float) and isinstance(before, int | float) and before == value
