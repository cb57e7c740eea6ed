"""Runs examples of the release's manual that its own tests do not. The runner copies this file beside those tests."""

import os
import re

import pytest

import synod
from tests.support.docs import DOCS
from tests.support.local_store import lasting_tmp_path  # noqa: F401 - a fixture
from tests.support.trainings import stop_local_replica


@pytest.fixture
def run_example(tmp_path, monkeypatch):
    """Return a function that runs the first Python block of a page that contains ``text``, and returns its names."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_HOME", str(tmp_path))
    monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("SYNOD_ENDPOINTS", "local:")
    for name in ("checkpoint.pt", "last.pt", "model.pt", *(f"epoch-{epoch}.pt" for epoch in range(4))):
        (tmp_path / name).write_text(name)

    def run_example(page, text, **names):
        blocks = re.findall(r"```python\n(.*?)```", (DOCS / page).read_text(), re.DOTALL)
        names["synod"] = synod
        exec(next(block for block in blocks if text in block), names)
        return names

    yield run_example
    stop_local_replica(tmp_path / "store")


def test_a_model_server_loads_the_promoted_version(run_example):
    def load(path):
        raise InterruptedError(path.read_text())

    with synod.start_run() as run:
        run.log_model("model.pt", name="classifier", aliases="production")
    with pytest.raises(InterruptedError, match=r"model\.pt"):
        run_example("how-to/promotions.md", "watch_promotions", load=load)


def test_a_slurm_job_logs_from_its_checkpoint_on(run_example, monkeypatch):
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    training = {"load_checkpoint": lambda: 9400, "train_step": lambda: 0.5, "save_checkpoint": lambda *_: None}
    run = run_example("how-to/compute-cluster.md", "SLURM_JOB_ID", os=os, **training)["run"]
    with synod.connect() as store:
        assert [point.step for point in synod.Metadata(store).metric(run.id, "loss")] == list(range(9400, 10_000))


def test_only_the_last_checkpoints_are_kept(run_example):
    with synod.start_run() as run:
        for epoch in range(4):
            run_example("how-to/space.md", "keep=", run=run, epoch=epoch, loss=0.5)
    with synod.connect() as store:
        files = set(synod.Metadata(store).files(run.id))
    assert {name for name in files if name.endswith(".pt")} == {"last.pt", "epoch-1.pt", "epoch-2.pt", "epoch-3.pt"}
