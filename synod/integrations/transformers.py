"""A callback for Hugging Face's ``Trainer``. Needs ``transformers``."""

from __future__ import annotations

import asyncio
import sys
import traceback
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Unpack

from accelerate.utils import broadcast_object_list, wait_for_everyone
from transformers import Trainer, TrainerCallback

from synod.integrations.trainer_run import CHECKPOINT_ENTRY, RunOptions, TrainerRun
from synod.metadata import SyncRun
from synod.metadata.runs.lifecycle.records import DefaultName

LABEL_MAPS: Final = ("id2label", "label2id")
"""Left out of the parameters, because they have an entry for each class."""

_UNFINISHED: Final[set[SynodCallback]] = set()
"""The callbacks whose training has begun and has not reported its end."""


class SynodCallback(TrainerCallback):  # type: ignore[misc]
    """Tracks a training: ``Trainer(..., callbacks=[SynodCallback(experiment="bert")])``.

    Rank 0 logs the training arguments, the configurations as ``model.*`` and ``peft.*``, and the metrics under the
    trainer's names. Another rank adds its traceback if it fails. The run ends with each ``train``, ``evaluate`` or
    ``predict``, and a later one reopens it. If it is complete, so does logging to `run`, until `SyncRun.finish` or the
    end of the process. Another ``train`` from step 0, such as the next trial, starts a new run. A trial is named
    by ``hp_name``, and ends as ``CANCELED`` if it is pruned.
    The trainer does not report exceptions: after one that the program catches, the run becomes ``FAILED`` at
    `SyncRun.finish` or at the end of the process.

    ``train(resume_from_checkpoint=...)`` continues the run with ``key``, or else the run that wrote the checkpoint, and
    hides the points of the steps that it repeats. If the checkpoint's run is complete, is in another experiment, or is
    still running after a wait of ``ttl_s``, a fork of it starts. If the run with ``key`` is complete, ``train`` raises
    `WrongState`. ``reopen=True`` continues a complete run.

    Args:
        name: the run's name; by default the training argument ``run_name``, or the last part of ``output_dir``.
        checkpoints: the name of a model. Each checkpoint's directory becomes its next version. With
            ``load_best_model_at_end``, the best one is stored again at the end, unless it is the latest.
        keep: purge all but this many of the run's checkpoints, the latest. The trainer's best one stays too.
        fork: a training from another run's checkpoint always starts a fork: a new run that is linked to that one.
        options: those of `synod.start_run`, such as ``experiment``, ``key``, ``tags`` and ``capture_output``; not
            ``resume`` or ``rank``.
    """

    def __init__(
        self,
        name: str | None = None,
        *,
        checkpoints: str | None = None,
        keep: int | None = None,
        fork: bool = False,
        **options: Unpack[RunOptions],
    ) -> None:
        self._tracker = TrainerRun(checkpoints, keep, {"name": name, **options}, fork=fork)
        self._is_training = self._reports_failure = self._has_params = False
        self._name = name
        self._saved_step: int | None = None

    @property
    def run(self) -> SyncRun:
        """The run, for images, files and tags. On another rank than 0, reading this joins the run as a worker."""
        return self._tracker.run

    def on_init_end(self, args: Any, *_: Any, **__: Any) -> None:
        """Learn the rank and the run's name."""
        self._tracker.rank = args.process_index
        if self._name is None or isinstance(self._name, DefaultName):
            self._name = self._tracker.options["name"] = _name_of(args)

    def on_train_begin(self, args: Any, state: Any, *_: Any, model: Any = None, **__: Any) -> None:
        """Start or resume the run, and log the parameters."""
        self.on_init_end(args)
        tracker, step = self._tracker, state.global_step
        if self._is_training:
            tracker.finish(RuntimeError("the trainer began again before it had finished"))
            if state.is_hyper_param_search:
                tracker.end_training()
        self._is_training, self._saved_step = True, None
        tracker.options["name"] = self._name
        if state.is_hyper_param_search:
            tracker.options["name"] = state.trial_name or self._name
            tracker.select_trial()
        saved = state.stateful_callbacks.get(CHECKPOINT_ENTRY)
        if saved is not None:
            _end_interrupted_training(saved["key"])
        _UNFINISHED.add(self)
        tracker.select(saved, resumes=step > 0)
        params = dict(state.trial_params or {}) | args.to_dict() | _configurations(model)
        # The trainer logs a step before it saves it.
        tracker.begin_training(step and step + 1, _logged_at(state, step), [params])
        (tracker.identity,) = broadcast_object_list([tracker.identity])
        state.stateful_callbacks[CHECKPOINT_ENTRY] = dict(tracker.identity)
        if tracker.rank and not self._reports_failure:
            self._report_uncaught_exceptions()

    def _report_uncaught_exceptions(self) -> None:
        def report(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
            previous(kind, error, trace)
            if self._is_training:
                self._tracker.fail(error)

        previous, sys.excepthook, self._reports_failure = sys.excepthook, report, True

    def on_step_end(self, args: Any, state: Any, *_: Any, **__: Any) -> None:
        """Keep the checkpoints' entry current: a run that has started without the store may become a fork."""
        state.stateful_callbacks[CHECKPOINT_ENTRY] = dict(self._tracker.identity)

    def on_log(self, args: Any, state: Any, *_: Any, logs: Mapping[str, Any] | None = None, **__: Any) -> None:
        """Log the trainer's metrics at its global step."""
        self._tracker.rank = args.process_index
        self._tracker.log_metrics(logs or {}, state.global_step)

    def on_save(self, args: Any, state: Any, *_: Any, **__: Any) -> None:
        """Store the checkpoint, if ``checkpoints`` names a model."""
        if self._tracker.checkpoints is None:
            return
        wait_for_everyone()  # each rank writes its own random state
        if not self._tracker.rank:
            name = f"checkpoint-{state.global_step}"
            trials = [*Path(args.output_dir).glob(f"*/{name}")] if state.is_hyper_param_search else []
            if state.is_hyper_param_search and state.trial_name:
                trials = [Path(args.output_dir, state.trial_name, name)]
            path = max(trials, key=lambda each: each.stat().st_mtime, default=Path(args.output_dir, name))
            self._store_checkpoint(path, state.global_step, state)

    def _store_checkpoint(self, path: Path, step: int, state: Any) -> None:
        is_best = Path(state.best_model_checkpoint or "").name == path.name
        metrics = {name: value for name, value in _logged_at(state, step).items() if isinstance(value, int | float)}
        self._tracker.log_checkpoint(path, step, metrics, is_best=is_best)
        self._saved_step = step

    def on_train_end(self, args: Any, state: Any, *_: Any, **__: Any) -> None:
        """End the run. If the trainer has gone back to its best checkpoint, that becomes the latest version."""
        if not self._is_training:
            return
        self._is_training = False
        _UNFINISHED.discard(self)
        # The trainer raises `TrialPruned` only after this call, and logs no summary of such a trial.
        if state.is_hyper_param_search and "train_runtime" not in _logged_at(state, state.global_step):
            self._tracker.count_training()
            self._tracker.finish(asyncio.CancelledError("the trial was pruned"))
            return
        if self._tracker.checkpoints is not None and not self._tracker.rank:
            self._store_final_checkpoints(args, state)
        self._tracker.end_training()
        self._tracker.finish()

    def _store_final_checkpoints(self, args: Any, state: Any) -> None:
        # No callback reports the checkpoint that SIGTERM triggers, and one more step may follow it.
        if getattr(args, "enable_jit_checkpoint", False) and self._tracker.is_terminated:
            for step in (state.global_step - 1, state.global_step):
                path = Path(args.output_dir, f"checkpoint-{step}")
                if step > (self._saved_step or 0) and path.is_dir():
                    self._store_checkpoint(path, step, state)
        if args.load_best_model_at_end and state.best_model_checkpoint:
            step = int(state.best_model_checkpoint.rpartition("-")[2])
            if step != self._saved_step:
                self._store_checkpoint(Path(state.best_model_checkpoint), step, state)

    def on_prediction_step(self, args: Any, *_: Any, model: Any = None, **__: Any) -> None:
        """Start or reopen the run for an evaluation. Without a training, log the parameters."""
        self.on_init_end(args)
        if not args.process_index:
            self._tracker.live_run()
            if not self._has_params and not self._tracker.has_training:
                self._has_params = True
                self._tracker.log_params(args.to_dict() | _configurations(model))

    def on_evaluate(self, *_: Any, **__: Any) -> None:
        """End the run after an evaluation outside a training."""
        if not self._is_training:
            self._tracker.end_evaluation()

    def on_predict(self, args: Any, state: Any, control: Any, metrics: Mapping[str, Any], **_: Any) -> None:
        """Log the metrics of a prediction, which the trainer does not log."""
        self.on_log(args, state, control, logs=metrics)
        self.on_evaluate()


def _name_of(args: Any) -> str | None:
    """Return ``run_name``, or else the name of the output directory, which may differ between a run's attempts."""
    if args.run_name not in {None, "", args.output_dir}:
        return str(args.run_name)
    directory = Path(args.output_dir or "").resolve().name
    return DefaultName(directory) if directory.isprintable() and directory else None


def _logged_at(state: Any, step: int) -> dict[str, Any]:
    entries = [entry for entry in state.log_history if entry["step"] == step]
    return {name: value for entry in entries for name, value in entry.items() if name != "step"}


def _end_interrupted_training(key: str) -> None:
    """End a checkpoint's run if its training in this process has raised. Until then it looks live, and is forked."""
    for callback in [each for each in [*_UNFINISHED] if each._tracker.identity["key"] == key]:
        frames = (frame for top in sys._current_frames().values() for frame, _ in traceback.walk_stack(top))
        trainers = [frame.f_locals.get("self") for frame in frames if frame.f_code.co_name == "train"]
        if not any(isinstance(each, Trainer) and callback in each.callback_handler.callbacks for each in trainers):
            _UNFINISHED.discard(callback)
            callback._tracker.finish(RuntimeError("the training was interrupted"))


def _configurations(model: Any) -> dict[str, Any]:
    found: dict[str, Any] = {}
    if hasattr(config := getattr(model, "config", None), "to_dict"):
        found["model"] = _without_labels(config.to_dict())  # type: ignore[union-attr]
    if adapters := getattr(model, "peft_config", None):
        found["peft"] = adapters
    return found


def _without_labels(config: Mapping[str, Any]) -> dict[str, Any]:
    return {
        name: _without_labels(value) if isinstance(value, Mapping) else value
        for name, value in config.items()
        if name not in LABEL_MAPS
    }
