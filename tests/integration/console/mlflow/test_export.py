"""A store is exported to a real ``mlflow server``, and MLflow's client reads the same from both."""

import json
import math
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest

import synod
from bench.micro.micro_metadata.mlflow_server import mlflow_server
from synod.metadata.tracking.local import LocalPort
from tests.support.mlflow import console_process, mlflow_python, run_script

pytestmark = [pytest.mark.timeout(1800), pytest.mark.skipif(not find_spec("mlflow"), reason="needs the extra mlflow")]

FILL = """
import mlflow
from mlflow.entities import Dataset, DatasetInput, InputTag, LoggedModelOutput, Metric

client, experiment = mlflow.MlflowClient(), mlflow.set_experiment("stock")
with mlflow.start_run(run_name="stock", tags={"team": "🌸"}) as run:
    run = run.info.run_id
    mlflow.log_params({"lr": "1e-5", "zip": "007"})
    mlflow.log_text("notes", "notes/a b.txt")
    client.log_inputs(run, [DatasetInput(Dataset("iris", "d", "local", "{}"), [InputTag("fold", "1")])])
    model = client.create_logged_model(experiment.experiment_id, "tree", run, params={"depth": "03"}).model_id
    client.log_model_artifact(model, "weights")
    client.finalize_logged_model(model, "READY")
    client.log_outputs(run, [LoggedModelOutput(model, 2)])
    client.log_batch(run, [Metric("acc", 0.9, 5, 2, model, "iris", "d")])
    with mlflow.start_run(run_name="nested", nested=True):
        mlflow.log_metric("acc", 0.1)
client.create_registered_model("tree", {"task": "iris"}, "A tree")
client.create_model_version("tree", f"models:/{model}", run, {"checked": "yes"}, model_id=model)
client.create_model_version("tree", f"runs:/{run}/notes", run)
client.transition_model_version_stage("tree", "1", "Production")
client.set_registered_model_alias("tree", "champion", "1")
client.set_registered_model_alias("tree", "notes", "2")
"""

KILLED_AFTER = """
import os, sys, mlflow
from synod.cli import main

method = sys.argv.pop(1)
call = getattr(mlflow.MlflowClient, method)
setattr(mlflow.MlflowClient, method, lambda *args, **options: (call(*args, **options), os.kill(os.getpid(), 9)))
main()
"""

WRITES = (
    "create_experiment create_run create_logged_model log_batch log_model_artifacts log_batch log_batch log_batch "
    "log_inputs log_artifacts log_outputs create_registered_model create_logged_model create_model_version "
    "create_model_version delete_model_version set_registered_model_alias"
)


@pytest.fixture
def servers(tmp_path, monkeypatch):
    """A local store with native and MLflow runs, its console, and an empty MLflow server."""
    python, url = mlflow_python(), f"local:{tmp_path}/store"
    settings = {"HOME": tmp_path, "ENDPOINTS": url, "LOCAL_IDLE_S": 2, "DATA_CACHE": tmp_path / "cache"}
    for name, value in settings.items():
        monkeypatch.setenv(f"SYNOD_{name}", str(value))
    monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")
    monkeypatch.chdir(tmp_path)
    with synod.connect(timeout_s=60) as store:
        train(md := synod.Metadata(store))
        with (
            console_process(url, tmp_path / "artifacts") as console,
            mlflow_server(python, f"sqlite:///{tmp_path}/mlflow.db", tmp_path) as server,
        ):
            run_script(python, FILL, console.url, cwd=tmp_path)
            yield SimpleNamespace(md=md, synod=console.url, mlflow=server.url)
    with LocalPort(url, store.options.port_options()).stopped():  # before its directory is removed
        pass


def train(md):
    data = md.publish(md.draft("dataset", "images", uri="/data/images", digest="sha256:" + "ab" * 32))
    synod.start_run("scratch").finish(ValueError("diverged"))
    with synod.start_run("cv", experiment="paper", params={"optimizer": {"lr": 0.1}}) as run:
        run.log_input(data, role="train")
        run.log_artifact(b"pixels", "plots/ü.png")
        for step in range(1200):
            run.log_metrics({"loss": 1 / step if step else math.nan}, step=step)
        for number, loss in enumerate((0.9, 0.2, 0.5, 0.6), 1):
            Path("weights").write_text(f"weights {number}")
            run.log_model("weights", "net", metrics={"val": loss}, keep=1, keep_best={"val": "min"})
        synod.start_run("fold", parent=run).finish()
    synod.set_alias("net@production", 2)


def export(url, killed_after=None, status=0):
    program = ["-c", KILLED_AFTER, killed_after] if killed_after else ["-m", "synod.cli"]
    command = [sys.executable, *program, "md", "export", "mlflow", url, "--json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == (-9 if killed_after else status), (killed_after, done.stdout, done.stderr)
    return json.loads(done.stdout or "{}") | {"stderr": done.stderr}


def read(url):
    return json.loads(run_script(mlflow_python(), Path(__file__).parent / "programs/read_for_export.py", url, cwd="."))


def call(url, route, method="GET", **fields):
    arguments = {"params" if method == "GET" else "json": fields}
    response = httpx.request(method, f"{url}/api/2.0/mlflow/{route}", **arguments, timeout=60, trust_env=False)
    return response.raise_for_status().json()


@pytest.mark.parametrize(
    "kills",
    [
        pytest.param("create_model_version", marks=[pytest.mark.slow, pytest.mark.peers], id="once"),
        pytest.param(WRITES, marks=pytest.mark.slow, id="after each kind of write"),
    ],
)
def test_a_killed_export_continues_to_the_same_values_and_bytes(servers, kills):
    for method in kills.split():
        export(servers.mlflow, method)
    report = export(servers.mlflow)
    assert report["left_out"][:-1] == ["1 × synod.dataset, for which MLflow has no equivalent"]
    assert "copying runs: 5 of 5" in report["stderr"]
    copied = read(servers.mlflow)
    assert copied == read(servers.synod)
    assert (len(copied["runs"]), list(copied["models"]["net"]["aliases"]["production"][1])) == (5, ["weights"])
    best = call(servers.mlflow, "model-versions/get", name="net", version=2)["model_version"]
    assert {"key": "synod.metrics.val", "value": "0.2"} in best["tags"]
    paper = call(servers.mlflow, "experiments/get-by-name", experiment_name="paper")["experiment"]["experiment_id"]
    assert len(call(servers.mlflow, "runs/search", "POST", experiment_ids=[paper])["runs"]) == 2
    assert len(call(servers.mlflow, "logged-models/search", "POST", experiment_ids=[paper])["models"]) == 2


@pytest.mark.slow
def test_a_repeated_export_adds_what_is_new_and_lists_what_does_not_fit(servers):
    md, url = servers.md, servers.mlflow
    assert "run the command again" in export(f"{url}/nothing", status=1)["stderr"]
    export(url)
    md.log_metrics(synod.get_run("cv").id, {"loss": [(7, 0.3)]})
    synod.set_alias("net@production", 4)
    assert export(url)["added"] == {}
    assert read(url) == read(servers.synod)

    call(url, "registered-models/create", "POST", name="theirs")
    call(url, "model-versions/create", "POST", name="theirs", source="models:/net/2")
    with synod.start_run("odd", key=1, params={"lr": 1, "long": "x" * 7000}) as run:
        run.log_metrics({"recall@5": 0.5, "loss": math.inf}, step=0)
        run.log_model("weights", "theirs", aliases="production")
        Path("weights").write_text("lost")
        lost = Path(run.log_model("weights", "net").uri.removeprefix("file://"))
    lost.unlink()
    first = export(url, status=1)
    assert [line.split(": ")[0] for line in first["failed"]] == ["the files of synod.model:net@5", "the model 'theirs'"]
    assert all(text in str(first["left_out"]) for text in ("recall_5", "cut from 7000", "infinite"))
    assert "aliases" not in call(url, "registered-models/get", name="theirs")["registered_model"]

    lost.write_text("lost")
    call(url, "registered-models/rename", "POST", name="theirs", new_name="other")
    with synod.start_run(key=1, reopen=True, step=0, params={"lr": 2}) as run:
        run.log_metrics({"recall@5": 0.6}, step=0)
    synod.set_alias("net@production", 5)
    second = export(url)
    assert all(text in str(second["left_out"]) for text in ("params.lr", "cannot remove points", "its attempts"))
    assert read(url)["models"]["net"] == read(servers.synod)["models"]["net"]


@pytest.mark.slow
def test_what_was_imported_from_a_server_is_not_copied_back_to_it(servers, tmp_path, monkeypatch):
    run_script(mlflow_python(), FILL, servers.mlflow, cwd=tmp_path)
    before = read(servers.mlflow)
    monkeypatch.setenv("SYNOD_ENDPOINTS", f"file:{tmp_path}/other")
    command = ["md", "import", "mlflow", f"sqlite:///{tmp_path}/mlflow.db", "--copy-artifacts"]
    subprocess.run([sys.executable, "-m", "synod.cli", *command], check=True)
    assert export(servers.mlflow)["added"] == {}
    assert read(servers.mlflow) == before
