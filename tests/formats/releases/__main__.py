"""``python -m tests.formats.releases VERSION``: archive a sample of everything that this version stores.

``files.tar.xz`` holds a file store with metadata, its artifacts, its backup, its exports and the spool of an offline
run. Each other archive holds the three data directories of a cluster; that of Raft was switched from MultiPaxos.

To archive an earlier release, run this file by its path with that release's checkout on the PYTHONPATH.
"""

import asyncio
import contextlib
import os
import sys
import tarfile
import tempfile
from pathlib import Path
from unittest.mock import patch

import fsspec
import httpx
from click.testing import CliRunner

import synod
from deploy.members import Members
from replica.cli import main as cli
from replica.console import Settings, create_app
from tests.support.nodes import nodes

PROTOCOLS = ("multipaxos", "raft", "mencius", "chain", "epaxos", "wpaxos", "abd")

ITEMS = {b"k/%02d" % number: f"value {number} ü".encode() for number in range(20)} | {
    b"k/\0\xff": b"\0",
    b"k/empty": b"",
}
LARGE_ITEMS = {b"k/".ljust(4096, b"k"): b"long key", b"k/large": b"v" * (1 << 20)}
"""Only in the file store."""

DELETED_KEY = b"k/deleted"
LOSSES = [float(step % 7) for step in range(300)]
PEOPLE = {"id": [1, 2], "name": ["Ann", "Zoë"]}

ARTIFACTS = "memory://synod-sample"
"""Stored URIs are absolute. This one can be recreated on any machine."""


def run_command(*arguments):
    result = CliRunner().invoke(cli, [*map(str, arguments)])
    assert result.exit_code == 0, result.output
    return result.stdout


def endpoints_of(cluster):
    return [client for _, client in cluster.members.values()]


@contextlib.asynccontextmanager
async def mlflow_api(url):
    """Yield a function that posts a request to MLflow's REST API of a store."""
    app = create_app(Settings(endpoints=url))
    client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost/api/2.0/mlflow/")

    async def post(path, **body):
        return (await client.post(path, json=body)).raise_for_status().json()

    async with app.router.lifespan_context(app), client:
        yield post


async def put_items(url, items):
    async with synod.connect_async(url, timeout_s=60) as store:
        for key, value in (items | {DELETED_KEY: b"gone"}).items():
            await store.put(key, value)
        await store.delete(DELETED_KEY)


async def write_cluster(protocol):
    initial = "multipaxos" if protocol == "raft" else protocol
    async with nodes(Path(protocol), protocol__name=initial) as cluster:
        await cluster.start()
        await cluster.ready()
        endpoints, items = endpoints_of(cluster), list(ITEMS.items())
        await put_items(",".join(endpoints), dict(items[:10]))
        if protocol != initial:
            await asyncio.to_thread(Members(endpoints).switch_protocol, protocol)
        await put_items(",".join(endpoints), dict(items[10:]))


def train(name):
    with synod.start_run(name, params={"opt": {"lr": 0.1}}) as run:
        for step, loss in enumerate(LOSSES):
            run.log_metrics({"loss": loss}, step=step)
        run.set_tags({"stage": "baseline"})
        run.log_artifact(b"notes", "notes.txt")
        Path("weights.bin").write_bytes(b"weights")
        run.log_model("weights.bin", name="classifier", aliases="production")


async def log_through_mlflow(url):
    async with mlflow_api(url) as post:
        experiment = await post("experiments/create", name="rest", artifact_location=f"{ARTIFACTS}/rest")
        for name in ("kept", "deleted"):
            run_id = (await post("runs/create", run_name=name, **experiment))["run"]["info"]["run_id"]
            await post("runs/log-metric", run_id=run_id, key="acc", value=0.5, timestamp=1, step=0)
            await post("runs/update", run_id=run_id, status="FINISHED")
        await post("runs/delete", run_id=run_id)


def write_files():
    url = os.environ["SYNOD_ENDPOINTS"] = "file:files/store"
    asyncio.run(put_items(url, ITEMS | LARGE_ITEMS))
    train("online")
    with synod.connect(url) as store:
        md = synod.Metadata(store)
        md.publish(md.draft("dataset", "people", data=PEOPLE, key="id"))
    asyncio.run(log_through_mlflow(url))
    run_command("backup", "files/backup.synod")
    run_command("md", "export", "files/export.jsonl")
    run_command("md", "export", "files/export.parquet")
    fsspec.filesystem("memory").get(ARTIFACTS, "files/artifacts", recursive=True)
    with patch.dict(os.environ, SYNOD_OFFLINE="1", SYNOD_SPOOL="files/spool", SYNOD_ENDPOINTS="memory:"):
        train("offline")


def main(version):
    """Write the samples, with nothing in them that describes this machine."""
    target = Path(__file__).resolve().with_name(version)
    target.mkdir()
    os.environ.update(
        SYNOD_HOME="home", SYNOD_ARTIFACTS=ARTIFACTS, SYNOD_DATA_FOLDER=f"{ARTIFACTS}/data", LOGNAME="user"
    )
    sys.orig_argv = ["python", "train.py"]
    with (
        tempfile.TemporaryDirectory() as scratch,
        contextlib.chdir(scratch),
        patch("socket.gethostname", lambda: "host"),
    ):
        write_files()
        for protocol in PROTOCOLS:
            asyncio.run(write_cluster(protocol))
        for name in ("files", *PROTOCOLS):
            with tarfile.open(target / f"{name}.tar.xz", "w:xz", preset=2) as archive:
                archive.add(
                    name, ".", filter=lambda member: member.replace(uid=0, gid=0, uname="", gname="", deep=False)
                )


if __name__ == "__main__":
    main(*sys.argv[1:])
