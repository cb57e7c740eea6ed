"""What MLflow's client finds of a child run, also of one that release 0.10.0 has stored."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import synod
from tests.support import releases
from tests.support.default_store import default_local_store  # noqa: F401
from tests.support.mlflow import console_process, mlflow_python, run_script

pytestmark = [pytest.mark.slow, pytest.mark.peers, pytest.mark.timeout(900)]

TRAIN = """
import synod
assert "release" in synod.__file__
synod.start_run("scratch").finish()
with synod.start_run("cv", experiment="paper") as cv:
    synod.start_run("fold", parent=cv).finish()
"""

FIND = """
import mlflow, pathlib
client = mlflow.MlflowClient()
(run,) = mlflow.search_runs(experiment_names=["paper"], filter_string="run_name = 'fold'", output_format="list")
info = run.info
print(client.get_experiment(info.experiment_id).name, info.artifact_uri)
"""

UPLOAD = """
client.log_text(info.run_id, "notes", "docs/notes.txt")
model = client.create_logged_model(info.experiment_id, "model", info.run_id).model_id
pathlib.Path("weights").write_text("weights")
client.log_model_artifact(model, "weights")
client.log_outputs(info.run_id, [mlflow.entities.LoggedModelOutput(model, 0)])
"""

READ = """
mlflow.set_experiment("paper")
with mlflow.start_run(info.run_id):
    for path in ("docs/notes.txt", "model/weights"):
        print(mlflow.artifacts.load_text(f"runs:/{info.run_id}/{path}"))
"""

SAVE = """
import mlflow
from sklearn.dummy import DummyRegressor
for value in (1, 2):
    model = DummyRegressor().fit([[0]], [value])
    mlflow.sklearn.save_model(model, f"model-{value}", pip_requirements=[], serialization_format="pickle")
"""

LOAD = """
import mlflow, os, sys
run = f"runs:/{sys.argv[1]}"
mlflow.register_model(f"{run}/net", "copy")
for uri in (f"{run}/net", "models:/copy/1"):
    print(mlflow.pyfunc.load_model(uri).predict([[0]])[0])
for name in ("org/single", "hidden"):
    print(*os.listdir(mlflow.artifacts.download_artifacts(f"{run}/{name}")))
"""


def run_client(script, endpoints, root, *arguments):
    with console_process(endpoints, root) as console:
        quiet = {"MLFLOW_SUPPRESS_PRINTING_URL_TO_STDOUT": "true"}
        return run_script(mlflow_python(), script, console.url, *arguments, cwd=root.parent, **quiet).split()


def test_a_child_of_release_0_10_keeps_its_files_and_is_backed_up(shell, tmp_path):
    root, restored = tmp_path / "home/artifacts", f"file:{tmp_path}/restored"
    with releases.using_release(releases.data_writer_sources(tmp_path / "release", releases.RELEASE_0_10)):
        subprocess.run([sys.executable, "-c", TRAIN], check=True)
        home, uri = run_client(FIND + UPLOAD, "local:", root)
    assert home == "default"
    assert run_client(FIND + READ, "local:", root) == ["paper", uri, "notes", "weights"]
    shell(f"synod md backup {tmp_path}/backup")

    output = shell("synod md delete synod.experiment:paper --cascade").stdout
    assert Path(synod.download(synod.get_run("fold").id, "docs/notes.txt")).read_text() == "notes"
    shell(re.search("kept: synod.run:fold .*`(.*)`", output)[1])
    assert "fold" not in shell("synod md runs -").stdout

    shutil.rmtree(root)
    shell(f"synod md restore {tmp_path}/backup --endpoints {restored} --artifacts {tmp_path}/root")
    assert run_client(FIND + READ, restored, tmp_path / "root")[2:] == ["notes", "weights"]


def test_a_runs_uri_finds_the_last_native_version(shell, tmp_path):
    run_script(mlflow_python(), SAVE, f"sqlite:///{tmp_path}/unused.db", cwd=tmp_path)
    with synod.start_run("training") as run:
        for value in (1, 2):
            run.log_model(tmp_path / f"model-{value}", "net")
        for name in ("org/single", "hidden"):
            run.log_model(tmp_path / "model-1/model.pkl", name)
        run.log_artifact(b"notes", "hidden/notes")
    printed = run_client(LOAD, "local:", tmp_path / "home/artifacts", synod.get_run("training").mlflow_id)
    assert printed == ["2.0", "2.0", "model.pkl", "notes"]
    shell("synod md check --files")


OFFLINE = """
import synod, sys
assert "release" in synod.__file__
parent = int(sys.argv[1])
synod.start_run("earlier", parent=parent, offline=True).finish()
synod.start_run("named", parent=parent, key="named", experiment="default", reopen=True, offline=True).finish()
"""


def test_the_children_in_spools_of_release_0_10_stay_in_default(shell, tmp_path):
    with synod.start_run("cv", experiment="paper") as cv:
        synod.start_run("named", parent=cv, key="named").finish()
        synod.start_run("current", parent=cv, offline=True).finish()
    with releases.using_release(releases.data_writer_sources(tmp_path / "release", releases.RELEASE_0_10)):
        subprocess.run([sys.executable, "-c", OFFLINE, str(cv.id)], check=True)
    shell("synod md sync")
    assert sorted(synod.runs()["name"]) == ["current", "cv", "earlier", "named"]
    shell("synod md delete synod.experiment:paper --cascade")
    assert sorted(synod.runs()["name"]) == ["earlier", "named"]
