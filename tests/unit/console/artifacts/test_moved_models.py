"""A logged model whose directory must not be written moves to a new one, and its first URI still leads to its files."""

import asyncio

import pytest

from replica.client import connect_async
from synod.console.artifacts.root import PendingFile
from synod.console.artifacts.scope import ArtifactScope
from synod.console.mlflow import model_moves
from synod.console.mlflow.model_moves import LoggedModelMove
from synod.console.mlflow.version_copies import switch_version
from synod.filestore.sources import local_path
from synod.metadata import AsyncMetadata
from synod.metadata.storage.file_paths import parse_path
from synod.metadata.transfer.backup.api import backup, restore
from synod.metadata.uploads import manifests
from tests.support.file_site import FileSite, Refused, read_tree
from tests.support.mlflow_routes import api_client
from tests.support.nodes import eventually
from tests.support.space import contents
from tests.unit.console.artifacts.file_layer_support import MODEL, LoggedModel, pause_commit, site

__all__ = ["site"]

pytestmark = pytest.mark.heavy

PATCHED = MODEL | {"MLmodel": b"patched"}


async def block(site, model, name="MLmodel"):
    await site.md.backend.files.retire(parse_path((await model.artifact(site)).uri), [name])


@pytest.fixture
async def model(site):
    """A logged model whose ``MLmodel`` must not be written."""
    await block(site, created := await LoggedModel.create(site, MODEL))
    return created


@pytest.mark.parametrize("is_large", [False, True], ids=["inline manifest", "external manifest"])
async def test_a_model_moves_with_its_versions_and_leaves_no_file_behind(site, model, tmp_path, monkeypatch, is_large):
    monkeypatch.setattr(manifests, "BATCH_HOLDERS_MAX", 2)
    if is_large:
        monkeypatch.setattr(manifests, "INLINE_BYTES_MAX", 100)
    versions, part = [await model.register(site) for _ in range(3)], await model.register(site, "data")
    await model.put(site, "MLmodel", b"first move")
    versions.append(await model.register(site))
    cached = await site.download_uri(versions[0])
    await block(site, model)
    await model.put(site, "MLmodel", b"patched")
    await site.file("PUT", f"{cached}/data/added", b"added")
    await site.file("DELETE", f"{model.uri}/data/weights")
    await site.md.gc(grace_s=0, unregistered=True)
    expected = {"MLmodel": b"patched", "data/added": b"added"}
    assert [await model.files(site), *[await site.version(each) for each in versions]] == [expected] * 5
    assert await site.version(part) == {"added": b"added"}
    assert (await site.md.check_files()).faults == (await backup(site.md, tmp_path / "backup")).problems == []
    await site.call("DELETE", f"logged-models/{model.id}")
    await site.md.gc(grace_s=0)
    assert await site.version(versions[-1]) == expected
    await site.call("DELETE", "registered-models/delete", name="net")
    await site.md.gc(grace_s=0)
    assert contents(site.root) == []


@pytest.mark.parametrize("has_moved", [False, True])
async def test_the_first_uri_leads_to_a_model_that_was_restored_from_a_backup(site, model, tmp_path, has_moved):
    version = await model.register(site)
    if has_moved:
        await model.put(site, "MLmodel", b"flavors")
    await backup(site.md, tmp_path / "backup")
    store = connect_async("memory:")
    async with api_client(site.root, lambda *_, **__: store) as http:
        other = FileSite(http, AsyncMetadata(store), site.root, tmp_path / "other")
        await restore(other.md, tmp_path / "backup", artifacts=str(site.root))
        await model.put(other, "MLmodel", b"patched")
        assert await model.files(other) == await other.version(version) == PATCHED
    assert await model.files(site) == await site.version(version) == MODEL


async def test_a_frozen_version_refuses_its_files_and_stays_when_its_model_moves(site, model):
    version = await model.register(site, "data")
    await site.md.freeze_versions()
    await block(site, model, "data/weights")
    with pytest.raises(Refused, match="net@1"):
        await model.put(site, "data/weights", b"other")
    assert sorted(contents(site.root)) == sorted(MODEL.values())
    await model.put(site, "MLmodel", b"patched")
    await model.put(site, "data/weights", b"other")
    await site.md.gc(grace_s=0)
    assert await site.version(version) == {"weights": b"weights"}


async def test_a_move_does_not_hide_damage(site, model):
    (local_path((await model.artifact(site)).uri) / "data/weights").write_bytes(b"WEIGHTS")
    await model.put(site, "MLmodel", b"patched")
    with pytest.raises(Refused, match="damaged"):
        await site.file("GET", f"{model.uri}/data/weights")


async def test_a_failed_move_leaves_the_model_whole(site, model, monkeypatch):
    def fail(_):
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(PendingFile, "commit", fail)
        with pytest.raises(Refused, match="space"):
            await model.put(site, "MLmodel", b"patched")
    assert await model.files(site) == MODEL
    assert not list(site.root.glob("stores/*/*/models/m-*"))


async def test_files_that_the_stores_readers_must_not_get_are_not_copied(site, model, monkeypatch):
    async def deny(*_):
        return False

    monkeypatch.setattr(ArtifactScope, "allows_sharing", deny)
    with pytest.raises(Refused, match="was not stored"):
        await model.put(site, "MLmodel", b"patched")
    assert sorted(contents(site.root)) == sorted(MODEL.values())


async def test_a_model_that_clients_address_without_the_proxy_stays(site):
    created = await site.call("POST", "experiments/create", name="direct", artifact_location=f"{site.root}/direct")
    info = (await site.call("POST", "logged-models", **created))["model"]["info"]
    await block(site, model := LoggedModel(info["model_id"], f"/direct/models/{info['model_id']}/artifacts"))
    with pytest.raises(Refused, match="was not stored"):
        await model.put(site, "MLmodel", b"patched")


async def test_an_upload_that_a_move_overtakes_is_told_to_retry(site, model, monkeypatch):
    paused, resumed = pause_commit(monkeypatch, lambda path: path.endswith("added"))
    slow = asyncio.create_task(model.put(site, "added", b"slow"))
    await eventually(lambda: paused, "the first upload")
    try:
        await model.put(site, "MLmodel", b"patched")
    finally:
        resumed.set()
    with pytest.raises(Refused, match="429"):
        await slow


@pytest.mark.parametrize("name", ["data/weights", "added"])
async def test_an_upload_and_a_registration_that_overtake_a_move_are_kept(site, model, monkeypatch, name):
    paused, resumed = pause_commit(monkeypatch, lambda path: path.startswith("stores/"))
    slow = asyncio.create_task(model.put(site, "MLmodel", b"patched"))
    await eventually(lambda: paused or slow.done(), "the copy")
    version = await model.register(site)
    await model.put(site, name, b"quick")
    resumed.set()
    await slow
    assert await model.files(site) == await site.version(version) == MODEL | {name: b"quick", "MLmodel": b"patched"}
    (moved,) = site.root.glob("stores/*/*/models/m-*/artifacts")
    assert read_tree(moved) == await model.files(site)


async def test_uploads_at_once_copy_a_model_once(site, model, monkeypatch):
    files, moves, copies = dict.fromkeys("abcd", b"new"), [], []
    move, copy_files = LoggedModelMove.run, LoggedModelMove._copy_files

    async def copy_once_all_have_begun(each):
        copies.append(each)
        await eventually(lambda: len(moves) >= len(files), "every upload's move")
        await copy_files(each)

    for name in files:
        await block(site, model, name)
    monkeypatch.setattr(LoggedModelMove, "run", lambda each: moves.append(each) or move(each))
    monkeypatch.setattr(LoggedModelMove, "_copy_files", copy_once_all_have_begun)
    await asyncio.gather(*(model.put(site, name, content) for name, content in files.items()))
    assert (await model.files(site), len(copies)) == (MODEL | files, 1)


@pytest.mark.parametrize("request_kind", ["retry", "deletion", "upload to the last version"])
async def test_the_next_change_finishes_a_move_that_was_interrupted(site, model, monkeypatch, request_kind):
    monkeypatch.setattr(manifests, "BATCH_HOLDERS_MAX", 2)
    versions, switched = [await model.register(site) for _ in range(5)], []

    async def fail_after_first_batch(store, txn, before, after):
        if len({*switched, before.id}) > 2:
            raise OSError(28, "No space left on device")
        switched.append(before.id)
        await switch_version(store, txn, before, after)

    with monkeypatch.context() as patch:
        patch.setattr(model_moves, "switch_version", fail_after_first_batch)
        with pytest.raises(Refused, match="space"):
            await model.put(site, "MLmodel", b"patched")
    assert [await site.version(each) for each in versions] == [MODEL] * 5
    if request_kind == "deletion":
        await site.file("DELETE", f"{model.uri}/MLmodel")
    else:
        uri = model.uri if request_kind == "retry" else await site.download_uri(versions[-1])
        await site.file("PUT", f"{uri}/MLmodel", b"patched")
    await site.md.gc(grace_s=0)
    expected = {"data/weights": b"weights"} if request_kind == "deletion" else PATCHED
    assert [await model.files(site), *[await site.version(each) for each in versions]] == [expected] * 6
    assert sorted(contents(site.root)) == sorted(expected.values())


async def test_a_versions_uri_leads_to_a_restored_model_that_moves_again(site, model, tmp_path):
    version = await model.register(site)
    await model.put(site, "MLmodel", b"first move")
    await backup(site.md, tmp_path / "backup")
    store = connect_async("memory:")
    async with api_client(site.root, lambda *_, **__: store) as http:
        other = FileSite(http, AsyncMetadata(store), site.root, tmp_path / "other")
        await restore(other.md, tmp_path / "backup", artifacts=str(site.root))
        cached = await other.download_uri(version)
        await block(other, model)
        await model.put(other, "MLmodel", b"patched")
        await other.file("PUT", f"{cached}/added", b"added")
        assert await model.files(other) == await other.version(version) == PATCHED | {"added": b"added"}


async def test_a_runs_file_whose_name_holds_a_models_path_stays_out_of_that_model(site):
    model = await LoggedModel.create(site, MODEL)
    created = await site.call("POST", "experiments/create", name="own", artifact_location="mlflow-artifacts:/own")
    run = (await site.call("POST", "runs/create", **created))["run"]["info"]["artifact_uri"]
    await site.file("PUT", uri := f"{run}/mlruns/0/models/{model.id}/artifacts/notes", b"notes")
    assert (await site.file("GET", uri), await model.files(site)) == (b"notes", MODEL)


async def test_a_native_download_reads_the_new_files_of_a_moved_model(site, model):
    await model.register(site)
    await model.put(site, "MLmodel", b"patched")
    await site.md.gc(grace_s=0)
    assert await site.native((await model.artifact(site)).id) == PATCHED


@pytest.mark.parametrize("is_finished", [False, True], ids=["under way", "finished"])
async def test_an_unregistered_file_that_is_deleted_during_a_move_stays_deleted(site, model, monkeypatch, is_finished):
    old = (await model.artifact(site)).uri
    (imported := local_path(old) / "imported").write_bytes(b"imported")
    copy_files = LoggedModelMove._copy_files

    async def copy_and_delete(move):
        await copy_files(move)
        if is_finished:
            imported.unlink(missing_ok=True)
        else:
            await site.md.backend.files.retire(parse_path(old), ["imported"])

    monkeypatch.setattr(LoggedModelMove, "_copy_files", copy_and_delete)
    await model.put(site, "MLmodel", b"patched")
    assert await model.files(site) == PATCHED
