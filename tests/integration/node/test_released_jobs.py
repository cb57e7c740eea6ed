"""Tests that the samples of resumed runs, traces and users, which releases have from 0.4.0 on, open whole."""

import asyncio
import json
from pathlib import Path

import fsspec
import pytest

import synod
from replica.node.startup import format_data_directory
from replica.storage.snapshots.backup import BackupReader
from tests.formats import releases
from tests.formats.releases.__main__ import (
    AGENT_PARAMS,
    AGENT_POINTS,
    ITEMS,
    JOB_ARTIFACTS,
    PASSWORDS,
    TRACE,
    console_client,
    endpoints_of,
    file_url,
    post_to_mlflow,
    run_command,
)
from tests.integration.node.released_samples_support import empty_cache, extract  # noqa: F401 - a fixture
from tests.support.nodes import nodes
from tests.support.traces import TraceClient

pytestmark = pytest.mark.heavy

SAMPLES = Path(releases.__file__).parent


@pytest.fixture(params=sorted(SAMPLES.glob("*/jobs.tar.xz")), ids=lambda path: path.parent.name)
def sample(request, tmp_path):
    extract(request.param, tmp_path / "sample")
    memory = fsspec.filesystem("memory")
    memory.put(str(tmp_path / "sample/artifacts"), JOB_ARTIFACTS, recursive=True)
    yield tmp_path / "sample"
    if memory.exists(JOB_ARTIFACTS):
        memory.rm(JOB_ARTIFACTS, recursive=True)


@pytest.fixture(autouse=True)
def artifact_root(monkeypatch):
    monkeypatch.setenv("SYNOD_ARTIFACTS", JOB_ARTIFACTS)


def check_job(url, key):
    with synod.connect(url, timeout_s=60) as store:
        md = synod.Metadata(store)
        (run,) = md.find("synod.run", f"name = '{key}'")
        points = [(point.step, point.value) for point in md.metric(run, "loss")]
        assert (run.state, points) == ("COMPLETE", [(step, 1 if step < 30 else 2) for step in range(60)])
        ((name, checkpoint),) = md.files(run).items()
        with md.open(checkpoint).open(name) as file:
            assert (name, file.read()) == ("epoch-2.pt", b"attempt 2")
    run_command("md", "check", "--files", "--endpoints", url)
    return run


async def check_agent(url, artifacts, status):
    async with console_client(url, artifacts) as client:
        found = await post_to_mlflow(client, "experiments/search", filter="name = 'agents'", max_results=9)
        (experiment,) = (each["experiment_id"] for each in found["experiments"])
        (run,) = (await post_to_mlflow(client, "runs/search", experiment_ids=[experiment]))["runs"]
        assert run["info"]["status"] == status
        assert {param["key"]: param["value"] for param in run["data"]["params"]} == AGENT_PARAMS
        query = {"run_id": run["info"]["run_id"], "metric_key": "reward"}
        history = (await client.get("/api/2.0/mlflow/metrics/get-history", params=query)).json()["metrics"]
        assert [point["value"] for point in history] == list(range(AGENT_POINTS))
        assert (await client.get(file_url(run["info"], "prompt.txt"))).content == b"prompt"
        traces = TraceClient(client, experiment)
        assert await traces.search("tag.team = 'search'") == [TRACE]
        trace = await traces.get(TRACE)
        assert [span["name"] for span in trace["spans"]] == ["span1", "span2"]
        assert [each["assessment_name"] for each in trace["trace_info"]["assessments"]] == ["good"]


def check_store(url, artifacts=JOB_ARTIFACTS, agent_status="KILLED"):
    """An import or a restore cancels the runs that had not ended."""
    check_job(url, "online")
    asyncio.run(check_agent(url, artifacts, agent_status))


def test_the_store_opens_and_its_key_still_names_the_run(sample):
    url = f"file:{sample / 'store'}"
    check_store(url, agent_status="RUNNING")
    identity = check_job(url, "online").id
    with synod.start_run(key="online", reopen=True, endpoints=url) as run:
        assert run.id == identity


@pytest.mark.parametrize("export", ["export.jsonl", "export.parquet"])
def test_the_export_with_traces_is_imported(sample, tmp_path, export):
    assert json.loads((sample / "export.jsonl").read_bytes().splitlines()[0])["version"] >= 3
    url = f"file:{tmp_path / 'store'}"
    run_command("md", "import", sample / export, "--endpoints", url)
    check_store(url)


def test_the_metadata_backup_is_restored_without_the_original_files(sample, tmp_path, monkeypatch):
    fsspec.filesystem("memory").rm(JOB_ARTIFACTS, recursive=True)
    url, root = f"file:{tmp_path / 'store'}", str(tmp_path / "root")
    monkeypatch.setenv("SYNOD_ARTIFACTS", root)
    run_command("md", "restore", sample / "md-backup", "--endpoints", url)
    check_store(url, root)


def test_the_spools_of_two_attempts_become_one_run(sample, tmp_path):
    assert min(json.loads(path.read_bytes())["format"] for path in sample.glob("spool/*/owner-*/header.json")) >= 2
    url = f"file:{tmp_path / 'store'}"
    run_command("md", "sync", sample / "spool", "--endpoints", url)
    check_job(url, "offline")


async def check_users(cluster):
    await cluster.start(bootstrap=False)
    await cluster.ready()
    url = ",".join(endpoints_of(cluster))
    async with synod.connect_async(url, user="app", password=PASSWORDS["app"], timeout_s=60) as store:
        assert {item.key: item.value for item in await store.range(prefix="k/").all()} == ITEMS
        with pytest.raises(synod.PermissionDenied):
            await store.put("k/new", "value")
    async with synod.connect_async(url, user="root", password=PASSWORDS["root"], timeout_s=60) as store:
        await store.put("k/new", "value")


@pytest.fixture(params=sorted(SAMPLES.glob("*/users.tar.xz")), ids=lambda path: path.parent.name)
def users(request, tmp_path):
    extract(request.param, tmp_path / "sample")
    return tmp_path / "sample"


async def test_the_cluster_keeps_its_users_and_their_rights(users):
    async with nodes(users) as cluster:
        await check_users(cluster)


async def test_the_backup_keeps_its_users_and_their_rights(users, tmp_path):
    with BackupReader(users / "backup.synod") as reader:
        assert reader.header.version >= 2
    async with nodes(tmp_path, 1, cluster="restored") as cluster:
        format_data_directory(cluster.config(1, bootstrap=True), backup=users / "backup.synod")
        await check_users(cluster)
