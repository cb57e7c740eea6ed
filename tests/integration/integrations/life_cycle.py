"""Checks which run each call of a trainer logs to: evaluations, further trainings, checkpoints and failures."""

import gc
import os
import pickle
import signal
import sys

import pytest
import torch

import synod

assert not {"lightning", "transformers"} & sys.modules.keys()

import lightning  # noqa: E402
import transformers  # noqa: E402
from lightning.pytorch.callbacks import LearningRateMonitor, ModelCheckpoint  # noqa: E402
from lightning.pytorch.tuner import Tuner  # noqa: E402

from synod.lightning import SynodLogger  # noqa: E402
from synod.transformers import SynodCallback  # noqa: E402

gc.freeze()  # the trainers collect garbage often, and would traverse all imported modules each time
md = synod.Metadata(synod.connect())
data = torch.utils.data.DataLoader(torch.randn(8, 2), batch_size=2)


def steps(run, name="loss"):
    return [point.step for point in md.metric(run.id, name)]


def state(run):
    return md.get(run.id).state


class Regression(lightning.LightningModule):
    def __init__(self, at_step_6=None):
        super().__init__()
        self.layer, self.at_step_6 = torch.nn.Linear(2, 1), at_step_6

    def training_step(self, batch):
        if self.global_step == 6 and self.at_step_6:
            self.at_step_6()
        self.log("loss", loss := self.layer(batch).square().mean())
        self.log("mean", loss, on_step=False, on_epoch=True)
        return loss

    def validation_step(self, batch):
        self.log("val_loss", self.layer(batch).square().mean())

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)


def trainer(logger, epochs=2, **checkpoint):
    callbacks = [LearningRateMonitor("step"), ModelCheckpoint(save_last=True, **checkpoint)]
    quiet = {"enable_progress_bar": False, "enable_model_summary": False}
    return lightning.Trainer(logger=logger, max_epochs=epochs, log_every_n_steps=1, callbacks=callbacks, **quiet)


def check_ranks_that_lightning_starts_itself():
    logger = pickle.loads(pickle.dumps(SynodLogger("forked")))
    forking = lightning.Trainer(logger=logger, max_epochs=1, log_every_n_steps=1, strategy="ddp_fork", devices=2)
    forking.fit(Regression(), data)
    forking.validate(Regression(), data)
    (run,) = md.find("synod.run")
    assert (run.name, run.state, steps(run), len(steps(run, "val_loss"))) == ("forked", "COMPLETE", [0, 1], 1)


def check_an_evaluation_before_a_fit_and_a_second_fit():
    logger = SynodLogger(key="folds")
    logger.run.log({"data": torch.rand(2, 2)})
    first = trainer(logger)
    first.validate(Regression(), data, verbose=False)
    first.fit(Regression(), data, data)
    run = logger.run
    assert len(md.files(run.id)) == 1
    assert (state(run), steps(run), steps(run, "val_loss")) == ("COMPLETE", [*range(8)], [0, 3, 7])
    trainer(logger, 1).fit(Regression(), data)
    assert (steps(run), steps(logger.run), md.tags(logger.run.id)["synod.key"]) == ([*range(8)], [*range(4)], "folds-2")
    trainer(third := SynodLogger(key="folds")).fit(Regression(), data, ckpt_path="last")
    assert (steps(third.run), md.tags(third.run.id)["synod.key"]) == ([*range(8)], "folds-3")
    assert (state(run), steps(run)) == ("COMPLETE", [*range(8)])


def check_a_resume_from_the_end_of_an_epoch(on_train_epoch_end):
    options = {"dirpath": f"epochs-{on_train_epoch_end}", "save_on_train_epoch_end": on_train_epoch_end}
    with pytest.raises(ZeroDivisionError):
        trainer(failed := SynodLogger(), **options).fit(Regression(lambda: 1 / 0), data, data)
    assert state(run := failed.run) == "FAILED"
    assert "in training_step" in synod.logs(run)
    trainer(SynodLogger(), **options).fit(Regression(), data, data, ckpt_path="last")
    assert (state(run), steps(run), steps(run, "lr-SGD")) == ("COMPLETE", [*range(8)], [*range(8)])
    assert steps(run, "mean") == steps(run, "val_loss") == [3, 7]
    trainer(longer := SynodLogger(), 3, **options).fit(Regression(), data, data, ckpt_path="last")
    assert (steps(run), steps(longer.run)) == ([*range(8)], [*range(8, 12)])


def check_an_image_in_an_evaluation_after_the_fit():
    class Drawing(Regression):
        def test_step(self, batch):
            self.logger.run.log({"sample": batch}, step=self.global_step)

    (both := trainer(logger := SynodLogger(), 1)).fit(model := Drawing(), data)
    both.test(model, data, verbose=False)
    assert (state(logger.run), steps(logger.run), len(md.files(logger.run.id))) == ("COMPLETE", [*range(4)], 4)


def check_a_tuner_before_a_fit_and_logging_after_it():
    class Tunable(Regression):
        lr = 0.1

    tuned = trainer(logger := SynodLogger(key="tuned"), 1)
    Tuner(tuned).lr_find(model := Tunable(), data, num_training=3, update_attr=False)
    tuned.fit(model, data)
    logger.run.log({"score": 1.0})
    logger.run.finish()
    run = logger.run
    assert md.tags(run.id)["synod.key"] == "tuned"
    assert (state(run), steps(run), steps(run, "score")) == ("COMPLETE", [*range(4)], [4])


def check_evaluations_of_a_failed_fit():
    with pytest.raises(ZeroDivisionError):
        (failed := trainer(logger := SynodLogger(key="failed"))).fit(model := Regression(lambda: 1 / 0), data)
    failed.validate(model, data, verbose=False)
    assert state(run := logger.run) == "FAILED"
    assert "in training_step" in synod.logs(run)
    trainer(SynodLogger(key="failed")).validate(model, data, verbose=False)
    assert state(run) == "CANCELED"
    trainer(logger, 1).fit(Regression(), data, ckpt_path="last")  # no step is left
    assert state(run) == "COMPLETE"


def check_sigterm():
    with pytest.raises(SystemExit):
        trainer(logger := SynodLogger()).fit(Regression(lambda: os.kill(os.getpid(), signal.SIGTERM)), data)
    assert (state(logger.run), steps(logger.run)) == ("CANCELED", [*range(7)])


def check_the_trainer_of_transformers():
    config = transformers.BertConfig(
        vocab_size=9, hidden_size=4, num_hidden_layers=1, num_attention_heads=1, intermediate_size=4, num_labels=6000
    )
    rows = [{"input_ids": torch.randint(9, (4,)), "labels": number} for number in range(8)]
    arguments = transformers.TrainingArguments("out", max_steps=2, logging_steps=1, run_name="bert", use_cpu=True)
    model, callback = transformers.BertForSequenceClassification(config), SynodCallback()
    both = transformers.Trainer(model, arguments, train_dataset=rows, eval_dataset=rows, callbacks=[callback])
    both.evaluate()
    both.train()
    both.compute_metrics = lambda _: callback.run.log({"sample": torch.rand(2, 2)}, step=2) or {}
    both.evaluate()
    run = callback.run
    assert len(md.files(run.id)) == 1
    assert (run.name, state(run), steps(run), steps(run, "eval_loss")) == ("bert", "COMPLETE", [1, 2], [0, 2])
    assert md.params(run.id)["weight_decay"] == 0
    both.train()
    assert callback.run.id != run.id
    assert steps(run) == steps(callback.run) == [1, 2]
    arguments.max_steps, arguments.restore_callback_states_from_checkpoint = 3, True
    longer = transformers.Trainer(model, arguments, train_dataset=rows, callbacks=[SynodCallback(reopen=True)])
    longer.train(resume_from_checkpoint=True)
    assert (steps(run), steps(callback.run)) == ([1, 2], [1, 2, 3])
    crashing = transformers.Trainer(
        model, arguments, train_dataset=rows, callbacks=[callback := SynodCallback()], data_collator=lambda _: 1 / 0
    )
    with pytest.raises(ZeroDivisionError):
        crashing.train()
    callback.run.finish()
    assert state(callback.run) == "FAILED"


def check_that_the_best_model_is_the_latest_if_the_trainer_loads_it():
    config = transformers.BertConfig(
        vocab_size=9, hidden_size=4, num_hidden_layers=1, num_attention_heads=1, intermediate_size=4
    )
    rows = [{"input_ids": torch.randint(9, (4,)), "labels": number % 2} for number in range(8)]
    each_step = {"eval_strategy": "steps", "eval_steps": 1, "save_steps": 1, "learning_rate": 0.1}
    best = {"load_best_model_at_end": True, "metric_for_best_model": "score"}
    arguments = transformers.TrainingArguments("best", max_steps=3, use_cpu=True, **each_step, **best)
    for name, scores, stored in (("first", [3, 2, 1], [3, 1]), ("last", [1, 2, 3], [2, 3])):
        model = transformers.BertForSequenceClassification(config)
        transformers.Trainer(
            model,
            arguments,
            train_dataset=rows,
            eval_dataset=rows,
            compute_metrics=lambda _, scores=scores: {"score": scores.pop(0)},
            callbacks=[SynodCallback(checkpoints=name, keep=2)],
        ).train()
        assert [each.custom["step"] for each in md.versions(name) if each.state == "PUBLISHED"] == stored
        served = transformers.BertForSequenceClassification.from_pretrained(synod.download(name))
        assert torch.equal(served.classifier.weight, model.classifier.weight)


with pytest.raises(TypeError, match="experimnet"):
    SynodLogger(experimnet="typo")
check_ranks_that_lightning_starts_itself()
check_an_evaluation_before_a_fit_and_a_second_fit()
check_a_resume_from_the_end_of_an_epoch(on_train_epoch_end=True)
check_a_resume_from_the_end_of_an_epoch(on_train_epoch_end=False)
check_an_image_in_an_evaluation_after_the_fit()
check_a_tuner_before_a_fit_and_logging_after_it()
check_evaluations_of_a_failed_fit()
check_sigterm()
check_the_trainer_of_transformers()
check_that_the_best_model_is_the_latest_if_the_trainer_loads_it()
