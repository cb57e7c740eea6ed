"""Moving a laptop's store to a team through S3, as MLflow's client sees it."""

import shutil
from contextlib import closing

import pytest

from tests.support.local_store import lasting_tmp_path  # noqa: F401
from tests.support.mlflow import console_process, mlflow_python, run_script
from tests.support.s3 import BUCKET, s3_client, s3_server
from tests.support.trainings import Workstation, stop_local_replica

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

LOG = """
import mlflow, pathlib, sys
client = mlflow.MlflowClient()
client.create_registered_model("net")
pathlib.Path("weights ü.txt").write_text("weights")
for name, location in (("proxied", None), ("direct", sys.argv[1])):
    experiment = client.create_experiment(name, location)
    run = client.create_run(experiment).info
    client.log_artifact(run.run_id, "weights ü.txt", "model")
    client.create_model_version("net", f"{run.artifact_uri}/model", run.run_id)
    client.create_model_version("net", f"runs:/{run.run_id}/model", run.run_id)
    model = client.create_logged_model(experiment, "logged", run.run_id)
    client.log_model_artifact(model.model_id, "weights ü.txt")
    client.finalize_logged_model(model.model_id, "READY")
    client.create_model_version("net", model.model_uri, model_id=model.model_id)
    client.set_terminated(run.run_id)
    print("URI", f"runs:/{run.run_id}/model", model.model_uri)
"""

DOWNLOAD = """
import mlflow, pathlib, sys, tempfile
for uri in [*sys.argv[1:], "models:/native/1", *(f"models:/net/{number}" for number in range(1, 7))]:
    directory = mlflow.artifacts.download_artifacts(uri, dst_path=tempfile.mkdtemp(dir="."))
    assert pathlib.Path(directory, "weights ü.txt").read_text() == "weights", uri
"""


@pytest.fixture
def lab(tmp_path):
    with closing(Workstation(tmp_path, f"local:{tmp_path / 'store'}")) as lab:
        yield lab
    stop_local_replica(tmp_path / "store")


def test_every_model_downloads_after_a_relocation_and_after_a_restore_to_s3(lab, tmp_path, monkeypatch):
    python, root, moved = mlflow_python(), tmp_path / "home" / "artifacts", tmp_path / "moved"
    with console_process(lab.endpoints, root) as console:
        lines = run_script(python, LOG, console.url, str(root / "direct"), cwd=tmp_path).splitlines()
    uris = [uri for line in lines if line.startswith("URI") for uri in line.split()[1:]]
    assert len(uris) == 4
    lab.start("with synod.start_run() as run: run.log_model('weights ü.txt', 'native')").succeeds()

    root.rename(moved)
    assert list(lab.command("md", "check", "--files", status=1)["files"]["roots"]) == [f"{root.as_uri()}/"]
    lab.command("md", "relocate", root, moved)
    with console_process(lab.endpoints, moved) as console:
        run_script(python, DOWNLOAD, console.url, *uris, cwd=tmp_path)

    (tmp_path / "s3").mkdir()
    backup, team_root, team = f"s3://{BUCKET}/backup", f"s3://{BUCKET}/team", ("--prefix", "team/")
    with s3_server(tmp_path / "s3") as url, closing(s3_client(url)) as s3:
        monkeypatch.setenv("AWS_ENDPOINT_URL", url)
        lab.environment |= {"AWS_ENDPOINT_URL": url, "SYNOD_ARTIFACTS": team_root}
        assert lab.command("md", "backup", backup, "--artifacts", moved)["copied_files"] == 1
        shutil.rmtree(moved)
        assert lab.command("md", "restore", backup, *team)["copied_files"] == 5
        with console_process(lab.endpoints, team_root, *team) as console:
            run_script(python, DOWNLOAD, console.url, *uris, cwd=tmp_path)
        assert lab.command("md", "backup", backup, *team)["copied_files"] == 0
        keys = [item["Key"] for item in s3.list_objects_v2(Bucket=BUCKET, Prefix="team/")["Contents"]]
        s3.put_object(Bucket=BUCKET, Key=next(key for key in keys if "/f-" in key), Body=b"WEIGHTS")
        (fault,) = lab.command("md", "check", "--files", *team, status=1)["faults"]
        assert "native@1" in fault
