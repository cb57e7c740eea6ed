"""MLflow's own client logs to a blocked path of a logged model whose URI is not an ``mlflow-artifacts:`` one."""

import asyncio

import httpx
import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.storage.file_paths import parse_path
from tests.integration.console.support import served
from tests.support.file_site import FileSite, read_tree
from tests.support.mlflow import mlflow_python, run_script
from tests.support.mlflow_routes import FILES
from tests.support.nodes import nodes

pytestmark = [pytest.mark.peers, pytest.mark.timeout(600)]

PATCH = """
import sys, mlflow
client = mlflow.MlflowClient()
for name, model in zip(("direct", "web"), sys.argv[1:]):
    client.log_model_artifact(model, "MLmodel")
    mlflow.artifacts.download_artifacts(client.get_logged_model(model).artifact_location, dst_path=f"out/{name}")
"""


async def test_the_stock_client_writes_to_storage_itself_or_moves_a_model_at_the_proxys_url(tmp_path):
    root, ids, directories = tmp_path / "root", [], []
    (tmp_path / "MLmodel").write_bytes(b"patched")
    async with nodes(tmp_path, 1) as cluster:
        await cluster.start()
        await cluster.ready()
        async with (
            served(address := cluster.members[1][1], artifacts=str(root)) as home,
            connect_async(address, timeout_s=60) as store,
            httpx.AsyncClient(base_url=home, trust_env=False, timeout=60) as http,
        ):
            site = FileSite(http, AsyncMetadata(store), root, tmp_path)
            for name, base in {"direct": root, "web": home + FILES}.items():
                created = await site.call("POST", "experiments/create", name=name, artifact_location=f"{base}/{name}")
                ids.append((await site.call("POST", "logged-models", **created))["model"]["info"]["model_id"])
                directories.append(directory := f"{name}/models/{ids[-1]}/artifacts")
                await site.file("PUT", f"/{directory}/weights", b"weights")
                await site.md.backend.files.retire(parse_path(f"{root}/{directory}"), ["MLmodel"])
            await asyncio.to_thread(run_script, mlflow_python(), PATCH, home, *ids, cwd=tmp_path)
    direct, web = (read_tree(root / each) for each in directories)
    (moved,) = root.glob("stores/*/*/models/m-*/artifacts")
    assert direct == read_tree(moved) == {"MLmodel": b"patched", "weights": b"weights"}
    assert web == {"weights": b"weights"}
    for name in ("direct", "web"):
        assert {file.rpartition("/")[2]: each for file, each in read_tree(tmp_path / "out" / name).items()} == direct
