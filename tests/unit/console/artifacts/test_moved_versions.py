"""A version whose own path must not be written moves to a new directory, and still follows its source."""

import asyncio

import pytest

from synod.console.artifacts.root import ArtifactRoot, PendingFile
from synod.console.artifacts.scope import ArtifactScope
from synod.console.mlflow import version_copies
from synod.console.mlflow.version_copies import VersionMove
from synod.datasets.content import Changed, NoData
from synod.filestore.sources import local_path
from synod.metadata.storage.file_paths import parse_path
from synod.metadata.transfer.backup.api import backup
from synod.metadata.uploads import manifests
from tests.support.file_site import Refused
from tests.support.nodes import eventually
from tests.support.space import contents
from tests.unit.console.artifacts.file_layer_support import MODEL, pause_commit, run_with_model, site

__all__ = ["site"]

pytestmark = pytest.mark.heavy

PATCHED = MODEL | {"MLmodel": b"patched"}


async def retire(site, version, *names):
    """Retire paths of a version, as a deletion in an object store does."""
    path = parse_path((await site.md.resolve(version)).uri)
    await site.md.backend.files.retire(path, [f"{path.inner}/{name}".removesuffix("/") for name in names])


async def blocked_version(site, kind="uploaded"):
    """Return a run, and its version whose ``MLmodel`` must not be written."""
    run = await run_with_model(site, kind)
    await retire(site, version := await site.register(run, "model"), "MLmodel")
    return run, version


@pytest.mark.parametrize("is_large", [False, True], ids=["inline manifest", "external manifest"])
@pytest.mark.parametrize("kind", ["uploaded", "uploaded to a training", "logged", "mixed"])
async def test_versions_move_together_and_leave_no_file_behind(site, tmp_path, monkeypatch, kind, is_large):
    if is_large:
        monkeypatch.setattr(manifests, "INLINE_BYTES_MAX", 100)
    run, version = await blocked_version(site, kind)
    versions = [version, await site.register(run, "", "models:/net/1")]
    await site.put(run, "model/MLmodel", b"patched")
    assert [await site.version(each) for each in versions] == [PATCHED] * 2
    assert len({(await site.md.resolve(each)).uri for each in versions}) == 1
    versions.append(await site.register(run, "", "models:/net/1"))
    await site.put(run, "model/added", b"added")
    await site.md.gc(grace_s=0, unregistered=True)
    assert [await site.version(each) for each in versions] == [PATCHED | {"added": b"added"}] * 3
    assert (await site.md.check_files()).faults == (await backup(site.md, tmp_path / "backup")).problems == []
    await site.mlflow.runs.delete(run)
    await site.call("DELETE", "registered-models/delete", name="net")
    await site.md.gc(grace_s=0)
    assert contents(site.root) == []


async def test_the_grace_period_of_a_moved_version_begins_at_its_deletion(site):
    run, version = await blocked_version(site)
    await site.put(run, "model/MLmodel", b"patched")
    path = parse_path((await site.md.resolve(version)).uri)
    await site.call("DELETE", "model-versions/delete", name="net", version="1")
    assert await site.md.store.get(site.md.backend.keys.release(path))


async def test_a_version_of_one_file_moves(site):
    await site.put(run := await site.new_run(), "net.pt", b"weights")
    version = await site.register(run, "net.pt")
    for content in (b"second", b"third"):
        await retire(site, version, "")
        await site.file("DELETE", await site.uri(run, "net.pt"))
        await site.put(run, "net.pt", content)
        assert await site.version(version) == content


@pytest.mark.parametrize("deleted", ["model/data", "model", ""])
async def test_a_moved_version_still_loses_what_is_deleted_from_its_source(site, deleted):
    run, version = await blocked_version(site)
    await site.put(run, "model/MLmodel", b"patched")
    assert await site.version(version) == PATCHED
    await site.file("DELETE", await site.uri(run, deleted))
    await site.put(run, "model/MLmodel", b"last")
    assert await site.version(version) == await site.tree(run, "model") == {"MLmodel": b"last"}


@pytest.mark.parametrize("protection", ["frozen", "pinned"])
@pytest.mark.parametrize("kind", ["uploaded", "mixed"])
async def test_a_protected_version_refuses_before_anything_changes(site, monkeypatch, kind, protection):
    monkeypatch.setenv("SYNOD_ARTIFACTS", str(site.root))
    run, version = await blocked_version(site, kind)
    if protection == "frozen":
        await site.md.freeze_versions()
    else:
        await site.md.protect("production")
        await site.md.alias("net@production", version)
    before = contents(site.root)
    with pytest.raises(Refused, match="net@1"):
        await site.put(run, "model/MLmodel", b"patched")
    assert contents(site.root) == before


async def test_a_version_that_is_frozen_during_its_move_stays(site, monkeypatch):
    run, version = await blocked_version(site)
    paused, resumed = pause_commit(monkeypatch, lambda path: "/m-" in path)
    upload = asyncio.create_task(site.put(run, "model/MLmodel", b"patched"))
    await eventually(lambda: paused or upload.done(), "the copy")
    await site.md.freeze_versions()
    resumed.set()
    with pytest.raises(Refused, match="protects its versions"):
        await upload
    assert await site.version(version) == MODEL


@pytest.mark.parametrize("failure", ["write", "lookup"])
async def test_a_failed_move_leaves_the_version_whole_and_its_retry_succeeds(site, monkeypatch, failure):
    run, version = await blocked_version(site)
    commit, open_file = PendingFile.commit, ArtifactRoot.open

    def fail_to_write(file):
        if "/m-" in file._upload._path and file._upload._path.endswith("MLmodel"):
            raise OSError(28, "No space left on device")
        return commit(file)

    def fail_to_find(root, path):
        return open_file(root, path.replace("weights", "missing"))

    with monkeypatch.context() as patch:
        patch.setattr(
            *(PendingFile, "commit", fail_to_write) if failure == "write" else (ArtifactRoot, "open", fail_to_find)
        )
        with pytest.raises(Refused):
            await site.put(run, "model/MLmodel", b"patched")
    assert await site.version(version) == MODEL
    assert not list(site.root.glob("stores/*/*/m-*"))
    await site.put(run, "model/MLmodel", b"patched")
    assert await site.version(version) == PATCHED


@pytest.mark.parametrize("damage", ["changed", "missing"])
async def test_a_move_neither_hides_damage_nor_fails_for_it(site, damage):
    run, version = await blocked_version(site)
    file = local_path((await site.md.resolve(version)).uri) / "data/weights"
    file.write_bytes(b"WEIGHTS") if damage == "changed" else file.unlink()
    await site.put(run, "model/MLmodel", b"patched")
    with pytest.raises((Changed, NoData)):
        await site.native(version)
    await site.put(run, "model/data/weights", b"weights")
    assert await site.version(version) == PATCHED


@pytest.mark.parametrize("name", ["data/weights", "added"])
@pytest.mark.parametrize(
    ("kind", "held"), [("uploaded", "/artifacts/"), ("mixed", "/artifacts/"), ("mixed", "/m-")], ids=str
)
async def test_an_upload_that_a_move_overtakes_reaches_the_version(site, monkeypatch, kind, held, name):
    run, version = await blocked_version(site, kind)
    paused, resumed = pause_commit(monkeypatch, lambda path: held in path)
    slow = asyncio.create_task(site.put(run, f"model/{name}", b"slow"))
    await eventually(lambda: paused, "the first upload")
    await site.put(run, "model/MLmodel", b"patched")
    resumed.set()
    await slow
    assert await site.version(version) == PATCHED | {name: b"slow"}


async def test_an_upload_to_a_version_that_a_move_overtakes_is_told_to_retry(site, monkeypatch):
    run, version = await blocked_version(site, "mixed")
    uri = f"/.synod-version-{(await site.md.resolve(version)).id}/added"
    paused, resumed = pause_commit(monkeypatch, lambda path: path.endswith("added"))
    slow = asyncio.create_task(site.file("PUT", uri, b"slow"))
    await eventually(lambda: paused, "the first upload")
    await site.put(run, "model/MLmodel", b"patched")
    resumed.set()
    with pytest.raises(Refused, match="429"):
        await slow
    await site.file("PUT", uri, b"slow")
    assert await site.version(version) == PATCHED | {"added": b"slow"}


@pytest.mark.parametrize("name", ["data/weights", "added", "MLmodel"])
async def test_an_upload_and_a_registration_that_overtake_a_move_are_kept(site, monkeypatch, name):
    run, version = await blocked_version(site)
    paused, resumed = pause_commit(monkeypatch, lambda path: "/m-" in path)
    slow = asyncio.create_task(site.put(run, "model/MLmodel", b"patched"))
    await eventually(lambda: paused or slow.done(), "the copy")
    monkeypatch.setattr(version_copies, "_MOVE_LOCKS", {})  # the other upload goes to another console
    copy = await site.register(run, "", "models:/net/1")
    await site.put(run, f"model/{name}", b"quick")
    resumed.set()
    await slow
    assert await site.version(version) == await site.version(copy) == PATCHED | {name: b"quick"}
    assert len(list(site.root.glob("stores/*/*/m-*"))) == 1


@pytest.mark.parametrize("right", ["allows", "allows_sharing"])
async def test_a_version_that_the_client_may_not_change_or_copy_is_not_moved(site, monkeypatch, right):
    run, version = await blocked_version(site, "mixed")
    allows = getattr(ArtifactScope, right)

    async def exclude_version(scope, path, *arguments, **options):
        return "/m-" not in path and await allows(scope, path, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(ArtifactScope, right, exclude_version)
        for name in ("MLmodel", "data/weights", "added") if right == "allows" else ("MLmodel",):
            await site.put(run, f"model/{name}", b"new")
    assert await site.version(version) == MODEL


async def test_nested_versions_that_have_lost_all_files_move_apart(site):
    run = await run_with_model(site, "uploaded")
    outer, inner = [await site.register(run, source) for source in ("model", "model/data")]
    await site.file("DELETE", await site.uri(run, "model"))
    await retire(site, inner, "weights")
    await site.put(run, "model/data/weights", b"new")
    assert [await site.version(each) for each in (outer, inner)] == [{"data/weights": b"new"}, {"weights": b"new"}]


async def test_an_upload_to_the_directory_that_a_version_has_left_is_refused(site):
    run, version = await blocked_version(site, "mixed")
    left = await site.download_uri(version)
    await site.put(run, "model/MLmodel", b"patched")
    before = contents(site.root)
    with pytest.raises(Refused, match="download URI"):
        await site.file("PUT", f"{left}/added", b"added")
    assert contents(site.root) == before


async def test_a_moved_version_loses_what_is_deleted_from_the_private_directory_of_its_run(site):
    run, version = await blocked_version(site)
    await site.put(run, "model/MLmodel", b"patched")
    (file,) = site.root.glob("stores/*/*/*/artifacts/model/MLmodel")
    await site.file("DELETE", f"/{file.relative_to(site.root)}")
    assert await site.version(version) == await site.tree(run, "model") == {"data/weights": b"weights"}


async def test_uploads_at_once_copy_a_version_once(site, monkeypatch):
    run, version = await blocked_version(site)
    files, moves, copies = dict.fromkeys("abcd", b"new"), [], []
    move, copy_files = VersionMove.run, VersionMove._copy_files

    async def copy_once_all_have_begun(*arguments):
        copies.append(arguments)
        await eventually(lambda: len(moves) >= len(files), "every upload's move")
        return await copy_files(*arguments)

    await retire(site, version, *files)
    monkeypatch.setattr(VersionMove, "run", lambda *arguments: moves.append(arguments) or move(*arguments))
    monkeypatch.setattr(VersionMove, "_copy_files", copy_once_all_have_begun)
    await asyncio.gather(*(site.put(run, f"model/{name}", content) for name, content in files.items()))
    assert (await site.version(version), len(copies)) == (MODEL | files, 1)


async def test_a_nested_version_keeps_a_file_that_the_outer_one_lacks(site):
    run = await run_with_model(site, "uploaded")
    outer = await site.register(run, "model")
    (local_path((await site.md.resolve(outer)).uri) / "data/direct").write_bytes(b"direct")
    inner = await site.register(run, "model/data")
    await retire(site, outer, "data/weights")
    await site.put(run, "model/data/weights", b"new")
    assert await site.version(inner) == {"weights": b"new", "direct": b"direct"}


@pytest.mark.parametrize("kind", ["logged", "mixed"])
async def test_an_upload_to_a_blocked_download_uri_is_refused(site, kind):
    _, version = await blocked_version(site, kind)
    before = contents(site.root)
    with pytest.raises(Refused, match="Use another name"):
        await site.file("PUT", f"{await site.download_uri(version)}/MLmodel", b"direct")
    assert (contents(site.root), await site.version(version)) == (before, MODEL)


@pytest.mark.parametrize("sources", [("model", "model/data"), ("model/data", "model")])
async def test_nested_versions_all_get_an_upload_to_their_run(site, sources):
    run = await run_with_model(site, "logged")
    versions = {source: await site.register(run, source) for source in sources}
    await retire(site, versions["model"], "data/weights")
    await site.put(run, "model/data/weights", b"new")
    await site.md.gc(grace_s=0)
    assert await site.version(versions["model"]) == MODEL | {"data/weights": b"new"}
    assert await site.version(versions["model/data"]) == {"weights": b"new"}
