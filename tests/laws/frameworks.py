"""Stand-ins for the trainers of Lightning and Transformers, which call the real loggers as those do.

A real trainer takes seconds for an example. The tests marked ``pytorch`` use the real ones.
"""

import functools
import importlib.util
import sys
from types import SimpleNamespace
from unittest import mock

import pytest


def _new_class(name):
    return type(name, (), {})


def _log_hyperparams(trainer):
    trainer.loggers[0].log_hyperparams(trainer.lightning_module.hparams_initial)


_LIGHTNING = SimpleNamespace(
    __name__="lightning.pytorch",
    Callback=_new_class("Callback"),
    strategies=SimpleNamespace(launchers=SimpleNamespace(_MultiProcessingLauncher=_new_class("Launcher"))),
    loggers=SimpleNamespace(
        Logger=_new_class("Logger"), logger=mock.Mock(), utilities=SimpleNamespace(_log_hyperparams=_log_hyperparams)
    ),
    callbacks=SimpleNamespace(
        **{name: _new_class(name) for name in ("LearningRateFinder", "BatchSizeFinder", "ModelCheckpoint")}
    ),
    utilities=SimpleNamespace(
        rank_zero_only=SimpleNamespace(rank=0), exceptions=SimpleNamespace(SIGTERMException=SystemExit)
    ),
)
_MODULES = {
    "lightning": SimpleNamespace(pytorch=_LIGHTNING),
    "lightning.pytorch": _LIGHTNING,
    "transformers": SimpleNamespace(Trainer=_new_class("Trainer"), TrainerCallback=_new_class("TrainerCallback")),
    "accelerate.utils": SimpleNamespace(broadcast_object_list=lambda values: values, wait_for_everyone=lambda: None),
}


def _integration(name):
    """Return a logger's module as a new process finds it, without the folds and trainings of earlier jobs."""
    module = _load(name)
    getattr(module, "_UNFINISHED", set()).clear()
    getattr(sys.modules.get("synod.integrations.folds"), "_FINISHED", {}).clear()
    return module


@functools.cache
def _load(name):
    """Load a private copy of a logger's module, on top of the stand-ins."""
    spec = importlib.util.find_spec(f"synod.integrations.{name}")
    with pytest.MonkeyPatch.context() as patch:
        for each, stand_in in _MODULES.items():
            patch.setitem(sys.modules, each, stand_in)
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
    return module


class LightningFit:
    """One ``Trainer.fit`` from ``step`` on. `checkpoint` is what the logger adds to its checkpoints."""

    def __init__(self, options, params, step, checkpoint):
        logger = self._logger = _integration("lightning").SynodLogger(**options)
        trainer = SimpleNamespace(
            state=SimpleNamespace(fn="fit"),
            callbacks=[],
            datamodule=None,
            checkpoint_callbacks=[],
            logger=logger,
            loggers=[logger],
            default_root_dir="",
            is_global_zero=True,
            global_rank=0,
            global_step=step,
            ckpt_path="last.ckpt" if step else None,
            strategy=SimpleNamespace(
                broadcast=lambda value: value, launcher=None, restore_checkpoint_after_setup=False
            ),
            fit_loop=SimpleNamespace(epoch_loop=SimpleNamespace(_batches_that_stepped=step)),
        )
        # The logger finds its trainer in the frame that reads this property.
        exec("logger.experiment", {"__name__": "lightning.pytorch.trainer.call", "logger": logger, "trainer": trainer})
        (hooks,) = trainer.callbacks
        if step:
            hooks.on_load_checkpoint(trainer, None, checkpoint)
        hooks.on_fit_start(trainer, SimpleNamespace(hparams_initial=params))
        logger.log_hyperparams(params)
        hooks.on_train_batch_start(trainer, None, None, 0)
        self.run, self.checkpoint = logger.run, {}
        hooks.on_save_checkpoint(trainer, None, self.checkpoint)

    def log_metrics(self, values, step):
        self._logger.log_metrics(values, step)

    def finish(self, error):
        self._logger.finalize("failed" if error else "success")


class TransformersTraining:
    """One ``Trainer.train``, with the interface of `LightningFit`."""

    def __init__(self, options, params, step, checkpoint):
        self._callback = _integration("transformers").SynodCallback(**options)
        self.checkpoint = dict(checkpoint) if step else {}
        self._arguments = SimpleNamespace(
            process_index=0, run_name="", output_dir="", load_best_model_at_end=False, to_dict=params.copy
        )
        self._state = SimpleNamespace(
            global_step=step,
            stateful_callbacks=self.checkpoint,
            log_history=[],
            is_hyper_param_search=False,
            best_model_checkpoint=None,
            trial_params=None,
        )
        self._callback.on_train_begin(self._arguments, self._state, None)
        self.run = self._callback.run

    def log_metrics(self, values, step):
        self._state.global_step = step + 1  # it counts finished steps
        self._callback.on_log(self._arguments, self._state, None, logs=values)

    def finish(self, error):
        if error:
            self.run.finish(error)  # the trainer reports no exception, so this happens at the process's exit
        else:
            self._callback.on_train_end(self._arguments, self._state, None)


TRAINERS = {"lightning": LightningFit, "transformers": TransformersTraining}
