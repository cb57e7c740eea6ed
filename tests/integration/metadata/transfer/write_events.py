"""Writes a TensorBoard log directory with PyTorch's writer and with tensorboardX, and logs tensors with Synod."""

import sys
import time

import numpy as np
import tensorboardX
import torch
from torch.utils import tensorboard

import synod

directory = sys.argv[1]
random = np.random.default_rng(0)


def train(writer, steps):
    for step in steps:
        writer.add_scalar("train/loss", random.random(), step)
        writer.add_scalar("odd", [float("nan"), float("inf"), -0.0][step % 3], step)
        writer.add_image("val/sample", random.random((3, 4, 6)), step)
        writer.add_histogram("weights", random.normal(size=50), step)
    writer.close()


for name, library in (("torch", tensorboard), ("x", tensorboardX)):
    for run, purge_step in (("restarted", 3), ("repeated", None)):
        train(library.SummaryWriter(f"{directory}/{name}/{run}", filename_suffix=".a"), range(5))
        train(library.SummaryWriter(f"{directory}/{name}/{run}", filename_suffix=".b", purge_step=purge_step), [3, 5])
    train(library.SummaryWriter(f"{directory}/{name}/torn"), range(3))
    with library.SummaryWriter(f"{directory}/{name}/tuned") as writer:
        label = {"run_name" if library is tensorboard else "name": "trial"}
        writer.add_hparams({"lr": 0.1, "layers": 3, "optimizer": "adam", "amp": True}, {"score": 0.5}, **label)
        writer.add_text("notes", "left out")
        writer.add_scalars("split", {"a": 1.0, "b": 2.0}, 1)
    with library.SummaryWriter(f"{directory}/{name}/sweep") as writer:
        for rate in (0.1, 0.2):
            writer.add_hparams({"lr": rate}, {"score": rate})
    train(library.SummaryWriter(f"{directory}/{name}/sweep/nested"), [0])
    # PyTorch numbers its files without padding, so a run's files must not have the numbers 9 and 10.
    for purge_step, steps in ((None, [0, 1, 2]), (1, [1])):
        with library.SummaryWriter(
            f"{directory}/{name}/parts", purge_step=purge_step, filename_suffix=f".{steps[0]}"
        ) as writer:
            for step in steps:
                writer.add_scalar("score", 1.0, step)
                writer.add_scalars("top/acc", {"val_a": 2.0}, step, walltime=time.time() - (0 if purge_step else 1))
            writer.add_hparams({"lr": 0.1}, {"score": 0.5} if purge_step else {})

with synod.connect("memory:") as store, (md := synod.Metadata(store)).execution("synod.run") as run:
    weights = torch.nn.Linear(4, 4).weight
    image = torch.rand(3, 4, 4, requires_grad=True).bfloat16()
    run.log({"loss": weights.sum(), "image": image, "batch": torch.rand(2, 1, 5, 5), "w": synod.Histogram(weights)})
    run.log_artifact(image, "tensor.png")
    run.flush()
    assert md.metric_names(run.id) == ["loss"]
    names = sorted(name.partition("+")[0] for name in md.files(run.id))
    assert names == ["histograms/w", "images/batch", "images/batch", "images/image", "tensor.png"], names
