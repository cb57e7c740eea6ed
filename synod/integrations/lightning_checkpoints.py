"""Stores Lightning's checkpoints as versions of a model: one for each step, once it is written and measured.

A validation may lie in between. Until the spool has a local checkpoint, a marker file beside it says so, and a job that
resumes from it after a kill stores it.
"""

from __future__ import annotations

import json
import tempfile
from collections.abc import Mapping
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

import fsspec

from synod.integrations.trainer_run import TrainerRun
from synod.metadata.tracking.settings import logger


class _Checkpoint(NamedTuple):
    path: str
    step: int
    metrics: dict[str, Any]
    is_best: bool = False
    files: tuple[str, ...] = ()
    """The local files of this step, each of which has a marker."""
    recovered_key: str | None = None
    """The key of the killed job's run. A fork of that run does not store the checkpoint."""
    curve_step: int | None = None
    """The step that loggers received then. With several optimizers, ``step`` is a multiple of it."""


class CheckpointQueue:
    """The checkpoints of one call of a trainer. Lightning saves a step before it logs it, so `store` comes later."""

    def __init__(self, trainer: Any, tracker: TrainerRun) -> None:
        self._trainer, self._tracker = trainer, tracker
        self._monitors = [each for each in trainer.checkpoint_callbacks if getattr(each, "monitor", None)]
        """``keep`` spares the best checkpoint of each. That of the first is also marked as the run's best."""
        self._step = self._stored_step = -1
        self._metrics: dict[str, Any] = {}
        """What was logged at `_step`. The trainer's ``callback_metrics`` also has values of earlier weights."""
        self._pending: _Checkpoint | None = None
        self._copy: Future[None] | None = None

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"_copy": None}

    @property
    def has_pending(self) -> bool:
        """True if a checkpoint waits for `store`."""
        return self._pending is not None

    def recover(self, path: str, step: int, curve_step: int) -> None:
        """Queue the checkpoint from which the trainer resumes, if the job that wrote it has not stored it."""
        with suppress(OSError, ValueError):
            key, marked_step, metrics, is_best, files = json.loads(_marker_of(path).read_text())
            if marked_step == step:
                self._step, self._metrics = step, metrics
                self._pending = _Checkpoint(path, step, metrics, is_best, (path, *files), key, curve_step)

    def _write_markers(self) -> None:
        if self._pending is None or self._pending.step != self._step or self._pending.recovered_key:
            return
        _, step, metrics, is_best, files, *_ = self._pending
        numbers = {name: value for name, value in metrics.items() if isinstance(value, int | float)}
        content = json.dumps([self._tracker.identity["key"], step, numbers, is_best, files])
        for file in files:
            with suppress(OSError):  # an asynchronous writer may not have created the directory yet
                _marker_of(file).write_text(content)

    def note_metrics(self, metrics: Mapping[str, Any]) -> None:
        """Keep values for a checkpoint of the current step."""
        if self._trainer.global_step != self._step:
            self._step, self._metrics = self._trainer.global_step, {}
        has_new_names = not metrics.keys() <= self._metrics.keys()
        self._metrics.update(metrics)
        if has_new_names:
            self._write_markers()

    def add(self, callback: Any) -> None:
        """Note what a ``ModelCheckpoint`` has just saved."""
        self.wait()  # the callback deletes its previous file next
        path, step = callback._last_checkpoint_saved, self._trainer.global_step
        if step == self._stored_step:
            return
        self.note_metrics({"epoch": self._trainer.current_epoch})
        if path in callback.best_k_models:
            self._metrics.setdefault(callback.monitor, float(callback.best_k_models[path]))
        curve_step = self._trainer.fit_loop.epoch_loop._batches_that_stepped
        self._pending = self._pending or _Checkpoint(path, step, self._metrics, curve_step=curve_step)
        if self._monitors and self._monitors[0].best_model_path == path:
            self._pending = self._pending._replace(is_best=True)
        if "://" not in path:
            self._pending = self._pending._replace(files=(*self._pending.files, path))
        self._write_markers()

    def store(self) -> None:
        """Hand the last checkpoint to the spool, if there is a new one."""
        if self._pending is None:
            return
        checkpoint, self._pending = self._pending._replace(metrics=dict(self._pending.metrics)), None
        if checkpoint.recovered_key not in {None, self._tracker.identity["key"]}:
            return
        self._stored_step = checkpoint.step
        writer = self._trainer.strategy.checkpoint_io
        while writer is not None and not hasattr(writer, "_executor"):
            writer = getattr(writer, "checkpoint_io", None)
        if writer is None or writer._executor is None:
            self._copy_to_spool(checkpoint, writer)
        else:  # `AsyncCheckpointIO` has one thread, so the copy follows this write and precedes the next
            self._copy = writer._executor.submit(self._copy_to_spool, checkpoint, writer)

    def wait(self) -> None:
        """Wait until the spool has what `store` has handed over."""
        copy, self._copy = self._copy, None
        if copy is not None:
            copy.result()

    def _copy_to_spool(self, checkpoint: _Checkpoint, writer: Any) -> None:
        path, step, metrics, is_best, files, _, curve_step = checkpoint
        monitors = {each.monitor: each.mode for each in self._monitors}
        log = partial(self._tracker.log_checkpoint, is_best=is_best, monitor=monitors, curve_step=curve_step)
        if getattr(writer, "_error", None) is not None:  # the path may still hold an earlier step
            logger.warning("the checkpoint of step %d is not stored, because Lightning could not write it", step)
        elif "://" not in path:
            log(path, step, metrics)
        else:
            with tempfile.TemporaryDirectory(prefix="synod-") as scratch:
                local = Path(scratch, PurePosixPath(path).name)
                try:
                    _download(path, local)
                except Exception as error:  # noqa: BLE001 - each driver has its own errors; none may end a training
                    logger.warning("the checkpoint of step %d is not stored: %r", step, error)
                else:
                    log(local, step, metrics)
        for file in files:
            with suppress(OSError):
                _marker_of(file).unlink()


def _marker_of(checkpoint: str) -> Path:
    path = Path(checkpoint).resolve()  # ``last.ckpt`` may be a link
    return path.with_name(f".{path.name}.synod")


def _download(url: str, target: Path) -> None:
    """Copy a file, or the directory of a sharded checkpoint. Its name may look like a glob."""
    system, source = fsspec.core.url_to_fs(url)
    for file in system.find(source):
        local = target / PurePosixPath(file).relative_to(source)
        local.parent.mkdir(parents=True, exist_ok=True)
        system.get_file(file, str(local))
