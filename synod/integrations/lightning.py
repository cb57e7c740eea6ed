"""A logger for Lightning. Needs ``lightning`` or ``pytorch_lightning``, version 2."""

from __future__ import annotations

import asyncio
import os
import re
import sys
import warnings
from collections.abc import Mapping
from contextlib import suppress
from importlib.util import find_spec
from types import SimpleNamespace
from typing import Any, Unpack

import fsspec

from synod.integrations.lightning_checkpoints import CheckpointQueue
from synod.integrations.trainer_run import CHECKPOINT_ENTRY, RunOptions, TrainerRun
from synod.metadata import SyncRun

if "lightning" not in sys.modules and ("pytorch_lightning" in sys.modules or not find_spec("lightning")):
    import pytorch_lightning as pl
else:
    import lightning.pytorch as pl

# Under ``fast_dev_run`` and in a tuner, a module's ``self.logger`` is this stand-in, whose experiment does nothing.
pl.loggers.logger.DummyLogger.run = pl.loggers.logger.DummyLogger.experiment


class SynodLogger(pl.loggers.Logger):  # type: ignore[misc]
    """Tracks a Lightning training: ``Trainer(logger=SynodLogger(experiment="mnist"))``.

    Rank 0 logs the hyperparameters and metrics. Another rank adds its traceback if it fails. The run ends with each
    ``fit``, ``validate`` or ``test``, and a later one reopens it. If it is complete, so does logging to `run`, until
    `SyncRun.finish` or the end of the process. Another ``fit`` from step 0 starts a new run.

    ``fit(ckpt_path=...)`` continues the run with ``key``, or else the run that wrote the checkpoint, and hides the
    points of the steps that it repeats. If the checkpoint's run is complete, is in another experiment, or is still
    running after a wait of ``ttl_s``, a fork of it starts.
    If the run with ``key`` is complete, ``fit`` raises `WrongState`. ``reopen=True`` continues a complete run.

    In a logger without a run, ``test(ckpt_path=...)``, ``validate`` and ``predict`` log to the checkpoint's run at
    the checkpoint's step. They leave its state alone, and store differing parameters as ``evaluation.*``. With another
    name, key or experiment, or without the store, they get a run of their own.

    With Fabric, which has no trainer, pass ``key`` and ``step`` to resume; the run ends with the process.

    Args:
        name: the run's name.
        checkpoints: the name of a model. Each checkpoint of a ``ModelCheckpoint`` becomes its next version.
        keep: purge all but this many of the run's checkpoints, the latest. The best one of each
            ``ModelCheckpoint`` with a ``monitor`` stays too, and so do those that a resume has cut off.
        save_dir: replaces the trainer's ``default_root_dir`` for checkpoints, profiles and ``LightningCLI``'s file.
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
        save_dir: str | os.PathLike[str] | None = None,
        **options: Unpack[RunOptions],
    ) -> None:
        super().__init__()
        self._tracker = TrainerRun(checkpoints, keep, {"name": name, **options}, fork=fork)
        self._hooks = _Hooks(self, self._tracker)
        self._save_dir = None if save_dir is None else os.fspath(save_dir)

    @property
    def name(self) -> str:
        """The experiment. Lightning's default directory for checkpoints is ``NAME/VERSION/checkpoints``."""
        return _directory_name(self._hooks.identity()["experiment"] or "default")

    @property
    def version(self) -> str:
        """The run's key."""
        return _directory_name(self._hooks.identity()["key"])

    @property
    def save_dir(self) -> str | None:
        """The directory above ``NAME/VERSION``; None for the trainer's ``default_root_dir``."""
        # `Trainer.log_dir` reads this too, and needs the run's own directory: ``LightningCLI`` overwrites no file.
        caller = sys._getframe(1)
        if caller.f_code is not pl.Trainer.log_dir.fget.__code__:
            return self._save_dir
        trainer = caller.f_locals["self"]
        directory = self._run_directory(trainer)
        # A program expects that the directory exists. The trainer itself asks in every call, and seldom writes there.
        is_for_program = sys._getframe(2).f_globals.get("__name__") != pl.Trainer.__module__
        if is_for_program and trainer.is_global_zero and "://" not in directory:
            with suppress(OSError):
                os.makedirs(directory, exist_ok=True)
        return directory

    def _run_directory(self, trainer: Any) -> str:
        return os.path.join(self._save_dir or trainer.default_root_dir, self.name, self.version)

    @property
    def run(self) -> SyncRun:
        """The run, for images, files and tags. On another rank than 0, reading this joins the run as a worker."""
        tracker = self._hooks.tracker()
        return tracker.live_run() if self._hooks.is_running and not tracker.rank else tracker.run

    @property
    def experiment(self) -> SyncRun | None:
        """Lightning's name for `run`."""
        # Lightning reads this before each setup, and gives a logger no other way to its trainer. Only the trainer knows
        # the checkpoint and the step at which it resumes.
        caller = sys._getframe(1)
        if caller.f_globals.get("__name__") == f"{pl.__name__}.trainer.call":
            self._hooks.attach(caller.f_locals["trainer"], sys._getframe(2).f_locals.get("ckpt_path"))
            return None
        return self.run

    def log_hyperparams(self, params: Any, *args: Any, **kwargs: Any) -> None:
        """Log parameters, as `SyncRun.log_params` does."""
        self._hooks.log_params(params)

    def log_metrics(self, metrics: Mapping[str, float], step: int | None = None) -> None:
        """Log numbers, as `SyncRun.log_metrics` does."""
        if self._tracker.checkpoints and sys._getframe(1).f_globals.get("__name__", "").endswith("fabric.fabric"):
            warnings.warn("Fabric reports no checkpoints: store them with logger.run.log_model()", stacklevel=2)
        self._hooks.log_metrics(metrics, step)

    def after_save_checkpoint(self, checkpoint_callback: Any) -> None:
        """Store the checkpoint, if ``checkpoints`` names a model."""
        self._hooks.note_checkpoint(checkpoint_callback)

    def save(self) -> None:
        """Do nothing: what is logged goes to the spool at once, and a checkpoint before the next batch."""

    def finalize(self, status: str) -> None:
        """End the run, if ``status`` is ``success`` or ``failed``. Before Slurm requeues a job, it is neither."""
        if status in {"success", "failed"}:
            self._hooks.end((sys.exception() or RuntimeError("the trainer failed")) if status == "failed" else None)


class _Hooks(pl.Callback):  # type: ignore[misc]
    """Follows the trainer for a logger. A resumed fit starts its run at the first batch, whose step is certain."""

    def __init__(self, logger: SynodLogger, tracker: TrainerRun) -> None:
        self._logger, self._tracker = logger, tracker
        self._trainer: Any = None
        self.is_running = self._is_fitting = self._is_waiting = False
        self._early_params: list[Any] = []
        self._early_metrics: list[tuple[Mapping[str, float], int | None]] = []
        """What was logged while `_is_waiting` for the first batch."""
        self._checkpoints: CheckpointQueue | None = None
        self._evaluated_step: int | None = None
        """The step of the checkpoint whose run receives the evaluation."""

    def attach(self, trainer: Any, checkpoint_path: object) -> None:
        self._trainer, self.is_running, self._evaluated_step = trainer, True, None
        self._tracker.follow_workers()
        self._tracker.leave_evaluation()
        self._checkpoints = CheckpointQueue(trainer, self._tracker) if self._tracker.checkpoints else None
        self._is_fitting = self._is_waiting = trainer.state.fn == "fit"
        if checkpoint_path and not self._is_fitting:
            self._tracker.expect_checkpoint()
        if self not in trainer.callbacks:
            trainer.callbacks.insert(0, self)
        self._share_identity()
        if trainer.logger is self._logger and trainer.is_global_zero:
            _number_config_file(trainer, self._logger._run_directory(trainer))

    def identity(self) -> dict[str, Any]:
        if not self.is_running:
            self._tracker.follow_workers()
        return self._tracker.identity

    def _report_to_parent(self, *, has_trained: bool = False) -> None:
        launcher = self._trainer.strategy.launcher
        if isinstance(launcher, pl.strategies.launchers._MultiProcessingLauncher) and not self._trainer.local_rank:
            self._tracker.report_to_parent(has_trained=has_trained)

    def tracker(self) -> TrainerRun:
        if not self.is_running:
            self._tracker.follow_workers()
        self._tracker.rank = self._trainer.global_rank if self._trainer else pl.utilities.rank_zero_only.rank
        return self._tracker

    def _share_identity(self) -> None:
        self._tracker.identity = self._trainer.strategy.broadcast(self._tracker.identity)

    def on_save_checkpoint(self, _trainer: Any, _module: Any, checkpoint: dict[str, Any]) -> None:
        checkpoint[CHECKPOINT_ENTRY] = dict(self._tracker.identity)

    def on_load_checkpoint(self, _trainer: Any, _module: Any, checkpoint: Mapping[str, Any]) -> None:
        progress = checkpoint.get("loops", {}).get("fit_loop", {}).get("epoch_loop.state_dict", {})
        step = progress.get("_batches_that_stepped", checkpoint.get("global_step", 0))
        saved = checkpoint.get(CHECKPOINT_ENTRY)
        if self._is_waiting and self._is_logging():
            self.tracker().select(saved, resumes=True, step=step)
            if self._checkpoints is not None and self._trainer.is_global_zero:
                self._checkpoints.recover(str(self._trainer.ckpt_path), checkpoint.get("global_step", 0), step)
        elif self.is_running and not self._is_fitting and self.tracker().select_evaluation(saved, step):
            self._evaluated_step = step

    def on_fit_start(self, trainer: Any, module: Any) -> None:
        may_resume = trainer.ckpt_path or trainer.global_step or trainer.strategy.restore_checkpoint_after_setup
        if self._is_waiting and self._is_logging() and not may_resume:
            if getattr(trainer, "enable_autolog_hparams", True):  # the trainer logs them only after this hook
                view = SimpleNamespace(loggers=[self._logger], lightning_module=module, datamodule=trainer.datamodule)
                pl.loggers.utilities._log_hyperparams(view)
            self._begin(0)

    def on_train_batch_start(self, trainer: Any, *_: Any) -> None:
        if self._is_waiting and self._is_logging():
            self._begin(trainer.fit_loop.epoch_loop._batches_that_stepped)  # the step that loggers receive
        self._store_checkpoint()

    def _store_checkpoint(self, *_: Any) -> None:
        if self._checkpoints is not None and not self._is_waiting:
            self._checkpoints.store()

    on_train_epoch_start = on_train_end = _store_checkpoint

    def _is_logging(self) -> bool:
        """Return False while a tuner has replaced the loggers, and throughout a fit that only serves a ``Tuner``."""
        finders = (pl.callbacks.LearningRateFinder, pl.callbacks.BatchSizeFinder)
        only_tunes = any(isinstance(each, finders) and each._early_exit for each in self._trainer.callbacks)
        return self._logger in self._trainer.loggers and not only_tunes

    def _begin(self, step: int) -> None:
        self._is_waiting = False
        if not step and not self._trainer.ckpt_path:
            self.tracker().select(None, resumes=False)
        params, metrics, self._early_params, self._early_metrics = self._early_params, self._early_metrics, [], []
        self.tracker().begin_training(step, params=params)
        self._share_identity()
        self._report_to_parent()
        for values, at in metrics:
            if at is None or at >= step:  # the earlier attempt has logged the others
                self.log_metrics(values, at)

    def log_params(self, params: Any) -> None:
        if self._is_waiting:
            self._early_params.append(params)
        else:
            self.tracker().log_params(params)

    def log_metrics(self, metrics: Mapping[str, float], step: int | None) -> None:
        if self._is_waiting:
            self._early_metrics.append((metrics, step))
            if self._checkpoints is not None and self._checkpoints.has_pending:
                self._checkpoints.note_metrics(metrics)
            return
        if self._evaluated_step is not None and "epoch" in metrics:
            # The trainer has added its own epoch and step, which an evaluation does not restore.
            metrics, step = {name: metrics[name] for name in metrics if name != "epoch"}, self._evaluated_step
        self.tracker().log_metrics(metrics, step)
        if self._checkpoints is not None:
            self._checkpoints.note_metrics(metrics)

    def note_checkpoint(self, callback: Any) -> None:
        if self._checkpoints is not None and (self._checkpoints.has_pending or not self._is_waiting):
            self._checkpoints.add(callback)

    def end(self, error: BaseException | None) -> None:
        tracker, has_trained = self.tracker(), self._is_fitting and not self._is_waiting
        has_evaluated = self.is_running and not self._is_fitting
        if error is None and self._is_waiting and self._trainer.ckpt_path and self._is_logging() and not tracker.rank:
            tracker.live_run()  # the job was killed between its last checkpoint and its end
            has_trained = True
        if self._checkpoints is not None and has_trained:
            self._checkpoints.store()
            self._checkpoints.wait()
        self.is_running = self._is_fitting = self._is_waiting = False
        self._early_params, self._early_metrics = [], []
        if error is None and has_evaluated:
            tracker.end_evaluation()
            self._report_to_parent()
        elif error is None and has_trained:
            tracker.end_training()
            tracker.finish()
            self._report_to_parent(has_trained=True)
        elif error is None:
            tracker.finish()
        elif isinstance(error, pl.utilities.exceptions.SIGTERMException):  # a `SystemExit` with the status of success
            tracker.finish(asyncio.CancelledError("Lightning has stopped the training"))
        else:
            tracker.fail(error)


def _number_config_file(trainer: Any, directory: str) -> None:
    """Give ``LightningCLI`` a free name for its configuration. A requeued job finds the earlier attempt's file."""
    saver = getattr(sys.modules.get(f"{pl.__name__}.cli"), "SaveConfigCallback", ())
    for callback in trainer.callbacks:
        if isinstance(callback, saver) and not (callback.overwrite or callback.already_saved):
            system, path = fsspec.core.url_to_fs(directory)
            (stem, extension), number = os.path.splitext(callback.config_filename), 1
            while system.exists(f"{path}/{callback.config_filename}"):
                number += 1
                callback.config_filename = f"{stem}-{number}{extension}"


def _directory_name(name: str) -> str:
    return re.sub(r"[^\w=,+-]", "_", name)
