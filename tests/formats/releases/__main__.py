"""``python -m tests.formats.releases VERSION``: archive a sample of everything that this version stores.

``files.tar.xz`` holds a file store with metadata, its artifacts, its backup, its exports and the spool of an offline
run. From 0.4.0 on, ``jobs.tar.xz`` holds the same for resumed runs and traces, and ``users.tar.xz`` a cluster with
authentication and its backup. Each other archive holds the three data directories of a cluster; that of Raft was
switched from MultiPaxos.
"""

import asyncio
import contextlib
import os
import re
import sys
import tarfile
import tempfile
from functools import partial
from pathlib import Path
from unittest.mock import patch

import fsspec
import httpx
from click.testing import CliRunner

import synod
from deploy.administration.members import Members
from synod.cli import main as cli
from synod.console import Settings, create_app
from tests.support.nodes import nodes
from tests.support.traces import TraceClient, feedback, span, trace_id

PROTOCOLS = ("multipaxos", "raft", "mencius", "chain", "epaxos", "wpaxos", "abd", "bodega", "n2paxos")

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

JOB_ARTIFACTS = "memory://synod-jobs"
JOB_ATTEMPTS = (range(40), range(30, 60))
"""The steps of each attempt. The loss is the attempt's number, and the second replaces ten points of the first."""

AGENT_PARAMS = {f"p{number}": str(number) for number in range(100)}
AGENT_POINTS = 7
TRACE = trace_id(1)
PASSWORDS = {"root": "one", "app": "two"}


def run_command(*arguments):
    result = CliRunner().invoke(cli, [*map(str, arguments)])
    assert result.exit_code == 0, result.output
    return result.stdout


def endpoints_of(cluster):
    return [client for _, client in cluster.members.values()]


@contextlib.asynccontextmanager
async def console_client(url, artifacts=""):
    app = create_app(Settings(endpoints=url, artifacts=artifacts))
    client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://localhost")
    async with app.router.lifespan_context(app), client:
        yield client


async def post_to_mlflow(client, path, **body):
    return (await client.post(f"/api/2.0/mlflow/{path}", json=body)).raise_for_status().json()


@contextlib.asynccontextmanager
async def mlflow_api(url):
    """Yield a function that posts a request to MLflow's REST API of a store."""
    async with console_client(url) as client:
        yield partial(post_to_mlflow, client)


def file_url(run, name):
    """Return the path at which the console serves a file of a run, given as MLflow's ``RunInfo``."""
    return f"/api/2.0/mlflow-artifacts/artifacts{run['artifact_uri'].removeprefix('mlflow-artifacts:')}/{name}"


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


def train_in_attempts(key):
    """Fail once and resume. Only the checkpoint of the last attempt is kept."""
    for attempt, steps in enumerate(JOB_ATTEMPTS, 1):
        with contextlib.suppress(InterruptedError), synod.start_run(key, key=key, step=steps.start) as run:
            for step in steps:
                run.log_metrics({"loss": attempt}, step=step)
            run.log_artifact(b"attempt %d" % attempt, f"epoch-{attempt}.pt", keep=1, pattern="epoch-*.pt")
            if attempt == 1:
                raise InterruptedError


async def log_agent(url):
    """Log a run that never ends, so that its points stay unmerged, and a trace."""
    async with console_client(url, JOB_ARTIFACTS) as client:
        post = partial(post_to_mlflow, client)
        experiment = await post("experiments/create", name="agents")
        run = (await post("runs/create", run_name="agent", **experiment))["run"]["info"]
        params = [{"key": key, "value": value} for key, value in AGENT_PARAMS.items()]
        await post("runs/log-batch", run_id=run["run_id"], params=params)
        for step in range(AGENT_POINTS):
            await post("runs/log-metric", run_id=run["run_id"], key="reward", value=step, timestamp=1, step=step)
        (await client.put(file_url(run, "prompt.txt"), content=b"prompt")).raise_for_status()
        traces = TraceClient(client, experiment["experiment_id"])
        (await traces.export(span(TRACE, 1), span(TRACE, 2))).raise_for_status()
        await traces.start(TRACE, tags={"team": "search"}, assessments=[feedback()])


def write_jobs():
    url = "file:jobs/store"
    with patch.dict(os.environ, SYNOD_ENDPOINTS=url, SYNOD_ARTIFACTS=JOB_ARTIFACTS):
        train_in_attempts("online")
        asyncio.run(log_agent(url))
        run_command("md", "backup", "jobs/md-backup")
        run_command("md", "export", "jobs/export.jsonl")
        run_command("md", "export", "jobs/export.parquet")
        fsspec.filesystem("memory").get(JOB_ARTIFACTS, "jobs/artifacts", recursive=True)
        with patch.dict(os.environ, SYNOD_OFFLINE="1", SYNOD_SPOOL="jobs/spool", SYNOD_ENDPOINTS="memory:"):
            train_in_attempts("offline")


async def write_users():
    """Write a cluster in which ``app`` may only read the keys under ``k/``."""
    async with nodes(Path("users")) as cluster:
        await cluster.start()
        await cluster.ready()
        url = ",".join(endpoints_of(cluster))
        await put_items(url, ITEMS)
        async with synod.connect_async(url, timeout_s=60) as store:
            for user, password in PASSWORDS.items():
                await store.auth.add_user(user, password)
                await store.auth.add_role(user)
                await store.auth.grant_role(user, user)
            await store.auth.grant_permission("app", "read", prefix="k/")
            await store.auth.enable()
        with patch.dict(os.environ, SYNOD_USER="root", SYNOD_PASSWORD=PASSWORDS["root"]):
            await asyncio.to_thread(run_command, "backup", "users/backup.synod", "--endpoints", url)


def main(version):
    """Write the samples, with nothing in them that describes this machine."""
    if not re.fullmatch(r"\d+\.\d+\.\d+", version):
        sys.exit(__doc__)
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
        write_jobs()
        asyncio.run(write_users())
        for protocol in PROTOCOLS:
            asyncio.run(write_cluster(protocol))
        for name in ("files", "jobs", "users", *PROTOCOLS):
            with tarfile.open(target / f"{name}.tar.xz", "w:xz", preset=2) as archive:
                archive.add(
                    name, ".", filter=lambda member: member.replace(uid=0, gid=0, uname="", gname="", deep=False)
                )


if __name__ == "__main__":
    main(*sys.argv[1:])
