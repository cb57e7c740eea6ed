"""One rank of a job that reads a version with each framework. It prints the rows of each epoch, and any refusal."""

import gc
import json
import os
import sys
from unittest import mock

import lightning
import torch
import transformers

import synod

gc.freeze()  # the trainers collect garbage often, and would traverse all imported modules each time


class Net(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer, self.seen = torch.nn.Linear(1, 1), []

    def forward(self, id, age):  # noqa: A002 - Trainer passes the columns by name
        self.seen += id.tolist()
        return {"loss": self.layer(age.float()[:, None]).mean()}

    def training_step(self, batch):
        return self(**batch)

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.001)


def plain(net, loader):
    model = torch.nn.parallel.DistributedDataParallel(net)
    for batch in loader:
        model(**batch)["loss"].backward()


def with_lightning(net, loader):
    quiet = dict.fromkeys(("logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary"), False)
    lightning.Trainer(accelerator="cpu", devices=2, strategy="ddp", max_epochs=1, **quiet).fit(net, loader)


def with_trainer(net, loader):
    arguments = transformers.TrainingArguments(
        "out", use_cpu=True, ddp_backend="gloo", num_train_epochs=1, save_strategy="no", report_to=[]
    )
    transformers.Trainer(net, arguments, train_dataset=loader.dataset).train()


def main(example):
    torch.distributed.init_process_group("gloo")
    results = {}
    store, path = f"file:store-{torch.distributed.get_rank()}", os.pathsep.join(sys.path)
    with mock.patch.dict(os.environ, SYNOD_ENDPOINTS=store, PYTHONPATH=path):  # a child process verifies the store
        synod.publish("people", {"id": range(192), "age": range(192)})
        for train in (plain, with_lightning, with_trainer):
            exec(example, names := {"synod": synod, "torch": torch})
            loaders = {"manual": names["loader"], "shard": torch.utils.data.DataLoader(names["rows"].shard(), 8)}
            for name, loader in loaders.items():
                net, is_refused = Net(), False
                try:
                    train(net, loader)
                except ValueError as error:
                    if not (is_refused := "leave out shard()" in str(error)):
                        raise
                results[f"{train.__name__} {name}"] = {"rows": net.seen, "is_refused": is_refused}
    sys.stdout.write(f"\n{json.dumps(results)}\n")
    torch.distributed.destroy_process_group()


if __name__ == "__main__":
    main(sys.argv[1])
