"""The files of runs and versions, between MLflow's own client, the native one, and that of release 0.4.0."""

import json
import random
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import synod
from tests.support.file_site import read_tree
from tests.support.mlflow import console_process, mlflow_python, run_script
from tests.support.releases import PREVIOUS, environment_of, released_sources, run_cli
from tests.support.replica_process import replica_process
from tests.support.s3 import s3_server

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]

TRAINING = """
import sys, synod
with synod.start_run(key="nightly") as run:
    run.log_artifact(sys.argv[1], "logged")
    run.log_artifact(b"native", "mixed/native")
"""

DOWNLOAD = """
import sys, synod
for name in sys.argv[2:]:
    synod.download(name, target=f"{sys.argv[1]}/{name}")
"""


@pytest.mark.parametrize("storage", [pytest.param("directory", marks=pytest.mark.peers), "s3"])
def test_versions_from_either_kind_of_file_reach_every_client_and_outlive_their_run(tmp_path, monkeypatch, storage):
    (tmp_path / "model").mkdir()
    (tmp_path / "model/weights").write_bytes(b"weights")
    (tmp_path / "model/MLmodel").write_text("flavors: {}")
    (tmp_path / "large.bin").write_bytes(large := random.Random(1).randbytes(11 << 20))
    (tmp_path / "release").mkdir()
    release, python = released_sources(tmp_path / "release", PREVIOUS), mlflow_python()
    root, presigned = tmp_path / "root", {}

    def run_release(program, *arguments):
        subprocess.run(
            [sys.executable, "-c", program, *arguments], cwd=release, env=environment_of(release), check=True
        )

    with ExitStack() as stack:
        if storage == "s3":
            (tmp_path / "s3").mkdir()
            url, root = stack.enter_context(s3_server(tmp_path / "s3")), "s3://models/team"
            monkeypatch.setenv("FSSPEC_S3_ENDPOINT_URL", url)
            monkeypatch.setitem(pytest.importorskip("fsspec.config").conf, "s3", {"endpoint_url": url})
            presigned = {f"MLFLOW_ENABLE_PROXY_MULTIPART_{way}": "true" for way in ("UPLOAD", "DOWNLOAD")}
            presigned |= {f"MLFLOW_MULTIPART_{way}_MINIMUM_FILE_SIZE": str(1 << 20) for way in ("UPLOAD", "DOWNLOAD")}
        monkeypatch.setenv("SYNOD_ENDPOINTS", address := stack.enter_context(replica_process(tmp_path)))
        monkeypatch.setenv("SYNOD_ARTIFACTS", str(root))
        console = stack.enter_context(console_process(address, root))
        md = synod.Metadata(stack.enter_context(synod.connect(timeout_s=60)))
        with synod.start_run(artifacts=tmp_path / "laptop") as private:
            private.log_model(tmp_path / "model", "private")
        shutil.rmtree(tmp_path / "laptop")  # as other machines see it
        run_release(TRAINING, tmp_path / "model")
        (run,) = md.find("synod.run", "tags.`synod.key` = 'nightly'")

        program = Path(__file__).parent / "programs/files.py"
        run_script(python, program, console.url, run.mlflow_id, cwd=tmp_path, **presigned)

        assert str(tmp_path / "laptop") in (tmp_path / "error.txt").read_text()
        expected = {
            "logged": {"weights": b"weights"},
            "mixed": {"native": b"native", "large.bin": large},
            "uploaded": {"large.bin": large},
        }
        for name, files in expected.items():
            files["MLmodel"] = synod.download(run, f"{name}/MLmodel").read_bytes()
            assert md.resolve(name).digest
            assert read_tree(synod.download(run, name)) == read_tree(tmp_path / "out/run" / name) == files
            assert files.items() <= read_tree(tmp_path / "out" / name).items()  # it adds registered_model_meta

        md.delete(private.id, cascade=True)
        run_cli(release, "md", "delete", str(run.id), "--keep", "models")
        run_cli(release, "md", "gc", "--grace", "0s", "--unregistered", "--legacy")
        assert json.loads(run_cli(release, "md", "check", "--files", "--json"))
        monkeypatch.setenv("SYNOD_DATA_CACHE", str(tmp_path / "empty cache"))
        run_release(DOWNLOAD, tmp_path / "old", *expected)
        for name, files in expected.items():
            assert read_tree(synod.download(name)) == read_tree(tmp_path / "old" / name) == files
        assert md.check_files().faults == md.backup(tmp_path / "backup").problems == []


@pytest.mark.peers
def test_a_model_that_the_stock_client_has_deleted_comes_back_from_a_backup(tmp_path, monkeypatch):
    (tmp_path / "model").mkdir()
    (tmp_path / "model/weights").write_text("native")
    (tmp_path / "model/MLmodel").write_text("flavors: {}")
    python, program = mlflow_python(), Path(__file__).parent / "programs/delete_model.py"

    def run_client(action):
        return json.loads(run_script(python, program, console.url, action, cwd=tmp_path).splitlines()[-1])

    with ExitStack() as stack:
        monkeypatch.setenv("SYNOD_ENDPOINTS", address := stack.enter_context(replica_process(tmp_path)))
        monkeypatch.setenv("SYNOD_ARTIFACTS", str(tmp_path / "root"))
        console = stack.enter_context(console_process(address, tmp_path / "root"))
        md = synod.Metadata(stack.enter_context(synod.connect(timeout_s=60)))
        with synod.start_run() as run:
            run.log_model(tmp_path / "model", "net", aliases="first")
        before = run_client("fill")
        assert [version["weights"] for version in before["versions"].values()] == ["native", "uploaded", "logged"]
        assert md.backup(tmp_path / "backup").problems == []
        assert run_client("delete") == {"models": [], "versions": {}}
        md.gc(grace_s=0)
        report = md.restore(tmp_path / "backup", models="net")
        assert run_client("describe") == before
        assert (report.imported.revived, report.imported.conflicts) == (["net@1", "net@2", "net@3"], [])
        assert md.check_files().faults == []
