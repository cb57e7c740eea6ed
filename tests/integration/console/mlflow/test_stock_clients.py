"""Unchanged MLflow programs, run by MLflow's own clients against a console."""

import json
from pathlib import Path

import pytest

import synod
from deploy import Cluster
from replica.client import connect
from synod.metadata import Metadata
from synod.metadata.maintenance.check import check
from tests.support.mlflow import console_process, mlflow_python, run_script

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

PROGRAMS = Path(__file__).parent / "programs"


@pytest.fixture
def served(tmp_path, monkeypatch):
    """The URL of a console on three replicas, which the short API uses too."""
    cluster = Cluster.create(tmp_path / "cluster", replicas=3, base_port=0)
    try:
        cluster.up()
        monkeypatch.setenv("SYNOD_ENDPOINTS", endpoints := ",".join(cluster.endpoints))
        monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "artifacts"))
        with console_process(endpoints, tmp_path / "artifacts") as console:
            yield console.url, endpoints
    finally:
        cluster.down(timeout_s=5.0)


@pytest.fixture(params=[pytest.param("mlflow", marks=pytest.mark.peers), "mlflow2"])
def python(request):
    return mlflow_python(request.param)


@pytest.fixture
def torch_python():
    return mlflow_python("mlflow-torch")


def test_an_mlflow_program_and_the_native_api_see_each_others_runs_and_models(python, served, tmp_path):
    url, endpoints = served
    (tmp_path / "weights.bin").write_bytes(b"weights")
    with synod.start_run(experiment="native", params={"lr": 0.1}) as run:
        run.log_metrics({"loss": 0.5})
        run.log_artifact(b"native text", "notes/a.txt")
        run.log_model(tmp_path / "weights.bin", "native", aliases="best")

    ids = json.loads(run_script(python, PROGRAMS / "workflow.py", url, cwd=tmp_path).splitlines()[-1])

    with connect(endpoints, timeout_s=60) as store:
        md = Metadata(store)
        final = md.by_external_id(ids["run"])
        assert [each.id for each in md.find("synod.run", filter="params.lr < 0.001")] == [final.id]
        assert [child.external_id for child in md.child_runs(final)] == [ids["fold"]]
        assert {"plots/loss.png", "table.json"} <= md.files(final).keys()
        champion = md.resolve("iris classifier@champion")
        assert champion.version == "2"
        assert final.id in {edge.source for edge in md.edges(champion)}
        report = store.call(check)
        assert not report.count, report.faults
    assert (synod.download("iris classifier@champion", target=tmp_path / "champion") / "MLmodel").is_file()


def test_the_loggers_of_transformers_and_lightning(torch_python, served, tmp_path):
    run_script(torch_python, PROGRAMS / "trainers.py", served[0], cwd=tmp_path, HF_MLFLOW_LOG_ARTIFACTS="1")


@pytest.mark.peers
def test_prompts_are_registered_loaded_by_alias_and_searched(served, tmp_path):
    run_script(mlflow_python(), PROGRAMS / "prompts.py", served[0], cwd=tmp_path)


@pytest.mark.peers
def test_traces_feedback_evaluation_and_opentelemetrys_exporter(served, tmp_path):
    run_script(mlflow_python(), PROGRAMS / "tracing.py", served[0], cwd=tmp_path)
    images = (tmp_path / "artifacts").glob("stores/*/traces/files/*/attachments/*")
    assert [file.read_bytes() for file in images] == [b"pixels"] * 2
