"""Checks the frameworks' features for logging and checkpoints: ``python features.py [PART-OF-A-CHECK'S-NAME ...]``."""

import contextlib
import gc
import itertools
import os
import pickle
import signal
import sys
import time
import traceback
from datetime import timedelta
from functools import partial
from pathlib import Path
from unittest import mock

import lightning
import optuna
import pytest
import torch
import transformers
from lightning.pytorch import callbacks
from lightning.pytorch.callbacks import ModelCheckpoint
from lightning.pytorch.cli import LightningCLI
from lightning.pytorch.loggers import CSVLogger
from lightning.pytorch.plugins.io import AsyncCheckpointIO, TorchCheckpointIO
from lightning.pytorch.tuner import Tuner

import synod
from synod.lightning import SynodLogger
from synod.transformers import SynodCallback

QUIET = {"enable_progress_bar": False, "enable_model_summary": False, "log_every_n_steps": 1}
ROWS = [{"x": torch.ones(2), "labels": 1.0}] * 8

gc.freeze()  # the trainers collect garbage often, and would traverse all imported modules each time
os.environ["PYTHONPATH"] = os.pathsep.join(sys.path)  # an embedded store verifies its files in a child process
md = synod.Metadata(synod.connect())
names = (f"net{number}" for number in itertools.count())
wanted, sys.argv[1:] = sys.argv[1:] or [""], []


def steps(run, name="loss"):
    return [point.step for point in md.metric(run.id, name)]


def state(run):
    return md.get(run.id).state


def runs_in(experiment):
    return [md.get(int(each)) for each in reversed(synod.runs(experiment).index)]


def stored_steps(name):
    """Return the steps of a model's versions, each of which must hold the checkpoint of its step."""
    versions = md.model_versions(name)
    for version in versions:
        path = synod.download(version)
        if path.is_dir():
            assert transformers.TrainerState.load_from_json(path / "trainer_state.json").global_step == version.step
        else:
            assert torch.load(path, weights_only=False)["global_step"] == version.step
    return [version.step for version in versions]


class Net(lightning.LightningModule):
    """An epoch has two steps, and the second epoch is the best."""

    def __init__(self, lr: float = 0.1, batch_size: int = 2):
        super().__init__()
        self.save_hyperparameters()
        self.layer, self.actions = torch.nn.Linear(2, 1), {}

    def training_step(self, batch):
        self.actions.get(self.global_step, lambda: None)()
        self.log("loss", loss := self.layer(batch).square().mean())
        return loss

    def validation_step(self, batch, index, dataloader_idx=0):
        self.log("score", float(abs(self.current_epoch - 1)))
        self.log("unlogged", -float(abs(self.current_epoch - 1)), logger=False)

    def test_step(self, batch):
        self.log("test_loss", 1.0)

    def forward(self, batch):
        return self.layer(batch)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), self.hparams.lr)

    def train_dataloader(self):
        return torch.utils.data.DataLoader(torch.ones(4, 2), batch_size=self.hparams.batch_size)

    val_dataloader = test_dataloader = predict_dataloader = train_dataloader


def fit(logger, *hooks, model=None, actions=(), ckpt_path=None, **options):
    model = model or Net()
    model.actions = dict(actions)
    trainer = lightning.Trainer(logger=logger, callbacks=[*hooks], **QUIET | {"max_epochs": 4} | options)
    trainer.fit(model, ckpt_path=ckpt_path)
    return trainer


def check_lightning_checkpoint_options():
    for options, expected in (
        ({}, [2, 4, 6, 8]),
        ({"every_n_epochs": 2, "save_weights_only": True}, [4, 8]),
        ({"every_n_train_steps": 3, "save_last": "link"}, [3, 6]),
        ({"train_time_interval": timedelta(0)}, [*range(1, 9)]),
        ({"monitor": "score", "save_top_k": 2, "filename": "{epoch}/{score:.1f}"}, [2, 4]),
        ({"save_top_k": 0, "save_last": True}, [8]),
        ({"dirpath": "memory://checkpoints", "save_last": True}, [2, 4, 6, 8]),
    ):
        fit(SynodLogger(checkpoints=(name := next(names))), ModelCheckpoint(**options))
        assert stored_steps(name) == expected, (options, stored_steps(name))
    with pytest.raises(ZeroDivisionError):
        fit(SynodLogger(checkpoints="rescued"), ModelCheckpoint(save_on_exception=True), actions={3: lambda: 1 / 0})
    assert stored_steps("rescued") == [2, 3]


def check_lightning_keeps_the_best_checkpoint_with_its_own_metrics():
    for monitor, mode in (("score", "min"), ("unlogged", "max")):
        both = ModelCheckpoint(every_n_train_steps=1), ModelCheckpoint(monitor=monitor, mode=mode, filename="best")
        fit(SynodLogger(checkpoints=monitor, keep=2), *both)
        assert stored_steps(monitor) == [4, 7, 8]
        assert [each.metrics.get("score") for each in md.model_versions(monitor)] == [0, None, 2]
        assert md.model_versions(monitor)[0].metrics[monitor] == 0


def check_lightning_names_the_same_best_checkpoint():
    for options in ({}, {"val_check_interval": 1}, {"check_val_every_n_epoch": 2}):
        saver = ModelCheckpoint(monitor="score", save_top_k=-1)
        fit(SynodLogger(checkpoints=(name := next(names)), keep=1), saver, **options)
        best = synod.versions(name, order_by="metrics.score")[0]
        assert best.download().read_bytes() == Path(saver.best_model_path).read_bytes(), options


def check_lightning_keeps_the_best_checkpoint_that_a_resume_in_another_directory_forgets():
    savers = ModelCheckpoint(monitor="score"), ModelCheckpoint()
    with pytest.raises(ZeroDivisionError):
        fit(SynodLogger(checkpoints="moved", keep=1), *savers, actions={7: lambda: 1 / 0})
    fit(SynodLogger(checkpoints="moved", keep=1), ModelCheckpoint(monitor="score"), ckpt_path=savers[1].best_model_path)
    assert stored_steps("moved") == [4, 8]


def check_lightning_keeps_the_best_checkpoint_of_each_monitor():
    class TwoScores(Net):
        def validation_step(self, batch, index):
            super().validation_step(batch, index)
            self.log("other", -float(abs(self.current_epoch - 2)))

    savers = ModelCheckpoint(monitor="score"), ModelCheckpoint(monitor="other", mode="max", filename="other")
    fit(SynodLogger(checkpoints="two", keep=1), *savers, ModelCheckpoint(filename="last"), model=TwoScores())
    assert stored_steps("two") == [4, 6, 8]


def check_lightning_keeps_what_a_resume_has_cut_off():
    every = partial(ModelCheckpoint, "saved", "{step}", save_top_k=-1, every_n_train_steps=2)
    with pytest.raises(ZeroDivisionError):
        fit(SynodLogger(checkpoints="cooled", keep=3), every(), actions={7: lambda: 1 / 0})
    fit(SynodLogger(checkpoints="cooled", keep=3), every(), ckpt_path="saved/step=2.ckpt", max_epochs=4)
    versions = md.model_versions("cooled", order_by="metrics.epoch")
    assert [(each.step, each.is_cut_off) for each in versions] == [
        (4, False),
        (6, False),
        (8, False),
        (4, True),
        (6, True),
    ]


def check_lightning_asynchronous_checkpoints():
    class SlowDisk(TorchCheckpointIO):
        full_at = None

        def save_checkpoint(self, checkpoint, *args, **kwargs):
            time.sleep(0.2)
            if checkpoint["global_step"] == self.full_at:
                raise OSError("the disk is full")
            super().save_checkpoint(checkpoint, *args, **kwargs)

    one_file = {"filename": "model", "enable_version_counter": False}
    for options in ({}, one_file):
        logger = SynodLogger(checkpoints=(name := next(names)))
        fit(logger, ModelCheckpoint(**options), plugins=[AsyncCheckpointIO(SlowDisk())])
        assert stored_steps(name) == [2, 4, 6, 8]
    SlowDisk.full_at = 4
    with pytest.raises(OSError, match="full"):
        fit(SynodLogger(checkpoints="full"), ModelCheckpoint(**one_file), plugins=[AsyncCheckpointIO(SlowDisk())])
    assert stored_steps("full") == [2]


def check_lightning_cli():
    def call(*arguments):
        return LightningCLI(Net, args=[*arguments], trainer_defaults=QUIET | {"max_epochs": 2}).trainer

    for _ in range(2):
        call("fit", "--trainer.logger=synod.lightning.SynodLogger")
    for experiment, key in (("cli", "null"), ("cli-key", "42")):
        options = f"{{experiment: {experiment}, key: {key}, tags: {{team: a}}, checkpoints: cli, save_dir: logs}}"
        Path("job.yaml").write_text(
            f"trainer: {{logger: {{class_path: synod.lightning.SynodLogger, init_args: {options}}}}}"
        )
        trainer = call("fit", "--config=job.yaml")
        path = trainer.checkpoint_callback.best_model_path
        assert Path(path).parents[1].samefile(trainer.log_dir)
        for command in ("test", "validate", "predict"):
            call(command, f"--config={trainer.log_dir}/config.yaml", f"--ckpt_path={path}")
        (run,) = runs_in(experiment)
        assert (run.state, steps(run, "test_loss"), steps(run, "epoch")) == ("COMPLETE", [4], [0, 1, 2, 3])


def check_lightning_evaluates_a_live_training():
    def evaluate():
        guest = SynodLogger(endpoints="file:store", capture_output=True)
        lightning.Trainer(logger=guest, **QUIET).test(Net(), ckpt_path=saver.best_model_path)

    fit(logger := SynodLogger(endpoints="file:store"), saver := ModelCheckpoint(), actions={5: evaluate})
    assert synod.runs(endpoints="file:store")[["state", "metrics.test_loss"]].values.tolist() == [["COMPLETE", 1]]
    assert "test_loss" in synod.logs(logger.run)


def check_lightning_evaluates_a_live_training_whose_checkpoint_names_no_run():
    def evaluate():
        lightning.Trainer(logger=SynodLogger(ttl_s=1, **options), **QUIET).test(Net(), ckpt_path=saver.best_model_path)

    options, saver = {"key": "job", "experiment": "weights"}, ModelCheckpoint(save_weights_only=True)
    fit(SynodLogger(ttl_s=600, **options), saver, actions={5: evaluate})
    assert [(run.state, steps(run)) for run in runs_in("weights")] == [("COMPLETE", [*range(8)]), ("COMPLETE", [])]


def check_lightning_stand_ins_for_the_logger():
    before, model = len(synod.runs()), Net()
    fit(SynodLogger(), model=model, actions={0: lambda: model.logger.run.log({"a": 1})}, fast_dev_run=True)
    tuner = Tuner(lightning.Trainer(logger=SynodLogger(), **QUIET))
    tuner.lr_find(model, num_training=3, update_attr=False)
    tuner.scale_batch_size(model, max_trials=1)
    assert len(synod.runs()) == before


def check_lightning_logging_options():
    class Verbose(Net):
        def on_train_batch_end(self, *_):
            self.log_dict({"both": 1.0}, on_step=True, on_epoch=True, reduce_fx="max", prog_bar=True)

        def on_train_epoch_end(self):
            self.log("step", 100.0 + self.current_epoch)
            self.logger.experiment.log({"image": torch.rand(2, 2)}, step=self.global_step)
            self.logger.log_hyperparams({"late": 1}, {"hp_metric": 0})

        def val_dataloader(self):
            return [self.train_dataloader()] * 2

    logger, stop = SynodLogger(), callbacks.EarlyStopping("score/dataloader_idx_1", 0.0, 1)
    hooks = callbacks.DeviceStatsMonitor(), callbacks.LearningRateMonitor(log_momentum=True), stop
    profiler = lightning.pytorch.profilers.SimpleProfiler(filename="profile")
    trainer = fit(
        [logger, CSVLogger("csv")],
        *hooks,
        model=Verbose(),
        accumulate_grad_batches=2,
        profiler=profiler,
        default_root_dir="root",
    )
    run = logger.run
    assert steps(run, "both_step") == steps(run, "score/dataloader_idx_1") == steps(run, "lr-SGD") == [0, 1, 2]
    assert (state(run), steps(run, "both_epoch"), len(md.files(run.id))) == ("COMPLETE", [100, 101, 102], 3)
    assert md.params(run.id) == {"lr": 0.1, "batch_size": 2, "late": 1}
    assert any("cpu_percent" in name for name in md.metric_names(run.id))
    assert sorted(os.listdir(f"root/default/{logger.version}")) == ["checkpoints", "fit-profile.txt"]
    trainer.test(ckpt_path="best", verbose=False)
    assert len(steps(run, "test_loss")) == 1
    fit(sparse := SynodLogger(), log_every_n_steps=4, val_check_interval=1, enable_checkpointing=False)
    assert (steps(sparse.run), steps(sparse.run, "score")) == ([3, 7], [*range(8)])


def check_lightning_manual_optimization_and_a_manual_checkpoint():
    class Adversarial(Net):
        automatic_optimization = False

        def training_step(self, batch):
            self.manual_backward(super().training_step(batch))
            for optimizer in self.optimizers():
                optimizer.step()

        def configure_optimizers(self):
            return [Net.configure_optimizers(self) for _ in range(2)]

    fit(logger := SynodLogger(checkpoints="gan"), model=Adversarial(), max_epochs=1).save_checkpoint("manual.ckpt")
    fit(SynodLogger(checkpoints="gan", reopen=True), model=Adversarial(), max_epochs=2, ckpt_path="manual.ckpt")
    assert (steps(logger.run), stored_steps("gan")) == ([0, 1, 2, 3], [4, 8])
    assert not any(version.is_cut_off for version in md.model_versions("gan"))


def check_lightning_pruned_trials_under_one_key():
    def prune():
        raise optuna.TrialPruned

    with pytest.raises(optuna.TrialPruned):
        fit(SynodLogger(key="job", experiment="pruning"), actions={1: prune})
    fit(SynodLogger(key="job", experiment="pruning"), max_epochs=1)
    assert [(run.state, steps(run)) for run in runs_in("pruning")] == [("CANCELED", [0]), ("COMPLETE", [0, 1])]


def check_fabric():
    fabric = lightning.Fabric(loggers=(logger := SynodLogger(checkpoints="never")))
    with pytest.warns(UserWarning, match="log_model"):
        fabric.log("loss", torch.tensor(1.0))
    fabric.log_dict({"loss": 2.0}, step=5)
    logger.finalize("success")
    assert (state(logger.run), steps(logger.run)) == ("COMPLETE", [0, 5])


class Linear(torch.nn.Linear):
    def forward(self, x, labels):
        return {"loss": (super().forward(x) - labels).square().mean(), "logits": x}


def new_trainer(callback, *others, actions=(), **options):
    """Return a trainer of six steps, of which the second is the best."""

    class Actions(transformers.TrainerCallback):
        def on_step_begin(self, args, state, control, **_):
            actions.pop(state.global_step, lambda: None)()

    defaults = {
        "output_dir": next(names),
        "max_steps": 6,
        "logging_steps": 1,
        "save_steps": 1,
        "eval_strategy": "steps",
    }
    actions = dict(actions)
    trainer = transformers.Trainer(
        model_init=lambda: Linear(2, 1),
        args=transformers.TrainingArguments(use_cpu=True, disable_tqdm=True, **defaults | options),
        train_dataset=ROWS,
        eval_dataset=ROWS,
        compute_metrics=lambda _: {"score": -abs(trainer.state.global_step - 2)},
        callbacks=[Actions, callback, *others],
    )
    return trainer


def check_transformers_checkpoint_options():
    best = {"metric_for_best_model": "score"}
    for options, expected in (
        ({"save_steps": 0.5, "save_only_model": True}, [3, 6]),
        ({"save_strategy": "epoch", "per_device_train_batch_size": 4}, [4, 6]),
        ({"save_strategy": "best", **best}, [1, 2]),
        ({"save_total_limit": 1, **best}, [2, 5, 6]),
        ({"save_total_limit": 1, "load_best_model_at_end": True, **best}, [6, 2]),
    ):
        new_trainer(SynodCallback(checkpoints=(name := next(names)), keep=2), **options).train()
        assert stored_steps(name) == expected, (options, stored_steps(name))
        assert [each.metrics["eval_score"] for each in md.model_versions(name)] == [-abs(at - 2) for at in expected]


def check_transformers_names_the_same_best_checkpoint():
    for options in ({}, {"eval_on_start": True, "save_steps": 2}, {"load_best_model_at_end": True}):
        callback = SynodCallback(checkpoints=(name := next(names)), keep=1)
        (trainer := new_trainer(callback, metric_for_best_model="score", **options)).train()
        best, named = synod.versions(name, order_by="-metrics.eval_score")[0], Path(trainer.state.best_model_checkpoint)
        assert (best.download() / "model.safetensors").read_bytes() == (named / "model.safetensors").read_bytes()


def check_transformers_keeps_what_a_resume_has_cut_off_and_names_its_run():
    options = {"save_steps": 2, "metric_for_best_model": "score", "max_steps": 8}
    callback = SynodCallback(checkpoints="bert", keep=2)
    with pytest.raises(ZeroDivisionError):
        new_trainer(callback, actions={7: lambda: 1 / 0}, output_dir="runs/pretrain", **options).train()
    callback.run.finish()
    cooldown = new_trainer(SynodCallback(checkpoints="bert", keep=1), output_dir="runs/cooldown", **options)
    cooldown.train(resume_from_checkpoint="runs/pretrain/checkpoint-2")
    versions = md.model_versions("bert", order_by="-metrics.eval_score")
    assert [(each.step, each.is_cut_off) for each in versions] == [(2, False), (8, False), (4, True), (6, True)]
    assert (md.get(callback.run.id).name, len(md.attempts(callback.run.id)) > 1) == ("pretrain", True)


def check_transformers_logging_options():
    options = {"logging_steps": 2, "logging_first_step": True, "eval_on_start": True, "report_to": "tensorboard"}
    options |= {"include_num_input_tokens_seen": "all", "skip_memory_metrics": False, "gradient_accumulation_steps": 2}
    callback, stop = SynodCallback(), transformers.EarlyStoppingCallback(1)
    trainer = new_trainer(callback, stop, metric_for_best_model="b_score", save_strategy="no", **options)
    trainer.eval_dataset = {"b": ROWS}
    trainer.train()
    trainer.log({"custom": 1.0})
    trainer.predict(ROWS, metric_key_prefix="holdout")
    run = callback.run
    assert (state(run), steps(run), steps(run, "eval_b_score")) == ("COMPLETE", [1, 2, 4], [0, 2, 4])
    assert {"custom", "holdout_score", "num_input_tokens_seen", "train_mem_cpu_alloc_delta"} <= {
        *md.metric_names(run.id)
    }


def check_transformers_finds_a_batch_size():
    def overflow():
        raise RuntimeError("CUDA out of memory.")

    callback = SynodCallback(key="job", experiment="batch")
    new_trainer(callback, actions={2: overflow}, auto_find_batch_size=True).train()
    assert [(run.state, steps(run)) for run in runs_in("batch")] == [("COMPLETE", [*range(1, 7)])]


def check_transformers_evaluation_alone():
    for call in ("evaluate", "predict"):
        getattr(new_trainer(callback := SynodCallback(key=call), seed=7), call)(ROWS)
        assert (state(callback.run), md.params(callback.run.id)["seed"]) == ("COMPLETE", 7)
    new_trainer(callback := SynodCallback(key="trained"), seed=7).train()
    new_trainer(SynodCallback(key="trained", reopen=True)).evaluate()
    assert md.params(callback.run.id)["seed"] == 7


def check_transformers_hyperparameter_search():
    class PruneSecond(optuna.pruners.BasePruner):
        def prune(self, study, trial):
            return trial.number == 1

    def search(callback, trials):
        new_trainer(callback, max_steps=2).hyperparameter_search(
            lambda trial: {"width": trial.suggest_int("width", 3, 3), "seed": trial.suggest_int("seed", 5, 5)},
            n_trials=trials,
            backend="optuna",
            pruner=PruneSecond(),
            hp_name=lambda trial: f"trials/{trial.number}",
        )

    search(SynodCallback(experiment="search", key="job", checkpoints="trial"), 3)
    found = [(run.name, run.state, steps(run)) for run in runs_in("search")]
    assert found == [("trials/0", "COMPLETE", [1, 2]), ("trials/1", "CANCELED", [1]), ("trials/2", "COMPLETE", [1, 2])]
    assert synod.runs("search")[["params.width", "params.seed"]].values.tolist() == [[3, 5]] * 3
    assert stored_steps("trial") == [1, 2, 1, 2]
    for copy in map(pickle.loads, [pickle.dumps(SynodCallback(experiment="copies"))] * 2):  # as Ray distributes trials
        search(copy, 1)
    assert len(runs_in("copies")) == 2
    with pytest.raises(synod.InvalidValue, match="Leave out key="):
        search(pickle.loads(pickle.dumps(SynodCallback(key="job"))), 1)


def check_transformers_checkpoint_at_sigterm():
    def preempt():
        (manager,) = [each.jit_manager for each in trainer.callback_handler.callbacks if hasattr(each, "jit_manager")]
        manager.is_checkpoint_requested = True  # as its handler does three seconds later
        signal.raise_signal(signal.SIGTERM)

    options = {"output_dir": "jit", "enable_jit_checkpoint": True, "save_steps": 100}
    trainer = new_trainer(callback := SynodCallback(key="jit", checkpoints="jit"), actions={3: preempt}, **options)
    trainer.train()
    trainer.evaluate()
    assert (state(callback.run), stored_steps("jit")) == ("CANCELED", [3])
    new_trainer(SynodCallback(key="jit"), **options).train(resume_from_checkpoint=True)
    assert (state(callback.run), steps(callback.run)) == ("COMPLETE", [*range(1, 7)])


def check_transformers_resumes_after_a_caught_exception():
    with pytest.raises(ZeroDivisionError):
        new_trainer(SynodCallback(experiment="caught"), actions={3: lambda: 1 / 0}, output_dir="out").train()
    new_trainer(SynodCallback(experiment="caught"), output_dir="out").train(resume_from_checkpoint=True)
    assert [(run.state, steps(run)) for run in runs_in("caught")] == [("COMPLETE", [*range(1, 7)])]


def run_as_another_job(train, expected_status=0):
    if not (pid := os.fork()):
        status = 1
        try:
            train()
            status = 0
        finally:
            traceback.print_exc()
            os._exit(status)
    assert os.waitpid(pid, 0)[1] == expected_status


def assert_two_whole_runs(experiment, rate, all_steps):
    pretrain, cooldown = runs_in(experiment)
    assert [(run.name, run.state, md.params(run)[rate], steps(run)) for run in (pretrain, cooldown)] == [
        ("pretrain", "COMPLETE", 0.1, all_steps),
        ("cooldown", "COMPLETE", 0.001, all_steps[2:4]),
    ]
    assert [point.step for point in md.shared_metrics(cooldown)["loss"]] == all_steps[:2]


def check_a_cooldown_from_a_live_training_of_lightning():
    def cooldown():
        fit(SynodLogger("cooldown", ttl_s=2), model=Net(0.001), max_epochs=2, ckpt_path="saved/epoch=0-step=2.ckpt")

    actions = {5: lambda: run_as_another_job(cooldown)}
    fit(SynodLogger("pretrain", experiment="live", ttl_s=600), ModelCheckpoint("saved", save_top_k=-1), actions=actions)
    assert_two_whole_runs("live", "lr", [*range(8)])


def check_a_cooldown_from_a_live_training_of_transformers():
    def cooldown():
        new_trainer(SynodCallback("cooldown", ttl_s=2), learning_rate=0.001, max_steps=4).train("saved/checkpoint-2")

    callback, actions = (
        SynodCallback("pretrain", experiment="live-2", ttl_s=600),
        {5: lambda: run_as_another_job(cooldown)},
    )
    new_trainer(callback, actions=actions, learning_rate=0.1, output_dir="saved").train()
    assert_two_whole_runs("live-2", "learning_rate", [*range(1, 7)])


def check_a_fork_of_a_failed_training_and_another_training_with_its_key():
    options = {"experiment": "forked", "key": "job"}
    with pytest.raises(ZeroDivisionError):
        fit(SynodLogger("resnet", **options), saver := ModelCheckpoint(), actions={3: lambda: 1 / 0})
    fit(SynodLogger("branch", fork=True), max_epochs=2, ckpt_path=saver.best_model_path)
    assert [(run.state, steps(run)) for run in runs_in("forked")] == [("FAILED", [0, 1, 2]), ("COMPLETE", [2, 3])]
    fit(logger := SynodLogger("vit", **options), model=Net(0.5), max_epochs=1)
    assert [(each.name, each.params["lr"]) for each in md.attempts(logger.run.id)] == [("resnet", 0.1), ("vit", 0.5)]


def check_worker_processes_number_their_folds():
    keyless = SynodLogger(experiment="workers")
    keyed = [SynodLogger(experiment="workers", key="job") for _ in range(2)]
    for logger in (keyless, keyless, *keyed, keyed[1]):
        trainer = fit(logger, strategy="ddp_fork", max_epochs=1)
    trainer.test(Net(), verbose=False)
    runs = runs_in("workers")
    assert [(run.state, steps(run)) for run in runs] == [("COMPLETE", [0, 1])] * 5
    assert [md.tags(run)["synod.key"] for run in runs[2:]] == ["job", "job-2", "job-3"]
    assert (logger.run.id, len(steps(runs[-1], "test_loss"))) == (runs[-1].id, 1)
    logger.run.finish()


def check_worker_processes_report_the_run_of_their_checkpoint():
    def train(**options):
        logger, saver = SynodLogger(experiment="reported"), ModelCheckpoint("saved", save_last=True)
        return fit(logger, saver, strategy="ddp_fork", devices=2, ckpt_path="last", **options)

    for step in (2, 3):
        with pytest.raises(Exception, match="ZeroDivisionError"):
            train(actions={step: lambda: 1 / 0})
    train().test(Net(), verbose=False)
    found = [(run.state, steps(run), len(steps(run, "test_loss"))) for run in runs_in("reported")]
    assert found == [("COMPLETE", [0, 1, 2, 3], 1)], found


def check_a_kill_between_a_checkpoint_and_the_next_batch():
    def train(name, *hooks):
        saver = ModelCheckpoint(name, every_n_train_steps=2, save_last=True)
        fit(SynodLogger(key=name, checkpoints=name), saver, *hooks, ckpt_path="last", max_epochs=2)

    def kill(step, trainer, _module):
        if trainer.global_step == step:
            trainer.logger.run.flush()
            signal.raise_signal(signal.SIGKILL)

    for step in (2, 4):
        name, killer = next(names), callbacks.LambdaCallback(on_validation_start=partial(kill, step))
        run_as_another_job(partial(train, name, killer), signal.SIGKILL)
        train(name)
        assert stored_steps(name) == [2, 4], (step, stored_steps(name))
        assert all(file.endswith(".ckpt") for file in os.listdir(name))


def check_the_requeue_signal_of_slurm():
    variables = {"SLURM_NTASKS": "1", "SLURM_JOB_ID": "7", "SLURM_JOB_NAME": "train"}
    variables |= dict.fromkeys(("SLURM_PROCID", "SLURM_LOCALID", "SLURM_NODEID"), "0")
    signals = {3: lambda: signal.raise_signal(signal.SIGUSR1), 5: lambda: signal.raise_signal(signal.SIGTERM)}
    scontrol = "lightning.pytorch.trainer.connectors.signal_connector.call"
    for name, key in (("slurm", None), ("slurm-key", 7)):
        with mock.patch.dict(os.environ, variables), mock.patch(scontrol, return_value=0):
            with pytest.raises(SystemExit):
                fit(SynodLogger(experiment=name, key=key), actions=signals, default_root_dir=name)
            os.environ["SLURM_RESTART_COUNT"] = "1"
            trainer = fit(SynodLogger(experiment=name, key=key), default_root_dir=name)
        found = [(run.state, steps(run)) for run in runs_in(name)]
        # Lightning repeats the interrupted batch under a new step.
        assert ("hpc" in trainer.ckpt_path, found) == (True, [("COMPLETE", [*range(9)])]), found


def check_a_program_writes_to_the_log_directory():
    fit(SynodLogger(), max_epochs=1, enable_checkpointing=False)
    assert not os.listdir()
    model = Net()
    fit(logger := SynodLogger(), model=model, actions={0: lambda: Path(model.trainer.log_dir, "plot.png").touch()})
    assert sorted(os.listdir(f"default/{logger.version}")) == ["checkpoints", "plot.png"]


failures = []
for title, check in [*globals().items()]:
    if title.startswith("check_") and any(part in title for part in wanted):
        os.mkdir(title)
        try:
            with contextlib.chdir(title):
                check()
        except (Exception, SystemExit):  # noqa: BLE001 - the imports are expensive, so all failures are reported together
            failures.append(f"FAILED {title}\n{traceback.format_exc(limit=-4)}")
sys.exit("\n".join(failures) or None)
