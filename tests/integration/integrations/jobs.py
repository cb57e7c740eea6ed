"""Trainings of tiny models with Lightning and with Hugging Face's Trainer: ``python jobs.py FRAMEWORK``.

The framework is imported once. For each plan that is read from standard input, a job of two ranks is forked, because
the imports take far longer than the training. A plan is a JSON object:

    options    for the logger or the callback
    pause_at   both ranks create the file ``paused-STEP-RANK`` at these steps, and wait for ``go-STEP``
    flush_at   at these pauses, rank 0 first waits until the store has what it has logged
    fail_at    rank 1 raises at this step
    kill_at    rank 0 of the first attempt is killed at this step
    attempt    logged as a metric at every step

The program answers with the job's process ids, and once the job has ended, with its exit statuses. With a plan
as a second argument, it is instead one rank of ``torchrun``.
"""

# ruff: noqa: T201

import gc
import json
import os
import signal
import socket
import sys
import time
from pathlib import Path

import torch

import synod

STEPS, SAVE_EVERY = 12, 3

if sys.argv[1] == "lightning":
    import lightning

    from synod.lightning import SynodLogger

    class Regression(lightning.LightningModule):
        def __init__(self, rate):
            super().__init__()
            self.save_hyperparameters()
            self.layer = torch.nn.Linear(2, 1)
            self.plan = {}

        def training_step(self, batch):
            interfere(self.plan, self.global_step, self.logger)
            loss = self.layer(batch).square().mean()
            self.log_dict({"loss": loss, "attempt": float(self.plan["attempt"])})
            return loss

        def validation_step(self, batch):
            self.log("val_loss", self.layer(batch).square().mean(), sync_dist=True)

        def test_step(self, batch):
            self.log("test_loss", self.layer(batch).square().mean(), sync_dist=True)

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters(), self.hparams.rate)

    def train(plan):
        model, data = Regression(0.1), torch.utils.data.DataLoader(torch.randn(16, 2), batch_size=2)
        model.plan = plan
        trainer = lightning.Trainer(
            logger=SynodLogger("job", **plan["options"]),
            callbacks=lightning.pytorch.callbacks.ModelCheckpoint(
                "out", every_n_train_steps=SAVE_EVERY, save_last=True
            ),
            max_steps=STEPS,
            log_every_n_steps=1,
            accelerator="cpu",
            strategy="ddp",
            devices=2,
        )
        trainer.fit(model, data, data, ckpt_path="last")
        trainer.test(model, data)
        return model

    def load(path):
        assert torch.load(path)["global_step"] == STEPS
        return Regression.load_from_checkpoint(path)

else:
    from transformers import BertConfig, BertForSequenceClassification, Trainer, TrainerCallback, TrainingArguments
    from transformers.trainer_utils import get_last_checkpoint

    from synod.transformers import SynodCallback

    def train(plan):
        class Interference(TrainerCallback):
            def on_step_begin(self, args, state, control, **kwargs):
                interfere(plan, state.global_step, callback)

            def on_log(self, args, state, control, logs, **kwargs):
                if "loss" in logs:
                    logs["attempt"] = plan["attempt"]

        config = BertConfig(
            vocab_size=9, hidden_size=4, num_hidden_layers=1, num_attention_heads=1, intermediate_size=4
        )
        rows = [{"input_ids": torch.randint(9, (4,)), "labels": number % 2} for number in range(16)]
        arguments = TrainingArguments(
            "out",
            max_steps=STEPS,
            logging_steps=1,
            save_steps=SAVE_EVERY,
            eval_strategy="epoch",
            per_device_train_batch_size=2,
            use_cpu=True,
            ddp_backend="gloo",
        )
        model, callback = BertForSequenceClassification(config), SynodCallback("job", **plan["options"])
        trainer = Trainer(model, arguments, train_dataset=rows, eval_dataset=rows, callbacks=[Interference, callback])
        trainer.train(resume_from_checkpoint=get_last_checkpoint("out"))
        trainer.predict(rows)
        return model

    def load(path):
        assert {"rng_state_0.pth", "rng_state_1.pth", "optimizer.pt"} <= {file.name for file in path.iterdir()}
        return BertForSequenceClassification.from_pretrained(path)


def interfere(plan, step, tracker):
    rank = int(os.environ["RANK"])
    print(f"step {step} of attempt {plan['attempt']}")
    if step == plan.get("fail_at") and rank == 1:
        raise ValueError("a bad batch")
    if step == plan.get("kill_at") and (rank, plan["attempt"]) == (0, 0):
        os.kill(os.getpid(), signal.SIGKILL)
    if step in plan.get("pause_at", ()):
        if rank == 0 and step in plan.get("flush_at", ()):
            tracker.run.flush()
        Path(f"paused-{step}-{rank}").touch()
        while not Path(f"go-{step}").exists():
            time.sleep(0.02)


def serve():
    """Fork a job for each plan. Returns only in a rank, which then runs and exits as any program does."""
    gc.freeze()  # or each rank's collections would copy the pages of all imported modules
    for line in sys.stdin:
        with socket.create_server(("127.0.0.1", 0)) as server:
            port = server.getsockname()[1]
        pids = []
        for rank in (0, 1):
            if not (pid := os.fork()):
                return json.loads(line), rank, port
            pids.append(pid)
        print(json.dumps(pids), flush=True)
        print(json.dumps([os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) for pid in pids]), flush=True)
    sys.exit()


def main():
    plan, rank, port = serve()
    as_torchrun = {"RANK": rank, "LOCAL_RANK": rank, "WORLD_SIZE": 2, "LOCAL_WORLD_SIZE": 2, "GROUP_RANK": 0}
    as_torchrun |= {"MASTER_ADDR": "127.0.0.1", "MASTER_PORT": port, "TORCHELASTIC_RUN_ID": "job"}
    os.environ.update({name: str(value) for name, value in as_torchrun.items()})
    os.dup2(2, 1)
    os.makedirs("out", exist_ok=True)
    torch.manual_seed(0)
    model = train(plan)
    if rank == 0:
        torch.testing.assert_close(load(synod.download("net")).state_dict(), model.state_dict())


if sys.argv[2:]:
    os.makedirs("out", exist_ok=True)
    train(json.loads(sys.argv[2]) | {"attempt": int(os.environ["TORCHELASTIC_RESTART_COUNT"])})
else:
    main()
