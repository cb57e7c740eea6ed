"""Forks and resumes of the native client, in a store that MLflow's own client changes too."""

from contextlib import ExitStack

import pytest

import synod
from tests.support.mlflow import console_process, mlflow_python, run_script
from tests.support.replica_process import replica_process

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]

DELETE_AND_TRAIN = """
import sys, mlflow
mlflow.delete_run(sys.argv[1])
with mlflow.start_run() as run:
    for step in (1, 5, 6):
        mlflow.log_metric("loss", 1 / step, step=step)
        logged = mlflow.initialize_logged_model(f"step-{step}")
        mlflow.MlflowClient().log_outputs(run.info.run_id, [mlflow.entities.LoggedModelOutput(logged.model_id, step)])
        mlflow.finalize_logged_model(logged.model_id, "READY")
        mlflow.register_model(logged.model_uri, "net")
print(run.info.run_id)
"""


def test_a_fork_keeps_its_beginning_and_a_resume_keeps_the_versions_that_it_cuts_off(tmp_path, monkeypatch):
    python = mlflow_python()
    (weights := tmp_path / "weights").write_text("weights")

    def versions():
        return [(each.step, each.is_cut_off) for each in md.model_versions("net")]

    with ExitStack() as stack:
        monkeypatch.setenv("SYNOD_ENDPOINTS", address := stack.enter_context(replica_process(tmp_path)))
        monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "root"))
        console = stack.enter_context(console_process(address, tmp_path / "root"))
        md = synod.Metadata(stack.enter_context(synod.connect(timeout_s=60)))
        with synod.start_run() as source:
            for step in range(3):
                source.log({"loss": 1}, step=step)
        with synod.start_run(fork_from=source.id, step=2) as fork:
            fork.log({"loss": 2}, step=2)
        printed = run_script(python, DELETE_AND_TRAIN, console.url, md.get(source.id).mlflow_id, cwd=tmp_path)

        assert list(md.gc(grace_s=0).forks) == [fork.id]
        (curve,) = md.curves([fork.id], shared=True)
        assert [point.value for point in curve.points] == [1, 1, 2]

        trained = md.by_external_id(printed.split()[-1])
        with synod.start_run(resume=trained.id, step=2, reopen=True) as run:
            assert versions() == [(1, False), (5, True), (6, True)]
            run.log_model(weights, "net", step=2, keep=1)
        assert versions() == [(5, True), (6, True), (2, False)]
        md.prune(trained, 1, pattern="net")
        assert versions() == [(6, True), (2, False)]
