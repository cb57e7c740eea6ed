"""A restore gives each version exactly its own files, although uploads change the directories that versions share."""

from contextlib import asynccontextmanager

import pytest

from replica.client import connect_async
from synod.metadata import AsyncMetadata
from synod.metadata.maintenance.check import check
from synod.metadata.runs.lifecycle.records import KEY_TAG
from synod.metadata.transfer.backup.api import backup, restore
from synod.metadata.uploads import manifests
from tests.support.file_site import FileSite
from tests.support.mlflow_routes import api_client
from tests.support.space import contents

from .file_layer_support import MODEL, kinds, run_with_model, site, source_in  # noqa: F401

# ruff: noqa: F811


@asynccontextmanager
async def team_site(tmp_path):
    store, root = connect_async("memory:"), tmp_path / "team"
    async with api_client(root, lambda *_, **__: store) as http:
        yield FileSite(http, AsyncMetadata(store), root, tmp_path / "team-scratch")
        assert not (await check(store)).faults


async def restore_into(target, tmp_path, **selection):
    report = await restore(target.md, tmp_path / "backup", artifacts=target.root, **selection)
    assert report.problems == []
    await target.md.gc(grace_s=0, unregistered=True, artifacts=target.root)
    assert (await target.md.check_files()).faults == []
    return report


@pytest.mark.heavy
@kinds("uploaded", "logged", "uploaded to a training")
@pytest.mark.parametrize("name", ["data/weights", pytest.param("added", marks=pytest.mark.heavy)])
async def test_a_repeated_move_changes_no_version_and_brings_the_new_one_whole(site, tmp_path, kind, name):
    run = await run_with_model(site, kind)
    await site.register(run, source_in(kind))
    async with team_site(tmp_path) as team:
        await backup(site.md, tmp_path / "backup")
        await restore_into(team, tmp_path)
        await site.file("PUT", f"{await site.download_uri('net@1')}/{name}", b"trained")
        await site.register(run, source_in(kind))
        await backup(site.md, tmp_path / "backup")
        await restore_into(team, tmp_path)
        assert (await restore_into(team, tmp_path)).copied_files == 0
        assert (await team.version("net@1"), await team.version("net@2")) == (MODEL, MODEL | {name: b"trained"})


@kinds("uploaded", "logged in a parent")
async def test_a_version_that_is_restored_beside_its_run_does_not_follow_the_run(site, tmp_path, kind):
    run = await run_with_model(site, kind)
    async with team_site(tmp_path) as team:
        await backup(site.md, tmp_path / "backup")
        await restore_into(team, tmp_path)
        await site.put(run, f"{source_in(kind)}/data/weights", b"trained")
        await site.register(run, source_in(kind))
        await backup(site.md, tmp_path / "backup")
        await restore_into(team, tmp_path, models="net")
        assert await team.version("net@1") == MODEL | {"data/weights": b"trained"}


async def test_a_deleted_file_comes_back_to_its_run_and_not_to_a_version(site, tmp_path):
    run = await run_with_model(site, "uploaded")
    await site.register(run, "model")
    await backup(site.md, tmp_path / "backup")
    await site.file("DELETE", await site.uri(run, "model/MLmodel"))
    await restore_into(site, tmp_path)
    assert (await site.version("net@1"), await site.tree(run, "model")) == ({"data/weights": b"weights"}, MODEL)


async def test_a_store_that_does_not_protect_versions_as_the_source_did_is_reported(site, tmp_path):
    await site.md.freeze_versions()
    await backup(site.md, tmp_path / "backup")
    assert (await restore_into(site, tmp_path)).imported.conflicts == []
    await site.md.freeze_versions(False)
    assert "synod md freeze" in (await restore_into(site, tmp_path)).imported.conflicts[0]
    assert not await site.md.freeze_versions(None)


@pytest.mark.heavy
@pytest.mark.parametrize("kind", ["uploaded", "logged in a parent", "mixed", "uploaded to a training"])
@pytest.mark.parametrize("selection", [{}, {"models": "net"}])
async def test_a_large_manifest_is_restored_and_later_collected(site, tmp_path, monkeypatch, kind, selection):
    monkeypatch.setattr(manifests, "INLINE_BYTES_MAX", 100)
    await site.register(await run_with_model(site, kind), source_in(kind))
    await backup(site.md, tmp_path / "backup")
    async with team_site(tmp_path) as team:
        await restore_into(team, tmp_path, **selection)
        assert await team.version("net@1") == MODEL
        for run in [] if selection else await team.md.find("synod.run"):
            await team.mlflow.runs.delete(run.id)
        await team.md.gc(grace_s=0, artifacts=team.root)
        assert await team.version("net@1") == MODEL
        await team.call("DELETE", "registered-models/delete", name="net")
        await team.md.gc(grace_s=0, artifacts=team.root)
        assert contents(team.root) == []


@pytest.mark.heavy
async def test_a_run_comes_back_beside_the_one_that_has_its_key_now(site, tmp_path):
    async def train(weights):
        run = await site.md.put_execution("synod.run", external_id="a" * 32)
        await site.md.tag(run.id, {KEY_TAG: "job"})
        await site.put(run.id, "model/weights", weights)
        return run.id, await site.register(run.id, "model")

    await site.md.delete(await site.log(None, "notes", b"n"))  # defines the type
    first, _ = await train(b"first")
    await backup(site.md, tmp_path / "backup")
    await site.mlflow.runs.delete(first)
    await site.md.gc(grace_s=0)
    second, version = await train(b"other")
    await restore_into(site, tmp_path, runs=first)
    (restored,) = (run.id for run in await site.md.find("synod.run") if run.id != second)
    assert [await site.tree(run, "model/weights") for run in (restored, second)] == [b"first", b"other"]
    assert [await site.version(name) for name in ("net@1", version)] == [{"weights": b"first"}, {"weights": b"other"}]


@pytest.mark.heavy
@kinds("uploaded", "logged")
async def test_a_deleted_model_comes_back_with_the_bytes_of_the_backup(site, tmp_path, kind):
    run = await run_with_model(site, kind)
    await site.register(run, "model")
    await backup(site.md, tmp_path / "backup")
    for is_overwritten in (False, True):
        await site.call("DELETE", "registered-models/delete", name="net")
        if is_overwritten:
            await site.put(run, "model/data/weights", b"trained")
        await site.md.gc(grace_s=0)
        await restore_into(site, tmp_path, models="net")
        assert await site.version("net@1") == MODEL
    assert await site.tree(run, "model/data/weights") == b"trained"
