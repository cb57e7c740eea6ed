"""Tests that everything a release stored opens whole: clusters, a file store, a backup, exports and a spool."""

import asyncio
import json
import shutil
from pathlib import Path

import fsspec
import pytest

import synod
from replica.node.startup import format_data_directory
from synod.metadata.transfer.backup.repository import VERSION as BACKUP_VERSION
from tests.formats import releases
from tests.formats.releases.__main__ import (
    ARTIFACTS,
    DELETED_KEY,
    ITEMS,
    LARGE_ITEMS,
    LOSSES,
    PEOPLE,
    PROTOCOLS,
    endpoints_of,
    mlflow_api,
    run_command,
)
from tests.integration.node.released_samples_support import empty_cache, extract
from tests.support.nodes import nodes

__all__ = ["empty_cache"]

pytestmark = pytest.mark.heavy

ARCHIVES = sorted(Path(releases.__file__).parent.glob("*/*.tar.xz"))
FILES = [path for path in ARCHIVES if path.name == "files.tar.xz"]
CLUSTERS = [path for path in ARCHIVES if path.name.removesuffix(".tar.xz") in PROTOCOLS]


@pytest.fixture(scope="module", params=FILES, ids=lambda path: path.parent.name)
def sample(request, tmp_path_factory):
    directory = tmp_path_factory.mktemp("sample")
    extract(request.param, directory)
    memory = fsspec.filesystem("memory")
    memory.put(str(directory / "artifacts"), ARTIFACTS, recursive=True)
    yield directory
    memory.rm(ARTIFACTS, recursive=True)


def check_run(url, name, downloads):
    with synod.connect(url, timeout_s=60) as store:
        md = synod.Metadata(store)
        (run,) = md.find("synod.run", f"name = '{name}' AND params.opt.lr = 0.1 AND tags.stage = 'baseline'")
        assert (run.state, [point.value for point in md.metric(run, "loss")]) == ("COMPLETE", LOSSES)
        with md.open(md.files(run)["notes.txt"]).open("notes.txt") as notes:
            assert notes.read() == b"notes"
    assert synod.download("classifier@production", target=downloads, endpoints=url).read_bytes() == b"weights"
    run_command("md", "check", "--files", "--endpoints", url)


async def check_mlflow_runs(url):
    async with mlflow_api(url) as post:
        (experiment,) = (await post("experiments/search", filter="name = 'rest'", max_results=9))["experiments"]
        runs = (await post("runs/search", experiment_ids=[experiment["experiment_id"]], run_view_type="ALL"))["runs"]
    assert {run["info"]["run_name"]: run["info"]["lifecycle_stage"] for run in runs} == {
        "kept": "active",
        "deleted": "deleted",
    }
    assert [run["data"]["metrics"][0]["value"] for run in runs] == [0.5, 0.5]


def check_metadata(url, downloads):
    check_run(url, "online", downloads)
    asyncio.run(check_mlflow_runs(url))
    with synod.connect(url, timeout_s=60) as store:
        assert synod.Metadata(store).open("people@1.0.0").to_arrow().to_pydict() == PEOPLE


def check_store(url, sample, downloads):
    with synod.connect(url, timeout_s=60) as store:
        assert {item.key: item.value for item in store.range(prefix="k/")} == ITEMS | LARGE_ITEMS
    check_metadata(url, downloads)
    exported = [json.loads(line) for line in run_command("md", "export", "-", "--endpoints", url).splitlines()]
    _header, *released, _end = map(json.loads, (sample / "export.jsonl").read_bytes().splitlines())
    assert [old for old in released if not any(old.items() <= new.items() for new in exported)] == []


@pytest.fixture
def released_store(sample, tmp_path):
    return f"file:{shutil.copytree(sample / 'store', tmp_path / 'store')}"


@pytest.mark.parametrize("upgraded", [False, True])
def test_the_file_store_opens_and_accepts_the_spool(sample, released_store, tmp_path, upgraded):
    if upgraded:
        run_command("md", "upgrade", "--endpoints", released_store)
    check_store(released_store, sample, tmp_path)
    run_command("md", "sync", shutil.copytree(sample / "spool", tmp_path / "spool"), "--endpoints", released_store)
    check_run(released_store, "offline", tmp_path)


def test_the_files_are_relocated(sample, released_store, tmp_path):
    output = run_command("md", "relocate", ARTIFACTS, sample / "artifacts", "--endpoints", released_store)
    assert output == "6 objects relocated\n"
    assert ARTIFACTS not in run_command("md", "export", "-", "--endpoints", released_store)
    check_metadata(released_store, tmp_path)


@pytest.mark.parametrize("version", range(1, BACKUP_VERSION + 1))
async def test_a_metadata_backup_of_each_format_is_restored_into_a_cluster(tmp_path, version):
    """The samples have the contents of the file store of 0.3.0. That of format 2 also has a saved view."""
    extract(Path(releases.__file__).parents[1] / "metadata-backup" / f"{version}.tar.xz", tmp_path)
    async with nodes(tmp_path) as cluster:
        await cluster.start()
        await cluster.ready()
        url = ",".join(endpoints_of(cluster))
        options = ("--artifacts", tmp_path / "root", "--endpoints", url, "--timeout", 60)
        output = await asyncio.to_thread(run_command, "md", "restore", tmp_path / "backup", *options)
        assert "copied 3 of 3 files" in output
        await asyncio.to_thread(check_metadata, url, tmp_path / "downloads")


async def test_the_backup_is_restored(sample, tmp_path):
    async with nodes(tmp_path, 1) as cluster:
        format_data_directory(cluster.config(1, bootstrap=True), backup=sample / "backup.synod")
        await cluster.start(bootstrap=False)
        await cluster.ready()
        await asyncio.to_thread(check_store, *endpoints_of(cluster), sample, tmp_path / "downloads")


@pytest.mark.parametrize("export", ["export.jsonl", "export.parquet"])
def test_the_export_is_imported(sample, tmp_path, export):
    url = f"file:{tmp_path / 'store'}"
    run_command("md", "import", sample / export, "--endpoints", url)
    check_metadata(url, tmp_path / "downloads")


def test_the_spool_is_uploaded(sample, tmp_path):
    url = f"file:{tmp_path / 'store'}"
    run_command("md", "sync", shutil.copytree(sample / "spool", tmp_path / "spool"), "--endpoints", url)
    check_run(url, "offline", tmp_path / "downloads")


@pytest.mark.parametrize("archive", CLUSTERS, ids=lambda path: f"{path.parent.name}-{path.name}")
async def test_the_cluster_starts_with_its_keys_and_accepts_writes(tmp_path, archive):
    extract(archive, tmp_path)
    async with nodes(tmp_path, protocol__name=archive.name.removesuffix(".tar.xz")) as cluster:
        await cluster.start(bootstrap=False)
        await cluster.ready()
        async with synod.connect_async(",".join(endpoints_of(cluster)), timeout_s=60) as store:
            assert await store.get(DELETED_KEY) is None
            await store.put(DELETED_KEY, b"again")
            expected = ITEMS | {DELETED_KEY: b"again"}
            items = await asyncio.gather(*map(store.get, expected))
            assert {item.key: item.value for item in items} == expected
