"""Registers, patches and downloads the files of a native run: ``files.py RUN_ID``. Downloads go to ``out/``."""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import mlflow
from mlflow.artifacts import download_artifacts
from mlflow.exceptions import MlflowException

run_id, client = sys.argv[1], mlflow.MlflowClient()
for name in ("mixed", "uploaded"):
    client.log_artifact(run_id, "large.bin", name)
    client.log_text(run_id, "flavors: {}", f"{name}/MLmodel")
for name in ("logged", "mixed", "uploaded"):
    mlflow.register_model(f"runs:/{run_id}/{name}", name)
    with ThreadPoolExecutor(4) as ranks:
        list(ranks.map(lambda rank, name=name: client.log_text(run_id, f"rank {rank}", f"{name}/MLmodel"), range(4)))
    download_artifacts(f"models:/{name}/1", dst_path=f"out/{name}")
download_artifacts(run_id=run_id, dst_path="out/run")
try:
    download_artifacts("models:/private/1", dst_path="out/private")
except MlflowException as error:
    Path("error.txt").write_text(str(error))
