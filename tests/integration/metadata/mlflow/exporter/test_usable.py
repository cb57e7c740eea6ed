"""What an export has copied can be used in MLflow, also if release 0.9.0 made the first copy."""

import json
import shlex
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import httpx
import pytest

import synod
from synod.metadata.runs.lifecycle.belongings import TREATMENTS, Belonging, takes
from synod.metadata.storage.file_paths import parse_path
from tests.integration.metadata.mlflow.exporter.answers import read_answers
from tests.integration.metadata.mlflow.exporter.site import client_of
from tests.support import releases, traces
from tests.support.default_store import default_local_store  # noqa: F401
from tests.support.docs import shell_blocks
from tests.support.mlflow import client_environment, console_process, mlflow_python, run_script

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

FIRST_WITH_EXPORT = "81651c14"

TRAIN = """
import sys, mlflow
from sklearn.linear_model import LinearRegression

model = LinearRegression().fit([[0.0], [1.0]], [1.0, 3.0])
options = {"pip_requirements": [], "serialization_format": "pickle"}
for name, uri in (("imported", sys.argv[2]), ("logged", sys.argv[1])):
    mlflow.set_tracking_uri(uri)
    mlflow.set_experiment(name)
    with mlflow.start_run() as run:
        logged = mlflow.sklearn.log_model(model, name="model", registered_model_name=name, **options)
client = mlflow.MlflowClient()
client.copy_model_version("models:/logged/1", "copied")
client.create_registered_model("of-run")
client.create_model_version("of-run", f"runs:/{run.info.run_id}/model", run.info.run_id)
mlflow.artifacts.download_artifacts(logged.model_uri, dst_path="downloaded")
mlflow.sklearn.save_model(model, "native", **options)
"""

EVALUATE = """
import json, sys, mlflow, pandas

errors, data = {}, pandas.DataFrame({"x": [2.0, 3.0], "y": [5.0, 7.0]})
for uri in sys.argv[1:]:
    if run_id := mlflow.models.get_model_info(uri).run_id:
        mlflow.get_run(run_id)
    with mlflow.start_run():
        result = mlflow.models.evaluate(uri, data, targets="y", model_type="regressor", evaluators="regressor")
    errors[uri] = round(result.metrics["max_error"], 6)
print(json.dumps(errors))
"""


def test_a_real_model_of_each_origin_is_loaded_and_evaluated(site, sqlite_server, tmp_path):
    _, database, reset = sqlite_server
    run_script(mlflow_python(), TRAIN, site.console, site.console, site.server, cwd=tmp_path)
    site.command("import", "mlflow", f"sqlite:///{database}", "--copy-artifacts")
    reset()
    with closing(sqlite3.connect(database)) as db, db:  # which makes it another server
        db.execute("UPDATE experiments SET creation_time = 1")
    with site.start_run("native") as run:
        for name in ("native", "downloaded"):
            run.log_model(tmp_path / name, name)
    site.export()
    uris = [f"models:/{name}/1" for name in ("imported", "logged", "copied", "of-run", "native", "downloaded")]
    uris.append(f"runs:/{site.theirs.get_model_version('logged', '1').run_id}/model")
    printed = run_script(mlflow_python(), EVALUATE, site.server, *uris, cwd=tmp_path)
    assert json.loads(printed.splitlines()[-1]) == dict.fromkeys(uris, 0)


@pytest.mark.peers
def test_each_belonging_arrives_or_is_reported(site):
    with site.start_run("source") as source:
        source.log({"loss": 1}, step=0)
    site.start_run("owner", key="job", fork_from=source, step=1).finish(MemoryError())
    with site.start_run("owner", key="job", step=1) as owner:
        owner.log({"sample": synod.Image(b"\x89PNG "), "photo": synod.Image(b"\xff\xd8\xff\xe0")}, step=1)
        owner.log_artifact(b"notes", "notes")
        owner.log_model(site.new_file("weights", "1"), "net")
        site.start_run("child", parent=owner).finish()
    info = site.ours.get_run(site.md.get(owner.id).mlflow_id).info
    site.ours.create_logged_model(info.experiment_id, "model", info.run_id)
    trace = traces.summary(traces.trace_id(1), info.experiment_id, trace_metadata={"mlflow.sourceRun": info.run_id})
    httpx.post(f"{site.console}{traces.V3}traces", json=trace, timeout=120).raise_for_status()
    report, theirs = site.export(), read_answers(site.server)
    assert "other images of 'photo'" in str(report)
    copy = theirs["runs"][info.run_id]
    arrived = {
        Belonging.CHILDREN: info.run_id in [each["parent"] for each in theirs["runs"].values()],
        Belonging.SHARED_CURVES: "loss" in copy["curves"],
        Belonging.LOGGED_MODELS: [each["run"] for each in theirs["logged"].values()] == [info.run_id],
        Belonging.VERSIONS: theirs["models"]["net"]["versions"]["1"]["run"] == info.run_id,
        Belonging.MEDIA: "+compressed" in str(copy["files"]) and "mlflow.loggedImages" in copy["tags"],
        Belonging.FILES: "notes" in copy["files"],
    }
    for kind in Belonging:
        assert arrived[kind] if takes("export", kind) else TREATMENTS["export"][kind] in str(report["left_out"]), kind


@pytest.mark.peers
def test_the_guide_on_the_default_local_store(server, shell):
    (command,) = shell_blocks("how-to/leave-for-mlflow.md", "Copy a store")
    command = command.replace("http://localhost:5000", server)
    assert server in command

    def train(content):
        Path("weights").write_text(content)
        with synod.start_run() as run:
            run.log_model("weights", "net", aliases="production")

    train("1")
    assert "added: 1 experiment, 1 run, 1 model, 1 version" in shell(command).stdout
    train("2")
    assert "moved: net@production from version 1 to version 2" in shell(command).stdout
    assert read_answers(server)["models"]["net"]["versions"]["2"]["files"] == {"weights": "2"}
    colleague = pytest.importorskip("mlflow").MlflowClient(server, server)
    colleague.set_registered_model_alias("net", "production", "1")
    assert "aliases.production was exported as '2', and stays '1' in MLflow" in shell(command).stdout
    assert str(colleague.get_model_version_by_alias("net", "production").version) == "1"
    train("3")  # MLflow's logger writes to the process's own standard error
    words, environment = shlex.split(command)[1:], client_environment(server, SYNOD_ENDPOINTS="local:")
    done = subprocess.run(
        [sys.executable, "-m", "synod.cli", *words], env=environment, capture_output=True, text=True, check=True
    )
    assert all(line.startswith(("copying ", "creating ")) for line in done.stderr.splitlines()), done.stderr


def test_a_repeat_repairs_the_unedited_copies_of_the_first_release(server, shell, tmp_path):
    with synod.start_run("source") as source:
        for step in range(90):
            source.log({"loss": step}, step=step)
    with synod.start_run("fork", fork_from=source, step=90) as fork:
        fork.log({"loss": 90, "sample": synod.Image(b"\x89PNG ")}, step=90)
        fork.log_artifact(b"original", "notes.txt")
    shell("synod md delete synod.run:source --yes")
    with console_process("local:", tmp_path / "home/artifacts") as console:
        ours = client_of(console.url)
        (run,) = (each.info for each in ours.search_runs([ours.get_experiment_by_name("default").experiment_id]))
        for name in ("plain", "edited"):
            model = ours.create_logged_model(run.experiment_id, name, run.run_id).model_id
            Path("MLmodel").write_text(f"metadata:\n  run_id: {run.run_id}\nmodel_id: {model}\nrun_id: {run.run_id}\n")
            ours.log_model_artifact(model, "MLmodel")
    sources = releases.data_writer_sources(tmp_path / "release", FIRST_WITH_EXPORT)
    releases.run_cli(sources, "md", "export", "mlflow", server, "--endpoints", "local:")
    client = client_of(server)
    models = {each.name: each for each in client.search_logged_models(["1"])}
    copy, edited = models["plain"].source_run_id, Path("MLmodel").read_text() + "signature: new\n"
    assert (len(client.get_metric_history(copy, "loss")), len(client.list_artifacts(copy, "images"))) == (1, 1)
    Path("MLmodel").write_text(edited)
    client.log_model_artifact(models["edited"].model_id, "MLmodel")
    client.log_text(copy, "edited", "notes.txt")

    from mlflow.artifacts import load_text

    for _ in range(2):
        assert shell(f"synod md export mlflow {server}").stdout.count("left alone: ") == 1
    assert (len(client.get_metric_history(copy, "loss")), len(client.list_artifacts(copy, "images"))) == (91, 2)
    assert {name: load_text(f"{each.artifact_location}/MLmodel") for name, each in models.items()} == {
        "plain": f"metadata:\n  run_id: {run.run_id}\nmodel_id: {models['plain'].model_id}\nrun_id: {copy}\n",
        "edited": edited,
    }
    assert load_text(f"runs:/{copy}/notes.txt") == "edited"


def test_a_logged_model_that_has_moved_is_exported_with_its_new_files(site, tmp_path):
    model = site.ours.create_logged_model(site.ours.create_experiment("moved"), "model").model_id
    site.ours.log_model_artifact(model, site.new_file("weights", "first"))
    site.ours.create_registered_model("net")
    site.ours.create_model_version("net", f"models:/{model}", model_id=model)
    before = site.md.resolve("net@1").uri
    site.md.store.call(lambda store: site.md._inner(store).backend.files.retire(parse_path(before), ["weights"]))
    site.ours.log_model_artifact(model, site.new_file("weights", "second"))
    assert site.md.resolve("net@1").uri != before
    site.export()
    (copy,) = site.theirs.search_logged_models([site.theirs.get_experiment_by_name("moved").experiment_id])
    assert site.theirs.get_model_version("net", "1").source == f"models:/{copy.model_id}"
    stored = copy.artifact_location.removeprefix("mlflow-artifacts:")
    assert httpx.get(f"{site.server}/api/2.0/mlflow-artifacts/artifacts{stored}/weights").text == "second"
