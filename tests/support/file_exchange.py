"""Every writer of files against every reader, on clients that have endpoints, a credential and no artifact setting."""

import hashlib
import json
import random
import sys
from pathlib import Path
from urllib.parse import urlencode

from tests.support.mlflow import mlflow_python

FILES = {"weights.bin": random.Random(0).randbytes(3 << 20), "sub dir/é.txt": b"text"}

CORE_INSTALL = """
import sys
sys.modules.update(dict.fromkeys(["fsspec", "aiohttp", "httpx", "requests", "numpy", "pandas", "pyarrow", "starlette"]))
import synod
"""

WRITE_NATIVE = """
with synod.start_run(sys.argv[1], offline=sys.argv[1] == "cli") as run:
    run.log_artifact(sys.argv[1], "files")
    run.log_model(sys.argv[1], name=sys.argv[1])
"""

WRITE_MLFLOW = """
import mlflow
with mlflow.start_run(run_name="mlflow") as run:
    mlflow.log_artifacts("mlflow", "files")
client = mlflow.MlflowClient()
client.create_registered_model("mlflow")
client.create_model_version("mlflow", run.info.artifact_uri + "/files", run.info.run_id)
"""

READ_NATIVE = """
import json
with synod.connect() as store:
    md = synod.Metadata(store)
    runs = {run.name: run.id for run in md.find_all(None, kind="execution") if run.name in sys.argv}
    versions = {name: md.resolve(name).id for name in (*runs, "published")}
for name, run in runs.items():
    synod.download(run, "files", target=f"read/native/run/{name}")
for name in versions:
    synod.download(name, target=f"read/native/version/{name}")
print(json.dumps({"run": runs, "version": versions}))
"""

READ_MLFLOW = """
import os, sys, mlflow
for run in mlflow.search_runs(search_all_experiments=True, output_format="list"):
    if (name := run.info.run_name) in sys.argv:
        mlflow.artifacts.download_artifacts(run_id=run.info.run_id, artifact_path="files", dst_path="run")
        os.renames("run/files", f"read/mlflow/run/{name}")
        mlflow.artifacts.download_artifacts(f"models:/{name}/1", dst_path=f"read/mlflow/version/{name}")
"""

READ_BROWSER = """
const done = arguments[1];
fetch(arguments[0]).then(response => response.arrayBuffer()).then(bytes => crypto.subtle.digest("SHA-256", bytes))
    .then(hash => done(Array.from(new Uint8Array(hash), byte => byte.toString(16).padStart(2, "0")).join("")), done);
"""

WRITERS = ("native", "mlflow", "cli")


def digests_of(writer):
    return {name: hashlib.sha256(writer.encode() + content).hexdigest() for name, content in FILES.items()}


def digests_in(directory):
    files = (path for path in directory.rglob("*") if path.is_file() and path.name != "registered_model_meta")
    return {path.relative_to(directory).as_posix(): hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


def exchange_files(writer, reader, browser, url):
    """Write on one machine and read on another. A machine has a ``disk``, and ``execute`` runs a command there."""
    python, synod = sys.executable, Path(sys.executable).with_name("synod")
    for name in (*WRITERS, "published"):
        for file, content in FILES.items():
            (path := writer.disk / name / file).parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(name.encode() + content)
    writer.execute(python, "-c", CORE_INSTALL + WRITE_NATIVE, "native")
    writer.execute(mlflow_python(), "-P", "-c", WRITE_MLFLOW)
    writer.execute(python, "-c", CORE_INSTALL + WRITE_NATIVE, "cli")
    writer.execute(synod, "md", "sync")
    writer.execute(synod, "data", "publish", "published", "published", "--copy", "--format", "files")
    assert not list(writer.disk.glob("**/stores"))

    ids = json.loads(reader.execute(python, "-c", CORE_INSTALL + READ_NATIVE, *WRITERS))
    assert ids["run"].keys() == set(WRITERS)
    reader.execute(mlflow_python(), "-P", "-c", READ_MLFLOW, *WRITERS)
    browser.get(f"{url}/runs")
    for kind, objects in ids.items():
        for name, identity in objects.items():
            what, directory = ([str(identity), "files"], "files/") if kind == "run" else ([name], "")
            reader.execute(synod, "md", "download", *what, "--to", f"read/cli/{kind}/{name}")
            for client in {"native", "cli"} if name == "published" else WRITERS:  # MLflow has no versions of data
                assert digests_in(reader.disk / "read" / client / kind / name) == digests_of(name), (client, kind, name)
            for file, digest in digests_of(name).items():
                link = f"{url}/files/{identity}?{urlencode({'path': directory + file})}"
                assert browser.execute_async_script(READ_BROWSER, link) == digest, (kind, name, file)
